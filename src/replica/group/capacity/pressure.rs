//! How a node responds when its process leaves little memory free.
//!
//! No sum of lengths is the size of a process, so the server measures it. The *margin* is an eighth of the
//! machine's memory, and at most 1 GiB.
//!
//! | free memory | response |
//! |---|---|
//! | below the margin | The node returns unused memory to the system. A leader then lowers its limit by the shortfall that remains |
//! | below half of it | Writes that add data wait for whatever will free memory; see `admission/pressure.rs` |
//! | above the margin | A lowered limit rises again |
//!
//! The lowered limit is the leader's own, and no setting. Its evictions are entries, so they free the
//! memory of the followers too. They can't be undone, and these rules keep them few:
//!
//! | rule | reason |
//! |---|---|
//! | The most [passing memory](Passing) during the attempt to return memory counts as free. | It will be returned soon. |
//! | Only a write that adds data leads to a lower limit. | Reads leave nothing behind. |
//! | The limit falls again only after the process has grown. | Gaps that are never returned would empty the cache. |
//! | The limit stays above a quarter of the machine. | The memory is then taken by something else than the data. |
//! | The limit rises by a quarter of the surplus. | A byte of data may take several, and the limit would swing. |

use std::time::Duration;

use crate::raft::Time;

const MARGIN_DIVISOR: u64 = 8;

const MAX_MARGIN_BYTES: u64 = 1 << 30;

/// Below the margin, a node that takes writes returns memory at least this often.
const RETURN_INTERVAL: Duration = Duration::from_secs(1);

/// The memory that a node tries to keep free on a machine with this much.
pub fn margin_bytes(system_bytes: u64) -> u64 {
    (system_bytes / MARGIN_DIVISOR).min(MAX_MARGIN_BYTES)
}

/// The server's measurement of its process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessMemory {
    /// The memory of the machine, minus the anonymous memory of the process.
    pub free_bytes: u64,
    /// The size of the requests and replies of clients, and of the messages between nodes.
    pub buffer_bytes: u64,
    /// Whether the server has just returned unused memory, as the group has asked it to.
    pub is_after_return: bool,
}

/// Memory that the process will free by itself.
#[derive(Debug, Clone, Copy, Default)]
pub struct Passing {
    /// The length of buffers and unapplied entries; `u64::MAX` while a script runs.
    pub bytes: u64,
    pub has_snapshot: bool,
    /// Whether memory waits to be freed or compacted.
    pub has_garbage: bool,
}

impl Passing {
    /// Whether it includes memory for whose end writes can wait, so that no key is evicted meanwhile.
    fn is_ending(self) -> bool {
        self.has_snapshot || self.has_garbage
    }

    /// Adds a later measurement. Garbage counts only at the end, because some arises all the time.
    fn then(self, later: Self) -> Self {
        let bytes = self.bytes.max(later.bytes);
        Self { bytes, has_snapshot: self.has_snapshot || later.has_snapshot, ..later }
    }
}

/// The facts by which a leader sets its limit.
#[derive(Debug, Clone, Copy)]
pub struct DataSet {
    pub used_bytes: u64,
    /// The limit of the settings.
    pub limit_bytes: u64,
}

/// The result of the last attempt to return memory.
#[derive(Debug, Clone, Copy)]
struct Returned {
    at: Time,
    free_bytes: u64,
    passing: Passing,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Pressure {
    system_bytes: u64,
    /// The last measurement. All memory counts as free until there is one.
    pub free_bytes: u64,
    passing: Passing,
    /// While the server returns memory: the most passing memory since it has begun.
    returning: Option<Passing>,
    returned: Returned,
    /// Whether a write has added data or has waited, since the limit was last found to fit or was set.
    pub has_writes: bool,
    /// The most free memory since the limit was last lowered.
    best_free_bytes: u64,
    /// The lowered limit, or `u64::MAX`.
    pub limit_bytes: u64,
}

impl Pressure {
    pub fn new(system_bytes: u64) -> Self {
        let passing = Passing::default();
        Self {
            system_bytes,
            free_bytes: u64::MAX,
            passing,
            returning: None,
            returned: Returned { at: Time::ZERO, free_bytes: u64::MAX, passing },
            has_writes: false,
            best_free_bytes: u64::MAX,
            limit_bytes: u64::MAX,
        }
    }

    #[inline]
    pub fn margin_bytes(&self) -> u64 {
        margin_bytes(self.system_bytes)
    }

    /// Whether less than the margin is free.
    #[inline]
    pub fn is_low(&self) -> bool {
        self.free_bytes < self.margin_bytes()
    }

    /// Whether less than half of the margin is free.
    #[inline]
    pub fn is_critical(&self) -> bool {
        self.free_bytes < self.margin_bytes() / 2
    }

    /// Whether memory is still short after it was returned, and not only for a moment.
    pub fn stays_low(&self) -> bool {
        self.is_low() && self.lasting_free_bytes() < self.margin_bytes()
    }

    /// Whether the process is about to free memory, or to find out that the limit has to fall.
    pub fn expects_relief(&self) -> bool {
        self.returning.is_some() || self.passing.is_ending() || self.returned.passing.is_ending()
    }

    /// Takes a measurement. `data` is `None` unless this node may lower its limit. Returns whether the
    /// server has to return unused memory.
    pub fn follow(
        &mut self,
        now: Time,
        memory: ProcessMemory,
        passing: Passing,
        data: Option<DataSet>,
    ) -> bool {
        self.free_bytes = memory.free_bytes;
        self.best_free_bytes = self.best_free_bytes.max(memory.free_bytes);
        self.passing = passing;
        self.returning = self.returning.map(|earlier| earlier.then(passing));
        self.has_writes &= self.is_low();

        if let Some(passing) = self.returning.take_if(|_| memory.is_after_return) {
            self.returned = Returned { at: now, free_bytes: memory.free_bytes, passing };
            if !passing.is_ending()
                && std::mem::take(&mut self.has_writes)
                && let Some(data) = data
            {
                self.lower_limit(data);
            }
        }
        match data {
            Some(data) => self.raise_limit(data),
            None => self.limit_bytes = u64::MAX,
        }

        let begins_return = self.returning.is_none() && self.is_return_due(now);
        if begins_return {
            self.returning = Some(passing);
        }
        begins_return
    }

    fn is_return_due(&self, now: Time) -> bool {
        if !self.is_low() {
            return false;
        }
        if self.has_grown(self.returned.free_bytes, self.free_bytes) {
            return true;
        }

        // Writes wait for the attempt that follows the end of a snapshot.
        let has_ended = self.returned.passing.is_ending() && !self.passing.is_ending();
        let is_old = now >= self.returned.at + RETURN_INTERVAL;
        (has_ended && self.is_critical()) || (self.has_writes && is_old)
    }

    /// Whether the process has grown notably, compared with the memory that is left.
    fn has_grown(&self, free_before_bytes: u64, free_after_bytes: u64) -> bool {
        free_before_bytes.saturating_sub(free_after_bytes) > self.free_bytes / 4
    }

    /// The free memory after the last attempt, with the passing memory.
    fn lasting_free_bytes(&self) -> u64 {
        let Returned { free_bytes, passing, .. } = self.returned;
        if passing.is_ending() {
            return u64::MAX;
        }

        // Buffers take up to three times their length. Some may stay, so they can't take the whole margin.
        let passing_bytes = passing.bytes.saturating_mul(3).min(self.margin_bytes() / 4 * 3);
        free_bytes.saturating_add(passing_bytes)
    }

    fn lower_limit(&mut self, data: DataSet) {
        let free_bytes = self.lasting_free_bytes();
        let shortfall_bytes = self.margin_bytes().saturating_sub(free_bytes);
        if shortfall_bytes == 0 || !self.has_grown(self.best_free_bytes, free_bytes) {
            return;
        }

        let limit_bytes =
            data.used_bytes.saturating_sub(shortfall_bytes).max(self.system_bytes / 4);
        if limit_bytes < self.limit_bytes.min(data.limit_bytes) {
            self.limit_bytes = limit_bytes;
            self.best_free_bytes = free_bytes;
        }
    }

    fn raise_limit(&mut self, data: DataSet) {
        let mut possible_bytes = self.limit_bytes;
        if let Some(surplus_bytes @ 1..) = self.free_bytes.checked_sub(self.margin_bytes()) {
            self.limit_bytes = self.limit_bytes.max(data.used_bytes + surplus_bytes / 4);
            possible_bytes = self.limit_bytes.max(data.used_bytes + surplus_bytes);
        }
        if possible_bytes >= data.limit_bytes {
            self.limit_bytes = u64::MAX;
        }
    }
}

#[cfg(test)]
mod tests;
