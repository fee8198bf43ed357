//! The expiry index: the keys of a database that have an expiry time, ordered by that time.
//!
//! It is a sorted array, split into chunks of at most [`CHUNK_ENTRIES`], which form groups. It
//! takes about 22 bytes per key. An entry holds the key's hash instead of its name. The hash leads
//! to a leaf of the hash table, and the expiry time identifies the key there. If several keys have
//! the same hash and expiry time, there are as many equal entries.
//!
//! To count the expired keys, only the counts of groups and chunks are added. So this is fast even if
//! many keys expire at the same time.

mod parts;

use self::parts::{Chunk, ExpiryPart, Level};
use super::key_hash::KeyHash;

/// The maximum number of attempts to choose a random entry. An attempt can fail, because its
/// position may be beyond the end of its group or chunk.
const MAX_ATTEMPTS: usize = 32;

/// The maximum number of entries in a chunk.
pub const CHUNK_ENTRIES: usize = 64;

/// The expiry time of a key. Keys are removed in the order of their entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpiryEntry {
    /// The log time at which the key expires.
    pub deadline_ms: u64,
    /// The key's slot and hash.
    pub key_hash: KeyHash,
}

impl ExpiryEntry {
    /// A number with the same order, which is compared without a branch.
    fn order(self) -> u128 {
        u128::from(self.deadline_ms) << 64 | u128::from(self.key_hash.bits())
    }
}

/// The expiry index.
#[derive(Debug, Default)]
pub struct ExpiryIndex {
    groups: Level<Level<Chunk>>,
}

impl ExpiryIndex {
    /// Adds a key.
    pub fn insert(&mut self, entry: ExpiryEntry) {
        self.groups.insert(entry);
    }

    /// Removes a key.
    pub fn remove(&mut self, entry: ExpiryEntry) {
        self.groups.remove(entry);
    }

    /// The key that expires first.
    pub fn first(&self) -> Option<ExpiryEntry> {
        (self.count() > 0).then(|| self.groups.first())
    }

    /// All entries, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = ExpiryEntry> {
        self.chunks().flat_map(|chunk| &chunk.0).copied()
    }

    fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.groups.parts.iter().flat_map(|group| &group.parts)
    }

    /// The number of keys with an expiry time.
    pub fn count(&self) -> usize {
        self.groups.count()
    }

    /// The number of keys whose expiry time is not after `now_ms`.
    pub fn count_due(&self, now_ms: u64) -> usize {
        self.groups.count_due(now_ms)
    }

    /// Returns a random entry if `number` is random. All entries are about equally likely.
    pub fn choose(&self, mut number: u64) -> Option<ExpiryEntry> {
        let groups = &self.groups.parts;
        for _ in 0..MAX_ATTEMPTS {
            let high = (number >> 40) as usize;
            let low = (number >> 16) as usize & 0xff_ffff;
            let chosen = match &groups[..] {
                [] => return None,
                // Nearly all positions of a small index are empty, so this chooses only among the
                // occupied ones.
                [only] if only.width() == 1 => return Some(only.parts[0].0[low % only.count()]),
                [only] => only.parts[high % only.width()].try_choose(low),
                _ => groups[high % groups.len()].try_choose(low),
            };
            if chosen.is_some() {
                return chosen;
            }

            // A step of a linear congruential generator gives the number for the next attempt.
            number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        }
        self.first()
    }

    /// Frees a group of chunks. Returns `false` if there is none.
    pub fn free_some(&mut self) -> bool {
        self.groups.pop().is_some()
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;
    use crate::fsm::data::hasher::Hasher;
    use crate::tiers::few_or_all;

    fn due(deadline_ms: u64, name: u64) -> ExpiryEntry {
        ExpiryEntry { deadline_ms, key_hash: Hasher::default().key_hash(&name.to_le_bytes()) }
    }

    fn flat(expiry: &ExpiryIndex) -> Vec<ExpiryEntry> {
        assert!(expiry.chunks().all(|chunk| (1..=CHUNK_ENTRIES).contains(&chunk.0.capacity())));
        expiry.iter().collect()
    }

    #[test]
    fn it_behaves_like_a_sorted_list() {
        for seed in 0..few_or_all(1, 20) {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut expiry = ExpiryIndex::default();
            let mut naive: Vec<ExpiryEntry> = Vec::new();
            let span = [5, 1000, 1_000_000][seed as usize % 3];
            for step in 0..6_000 {
                let is_filling = step % 4_000 < 2_500;
                if naive.is_empty() || rng.random_bool(if is_filling { 0.9 } else { 0.1 }) {
                    let new = due(rng.random_range(0..span), rng.random_range(0..50));
                    expiry.insert(new);
                    naive.push(new);
                } else {
                    let old = naive.swap_remove(rng.random_range(0..naive.len()));
                    expiry.remove(old);
                }

                let now = rng.random_range(0..span);
                let due = naive.iter().filter(|d| d.deadline_ms <= now).count();
                assert_eq!(expiry.count_due(now), due, "seed {seed} step {step}");
                assert_eq!(expiry.first(), naive.iter().min().copied(), "seed {seed}");
            }

            naive.sort();
            assert_eq!(flat(&expiry), naive, "seed {seed}");
        }
    }

    #[test]
    fn rising_expiry_times_leave_chunks_almost_full() {
        let mut expiry = ExpiryIndex::default();
        for ms in 0..1000 * CHUNK_ENTRIES as u64 {
            expiry.insert(due(ms, ms));
        }
        assert!(expiry.chunks().count() <= 1150, "{}", expiry.chunks().count());
        while let Some(first) = expiry.first() {
            expiry.remove(first);
        }
        assert!(expiry.groups.parts.is_empty());
    }

    #[test]
    fn groups_are_split_and_merged_and_give_all_entries_a_chance() {
        let mut expiry = ExpiryIndex::default();
        let mut rng = SmallRng::seed_from_u64(1);
        let mut all = Vec::from_iter((0..50_000).map(|i| due(rng.random_range(0..1000), i % 30)));
        for &entry in &all {
            expiry.insert(entry);
        }
        assert!(expiry.groups.parts.len() > 5);

        for kept in [50_000, 20_000, 3000, 200, 3] {
            for entry in all.drain(kept..) {
                expiry.remove(entry);
            }
            let mut sorted = all.clone();
            sorted.sort();
            assert_eq!(flat(&expiry), sorted);

            let middle = sorted[kept / 2].deadline_ms;
            let due = sorted.partition_point(|entry| entry.deadline_ms <= middle);
            assert_eq!((expiry.count(), expiry.count_due(middle)), (kept, due));

            let samples = (0..10_000).map(|_| expiry.choose(rng.random()).unwrap());
            let early = samples.filter(|entry| entry.deadline_ms <= middle).count();
            assert!(early.abs_diff(10_000 * due / kept) < 300, "{early} for {due} of {kept}");
        }
        assert!(expiry.groups.parts.len() <= 3);
    }
}
