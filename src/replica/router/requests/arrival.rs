//! Handles the requests of this node's own clients, from their arrival until they are accepted.

use super::connection::RouterConnection;
use super::replies::Clients;
use super::slot::{Executor, Slot, State};
use crate::acl::AuthContext;
use crate::replica::group::requests::pending::{
    PendingRequest, Wait, batch_of, no_leader, too_many_pending,
};
use crate::replica::group::{Now, RequestSource, Ticket};
use crate::replica::router::router::Router;
use crate::replica::router::tracking::watches::Watches;
use crate::request::call::pubsub::changes_of;
use crate::request::{Batch, Reply, Request};
use crate::types::Unblock;

/// Whether a change of subscriptions at this position has to wait. It follows the earlier writes of its
/// connection, but passes the reads. Clients send SUBSCRIBE, don't wait, and rely on it at once.
pub fn follows_write(connection: &RouterConnection, place: usize) -> bool {
    connection.slots().range(..place).any(Slot::is_unfinished_write)
}

impl Router {
    /// Begins a new request, or pauses it until the window of its connection has room.
    #[inline]
    pub(in crate::replica::router) fn on_arrival(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        mut auth: AuthContext,
    ) {
        let Clients { waiters, connections, trackers, .. } = &mut self.clients;
        auth.wants_read_keys = trackers.awaits_cached_reply(ticket.connection)
            && batch_of(&request).is_some_and(Batch::has_script);

        // A blocking command becomes a waiter, and only its attempts proceed as requests.
        let is_behind = || connections.is_busy(ticket.connection);
        let attempt = waiters.add(ticket, &request, &auth, is_behind);
        let request = attempt.unwrap_or(request);

        let timeout = self.group.config().request_timeout;
        let mut pending = PendingRequest::arriving(ticket, request, auth, now.time, timeout);
        if let Some(read) = self.waited.take_if(|read| read.ticket == ticket) {
            pending.read_id = Some(read.read_id);
            pending.deadline = now.time + timeout.saturating_sub(read.waited);
        }

        if !ticket.source().is_own_client() {
            connections.add(pending);
        } else if !connections.admit(&mut self.group, pending) {
            return self.limit_paused(ticket);
        }
        self.begin(now, ticket);
    }

    /// Begins a further attempt of a blocking command, or pauses it.
    pub(in crate::replica::router) fn on_attempt(&mut self, now: Now, attempt: PendingRequest) {
        let ticket = attempt.ticket;
        if self.clients.connections.admit_attempt(&mut self.group, attempt) {
            self.begin(now, ticket);
        }
    }

    /// Notes that a new connection is one at the cluster port.
    pub(in crate::replica::router) fn add_cluster_client(&mut self, connection: u64) {
        self.clients.cluster_clients.add(connection);
        self.shards.add_cluster_client(connection);
    }

    /// Refuses a request that was just paused, if it has come through a tunnel and this node holds too
    /// many. The front end stops decoding by its budget, but nothing stops a tunnel.
    fn limit_paused(&mut self, ticket: Ticket) {
        if ticket.source() == RequestSource::Client || !self.holds_too_much_of_others(ticket) {
            return;
        }

        // UNSUBSCRIBE never fails, and a waiter would repeat its attempt out of order.
        let slot = self.clients.connections.slot(ticket).expect("it was just paused");
        if changes_of(&slot.pending.request).is_none() && !self.clients.waiters.has(ticket) {
            self.clients.reply(&self.group, ticket, too_many_pending());
        }
    }

    /// Begins the paused requests for which their windows have room again.
    pub(in crate::replica::router) fn release_paused(&mut self, now: Now) {
        while let Some(ticket) = self.clients.connections.release_next(&mut self.group) {
            self.begin(now, ticket);
            // The next request has to find those that this one has caused to be returned.
            self.clients.take_outputs(&mut self.group);
        }
    }

    /// Ends the blocking command of a connection. If that ends too, a waiting attempt is dropped.
    pub(in crate::replica::router) fn unblock(&mut self, connection: u64, how: Unblock) {
        let Clients { waiters, connections, .. } = &mut self.clients;
        waiters.unblock(connection, how);
        let is_dropped =
            |slot: &Slot| slot.is_waiting() && waiters.is_abandoned(slot.pending.ticket);
        for attempt in connections.tickets_of(connection, is_dropped) {
            self.clients.reply(&self.group, attempt, no_leader());
        }
    }

    /// The error for a request that is behind a failed one of its pipeline.
    #[inline]
    fn refusal_behind_failure(
        &self,
        connection: &RouterConnection,
        pending: &PendingRequest,
    ) -> Option<Reply> {
        let fence = connection.fence.as_ref()?;
        // The attempts of a waiter are repeated until its own timeout.
        if self.clients.waiters.has(pending.ticket) && !fence.is_redirection() {
            return None;
        }
        fence.refusal_at_start(pending, self.path().is_some())
    }

    /// Handles a request that has room in its window.
    #[inline]
    fn begin(&mut self, now: Now, ticket: Ticket) {
        let connection = self.clients.connections.get(ticket.connection).expect("it has a slot");
        let place = connection.place_of(ticket.number).expect("it has a slot");
        let pending @ PendingRequest { request, auth, .. } = &connection.slots()[place].pending;

        // An element that is popped for a client that has hung up would be lost.
        if self.clients.waiters.is_abandoned(ticket) {
            return self.clients.reply(&self.group, ticket, no_leader());
        }
        if let Some(error) = self.refusal_behind_failure(connection, pending) {
            return self.clients.reply(&self.group, ticket, error);
        }

        let reply = match request {
            Request::Run { .. } if changes_of(request).is_some() => {
                return self.begin_change(now, ticket);
            }
            Request::Run { batch, .. } if Watches::concern(auth, batch) => {
                return self.begin_watch_or_exec(now, ticket);
            }
            Request::Run { .. } => return self.accept(now, ticket),

            // Every node answers these itself, even without a leader. During a long entry, `Usage`
            // waits in the queue, which moves only while a leader is known.
            Request::Ping => Reply::Pong,
            Request::Status => Reply::Status(Box::new(self.status(now))),
            Request::Members => Reply::Members(self.group.members()),
            Request::ReadReplicas => Reply::Members(self.group.read_replicas()),
            Request::Problems => {
                let peers = &self.clients.remote.peers;
                Reply::Problems(self.monitor.all_problems(&self.group, peers, now.time))
            }
            Request::Version => Reply::Version(Box::new(self.group.version())),
            Request::Usage(key) if !self.group.fsm().is_applying() => self.group.usage(now, key),
            Request::Login { .. } | Request::Security => unreachable!("the front end answers it"),
            _ => return self.accept(now, ticket),
        };
        self.clients.reply(&self.group, ticket, reply);
    }

    /// Records the keys of a WATCH. Fails an EXEC unless each watched key that was absent is known to have
    /// stayed absent, which the versions in its guards can't show.
    fn begin_watch_or_exec(&mut self, now: Now, ticket: Ticket) {
        let Clients { connections, watches, .. } = &mut self.clients;
        let mut found = connections.find(ticket).expect("it has a slot");
        if watches.admit(&self.group, &mut found.slot().pending) {
            self.accept(now, ticket);
        } else {
            self.clients.reply(&self.group, ticket, Reply::GuardFailed);
        }
    }

    /// Begins a change of subscriptions, or lets it wait for the earlier writes of its connection.
    fn begin_change(&mut self, now: Now, ticket: Ticket) {
        let mut found = self.clients.connections.find(ticket).expect("it has a slot");
        found.slot().is_change = true;

        let is_waiting_change = |slot: &Slot| slot.is_change && slot.is_waiting();
        let earlier = || found.connection.slots().range(..found.place);
        if !follows_write(found.connection, found.place) && !earlier().any(is_waiting_change) {
            return self.change_subscriptions(now, ticket);
        }

        // The client relies on the messages from now on, except for those of its own earlier writes.
        let changes = changes_of(&found.slot().pending.request).expect("it is a change");
        let connection = found.connection;
        self.subscribers.announce(ticket, changes, connection.last_seen_index());
        let unnoted = connection.slots().range(..found.place).rev();
        for slot in unnoted.take_while(|slot| slot.number() >= connection.last_change) {
            if let &State::Forwarded { id, .. } = slot.state() {
                self.clients.writers.note_forward(id, slot.pending.ticket);
            }
        }
        connection.last_change = ticket.number;

        let is_first = connection.first_waiting() == Some(found.place);
        self.clients.connections.let_wait(ticket, is_first.then_some(Wait::OwnWrite));
    }

    /// Hands a change of subscriptions to the subscribers. It reaches the log on a connection of the
    /// node's own, on which the changes of all clients keep their order.
    pub(super) fn change_subscriptions(&mut self, now: Now, ticket: Ticket) {
        let mut found = self.clients.connections.find(ticket).expect("it has a slot");
        found.set_state(State::Executed(Executor::Subscribers));
        let changes = changes_of(&found.slot().pending.request).expect("it is a change");

        let seen = found.connection.last_seen_index();
        let replacement = self.subscribers.change(&self.group, now.time, ticket, changes, seen);
        if let Some((ticket, request)) = replacement {
            self.accept_new(now, ticket, request, AuthContext::OF_NODE);
        }
    }
}
