//! Writes that change nothing are answered like linearizable reads, without an entry.
//!
//! A lock that is taken, a pop of an empty list and a script that only reads would otherwise cost a
//! sync on every node. Such a write waits in the router's queue until its *read index* is applied,
//! as a read does, so the later requests of its connection stay behind it. Then it is checked against
//! the applied state. If it would change something by then, it is appended to the log.
//!
//! A client may release a lock on one connection while its attempt to take the lock is in flight on
//! another. So such a write also waits until the writes that this node had appended or forwarded
//! before it are *settled*: this node has applied them, or knows that they will never take effect.
//!
//! A script is known to change nothing only after it has run. So the leader runs it at once, and keeps
//! its reply until it has confirmed that it still leads. If its term ends first, the script runs again.
//! EVAL_RO and its relatives are known in advance, so a follower treats them like the other writes.
//!
//! | a write is appended to the log anyway if | because |
//! |---|---|
//! | an earlier request of its connection is in flight | it has to take effect after that one |
//! | a later write of its connection needs an entry | both then share a commit, instead of waiting one after the other |
//! | an older write of its key is queued at this node | that one isn't in the applied state, and has no entry to wait for |
//! | it has waited for 100 ms | a follower that lags would be slower than the leader |
//! | another node has forwarded it | if the reply were lost, that node's log wouldn't have the outcome |
//! | it has come through a tunnel with a stored reply | if the tunnel broke, only the log could tell the sending node its outcome |
//! | it belongs to a session, or to a waiter | a retry has to get the same reply, and waiters have their order in the log |
//! | a key has expired, or a script has read TIME | only an entry advances log time for all nodes |
//! | a script has used a key that an unapplied entry may change | that entry may never be committed |
//! | memory is full, and the write would add data | Redis refuses it, whatever it would do |

use std::time::Duration;

use super::route::{Older, Position};
use crate::acl::Calls;
use crate::fsm::costs::growth::growth_bytes;
use crate::fsm::without_effect::always_has_effect;
use crate::raft::{ReadId, Time};
use crate::replica::group::group::Group;
use crate::replica::group::requests::pending::{
    FastPath, KeptReply, NotTaken, PendingRequest, StageResult, Wait, batch_of, is_logged_write,
};
use crate::replica::group::time::log_clock::Now;
use crate::request::{Batch, Reply, Request};

/// The longest time for which a write waits to be answered without an entry.
const LONGEST_WAIT: Duration = Duration::from_millis(100);

/// A larger reply of a script doesn't wait in the queue. A connection keeps at most one there, which
/// then takes no more memory than its output buffer.
const MAX_KEPT_BYTES: usize = 16 << 10;

impl Group {
    /// Whether a request only reads, and the disks of a majority are full. A full follower forwards its
    /// scripts, and their entries would take the room that deletes need.
    pub(crate) fn reads_on_full_disks(&self, now: Time, pending: &PendingRequest) -> bool {
        batch_of(&pending.request).is_some_and(Batch::only_reads)
            && !self.core.raft.majority_has_room(now)
    }

    /// Returns the fast path for a request that has just arrived, if it can have one.
    /// `last_forward` is the id of the last request that this node has forwarded.
    #[inline]
    pub(crate) fn fast_path_for(
        &self,
        now: Time,
        pending: &PendingRequest,
        last_forward: u64,
    ) -> Option<Box<FastPath>> {
        let Request::Run { batch, session: None, .. } = &pending.request else { return None };
        if pending.auth.calls == Calls::Exempt || always_has_effect(batch) || !batch.is_write() {
            return None;
        }

        Some(Box::new(FastPath {
            read_id: self.core.raft.next_read(),
            term: self.core.raft.term(),
            last_appended: self.core.proposals.last_write,
            last_forward,
            until: now + LONGEST_WAIT,
            kept: None,
        }))
    }

    /// Whether a request that has just arrived is a write that will probably need an entry.
    /// `follows_read` says that a read of its connection will be in flight when its turn comes.
    pub(crate) fn will_need_entry(&self, pending: &PendingRequest, follows_read: bool) -> bool {
        let (Request::Run { batch, .. }, Some(_)) = (&pending.request, &pending.fast_path) else {
            return is_logged_write(&pending.request);
        };
        // Only running a script shows whether it changes anything.
        follows_read || !(batch.has_script() || self.core.fsm.seems_without_effect(batch))
    }

    /// Whether a write still waits for its read index, so that it need not be offered again yet.
    pub(crate) fn waits_for_round(&self, now: Time, pending: &PendingRequest) -> bool {
        let Some(fast_path) = &pending.fast_path else { return false };
        self.core.raft.has_requested_read(fast_path.read_id)
            && !self.is_confirmed(fast_path.read_id)
            && self.core.raft.term() == fast_path.term
            && now < fast_path.until
    }

    /// Decides on a write that is next in its connection, and that this node could propose or forward.
    /// It passes this stage if it needs an entry.
    ///
    /// `awaits_forward` tells whether a forwarded write up to an id is still indeterminate.
    pub(super) fn try_fast_path(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        &Position { older, is_next, .. }: &Position,
        awaits_forward: impl FnOnce(u64) -> bool,
    ) -> StageResult {
        let PendingRequest {
            request: Request::Run { batch, .. }, fast_path: Some(fast_path), ..
        } = &*pending
        else {
            return Ok(());
        };
        if fast_path.kept.is_some() {
            return self.release_kept_reply(now, pending);
        }

        // Only running a script shows whether it changes anything. It sees all appended writes.
        if batch.has_script() && self.core.leads {
            if older == Older::Queued && !batch.only_reads() {
                pending.fast_path = None;
            }
            return Ok(());
        }

        if is_next && self.may_answer(now, batch) {
            self.answer_or_wait(now, pending, batch, fast_path, older, awaits_forward)?;
        }
        pending.fast_path = None;
        Ok(())
    }

    /// Decides on a batch that seems to change nothing. `Ok` means that it needs an entry after
    /// all. `Err` has either its reply or the reason why it waits.
    fn answer_or_wait(
        &mut self,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
        fast_path: &FastPath,
        older: Older,
        awaits_forward: impl FnOnce(u64) -> bool,
    ) -> StageResult {
        // After a longer wait, as through an election, an earlier write may have been sent again
        // under an id that the fast path doesn't know.
        let is_late = now.time >= fast_path.until;
        if is_late || older == Older::Proceeded {
            return Ok(());
        }

        let follows_indeterminate =
            self.core.applied < fast_path.last_appended || awaits_forward(fast_path.last_forward);
        let is_current =
            self.is_confirmed(fast_path.read_id) || self.core.raft.can_serve_reads(now.time);
        if is_current && !follows_indeterminate {
            // An older write that only waited for its read index would have been answered by now.
            if older == Older::Queued {
                return Ok(());
            }
            if batch.has_script() {
                self.speculation.check_turn(pending.ticket)?;
            }
            return match self.reply_without_effect(now, pending, batch) {
                Some(reply) => Err(NotTaken::Answered(reply)),
                None => Ok(()),
            };
        }

        // Both waits run side by side, so that the write needs no second round trip.
        if !is_current {
            self.ask_for_read_index(fast_path.read_id);
        }
        if follows_indeterminate {
            self.poll_commit_index();
            return Err(Wait::EarlierWrites.into());
        }
        Err(Wait::ReadIndex.into())
    }

    /// Makes a follower learn of commits before the next heartbeat, with one question at a time.
    fn poll_commit_index(&mut self) {
        if !self.core.leads && self.reads.confirmed >= self.reads.last_poll {
            self.reads.last_poll = Some(self.core.raft.read());
        }
    }

    /// Answers a batch whose scripts have changed nothing, or keeps its reply until this node has
    /// confirmed that it leads. Hands the reply back if it needs an entry.
    pub(super) fn try_fast_path_after_scripts(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
        reply: Reply,
    ) -> StageResult<Reply> {
        if !position.is_next {
            return Ok(reply);
        }
        let Some(fast_path) = &mut pending.fast_path else { return Ok(reply) };

        // The speculative state contains all entries of the log, so they needn't be applied.
        let is_due =
            self.is_confirmed(fast_path.read_id) || self.core.raft.has_read_lease(now.time);
        if !is_due && reply.size_bytes() > MAX_KEPT_BYTES {
            return Ok(reply);
        }

        self.speculation.finish_without_effect(&mut self.core);
        if is_due {
            return Err(NotTaken::Answered(reply));
        }
        fast_path.kept = Some(KeptReply { reply, term: self.core.raft.term() });
        self.ask_for_read_index(fast_path.read_id);
        Err(Wait::ReadIndex.into())
    }

    fn release_kept_reply(&mut self, now: Now, pending: &mut PendingRequest) -> StageResult {
        let mut fast_path = pending.fast_path.take().expect("the caller has found a kept reply");
        let kept = fast_path.kept.take().expect("the caller has found a kept reply");

        // A later leader's read index may include entries that the script hasn't seen.
        let is_valid = self.core.leads && self.core.raft.term() == kept.term;
        if is_valid && self.is_confirmed(fast_path.read_id) {
            return Err(NotTaken::Answered(kept.reply));
        }
        if is_valid && now.time < fast_path.until {
            self.ask_for_read_index(fast_path.read_id);
            fast_path.kept = Some(kept);
            pending.fast_path = Some(fast_path);
            return Err(Wait::ReadIndex.into());
        }
        Ok(())
    }

    /// Whether a batch seems to change nothing, and this node may answer it from its applied state.
    fn may_answer(&self, now: Now, batch: &Batch) -> bool {
        let core = &self.core;
        let seems_without_effect = || match batch.has_script() {
            true => self.speculation.may_run_at_follower(core, now.time, batch),
            false => core.fsm.seems_without_effect(batch),
        };
        !core.raft.is_loading()
            && seems_without_effect()
            && core.fault.is_none()
            && (core.leads || core.can_reach_read_index())
    }

    fn ask_for_read_index(&mut self, read_id: ReadId) {
        // The read index of a later id is valid for this one, too.
        if !self.core.raft.has_requested_read(read_id) {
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
        let Self { core, reads, speculation, .. } = self;
        let growth_bytes = if batch.has_script() { 0 } else { growth_bytes(batch) };
        let has_memory = growth_bytes == 0
            || core.capacity.can_evict(&core.fsm, core.applied)
            || core.fsm.fits(growth_bytes, 0, core.capacity.limit_in_force_bytes());
        let is_allowed = pending.auth.check(core.users(), &pending.request).is_ok();
        if !has_memory || !is_allowed || batch.format() > core.fsm.format() {
            return None;
        }

        // The batch runs as of the latest log time that this node knows. A follower's own estimate
        // may be behind the time that its leader has sent.
        let leader_time_ms = if core.leads { 0 } else { core.clock.leader_time_ms() };
        let until_ms = core.log_time_ms(now).max(leader_time_ms);
        if batch.has_script() {
            return speculation.run_at_follower(core, now, pending, batch, until_ms);
        }

        let short_rows = core.config.short_rows();
        core.fsm.lookups().begin();
        let reply = reads.long_calls.try_write(&core.fsm, batch, until_ms, short_rows);
        let lookups = core.fsm.lookups().end();

        // A write that needs an entry counts when that is applied.
        let reply = reply?;
        core.count_lookups(now.time, &lookups, batch, &pending.auth);
        core.note_writes_without_entry(now.time, batch);
        Some(reply)
    }
}
