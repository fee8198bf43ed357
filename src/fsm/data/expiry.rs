//! The index of deadlines: the keys of a database that have one, ordered by deadline.
//!
//! It is a sorted array, split into chunks of at most [`CHUNK_ENTRIES`], and takes about 22 bytes
//! per key. An entry holds the key's hash instead of its name. The hash leads to a leaf of the hash
//! table, and the deadline identifies the key there. If several keys have the same hash and
//! deadline, there are as many equal entries.
//!
//! To count the expired keys, only the lengths of the chunks are added. So this is fast even if
//! many keys expire at the same time.

use super::key_hash::KeyHash;

/// How many times a random entry is drawn, because the drawn position may be beyond the end of its
/// chunk.
const MAX_DRAWS: usize = 16;

/// The maximum number of entries in a chunk.
pub const CHUNK_ENTRIES: usize = 512;

/// The deadline of a key. Keys are removed in the order of their entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpiryEntry {
    /// The log time at which the key expires.
    pub deadline_ms: u64,
    /// The key's slot and hash.
    pub key_hash: KeyHash,
}

/// The index of deadlines.
///
/// Invariants: the entries of all chunks together are sorted, no chunk is empty, and none has more
/// than [`CHUNK_ENTRIES`]. `count` is the number of all entries.
#[derive(Debug, Default)]
pub struct ExpiryIndex {
    chunks: Vec<Vec<ExpiryEntry>>,
    count: usize,
}

impl ExpiryIndex {
    /// Adds a key.
    pub fn insert(&mut self, entry: ExpiryEntry) {
        self.count += 1;
        let Some(mut at) = self.find_chunk(entry) else {
            self.chunks.push(vec![entry]);
            return;
        };
        if self.chunks[at].len() == CHUNK_ENTRIES {
            at += self.split(at, entry);
        }
        let chunk = &mut self.chunks[at];
        let position = chunk.partition_point(|other| *other < entry);
        chunk.insert(position, entry);
    }

    /// Removes a key.
    pub fn remove(&mut self, entry: ExpiryEntry) {
        let at = self.find_chunk(entry).expect("every key with a deadline has an entry");
        let chunk = &mut self.chunks[at];
        let position = chunk.binary_search(&entry).expect("every key with a deadline has an entry");
        chunk.remove(position);
        self.count -= 1;
        if chunk.len() < CHUNK_ENTRIES / 4 {
            self.merge(at);
        }
    }

    /// The key that expires first.
    pub fn first(&self) -> Option<ExpiryEntry> {
        self.chunks.first().map(|chunk| chunk[0])
    }

    /// All entries, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = ExpiryEntry> {
        self.chunks.iter().flatten().copied()
    }

    /// The number of keys with a deadline.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The number of keys whose deadline is not after `now_ms`.
    pub fn count_due(&self, now_ms: u64) -> usize {
        let is_due = |entry: &ExpiryEntry| entry.deadline_ms <= now_ms;
        let begun = self.chunks.partition_point(|chunk| is_due(&chunk[0]));
        let Some((last, whole)) = self.chunks[..begun].split_last() else { return 0 };
        whole.iter().map(Vec::len).sum::<usize>() + last.partition_point(is_due)
    }

    /// Returns a random entry if `number` is random. All entries are about equally likely.
    pub fn choose(&self, number: u64) -> Option<ExpiryEntry> {
        let mut left = number;
        for _ in 0..MAX_DRAWS {
            let [chunk, position] = [left >> 32, left & 0xffff_ffff].map(|part| part as usize);
            let chunk = &self.chunks[chunk.checked_rem(self.chunks.len())?];
            // The position may be beyond the end of the chunk, so a chunk that is half full is
            // selected half as often.
            if let Some(&entry) = chunk.get(position % CHUNK_ENTRIES) {
                return Some(entry);
            }
            left = left.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        }
        self.first()
    }

    /// Frees a chunk. Returns `false` if there is none.
    pub fn free_some(&mut self) -> bool {
        let chunk = self.chunks.pop();
        self.count -= chunk.as_ref().map_or(0, Vec::len);
        chunk.is_some()
    }

    /// The last chunk that begins with `entry` or an earlier one, or else the first chunk.
    fn find_chunk(&self, entry: ExpiryEntry) -> Option<usize> {
        let after = self.chunks.partition_point(|chunk| chunk[0] <= entry);
        if self.chunks.is_empty() { None } else { Some(after.saturating_sub(1)) }
    }

    /// Splits a full chunk. Returns 1 if `entry` belongs to the new chunk, which comes after it,
    /// else 0. Deadlines often arrive in rising order, because many keys get the same TTL. They
    /// fill the last chunk, so that one is split near its end, which leaves the first part almost
    /// full.
    fn split(&mut self, at: usize, entry: ExpiryEntry) -> usize {
        let is_last = at + 1 == self.chunks.len();
        let keep = if is_last { CHUNK_ENTRIES * 7 / 8 } else { CHUNK_ENTRIES / 2 };
        let chunk = &mut self.chunks[at];
        let next = chunk.split_off(keep);
        let goes_into_next = next[0] <= entry;
        self.chunks.insert(at + 1, next);
        usize::from(goes_into_next)
    }

    /// Merges a chunk that has become short with the next one, if both together are at most half
    /// full. An empty chunk is removed.
    fn merge(&mut self, at: usize) {
        let length = self.chunks[at].len();
        let next_length = self.chunks.get(at + 1).map_or(CHUNK_ENTRIES, Vec::len);
        if length == 0 {
            self.chunks.remove(at);
        } else if length + next_length <= CHUNK_ENTRIES / 2 {
            let next = self.chunks.remove(at + 1);
            self.chunks[at].extend(next);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;
    use crate::fsm::data::hasher::Hasher;

    fn due(deadline_ms: u64, name: u64) -> ExpiryEntry {
        ExpiryEntry { deadline_ms, key_hash: Hasher::default().key_hash(&name.to_le_bytes()) }
    }

    fn flat(expiry: &ExpiryIndex) -> Vec<ExpiryEntry> {
        assert!(expiry.chunks.iter().all(|c| !c.is_empty() && c.len() <= CHUNK_ENTRIES));
        expiry.chunks.concat()
    }

    #[test]
    fn it_behaves_like_a_sorted_list() {
        for seed in 0..20 {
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
    fn rising_deadlines_leave_chunks_almost_full() {
        let mut expiry = ExpiryIndex::default();
        for ms in 0..100 * CHUNK_ENTRIES as u64 {
            expiry.insert(due(ms, ms));
        }
        assert!(expiry.chunks.len() <= 115, "{}", expiry.chunks.len());
        while let Some(first) = expiry.first() {
            expiry.remove(first);
        }
        assert!(expiry.chunks.is_empty());
    }
}
