//! What the LFU policies learn: how soon keys of each kind are used again.
//!
//! A key belongs to a *cell*, which is its [class](Usage::class) and its [age](Usage::age). For each
//! cell, the leader counts the uses of keys, and the *sightings*: the keys that its samples have
//! contained. Sightings measure how much of the cache a cell takes, and uses what it gives in return.
//! The keys with the most sightings per use are evicted first. This follows LHD (Beckmann, Chen and
//! Cidon, 2018).
//!
//! Everything is measured in uses per key, so it doesn't matter whether keys stay for seconds or for
//! days. The counts are neither stored nor sent.
//!
//! | rule | reason |
//! |---|---|
//! | Counting begins with a leader's first sample in its term. | Uses without sightings would make every cell look valuable that had keys before the cache was full. |
//! | Until there was one use per key, all cells rank the same, and the idle time decides. | LRU is better than a ranking by a few counts. |
//! | After each *period* of 16 uses per key, all counts are halved. | Workloads change. |
//! | After a period without a sample, the counts are dropped. | The cache is no longer full, so the first rule applies again. |
//! | Only keys that the policy may evict count. | Samples contain no other keys. |

use super::key_usage::{AGES, CLASSES, Usage};
use crate::raft::Time;

/// The length of a period, in uses for each key that may be evicted.
const PERIOD_USES_PER_KEY: u64 = 16;

/// A smaller cache has the period of one with this many keys. Otherwise a cache of a few large values
/// would spend its time on halving.
const MIN_KEYS: u64 = 256;

/// A key is ranked by its own age and up to this many later ones, so that it isn't evicted just
/// before it is due.
const LATER_AGES: usize = 3;

#[derive(Debug, Clone, Copy, Default)]
struct Cell {
    uses: u32,
    sightings: u32,
}

/// See the [module](self). It takes 56 KiB.
#[derive(Debug)]
pub(super) struct ReuseCounts {
    /// The cells by class and age. No key has the last ages, so their cells stay empty.
    cells: Vec<[Cell; AGES + LATER_AGES]>,
    /// The number of uses that ends the period. It follows the number of keys at the last sample.
    period_length: u64,
    period_uses: u64,
    has_period_sample: bool,
    /// Whether there was one use per key since counting began.
    is_trained: bool,
}

impl ReuseCounts {
    pub fn new() -> Self {
        Self {
            cells: vec![Default::default(); CLASSES],
            period_length: 0,
            period_uses: 0,
            has_period_sample: false,
            is_trained: false,
        }
    }

    /// Counts a use of a key that had this usage until now. Returns false if the counts have to be
    /// dropped.
    #[inline]
    pub fn count_use(&mut self, usage: Usage, now: Time) -> bool {
        // A new key was in no cell.
        if let Some(age) = usage.age(now) {
            let cell = &mut self.cells[usage.class()][age];
            cell.uses = cell.uses.saturating_add(1);
        }

        self.period_uses += 1;
        self.period_uses < self.period_length || self.end_period()
    }

    /// Halves all counts. Returns whether the period had a sample.
    #[cold]
    fn end_period(&mut self) -> bool {
        for cell in self.cells.as_flattened_mut() {
            cell.uses /= 2;
            cell.sightings /= 2;
        }
        self.period_uses = 0;
        self.is_trained = true;
        std::mem::take(&mut self.has_period_sample)
    }

    /// Notes that a sample is taken from this many keys.
    pub fn begin_sample(&mut self, keys: u64) {
        self.period_length = keys.max(MIN_KEYS) * PERIOD_USES_PER_KEY;
        self.has_period_sample = true;
        self.is_trained |= self.period_uses >= keys;
    }

    /// Counts a key of a sample, and returns its rank, which has 24 bits. The key with the highest
    /// rank is evicted first.
    pub fn count_and_rank(&mut self, usage: Usage, now: Time) -> u32 {
        // This node has seen no use of the key, so it has been idle for longer than all others.
        let Some(age) = usage.age(now) else { return u32::MAX >> 8 };
        let cells = &mut self.cells[usage.class()][age..=age + LATER_AGES];
        cells[0].sightings = cells[0].sightings.saturating_add(1);
        if !self.is_trained {
            return 0;
        }

        // One use is assumed, so that a cell with few sightings gets the chance to show its uses.
        let mut uses = 1.0;
        let mut sightings = 0.0;
        let mut lowest_ratio = f32::MAX;
        for cell in cells {
            uses += cell.uses as f32;
            sightings += cell.sightings as f32;
            lowest_ratio = lowest_ratio.min(sightings / uses);
        }
        // The bits of positive floats have the same order as their values.
        lowest_ratio.to_bits() >> 8
    }
}
