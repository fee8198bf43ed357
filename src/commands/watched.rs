//! The keys that a connection watches.
//!
//! If WATCH fails, the next EXEC fails too, unless UNWATCH, RESET or the DISCARD of a transaction
//! comes first. MOVED doesn't have this effect, because the client starts over at the other node.

use std::collections::BTreeMap;

use crate::request::{Guard, Key};

/// About the memory that a key takes here and in the router, besides its name.
const KEY_BYTES: usize = 192;

/// The result of all WATCH commands since the last EXEC, DISCARD, UNWATCH or RESET.
#[derive(Debug, Default)]
pub struct Watched {
    /// The version of each key; 0 if it was absent.
    versions: BTreeMap<Key, u64>,
    name_bytes: usize,
    has_absent_key: bool,
    /// The number of keys that are no longer watched, but that the router may keep until the next WATCH.
    left_keys: usize,
    /// Whether one of them has failed, so that the next EXEC has to. WATCH hardly fails in Redis, so
    /// clients pipeline it with EXEC, and don't look at its reply.
    pub has_failed: bool,
}

impl Watched {
    /// Adds a key that isn't watched yet.
    pub fn add(&mut self, key: Key, version: u64) {
        self.left_keys = 0;
        self.name_bytes += key.name.len();
        self.has_absent_key |= version == 0;
        self.versions.insert(key, version);
    }

    /// Ends the watches without a request to the router.
    pub fn clear(&mut self) {
        let left_keys = if self.has_absent_key { self.len() } else { self.left_keys };
        *self = Self { left_keys, ..Self::default() };
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.versions.contains_key(key)
    }

    pub fn has_absent_key(&self) -> bool {
        self.has_absent_key
    }

    pub fn len(&self) -> usize {
        self.versions.len()
    }

    /// The length of all names together.
    pub fn name_bytes(&self) -> usize {
        self.name_bytes
    }

    pub fn memory_bytes(&self) -> usize {
        self.name_bytes + (self.len() + self.left_keys) * KEY_BYTES
    }

    /// Ends the watches, and returns the guards for the request of EXEC.
    pub fn take_guards(&mut self) -> Vec<Guard> {
        let versions = std::mem::take(&mut self.versions);
        self.clear();
        versions.into_iter().map(|(key, version)| Guard { key, version }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_keys_count_as_long_as_the_router_keeps_them() {
        let mut watched = Watched::default();
        watched.add(Key::new("a"), 0);
        watched.add(Key::new("b"), 0);
        watched.clear();
        assert!(watched.take_guards().is_empty());
        assert_eq!(watched.memory_bytes(), 2 * KEY_BYTES);

        watched.add(Key::new("c"), 0);
        assert_eq!(watched.take_guards().len(), 1);
        assert_eq!(watched.memory_bytes(), 0);
    }
}
