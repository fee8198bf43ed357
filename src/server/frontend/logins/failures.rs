//! Limits the rate at which failed logins are logged, so that guessing can't fill the disk.

use std::time::{Duration, Instant};

/// The minimum time between two lines.
const INTERVAL: Duration = Duration::from_secs(1);

/// The failed logins of a node since its last line about one.
#[derive(Debug, Default)]
pub struct FailedLogins {
    logged_at: Option<Instant>,
    unlogged: u64,
}

impl FailedLogins {
    /// Counts a failure. If it is to be logged, this returns the number of earlier ones that weren't.
    pub fn note(&mut self, now: Instant) -> Option<u64> {
        if self.logged_at.is_some_and(|at| now < at + INTERVAL) {
            self.unlogged += 1;
            return None;
        }

        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.unlogged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failure_a_second_is_logged_with_the_number_of_the_others() {
        let start = Instant::now();
        let mut failures = FailedLogins::default();
        let noted = [0, 1, 999, 1000, 1999, 9000, 20_000]
            .map(|ms| failures.note(start + Duration::from_millis(ms)));
        assert_eq!(noted, [Some(0), None, None, Some(2), None, Some(1), Some(0)]);
    }
}
