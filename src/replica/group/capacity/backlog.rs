//! The leader's backlog: the cost of the entries that it has proposed for clients and not applied.
//!
//! An entry counts from its proposal until it is applied, whether it is committed or not, and also
//! after its client has been told that the outcome is unknown. A new leader begins with an empty
//! backlog, because it proposes only after it has applied the entries of earlier terms.
//!
//! Long and short writes have an account of work each. Otherwise a burst of long commands would
//! fill the backlog, and the short writes of all other clients would compete with them for room.
//!
//! Every node has to apply a committed entry, however long that takes. So the leader estimates the
//! work of each write from its arguments and the sizes of its keys, and lets it wait in the
//! router's queue while its account is full. An account holds about as much work as copying 32 MiB.
//!
//! | rule | reason |
//! |---|---|
//! | Uncommitted entries count. | A burst arrives within one turn. |
//! | A connection whose request has passed moves to the end of the queue. | One pipeline would starve the other clients. |
//! | A script that turns out to be long gives way once to a waiting long write. | It has begun as a short one, and would take all room that becomes free while it runs. |
//! | Where the keys give a high bound, the command runs on clones for a few thousand steps. | LREM on a long list mostly ends at once. |
//! | Removing elements counts as no work. | The writes that added them have counted. |
//! | Ticks, evictions, and changes of members, users and settings pass. | They are needed to end an overload. |

use std::collections::VecDeque;

use crate::fsm::Growth;
use crate::fsm::costs::forecast::{Basis, Cost, Forecast, Measuring, Reserve};
use crate::raft::{Index, Time};
use crate::replica::group::config::Config;

/// The backlog is also full once its oldest entry is committed, and was proposed longer ago than
/// the request timeout divided by this. So it stays level even if the estimates are far too low.
const AGE_DIVISOR: u32 = 4;

/// A bound on the work of a call is never measured if it is below this.
const SMALL_WORK_BYTES: u64 = 16 << 10;

#[derive(Debug)]
struct Proposed {
    index: Index,
    at: Time,
    cost: Cost,
}

/// See the [module](self).
///
/// Invariant: the fields from `growth` to `long_bytes` are sums over `entries`.
#[derive(Debug)]
pub struct Backlog {
    entries: VecDeque<Proposed>,
    growth: Growth,
    /// The bounds of the stored results, whose true size is unknown.
    result_bytes: u64,
    /// The number of writes that add data.
    adding_writes: usize,
    short_bytes: u64,
    long_bytes: u64,
    /// A write with more work than this is long. It is the work of one turn.
    long_above_bytes: u64,
    /// The work at which one of the two accounts is full.
    account_bytes: u64,
    pub forecast: Forecast,
    /// The likely growth of the first write in the router's queue that waits for memory.
    pub wanted_bytes: Option<u64>,
    /// Whether a long write in the router's queue waits for room in its account.
    pub is_long_write_waiting: bool,
    /// The work that was proposed since the last round of ticks, while expired keys were left behind.
    /// It is an upper bound on how many expiry times were set in that time.
    pub work_since_ticks_bytes: u64,
}

impl Backlog {
    /// An empty backlog.
    pub fn new(config: &Config) -> Self {
        Self {
            entries: VecDeque::new(),
            growth: Growth::default(),
            result_bytes: 0,
            adding_writes: 0,
            short_bytes: 0,
            long_bytes: 0,
            long_above_bytes: config.applied_bytes_per_turn as u64,
            account_bytes: (config.max_backlog_bytes as u64).div_ceil(2),
            forecast: Forecast::default(),
            wanted_bytes: None,
            is_long_write_waiting: false,
            work_since_ticks_bytes: 0,
        }
    }

    /// Adds the entry of the write that [`Self::forecast`] has estimated last.
    pub fn add(&mut self, index: Index, at: Time, cost: Cost) {
        self.forecast.on_proposed(index.0);
        self.growth += cost.growth;
        if cost.basis == Basis::Sources {
            self.result_bytes += cost.growth.max_bytes;
        }
        self.adding_writes += usize::from(cost.reserve == Reserve::None);
        *self.account_of(cost.work_bytes) += cost.work_bytes;
        self.work_since_ticks_bytes = self.work_since_ticks_bytes.saturating_add(cost.work_bytes);
        self.entries.push_back(Proposed { index, at, cost });
    }

    /// Removes the entries that are applied.
    pub fn release(&mut self, applied: Index) {
        let is_applied = |proposed: &mut Proposed| proposed.index <= applied;
        while let Some(Proposed { cost, .. }) = self.entries.pop_front_if(is_applied) {
            self.growth -= cost.growth;
            if cost.basis == Basis::Sources {
                self.result_bytes -= cost.growth.max_bytes;
            }
            self.adding_writes -= usize::from(cost.reserve == Reserve::None);
            *self.account_of(cost.work_bytes) -= cost.work_bytes;
        }
    }

    fn account_of(&mut self, work_bytes: u64) -> &mut u64 {
        if self.is_long(work_bytes) { &mut self.long_bytes } else { &mut self.short_bytes }
    }

    /// Whether applying this much work takes more than a turn.
    pub fn is_long(&self, work_bytes: u64) -> bool {
        work_bytes > self.long_above_bytes
    }

    /// How much all entries together may add to the data set.
    pub fn growth(&self) -> Growth {
        self.growth
    }

    /// The most that the entries add whose likely growth says nothing, because they store results.
    pub fn result_bytes(&self) -> u64 {
        self.result_bytes
    }

    /// The work in both accounts together.
    pub(in crate::replica::group) fn work_bytes(&self) -> u64 {
        self.short_bytes + self.long_bytes
    }

    /// The index and the cost of each entry.
    pub(in crate::replica::group) fn costs(&self) -> impl Iterator<Item = (Index, Cost)> {
        self.entries.iter().map(|proposed| (proposed.index, proposed.cost))
    }

    /// Whether an entry adds data, and doesn't only move or remove some.
    pub fn adds_data(&self) -> bool {
        self.adding_writes > 0
    }

    /// Whether the account for a write with this work is full. The size of the write doesn't
    /// matter otherwise, or a large one would wait for ever behind smaller ones.
    pub fn is_full_for(&self, work_bytes: u64) -> bool {
        let account_bytes =
            if self.is_long(work_bytes) { self.long_bytes } else { self.short_bytes };
        account_bytes >= self.account_bytes
    }

    /// Whether the oldest entry is committed, and has waited too long for being applied.
    pub fn is_overdue(&self, config: &Config, commit: Index, now: Time) -> bool {
        self.entries.front().is_some_and(|oldest| {
            oldest.index <= commit && now.since(oldest.at) > config.request_timeout / AGE_DIVISOR
        })
    }

    /// When the forecast has to measure a call: if its bound would make it long, or would take much
    /// of the room that is left. Measuring costs as much as applying, so a small backlog avoids it.
    pub fn measuring(&self, config: &Config) -> Measuring {
        let spare_bytes = (self.account_bytes / 4).saturating_sub(self.short_bytes);
        let above_bytes = spare_bytes.max(SMALL_WORK_BYTES).min(self.long_above_bytes);
        Measuring { above_bytes, rows: config.short_rows() }
    }
}
