//! The one question that the router asks about a request: can it proceed now, and where?

use super::pending::{PendingRequest, Route, Wait};
use super::prepare::Prepared;
use super::ticket::Ticket;
use super::without_entry::Next;
use crate::format::Feature;
use crate::fsm::Origin;
use crate::group::auth::key_rotation;
use crate::group::group::Group;
use crate::group::members::upgrade;
use crate::group::time::log_clock::Now;
use crate::raft::NodeId;
use crate::request::{Consistency, ErrorKind, Reply, Request, SecurityChange};

/// The answer to [`Group::offer`].
#[derive(Debug)]
pub enum Offer {
    /// The group has moved the request out of its place, and will end it with an output.
    Taken,
    /// The request has to go to the leader, which is another node.
    Forward,
    /// The request has had no effect, and gets this reply.
    Answered(Reply),
    /// The request has to be offered again in each turn. Later ones of its connection wait too.
    Wait(Wait),
}

/// What only the router knows about a request that it offers.
pub trait Caller {
    /// The leader, if the request may be sent to it now.
    fn leader(&self) -> Option<NodeId>;

    /// Whether that leader is reached only by way of a relay.
    fn is_relayed(&self) -> bool;

    /// Whether an earlier request of the connection was forwarded, and has no reply yet.
    fn follows_forward(&self) -> bool;

    /// What the entry has to name, if another node has forwarded the request.
    fn origin(&self, ticket: Ticket) -> Option<Origin>;

    /// Whether this node has yet to see the effect of a write that it has forwarded, with this id
    /// or a lower one. If so, the router tries to settle that write.
    fn awaits_forward(&mut self, now: Now, id: u64) -> bool;

    /// Whether the request is a blocking pop whose element is due to an older waiter.
    fn has_older_waiter(&mut self, group: &Group, now: Now, pending: &PendingRequest) -> bool;
}

impl Group {
    /// Takes the next request of a connection as far as it can go now.
    #[inline]
    pub(crate) fn offer(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        caller: &mut impl Caller,
    ) -> Offer {
        // Only the log can put a write behind forwarded requests of its connection. And a node that
        // needs a relay gets no read index.
        if caller.follows_forward() || caller.is_relayed() {
            pending.shortcut = None;
        }
        let is_local = match self.route(pending, caller) {
            Route::Local => true,
            Route::Leader => false,
            Route::Wait(reason) => return Offer::Wait(reason),
            Route::Refused(why) => return Offer::Answered(Reply::Error(ErrorKind::Refused, why)),
        };

        // Any node can answer a write that changes nothing, so this precedes forwarding.
        if pending.shortcut.is_some() {
            let awaits_forward = |id| caller.awaits_forward(now, id);
            match self.try_shortcut(now, pending, awaits_forward) {
                Next::Reply(reply) => return Offer::Answered(reply),
                Next::Wait(reason) => return Offer::Wait(reason),
                Next::Log => {}
            }
        }
        if !is_local {
            return Offer::Forward;
        }
        if caller.has_older_waiter(self, now, pending) {
            return Offer::Wait(Wait::OlderWaiter);
        }

        // An admission holds only for the present end of the log, so the entry follows at once.
        match self.prepare_entry(now, pending) {
            Err(reason) => Offer::Wait(reason),
            Ok(Prepared::Ended(reply)) => Offer::Answered(reply),
            Ok(Prepared::Admitted(admission)) => {
                let origin = caller.origin(pending.ticket);
                self.submit(now, pending.take(), origin, admission);
                Offer::Taken
            }
        }
    }

    /// Says where a request is executed: a read on the node that has received it, and all others on
    /// the leader.
    #[inline]
    fn route(&self, pending: &PendingRequest, caller: &impl Caller) -> Route {
        let (core, raft) = (&self.core, &self.core.raft);
        if let Some(route) = upgrade::route_by_format(core, &pending.request) {
            return route;
        }
        match &pending.request {
            Request::Backup(_) => return Route::Local,
            Request::Usage(_) if core.fsm.is_applying() => return Route::Wait(Wait::LongEntry),
            Request::Usage(_) => return Route::Local,
            // A read behind a forwarded request follows it, because only the leader has its effect.
            Request::Run { batch, consistency, .. }
                if !caller.follows_forward() && !batch.is_write() =>
            {
                // A follower that can't apply entries would never reach its read index.
                let keeps_up = raft.has_room() && !raft.is_loading();
                if core.leads || keeps_up || *consistency == Consistency::Stale {
                    return Route::Local;
                }
            }
            _ => {}
        }
        if raft.is_transferring() {
            return Route::Wait(Wait::Handover);
        }
        let Some(leader) = caller.leader() else { return Route::Wait(Wait::NoLeader) };
        // Without this, the request would take effect before a write that has to be sent again.
        if self.has_write_of_former_term(pending.ticket) {
            return Route::Wait(Wait::OwnWrite);
        }
        if leader == raft.id() { self.route_at_leader(pending) } else { self.route_away(pending) }
    }

    /// The route of a request for the leader, if this node leads.
    fn route_at_leader(&self, pending: &PendingRequest) -> Route {
        let core = &self.core;
        let is_new = core.applied.term < core.raft.term();
        // A new leader may not have applied the last change of permissions yet.
        if is_new && core.latest_format().has(Feature::WritesAwaitNewTerm) {
            return Route::Wait(Wait::NewTerm);
        }
        // Requiring TLS would cut off a member without a certificate. Only a user who may do it
        // learns which members those are.
        if let Request::Secure(SecurityChange::RequireTls(true)) = pending.request
            && pending.claim.check(core.users(), &pending.request).is_ok()
        {
            return key_rotation::route_require_tls(core);
        }
        Route::Local
    }

    /// The route of a request for the leader, if that is another node.
    fn route_away(&self, pending: &PendingRequest) -> Route {
        let users = self.core.users();
        // A new node has checked the login against its flags, and not against the cluster's users.
        if users.is_provisional() && matches!(pending.request, Request::Run { .. }) {
            return Route::Wait(Wait::Users);
        }
        // The request would travel without its login.
        if !users.is_initial() && !self.core.fsm.format().has(Feature::ForwardedLogins) {
            return Route::Wait(Wait::Format);
        }
        // The reads before the request must not see its effect, so they have to travel ahead of it.
        if !self.can_take_back_reads(pending.ticket) {
            return Route::Wait(Wait::OwnReads);
        }
        Route::Leader
    }
}
