//! Recognises the names that a scan repeats, as it may while the server resizes its table.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};

/// The names so far. Each takes about 30 bytes, whatever its length.
#[derive(Default)]
pub struct Seen {
    /// The keys of two hashes. They are random, so that no data can be made to collide.
    hashers: [RandomState; 2],
    hashes: BTreeSet<[u64; 2]>,
}

impl Seen {
    /// Notes a name, and returns whether this is its first time.
    pub fn insert(&mut self, name: &[u8]) -> bool {
        self.hashes.insert(self.hashers.each_ref().map(|hasher| hasher.hash_one(name)))
    }
}
