//! How large the writes of one connection may make their keys, as long as the state doesn't show it.
//!
//! The records have two generations. New writes join the newer one. Once this node has applied all
//! writes of the older one, that is dropped, and the newer one takes its place. So a connection that
//! is never idle forgets its writes too, and needs no record for each of them.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use crate::request::Key;

/// A generation has records for this many keys. All further keys share one.
const MAX_KEYS: usize = 1024;

/// An idle connection keeps memory for this many keys in each generation.
const KEPT_KEYS: usize = 32;

/// What unapplied writes may put into a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Written {
    /// The largest value that replaces the key's. A smaller one doesn't lower it, because that write
    /// may fail.
    replacing_bytes: usize,
    /// The sum of what is added to the key's value.
    added_bytes: usize,
    /// The size of the largest write, which no single element exceeds.
    pub largest_bytes: usize,
}

impl Written {
    /// A write that replaces what its key holds.
    pub fn replacing(bytes: usize) -> Self {
        Self { replacing_bytes: bytes, added_bytes: 0, largest_bytes: bytes }
    }

    /// A write that adds to what its key holds.
    pub fn adding(bytes: usize) -> Self {
        Self { replacing_bytes: 0, added_bytes: bytes, largest_bytes: bytes }
    }

    /// These writes together with others of the same key.
    #[inline]
    pub fn and(self, other: Self) -> Self {
        Self {
            replacing_bytes: self.replacing_bytes.max(other.replacing_bytes),
            added_bytes: self.added_bytes.saturating_add(other.added_bytes),
            largest_bytes: self.largest_bytes.max(other.largest_bytes),
        }
    }

    /// The size of everything that the writes may leave in their key.
    #[inline]
    pub fn total_bytes(self) -> usize {
        self.replacing_bytes.saturating_add(self.added_bytes)
    }

    /// The most that this many of the written elements take.
    pub fn bytes_of(self, elements: usize) -> usize {
        self.largest_bytes.saturating_mul(elements).min(self.total_bytes())
    }
}

#[derive(Debug, Default)]
struct Generation {
    /// The records by the hashes of their keys. A collision only makes an estimate larger.
    by_key: HashMap<u64, Written, FixedState>,
    /// The record of the writes that may concern any key, or for which the table has had no room.
    other_keys: Written,
}

impl Generation {
    #[inline]
    fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.other_keys.largest_bytes == 0
    }

    fn get(&self, hash: u64) -> Written {
        self.other_keys.and(self.by_key.get(&hash).copied().unwrap_or_default())
    }

    fn record_of(&mut self, hash: u64) -> &mut Written {
        if self.by_key.len() >= MAX_KEYS && !self.by_key.contains_key(&hash) {
            return &mut self.other_keys;
        }
        self.by_key.entry(hash).or_default()
    }

    fn is_large(&self) -> bool {
        self.by_key.capacity() > KEPT_KEYS
    }

    fn clear(&mut self) {
        if self.is_large() {
            self.by_key = HashMap::default();
        }
        self.by_key.clear();
        self.other_keys = Written::default();
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct OwnWrites {
    older: Generation,
    newer: Generation,
}

impl OwnWrites {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.older.is_empty() && self.newer.is_empty()
    }

    /// Whether the records take more memory than an idle connection may keep.
    pub fn is_large(&self) -> bool {
        self.older.is_large() || self.newer.is_large()
    }

    /// Forgets the older generation, and begins a new one.
    pub fn drop_older(&mut self) {
        self.older.clear();
        std::mem::swap(&mut self.older, &mut self.newer);
    }

    /// Forgets all writes.
    pub fn clear(&mut self) {
        self.older.clear();
        self.newer.clear();
    }

    /// Notes a write of a key.
    pub(super) fn note(&mut self, key: &Key, write: Written) {
        let record = self.newer.record_of(hash_of(key));
        *record = record.and(write);
    }

    /// Notes a write that may concern any key.
    pub(super) fn note_for_any_key(&mut self, write: Written) {
        self.newer.other_keys = self.newer.other_keys.and(write);
    }

    /// What the writes may put into a key.
    #[inline]
    pub(super) fn of_key(&self, key: &Key) -> Written {
        if self.is_empty() {
            return Written::default();
        }
        let hash = hash_of(key);
        self.older.get(hash).and(self.newer.get(hash))
    }

    /// What they may put into all keys together.
    pub(super) fn of_all_keys(&self) -> Written {
        let mut all = Written::default();
        for Generation { by_key, other_keys } in [&self.older, &self.newer] {
            for record in by_key.values().chain([other_keys]) {
                all = all.and(Written::adding(record.total_bytes()));
            }
        }
        all
    }
}

fn hash_of(key: &Key) -> u64 {
    FixedState::default().hash_one(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additions_add_up_and_replacements_do_not() {
        let [list, string, other] = ["list", "string", "other"].map(Key::new);
        let mut writes = OwnWrites::default();
        for bytes in [300, 500, 400] {
            writes.note(&list, Written::adding(bytes));
            writes.note(&string, Written::replacing(bytes));
            if bytes == 300 {
                writes.drop_older();
            }
        }

        assert_eq!(writes.of_key(&list).bytes_of(usize::MAX), 1200);
        assert_eq!(writes.of_key(&list).bytes_of(2), 1000);
        assert_eq!(writes.of_key(&string), Written::replacing(500));
        assert_eq!(writes.of_key(&other), Written::default());
    }

    #[test]
    fn no_write_is_forgotten_for_lack_of_room() {
        let keys = Vec::from_iter((0..3 * MAX_KEYS).map(|number| Key::new(number.to_string())));
        let mut writes = OwnWrites::default();
        for key in &keys {
            writes.note(key, Written::replacing(1000));
        }

        assert_eq!(writes.newer.by_key.len(), MAX_KEYS);
        assert!(keys.iter().all(|key| writes.of_key(key).total_bytes() == 1000));
        writes.clear();
        assert!(writes.is_empty() && !writes.is_large());
    }
}
