//! How recently and how often keys are used: an estimate that takes about 8 bytes per key.
//!
//! This is a count-min sketch (Cormode and Muthukrishnan, 2005). The hash of a key selects two
//! cells, which other keys share. The smaller value of the two is an upper bound for the key. So a
//! key may look more used than it is, if both its cells are shared with keys that are, but never
//! less. With two cells per key, this is rare.
//!
//! The sketch is neither in the log nor in snapshots. It is what this node has seen, and only
//! affects which keys the node evicts.
//!
//! The number of cells follows the number of keys. The cells are in segments, which grow by linear
//! hashing like the keys themselves, so a step moves at most one segment.

use crate::fsm::data::key_hash::leaf_number;
use crate::raft::Time;

/// The number of cells in a segment.
const CELLS_PER_SEGMENT: usize = 4096;

/// The lowest number of cells per key.
const MIN_CELLS_PER_KEY: u64 = 2;

/// The largest number of cells, which take half a gigabyte: enough for 64 million keys.
const MAX_CELLS: usize = 1 << 27;

/// The frequency of a key that is used for the first time.
const FIRST_COUNT: u8 = 5;

/// A use raises the frequency `f` with a probability of 1 / (`USES_PER_STEP` * (`f` -
/// `FIRST_COUNT`) + 1), as in Redis. So a key reaches 255 after about 300,000 uses.
const USES_PER_STEP: u32 = 10;

/// The sketch of all keys.
#[derive(Debug, Default)]
pub struct Usage {
    segments: Vec<Box<[Cell]>>,
}

/// What is known about the keys that share a cell. The upper 24 bits are the [`tick`] of the last
/// use of any of them. The lower 8 bits are how often they were used until then, on a logarithmic
/// scale. The cell is 0 until one of them is used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Cell(u32);

/// The time in quarters of a second. It starts again at 0 after 48 days.
fn tick(now: Time) -> u32 {
    (now.micros() / 250_000) as u32 & TICK_MASK
}

const TICK_MASK: u32 = (1 << 24) - 1;

/// The frequency falls by one after this many ticks.
const TICKS_PER_MINUTE: u32 = 60 * 4;

impl Cell {
    fn new(tick: u32, count: u8) -> Self {
        Self(tick << 8 | u32::from(count))
    }

    /// The number of ticks since one of the cell's keys was used.
    fn idle_at(self, tick: u32) -> u32 {
        if self == Self::default() { u32::MAX } else { tick.wrapping_sub(self.0 >> 8) & TICK_MASK }
    }

    /// The frequency at a later tick. It falls by one per minute, even if the keys are used.
    fn count_at(self, tick: u32) -> u8 {
        let minutes = (tick / TICKS_PER_MINUTE).saturating_sub((self.0 >> 8) / TICKS_PER_MINUTE);
        let minutes = minutes.max(self.idle_at(tick) / TICKS_PER_MINUTE);
        (self.0 as u8).saturating_sub(u8::try_from(minutes).unwrap_or(u8::MAX))
    }
}

impl Usage {
    /// Notes that a key with this hash is used. `chance` is a random number, and `keys` the number
    /// of keys in the data set.
    pub fn note(&mut self, key: u64, now: Time, chance: u32, keys: u64) {
        let tick = tick(now);
        self.resize(keys, tick);
        let count = match self.frequency(key, now) {
            least if least < FIRST_COUNT => FIRST_COUNT,
            least => {
                let steps = u32::from(least - FIRST_COUNT) * USES_PER_STEP + 1;
                least.saturating_add(u8::from(chance <= u32::MAX / steps))
            }
        };
        for (segment, cell) in self.places(key) {
            let cell = &mut self.segments[segment][cell];
            *cell = Cell::new(tick, cell.count_at(tick).max(count));
        }
    }

    /// The shortest time for which a key can have been unused, in quarters of a second; `u32::MAX`
    /// if no use was seen.
    pub fn idle(&self, key: u64, now: Time) -> u32 {
        let tick = tick(now);
        self.cells(key).map(|cell| cell.idle_at(tick)).max().unwrap_or(u32::MAX)
    }

    /// The highest frequency that a key can have, on a logarithmic scale.
    pub fn frequency(&self, key: u64, now: Time) -> u8 {
        let tick = tick(now);
        self.cells(key).map(|cell| cell.count_at(tick)).min().unwrap_or(0)
    }

    fn cells(&self, key: u64) -> impl Iterator<Item = Cell> + '_ {
        let places = if self.segments.is_empty() { None } else { Some(self.places(key)) };
        places.into_iter().flatten().map(|(segment, cell)| self.segments[segment][cell])
    }

    /// The segments and positions of a key's two cells.
    fn places(&self, key: u64) -> [(usize, usize); 2] {
        // Multiplying by the golden ratio makes a second hash of the first.
        [key, key.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32)].map(|hash| {
            let (cell, rest) =
                (hash as usize % CELLS_PER_SEGMENT, hash as usize / CELLS_PER_SEGMENT);
            (leaf_number(rest, self.segments.len()), cell)
        })
    }

    /// Adds a segment if there are too few cells, and removes one if there are far too many. A new
    /// segment takes over half of the keys of an older one, and starts as a copy of it, because the
    /// old values are upper bounds for both halves.
    fn resize(&mut self, keys: u64, tick: u32) {
        let (count, cells) = (self.segments.len(), self.segments.len() * CELLS_PER_SEGMENT);
        let wanted = keys.saturating_mul(MIN_CELLS_PER_KEY);
        if count > 1 && cells as u64 > wanted.saturating_mul(8) {
            self.remove_segment(tick);
            return;
        }
        if count > 0 && (cells as u64 >= wanted || cells >= MAX_CELLS) {
            return;
        }
        let from = count - (count + 1).next_power_of_two() / 2;
        let new = match self.segments.get(from) {
            Some(segment) => segment.clone(),
            None => vec![Cell::default(); CELLS_PER_SEGMENT].into(),
        };
        self.segments.push(new);
    }

    /// Merges the last segment into the one that it was copied from.
    fn remove_segment(&mut self, tick: u32) {
        let last = self.segments.len() - 1;
        let into = last - (last + 1).next_power_of_two() / 2;
        let Some(from) = self.segments.pop() else { return };
        for (cell, other) in self.segments[into].iter_mut().zip(from) {
            let idle = cell.idle_at(tick).min(other.idle_at(tick));
            let count = cell.count_at(tick).max(other.count_at(tick));
            if idle != u32::MAX {
                *cell = Cell::new(tick.wrapping_sub(idle) & TICK_MASK, count.max(1));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::fsm::data::item::name_hash;

    fn key(number: u32) -> u64 {
        name_hash(&number.to_le_bytes())
    }

    fn at(seconds: u64) -> Time {
        Time::from_millis(1000 * seconds)
    }

    #[test]
    fn no_key_looks_less_used_than_it_is_and_few_look_more() {
        let keys = 100_000;
        let mut usage = Usage::default();
        (0..keys).for_each(|i| usage.note(key(i), at(1), 0, 100_000));
        assert!(usage.segments.len() >= 49, "{}", usage.segments.len());
        // A tenth of the keys is used again, while the sketch still grows.
        (0..keys / 10).for_each(|i| usage.note(key(i), at(100), 0, 100_000));
        let idle = |i| usage.idle(key(i), at(101));
        assert!((0..keys / 10).all(|i| idle(i) <= 4));
        let mistaken = (keys / 10..keys).filter(|&i| idle(i) < 99 * 4).count();
        assert!(mistaken < 2000, "{mistaken} of 90,000 old keys look new");
    }

    #[test]
    fn frequency_grows_with_uses_and_falls_with_time() {
        let (mut usage, mut rng) = (Usage::default(), Xoshiro256PlusPlus::seed_from_u64(1));
        let mut counts = Vec::new();
        for (number, uses) in [(1, 1), (2, 10), (3, 1000), (4, 100_000)] {
            (0..uses).for_each(|_| usage.note(key(number), at(1), rng.random(), 4));
            counts.push(usage.frequency(key(number), at(1)));
        }
        assert!(counts.is_sorted_by(|a, b| a < b), "{counts:?}");
        assert_eq!(counts[0], FIRST_COUNT);
        let later = usage.frequency(key(4), at(1 + 600));
        assert_eq!(later, counts[3] - 10, "the frequency falls by one per minute: {counts:?}");
        assert_eq!(usage.frequency(key(5), at(1)), 0, "a key that was never used");
    }

    #[test]
    fn the_sketch_shrinks_with_the_number_of_keys() {
        let mut usage = Usage::default();
        (0..100_000).for_each(|i| usage.note(key(i), at(1), 0, 100_000));
        (0..1000).for_each(|i| usage.note(key(i), at(9), 0, 1000));
        assert!(usage.segments.len() <= 4, "{}", usage.segments.len());
        assert!((0..1000).all(|i| usage.idle(key(i), at(9)) == 0));
    }
}
