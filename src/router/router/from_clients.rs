//! Handles the requests of this node's own clients, from their arrival until they are accepted.

use std::time::Duration;

use super::Router;
use crate::acl::Claim;
use crate::group::requests::pending::PendingRequest;
use crate::group::{Now, Ticket};
use crate::request::call::pubsub::changes_of;
use crate::request::{Reply, Request};
use crate::router::clients::{Clients, no_leader};
use crate::router::windows::Released;
use crate::types::Unblock;

impl Router {
    /// Begins a new request, or holds it until its connection has room for the reply.
    #[inline]
    pub(super) fn on_arrival(&mut self, now: Now, ticket: Ticket, request: Request, claim: Claim) {
        let is_behind = || self.windows.is_busy(ticket.connection);
        let attempt = self.clients.waiters.add(ticket, &request, &claim, is_behind);
        let request = attempt.unwrap_or(request);
        if self.windows.admit(&mut self.group, ticket, &request, &claim) {
            self.on_request(now, ticket, request, claim);
        } else {
            let deadline = now.time + self.group.config().request_timeout;
            self.windows.hold(PendingRequest::new(ticket, request, claim, deadline));
        }
    }

    /// Begins the held requests for which their connections have room again.
    pub(super) fn release_held(&mut self, now: Now) {
        for released in self.windows.release(&mut self.group, now.time) {
            match released {
                Released::Begins(PendingRequest { ticket, request, claim, .. }) => {
                    self.on_request(now, ticket, request, claim);
                }
                Released::Fails(ticket, error) => self.clients.reply(&self.group, ticket, error),
            }
            self.clients.take_outputs(&mut self.group);
        }
    }

    /// Ends the blocking command of a connection. If that ends too, a queued attempt is dropped.
    pub(super) fn unblock(&mut self, connection: u64, how: Unblock) {
        let Clients { waiters, queue, .. } = &mut self.clients;
        waiters.unblock(connection, how);
        if queue.has(connection) {
            for attempt in queue.take(|pending| waiters.is_abandoned(pending.ticket)) {
                self.clients.reply(&self.group, attempt.ticket, no_leader());
            }
        }
    }

    /// Handles a request from a client of this node.
    fn on_request(&mut self, now: Now, ticket: Ticket, request: Request, claim: Claim) {
        if self.clients.waiters.is_abandoned(ticket) {
            return self.clients.reply(&self.group, ticket, no_leader());
        }
        if let Some(changes) = changes_of(&request) {
            self.hurry_lane(now, ticket.connection);
            let own = self.subscribers.change(&self.group, now.time, ticket, changes);
            let Some((ticket, request)) = own else { return };
            return self.accept(now, ticket, request, Claim::OF_NODE, Duration::MAX);
        }
        if !self.clients.watches.admit(ticket, &request, &claim) {
            return self.clients.reply(&self.group, ticket, Reply::GuardFailed);
        }
        // Every node answers these itself, even without a leader. During a long entry, `Usage`
        // waits in the queue, which moves only while a leader is known.
        let reply = match request {
            Request::Ping => Reply::Pong,
            Request::Status => Reply::Status(Box::new(self.status(now))),
            Request::Members => Reply::Members(self.group.members()),
            Request::Problems => Reply::Problems(self.monitor.all_problems(
                &self.group,
                &self.clients.peers,
                now.time,
            )),
            Request::Version => Reply::Version(Box::new(self.group.version())),
            Request::Usage(key) if !self.group.fsm().is_applying() => self.group.usage(now, &key),
            Request::Login { .. } | Request::Security => unreachable!("the front end answers it"),
            _ => return self.accept(now, ticket, request, claim, Duration::MAX),
        };
        self.clients.reply(&self.group, ticket, reply);
    }
}
