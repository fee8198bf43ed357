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
    /// The size of everything that they may leave there.
    pub total_bytes: usize,
    /// The size of the largest of them, which no single element exceeds.
    pub largest_bytes: usize,
}

impl Written {
    /// One write of this size.
    pub fn of(bytes: usize) -> Self {
        Self { total_bytes: bytes, largest_bytes: bytes }
    }

    /// These writes and others that add to them.
    pub fn and(self, other: Self) -> Self {
        Self {
            total_bytes: self.total_bytes.saturating_add(other.total_bytes),
            largest_bytes: self.largest_bytes.max(other.largest_bytes),
        }
    }

    /// These writes or others that replace them. Either may be what a read finds, because a write
    /// can fail.
    pub fn or(self, other: Self) -> Self {
        Self {
            total_bytes: self.total_bytes.max(other.total_bytes),
            largest_bytes: self.largest_bytes.max(other.largest_bytes),
        }
    }

    /// The most that this many of the written elements take.
    pub fn bytes_of(self, elements: usize) -> usize {
        self.largest_bytes.saturating_mul(elements).min(self.total_bytes)
    }
}

#[derive(Debug, Default)]
struct Generation {
    /// The records by the hashes of their keys. A collision only makes an estimate larger.
    by_key: HashMap<u64, Written, FixedState>,
    /// The record of all keys for which the table has had no room.
    other_keys: Written,
}

impl Generation {
    #[inline]
    fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.other_keys.total_bytes == 0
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

    /// Notes a write that adds to what its key holds.
    pub(super) fn add(&mut self, key: &Key, bytes: usize) {
        let record = self.newer.record_of(hash_of(key));
        *record = record.and(Written::of(bytes));
    }

    /// Notes a write that replaces what its key holds.
    pub(super) fn replace(&mut self, key: &Key, bytes: usize) {
        let record = self.newer.record_of(hash_of(key));
        *record = record.or(Written::of(bytes));
    }

    /// Notes a write that may replace what any key holds.
    pub(super) fn replace_any(&mut self, bytes: usize) {
        self.newer.other_keys = self.newer.other_keys.or(Written::of(bytes));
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
        for generation in [&self.older, &self.newer] {
            all = generation.by_key.values().copied().fold(all, Written::and);
            all = all.and(generation.other_keys);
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
            writes.add(&list, bytes);
            writes.replace(&string, bytes);
        }

        assert_eq!(writes.of_key(&list).bytes_of(usize::MAX), 1200);
        assert_eq!(writes.of_key(&list).bytes_of(2), 1000);
        assert_eq!(writes.of_key(&string), Written::of(500));
        assert_eq!(writes.of_key(&other), Written::default());
    }

    #[test]
    fn no_write_is_forgotten_for_lack_of_room() {
        let keys = Vec::from_iter((0..3 * MAX_KEYS).map(|number| Key::new(number.to_string())));
        let mut writes = OwnWrites::default();
        for key in &keys {
            writes.replace(key, 1000);
        }

        assert_eq!(writes.newer.by_key.len(), MAX_KEYS);
        assert!(keys.iter().all(|key| (1000..=2000).contains(&writes.of_key(key).total_bytes)));
        writes.clear();
        assert!(writes.is_empty() && !writes.is_large());
    }
}
