//! Dispatches each request: to the group, to the leader, or into the queue.
//!
//! The requests of a connection keep their order. Once one is queued, the later ones wait behind it.

use std::time::Duration;

use super::Router;
use super::hold::{self, Hold};
use crate::acl::Claim;
use crate::group::requests::pending::{PendingRequest, Route, reads_of};
use crate::group::requests::without_entry::Next;
use crate::group::{Group, Now, Ticket};
use crate::mutants::{self, Mutant};
use crate::raft::Time;
use crate::request::{ErrorKind, Reply, Request};
use crate::router::clients::{Clients, no_leader};
use crate::router::forward::Forwarding;
use crate::router::forward_ids::{ReceivedForwards, is_from_peer};
use crate::router::path::Path;
use crate::router::patience;
use crate::router::seniority::Seniority;
use crate::router::unsettled::Unsettled;

impl Router {
    /// Checks a request and sets its deadline, by the client's `timeout` or by this node's. Then
    /// dispatches it, or queues it if earlier requests of its connection are queued.
    pub(super) fn accept(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        claim: Claim,
        timeout: Duration,
    ) {
        let begins_at = match self.hold {
            None => now.time,
            Some(Hold::WaitUntil(end)) => end.max(now.time),
            Some(Hold::Refuse) => return self.clients.reply(&self.group, ticket, hold::refusal()),
        };
        let (queue, sent) = (&self.clients.queue, &self.forwarding.sent);
        let waiting = (queue.len() + sent.len(), queue.bytes() + sent.bytes());
        if let Err((kind, reason)) = self.group.admit(&request, waiting) {
            return self.clients.reply(&self.group, ticket, Reply::Error(kind, reason));
        }
        let deadline = begins_at + timeout.min(self.group.config().request_timeout);
        let mut pending = PendingRequest::new(ticket, request, claim, deadline);
        if is_from_peer(ticket) && reads_of(&pending.request).is_some() {
            // A read also waits in the group, and its BUSY has to reach the follower in time too.
            pending.deadline = patience::gives_up_at(now.time, deadline);
        } else {
            pending.arrived_at = now.time;
        }
        if !is_from_peer(ticket) && !self.clients.waiters.has(ticket) {
            pending.shortcut = self.group.shortcut_for(&pending);
        }
        if self.hold.is_some() || self.clients.queue.has(ticket.connection) {
            return self.clients.queue.push(pending);
        }
        self.dispatch(now, pending);
    }

    fn dispatch(&mut self, now: Now, mut pending: PendingRequest) {
        let path = self.path();
        let Self { group, clients, forwarding, .. } = self;
        // If the path has come back in this turn, the request must not overtake lost ones.
        forwarding.inquire(group, clients, now.time, path);
        let Clients { seniority, received, unsettled, .. } = clients;
        let order = Order { seniority, received, unsettled };
        let route = prepare(group, forwarding, order, now, path, &mut pending);
        self.send(now, pending, route, path);
    }

    /// Sends a request where [`prepare`] has just said.
    fn send(&mut self, now: Now, pending: PendingRequest, route: Route, path: Option<Path>) {
        let Self { group, clients, forwarding, .. } = self;
        let ticket = pending.ticket;
        match route {
            Route::Local => group.submit(now, pending, clients.received.origin_of(ticket)),
            // The connection's pending reads are forwarded ahead of the request, to keep the order.
            // Otherwise each write would have to wait until the reads before it are served here,
            // and a pipeline of alternating reads and writes would take a round trip per request.
            Route::Leader => {
                let path = path.expect("this route needs a leader");
                for pending in group.take_back_reads(ticket).into_iter().chain([pending]) {
                    forwarding.send(group, clients, now.time, path, pending);
                }
            }
            Route::Queue => clients.queue.push(pending),
            Route::Refused(why) => {
                clients.reply(group, ticket, Reply::Error(ErrorKind::Refused, why))
            }
            Route::Answered(reply) => clients.reply(group, ticket, reply),
        }
    }

    /// Sends the reads that wait here to the leader, if it is reached only by way of a relay. They
    /// wait for a read index or an entry, which may never come.
    pub(super) fn relay_reads(&mut self, now: Time) {
        let Self { group, clients, forwarding, pathfinder, .. } = self;
        let Some(path) = pathfinder.relayed_path(group.raft()) else { return };
        for pending in group.take_back_all_reads() {
            forwarding.send(group, clients, now, path, pending);
        }
    }

    /// Queues the forwarded requests again that an earlier leader hasn't executed. Then dispatches
    /// the queued requests in order, if there is a leader. Returns whether the queue became
    /// shorter.
    pub(super) fn dispatch_queued(&mut self, now: Now) -> bool {
        let path = self.path();
        self.forwarding.settle(&self.group, &mut self.clients, path.map(|path| path.term));
        self.forwarding.inquire(&self.group, &mut self.clients, now.time, path);
        let count_before = self.clients.queue.len();
        let is_paused = self.is_queue_paused();
        if count_before == 0 || !is_paused {
            self.group.begin_retries();
        }
        if count_before == 0 || path.is_none() || is_paused {
            return false;
        }
        for connection in self.clients.queue.connections() {
            // The leader may refuse a forwarded request, which is then queued again. Until it has
            // answered, later requests of that connection wait. Requests that are forwarded now
            // don't count, because they reach the leader in order.
            if !self.forwarding.has(connection) {
                self.dispatch_lane(now, connection, path);
            }
        }
        for ticket in std::mem::take(&mut self.clients.seniority.outdated) {
            self.clients.queue.pop(ticket.connection);
            self.clients.reply(&self.group, ticket, no_leader());
        }
        self.clients.queue.len() < count_before
    }

    /// Whether the queued requests have to wait for the end of a hold, the next leader or the next
    /// turn.
    fn is_queue_paused(&self) -> bool {
        self.hold.is_some() || self.group.raft().is_transferring() || self.group.is_turn_full()
    }

    /// Dispatches the requests of a connection that only wait for a write to do without an entry.
    /// That write then takes the log. This precedes whatever passes the lane or ends it.
    pub(super) fn hurry_lane(&mut self, now: Now, connection: u64) {
        let mut had_shortcut = false;
        for pending in self.clients.queue.lane_mut(connection) {
            had_shortcut |= pending.shortcut.take().is_some();
        }
        let path = self.path();
        let can_go_on = !self.forwarding.has(connection) && !self.is_queue_paused();
        let can_go_on = if mutants::on(Mutant::IdleWriteHoldsLane) { false } else { can_go_on };
        if had_shortcut && can_go_on && path.is_some() {
            self.forwarding.inquire(&self.group, &mut self.clients, now.time, path);
            self.dispatch_lane(now, connection, path);
        }
    }

    /// Dispatches the queued requests of a connection, until one of them has to wait.
    fn dispatch_lane(&mut self, now: Now, connection: u64, path: Option<Path>) {
        while let Some(first) = self.clients.queue.first_mut(connection)
            && first.not_before <= now.time
        {
            let ticket = first.ticket;
            if self.forwarding.is_overtaken(first) || self.clients.waiters.is_unblocked(ticket) {
                self.clients.queue.pop(connection);
                self.clients.reply(&self.group, ticket, no_leader());
                continue;
            }
            let order = Order {
                seniority: &mut self.clients.seniority,
                received: &self.clients.received,
                unsettled: &mut self.clients.unsettled,
            };
            let route = prepare(&mut self.group, &self.forwarding, order, now, path, first);
            if matches!(route, Route::Queue) {
                return;
            }
            let pending = self.clients.queue.pop(connection).expect("the lane has this request");
            self.send(now, pending, route, path);
            self.clients.take_outputs(&mut self.group);
        }
    }
}

/// What the router knows about the order in which writes have to take effect.
struct Order<'a> {
    seniority: &'a mut Seniority,
    received: &'a ReceivedForwards,
    unsettled: &'a mut Unsettled,
}

/// Says where a request goes next. A write whose route is [`Route::Local`] is admitted or refused by
/// then, so it has to be submitted before any other.
fn prepare(
    group: &mut Group,
    forwarding: &Forwarding,
    Order { seniority, received, unsettled }: Order,
    now: Now,
    path: Option<Path>,
    pending: &mut PendingRequest,
) -> Route {
    let connection = pending.ticket.connection;
    let ticket = pending.ticket;
    let node = || received.origin_of(ticket).map(|origin| origin.node);
    let open_path = path.filter(|&path| forwarding.may_follow(connection, path));
    let is_at_leader = forwarding.has(connection);
    let route = group.route(pending, is_at_leader, open_path.map(|path| path.leader));
    let follows_unknown = pending.shortcut.is_some() && unsettled.note_write(ticket);
    let follows_unknown =
        if mutants::on(Mutant::UnknownWriteOvertaken) { false } else { follows_unknown };
    // A node that needs a relay gets no read index.
    if is_at_leader || follows_unknown || path.is_some_and(|path| path.relay.is_some()) {
        pending.shortcut = None;
    }
    if matches!(route, Route::Local | Route::Leader) {
        match group.try_shortcut(now, pending) {
            Next::Reply(reply) => return Route::Answered(reply),
            Next::Wait => return Route::Queue,
            Next::Log => {}
        }
    }
    match route {
        Route::Local if seniority.holds(group, now.time, pending, node) => Route::Queue,
        Route::Local if group.prepare_entry(now, pending) => Route::Queue,
        route => route,
    }
}
