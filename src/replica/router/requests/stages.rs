//! Decides what becomes of the next request of a connection. The router's own stages come first,
//! and then those of the group.

use super::bundles::Bundles;
use super::cluster_port::{self, ClusterClients};
use super::connection::Forwarded;
use super::connections::Connections;
use super::indeterminate::Indeterminate;
use super::timeouts;
use crate::raft::Time;
use crate::replica::group::admission::offer::RouterQueries;
use crate::replica::group::admission::route::{Older, Position};
use crate::replica::group::requests::pending::{
    PendingRequest, StageResult, Wait, batch_of, reads_of,
};
use crate::replica::group::{Group, Now, Origin, RequestSource, Ticket};
use crate::replica::router::blocking::fairness::WaiterOrder;
use crate::replica::router::blocking::waiters::Waiters;
use crate::replica::router::forwarding::forward::Forwarding;
use crate::replica::router::forwarding::ids::ReceivedForwards;
use crate::replica::router::forwarding::relay::Path;
use crate::replica::router::router::Router;
use crate::request::shards::moved::Moved;
use crate::request::{Batch, Reply};

/// Offers the next request of a connection to the group, unless the router holds it back.
#[inline]
pub fn try_request(
    group: &mut Group,
    now: Now,
    pending: &mut PendingRequest,
    older: Older,
    mut view: RouterView,
) -> StageResult {
    // This node may have lost its disk, so its data may be that of the wrong cluster.
    if view.is_held {
        return Err(Wait::Bootstrap.into());
    }
    if view.cluster_clients.has(pending.ticket.connection) {
        redirect(group, now.time, pending, &mut view)?;
    }
    // Without this pause, a request would circle until the next leader is known.
    if now.time < pending.not_before {
        return Err(Wait::Retry.into());
    }

    // A client that reads a key after UNKNOWN has to learn whether its write has taken effect.
    let source = pending.ticket.source();
    if source.is_own_client() && view.indeterminate.holds_back(&pending.request) {
        return Err(Wait::UnknownWrite.into());
    }
    // A forwarded read may go on waiting in the group. Its deadline is made earlier, so that a BUSY
    // reaches the follower before that gives up.
    if source == RequestSource::Peer && reads_of(&pending.request).is_some() {
        pending.deadline = timeouts::gives_up_at(pending.arrived_at, pending.deadline);
    }

    let position = view.position(pending, older);
    group.offer(now, pending, &position, &mut view)
}

/// Answers a request at the [cluster port](cluster_port) with MOVED, or lets it wait for that. It
/// passes this stage if this node serves it.
#[inline(never)]
fn redirect(
    group: &Group,
    now: Time,
    pending: &mut PendingRequest,
    view: &mut RouterView,
) -> StageResult {
    let ticket = pending.ticket;
    let other_leader = cluster_port::live_leader(group.raft(), now, view.path);
    let leads = group.raft().leader() == Some(group.raft().id());
    // For a while after a MOVED, the connection's later requests are redirected too, so that they
    // don't overtake the first. That holds even if this node has become the leader meanwhile.
    let since = if leads { pending.arrived_at } else { now };
    let recent_redirection = view.cluster_clients.redirection_at(since, ticket.connection);
    if other_leader.is_none() && recent_redirection.is_none() {
        return Ok(());
    }

    // A blocked client keeps its place among the waiters.
    if view.waiters.is_queued(ticket) {
        return Ok(());
    }
    // A transaction after WATCH isn't redirected, and must not overtake a request that was.
    let has_guards = |batch: &Batch| !batch.guards.is_empty();
    if recent_redirection.is_some() && batch_of(&pending.request).is_some_and(has_guards) {
        return Err(Reply::GuardFailed.into());
    }
    let Some(slot) = cluster_port::slot_to_redirect(pending) else { return Ok(()) };

    let leader_address = other_leader.and_then(|leader| cluster_port::address_of(group, leader));
    let address = match recent_redirection {
        // The former leader would send the client back here. So the MOVED names this node itself,
        // but only once the client's requests that were on their way have arrived.
        Some(last) if leads && now < last.until => {
            pending.not_before = last.until;
            return Err(Wait::Redirection.into());
        }
        Some(_) if leads => cluster_port::address_of(group, group.raft().id()),
        _ => leader_address.clone().or(recent_redirection.map(|last| last.address.clone())),
    };
    let Some(address) = &address else { return Ok(()) };

    // An earlier write may still end with an unknown outcome, and then this request must not be
    // repeated. Or it may come back, and then it has to be redirected first.
    if view.forwarded.count > 0 {
        return Err(Wait::OwnForwards.into());
    }
    if group.has_pending_write(ticket.connection) {
        return Err(Wait::OwnWrite.into());
    }
    // The leader doesn't know that a write of this key may still be on its way.
    if view.indeterminate.holds_back(&pending.request) {
        return Err(Wait::UnknownWrite.into());
    }

    if let Some(address) = leader_address {
        view.cluster_clients.note_redirection(now, ticket.connection, address);
    }
    Err(Moved { slot, address }.reply().into())
}

/// The state of the router, as far as it concerns one request.
pub struct RouterView<'a> {
    is_held: bool,
    path: Option<Path>,
    /// The forwarded requests of its connection.
    forwarded: Forwarded,
    forwarding: &'a Forwarding,
    received: &'a ReceivedForwards,
    waiter_order: &'a mut WaiterOrder,
    indeterminate: &'a mut Indeterminate,
    cluster_clients: &'a mut ClusterClients,
    waiters: &'a Waiters,
    bundles: &'a Bundles,
}

impl RouterView<'_> {
    #[inline]
    fn position(&self, pending: &PendingRequest, older: Older) -> Position {
        let leader = match self.path {
            Some(path) if self.forwarded.may_follow(path) => Ok(path.leader),
            Some(_) => Err(Wait::OwnForwards),
            None => Err(Wait::NoLeader),
        };
        Position {
            leader,
            is_relayed: self.path.is_some_and(|path| path.relay.is_some()),
            follows_forward: self.forwarded.count > 0,
            older,
            is_own_bundle: self.bundles.has(pending),
        }
    }
}

impl RouterQueries for RouterView<'_> {
    fn origin(&self, ticket: Ticket) -> Option<Origin> {
        self.received.origin_of(ticket)
    }

    fn awaits_forward(&mut self, now: Now, id: u64) -> bool {
        self.indeterminate.has_forward_through(now.time, id)
            || self.forwarding.sent.has_write_through(id)
    }

    fn has_older_waiter(&mut self, group: &Group, now: Now, pending: &PendingRequest) -> bool {
        let node = || self.received.origin_of(pending.ticket).map(|origin| origin.node);
        self.waiter_order.holds(group, now.time, pending, node)
    }
}

impl Router {
    /// Divides the router into the group, the queues, and the view for a connection's next request.
    #[inline]
    pub(super) fn split_for(
        &mut self,
        connection: u64,
        path: Option<Path>,
    ) -> (&mut Group, &mut Connections, RouterView<'_>) {
        let clients = &mut self.clients;
        let view = RouterView {
            is_held: self.hold.is_some(),
            path,
            forwarded: self.forwarding.of(&clients.connections, connection),
            forwarding: &self.forwarding,
            received: &clients.remote.received,
            waiter_order: &mut clients.waiter_order,
            indeterminate: &mut clients.indeterminate,
            cluster_clients: &mut clients.cluster_clients,
            waiters: &clients.waiters,
            bundles: &self.bundles,
        };
        (&mut self.group, &mut clients.connections, view)
    }
}
