//! Reads that are served between two turns, without entering a queue.
//!
//! A node knows the result of a read once it has applied the read index, which the caller has
//! requested after the read arrived. The only voter, or a leader with a lease, needs no read index if
//! it has applied all committed entries. All other reads wait for a turn, as does a read behind a
//! waiting request of its connection.

use super::reads::linearizable_time_ms;
use crate::acl::AuthContext;
use crate::raft::ReadId;
use crate::replica::group::group::Group;
use crate::replica::group::time::log_clock::Now;
use crate::request::{Batch, Reply};

/// Whether reads that have arrived can be served without waiting for the next turn. The first of
/// them checks this, so a turn without reads pays nothing for it.
///
/// A read must see a state and a time from after its arrival. So a permit is valid only for the
/// requests that had arrived when its read index was requested or, without one, when the clock was
/// read for it. It ends with the next turn.
#[derive(Debug, Default)]
pub enum ReadPermit {
    /// No read has needed the permission yet.
    #[default]
    NotChecked,
    /// Likewise, but this read index was requested after the reads had arrived.
    After(ReadId),
    /// The reads can be served once their read index is applied.
    NeedsReadIndex,
    /// The reads have to take a turn.
    Denied,
    /// The reads can be served as of this view.
    Granted(ReadView),
}

/// The time by which a node serves reads until the next turn.
#[derive(Debug, Clone, Copy)]
pub struct ReadView {
    now: Now,
    /// Log time in milliseconds.
    at_ms: u64,
    /// Whether a key has expired by log time, but is still in the data set.
    is_due: bool,
}

impl Group {
    /// Whether this node can serve the reads that arrived before `now`, and before `read_id` was
    /// requested.
    pub(crate) fn read_permit(&self, now: Now, read_id: Option<ReadId>) -> ReadPermit {
        let core = &self.core;
        // A long entry or a snapshot may have begun since the read index was applied.
        if core.fault.is_some() || core.fsm.is_applying() || !core.raft.can_apply() {
            return ReadPermit::Denied;
        }
        let is_confirmed = read_id.is_some_and(|id| self.is_confirmed(id));
        if !is_confirmed && !core.raft.can_serve_reads(now.time) {
            return ReadPermit::NeedsReadIndex;
        }

        let at_ms = linearizable_time_ms(core, now);
        let is_due = core.fsm.next_deadline_ms().is_some_and(|due| due <= at_ms);
        ReadPermit::Granted(ReadView { now, at_ms, is_due })
    }

    /// Whether this node can get a read index.
    pub(crate) fn can_get_read_index(&self) -> bool {
        self.core.leads || self.core.can_reach_read_index()
    }

    /// The last read whose read index this node has applied.
    #[inline]
    pub fn confirmed_read(&self) -> Option<ReadId> {
        self.reads.confirmed
    }

    /// Whether this node has applied the read index of the reads with this id.
    pub(in crate::replica::group) fn is_confirmed(&self, read_id: ReadId) -> bool {
        self.reads.confirmed >= Some(read_id)
    }

    /// Executes a read, unless it has to wait for a turn. Its connection has to be idle.
    /// `claim` gets the size of the reply, and says whether there is memory.
    pub(crate) fn try_serve_read(
        &mut self,
        view: ReadView,
        batch: &Batch,
        auth: &AuthContext,
        claim: impl FnOnce(usize) -> bool,
    ) -> Option<Reply> {
        let ReadView { now, at_ms, is_due } = view;
        // An expired key is deleted by the log. Until then, reads of that key have to wait.
        let waits = is_due && self.core.fsm.has_deadline_by(batch, at_ms);
        let is_valid = self.core.fsm.check(batch).is_ok()
            && batch.format() <= self.core.fsm.format()
            && auth.check_batch(self.core.users(), batch).is_ok();
        let rows = self.core.config.short_rows();
        if waits || !is_valid || self.reads.long_calls.is_turn_full(rows) {
            return None;
        }

        self.core.begin_query(batch);
        let reply = self.reads.long_calls.query(&self.core.fsm, batch, at_ms, rows).ok();
        let Some(reply) = reply.filter(|reply| claim(reply.size_bytes())) else {
            // The read runs again in a turn, and counts then.
            self.core.fsm.lookups().end();
            return None;
        };
        self.core.count_query(now.time, batch, auth, Some(&reply));
        Some(reply)
    }
}
