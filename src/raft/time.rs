//! Time as a plain value.
//!
//! Consensus never reads a clock; its caller passes the time in. The clock must keep counting
//! while the machine is paused (`CLOCK_BOOTTIME`). The caller has to read it *after* the inputs
//! that are handled with that time have arrived. Otherwise a process that was paused could serve a
//! read although its lease has expired.
//!
//! Durations are never counted in ticks, which would come in a burst after a pause.

use std::fmt;
use std::ops::Add;
use std::time::Duration;

/// A reading of this node's monotonic clock. Only the difference of two readings has a meaning.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time {
    micros: u64,
}

impl Time {
    /// A time before all others.
    pub const ZERO: Self = Self { micros: 0 };

    /// A time after all others: never.
    pub const MAX: Self = Self { micros: u64::MAX };

    /// Creates a reading from microseconds.
    pub fn from_micros(micros: u64) -> Self {
        Self { micros }
    }

    /// Creates a reading from milliseconds.
    pub fn from_millis(millis: u64) -> Self {
        Self { micros: millis.saturating_mul(1000) }
    }

    /// The reading in microseconds.
    pub fn micros(self) -> u64 {
        self.micros
    }

    /// The time that has passed since `earlier`; zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.micros.saturating_sub(earlier.micros))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, length: Duration) -> Self {
        let length = u64::try_from(length.as_micros()).unwrap_or(u64::MAX);
        Self { micros: self.micros.saturating_add(length) }
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}ms", self.micros / 1000, self.micros % 1000)
    }
}
