//! Measures how long the turns of the event loop take.
//!
//! During a turn, the node replies to no heartbeat and grants no vote. A leader whose turn takes as
//! long as an election timeout loses leadership. So the operator gets a warning long before that.
//!
//! A turn also lasts while the system runs something else. Its CPU time tells whether the node had
//! too much to do, or had no core.

use std::time::Duration;

use tokio::time::Instant;

use crate::os;

/// A turn that takes longer than this is reported.
const LONG_TURN: Duration = Duration::from_millis(50);

/// Minimum time between two warnings.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// Reading the CPU time takes a system call, so short turns share one reading for this long. The
/// CPU time of a turn may be overstated by as much.
const READING_LASTS: Duration = Duration::from_millis(1);

/// The durations of turns.
#[derive(Debug)]
pub struct TurnTimer {
    begun: Instant,
    /// The last reading of the thread's CPU time.
    cpu_time: Duration,
    cpu_time_read_at: Instant,
    /// The longest turn since the start of the process.
    longest: Duration,
    /// The longest turn since the last warning, and how many turns took too long since then.
    unreported: Option<(Duration, u64)>,
    reported_at: Option<Instant>,
}

impl TurnTimer {
    /// Creates a timer whose first turn begins now.
    pub fn start() -> Self {
        let begun = Instant::now();
        Self {
            begun,
            cpu_time: os::thread_time(),
            cpu_time_read_at: begun,
            longest: Duration::ZERO,
            unreported: None,
            reported_at: None,
        }
    }

    /// Begins a turn.
    pub fn begin(&mut self) {
        self.begun = Instant::now();
        self.renew_reading(self.begun);
    }

    /// The beginning of the last turn.
    pub fn begun(&self) -> Instant {
        self.begun
    }

    /// Ends the turn, and warns if turns take too long. Returns its duration and its CPU time.
    pub fn end(&mut self) -> (Duration, Duration) {
        let now = Instant::now();
        let elapsed = now - self.begun;

        let mut on_cpu = elapsed;
        if elapsed >= READING_LASTS {
            let cpu_time_before = self.cpu_time;
            self.renew_reading(now);
            on_cpu = elapsed.min(self.cpu_time.saturating_sub(cpu_time_before));
        }

        self.log(now, elapsed);
        (elapsed, on_cpu)
    }

    fn renew_reading(&mut self, now: Instant) {
        if now - self.cpu_time_read_at >= READING_LASTS {
            self.cpu_time = os::thread_time();
            self.cpu_time_read_at = now;
        }
    }

    fn log(&mut self, now: Instant, took: Duration) {
        if took > self.longest {
            self.longest = took;
            log::debug!("longest_turn_us={}", took.as_micros());
        }

        if let Some((longest, turns)) = self.report(now, took) {
            let how_often = if turns == 1 { "once".to_owned() } else { format!("{turns} times") };
            log::warn!(
                "the event loop was busy for too long {how_often}, for up to {} ms, so other nodes \
                 and clients had to wait; if this repeats, look for large requests (SLOWLOG GET) \
                 or use a faster machine",
                longest.as_millis(),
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

        if self.reported_at.is_some_and(|at| now.duration_since(at) < REPORT_EVERY) {
            return None;
        }
        let report = self.unreported.take()?;
        self.reported_at = Some(now);
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn a_turn_counts_only_its_own_work_as_cpu_time() {
        let work = |duration| {
            let until = os::thread_time() + duration;
            while os::thread_time() < until {}
        };
        let mut turn_timer = TurnTimer::start();
        let ms = Duration::from_millis;

        work(ms(100));
        turn_timer.begin();
        work(ms(5));
        std::thread::sleep(ms(100));
        let (elapsed, on_cpu) = turn_timer.end();
        assert!(elapsed >= ms(105) && (ms(5)..ms(100)).contains(&on_cpu), "{on_cpu:?}");
    }

    #[test]
    fn long_turns_are_reported_at_most_every_ten_seconds() {
        let mut turn_timer = TurnTimer::start();
        let start = Instant::now();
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
