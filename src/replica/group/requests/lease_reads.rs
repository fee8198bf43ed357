//! Reads that are served as soon as they arrive, without waiting for a turn.
//!
//! A leader with a valid lease that has applied all committed entries already knows the result of a
//! read when it arrives: nothing can be committed before the next turn. So the connection gets its
//! reply at once. All other reads wait for a turn, as does a read behind a waiting request of its
//! connection.
//!
//! A read must be executed as of a time after its arrival. So a [`ReadPermit`] is valid only for
//! the requests that had arrived when the clock was read for it, and only until the next turn.

use crate::acl::AuthContext;
use crate::replica::group::group::Group;
use crate::replica::group::time::log_clock::Now;
use crate::request::{Batch, Reply};

/// Whether reads that have arrived can be served without waiting for the next turn. The first of
/// them checks this, so a turn without reads pays nothing for it.
#[derive(Debug, Default)]
pub enum ReadPermit {
    /// No read has needed the permission yet.
    #[default]
    NotChecked,
    /// Reads have to wait for the next turn.
    Denied,
    /// Reads can be served as of this view.
    Granted(LeaseView),
}

/// The time by which the leader serves reads until the next turn.
#[derive(Debug, Clone, Copy)]
pub struct LeaseView {
    now: Now,
    /// Log time in milliseconds.
    at_ms: u64,
    /// Whether a key has expired by log time, but is still in the data set.
    is_due: bool,
}

impl Group {
    /// Whether this node can serve the reads that arrived before `now`.
    pub(crate) fn read_permit(&self, now: Now) -> ReadPermit {
        if self.core.fault.is_some() || !self.core.raft.can_serve_reads(now.time) {
            return ReadPermit::Denied;
        }
        let at_ms = self.core.log_time_ms(now);
        let is_due = self.core.fsm.next_deadline_ms().is_some_and(|due| due <= at_ms);
        ReadPermit::Granted(LeaseView { now, at_ms, is_due })
    }

    /// Executes a read, unless it has to wait for a turn. No earlier request of its connection may
    /// be outside of the group.
    pub(crate) fn try_serve_read(
        &mut self,
        view: LeaseView,
        connection: u64,
        batch: &Batch,
        auth: &AuthContext,
    ) -> Option<Reply> {
        let LeaseView { now, at_ms, is_due } = view;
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
