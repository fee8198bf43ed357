//! Takes the inputs that concern shards out of a turn, runs the tasks, and adds to its effects.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use super::background::BackgroundTasks;
use super::connection::ShardedConnection;
use super::errors::unreachable;
use super::ledger::Ledger;
use super::net::{Net, Paused};
use super::orders::facts;
use super::receiver::ReceivingNode;
use super::warnings;
use crate::acl::AuthContext;
use crate::raft::{Index, NodeId};
use crate::replica::group::requests::fence::PipelineStart;
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::group::{
    Effects, Group, Input, Now, RequestSource, SharedPush, Ticket, TunnelEnd,
};
use crate::request::client_command::{ClientAnswer, ClientCommand};
use crate::request::client_list::ClientList;
use crate::request::directory::Directory;
use crate::request::shards::{Order, Place, ShardId, Slots};
use crate::request::warnings::Warning;
use crate::request::{Availability, Batch, Counts, Request};

/// What the router has to do at the beginning of a turn.
#[derive(Debug, Default)]
pub struct News {
    /// All requests pass this layer from now on, so it has to adopt the blocked clients, and to
    /// await the other requests that the router already has.
    pub begins_routing: bool,
    /// The subscribers to keyspace notifications have to subscribe again, in more shards.
    pub has_more_notifiers: bool,
}

/// See the [module](super).
#[derive(Default)]
pub struct Shards {
    /// Whether the layer has any work.
    is_active: bool,
    /// Whether all requests of clients pass it, and whether any ever has.
    routes: bool,
    has_routed: bool,
    /// Whether the node is asked to stop.
    is_stopping: bool,
    pub(super) net: Rc<RefCell<Net>>,
    receiver: ReceivingNode,
    background: BackgroundTasks,
    pub(super) connections: BTreeMap<u64, ShardedConnection>,
    pub(super) ledger: Ledger,
    /// The other shards whose keyspace notifications the subscribers of this node get.
    notifiers: BTreeSet<ShardId>,
    /// The messages for the front end, and the inputs for the router.
    pushes: Vec<SharedPush>,
    inputs: Vec<Input>,
}

/// Whether the requests of clients have to pass this layer.
fn needs_routes(group: &Group) -> bool {
    match group.fsm().shard_state() {
        Some(_) => group.fsm().is_sharded(),
        None => group.config().shard.is_some(),
    }
}

impl Shards {
    /// The warnings for the node's status.
    pub fn warnings(&self, group: &Group) -> Vec<Warning> {
        warnings::all(group, &self.net.borrow())
    }

    /// Adds what the probes have found to the node's counts.
    pub fn count(&self, counts: &mut Counts) {
        let net = self.net.borrow();
        for (&shard, probes) in &net.probes {
            let backup_ms = probes.survey.as_ref().map_or(0, |survey| survey.last_backup_ms);
            counts.noted_backup_ms = counts.noted_backup_ms.max(backup_ms);

            if probes.is_down() {
                let slots =
                    net.shard_state().map.get(shard).map_or(0, |listed| listed.slots.count());
                counts.shards_down += 1;
                counts.slots_unavailable += slots as u64;
            } else if let Some(survey) = &probes.survey {
                counts.slots_unavailable += survey.withheld.count() as u64;
            }
        }
    }

    /// Takes the named connections of a node of this shard, which other shards may fetch.
    pub fn hold_clients(&mut self, node: NodeId, list: Arc<ClientList>) {
        let net = &mut *self.net.borrow_mut();
        net.client_lists.hold(node, list, net.now);
    }

    /// Sends a command about clients to all other nodes, and ignores their answers.
    pub fn send_client_command(&mut self, command: ClientCommand) {
        self.is_active = true;
        self.background.send_client_command(&self.net, command);
    }

    /// Takes the answer of a member's front end to a command about clients.
    pub fn on_client_answer(&mut self, from: NodeId, answer: ClientAnswer) {
        let Net { client_answers, woken, .. } = &mut *self.net.borrow_mut();
        for (&task, awaited) in &mut client_answers.awaited {
            awaited.add(from, answer);
            woken.insert(task);
        }
    }

    /// Stops waiting for the answers of a member to which messages were lost.
    pub fn on_link_lost(&mut self, node: NodeId) {
        let Net { client_answers, woken, .. } = &mut *self.net.borrow_mut();
        for (&task, awaited) in &mut client_answers.awaited {
            awaited.note_unreachable(node);
            woken.insert(task);
        }
    }

    /// Takes the members of this shard with their states, for CLUSTER and for other shards.
    pub fn set_directory(&mut self, directory: &Arc<Directory>) {
        self.net.borrow_mut().own.directory = Arc::clone(directory);
    }

    /// Whether a read may skip this layer.
    #[inline]
    pub fn lets_pass(&self, connection: u64, batch: &Batch) -> bool {
        if !self.has_routed {
            return true;
        }
        let connection = self.connections.get(&connection);
        if connection.is_some_and(|connection| !connection.is_idle()) {
            return false;
        }
        if !self.routes {
            return true;
        }

        let net = self.net.borrow();
        // In another shard, a read may have to wait for a SUBSCRIBE that no turn has taken yet.
        let knows_slots = connection.is_some_and(|connection| connection.client.knows_slots);
        (knows_slots || net.shard_state().is_first())
            && matches!(Place::of(batch), Place::Slot(slot) if net.shard_state().serves(slot))
            && net.is_listed()
    }

    /// Begins a turn. `has_path` says whether the router has a path to the leader.
    pub fn begin_turn(&mut self, group: &Group, now: Now, has_path: bool) -> News {
        let was_routing = self.routes;
        self.routes = needs_routes(group);
        self.has_routed |= self.routes;
        self.is_active = self.has_routed
            || group.fsm().shard_state().is_some()
            || self.background.are_any()
            || !self.connections.is_empty()
            || !self.inputs.is_empty();
        self.net.borrow_mut().now = now.time;
        if !self.is_active {
            return News::default();
        }

        self.net.borrow_mut().own.log_time_ms = group.log_time_ms(now);
        self.net.borrow_mut().own.has_path = has_path;
        self.observe(group);
        let has_more_notifiers = self.follow_notifiers();
        News { begins_routing: self.routes && !was_routing, has_more_notifiers }
    }

    /// Copies what tasks and routes need to know about the group.
    ///
    /// If this shard's state has changed, it also wakes the connections that wait for a change, and
    /// tells cluster clients which slots the shard has lost.
    fn observe(&mut self, group: &Group) {
        let fsm = group.fsm();
        let net = &mut *self.net.borrow_mut();
        net.timeout = group.config().request_timeout;
        net.own.id = facts::id_of(group);
        net.own.is_sharded = needs_routes(group);
        net.own.has_users = !group.users().is_initial();
        net.own.notifies_all_shards = fsm.notifies_all_shards();
        // An entry that is applied in part may hide some sources, so the last copy stays until its
        // end.
        if net.own.is_sharded && !fsm.is_applying() {
            net.own.script_sources = fsm.script_sources();
        }
        net.own.has_leader = group.raft().leader().is_some() && group.serves();

        self.receiver.readable_format = group.config().program.reads;

        // The shard state has the map and this shard's place in it. Each change makes a new `Arc`.
        let shard_state = fsm.shard_state();
        let Some(new) = shard_state.filter(|new| !Arc::ptr_eq(new, &net.own.shard_state)) else {
            return;
        };
        let old = std::mem::replace(&mut net.own.shard_state, Arc::clone(new));
        net.notify();

        // Clients of Redis Cluster have to subscribe to a shard channel where its slot is. Before
        // its first map, this cluster had all slots.
        let old_slots =
            if old.map.shards.is_empty() { Slots::all() } else { old.map.slots_of(old.id) };
        let lost_slots = old_slots.without(&new.map.slots_of(new.id));
        let cluster_clients =
            self.connections.iter().filter(|(_, connection)| connection.client.knows_slots);
        if !lost_slots.is_empty() && cluster_clients.clone().next().is_some() {
            let to = cluster_clients.map(|(&connection, _)| connection).collect();
            self.pushes.push(SharedPush { to, lost_slots, ..SharedPush::default() });
        }
    }

    /// Returns whether a shard has joined those whose notifications the subscribers have to get.
    fn follow_notifiers(&mut self) -> bool {
        let net = self.net.borrow();
        if !net.own.notifies_all_shards {
            self.notifiers.clear();
            return false;
        }

        let map = &net.shard_state().map;
        self.notifiers.retain(|&shard| map.get(shard).is_some());
        let count_before = self.notifiers.len();
        let others = map.shards.iter().map(|shard| shard.id).filter(|&id| id != net.own.id);
        self.notifiers.extend(others);
        self.notifiers.len() > count_before
    }

    /// Notes that a new connection belongs to a client of Redis Cluster.
    pub fn add_cluster_client(&mut self, connection: u64) {
        self.is_active = true;
        self.connections.entry(connection).or_default().client.knows_slots = true;
    }

    /// Takes over a blocking command of the router, unless it has come through this layer.
    pub fn adopt(&mut self, pending: PendingRequest) {
        if pending.ticket.source() != RequestSource::Client {
            return;
        }
        let connection = self.connections.entry(pending.ticket.connection).or_default();
        if !connection.is_routed {
            connection.adopt(&mut self.ledger, &mut self.net.borrow_mut(), pending);
        }
    }

    /// Notes the connections whose requests the router has received before this node knew of
    /// shards.
    pub fn await_unrouted(&mut self, connections: impl Iterator<Item = u64>) {
        self.net.borrow_mut().unrouted.extend(connections);
    }

    /// Wakes those of these connections for which the router has no request any more.
    pub fn follow_unrouted(&mut self, is_busy: impl Fn(u64) -> bool) {
        let Net { unrouted, woken, .. } = &mut *self.net.borrow_mut();
        woken.extend(unrouted.extract_if(.., |&connection| !is_busy(connection)));
    }

    /// Whether the requests of a connection pass this layer.
    #[inline]
    fn is_routed(&self, id: u64) -> bool {
        if !self.has_routed || RequestSource::of(id) != RequestSource::Client {
            return false;
        }
        self.routes || self.connections.get(&id).is_some_and(|connection| connection.is_routed)
    }

    /// Whether an input is for [`Self::take`], and not for the router.
    #[inline]
    pub fn wants(&self, input: &Input) -> bool {
        match input {
            Input::Request { ticket, request, .. } => {
                self.is_routed(ticket.connection) || matches!(request, Request::Shards(_))
            }
            Input::Unblock(connection, _) | Input::HungUp { connection } => {
                self.is_routed(*connection)
            }
            Input::Resume(ticket) | Input::LiftFence(ticket) => self.is_routed(ticket.connection),
            Input::Waited(read) => self.is_routed(read.ticket.connection),
            Input::Stop => self.has_routed,
            Input::ConnectionClosed { connection } => self.connections.contains_key(connection),
            Input::Tunnel(..) => true,
            _ => false,
        }
    }

    /// Passes an input to its connection or tunnel, or else queues it for this node's router.
    pub fn take(&mut self, group: &Group, input: Input) {
        self.is_active = true;
        self.ledger.share.limit_bytes = group.config().max_pending_bytes;

        match input {
            Input::Request { ticket, request, auth } if self.is_routed(ticket.connection) => {
                self.take_request(ticket, request, auth);
            }
            Input::Unblock(id, how) => {
                if let Some(connection) = self.connections.get_mut(&id) {
                    connection.unblock(how);
                }
                self.net.borrow_mut().woken.insert(id);
            }
            Input::Resume(ticket) => {
                let net = &mut self.net.borrow_mut();
                if let Some(connection) = self.connections.get_mut(&ticket.connection) {
                    connection.resume(net, ticket);
                    net.woken.insert(ticket.connection);
                }
                // The router may have paused the request before there were shards.
                net.local.push(input);
            }
            Input::LiftFence(next) => {
                if let Some(connection) = self.connections.get_mut(&next.connection) {
                    connection.lift_fences(PipelineStart(next.number));
                }
                // The router may have raised one before there were shards.
                self.net.borrow_mut().local.push(input);
            }
            // The read may go to another shard, and reaches the router under another number.
            Input::Waited(_) => {}
            Input::HungUp { connection } => {
                self.connections.entry(connection).or_default().has_hung_up = true;
                self.net.borrow_mut().local.push(Input::HungUp { connection });
            }
            Input::ConnectionClosed { connection } => self.close(group, connection),
            // This node is the guest of the tunnels that it has opened, and the host of the others.
            Input::Tunnel(tunnel, event) => match TunnelEnd::of(tunnel) {
                TunnelEnd::Guest => self.net.borrow_mut().on_tunnel(tunnel, *event),
                TunnelEnd::Host => {
                    self.receiver.on_tunnel(&mut self.net.borrow_mut(), tunnel, *event)
                }
            },
            _ => {
                self.is_stopping |= matches!(input, Input::Stop);
                self.net.borrow_mut().local.push(input);
            }
        }
    }

    fn take_request(&mut self, ticket: Ticket, request: Request, auth: AuthContext) {
        let connection = self.connections.entry(ticket.connection).or_default();
        let net = &mut self.net.borrow_mut();
        let pending = PendingRequest::arriving(ticket, request, auth, net.now, net.timeout);
        connection.add(&mut self.ledger, net, pending);
        net.woken.insert(ticket.connection);
    }

    /// Ends a connection, and drops its requests.
    fn close(&mut self, group: &Group, id: u64) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.close(&mut self.ledger, &mut self.net.borrow_mut());
        }
        self.wake(group, id);
    }

    /// Returns the inputs for the router.
    #[inline]
    pub fn inputs(&mut self, group: &Group) -> Vec<Input> {
        if self.is_active {
            self.run(group);
        }
        std::mem::take(&mut self.inputs)
    }

    /// Advances all connections, until each of them waits.
    fn run(&mut self, group: &Group) {
        self.observe(group);
        self.net.borrow_mut().run_timers();
        self.receiver.check_tunnels(&mut self.net.borrow_mut());

        loop {
            let local = std::mem::take(&mut self.net.borrow_mut().local);
            for input in local {
                self.submit(group, input);
            }
            self.deliver_pushes();
            self.deliver_pauses();
            self.deliver_replies();
            self.take_looks(group);

            let mut woken = std::mem::take(&mut self.net.borrow_mut().woken);
            woken.extend(self.ledger.share.next());
            if woken.is_empty() {
                return;
            }
            for connection_id in woken {
                self.wake(group, connection_id);
            }
        }
    }

    /// Hands an input to the router, unless it is an order that this layer executes.
    fn submit(&mut self, group: &Group, input: Input) {
        match input {
            Input::Request { ticket, request: Request::Shards(_), .. }
                if group.raft().is_loading() =>
            {
                self.net.borrow_mut().traffic.replies.push((ticket, unreachable()));
            }
            Input::Request { ticket, request: Request::Shards(order), .. }
                if !matches!(*order, Order::Change(_)) =>
            {
                self.background.execute(&self.net, ticket, *order);
            }
            _ => self.inputs.push(input),
        }
    }

    fn take_looks(&mut self, group: &Group) {
        if group.fsm().is_applying() || group.raft().is_loading() {
            return;
        }

        let net = &mut self.net.borrow_mut();
        for (connection_id, look) in std::mem::take(&mut net.looks) {
            look(group);
            net.woken.insert(connection_id);
        }
    }

    /// Hands out the messages that have come from the router or from a tunnel.
    fn deliver_pushes(&mut self) {
        let net = &mut *self.net.borrow_mut();
        for mut push in std::mem::take(&mut net.pushes) {
            if push
                .to
                .iter()
                .any(|&connection| RequestSource::of(connection) == RequestSource::Shard)
            {
                self.receiver.push(net, &push);
                let is_own =
                    |&connection: &u64| RequestSource::of(connection) == RequestSource::Client;
                push.to = push.to.iter().copied().filter(is_own).collect();
            }

            let Some(receiver) = push.to.first() else { continue };
            // The front end knows a request only by its client's number.
            let own_number = |number: u64| match number {
                Ticket::FIRST_OF_SHARDS.. => self.connections.get(receiver)?.number_of(number),
                _ => Some(number),
            };
            push.confirms = push.confirms.and_then(own_number);
            push.precedes = push.precedes.and_then(own_number);
            self.pushes.push(push);
        }
    }

    fn deliver_pauses(&mut self) {
        let net = &mut *self.net.borrow_mut();
        for paused @ Paused { ticket, .. } in std::mem::take(&mut net.paused) {
            let is_from_tunnel = self.receiver.pause(net, ticket);
            if is_from_tunnel {
                continue;
            }

            let is_in_flight = match self.connections.get_mut(&ticket.connection) {
                Some(connection) => connection.on_paused(&mut self.ledger, ticket.number),
                None => false,
            };
            if is_in_flight {
                net.woken.insert(ticket.connection);
            } else if !ticket.is_numbered_by_shards() {
                // This request hasn't passed this layer.
                self.ledger.paused.push(ticket);
            } else {
                // A task takes its replies at once.
                net.resume(paused);
            }
        }
    }

    fn deliver_replies(&mut self) {
        let net = &mut *self.net.borrow_mut();
        for (ticket, reply) in std::mem::take(&mut net.traffic.replies) {
            let Some(reply) = self.receiver.reply(net, ticket, reply) else { continue };

            if let Some(connection) = self.connections.get_mut(&ticket.connection)
                && connection.number_of(ticket.number).is_some()
            {
                connection.on_reply(&mut self.ledger, net, ticket.number, reply);
                net.woken.insert(ticket.connection);
                continue;
            }

            // A task waits for this reply.
            if let Some(mail) = net.mail.get_mut(&ticket) {
                *mail = Some(reply);
                net.woken.insert(ticket.connection);
                continue;
            }

            if !ticket.is_numbered_by_shards() || !ticket.source().is_own_client() {
                // This request hasn't passed this layer. Any other reply is for a connection that
                // has ended.
                self.ledger.replies.push((ticket, reply));
            }
        }
    }

    fn wake(&mut self, group: &Group, connection_id: u64) {
        let Some(connection) = self.connections.get_mut(&connection_id) else {
            return self.background.wake(&self.net, connection_id);
        };

        let unlisted = warnings::unlisted(group).filter(|_| self.net.borrow().own.is_ready);
        let refusal = unlisted.map(warnings::Unlisted::refusal);
        connection.start_waiting_requests(&mut self.ledger, &self.net, refusal.as_deref());
        if !connection.awaits_share() {
            self.ledger.share.waitlist.leave(connection_id);
        }

        if connection.is_closed && connection.is_idle() {
            self.connections.remove(&connection_id);
            self.net.borrow_mut().end(connection_id);
        }
    }

    /// Whether [`Self::end_turn`] has to be called.
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Takes what the router has for this layer out of the effects, and adds its own.
    pub fn end_turn(
        &mut self,
        group: &Group,
        availability: Availability,
        leader_applied: Index,
        effects: &mut Effects,
    ) {
        self.net.borrow_mut().leader_applied = leader_applied;
        let is_ready = availability.error().is_none() && !group.raft().is_loading();
        self.net.borrow_mut().own.is_ready = is_ready;
        self.receiver.serves = is_ready && !self.is_stopping;

        self.take_effects(effects);
        self.run(group);
        self.background.assign(&self.net, group, is_ready);

        let net = &mut self.net.borrow_mut();
        effects.pushes = std::mem::take(&mut self.pushes);
        effects.paused.append(&mut self.ledger.paused);
        effects.replies.append(&mut self.ledger.replies);
        effects.closed.append(&mut net.traffic.closed);
        effects.client_lists.append(&mut net.client_lists.fetched);
        effects.client_commands.append(&mut net.client_answers.for_front_end);
        effects.messages.append(&mut net.client_answers.messages);
        effects.tunnels = std::mem::take(&mut net.traffic.events);

        effects.drained &= self.receiver.is_empty() && self.ledger.bytes == 0;
        let has_work = !self.inputs.is_empty() || !net.woken.is_empty() || !net.local.is_empty();
        let times =
            [effects.wake_at, net.wake_at(), self.receiver.wake_at(), has_work.then_some(net.now)];
        effects.wake_at = times.into_iter().flatten().min();
    }

    fn take_effects(&mut self, effects: &mut Effects) {
        let net = &mut *self.net.borrow_mut();
        let shard = net.own.id;
        net.pushes.append(&mut effects.pushes);
        net.paused.extend(effects.paused.drain(..).map(|ticket| Paused { shard, ticket }));
        net.traffic.replies.append(&mut effects.replies);

        for connection in effects.closed.drain(..) {
            if RequestSource::of(connection) == RequestSource::Shard {
                self.receiver.close(net, connection);
            } else {
                net.disconnect(connection);
            }
        }
    }
}
