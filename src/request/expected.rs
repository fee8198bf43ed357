//! Keys that the next requests will use, and which can be loaded into the CPU caches in advance.
//!
//! On the way to an item the CPU waits for memory several times, each time for as long as it takes
//! to execute a hundred instructions or more. If several keys are known in advance, their items can
//! be loaded in parallel, which takes hardly longer than loading one. This is only a hint: a wrong
//! key costs a little time.

use smallvec::SmallVec;

/// The maximum number of keys to load at once. Their items are still in the caches when the
/// requests are executed.
pub const MOST: usize = 16;

/// Loading stops at the first longer name, because hashing it takes longer than waiting for the
/// memory.
const LONGEST_NAME_BYTES: usize = 256;

/// One value for each expected key.
pub type Few<T> = SmallVec<T, MOST>;

/// Some keys of one database.
#[derive(Debug, Default)]
pub struct Expected<'a> {
    /// The database.
    pub db: u8,
    /// The names of the keys.
    pub names: Few<&'a [u8]>,
}

impl<'a> Expected<'a> {
    /// Takes the first keys, as long as they are in the same database.
    pub fn new(keys: impl Iterator<Item = (u8, &'a [u8])>) -> Self {
        let mut keys = keys.peekable();
        let db = keys.peek().map_or(0, |&(db, _)| db);
        let fits = |&(key_db, name): &(u8, &[u8])| key_db == db && name.len() <= LONGEST_NAME_BYTES;
        Self { db, names: keys.take_while(fits).take(MOST).map(|(_, name)| name).collect() }
    }

    /// The number of keys.
    pub fn count(&self) -> usize {
        self.names.len()
    }
}
