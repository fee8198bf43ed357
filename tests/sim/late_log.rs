//! Measures the log that a node writes while it is unable to finish a snapshot.
//!
//! The manual's formula for the disk leaves sixteen times the flags for this log, which is 1 GiB. The
//! simulator's flags are thousands of times smaller, but its snapshots still take seconds: each piece has
//! a few keys, a crash begins it anew, and after a full disk the node rests for five seconds.

use std::collections::VecDeque;

use super::plan::SECOND;

/// The time after a failed snapshot in which a node begins no other.
const REST_US: u64 = 5 * SECOND;

/// The log that arrives during a snapshot stays until this many more are written. The first of them
/// covers it, and the second ends the use of that snapshot as the previous snapshot.
const KEPT_SNAPSHOTS: usize = 2;

/// The late log of one machine.
#[derive(Debug, Default)]
pub struct LateLog {
    /// The size of all files at the last turn.
    used_bytes: u64,
    rests_until: u64,
    /// The late bytes since the newest snapshot was written.
    recent_bytes: u64,
    /// The late bytes up to each of the last snapshots.
    earlier_bytes: VecDeque<u64>,
}

impl LateLog {
    /// Notes the size of all files after a turn.
    pub fn on_turn(&mut self, now: u64, used_bytes: u64, is_snapshot_thread_busy: bool) {
        if is_snapshot_thread_busy || now < self.rests_until {
            self.recent_bytes += used_bytes.saturating_sub(self.used_bytes);
        }
        self.used_bytes = used_bytes;
    }

    pub fn on_snapshot_failed(&mut self, now: u64) {
        self.rests_until = now + REST_US;
    }

    pub fn on_snapshot_written(&mut self) {
        self.earlier_bytes.push_back(std::mem::take(&mut self.recent_bytes));
        // The journal deletes the oldest log a moment after the report.
        if self.earlier_bytes.len() > KEPT_SNAPSHOTS + 1 {
            self.earlier_bytes.pop_front();
        }
    }

    /// The late bytes that may still be on the disk.
    pub fn bytes(&self) -> u64 {
        self.recent_bytes + self.earlier_bytes.iter().sum::<u64>()
    }
}
