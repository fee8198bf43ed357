//! Takes the inputs that concern shards out of a turn, runs the tasks, and adds to its effects.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use super::connections::{Connection, Ledger};
use super::coordinator::{self, Reports};
use super::host::Host;
use super::net::{FIRST_NUMBER, Net, unreachable};
use super::orders;
use super::task::{Cx, Task, poll};
use crate::acl::Claim;
use crate::format::Format;
use crate::group::requests::pending::PendingRequest;
use crate::group::{Effects, Group, Input, SharedPush, Ticket};
use crate::raft::Time;
use crate::request::call::pubsub::changes_of;
use crate::request::shards::{Order, Place, ShardId};
use crate::request::{Availability, Batch, ErrorKind, Reply, Request};
use crate::types::Unblock;

/// The purposes of the node's own tasks. Each has at most one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Duty {
    Coordinate,
    Watch(ShardId),
    Relay,
    NamePort,
    Execute(Ticket),
}

/// See the [module](super).
#[derive(Default)]
pub struct Shards {
    /// Whether the layer has any work, and whether all requests of clients pass it.
    is_active: bool,
    routes: bool,
    /// Whether the node has caught up, and whether it is asked to stop.
    is_ready: bool,
    is_stopping: bool,
    has_named_port: bool,
    net: Rc<RefCell<Net>>,
    host: Host,
    connections: BTreeMap<u64, Connection>,
    ledger: Ledger,
    pushes: Vec<SharedPush>,
    tasks: BTreeMap<u64, (Duty, Task<()>)>,
    reports: Reports,
    /// The inputs for the router.
    inputs: Vec<Input>,
}

impl Shards {
    /// The reason why a node serves no keys, if its cluster should be a shard and isn't.
    pub fn unlisted(group: &Group) -> Option<&'static str> {
        const WAITS: &str = "this shard isn't added: run `cachecli shards add`, or stop its nodes";
        const RESTORED: &str = "this shard was restored: run `cachecli shards relink`";
        match group.fsm().standing() {
            None => group.config().shard.as_ref().and(Some(WAITS)),
            Some(own) if own.id != orders::id_of(group) => Some(RESTORED),
            Some(own) if own.map.revision > 0 && own.map.get(own.id).is_none() => Some(RESTORED),
            Some(own) => (!own.is_listed()).then_some(WAITS),
        }
    }

    /// The warning for the node's status, if there is one.
    pub fn warning(group: &Group) -> Option<String> {
        let problem =
            group.fsm().standing().map(|own| &*own.map.problem).filter(|it| !it.is_empty());
        Self::unlisted(group).filter(|_| group.is_current()).or(problem).map(str::to_owned)
    }

    /// Whether a read may skip this layer.
    #[inline]
    pub fn lets_pass(&self, connection: u64, batch: &Batch) -> bool {
        !self.routes || {
            let net = self.net.borrow();
            self.connections.get(&connection).is_none_or(Connection::is_idle)
                && matches!(Place::of(batch), Place::Slot(it) if net.standing.serves(it))
                && net.is_listed()
        }
    }

    /// Begins a turn. Returns whether all requests pass this layer from now on, and didn't before.
    pub fn begin_turn(&mut self, group: &Group, now: Time) -> bool {
        let begins =
            !self.routes && (group.fsm().standing().is_some() || group.config().shard.is_some());
        self.routes |= begins;
        self.is_active = self.routes
            || !self.has_named_port
            || !(self.tasks.is_empty() && self.connections.is_empty() && self.inputs.is_empty());
        self.net.borrow_mut().now = now;
        if self.is_active {
            self.observe(group);
        }
        begins
    }

    fn observe(&self, group: &Group) {
        let net = &mut self.net.borrow_mut();
        (net.own, net.timeout) = (orders::id_of(group), group.config().request_timeout);
        if let Some(new) = group.fsm().standing().filter(|it| !Arc::ptr_eq(it, &net.standing)) {
            net.standing = Arc::clone(new);
            net.notify();
        }
    }

    /// Takes over a blocking command of the router. Its deadline is that of its timeout.
    pub fn adopt(&mut self, pending: PendingRequest) {
        let connection = self.connections.entry(pending.ticket.connection).or_default();
        connection.adopt(&mut self.ledger, &self.net.borrow(), pending);
    }

    /// Whether an input is for [`Self::take`], and not for the router.
    #[inline]
    pub fn wants(&self, input: &Input) -> bool {
        match input {
            Input::Request { ticket, request, .. } => {
                (self.routes && ticket.connection < FIRST_NUMBER)
                    || matches!(request, Request::Shards(_))
            }
            Input::Unblock(..) | Input::Resume(_) | Input::Stop => self.routes,
            Input::ConnectionClosed { connection } => self.connections.contains_key(connection),
            Input::ClusterClient(_) | Input::Tunnel(..) => true,
            _ => false,
        }
    }

    pub fn take(&mut self, group: &Group, input: Input) {
        (self.is_active, self.ledger.limit_bytes) = (true, group.config().max_pending_bytes);
        let mut net = self.net.borrow_mut();
        match input {
            Input::Request { ticket, request: request @ Request::Run { .. }, .. }
                if self.ledger.bytes >= self.ledger.limit_bytes
                    && changes_of(&request).is_none() =>
            {
                let reason = "too many pending requests, not applied: retry later".to_owned();
                self.ledger.replies.push((ticket, Reply::Error(ErrorKind::Busy, reason)));
            }
            Input::Request { ticket, request, claim } if self.routes => {
                let pending = PendingRequest::new(ticket, request, claim, net.now + net.timeout);
                let connection = self.connections.entry(ticket.connection).or_default();
                connection.add(&mut self.ledger, net.now, pending);
                net.woken.insert(ticket.connection);
            }
            Input::ClusterClient(id) => {
                self.connections.entry(id).or_default().client.knows_slots = true
            }
            Input::Unblock(id, how) => {
                self.connections.entry(id).and_modify(|connection| connection.unblock(how));
                net.woken.insert(id);
            }
            Input::Resume(ticket) => {
                if let Some(connection) = self.connections.get_mut(&ticket.connection) {
                    connection.resume(&mut net, ticket);
                    net.woken.insert(ticket.connection);
                }
                // The router may have paused the request before there were shards.
                net.local.push(input);
            }
            Input::ConnectionClosed { connection: id } => {
                // The last requests of a client that doesn't wait for replies are still sent, except
                // for a blocking command.
                drop(net);
                self.connections.entry(id).and_modify(|it| it.unblock(Unblock::Close));
                self.wake(group, id);
                self.connections.entry(id).and_modify(|it| it.close(&mut self.ledger));
                self.wake(group, id);
            }
            Input::Tunnel(id, event) if id.is_multiple_of(2) => net.on_tunnel(id, *event),
            Input::Tunnel(id, event) => self.host.on_tunnel(&mut net, id, *event),
            _ => {
                self.is_stopping |= matches!(input, Input::Stop);
                net.local.push(input);
            }
        }
    }

    /// Returns the inputs for the router.
    #[inline]
    pub fn inputs(&mut self, group: &Group) -> Vec<Input> {
        if self.is_active {
            self.run(group);
        }
        std::mem::take(&mut self.inputs)
    }

    /// Goes on with all streams, until each of them waits.
    fn run(&mut self, group: &Group) {
        self.observe(group);
        self.net.borrow_mut().advance();
        self.host.advance(&mut self.net.borrow_mut());
        loop {
            let local = std::mem::take(&mut self.net.borrow_mut().local);
            local.into_iter().for_each(|input| self.submit(group, input));
            self.deliver();
            let mut net = self.net.borrow_mut();
            if !group.fsm().is_applying() && !group.raft().is_loading() {
                for (stream, look) in std::mem::take(&mut net.looks) {
                    look(group);
                    net.woken.insert(stream);
                }
            }
            let woken = std::mem::take(&mut net.woken);
            drop(net);
            if woken.is_empty() {
                return;
            }
            woken.into_iter().for_each(|stream| self.wake(group, stream));
        }
    }

    fn submit(&mut self, group: &Group, input: Input) {
        match input {
            Input::Request { ticket, request: Request::Shards(_), .. }
                if group.raft().is_loading() =>
            {
                self.net.borrow_mut().replies.push((ticket, unreachable()));
            }
            Input::Request { ticket, request: Request::Shards(order), .. }
                if !matches!(*order, Order::Change(_)) =>
            {
                self.start(Duty::Execute(ticket), async move |cx| {
                    let (Ok(reply) | Err(reply)) = orders::execute(cx.clone(), *order).await;
                    cx.net().replies.push((ticket, reply));
                });
            }
            _ => self.inputs.push(input),
        }
    }

    /// Hands out the messages and replies that have arrived, from the router or from a tunnel.
    fn deliver(&mut self) {
        let net = &mut *self.net.borrow_mut();
        for mut push in std::mem::take(&mut net.pushes) {
            if push.to.iter().any(|&it| it >= FIRST_NUMBER) {
                self.host.push(net, &push);
                push.to = push.to.iter().copied().filter(|&it| it < FIRST_NUMBER).collect();
            }
            if let (Some(number @ FIRST_NUMBER..), Some(to)) = (push.confirms, push.to.first()) {
                push.confirms = self.connections.get(to).and_then(|it| it.number_of(number));
            }
            if let (Some(number @ FIRST_NUMBER..), Some(to)) = (push.precedes, push.to.first()) {
                push.precedes = self.connections.get(to).and_then(|it| it.number_of(number));
            }
            self.pushes.extend((!push.to.is_empty()).then_some(push));
        }
        for (shard, ticket) in std::mem::take(&mut net.paused) {
            if self.host.pause(net, ticket) {
                continue;
            }
            let connection = self.connections.get_mut(&ticket.connection);
            if connection.is_some_and(|it| it.on_paused(&mut self.ledger, ticket.number)) {
                net.woken.insert(ticket.connection);
            } else if ticket.number < FIRST_NUMBER {
                self.ledger.paused.push(ticket);
            } else {
                // A task takes its replies at once.
                net.resume(shard, ticket);
            }
        }
        for (ticket, reply) in std::mem::take(&mut net.replies) {
            let Some(reply) = self.host.reply(net, ticket, reply) else { continue };
            let connection = self.connections.get_mut(&ticket.connection);
            if let Some(it) = connection.filter(|it| it.number_of(ticket.number).is_some()) {
                it.on_reply(&mut self.ledger, net, ticket.number, reply);
            } else if let Some(mail) = net.mail.get_mut(&ticket) {
                *mail = Some(reply);
            } else {
                let is_foreign =
                    ticket.number < FIRST_NUMBER || ticket.connection >= Ticket::CATCH_UP;
                self.ledger.replies.extend(is_foreign.then_some((ticket, reply)));
                continue;
            }
            net.woken.insert(ticket.connection);
        }
    }

    fn wake(&mut self, group: &Group, stream: u64) {
        if let Some(connection) = self.connections.get_mut(&stream) {
            let unlisted = Self::unlisted(group).filter(|_| self.is_ready);
            connection.advance(&mut self.ledger, &self.net, unlisted);
            if connection.is_closed && connection.is_idle() {
                self.connections.remove(&stream);
                self.net.borrow_mut().end(stream);
            }
        } else if self.tasks.get_mut(&stream).is_some_and(|(_, task)| poll(task).is_ready()) {
            self.tasks.remove(&stream);
            self.net.borrow_mut().end(stream);
        }
    }

    fn start(&mut self, duty: Duty, work: impl AsyncFnOnce(Cx) + 'static) {
        if matches!(duty, Duty::Execute(_)) || self.tasks.values().all(|it| it.0 != duty) {
            let stream = self.net.borrow_mut().next_number();
            let cx =
                Cx { shared: Rc::clone(&self.net), stream, claim: Claim::OF_NODE, deadline: None };
            self.tasks.insert(stream, (duty, Box::pin(async { work(cx).await })));
            self.net.borrow_mut().woken.insert(stream);
        }
    }

    /// Starts and ends the tasks that depend on the node's role.
    fn assign_duties(&mut self, group: &Group) {
        let (fsm, raft, port) = (group.fsm(), group.raft(), group.config().cluster_port);
        if fsm.is_applying() {
            return;
        }
        if !self.has_named_port && self.is_ready && !raft.is_loading() {
            let node = raft.id().0;
            self.has_named_port = fsm.cluster_port(node) == u32::from(port);
            if !self.has_named_port && fsm.format() >= Format::V3 {
                self.start(Duty::NamePort, async move |cx| orders::name_port(cx, node, port).await);
            }
        }
        let leads = raft.leader() == Some(raft.id()) && group.is_current() && group.serves();
        let own = fsm.standing().filter(|_| leads && self.net.borrow().is_listed());
        // Until the first map, `cachecli shards add` may link this cluster again.
        if let Some(own) = own.filter(|it| it.is_first() && it.map.revision > 0) {
            let (reports, slots) = (Rc::clone(&self.reports), group.config().slots_per_move);
            self.start(Duty::Coordinate, async move |cx| {
                coordinator::coordinate(cx, reports, slots).await
            });
            for id in own.map.shards.iter().map(|shard| shard.id) {
                let reports = Rc::clone(&self.reports);
                self.start(Duty::Watch(id), async move |cx| {
                    coordinator::watch(cx, reports, id).await
                });
            }
            return;
        } else if own.is_some() && orders::has_messages(group) {
            self.start(Duty::Relay, orders::relay);
        }
        let old =
            self.tasks.extract_if(.., |_, it| matches!(it.0, Duty::Coordinate | Duty::Watch(_)));
        old.for_each(|(stream, _)| self.net.borrow_mut().end(stream));
        self.reports.borrow_mut().clear();
    }

    /// Whether [`Self::end_turn`] has to be called.
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Takes what the router has for this layer out of the effects, and adds its own.
    pub fn end_turn(&mut self, group: &Group, availability: Availability, effects: &mut Effects) {
        self.is_ready = availability.error().is_none() && !group.raft().is_loading();
        self.host.serves = self.is_ready && !self.is_stopping;
        self.host.has_leader = group.raft().leader().is_some() && group.serves();
        self.observe(group);
        let mut net = self.net.borrow_mut();
        net.pushes.append(&mut effects.pushes);
        let own = net.own;
        net.paused.extend(effects.paused.drain(..).map(|ticket| (own, ticket)));
        net.replies.append(&mut effects.replies);
        let hosted = effects.closed.extract_if(.., |it| *it >= FIRST_NUMBER);
        hosted.for_each(|connection| self.host.close(&mut net, connection));
        effects.closed.drain(..).for_each(|connection| net.disconnect(connection));
        drop(net);
        self.run(group);
        self.assign_duties(group);
        let net = &mut self.net.borrow_mut();
        effects.pushes = std::mem::take(&mut self.pushes);
        effects.paused.append(&mut self.ledger.paused);
        effects.replies.append(&mut self.ledger.replies);
        effects.closed.append(&mut net.closed);
        effects.tunnels = std::mem::take(&mut net.tunnels);
        effects.drained &= self.host.is_empty() && self.ledger.bytes == 0;
        let has_work = !(self.inputs.is_empty() && net.woken.is_empty() && net.local.is_empty());
        let times =
            [effects.wake_at, net.wake_at(), self.host.wake_at(), has_work.then_some(net.now)];
        effects.wake_at = times.into_iter().flatten().min();
    }
}
