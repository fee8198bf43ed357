//! How recently and how often a key is used, in 32 bits.
//!
//! The hash table keeps these bits beside each key. They are neither in the log nor in snapshots.
//! They are what this node has seen, and only affect which keys the node evicts.

use crate::raft::Time;

/// The frequency of a key that is used for the first time.
const FIRST_COUNT: u8 = 5;

/// A use raises the frequency `f` with a probability of 1 / (`USES_PER_STEP` * (`f` -
/// `FIRST_COUNT`) + 1), as in Redis. So a key reaches 255 after about 300,000 uses.
const USES_PER_STEP: u32 = 10;

const TICK_MASK: u32 = (1 << 24) - 1;

/// The frequency falls by one after this many ticks.
const TICKS_PER_MINUTE: u32 = 60 * 4;

/// The time in quarters of a second. It starts again at 0 after 48 days.
fn tick(now: Time) -> u32 {
    (now.micros() / 250_000) as u32 & TICK_MASK
}

/// The use of one key. The upper 24 bits are the tick of its last use. The lower 8 bits are how often
/// it was used until then, on a logarithmic scale. All bits are 0 until it is used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage(pub(super) u32);

impl Usage {
    /// Returns the usage after one more use. `chance` is a random number.
    pub fn after_use(self, now: Time, chance: u32) -> Self {
        let count = match self.frequency(now) {
            count if count < FIRST_COUNT => FIRST_COUNT,
            count => {
                let steps = u32::from(count - FIRST_COUNT) * USES_PER_STEP + 1;
                count.saturating_add(u8::from(chance <= u32::MAX / steps))
            }
        };
        Self(tick(now) << 8 | u32::from(count))
    }

    /// The time since the last use, in quarters of a second; `u32::MAX` if no use was seen.
    pub fn idle(self, now: Time) -> u32 {
        if self == Self::default() {
            return u32::MAX;
        }
        tick(now).wrapping_sub(self.0 >> 8) & TICK_MASK
    }

    /// The frequency on a logarithmic scale. It falls by one per minute, even if the key is used.
    pub fn frequency(self, now: Time) -> u8 {
        let minute_of_use = (self.0 >> 8) / TICKS_PER_MINUTE;
        let minutes = (tick(now) / TICKS_PER_MINUTE).saturating_sub(minute_of_use);
        // The ticks may have started again at 0.
        let minutes = minutes.max(self.idle(now) / TICKS_PER_MINUTE);
        (self.0 as u8).saturating_sub(u8::try_from(minutes).unwrap_or(u8::MAX))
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
    fn frequency_grows_with_uses_and_falls_with_time() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let usages = [1, 10, 1000, 100_000].map(|uses| {
            (0..uses).fold(Usage::default(), |usage, _| usage.after_use(at(1), rng.random()))
        });
        let counts = usages.map(|usage| usage.frequency(at(1)));
        assert!(counts.is_sorted_by(|a, b| a < b), "{counts:?}");
        assert_eq!(counts[0], FIRST_COUNT);
        let later = usages[3].frequency(at(1 + 600));
        assert_eq!(later, counts[3] - 10, "the frequency falls by one per minute: {counts:?}");
        assert_eq!(Usage::default().frequency(at(1)), 0, "a key that was never used");
    }
}
