//! A turn: the phases in which a replica handles what has arrived, and what is due.

use std::time::Duration;

use super::forwarding::relay::Path;
use super::requests::replies::Clients;
use super::router::Router;
use crate::acl::Claim;
use crate::group::requests::pending::EarliestDeadline;
use crate::group::{Effects, Input, Now, Ticket, Turn};
use crate::raft::Time;
use crate::request::event::Event;

/// How long a connection waits for its node to catch up. After that, it is checked against the users
/// that the node has, so that operators can log in to a node without a leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

impl Router {
    /// Takes a turn: takes the inputs, reads the clock, and handles the inputs as of that time.
    pub fn turn(
        &mut self,
        arrived: impl Iterator<Item = Input>,
        read_clock: impl FnOnce() -> Now,
    ) -> Effects {
        // The clock is read after the inputs. If it were read first and the process were then paused,
        // a read could be served as of a time before it arrived, under a lease that has expired since.
        self.inbox.extend(arrived);
        let now = read_clock();
        self.begin_turn(now);

        // All new writes are appended before Raft decides, so that they share one sync.
        self.take_inputs(now);

        // Raft says what is committed, and what has to be stored and sent.
        let mut turn = self.decide(now);

        // Applying follows at once, so that a reply leaves in the turn in which its entry commits.
        self.apply(now, &mut turn);

        // Only now can a request be late: it may just have got its result.
        self.expire(now.time);

        // The applied entries have made room and have woken waiters. What goes on now reaches Raft
        // only in the next turn, so that has to follow at once.
        turn.has_more_work |= self.retry(now);

        // The reports and the deliveries have to reflect all that this turn has done.
        let mut effects = self.group.end_turn(now, turn);
        self.keep_house(now, &mut effects);

        // Nothing adds a reply or a message after this.
        self.collect_effects(now, &mut effects);
        effects
    }

    /// Tells the parts the time, and notices whether the cluster has got shards.
    fn begin_turn(&mut self, now: Now) {
        self.clients.waiters.now = now.time;
        self.clients.connections.now = now.time;
        self.clients.seniority.wake_at = None;
        // A write that has come back stays unsettled for as long as it waits for the next leader.
        if self.clients.connections.loads.begun.resends > 0 {
            self.clients.unsettled.note_resend(now.time);
        }
        let commit = self.group.raft().commit().max(self.forwarding.highest_applied);
        self.subscribers.starts.begin_turn(self.monitor.recent_commit(commit), now.wall_ms);

        let news = self.shards.begin_turn(&self.group, now, self.path().is_some());
        if news.has_more_notifiers {
            self.subscribers.disconnect_notified(&mut self.clients);
        }
        // From now on a key may be in another shard, and only the layer for shards can follow it there.
        if news.begins_routing {
            let Clients { waiters, trackers, closed, connections, .. } = &mut self.clients;
            waiters.requests().for_each(|pending| self.shards.adopt(pending));
            trackers.on_events(&[Event::Gap], closed);
            self.shards.await_unrouted(connections.busy());
        }
    }

    /// Handles the inputs in the order of their arrival.
    fn take_inputs(&mut self, now: Now) {
        let mut inbox = std::mem::take(&mut self.inbox);
        self.clients.waiters.look_ahead(&inbox);
        let mut inputs = inbox.drain(..);
        while let Some(mut input) = inputs.next() {
            if self.shards.wants(&input) {
                self.shards.take(&self.group, input);
            } else {
                let cluster_clients = &self.clients.cluster_clients;
                self.bundles.gather(&self.group, cluster_clients, &mut input, &mut inputs);
                self.take_input(now, input);
            }
        }
        drop(inputs);
        // The next turn uses the same memory.
        self.inbox = inbox;

        // The layer for shards passes on what belongs to this shard.
        let of_shards = self.shards.inputs(&self.group);
        self.clients.waiters.look_ahead(&of_shards);
        of_shards.into_iter().for_each(|input| self.take_input(now, input));

        // A client may have resumed, or the replies of the last turn have freed its window.
        self.release_paused(now);
    }

    fn take_input(&mut self, now: Now, input: Input) {
        match input {
            Input::Request { ticket, request, claim } => {
                self.on_arrival(now, ticket, request, claim)
            }
            Input::Resume(ticket) => self.clients.connections.resume(ticket),
            Input::Held { ticket, failed } => self.clients.connections.note_held(ticket, failed),
            Input::Unblock(connection, how) => self.unblock(connection, how),
            Input::ClusterClient(connection) => self.add_cluster_client(connection),
            Input::Track(connection, note) => self.clients.trackers.on_note(connection, note),
            Input::CatchUp { connection } => self.catch_up(now, connection),
            Input::Peer { from, .. } if self.group.ignores(from) => {}
            Input::Peer { from, message } => self.on_peer(now, from, message),
            Input::ConnectionClosed { connection } => {
                self.close(now, connection);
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
        // A request that was returned has to be in its queue before a later one arrives.
        self.clients.take_outputs(&mut self.group);
    }

    /// Starts an empty linearizable read for a connection.
    fn catch_up(&mut self, now: Now, connection: u64) {
        let deadline = match self.path() {
            // The read would get no read index.
            Some(Path { relay: Some(_), .. }) => now.time,
            Some(_) => now.time + CATCH_UP_TIMEOUT,
            None => self.monitor.leaderless_since.unwrap_or(now.time) + CATCH_UP_TIMEOUT,
        };
        self.group.catch_up(Ticket { connection: Ticket::CATCH_UP, number: connection }, deadline);
    }

    /// Forgets a connection that has ended.
    fn close(&mut self, now: Now, connection: u64) {
        // A client may send writes and hang up without waiting for their replies.
        self.hurry(now, connection);
        self.clients.connections.close(connection);
        self.clients.cluster_clients.close(connection);
        self.bundles.close(connection);

        // These are indexed by keys and by channels, because entries have to find their clients.
        self.clients.waiters.remove(connection, self.group.applied());
        self.clients.seniority.remove(connection);
        self.clients.trackers.close(connection);
        self.clients.watches.close(connection);
        self.subscribers.close(connection);
        self.remove_subscriptions(now);
    }

    /// Submits the removals of the subscriptions that have ended.
    fn remove_subscriptions(&mut self, now: Now) {
        while let Some((ticket, request)) = self.subscribers.next_removal(&self.group, now.time) {
            self.accept_new(now, ticket, request, Claim::OF_NODE);
        }
    }

    /// Appends what has waited, and lets the group and Raft decide.
    fn decide(&mut self, now: Now) -> Turn {
        self.follow_leader(now);
        self.remove_subscriptions(now);
        let mut turn = self.group.decide(now);
        // A timer may have ended this node's leadership, or a single voter has elected itself.
        turn.has_more_work |= self.follow_leader(now);
        if turn.restores_snapshot() {
            self.forwarding.stop_tracing(&mut self.clients.connections);
        }
        turn
    }

    /// Adapts to a change of the role or the leader, and tries the waiting requests. Returns whether
    /// any has gone on.
    pub(super) fn follow_leader(&mut self, now: Now) -> bool {
        let Self { group, clients, pathfinder, .. } = self;
        group.update_role(now);
        clients.take_outputs(group);
        pathfinder.advance(group, now.time, &mut clients.messages);
        self.dispatch_waiting(now)
    }

    /// Ends the requests whose deadline has passed, wherever they wait.
    fn expire(&mut self, now: Time) {
        let Self { group, clients, forwarding, timeouts, .. } = self;
        // The errors of late requests name this as their cause.
        clients.peers.is_lagging = group.is_lagging_follower(now);
        // The oldest requests come first, because their failure ends those behind them.
        group.expire(now);
        clients.take_outputs(group);
        forwarding.expire(group, clients, now);
        timeouts.expire(group, clients, now, self.hold.is_some());
    }

    /// Tries what has waited once more. Returns whether any request has gone on.
    fn retry(&mut self, now: Now) -> bool {
        let Clients { waiters, replies, unsettled, .. } = &mut self.clients;
        unsettled.note_applied(self.group.applied());
        let attempts = waiters.advance(&self.group, now, replies);
        let mut has_moved = !attempts.is_empty();
        for (ticket, attempt, claim) in attempts {
            self.accept_new(now, ticket, attempt, claim);
        }
        self.relay_reads(now.time);
        has_moved |= self.dispatch_waiting(now);
        // Only the pass over the queues has shown whether an unknown write holds up a request.
        has_moved |= self.send_empty_writes(now);
        has_moved
    }

    /// Does what belongs to no request: reports on health, and delivers messages.
    fn keep_house(&mut self, now: Now, effects: &mut Effects) {
        if self.monitor.end_turn(&self.group, now.time, self.path().is_some()) {
            self.group.fix_memory_limit();
            self.group.check_role();
        }
        let Self { group, clients, .. } = self;
        clients.take_outputs(group);
        self.monitor.report(group, now.time, &mut clients.messages);
        self.subscribers.end_turn(group, clients, now.time, &mut effects.wake_at);
        effects.peer_addresses = clients.peers.changed_addresses(group.raft());
    }

    /// Adds the router's replies and messages to the effects of the group.
    fn collect_effects(&mut self, now: Now, effects: &mut Effects) {
        let Self { group, clients, forwarding, .. } = self;
        effects.pushes = std::mem::take(&mut clients.pushes);
        effects.closed = std::mem::take(&mut clients.closed);
        effects.client_lists = std::mem::take(&mut clients.lists);
        effects.messages = std::mem::take(&mut clients.messages);
        effects.messages.retain(|(to, message)| group.may_send(*to, message));

        // The next turn will probably have about as many replies.
        let next = Vec::with_capacity(clients.replies.len());
        effects.replies = std::mem::replace(&mut clients.replies, next);
        // A bundle is one request in its window, so it is split only afterwards.
        effects.paused = clients.connections.end_turn(group, &effects.replies);
        self.bundles.split(&mut effects.replies);

        effects.drained &= clients.connections.loads.begun.count == 0
            && !clients.connections.is_any_due()
            && forwarding.sent.len() == 0
            && forwarding.delayed.wake_at().is_none();
        effects.wake_at = self.wake_at(now.time, effects.wake_at);

        // The layer for shards stands before the router, so it takes its own replies out last.
        if self.shards.is_active() {
            let (group, connections) = (&self.group, &self.clients.connections);
            self.shards.follow_unrouted(|connection| connections.is_busy(connection));
            self.shards.end_turn(group, self.monitor.availability(group, now.time), effects);
        }
    }

    /// The time of the next turn, if the group needs one at `of_group`.
    fn wake_at(&self, now: Time, of_group: Option<Time>) -> Option<Time> {
        let Self { group, clients, forwarding, .. } = self;
        if clients.connections.is_any_due() {
            return Some(now);
        }
        let mut earliest = EarliestDeadline::default();
        earliest.note_any(of_group);
        earliest.note_any(self.timeouts.wake_at(group, &clients.connections, now));
        earliest.note_any(forwarding.sent.deadline());
        earliest.note_any(forwarding.delayed.wake_at());
        earliest.note_any(self.pathfinder.wake_at());
        earliest.note_any(clients.waiters.wake_at(group));
        earliest.note_any(clients.seniority.wake_at);
        earliest.note_any(clients.unsettled.wake_at(now));
        earliest.at()
    }
}
