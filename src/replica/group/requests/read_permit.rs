//! Reads that are served between two turns, without entering a queue.
//!
//! A node knows the result of a read once it has applied the read index, which the caller has
//! requested after the read arrived. The only voter, or a leader with a lease, needs no read index if
//! it has applied all committed entries. All other reads wait for a turn, as does a read behind a
//! waiting request of its connection.

use super::queues::linearizable_time_ms;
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

    /// Requests a read index for what a connection has sent so far, unless its next read would have
    /// to take a turn even with one. A turn has to follow.
    pub(crate) fn request_read_index(&mut self, connection: u64) -> Option<ReadId> {
        let core = &mut self.core;
        let serves_reads = core.leads || core.can_reach_read_index();
        (serves_reads && self.queues.is_idle(connection, core.applied)).then(|| core.raft.read())
    }

    /// The last read whose read index this node has applied.
    #[inline]
    pub fn confirmed_read(&self) -> Option<ReadId> {
        self.queues.confirmed
    }

    /// Whether this node has applied the read index of the reads with this id.
    pub(in crate::replica::group) fn is_confirmed(&self, read_id: ReadId) -> bool {
        self.queues.confirmed >= Some(read_id)
    }

    /// Executes a read, unless it has to wait for a turn. No earlier request of its connection may
    /// be outside of the group.
    pub(crate) fn try_serve_read(
        &mut self,
        view: ReadView,
        connection: u64,
        batch: &Batch,
        auth: &AuthContext,
    ) -> Option<Reply> {
        let ReadView { now, at_ms, is_due } = view;
        let is_next = self.queues.is_idle(connection, self.core.applied);
        // An expired key is deleted by the log. Until then, reads of that key have to wait.
        let waits = !is_next || (is_due && self.core.fsm.has_deadline_by(batch, at_ms));
        let is_valid = self.core.fsm.check(batch).is_ok()
            && batch.format() <= self.core.fsm.format()
            && auth.check_batch(self.core.users(), batch).is_ok();
        let rows = self.core.config.short_rows();
        if waits || !is_valid || self.queues.long_calls.is_turn_full(rows) {
            return None;
        }

        self.core.begin_query(batch);
        let Ok(reply) = self.queues.long_calls.query(&self.core.fsm, batch, at_ms, rows) else {
            // A long read runs again in the next turn, and counts then.
            self.core.fsm.lookups().end();
            return None;
        };
        self.core.count_query(now.time, batch, auth, Some(&reply));
        Some(reply)
    }
}
