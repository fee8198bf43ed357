//! The phases of a turn. A turn is one pass of the event loop, in which the router and its group
//! handle the inputs that have arrived and the timers that have expired.

use std::time::Duration;
use std::vec::Drain;

use super::forwarding::relay::Path;
use super::requests::replies::Clients;
use super::router::Router;
use crate::acl::AuthContext;
use crate::raft::Time;
use crate::replica::group::requests::pending::{EarliestDeadline, PendingRequest};
use crate::replica::group::{Effects, GroupInput, Input, Now, PeerMessage, Turn};
use crate::request::event::Event;

/// How long a new connection waits for its node to catch up with the leader, so that the node's ACL
/// users are current. After this time, the connection is checked against the users that the node
/// knows, even if they are outdated. This way, operators can still log in to a node without a
/// leader.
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
        self.own_changes.add_requests(&self.group, now.time, &mut self.inbox);

        // If the kernel has news about the wall clock, the check waits a turn, so that it knows of it.
        if !self.inbox.iter().any(|input| matches!(input, Input::ClockSynchronised(_))) {
            self.group.check_wall_clocks(now);
        }

        // All new writes are appended before Raft runs, so that they share one sync.
        self.take_inputs(now);

        // Raft says what is committed, and what has to be stored and sent.
        let mut turn = self.decide(now);

        // Applying follows at once, so that a reply leaves in the turn in which its entry commits.
        self.apply(now, &mut turn);

        // Timeouts are checked after applying, because a request whose deadline has passed may just
        // have received its result.
        self.expire(now.time);

        // The applied entries may have made room for waiting writes, and woken blocked clients. A
        // request that proceeds now reaches Raft only in the next turn, so that turn has to follow
        // at once.
        turn.has_more_work |= self.retry(now);

        // Health reports and messages for subscribers come this late, because they have to reflect
        // everything that this turn has done.
        let mut effects = self.group.end_turn(now, turn);
        self.report_and_deliver(now, &mut effects);

        // Nothing adds a reply or a message after this.
        self.collect_effects(now, &mut effects);
        self.own_changes.take_replies(&mut effects.replies);
        effects
    }

    /// The connections whose blocking command the last turn has answered, and which never waited for
    /// a key. The duration of such a command counts for the slow log.
    pub(crate) fn served_at_once(&self) -> impl Iterator<Item = u64> {
        self.clients.waiters.served_at_once().iter().copied()
    }

    /// Passes the current time to the router's components, and notices when the cluster has gained
    /// shards.
    fn begin_turn(&mut self, now: Now) {
        self.group.expire_reports(now.time);
        self.clients.waiters.begin_turn(now.time);
        self.clients.waiter_order.wake_at = None;

        let has_path = self.path().is_some();
        let connections = &mut self.clients.connections;
        connections.now = now.time;
        connections.totals.begin_turn(&self.group);
        if has_path && !self.group.raft().leads_without_majority(now.time) {
            connections.leader_at = now.time;
        }

        // A write that had no effect, and waits to be sent to the next leader, may still take
        // effect. So it stays indeterminate during that wait; see `requests/indeterminate.rs`.
        if self.clients.connections.loads.resends > 0 {
            self.clients.indeterminate.note_resend(now.time);
        }

        let commit = self.group.raft().commit().max(self.forwarding.highest_applied);
        self.subscribers.starts.begin_turn(self.monitor.recent_commit(commit), now.wall_ms);

        let news = self.shards.begin_turn(&self.group, now, has_path);
        if news.has_more_notifiers {
            self.subscribers.disconnect_notified(&mut self.clients);
        }

        // From now on a key may be in another shard, and only the sharding layer can send requests
        // there. So that layer takes over the blocked clients.
        if news.begins_routing {
            let Clients { waiters, trackers, outbox, connections, .. } = &mut self.clients;
            for pending in waiters.requests() {
                self.shards.adopt(pending);
            }
            trackers.on_events(&[Event::Gap], &mut outbox.closed);
            self.shards.await_unrouted(connections.busy());
        }
    }

    /// Handles the inputs in the order of their arrival.
    fn take_inputs(&mut self, now: Now) {
        let mut inbox = std::mem::take(&mut self.inbox);
        self.clients.waiters.look_ahead(&inbox);
        let mut inputs = inbox.drain(..);
        while let Some(input) = inputs.next() {
            if self.shards.wants(&input) {
                self.shards.take(&self.group, input);
            } else {
                self.take_input(now, input, &mut inputs);
            }
        }
        drop(inputs);
        // The next turn uses the same memory.
        self.inbox = inbox;

        // The sharding layer hands back the inputs that this shard has to handle itself.
        let mut shard_inputs = self.shards.inputs(&self.group);
        self.clients.waiters.look_ahead(&shard_inputs);
        let mut inputs = shard_inputs.drain(..);
        while let Some(input) = inputs.next() {
            self.take_input(now, input, &mut inputs);
        }

        // Requests that backpressure has paused may now be able to begin: their client may have
        // read its replies, or the replies of the last turn may have made room in its connection's
        // window.
        self.release_paused(now);
    }

    /// Handles an input, together with those of the next ones that can form a bundle with it.
    fn take_input(&mut self, now: Now, mut input: Input, rest: &mut Drain<Input>) {
        self.bundles.gather(&self.group, now, &self.clients, &mut input, rest);
        self.prefetch.before(&self.group, &input, rest.as_slice());

        match input {
            Input::Request { ticket, request, auth } => self.on_arrival(now, ticket, request, auth),
            Input::Resume(ticket) => self.clients.connections.resume(ticket),
            Input::LiftFence(next) => self.clients.connections.lift_fence(next),
            Input::Waited(read) => self.waited = Some(read),
            Input::HungUp { connection } => self.clients.connections.note_hang_up(connection),
            Input::Buffers(buffers) => self.clients.connections.totals.buffers = buffers,
            Input::Granted(ticket) => self.clients.connections.note_grant(ticket),
            Input::Unblock(connection, how) => self.unblock(connection, how),
            Input::ClientCommand(command) => self.shards.send_client_command(*command),
            Input::ClientAnswer(asker, answer) if asker == self.group.raft().id() => {
                self.shards.on_client_answer(asker, *answer)
            }
            Input::ClientAnswer(asker, answer) => {
                self.clients.outbox.messages.push((asker, PeerMessage::ClientAnswer(*answer)))
            }
            Input::ClusterClient(connection) => self.add_cluster_client(connection),
            Input::Failover(master) => self.sentinel.fail_over(&self.group, now.time, master),
            Input::Track(connection, note) => self.clients.trackers.on_note(connection, note),
            // The connection waits until this node has applied all committed entries.
            Input::CatchUp { connection } => self.catch_up(now, connection),
            Input::Tunnel(..) => self.shards.take(&self.group, input),
            Input::Peer { from, .. } if self.group.ignores(from) => {}
            Input::Peer { from, message } => self.on_peer(now, from, message),

            // The server has measured these.
            Input::Checked { problems, linked } => {
                self.set_checked(problems);
                let peers = &self.clients.remote.peers;
                self.monitor.note_linked(&self.group, peers, now.time, &linked);
            }
            Input::OwnClients(list) => self.share_own_clients(list),
            Input::HistorySince(wall_ms) => self.history_since_ms = wall_ms,

            // These concern the router first, and then the group.
            Input::ConnectionClosed { connection } => {
                self.close(now, connection);
                self.group.step(now, GroupInput::ConnectionClosed { connection });
            }
            Input::LinkLost(node) => {
                self.clients.remote.peers.set_reachable(self.group.raft(), node, false);
                self.pathfinder.note_link_failure(&self.group, node);
                self.shards.on_link_lost(node);
                self.group.step(now, GroupInput::LinkLost(node));
            }
            Input::PeerDisconnected(node) => {
                self.pathfinder.note_link_failure(&self.group, node);
                self.group.step(now, GroupInput::PeerDisconnected(node));
            }
            Input::Stop => {
                self.sentinel.stop(&self.group, now.time);
                self.group.step(now, GroupInput::Stop);
            }

            // The rest concerns only the group.
            Input::PeerConnected(node, program) => {
                self.group.step(now, GroupInput::PeerConnected(node, program))
            }
            Input::DialRefused(node) => self.group.step(now, GroupInput::DialRefused(node)),
            Input::Run(node, event) => self.group.step(now, GroupInput::Run(node, event)),
            Input::BytesArrived(node) => self.group.step(now, GroupInput::BytesArrived(node)),
            Input::Probed { id, found } => self.group.step(now, GroupInput::Probed { id, found }),
            Input::JoinedCluster(cluster) => {
                self.group.step(now, GroupInput::JoinedCluster(cluster))
            }
            Input::NodeKey(report) => self.group.step(now, GroupInput::NodeKey(report)),
            Input::AwaitLink(awaits) => self.group.step(now, GroupInput::AwaitLink(awaits)),
            Input::Durable { seq, journal_bytes, written_bytes, room_bytes } => {
                let input = GroupInput::Durable { seq, journal_bytes, written_bytes, room_bytes };
                self.group.step(now, input);
            }
            Input::VoteDurable(seq) => self.group.step(now, GroupInput::VoteDurable(seq)),
            Input::JournalChanged { journal_bytes, written_bytes, room_bytes } => {
                let input = GroupInput::JournalChanged { journal_bytes, written_bytes, room_bytes };
                self.group.step(now, input);
            }
            Input::DiskUsage(usage) => self.group.step(now, GroupInput::DiskUsage(usage)),
            Input::Fetched { fetch, read } => {
                self.group.step(now, GroupInput::Fetched { fetch, read })
            }
            Input::Snapshot(report) => self.group.step(now, GroupInput::Snapshot(report)),
            Input::Worked(work) => self.group.step(now, GroupInput::Worked(work)),
            Input::FreeMemory(bytes) => self.group.step(now, GroupInput::FreeMemory(bytes)),
            Input::ProcessMemory(mut memory) => {
                memory.buffer_bytes += self.clients.connections.loads.foreign_bytes as u64;
                self.group.step(now, GroupInput::ProcessMemory(memory))
            }
            Input::ClockSynchronised(is_synchronised) => {
                self.group.step(now, GroupInput::ClockSynchronised(is_synchronised))
            }
        }

        // If the group has handed a request back unexecuted, that request has to wait again before a
        // later one arrives.
        self.clients.take_outputs(&mut self.group);
    }

    /// Lets a connection wait until this node has applied everything that is committed now.
    fn catch_up(&mut self, now: Now, connection: u64) {
        let deadline = match self.path() {
            // A node gets no read index through a relay, so waiting would be useless.
            Some(Path { relay: Some(_), .. }) => now.time,
            Some(_) => now.time + CATCH_UP_TIMEOUT,
            None => self.monitor.leaderless_since.unwrap_or(now.time) + CATCH_UP_TIMEOUT,
        };
        self.clients.catch_ups.add(connection, self.group.read_index(), deadline);
    }

    /// Forgets a connection that has ended, with its queued requests. The front end keeps the
    /// connection of a closed socket until those have run.
    fn close(&mut self, now: Now, connection: u64) {
        self.forwarding.withdraw(&mut self.clients, connection);
        self.clients.connections.close(connection);
        self.clients.cluster_clients.close(connection);
        self.bundles.close(connection);

        // The following state is kept apart from the connection. It is indexed by key or by
        // channel, so that applying an entry can find the clients that it affects.
        self.clients.waiters.remove(connection, self.group.applied());
        self.clients.waiter_order.remove(connection);
        self.clients.trackers.close(connection);
        self.clients.watches.close(connection);
        self.subscribers.close(connection);
        self.remove_subscriptions(now);
    }

    /// Submits the removals of the subscriptions that have ended.
    fn remove_subscriptions(&mut self, now: Now) {
        while let Some((ticket, request)) = self.subscribers.next_removal(&self.group, now.time) {
            self.accept_new(now, ticket, request, AuthContext::OF_NODE);
        }
    }

    /// Tries the waiting requests again, and then runs the group and Raft. They decide what is
    /// committed, and what has to be stored and sent.
    fn decide(&mut self, now: Now) -> Turn {
        self.follow_leader(now);
        self.remove_subscriptions(now);
        let awaited_ms = self.clients.connections.read_lists.awaited_log_time_ms();
        let mut turn = self.group.decide(now, awaited_ms);

        // A timer may have ended this node's leadership, or a single voter has elected itself.
        turn.has_more_work |= self.follow_leader(now);
        if turn.restores_snapshot() {
            self.forwarding.stop_tracing(&mut self.clients.connections);
        }
        turn
    }

    /// Adapts to a change of the role or the leader, and tries the waiting requests. Returns whether
    /// any of them has stopped waiting.
    pub(super) fn follow_leader(&mut self, now: Now) -> bool {
        let Self { group, clients, pathfinder, .. } = self;
        group.update_role(now);
        clients.take_outputs(group);
        pathfinder.search_for_relay(group, now.time, &mut clients.outbox.messages);
        self.dispatch_waiting(now)
    }

    /// Ends the requests whose deadline has passed.
    fn expire(&mut self, now: Time) {
        let Self { group, clients, .. } = self;
        // If this node lags, the error of a request that times out names that as the cause.
        clients.remote.peers.is_lagging = group.is_lagging_follower(now);

        group.expire(now);
        clients.take_outputs(group);
        if clients.catch_ups.wake_at().is_some_and(|at| at <= now) {
            let error = clients.remote.peers.no_leader();
            clients.catch_ups.fail_by(now, &error, &mut clients.outbox.replies);
        }
        self.expire_requests(now);
    }

    /// Tries the blocked clients and the waiting requests once more. Returns whether any request
    /// has made progress.
    fn retry(&mut self, now: Now) -> bool {
        self.clients.indeterminate.note_applied(self.group.applied());

        let mut replies = Vec::new();
        let attempts = self.clients.waiters.expire_and_wake(&self.group, now, &mut replies);
        for (ticket, reply) in replies {
            self.clients.answer(ticket, reply);
        }
        let mut has_moved = !attempts.is_empty();
        for (ticket, attempt, auth) in attempts {
            let timeout = self.group.config().request_timeout;
            let pending = PendingRequest::arriving(ticket, attempt, auth, now.time, timeout);
            self.on_attempt(now, pending);
        }

        self.relay_reads(now.time);
        has_moved |= self.dispatch_waiting(now);
        has_moved |= self.send_empty_writes(now);
        has_moved
    }

    /// Does the work that isn't part of any request: reports on health, and delivers pub/sub
    /// messages.
    fn report_and_deliver(&mut self, now: Now, effects: &mut Effects) {
        let has_just_caught_up =
            self.monitor.end_turn(&self.group, now.time, self.path().is_some());
        if has_just_caught_up {
            self.group.fix_memory_limit();
            self.group.check_role();
        }
        self.group.follow_users(self.monitor.is_ready(&self.group), effects);

        let Self { group, clients, .. } = self;
        clients.take_outputs(group);
        self.monitor.report(group, now.time, &mut clients.outbox.messages);
        self.subscribers.end_turn(group, clients, now.time, &mut effects.wake_at);
        effects.peer_addresses = clients.remote.peers.changed_addresses(group.raft());
    }

    /// Adds the router's replies and messages to the effects of the group.
    fn collect_effects(&mut self, now: Now, effects: &mut Effects) {
        let Self { group, clients, forwarding, .. } = self;
        clients.outbox.empty_into(effects);
        effects.messages.retain(|(to, message)| group.may_send(*to, message));

        let connections = &mut clients.connections;
        effects.paused = connections.end_turn(group);
        effects.claims = std::mem::take(&mut connections.claims.news);
        self.bundles.split_replies(now.time, &mut effects.replies);

        effects.drained &= connections.loads.waiting + connections.loads.reading == 0
            && !connections.is_any_due()
            && connections.claims.is_empty()
            && clients.catch_ups.wake_at().is_none()
            && forwarding.sent.len() == 0
            && forwarding.delayed.wake_at().is_none();
        effects.wake_at = self.wake_at(now.time, effects.wake_at);

        // The sharding layer sits between the clients and the router. So it comes last, and removes
        // the replies to its own requests from the effects.
        if self.shards.is_active() {
            self.shards.follow_unrouted(|connection| self.clients.connections.is_busy(connection));
            let availability = self.monitor.availability(&self.group, now.time);
            self.shards.end_turn(
                &self.group,
                availability,
                self.forwarding.highest_applied,
                effects,
            );
        }
    }

    /// Returns the time at which the next turn is due: the earliest of the router's own deadlines
    /// and `group_wake_at`, which is the group's next deadline.
    fn wake_at(&self, now: Time, group_wake_at: Option<Time>) -> Option<Time> {
        let Self { group, clients, forwarding, .. } = self;
        if clients.connections.is_any_due() {
            return Some(now);
        }
        let mut earliest = EarliestDeadline::default();
        earliest.include_any(group_wake_at);
        earliest.include_any(self.timeouts.wake_at(group, &clients.connections, now));
        earliest.include_any(clients.catch_ups.wake_at());
        earliest.include_any(forwarding.delayed.wake_at());
        earliest.include_any(self.pathfinder.wake_at());
        earliest.include_any(clients.waiters.wake_at(group));
        earliest.include_any(clients.waiter_order.wake_at);
        earliest.include_any(clients.indeterminate.wake_at(now));
        earliest.at()
    }
}
