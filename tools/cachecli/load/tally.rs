//! The results of a run: latencies, errors and wrong values.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::{Order, histogram};

/// Why a request failed: a short name for statistics, and a sentence for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: String,
    pub message: String,
}

impl Error {
    /// No server was reached, so nothing took effect.
    pub const UNREACHABLE: &'static str = "unreachable";
    /// The request may or may not have taken effect.
    pub const UNKNOWN: &'static str = "unknown";
}

/// The results of a run.
#[derive(Debug)]
pub struct Tally {
    /// Latencies of the writes, in nanoseconds.
    pub writes: Histogram<u64>,
    pub reads: Histogram<u64>,
    /// Number of reads whose key was missing.
    pub misses: u64,
    /// Number of reads that returned a value which was never written for that key.
    pub wrong: u64,
    pub errors: BTreeMap<String, u64>,
    /// The last error that was counted.
    pub last_error: Option<Error>,
    /// If each key is used once: the numbers of the keys whose write was acknowledged, or whose
    /// value was read back.
    pub good: Option<Vec<u64>>,
    /// The longest time between two successful writes.
    pub longest_gap: Duration,
    /// The time from the first request to the last reply.
    pub duration: Duration,
    begun: Instant,
    /// When a request last succeeded, or else when the run began.
    last_success: Instant,
    last_write: Instant,
}

impl Tally {
    pub fn new(order: Order) -> Self {
        let now = Instant::now();
        Self {
            writes: histogram::new(),
            reads: histogram::new(),
            misses: 0,
            wrong: 0,
            errors: BTreeMap::new(),
            last_error: None,
            good: (order == Order::Each).then(Vec::new),
            longest_gap: Duration::ZERO,
            duration: Duration::ZERO,
            begun: now,
            last_success: now,
            last_write: now,
        }
    }

    pub fn begin(&mut self, now: Instant) {
        self.begun = now;
        self.last_success = now;
        self.last_write = now;
    }

    pub fn end(&mut self, now: Instant) {
        self.duration = now - self.begun;
        self.longest_gap = self.longest_gap.max(now - self.last_write);
    }

    pub fn fail(&mut self, kind: &str, message: &str, count: u64) {
        match self.errors.get_mut(kind) {
            Some(so_far) => *so_far += count,
            None => drop(self.errors.insert(kind.to_owned(), count)),
        }
        self.last_error = Some(Error { kind: kind.to_owned(), message: message.to_owned() });
    }

    /// Counts an acknowledged write of the key with this number.
    pub fn written(&mut self, number: u64, sent: Instant, now: Instant) {
        self.note(number);
        self.writes.saturating_record(nanoseconds(now - sent));
        self.longest_gap = self.longest_gap.max(now - self.last_write);
        self.last_write = now;
        self.last_success = now;
    }

    /// Counts a read. `is_valid` is `None` if the key was missing.
    pub fn read(&mut self, number: u64, is_valid: Option<bool>, sent: Instant, now: Instant) {
        if is_valid == Some(true) {
            self.note(number);
        }
        self.misses += u64::from(is_valid.is_none());
        self.wrong += u64::from(is_valid == Some(false));
        self.reads.saturating_record(nanoseconds(now - sent));
        self.last_success = now;
    }

    fn note(&mut self, number: u64) {
        if let Some(good) = &mut self.good {
            good.push(number);
        }
    }

    /// Whether there are errors, and no request has succeeded for longer than this.
    pub fn has_only_failed_for(&self, duration: Duration) -> bool {
        self.last_error.is_some() && self.last_success.elapsed() > duration
    }

    /// Number of requests that succeeded.
    pub fn done(&self) -> u64 {
        self.writes.len() + self.reads.len()
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
