//! Measures how long the turns of the event loop take.
//!
//! During a turn, the node replies to no heartbeat and grants no vote. A leader whose turn takes as
//! long as an election timeout loses leadership. So the operator gets a warning long before that.

use std::time::Duration;

use tokio::time::Instant;

/// A turn that takes longer than this is reported.
const LONG_TURN: Duration = Duration::from_millis(50);

/// Minimum time between two warnings.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The durations of turns.
#[derive(Debug, Default)]
pub struct TurnTimer {
    /// The longest turn since the start of the process.
    longest: Duration,
    /// The longest turn since the last warning, and how many turns took too long since then.
    unreported: Option<(Duration, u64)>,
    reported_at: Option<Instant>,
}

impl TurnTimer {
    /// Records a turn that has ended now.
    pub fn note(&mut self, now: Instant, took: Duration) {
        if took > self.longest {
            self.longest = took;
            log::debug!("longest_turn_us={}", took.as_micros());
        }
        if let Some((longest, turns)) = self.report(now, took) {
            log::warn!(
                "the event loop was busy for up to {} ms at a time ({turns} turns took more than {} \
                 ms), so other nodes and clients had to wait; if this repeats, look for large \
                 requests (SLOWLOG GET) or use a faster machine",
                longest.as_millis(),
                LONG_TURN.as_millis(),
            );
        }
    }

    /// Returns what to warn about, if a warning is due: the longest turn, and how many took too
    /// long.
    fn report(&mut self, now: Instant, took: Duration) -> Option<(Duration, u64)> {
        if took >= LONG_TURN {
            let (longest, turns) = self.unreported.unwrap_or_default();
            self.unreported = Some((longest.max(took), turns + 1));
        }
        let rested = self.reported_at.is_none_or(|at| now.duration_since(at) >= REPORT_EVERY);
        let report = self.unreported.take_if(|_| rested)?;
        self.reported_at = Some(now);
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_turns_are_reported_at_most_every_ten_seconds() {
        let (mut turn_timer, start) = (TurnTimer::default(), Instant::now());
        let ms = Duration::from_millis;
        assert_eq!(turn_timer.report(start, ms(49)), None);
        assert_eq!(
            turn_timer.report(start, ms(60)),
            Some((ms(60), 1)),
            "the first one is reported at once"
        );
        assert_eq!(turn_timer.report(start + ms(60), ms(90)), None);
        assert_eq!(turn_timer.report(start + ms(200), ms(70)), None);
        assert_eq!(turn_timer.report(start + REPORT_EVERY, ms(1)), Some((ms(90), 2)));
        assert_eq!(turn_timer.report(start + 3 * REPORT_EVERY, ms(1)), None);
    }
}
