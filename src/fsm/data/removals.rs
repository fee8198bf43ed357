//! The keys that were written and then removed not long ago.
//!
//! An absent key has no version, so only this record shows that it has existed since a WATCH. It isn't
//! a part of the state, and no entry's effect depends on it.

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::key_hash::KeyHash;
use crate::request::DATABASES;

/// With this many keys, the half with the lower versions is forgotten. They take about 1 MiB.
const MAX_KEYS: usize = 50_000;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Removals {
    /// The last version of each key, by its hash and its database.
    versions: HashMap<u64, u64, FixedState>,
    /// Any key may have had a version up to this one.
    forgotten_version: u64,
    /// For each database, the last flush that has removed its keys without looking at them.
    flushed_versions: [u64; DATABASES as usize],
}

fn id_of(db: u8, key_hash: KeyHash) -> u64 {
    key_hash.bits() ^ u64::from(db)
}

impl Removals {
    /// Notes that a key with this version is removed.
    #[inline]
    pub fn add(&mut self, db: u8, key_hash: KeyHash, version: u64) {
        if version <= self.forgotten_version {
            return;
        }

        let last = self.versions.entry(id_of(db, key_hash)).or_default();
        *last = version.max(*last);
        if self.versions.len() >= MAX_KEYS {
            let mut versions = Vec::from_iter(self.versions.values().copied());
            let (_, &mut median, _) = versions.select_nth_unstable(MAX_KEYS / 2);
            self.forget_through(median);
        }
    }

    /// Notes that the entry with this version removes all keys of a database.
    pub fn add_flush(&mut self, db: u8, version: u64) {
        self.flushed_versions[usize::from(db)] = version;
    }

    /// Notes that any key may have been removed that had a version up to this one.
    #[cold]
    pub fn forget_through(&mut self, version: u64) {
        self.forgotten_version = self.forgotten_version.max(version);

        // Removing single entries would leave marks in the table, which then doubles.
        let kept = Vec::from_iter(self.versions.drain().filter(|&(_, last)| last > version));
        self.versions.extend(kept);
    }

    /// Forgets the keys, whose hashes are about to change.
    pub fn forget_all(&mut self) {
        self.forget_through(self.versions.values().copied().max().unwrap_or(0));
    }

    /// The highest version that a key may have had when it was removed.
    pub fn last_version(&self, db: u8, key_hash: KeyHash) -> u64 {
        let version = self.versions.get(&id_of(db, key_hash)).unwrap_or(&self.forgotten_version);
        let flushed_version = self.flushed_versions.get(usize::from(db)).unwrap_or(&0);
        *version.max(flushed_version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_removal_of_many_old_keys_hides_no_young_one() {
        let hash_of = |number: u64| KeyHash::from_bits(number << 8);
        let mut removals = Removals::default();
        removals.add(0, hash_of(0), 2_000_000);
        for version in 1..=1_000_000 {
            removals.add(0, hash_of(version), version);
        }

        assert!(removals.versions.capacity() < 2 * MAX_KEYS);
        assert_eq!(removals.last_version(0, hash_of(0)), 2_000_000);
        assert!((1..=1_000_000).all(|number| removals.last_version(0, hash_of(number)) >= number));
        assert!(removals.last_version(1, hash_of(0)) < 1_000_000 - MAX_KEYS as u64 / 4);
    }
}
