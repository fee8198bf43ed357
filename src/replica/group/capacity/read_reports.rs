//! The keys that a follower has read, on their way to the leader, which chooses the victims.
//!
//! A message goes out as soon as it is full, and otherwise after a short time. Under a heavy load,
//! reads are dropped at random. They are never dropped by their position in a burst, because a
//! recurring pipeline would then lose the same keys each time, and the leader would evict them.

use std::time::Duration;

use rand::{Rng, RngExt};

use crate::raft::Time;

/// The largest number of keys in a message. A node refuses to decode more.
pub const MAX_READ_KEYS: usize = 4096;

/// The shortest time between a message and the next one that isn't full.
const INTERVAL: Duration = Duration::from_millis(50);

/// Up to this many reads per second, all are reported.
const MAX_READS_PER_SECOND: u64 = 80_000;

const SECOND: Duration = Duration::from_secs(1);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct ReadReports {
    /// The hashes of the keys that the leader hasn't been told of.
    hashes: Vec<u64>,
    /// The time from which a message that isn't full may be sent.
    due_at: Time,
    second_began_at: Time,
    reads_this_second: u64,
    reads_last_second: u64,
}

impl ReadReports {
    /// Counts a read, and returns whether it is to be reported.
    ///
    /// A steady load is cut down to [`MAX_READS_PER_SECOND`]. In the first second of a load that is
    /// `n` times as high, `1 + ln(n)` times as many reads pass.
    pub fn admit(&mut self, rng: &mut impl Rng) -> bool {
        self.reads_this_second += 1;
        let reads = self.reads_this_second.max(self.reads_last_second);
        reads <= MAX_READS_PER_SECOND || rng.random_range(0..reads) < MAX_READS_PER_SECOND
    }

    pub fn push(&mut self, hash: u64) {
        debug_assert!(!self.is_full(), "a full message is taken at once");
        self.hashes.push(hash);
    }

    /// Whether the hashes fill a message, which has to be taken before the next one is pushed.
    pub fn is_full(&self) -> bool {
        self.hashes.len() >= MAX_READ_KEYS
    }

    /// Takes the hashes for a message, if one is due. Each turn calls this, also to measure the load.
    pub fn take(&mut self, now: Time) -> Option<Vec<u64>> {
        let elapsed = now.since(self.second_began_at);
        if elapsed >= SECOND {
            let reads = std::mem::take(&mut self.reads_this_second);
            self.reads_last_second = reads / elapsed.as_secs();
            self.second_began_at = now;
        }

        let is_due = self.is_full() || (now >= self.due_at && !self.hashes.is_empty());
        if !is_due {
            return None;
        }
        self.due_at = now + INTERVAL;
        Some(std::mem::take(&mut self.hashes))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::Xoshiro256PlusPlus;

    use super::*;

    /// Reads the same keys in one turn of each second. Returns the keys that each second has reported.
    fn report_bursts(keys: u64, seconds: u64) -> Vec<Vec<u64>> {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let mut reports = ReadReports::default();
        let report_second = |second: u64| {
            let now = Time::from_millis(1000 * second);
            assert_eq!(reports.take(now), None);
            let mut messages = Vec::new();
            for key in 0..keys {
                if reports.admit(&mut rng) {
                    reports.push(key);
                }
                messages.extend(reports.take(now));
            }

            messages.extend(reports.take(now + INTERVAL));
            assert!(messages.iter().all(|message| message.len() <= MAX_READ_KEYS));
            messages.concat()
        };
        (0..seconds).map(report_second).collect()
    }

    #[test]
    fn a_burst_within_the_limit_is_reported_whole() {
        for mut reported in report_bursts(MAX_READS_PER_SECOND, 2) {
            reported.sort_unstable();
            assert!(reported.into_iter().eq(0..MAX_READS_PER_SECOND));
        }
    }

    #[test]
    fn beyond_the_limit_each_part_of_a_burst_loses_the_same_share() {
        let seconds = report_bursts(2 * MAX_READS_PER_SECOND, 2);
        let mut by_part = [0; 8];
        for key in &seconds[1] {
            by_part[(key / 20_000) as usize] += 1;
        }
        assert!(by_part.iter().all(|count| (9500..10_500).contains(count)), "{by_part:?}");
    }
}
