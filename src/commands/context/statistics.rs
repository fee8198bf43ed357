//! What a node counts about each command, for INFO and LATENCY HISTOGRAM.

use std::time::Duration;

/// The percentiles of [`CommandStatistics::percentiles`].
pub const PERCENTILES: [f64; 3] = [50.0, 99.0, 99.9];

/// A step in the life of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommandEvent<'a> {
    /// The command has begun. A queued one begins at EXEC.
    Called,
    /// The command has begun and ended without a request.
    Answered,
    /// A command that has begun was executed, or may have been, and its reply is this error.
    Failed(&'a [u8]),
    /// A command that has begun was not executed, and its reply is this error.
    Rejected(&'a [u8]),
}

/// The figures about one command, since the start or the last CONFIG RESETSTAT.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommandStatistics {
    /// The name of the command.
    pub name: &'static str,
    /// Number of calls that weren't rejected.
    pub calls: u64,
    /// Number of calls that weren't executed, for example for lack of a permission or of memory.
    pub rejected_calls: u64,
    /// Number of the executed calls whose reply was an error.
    pub failed_calls: u64,
    /// The time from the arrival of each call to its reply, in total.
    pub time: Duration,
    /// The times at the [`PERCENTILES`]; `None` if no call was timed.
    pub percentiles: Option<[Duration; PERCENTILES.len()]>,
    /// For powers of two in microseconds, the number of calls that took at most as long. A bound
    /// that adds no call is left out.
    pub histogram: Vec<(u64, u64)>,
}
