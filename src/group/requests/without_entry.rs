//! Writes that change nothing are answered like linearizable reads, without an entry.
//!
//! A lock that is taken, a pop of an empty list and a script that only reads would otherwise cost a
//! sync on every node. Such a write waits in the router's queue until its *read index* is applied, as
//! a read does, so the later requests of its connection stay behind it. With a lease it needn't wait.
//! Then it is judged on the applied state. If it would change something by then, it takes the log.
//!
//! A script is known to change nothing only after it has run. So the leader runs it at once, and keeps
//! its reply until it has confirmed that it still leads. If its term ends first, the script runs again.
//!
//! | a write takes the log all the same if | because |
//! |---|---|
//! | an earlier request of its connection is under way, or its outcome is unknown | it has to take effect after that one |
//! | another node has forwarded it | if the reply were lost, that node's log wouldn't have the outcome |
//! | it belongs to a session, or to a waiter | a retry has to get the same reply, and waiters have their order in the log |
//! | a key has expired, or a script has read TIME | only an entry advances log time for all nodes |
//! | a script has used a key that an unapplied entry uses | that entry may never be committed |
//! | memory is full, and the write would add data | Redis refuses it, whatever it would do |

use std::time::Duration;

use super::pending::{PendingRequest, Shortcut};
use super::prepare::ScriptReply;
use crate::acl::Calls;
use crate::fsm::costs::growth::growth_bytes;
use crate::group::capacity::victims;
use crate::group::group::Group;
use crate::group::time::log_clock::Now;
use crate::mutants::{self, Mutant};
use crate::raft::ReadId;
use crate::request::{Batch, Reply, Request};

/// After this time without its read index, a write takes the log. A follower that lags would
/// otherwise be slower than the leader.
const LONGEST_WAIT: Duration = Duration::from_millis(100);

/// The next step of a write.
pub enum Next {
    /// It ends with this reply.
    Reply(Reply),
    /// It waits in the queue for its read index.
    Wait,
    /// It goes the way of all writes.
    Log,
}

impl Group {
    /// Returns the shortcut for a request of an own client that has just arrived, if it can have one.
    pub(crate) fn shortcut_for(&self, pending: &PendingRequest) -> Option<Shortcut> {
        let Request::Run { batch, session: None, .. } = &pending.request else { return None };
        let is_possible = pending.claim.calls != Calls::Exempt && batch.is_write();
        is_possible.then(|| Shortcut { read_id: self.core.raft.next_read(), kept: None })
    }

    /// Decides on a write that is next in its connection, and that this node could propose or forward.
    pub(crate) fn try_shortcut(&mut self, now: Now, pending: &mut PendingRequest) -> Next {
        let PendingRequest {
            request: Request::Run { batch, .. }, shortcut: Some(shortcut), ..
        } = &*pending
        else {
            return Next::Log;
        };
        if shortcut.kept.is_some() {
            return self.release_kept_reply(now, pending);
        }
        if batch.has_script() {
            return Next::Log;
        }
        let read_id = shortcut.read_id;
        if self.may_answer(pending, batch) {
            if self.is_confirmed(read_id) || self.core.raft.can_serve_reads(now.time) {
                if let Some(reply) = self.reply_without_effect(now, pending, batch) {
                    return Next::Reply(reply);
                }
            } else if self.wait_for_read_index(now, pending, read_id) {
                return Next::Wait;
            }
        }
        pending.shortcut = None;
        Next::Log
    }

    /// Says what may become of the reply to a batch, if its scripts turn out to change nothing.
    pub(super) fn script_reply(&self, now: Now, pending: &PendingRequest) -> ScriptReply {
        match &pending.shortcut {
            Some(shortcut) if self.is_next_in_stream(pending) => {
                // The preview has all entries of the log, so they needn't be applied.
                if self.is_confirmed(shortcut.read_id) || self.core.raft.has_read_lease(now.time) {
                    ScriptReply::IsDue
                } else {
                    ScriptReply::MustWait
                }
            }
            _ => ScriptReply::NeedsEntry,
        }
    }

    /// Asks for the read index of a write whose scripts have just run, if it keeps their reply.
    pub(super) fn confirm_kept_reply(&mut self, pending: &PendingRequest) {
        if let Some(Shortcut { read_id, kept: Some(_) }) = pending.shortcut {
            self.ask_for_read_index(read_id);
        }
    }

    fn release_kept_reply(&mut self, now: Now, pending: &mut PendingRequest) -> Next {
        let Some(Shortcut { read_id, kept: Some(kept) }) = pending.shortcut.take() else {
            unreachable!("the caller has found a kept reply")
        };
        // A later leader's read index may include entries that the script hasn't seen.
        let is_valid = self.core.leads && self.core.raft.term() == kept.term;
        let is_valid = if mutants::on(Mutant::KeptReplyOutlivesTerm) { true } else { is_valid };
        if is_valid && self.is_confirmed(read_id) {
            return Next::Reply(kept.reply);
        }
        if is_valid && self.wait_for_read_index(now, pending, read_id) {
            pending.shortcut = Some(Shortcut { read_id, kept: Some(kept) });
            return Next::Wait;
        }
        Next::Log
    }

    /// Whether a batch without scripts seems to change nothing, and this node may answer it.
    fn may_answer(&self, pending: &PendingRequest, batch: &Batch) -> bool {
        let core = &self.core;
        self.is_next_in_stream(pending)
            && !core.raft.is_loading()
            && core.fsm.seems_without_effect(batch)
            && core.fault.is_none()
            && (core.leads || core.raft.has_room())
    }

    fn is_next_in_stream(&self, pending: &PendingRequest) -> bool {
        if mutants::on(Mutant::IdleWriteOvertakes) {
            return true;
        }
        let stream = self.streams.active.get(&pending.ticket.connection);
        stream.is_none_or(|stream| stream.is_idle(self.core.applied))
    }

    /// Whether this node has applied the read index of the reads with this id.
    fn is_confirmed(&self, read_id: ReadId) -> bool {
        if mutants::on(Mutant::IdleWriteAsksNobody) {
            return true;
        }
        self.streams.confirmed >= Some(read_id)
    }

    /// Asks for a read index, unless the request has waited too long. Returns whether it has asked.
    fn wait_for_read_index(&mut self, now: Now, pending: &PendingRequest, read_id: ReadId) -> bool {
        let may_wait = now.time < pending.arrived_at + LONGEST_WAIT;
        if may_wait {
            self.ask_for_read_index(read_id);
        }
        may_wait
    }

    fn ask_for_read_index(&mut self, read_id: ReadId) {
        // Raft begins a new id only after it has been asked for the last one.
        if self.core.raft.next_read() == read_id {
            self.core.raft.read();
        }
    }

    /// The reply to a write whose read index is applied, unless it needs an entry.
    fn reply_without_effect(
        &mut self,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
    ) -> Option<Reply> {
        let Self { core, streams, .. } = self;
        let growth_bytes = growth_bytes(batch);
        let has_memory = growth_bytes == 0
            || victims::can_evict(core)
            || core.fsm.fits(growth_bytes, 0, core.config.memory.bytes);
        let is_allowed = pending.claim.check(core.users(), &pending.request).is_ok();
        if !has_memory || !is_allowed || batch.format() > core.fsm.format() {
            return None;
        }
        let leader_time_ms = if core.leads { 0 } else { core.clock.leader_log_time.1 };
        let until_ms = core.log_time_ms(now).max(leader_time_ms);
        let short_rows = core.config.short_rows();
        let reply = streams.long_calls.try_write(&core.fsm, batch, until_ms, short_rows)?;
        core.note_read(now, batch);
        Some(reply)
    }
}
