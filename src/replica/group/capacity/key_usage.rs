//! How recently and how often a key is used, in 32 bits.
//!
//! The hash table keeps these bits beside each key. They are neither in the log nor in snapshots.
//! They are what this node has seen, and only affect which keys the node evicts.

use crate::raft::Time;

/// The number of different values of [`Usage::class`] and of [`Usage::age`].
pub(super) const CLASSES: usize = 256;
pub(super) const AGES: usize = TICK_BITS as usize + 1;

/// The count is exact up to this number. Each further step takes four times as many uses as the last.
const MAX_EXACT_COUNT: u32 = 3;
const MAX_COUNT: u32 = 15;

/// What `OBJECT FREQ` shows for each count. It is about what Redis shows after as many uses.
const FREQUENCIES: [u8; MAX_COUNT as usize + 1] =
    [0, 5, 6, 7, 8, 9, 10, 13, 22, 38, 71, 137, 252, 253, 254, 255];

pub(super) const TICK_BITS: u32 = 24;
pub(super) const TICK_MASK: u32 = (1 << TICK_BITS) - 1;

/// The frequency falls by one after this many ticks.
const TICKS_PER_MINUTE: u32 = 60 * 4;

/// The time in quarters of a second. It starts again at 0 after 48 days.
fn tick(now: Time) -> u32 {
    (now.micros() / 250_000) as u32 & TICK_MASK
}

/// The use of one key. All bits are 0 until it is used.
///
/// ```text
/// | tick of the last use: 24 bits | gap: 4 bits | count: 4 bits |
/// ```
///
/// The *gap* is the idle time before the last use, in powers of four. It is 0 until the key was used
/// in two different ticks. The *count* is the number of uses on a logarithmic scale, and never falls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage(pub(super) u32);

impl Usage {
    /// Returns the usage after one more use. `chance` is a random number.
    #[inline]
    pub fn after_use(self, now: Time, chance: u32) -> Self {
        // A burst of uses within one tick keeps the gap before the burst.
        let gap = match self.age(now) {
            None | Some(0) => self.gap(),
            Some(age) => age.div_ceil(2) as u32,
        };

        let count = self.count();
        let zero_bits_needed = 2 * (count + 1).saturating_sub(MAX_EXACT_COUNT);
        let rises = count < MAX_COUNT && chance.trailing_zeros() >= zero_bits_needed;
        Self(tick(now) << 8 | gap << 4 | (count + u32::from(rises)))
    }

    fn gap(self) -> u32 {
        self.0 >> 4 & 0xf
    }

    fn count(self) -> u32 {
        self.0 & 0xf
    }

    /// The gap and the count as one number. Keys of one class are expected to behave alike.
    pub(super) fn class(self) -> usize {
        usize::from(self.0 as u8)
    }

    /// The number of binary digits of the idle time; `None` if no use was seen.
    pub(super) fn age(self, now: Time) -> Option<usize> {
        let digits = u32::BITS - self.idle(now).leading_zeros();
        (self != Self::default()).then_some(digits as usize)
    }

    /// The time since the last use, in quarters of a second; `u32::MAX` if no use was seen.
    pub fn idle(self, now: Time) -> u32 {
        if self == Self::default() {
            return u32::MAX;
        }
        tick(now).wrapping_sub(self.0 >> 8) & TICK_MASK
    }

    /// The frequency that clients are shown, from 0 to 255. It falls by one for each minute that the
    /// key is idle. Eviction doesn't depend on it.
    pub fn frequency(self, now: Time) -> u8 {
        let idle_minutes = u8::try_from(self.idle(now) / TICKS_PER_MINUTE).unwrap_or(u8::MAX);
        FREQUENCIES[self.count() as usize].saturating_sub(idle_minutes)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_millis(1000 * seconds)
    }

    #[test]
    fn the_idle_time_stays_right_when_the_ticks_start_again() {
        let last_second = u64::from(TICK_MASK) / 4;
        let usage = Usage::default().after_use(at(last_second), 0);
        assert_eq!(usage.idle(at(last_second + 10)), 40);
        assert_eq!(Usage::default().idle(at(1)), u32::MAX);
    }

    #[test]
    fn the_second_use_shows_6_after_any_gap() {
        let usage = Usage::default().after_use(at(1), 1);
        assert_eq!(usage.frequency(at(3600)), 0);
        assert_eq!(usage.after_use(at(3600), 1).frequency(at(3600)), 6);
    }

    #[test]
    fn the_largest_gap_and_count_stay_within_their_bits() {
        let last_second = u64::from(TICK_MASK) / 4;
        let first = Usage::default().after_use(at(0), 0);
        assert_eq!(first.age(at(last_second)), Some(AGES - 1));

        let usage = (0..100).fold(first, |usage, _| usage.after_use(at(last_second), 0));
        assert_eq!((usage.gap(), usage.count()), (12, MAX_COUNT));
        assert_eq!(usage.idle(at(last_second)), 0);
    }

    #[test]
    fn frequency_grows_with_uses_and_falls_with_time() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let usages = [1, 2, 50, 1000, 100_000].map(|uses| {
            (0..uses).fold(Usage::default(), |usage, _| usage.after_use(at(1), rng.random()))
        });
        let counts = usages.map(|usage| usage.frequency(at(1)));
        assert!(counts.is_sorted_by(|a, b| a < b), "{counts:?}");
        assert_eq!(counts[..2], [5, 6]);
        let later = usages[4].frequency(at(1 + 600));
        assert_eq!(later, counts[4] - 10, "the frequency falls by one per minute: {counts:?}");
        assert_eq!(Usage::default().frequency(at(1)), 0, "a key that was never used");
    }
}
