//! The clock of a run, and the periods in which less is promised than in a healthy, idle cluster.

use std::fmt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::Locked;

/// A stretch of time. Both ends count from the start of the run.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    pub start: Duration,
    pub end: Duration,
}

impl Span {
    pub fn length(self) -> Duration {
        self.end.saturating_sub(self.start)
    }

    fn overlaps(self, other: Span) -> bool {
        self.start <= other.end && other.start <= self.end
    }

    #[cfg(test)]
    pub fn seconds(start: u64, end: u64) -> Self {
        Self { start: Duration::from_secs(start), end: Duration::from_secs(end) }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3} to {:.3} s", self.start.as_secs_f64(), self.end.as_secs_f64())
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Period {
    /// A phase with faults, or a calm one with an election, until all nodes serve again.
    Faults,
    /// A surge of load, until all nodes have applied it.
    Overload,
    /// A node is stopped by a signal, or the whole machine stands still.
    Pause,
}

pub struct Timeline {
    start: Instant,
    /// A period that hasn't ended yet ends at `Duration::MAX`.
    periods: Mutex<Vec<(Period, Span)>>,
}

impl Timeline {
    pub fn new() -> Self {
        Self { start: Instant::now(), periods: Mutex::default() }
    }

    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub fn since(&self, start: Duration) -> Span {
        Span { start, end: self.now() }
    }

    /// Records a period after the fact, and returns its place in the list.
    pub fn add(&self, period: Period, span: Span) -> usize {
        let mut periods = self.periods.locked();
        periods.push((period, span));
        periods.len() - 1
    }

    /// Runs `action`, and records its time as a period.
    pub fn during<T>(&self, period: Period, action: impl FnOnce() -> T) -> T {
        let place = self.add(period, Span { start: self.now(), end: Duration::MAX });
        let result = action();
        self.periods.locked()[place].1.end = self.now();
        result
    }

    /// Returns the periods of one kind that overlap a span.
    pub fn overlapping(&self, period: Period, span: Span) -> Vec<Span> {
        let periods = self.periods.locked();
        let found = periods.iter().filter(|(kind, other)| *kind == period && other.overlaps(span));
        found.map(|&(_, other)| other).collect()
    }

    pub fn touches(&self, period: Period, span: Span) -> bool {
        !self.overlapping(period, span).is_empty()
    }

    /// Whether a period of this kind is in progress.
    pub fn is_in(&self, period: Period) -> bool {
        self.touches(period, self.since(self.now()))
    }

    /// Returns the length of a span without the pauses in it.
    pub fn running_time(&self, span: Span) -> Duration {
        let pauses = self.overlapping(Period::Pause, span).into_iter();
        let within = |pause: Span| pause.end.min(span.end) - pause.start.max(span.start);
        span.length().saturating_sub(pauses.map(within).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_paused_part_of_a_span_is_left_out() {
        let timeline = Timeline::new();
        timeline.add(Period::Pause, Span::seconds(5, 12));
        timeline.add(Period::Faults, Span::seconds(0, 30));
        assert_eq!(timeline.running_time(Span::seconds(10, 20)), Duration::from_secs(8));
        assert_eq!(timeline.running_time(Span::seconds(13, 20)), Duration::from_secs(7));
    }
}
