//! Dispatches each request: to the group, to the leader, or into the queue of its connection.
//!
//! A request is tried when it arrives. If it has to wait, it is tried again in each turn, and the
//! later requests of its connection wait behind it. [`try_request`] decides in both cases.

use std::collections::BTreeSet;

use super::cluster_port::{self, ClusterClients};
use super::connection::Forwarded;
use super::hold::{self, Hold};
use super::replies::{Clients, no_leader};
use super::timeouts::{self, Start};
use super::unsettled::Unsettled;
use crate::acl::Claim;
use crate::group::requests::offer::{Caller, Offer};
use crate::group::requests::pending::{PendingRequest, Wait, is_one_entry, reads_of};
use crate::group::{Group, Now, Origin, Source, Ticket};
use crate::raft::{NodeId, Time};
use crate::request::shards::moved::Moved;
use crate::request::{Consistency, Reply, Request};
use crate::router::blocking::fairness::WaiterOrder;
use crate::router::blocking::waiters::Waiters;
use crate::router::forwarding::forward::Forwarding;
use crate::router::forwarding::ids::ReceivedForwards;
use crate::router::forwarding::relay::Path;
use crate::router::health::readiness::Monitor;
use crate::router::router::Router;

/// Says what becomes of the next request of a connection, or why it waits.
#[inline]
fn try_request(group: &mut Group, now: Now, pending: &mut PendingRequest, view: View) -> Offer {
    if view.cluster_clients.has(pending.ticket.connection) {
        return try_at_cluster_port(group, now, pending, view);
    }
    try_to_serve(group, now, pending, view)
}

/// Applies the rules of the [cluster port](cluster_port) before the usual ones.
#[inline(never)]
fn try_at_cluster_port(
    group: &mut Group,
    now: Now,
    pending: &mut PendingRequest,
    mut view: View,
) -> Offer {
    if let Some(offer) = try_to_redirect(group, now.time, pending, &mut view) {
        return offer;
    }
    // A read replica is often cut off while the cluster continues. Errors make its clients move.
    let accepts_stale = view.path.is_none()
        && view.monitor.has_given_up(now.time)
        && !group.raft().membership().is_read_replica(group.raft().id());
    if accepts_stale || !cluster_port::follows_readonly(pending) {
        return try_to_serve(group, now, pending, view);
    }
    cluster_port::set_consistency(pending, Consistency::Linearizable);
    let offer = try_to_serve(group, now, pending, view);
    // The next try has to know of the READONLY too.
    if matches!(offer, Offer::Wait(_)) {
        cluster_port::set_consistency(pending, Consistency::Stale);
    }
    offer
}

/// Answers a request with MOVED, or lets it wait for that. Returns `None` if this node serves it.
fn try_to_redirect(
    group: &Group,
    now: Time,
    pending: &mut PendingRequest,
    view: &mut View,
) -> Option<Offer> {
    let ticket = pending.ticket;
    let leader = cluster_port::live_leader(group.raft(), now, view.path);
    let leads = group.raft().leader() == Some(group.raft().id());
    let since = if leads { pending.arrived_at } else { now };
    let recent = view.cluster_clients.redirection_at(since, ticket.connection);
    if leader.is_none() && recent.is_none() {
        return None;
    }
    // A blocked client keeps its place among the waiters.
    if view.is_held || view.waiters.is_queued(ticket) {
        return None;
    }
    let slot = cluster_port::slot_to_redirect(pending)?;
    let of_leader = leader.and_then(|leader| cluster_port::address_of(group, leader));
    let address = &match recent {
        // The former leader would send the client back here. So it repeats the request at this node,
        // once the requests that were on their way have arrived.
        Some(last) if leads && now < last.until => {
            pending.not_before = last.until;
            return Some(Offer::Wait(Wait::Retry));
        }
        Some(_) if leads => cluster_port::address_of(group, group.raft().id())?,
        _ => of_leader.clone().or(recent.map(|last| last.address.clone()))?,
    };

    // An earlier write may still end with an unknown outcome, and then this request must not be
    // repeated. Or it may come back, and then it has to be redirected first.
    if view.forwarded.count > 0 {
        return Some(Offer::Wait(Wait::OwnForwards));
    }
    if group.has_pending_write(ticket.connection) {
        return Some(Offer::Wait(Wait::OwnWrite));
    }
    // The leader doesn't know that a write of this key may still be on its way.
    if view.unsettled.holds_back(&pending.request) {
        return Some(Offer::Wait(Wait::UnknownWrite));
    }
    if let Some(address) = of_leader {
        view.cluster_clients.note_redirection(now, ticket.connection, address);
    }
    Some(Offer::Answered(Moved { slot, address }.reply()))
}

/// Offers a request to the group, unless the router has a reason to hold it back.
#[inline(always)]
fn try_to_serve(
    group: &mut Group,
    now: Now,
    pending: &mut PendingRequest,
    mut view: View,
) -> Offer {
    let source = pending.ticket.source();
    // This node may have lost its disk, so its data may be that of the wrong cluster.
    if view.is_held {
        return Offer::Wait(Wait::Bootstrap);
    }
    // Without this pause, a request would circle until the next leader is known.
    if now.time < pending.not_before {
        return Offer::Wait(Wait::Retry);
    }
    // A client that reads a key after UNKNOWN has to learn whether its write has taken effect.
    if source.is_own_client() && view.unsettled.holds_back(&pending.request) {
        return Offer::Wait(Wait::UnknownWrite);
    }
    // A read also waits in the group, and its BUSY has to reach the follower in time too.
    if source == Source::Peer && reads_of(&pending.request).is_some() {
        pending.deadline = timeouts::gives_up_at(pending.arrived_at, pending.deadline);
    }
    // All other reasons come from the group.
    match group.offer(now, pending, &mut view) {
        Offer::Wait(Wait::NoLeader) if view.path.is_some() => Offer::Wait(Wait::OwnForwards),
        offer => offer,
    }
}

/// The state of the router, as far as it concerns one request.
struct View<'a> {
    is_held: bool,
    path: Option<Path>,
    /// The forwarded requests of its connection.
    forwarded: Forwarded,
    forwarding: &'a Forwarding,
    received: &'a ReceivedForwards,
    waiter_order: &'a mut WaiterOrder,
    unsettled: &'a mut Unsettled,
    cluster_clients: &'a mut ClusterClients,
    waiters: &'a Waiters,
    monitor: &'a Monitor,
}

impl Caller for View<'_> {
    fn leader(&self) -> Option<NodeId> {
        self.path.filter(|&path| self.forwarded.may_follow(path)).map(|path| path.leader)
    }

    fn is_relayed(&self) -> bool {
        self.path.is_some_and(|path| path.relay.is_some())
    }

    fn follows_forward(&self) -> bool {
        self.forwarded.count > 0
    }

    fn origin(&self, ticket: Ticket) -> Option<Origin> {
        self.received.origin_of(ticket)
    }

    fn awaits_forward(&mut self, now: Now, id: u64) -> bool {
        self.unsettled.has_forward_through(now.time, id)
            || self.forwarding.sent.has_write_through(id)
    }

    fn has_older_waiter(&mut self, group: &Group, now: Now, pending: &PendingRequest) -> bool {
        let node = || self.received.origin_of(pending.ticket).map(|origin| origin.node);
        self.waiter_order.holds(group, now.time, pending, node)
    }
}

impl Router {
    /// Accepts a request that the router has just made itself.
    pub(in crate::router) fn accept_new(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        claim: Claim,
    ) {
        let timeout = self.group.config().request_timeout;
        self.accept(now, PendingRequest::arriving(ticket, request, claim, now.time, timeout));
    }

    /// Checks a request. Then dispatches it, or queues it behind earlier ones of its connection.
    #[inline]
    pub(in crate::router) fn accept(&mut self, now: Now, mut pending: PendingRequest) {
        let Self { group, clients, forwarding, .. } = self;
        let ticket = pending.ticket;
        match self.hold {
            None => {}
            Some(Hold::WaitUntil(end)) => {
                pending.restart_timeout(end, group.config().request_timeout)
            }
            Some(Hold::Refuse) => return clients.reply(group, ticket, hold::refusal()),
        }
        let waiting = clients.connections.loads.waiting;
        let count = waiting.count + forwarding.sent.len();
        let bytes = waiting.bytes + forwarding.sent.bytes() + clients.unsettled.bytes();
        // An empty write frees memory, so the limits don't hold it up.
        let load = if ticket.source() == Source::Settling { (0, 0) } else { (count, bytes) };
        if let Err((kind, reason)) = group.admit(&pending.request, load) {
            return clients.reply(group, ticket, Reply::Error(kind, reason));
        }
        // The shortcut notes which writes were ahead of the request, so it is made on arrival.
        if ticket.source() != Source::Peer && !clients.waiters.has(ticket) {
            pending.shortcut = group.shortcut_for(now.time, &pending, forwarding.sent.last_id());
        }
        if clients.connections.has_waiting(ticket.connection) {
            return clients.connections.queue(pending, None);
        }
        self.dispatch_new(now, pending);
    }

    /// Tries a request before which none of its connection waits.
    #[inline]
    fn dispatch_new(&mut self, now: Now, mut pending: PendingRequest) {
        let path = self.path();
        let Self { group, clients, forwarding, .. } = self;
        // If the path has come back in this turn, the request must not overtake lost ones.
        forwarding.inquire(group, clients, now.time, path);
        let forwarded = forwarding.of(&clients.connections, pending.ticket.connection);
        let Clients { received, waiter_order, unsettled, cluster_clients, waiters, .. } = clients;
        let is_held = self.hold.is_some();
        let view = View {
            is_held,
            path,
            forwarded,
            forwarding,
            received,
            waiter_order,
            unsettled,
            cluster_clients,
            waiters,
            monitor: &self.monitor,
        };
        let deadline = pending.deadline;
        match try_request(group, now, &mut pending, view) {
            Offer::Taken => {}
            Offer::Wait(reason) => {
                pending.deadline = deadline;
                clients.connections.queue(pending, Some(reason));
            }
            Offer::Forward => self.forward(now.time, pending, path),
            Offer::Answered(reply) => clients.reply(group, pending.ticket, reply),
        }
    }

    /// Tries the first waiting request of a connection. Returns whether it has left the queue.
    fn dispatch_first(&mut self, now: Now, id: u64, path: Option<Path>) -> bool {
        let Self { group, clients, forwarding, .. } = self;
        let Clients {
            connections,
            waiters,
            received,
            waiter_order,
            unsettled,
            cluster_clients,
            ..
        } = clients;
        let Some(connection) = connections.get_mut(id) else { return false };
        let Some(first) = connection.first() else { return false };
        let (forwarded, start) = (connection.forwarded, Start::of(group, connection, first));
        // The request may have been lost on its way, while a later one has taken effect.
        let is_overtaken =
            first.ticket.number <= forwarded.last_inquired && forwarded.is_overtaken(first);
        let is_unwanted = is_overtaken || waiters.is_unblocked(first.ticket);

        let first = connection.waiting_mut().next().expect("the connection has this request");
        let (arrived_at, deadline) = (first.arrived_at, first.deadline);
        start.apply(group, now.time, first);
        let is_held = self.hold.is_some();
        let view = View {
            is_held,
            path,
            forwarded,
            forwarding,
            received,
            waiter_order,
            unsettled,
            cluster_clients,
            waiters,
            monitor: &self.monitor,
        };
        let offer = match is_unwanted {
            true => Offer::Answered(no_leader()),
            false => try_request(group, now, first, view),
        };
        if let Offer::Wait(reason) = offer {
            // The new timeout is only for a request that proceeds. One that stays has to fail at
            // once if an earlier one does.
            first.arrived_at = arrived_at;
            first.deadline = deadline;
            connection.waits_for = reason;
            return false;
        }

        let pending = connections.pop(id);
        match offer {
            Offer::Forward => self.forward(now.time, pending, path),
            Offer::Answered(reply) => clients.reply(group, pending.ticket, reply),
            Offer::Taken | Offer::Wait(_) => {}
        }
        // A failure of this request has to refuse the next one before that is tried.
        self.clients.take_outputs(&mut self.group);
        true
    }

    /// Sends a request to the leader.
    fn forward(&mut self, now: Time, pending: PendingRequest, path: Option<Path>) {
        let Self { group, clients, forwarding, .. } = self;
        let path = path.expect("a request is forwarded only to a known leader");
        // The connection's pending reads are forwarded ahead of the request, to keep the order.
        // Otherwise each write would have to wait until the reads before it are served here,
        // and a pipeline of alternating reads and writes would take a round trip per request.
        for pending in group.take_back_reads(pending.ticket).into_iter().chain([pending]) {
            forwarding.send(group, clients, now, path, pending);
        }
    }

    /// Sends the reads that wait here to the leader, if it is reached only by way of a relay. They
    /// wait for a read index or an entry, which may never come.
    pub(in crate::router) fn relay_reads(&mut self, now: Time) {
        let Self { group, clients, forwarding, pathfinder, .. } = self;
        let Some(path) = pathfinder.relayed_path(group.raft()) else { return };
        for pending in group.take_back_all_reads() {
            forwarding.send(group, clients, now, path, pending);
        }
    }

    /// Tries the waiting requests of all connections. Returns whether any has proceeded.
    pub(in crate::router) fn dispatch_waiting(&mut self, now: Now) -> bool {
        let path = self.path();
        // Requests that an earlier leader hasn't executed return to their queues first.
        self.forwarding.settle(&self.group, &mut self.clients, path.map(|path| path.term));
        self.forwarding.inquire(&self.group, &mut self.clients, now.time, path);

        let is_any_waiting = self.clients.connections.loads.waiting.count > 0;
        let is_stopped = self.are_queues_stopped();
        // The first write that waits for memory is found again in each pass.
        if !is_any_waiting || !is_stopped {
            self.group.begin_retries();
        }
        if !is_any_waiting || path.is_none() || is_stopped {
            return false;
        }
        let mut served = BTreeSet::new();
        for place in 0..self.clients.connections.waiting().len() {
            let id = self.clients.connections.waiting()[place];
            if self.dispatch_connection(now, id, path) {
                served.insert(id);
            }
        }
        self.clients.connections.move_back(&served);

        // These attempts have kept their places during the pass, so that no younger one got ahead.
        let outdated = std::mem::take(&mut self.clients.waiter_order.outdated);
        for &ticket in &outdated {
            let taken =
                self.clients.connections.take_of(ticket.connection, |it| it.ticket == ticket);
            if !taken.is_empty() {
                self.clients.reply(&self.group, ticket, no_leader());
            }
        }
        !served.is_empty() || !outdated.is_empty()
    }

    /// Whether no waiting request can proceed before the end of a hold, the next leader or the next
    /// turn.
    fn are_queues_stopped(&self) -> bool {
        self.hold.is_some() || self.group.raft().is_transferring() || self.group.is_turn_full()
    }

    /// Dispatches the waiting requests of a connection, until one of them has to wait on. Returns
    /// whether any has left the queue.
    fn dispatch_connection(&mut self, now: Now, id: u64, path: Option<Path>) -> bool {
        let Some(connection) = self.clients.connections.get_mut(id) else { return false };
        // The leader may refuse a forwarded request, which is then queued again. Until it has
        // answered, later requests of that connection wait. Requests that are forwarded now
        // don't count, because they reach the leader in order.
        if connection.forwarded.count > 0 {
            connection.waits_for = Wait::OwnForwards;
            return false;
        }
        // A turn runs few scripts. Trying all the others would take longer than running those.
        if connection.waits_for == Wait::Script
            && connection.first().is_some_and(|first| self.group.waits_for_scripts(first))
        {
            return false;
        }
        let mut has_moved = false;
        while self.dispatch_first(now, id, path) {
            has_moved = true;
        }
        has_moved
    }

    /// Tries the waiting writes of a connection now. Those that wait to do without an entry are
    /// appended to the log. This precedes whatever passes the queue or ends it.
    pub(in crate::router) fn flush_waiting_writes(&mut self, now: Now, id: u64) {
        let Clients { connections, waiters, .. } = &mut self.clients;
        let Some(connection) = connections.get_mut(id) else { return };
        let mut has_write = false;
        for pending in connection.waiting_mut() {
            pending.shortcut = None;
            // The attempt of a waiter could pop an element for a client that has hung up.
            has_write |= is_one_entry(&pending.request) && !waiters.has(pending.ticket);
        }
        let path = self.path();
        if has_write && path.is_some() && !self.are_queues_stopped() {
            self.forwarding.inquire(&self.group, &mut self.clients, now.time, path);
            self.dispatch_connection(now, id, path);
        }
    }

    /// Sends the empty writes that settle unknown outcomes, if requests wait for that. Returns whether
    /// there were any.
    pub(in crate::router) fn send_empty_writes(&mut self, now: Now) -> bool {
        let Some(Path { term, .. }) = self.path() else { return false };
        let writes =
            self.clients.unsettled.take_empty_writes(now.time, term, self.group.fsm().format());
        let has_writes = !writes.is_empty();
        for (ticket, request) in writes {
            self.accept_new(now, ticket, request, Claim::OF_NODE);
        }
        has_writes
    }
}
