//! Handles the requests of this node's own clients, from their arrival until they are accepted.

use super::replies::Clients;
use super::timeouts::TimeoutStart;
use crate::acl::AuthContext;
use crate::replica::group::requests::buffers::{ClientBuffers, if_large};
use crate::replica::group::requests::pending::{PendingRequest, TOO_MANY_PENDING, no_leader};
use crate::replica::group::{Now, Ticket};
use crate::replica::router::router::Router;
use crate::request::call::pubsub::changes_of;
use crate::request::{ErrorKind, Reply, Request};
use crate::types::Unblock;

/// The paused requests of all connections may take this many times the limit on pending ones.
const PAUSED_FACTOR: usize = 4;

impl Router {
    /// Begins a new request, or pauses it until the window of its connection has room.
    #[inline]
    pub(in crate::replica::router) fn on_arrival(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        auth: AuthContext,
    ) {
        let Clients { waiters, connections, .. } = &mut self.clients;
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

        if connections.admit(&mut self.group, &mut pending) {
            self.begin(now, pending);
        } else {
            self.pause(pending);
        }
    }

    /// Notes that a new connection is one at the cluster port.
    pub(in crate::replica::router) fn add_cluster_client(&mut self, connection: u64) {
        self.clients.cluster_clients.add(connection);
        self.shards.add_cluster_client(connection);
    }

    /// Takes a measurement of the buffers of this node's clients.
    pub(in crate::replica::router) fn set_buffers(&mut self, buffers: ClientBuffers) {
        self.clients.connections.bursts.buffers = buffers;
        self.shards.set_buffers(buffers);
    }

    fn pause(&mut self, pending: PendingRequest) {
        let Clients { waiters, connections, .. } = &mut self.clients;
        // A front end decodes for one more turn before it learns of a pause. With very many
        // clients, that adds up. UNSUBSCRIBE never fails, and a waiter would repeat its attempt out
        // of order.
        let limit_bytes = PAUSED_FACTOR.saturating_mul(self.group.config().max_pending_bytes);
        let paused = connections.loads.paused;
        let is_large = paused.bytes >= limit_bytes && if_large(pending.request.size_bytes()) > 0;
        if (is_large || paused.small_bytes() >= limit_bytes)
            && changes_of(&pending.request).is_none()
            && !waiters.has(pending.ticket)
        {
            let busy = Reply::Error(ErrorKind::Busy, TOO_MANY_PENDING.to_owned());
            return self.clients.reply(&self.group, pending.ticket, busy);
        }
        connections.pause(pending);
    }

    /// Begins the paused requests for which their windows have room again.
    pub(in crate::replica::router) fn release_paused(&mut self, now: Now) {
        while let Some(mut pending) = self.clients.connections.release_next(&mut self.group) {
            let connection = self.clients.connections.get(pending.ticket.connection);
            let connection = connection.expect("it has just had this request");
            TimeoutStart::of(&self.group, connection, &pending).apply(
                &self.group,
                now.time,
                &mut pending,
            );

            self.begin(now, pending);
            // The next request has to find those that this one has caused to be returned.
            self.clients.take_outputs(&mut self.group);
        }
    }

    /// Ends the blocking command of a connection. If that ends too, a queued attempt is dropped.
    pub(in crate::replica::router) fn unblock(&mut self, connection: u64, how: Unblock) {
        let Clients { waiters, connections, .. } = &mut self.clients;
        waiters.unblock(connection, how);
        let abandoned =
            connections.take_of(connection, |pending| waiters.is_abandoned(pending.ticket));
        for attempt in abandoned {
            self.clients.reply(&self.group, attempt.ticket, no_leader());
        }
    }

    /// The error for a request that is behind a failed one of its pipeline.
    #[inline]
    fn refusal_behind_failure(&self, pending: &PendingRequest) -> Option<Reply> {
        let fence = self.clients.connections.get(pending.ticket.connection)?.fence.as_ref()?;
        // The attempts of a waiter are repeated until its own timeout.
        if self.clients.waiters.has(pending.ticket) && !fence.is_redirection() {
            return None;
        }
        fence.refusal_at_start(pending, self.path().is_some())
    }

    /// Handles a request that has room in its window.
    #[inline]
    fn begin(&mut self, now: Now, pending: PendingRequest) {
        let PendingRequest { ticket, ref request, ref auth, .. } = pending;
        // An element that is popped for a client that has hung up would be lost.
        if self.clients.waiters.is_abandoned(ticket) {
            return self.clients.reply(&self.group, ticket, no_leader());
        }
        if let Some(error) = self.refusal_behind_failure(&pending) {
            return self.clients.reply(&self.group, ticket, error);
        }

        // A change of subscriptions travels on a connection of the node's own. It must not overtake
        // the client's earlier requests there.
        if let Some(changes) = changes_of(request) {
            self.flush_waiting_writes(now, ticket.connection);
            let replacement = self.subscribers.change(&self.group, now.time, ticket, changes);
            let Some((ticket, request)) = replacement else { return };
            return self.accept_new(now, ticket, request, AuthContext::OF_NODE);
        }

        // This records the keys of a WATCH. It fails an EXEC unless each watched key that was absent
        // is known to have stayed absent, which the versions in its guards can't show.
        if !self.clients.watches.admit(ticket, request, auth) {
            return self.clients.reply(&self.group, ticket, Reply::GuardFailed);
        }

        // Every node answers these itself, even without a leader. During a long entry, `Usage`
        // waits in the queue, which moves only while a leader is known.
        let reply = match request {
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
            _ => return self.accept(now, pending),
        };
        self.clients.reply(&self.group, ticket, reply);
    }
}
