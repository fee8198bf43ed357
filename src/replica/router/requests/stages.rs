//! Decides what becomes of the next request of a connection. The router's own stages come first,
//! and then those of the group.

use super::bundles::Bundles;
use super::cluster_port::{self, ClusterClients};
use super::connection::{Loads, RouterConnection};
use super::connections::Connections;
use super::indeterminate::Indeterminate;
use crate::raft::{NodeId, Time};
use crate::replica::group::admission::offer::RouterQueries;
use crate::replica::group::admission::route::{Older, Position};
use crate::replica::group::requests::pending::{
    PendingRequest, StageResult, Taken, Wait, batch_of,
};
use crate::replica::group::{Group, Now, Origin, Ticket};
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
    position: &Position,
    view: &mut RouterView,
) -> StageResult<Taken> {
    // This node may have lost its disk, so its data may be that of the wrong cluster.
    if view.is_held {
        return Err(Wait::Bootstrap.into());
    }
    if view.cluster_clients.has(pending.ticket.connection) {
        redirect(group, now.time, pending, position, view)?;
    }
    // Without this pause, a request would circle until the next leader is known.
    if now.time < pending.not_before {
        return Err(Wait::Retry.into());
    }

    // A client that reads a key after UNKNOWN has to learn whether its write has taken effect.
    if pending.ticket.source().is_own_client() && view.indeterminate.holds_back(&pending.request) {
        return Err(Wait::UnknownWrite.into());
    }

    group.offer(now, pending, position, view)
}

/// Answers a request at the [cluster port](cluster_port) with MOVED, or lets it wait for that. It
/// passes this stage if this node serves it.
#[inline(never)]
fn redirect(
    group: &Group,
    now: Time,
    pending: &mut PendingRequest,
    position: &Position,
    view: &mut RouterView,
) -> StageResult {
    let ticket = pending.ticket;
    let other_leader = cluster_port::live_leader(group.raft(), now, view.path);
    let stand_in = view.cluster_stand_in.filter(|_| view.path.is_none());
    let target = other_leader.or(stand_in);
    let leads = group.raft().leader() == Some(group.raft().id());
    // For a while after a MOVED, the connection's later requests are redirected too, so that they
    // don't overtake the first. That holds even if this node has become the leader meanwhile.
    let since = if leads { pending.arrived_at } else { now };
    let recent_redirection = view.cluster_clients.redirection_at(since, ticket.connection);
    if target.is_none() && recent_redirection.is_none() {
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
    let Some(slot) = cluster_port::slot_to_redirect(pending, stand_in.is_some()) else {
        return Ok(());
    };

    let target_address = target.and_then(|node| cluster_port::address_of(group, node));
    let address = match recent_redirection {
        // The former leader would send the client back here. So the MOVED names this node itself,
        // but only once the client's requests that were on their way have arrived.
        Some(last) if leads && now < last.until => {
            pending.not_before = last.until;
            return Err(Wait::Redirection.into());
        }
        Some(_) if leads => cluster_port::address_of(group, group.raft().id()),
        _ => target_address.clone().or(recent_redirection.map(|last| last.address.clone())),
    };
    let Some(address) = &address else { return Ok(()) };

    // An earlier write may still end with an unknown outcome, and then this request must not be
    // repeated. Or it may come back, and then it has to be redirected first.
    if position.follows_forward {
        return Err(Wait::OwnForwards.into());
    }
    if position.pending_write.is_some() {
        return Err(Wait::OwnWrite.into());
    }
    // The leader doesn't know that a write of this key may still be on its way. But a node that is cut
    // off never settles a write in its own log, and that write can't follow one at another leader.
    let is_held_back = match stand_in {
        Some(_) => view.indeterminate.holds_back_for_forward(&pending.request),
        None => view.indeterminate.holds_back(&pending.request),
    };
    if is_held_back {
        return Err(Wait::UnknownWrite.into());
    }

    if let Some(address) = target_address {
        view.cluster_clients.note_redirection(now, ticket.connection, address);
    }
    Err(Moved { slot, address }.reply().into())
}

/// The state of the router, as far as it concerns one request.
pub struct RouterView<'a> {
    is_held: bool,
    path: Option<Path>,
    forwarding: &'a Forwarding,
    received: &'a ReceivedForwards,
    waiter_order: &'a mut WaiterOrder,
    indeterminate: &'a Indeterminate,
    cluster_stand_in: Option<NodeId>,
    cluster_clients: &'a mut ClusterClients,
    pub waiters: &'a Waiters,
    bundles: &'a Bundles,
}

impl RouterView<'_> {
    /// The facts about the waiting request at this position of its connection.
    #[inline]
    pub fn position(
        &self,
        group: &Group,
        connection: &RouterConnection,
        place: usize,
        loads: &Loads,
    ) -> Position {
        let leader = match self.path {
            Some(path) if connection.forwarded.may_follow(path) => Ok(path.leader),
            Some(_) => Err(Wait::OwnForwards),
            None => Err(Wait::NoLeader),
        };

        let slot = &connection.slots()[place];
        let older = match (&slot.pending.fast_path, &slot.listing) {
            (None, _) => Older::None,
            (Some(_), Some(listing)) => loads.writes.before(&listing.record),
            (Some(_), None) => loads.writes.before_new(&slot.pending.request),
        };
        Position {
            leader,
            is_relayed: self.path.is_some_and(|path| path.relay.is_some()),
            follows_forward: connection.forwarded.count > 0,
            pending_write: connection.pending_write(),
            has_reads_that_stay: connection.has_reads_that_stay(),
            is_next: connection.is_idle(group.applied()),
            follows_removal: connection.last_removal > group.applied(),
            older,
            is_own_bundle: self.bundles.has(&slot.pending),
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
    /// Divides the router into the group, the queues, and the view for their next requests.
    #[inline]
    pub(super) fn split_for(
        &mut self,
        path: Option<Path>,
    ) -> (&mut Group, &mut Connections, RouterView<'_>) {
        let clients = &mut self.clients;
        let view = RouterView {
            is_held: self.hold.is_some(),
            path,
            forwarding: &self.forwarding,
            received: &clients.remote.received,
            waiter_order: &mut clients.waiter_order,
            indeterminate: &clients.indeterminate,
            cluster_stand_in: self.sentinel.directory.cluster_stand_in.map(NodeId),
            cluster_clients: &mut clients.cluster_clients,
            waiters: &clients.waiters,
            bundles: &self.bundles,
        };
        (&mut self.group, &mut clients.connections, view)
    }
}
