//! The one question that the router asks about a request: can it proceed now, and where?

use super::bundles;
use super::own_removals::put_off_oom;
use super::prepare::Admission;
use super::route::Position;
use crate::fsm::Origin;
use crate::replica::group::group::Group;
use crate::replica::group::members::{migrate, upgrade};
use crate::replica::group::requests::pending::{
    NotTaken, PendingRequest, StageResult, Taken, Wait, is_logged_write, reads_of,
};
use crate::replica::group::requests::ticket::Ticket;
use crate::replica::group::time::log_clock::Now;
use crate::request::Request;

/// The questions that the router answers only when a stage asks them.
pub trait RouterQueries {
    /// What the entry has to name, if another node has forwarded the request.
    fn origin(&self, ticket: Ticket) -> Option<Origin>;

    /// Whether this node has yet to see the effect of a write that it has forwarded, with this id
    /// or a lower one. If so, the router tries to settle that write.
    fn awaits_forward(&mut self, now: Now, id: u64) -> bool;

    /// Whether the request is a blocking pop whose element is due to an older waiter.
    fn has_older_waiter(&mut self, group: &Group, now: Now, pending: &PendingRequest) -> bool;
}

impl Group {
    /// Takes the next request of a connection through the stages of admission. An `Err` need not be a
    /// failure: the request may have to wait, be forwarded or be split, or it has its reply already.
    #[inline]
    pub(crate) fn offer(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
        caller: &mut impl RouterQueries,
    ) -> StageResult<Taken> {
        migrate::check_write(&self.core, now.time, &pending.request)?;
        upgrade::check_format(&self.core, &pending.request)?;
        match pending.request {
            Request::Run { .. } => self.offer_batch(now, pending, position, caller),
            _ => self.offer_administration(now, pending, position, caller),
        }
    }

    #[inline]
    fn offer_batch(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
        caller: &mut impl RouterQueries,
    ) -> StageResult<Taken> {
        // Only the log can put a write behind forwarded requests of its connection. And a node that
        // needs a relay gets no read index.
        if position.follows_forward || position.is_relayed {
            pending.fast_path = None;
        }
        let executor = self.route_batch(pending, position)?;
        if position.is_own_bundle {
            self.check_bundle(pending, executor)?;
        }

        // Any node can answer a write that changes nothing, so this precedes forwarding.
        if pending.fast_path.is_some() {
            self.try_fast_path(now, pending, position, |id| caller.awaits_forward(now, id))?;
        }
        if executor != self.core.raft.id() {
            return Err(NotTaken::Forward);
        }
        // The permissions for a read are checked when it is served.
        if reads_of(&pending.request).is_some() {
            return Ok(Taken::Read);
        }
        if caller.has_older_waiter(self, now, pending) {
            return Err(Wait::OlderWaiter.into());
        }

        // An admission holds only for the present end of the log, so the entry follows at once.
        let admission = self.admit_write(now, pending, position)?;
        let origin = caller.origin(pending.ticket);
        self.propose(now, pending, origin, admission).map(Taken::Appended)
    }

    /// Decides whether a write may enter the log now.
    #[inline]
    pub(super) fn admit_write(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
    ) -> StageResult<Admission> {
        let mut admission = self.prepare(now, pending, position);

        // Instead of getting OOM, the write waits if an earlier write of its connection may be about to
        // free memory.
        if let Err(NotTaken::Answered(reply)) = &mut admission {
            put_off_oom(pending, position, reply)?;
            bundles::soften_oom(pending, reply);
        }
        admission
    }

    /// Checks that the client of a request has the permissions for it.
    #[inline]
    pub(super) fn check_permission(&self, pending: &PendingRequest) -> StageResult {
        let verdict = pending.auth.check(self.core.users(), &pending.request);
        verdict.map_err(|denial| NotTaken::Answered(denial.into()))
    }

    /// Whether a queued request holds back other writes, for its scripts or its dry run.
    pub(crate) fn is_running(&self, ticket: Ticket) -> bool {
        self.core.proposals.write_lock_holder == Some(ticket)
    }

    /// Whether a request is a write that can't proceed in this turn, because of other requests'
    /// scripts.
    pub(crate) fn waits_for_scripts(&self, pending: &PendingRequest) -> bool {
        let has_to_wait = match self.core.proposals.write_lock_holder {
            Some(holder) => holder != pending.ticket,
            None => self.speculation.is_turn_full(),
        };
        // A long list of keys has to be offered in every turn, or its draft is given up.
        let has_draft =
            matches!(&pending.request, Request::Run { batch, .. } if batch.many().is_some());
        has_to_wait && self.core.leads && is_logged_write(&pending.request) && !has_draft
    }

    /// Notes that the router is about to try all queued requests again, in their order.
    pub(crate) fn begin_retries(&mut self) {
        // A write that still has to wait says so again, unless a script keeps it from being tried.
        let capacity = &mut self.core.capacity;
        capacity.backlog.wanted_bytes = None;
        capacity.backlog.is_long_write_waiting &= self.core.proposals.is_write_locked();
        capacity.awaited_grant_bytes = 0;
    }

    /// Whether the queued requests have to wait for the next turn, because scripts took this one.
    pub(crate) fn is_turn_full(&self) -> bool {
        self.speculation.is_turn_full()
    }
}
