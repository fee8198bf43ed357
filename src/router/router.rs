//! Runs the turns, and hands each input to the part of the router or the group that handles it.
//!
//! A turn has three steps: it takes all inputs that have arrived, then reads the clock once, then
//! handles the inputs as of that time. This order matters. If the clock were read first and the
//! process were then paused, the turn could serve a read as of a time before it arrived, under a
//! lease that has expired since.

mod dispatch;
mod from_clients;
mod from_peers;
pub(super) mod hold;
mod listeners;

use std::sync::Arc;
use std::time::Duration;

use super::bundles::Bundles;
use super::clients::Clients;
use super::forward::Forwarding;
use super::monitor::{self, Monitor};
use super::path::{Path, Pathfinder};
use super::patience::Patience;
use super::seniority::Seniority;
use super::sentinel::Sentinel;
use super::subscribers::Subscribers;
use super::waiters::Waiters;
use super::watches::Watches;
use super::windows::Windows;
use crate::acl::Claim;
use crate::format::Format;
use crate::group::requests::deadlines::leader_busy;
use crate::group::requests::pending::{PendingRequest, reads_of};
use crate::group::{Counts, Effects, Group, Input, Now, Outcome, ReadPermit, Ticket};
use crate::mutants::{self, Mutant};
use crate::raft::{NodeId, Time};
use crate::request::client_list::ClientList;
use crate::request::event::Event;
use crate::request::sentinel::Directory;
use crate::request::shards::SLOTS;
use crate::request::{Availability, Batch, Consistency, Health, Problem, Reply, Request, Status};
use crate::shards::{self, Shards};
use hold::Hold;

/// How long a connection waits for its node to catch up. After that, it is judged by the users that
/// the node has, so that operators can log in to a node without a leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// A node without its disk, its sockets and its clocks. See the [module](super).
pub struct Router {
    group: Group,
    clients: Clients,
    forwarding: Forwarding,
    pathfinder: Pathfinder,
    patience: Patience,
    sentinel: Sentinel,
    inbox: Vec<Input>,
    monitor: Monitor,
    subscribers: Subscribers,
    shards: Shards,
    bundles: Bundles,
    windows: Windows,
    hold: Option<Hold>,
    history_since_ms: u64,
}

impl Router {
    /// Creates the router for a group.
    pub fn new(group: Group) -> Self {
        let seed = group.raft().seed();
        let (waiters, seniority) = (Waiters::new(seed), Seniority::new(seed));
        Self {
            forwarding: Forwarding::new(seed),
            clients: Clients { waiters, seniority, ..Clients::default() },
            group,
            pathfinder: Pathfinder::default(),
            patience: Patience::default(),
            sentinel: Sentinel::default(),
            inbox: Vec::new(),
            monitor: Monitor::default(),
            subscribers: Subscribers::default(),
            shards: Shards::default(),
            bundles: Bundles::default(),
            windows: Windows::default(),
            hold: None,
            history_since_ms: 0,
        }
    }

    /// The group, read-only.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// The counters since the start.
    pub fn counts(&self) -> Counts {
        let mut counts = self.group.counts(self.forwarding.total);
        self.shards.count(&mut counts);
        counts.usable_format = self.format_of_all_shards();
        counts.history_since_ms = self.history_since_ms;
        counts.was_reached = self.monitor.was_reached;
        counts.is_unlisted = shards::unlisted(&self.group).is_some();
        if shards::awaits_relink(&self.group) {
            counts.slots_unavailable = SLOTS as u64;
        }
        let (waiters, blocking_keys) = self.clients.waiters.counts();
        let (subscribers, tracked) = (self.subscribers.counts(), self.clients.trackers.counts());
        Counts { waiters, blocking_keys, subscribers, tracked, ..counts }
    }

    /// The highest format that all shards are known to have; see [`Counts::usable_format`].
    pub(crate) fn format_of_all_shards(&self) -> Format {
        self.shards.common_format(self.group.fsm().format())
    }

    /// Whether clients should use this node.
    pub fn availability(&self, now: Time) -> Availability {
        let own = || {
            let usual = self.monitor.availability(&self.group, now);
            self.hold.map_or(usual, |hold| hold.availability(usual))
        };
        shards::unlisted(&self.group).map_or_else(own, |_| Availability::Unlisted)
    }

    /// What this node knows about the other members.
    pub fn health(&self, now: Time) -> Health {
        self.monitor.health(&self.group, &self.clients.peers, now)
    }

    /// The cluster as SENTINEL shows it.
    pub(crate) fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.sentinel.directory)
    }

    /// Takes the results of the server's checks of links, names, the certificate and an idle disk.
    pub fn set_checked(&mut self, problems: Vec<Problem>) {
        self.monitor.problems.checked = problems;
    }

    /// Takes the other members with which this node has been connected in both directions.
    pub(crate) fn set_linked(&mut self, now: Time, linked: &[NodeId]) {
        self.monitor.note_linked(&self.group, &self.clients.peers, now, linked);
    }

    /// Takes the time from which on the node's history has all states, or 0 if there is none.
    pub(crate) fn set_history_since(&mut self, wall_ms: u64) {
        self.history_since_ms = wall_ms;
    }

    fn status(&self, now: Now) -> Status {
        let mut status = self.group.status(now);
        let warning = monitor::warning(self.group.raft(), self.path(), &self.health(now.time));
        status.warnings.extend(warning);
        status.warnings.extend(self.shards.warnings(&self.group));
        status.warnings.extend(self.monitor.warnings(&self.group, &self.clients.peers, now.time));
        status
    }

    fn path(&self) -> Option<Path> {
        self.pathfinder.path(self.group.raft())
    }

    /// Takes the named connections of this node, for the CLIENT LIST of other shards.
    pub(crate) fn set_own_clients(&mut self, list: Arc<ClientList>) {
        self.shards.hold_clients(self.group.raft().id(), list);
    }

    /// Takes a turn: takes the inputs, reads the clock, and handles the inputs as of that time.
    pub fn turn(
        &mut self,
        arrived: impl Iterator<Item = Input>,
        read_clock: impl FnOnce() -> Now,
    ) -> Effects {
        let mut inbox = std::mem::take(&mut self.inbox);
        inbox.extend(arrived);
        let now = read_clock();
        self.clients.waiters.now = now.time;
        self.clients.seniority.wake_at = None;
        let commit = self.group.raft().commit().max(self.forwarding.highest_applied);
        self.subscribers.starts.begin_turn(self.monitor.recent_commit(commit), now.wall_ms);
        let news = self.shards.begin_turn(&self.group, now);
        if news.has_more_notifiers {
            self.subscribers.disconnect_notified(&mut self.clients);
        }
        if news.begins_routing {
            let Clients { waiters, trackers, closed, .. } = &mut self.clients;
            waiters.requests().for_each(|pending| self.shards.adopt(pending));
            trackers.on_events(&[Event::Gap], closed);
            self.shards.await_unrouted(self.windows.busy_connections());
        }
        self.clients.waiters.look_ahead(&inbox);
        let mut inputs = inbox.drain(..);
        while let Some(mut input) = inputs.next() {
            if self.shards.wants(&input) {
                self.shards.take(&self.group, input);
            } else {
                self.bundles.gather(&self.group, &mut input, &mut inputs);
                self.step(now, input);
            }
        }
        drop(inputs);
        self.inbox = inbox;
        let of_shards = self.shards.inputs(&self.group);
        self.clients.waiters.look_ahead(&of_shards);
        of_shards.into_iter().for_each(|input| self.step(now, input));

        self.release_held(now);
        self.follow_leader(now);
        self.remove_subscriptions(now);
        let mut turn = self.group.decide(now);
        turn.has_more_work |= self.follow_leader(now);
        if turn.restores_snapshot() {
            self.forwarding.stop_tracing();
        }
        self.serve(now, &mut turn);
        self.clients.peers.is_lagging = self.group.is_lagging_follower(now.time);
        self.expire(now.time);
        let Clients { waiters, replies, .. } = &mut self.clients;
        for (ticket, attempt, claim) in waiters.advance(&self.group, now, replies) {
            self.accept(now, ticket, attempt, claim, Duration::MAX);
            turn.has_more_work = true;
        }
        self.relay_reads(now.time);
        turn.has_more_work |= self.dispatch_queued(now);
        let mut effects = self.group.end_turn(now, turn);
        if self.monitor.end_turn(&self.group, now.time, self.path().is_some()) {
            self.group.fix_memory_limit();
        }

        let Self { group, clients, forwarding, pathfinder, .. } = self;
        clients.take_outputs(group);
        self.monitor.report(group, now.time, &mut clients.messages);
        self.subscribers.end_turn(group, clients, now.time, &mut effects.wake_at);
        effects.pushes = std::mem::take(&mut clients.pushes);
        effects.closed = std::mem::take(&mut clients.closed);
        effects.client_lists = std::mem::take(&mut clients.lists);
        // The next turn will probably have about as many replies.
        let next = Vec::with_capacity(clients.replies.len());
        effects.replies = std::mem::replace(&mut clients.replies, next);
        effects.paused = self.windows.end_turn(group, &effects.replies);
        clients.unsettled.end_turn(|connection| self.windows.is_open(connection));
        self.bundles.split(&mut effects.replies);
        effects.messages = std::mem::take(&mut clients.messages);
        effects.messages.retain(|(to, message)| group.may_send(*to, message));
        effects.peer_addresses = clients.peers.changed_addresses(group.raft());
        effects.drained &= clients.queue.len() + forwarding.sent.len() == 0;
        effects.drained &= forwarding.delayed.wake_at().is_none();
        let times = [effects.wake_at, forwarding.sent.deadline(), clients.queue.wake_at(now.time)];
        let times = times.into_iter().chain([pathfinder.wake_at(), clients.waiters.wake_at(group)]);
        let times = times.chain([forwarding.delayed.wake_at(), clients.seniority.wake_at]);
        effects.wake_at = times.chain([self.patience.wake_at()]).flatten().min();
        if self.windows.is_any_due() {
            effects.wake_at = Some(now.time);
        }
        if self.shards.is_active() {
            self.shards.follow_unrouted(|connection| self.windows.is_busy(connection));
            self.shards.end_turn(group, self.monitor.availability(group, now.time), &mut effects);
        }
        effects
    }

    /// Submits the removals of the subscriptions that have ended.
    fn remove_subscriptions(&mut self, now: Now) {
        while let Some((ticket, request)) = self.subscribers.next_removal(&self.group, now.time) {
            self.accept(now, ticket, request, Claim::OF_NODE, Duration::MAX);
        }
    }

    /// Replies to a read that has arrived, if it need not wait for a turn. No earlier request of
    /// its connection may be queued for a turn. A `permit` is valid for the requests that had
    /// arrived when the clock was read for it, and only until the next turn.
    pub fn try_serve_read(
        &mut self,
        permit: &mut ReadPermit,
        connection: u64,
        request: &Request,
        claim: &Claim,
        read_clock: impl FnOnce() -> Now,
    ) -> Option<Reply> {
        let batch = reads_of(request).filter(|_| claim.blocking_call(request).is_none())?;
        if matches!(permit, ReadPermit::NotChecked) {
            *permit = self.group.read_permit(read_clock());
        }
        let ReadPermit::Granted(view) = *permit else { return None };
        let is_behind = self.clients.queue.has(connection) || self.forwarding.has(connection);
        if is_behind
            || self.hold.is_some()
            || Watches::concern(claim, batch)
            || self.windows.is_paused(connection)
            || !self.shards.lets_pass(connection, batch)
        {
            return None;
        }
        self.group.try_serve_read(view, connection, batch, claim)
    }

    /// Whether this node is sure, without asking another, that it has applied all committed entries.
    pub fn has_read_lease(&self, now: Now) -> bool {
        matches!(self.group.read_permit(now), ReadPermit::Granted(_))
    }

    /// Starts an empty linearizable read, which is never forwarded.
    fn catch_up(&mut self, now: Now, connection: u64) {
        let ticket = Ticket { connection: Ticket::CATCH_UP, number: connection };
        let deadline = match self.path() {
            // The read would get no read index.
            Some(Path { relay: Some(_), .. }) => now.time,
            Some(_) => now.time + CATCH_UP_TIMEOUT,
            None => self.monitor.leaderless_since.unwrap_or(now.time) + CATCH_UP_TIMEOUT,
        };
        let (batch, consistency) = (Batch::default(), Consistency::Linearizable);
        let request = Request::Run { batch, consistency, session: None };
        let pending = PendingRequest::new(ticket, request, Claim::OF_NODE, deadline);
        self.group.submit(now, pending, None);
    }

    fn step(&mut self, now: Now, input: Input) {
        match input {
            Input::Request { ticket, request, claim } => {
                self.on_arrival(now, ticket, request, claim)
            }
            Input::Resume(ticket) => self.windows.resume(ticket),
            Input::Unblock(connection, how) => self.unblock(connection, how),
            Input::Track(connection, note) => self.clients.trackers.on_note(connection, note),
            Input::CatchUp { connection } => self.catch_up(now, connection),
            Input::Peer { from, .. } if self.group.ignores(from) => {}
            Input::Peer { from, message } => self.on_peer(now, from, message),
            Input::ConnectionClosed { connection } => {
                self.hurry_lane(now, connection);
                self.clients.queue.close(connection);
                self.clients.unsettled.close(connection);
                self.clients.waiters.remove(connection, self.group.applied());
                self.clients.seniority.remove(connection);
                self.clients.trackers.close(connection);
                self.clients.watches.close(connection);
                self.forwarding.close(connection);
                self.bundles.close(connection);
                self.windows.close(connection);
                self.subscribers.close(connection);
                self.remove_subscriptions(now);
                self.group.step(now, input);
            }
            Input::LinkLost(node) => {
                self.clients.peers.set_reachable(self.group.raft(), node, false);
                self.pathfinder.doubt(&self.group, node);
                self.group.step(now, input);
            }
            Input::PeerDisconnected(node) => {
                self.pathfinder.doubt(&self.group, node);
                self.group.step(now, input);
            }
            _ => self.group.step(now, input),
        }
        self.clients.take_outputs(&mut self.group);
    }

    /// Adapts to a change of the role or the leader, and dispatches the queued requests. Returns
    /// whether the queue became shorter.
    fn follow_leader(&mut self, now: Now) -> bool {
        let Self { group, clients, pathfinder, .. } = self;
        group.update_role(now);
        clients.take_outputs(group);
        pathfinder.advance(group, now.time, &mut clients.messages);
        self.dispatch_queued(now)
    }

    /// Ends the requests whose deadline has passed, wherever they wait.
    fn expire(&mut self, now: Time) {
        let Self { group, clients, forwarding, patience, .. } = self;
        let now = if mutants::on(Mutant::LateNeverAnswered) { Time::ZERO } else { now };
        group.expire(now);
        clients.take_outputs(group);
        forwarding.expire(group, clients, now);
        for PendingRequest { ticket, .. } in clients.queue.take_expired(now) {
            if group.leads_with_majority(now) {
                clients.reply(group, ticket, leader_busy());
            } else {
                clients.tell(ticket, Outcome::Overtaken, group.applied());
            }
        }
        // Requests that are held back don't wait for a busy leader.
        if self.hold.is_none() {
            patience.advance(group, clients, now);
        } else {
            *patience = Patience::default();
        }
    }
}
