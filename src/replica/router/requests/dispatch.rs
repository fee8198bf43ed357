//! Dispatches each request: to the group, to the leader, or into the queue of its connection.
//!
//! A request is tried when it arrives. If it has to wait, it is tried again in each turn, and the
//! later requests of its connection wait behind it. [`try_request`] decides in both cases.

use std::collections::BTreeSet;

use super::hold::{self, Hold};
use super::queued_writes::Exit;
use super::replies::Clients;
use super::stages::try_request;
use super::timeouts::TimeoutStart;
use crate::acl::AuthContext;
use crate::raft::Time;
use crate::replica::group::admission::route::Older;
use crate::replica::group::requests::buffers::if_large;
use crate::replica::group::requests::pending::{
    NotTaken, PendingRequest, Reservation, TOO_MANY_PENDING, Wait, is_logged_write, no_leader,
    reads_of,
};
use crate::replica::group::{Now, RequestSource, Ticket};
use crate::replica::router::forwarding::relay::Path;
use crate::replica::router::router::Router;
use crate::request::{ErrorKind, Reply, Request};

impl Router {
    /// Accepts a request that the router has just made itself.
    pub(in crate::replica::router) fn accept_new(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        auth: AuthContext,
    ) {
        let timeout = self.group.config().request_timeout;
        self.accept(now, PendingRequest::arriving(ticket, request, auth, now.time, timeout));
    }

    /// Checks a request. Then dispatches it, or queues it behind earlier ones of its connection.
    #[inline]
    pub(in crate::replica::router) fn accept(&mut self, now: Now, mut pending: PendingRequest) {
        let Self { group, clients, forwarding, .. } = self;
        let ticket = pending.ticket;
        match self.hold {
            None => {}
            Some(Hold::WaitUntil(end)) => {
                pending.restart_timeout(end, group.config().request_timeout)
            }
            Some(Hold::Refuse) => return clients.reply(group, ticket, hold::refusal()),
        }

        // Large requests have a limit of their own, so that no small one is refused for their bytes.
        let waiting = clients.connections.loads.waiting;
        if waiting.large_bytes > 0
            && !clients.connections.has_room_for_large(group)
            && if_large(pending.request.size_bytes()) > 0
        {
            let busy = Reply::Error(ErrorKind::Busy, TOO_MANY_PENDING.to_owned());
            return clients.reply(group, ticket, busy);
        }

        let count = waiting.count + forwarding.sent.len();
        let bytes = waiting.small_bytes() + forwarding.sent.bytes() + clients.indeterminate.bytes();
        // An empty write frees memory, so the limits don't hold it up.
        let load = if ticket.source() == RequestSource::Settling { (0, 0) } else { (count, bytes) };
        if let Err((kind, reason)) = group.admit(&pending.request, load) {
            return clients.reply(group, ticket, Reply::Error(kind, reason));
        }

        // A blocking command would keep its reservation for as long as it waits.
        if pending.reservation != Reservation::NotNeeded && clients.waiters.has(ticket) {
            pending.reservation = Reservation::NotNeeded;
        }

        // The fast path notes which writes were ahead of the request, so it is made on arrival.
        if ticket.source() != RequestSource::Peer && !clients.waiters.has(ticket) {
            pending.fast_path = group.fast_path_for(now.time, &pending, forwarding.sent.last_id());
        }

        if clients.connections.has_waiting(ticket.connection) {
            self.give_up_useless_fast_path(&pending);
            return self.clients.connections.queue(pending, None);
        }
        self.dispatch_new(now, pending);
    }

    /// Lets the first waiting write of a connection take an entry, if the request that joins its
    /// queue needs one. They then share a commit. Otherwise that commit would begin only when the
    /// first write has its read index.
    fn give_up_useless_fast_path(&mut self, next: &PendingRequest) {
        let Some(connection) = self.clients.connections.get_mut(next.ticket.connection) else {
            return;
        };
        let has_fast_path = connection.first().is_some_and(|first| first.fast_path.is_some());
        if !has_fast_path || !matches!(connection.waits_for, Wait::ReadIndex | Wait::EarlierWrites)
        {
            return;
        }

        let follows_read =
            connection.last_waiting().is_some_and(|last| reads_of(&last.request).is_some());
        if self.group.will_need_entry(next, follows_read)
            && let Some(first) = connection.waiting_mut().next()
        {
            first.fast_path = None;
        }
    }

    /// Tries a request before which none of its connection waits.
    #[inline]
    fn dispatch_new(&mut self, now: Now, mut pending: PendingRequest) {
        // If the path has come back in this turn, the request must not overtake lost ones.
        let path = self.path();
        self.forwarding.inquire(&self.group, &mut self.clients, now.time, path);

        if pending.reservation != Reservation::NotNeeded
            && let Err(reason) = self.clients.connections.reserve(&self.group, &mut pending)
        {
            return self.clients.connections.queue(pending, Some(reason));
        }

        let deadline = pending.deadline;
        let (group, connections, view) = self.split_for(pending.ticket.connection, path);
        let older = match pending.fast_path {
            Some(_) => connections.loads.writes.before_new(&pending.request),
            None => Older::None,
        };

        match try_request(group, now, &mut pending, older, view) {
            Ok(()) => {}
            Err(NotTaken::Wait(reason)) => {
                pending.deadline = deadline;
                connections.queue(pending, Some(reason));
            }
            Err(NotTaken::Split) => {
                let id = pending.ticket.connection;
                connections.queue(pending, None);
                self.split_first(id);
                while self.dispatch_first(now, id, path) {}
            }
            Err(NotTaken::Forward) => self.forward(now.time, pending, path),
            Err(NotTaken::Answered(reply)) => {
                self.clients.reply(&self.group, pending.ticket, reply)
            }
        }
    }

    /// Tries the first waiting request of a connection. Returns whether it has left the queue. A
    /// bundle that is replaced by its writes counts as having left.
    fn dispatch_first(&mut self, now: Now, id: u64, path: Option<Path>) -> bool {
        let Some(connection) = self.clients.connections.get(id) else { return false };
        let Some(first) = connection.first() else { return false };
        let start = TimeoutStart::of(&self.group, connection, first);
        let older = connection.older_than_first(&self.clients.connections.loads);

        // The request may have been lost on its way, while a later one has taken effect.
        let is_overtaken = first.ticket.number <= connection.forwarded.last_inquired
            && connection.forwarded.is_overtaken(first);
        let is_unwanted = is_overtaken || self.clients.waiters.is_unblocked(first.ticket);

        if first.reservation != Reservation::NotNeeded
            && !self.clients.connections.reserve_for_first(&self.group, id)
        {
            return false;
        }

        let (group, connections, view) = self.split_for(id, path);
        let connection = connections.get_mut(id).expect("the connection has a request");
        let first = connection.waiting_mut().next().expect("the connection has this request");
        let PendingRequest { arrived_at, deadline, .. } = *first;
        // This restarts the timeout, so that the time behind earlier requests doesn't count.
        start.apply(group, now.time, first);
        let result = match is_unwanted {
            true => Err(NotTaken::Answered(no_leader())),
            false => try_request(group, now, first, older, view),
        };

        if let Err(NotTaken::Wait(_) | NotTaken::Split) = result {
            // The new timeout is only for a request that proceeds. One that stays has to fail at
            // once if an earlier one does.
            first.arrived_at = arrived_at;
            first.deadline = deadline;
        }

        let exit = match result {
            Err(NotTaken::Wait(reason)) => {
                connection.waits_for = reason;
                return false;
            }
            Err(NotTaken::Split) => {
                self.split_first(id);
                return true;
            }
            Err(NotTaken::Answered(_)) => Exit::Ended,
            Ok(()) | Err(NotTaken::Forward) => Exit::Proceeds,
        };
        let pending = connections.pop(id, exit);
        match result {
            Err(NotTaken::Forward) => self.forward(now.time, pending, path),
            Err(NotTaken::Answered(reply)) => {
                self.clients.reply(&self.group, pending.ticket, reply)
            }
            Ok(()) | Err(NotTaken::Wait(_) | NotTaken::Split) => {}
        }

        // A failure of this request has to refuse the next one before that is tried.
        self.clients.take_outputs(&mut self.group);
        true
    }

    /// Replaces the bundle at the front of a connection's queue with its writes.
    fn split_first(&mut self, id: u64) {
        let connections = &mut self.clients.connections;
        let bundle = connections.pop(id, Exit::Proceeds);
        connections.queue_split(self.bundles.split(bundle));
    }

    /// Sends a request to the leader.
    fn forward(&mut self, now: Time, pending: PendingRequest, path: Option<Path>) {
        let Self { group, clients, forwarding, .. } = self;
        let path = path.expect("a request is forwarded only to a known leader");
        // The connection's pending reads are forwarded ahead of the request, to keep the order.
        // Otherwise each write would have to wait until the reads before it are served here,
        // and a pipeline of alternating reads and writes would take a round trip per request.
        for pending in group.take_back_reads(pending.ticket).into_iter().chain([pending]) {
            group.note_forwarded(now, &pending);
            forwarding.send(group, clients, now, path, pending);
        }
    }

    /// Sends the reads that wait here to the leader, if it is reached only by way of a relay, or if
    /// this node is paced. They wait for a read index or an entry, which may not come in time.
    pub(in crate::replica::router) fn relay_reads(&mut self, now: Time) {
        let path = if self.group.is_paced_follower() {
            self.path()
        } else {
            self.pathfinder.relayed_path(self.group.raft())
        };
        let Some(path) = path else { return };

        let Self { group, clients, forwarding, .. } = self;
        for pending in group.take_back_all_reads() {
            group.note_forwarded(now, &pending);
            forwarding.send(group, clients, now, path, pending);
        }
    }

    /// Tries the waiting requests of all connections. Returns whether any has proceeded.
    pub(in crate::replica::router) fn dispatch_waiting(&mut self, now: Now) -> bool {
        let path = self.path();
        // Requests that an earlier leader hasn't executed return to their queues first.
        self.forwarding.settle(&self.group, &mut self.clients, path.map(|path| path.term));
        self.forwarding.inquire(&self.group, &mut self.clients, now.time, path);

        let is_any_waiting = self.clients.connections.loads.waiting.count > 0;
        let is_stopped = self.are_queues_stopped();
        // Without a leader, only a stale read can proceed, and it waits for nothing but memory.
        let may_any_proceed = path.is_some() || self.clients.connections.bursts.is_reply_waiting();
        // The first write that waits for memory is found again in each pass.
        if !is_any_waiting || !is_stopped {
            self.group.begin_retries();
            self.clients.connections.bursts.begin_retries();
        }
        if !is_any_waiting || !may_any_proceed || is_stopped {
            return false;
        }

        let mut served = BTreeSet::new();
        for place in 0..self.clients.connections.waiting().len() {
            let id = self.clients.connections.waiting()[place];
            if self.dispatch_connection(now, id, path) {
                served.insert(id);
            }
        }
        self.clients.connections.move_back(&served);

        // These attempts have kept their places during the pass, so that no younger one got ahead.
        let outdated = std::mem::take(&mut self.clients.waiter_order.outdated);
        for &ticket in &outdated {
            let is_attempt = |pending: &PendingRequest| pending.ticket == ticket;
            let taken = self.clients.connections.take_of(ticket.connection, is_attempt);
            if !taken.is_empty() {
                self.clients.reply(&self.group, ticket, no_leader());
            }
        }
        !served.is_empty() || !outdated.is_empty()
    }

    /// Whether no waiting request can proceed before the end of a hold, the next leader or the next
    /// turn.
    fn are_queues_stopped(&self) -> bool {
        self.hold.is_some() || self.group.raft().is_transferring() || self.group.is_turn_full()
    }

    /// Dispatches the waiting requests of a connection, until one of them has to wait on. Returns
    /// whether any has left the queue.
    fn dispatch_connection(&mut self, now: Now, id: u64, path: Option<Path>) -> bool {
        let Some(connection) = self.clients.connections.get_mut(id) else { return false };
        // The leader may refuse a forwarded request, which is then queued again. Until it has
        // answered, later requests of that connection wait. Requests that are forwarded now
        // don't count, because they reach the leader in order.
        if connection.forwarded.count > 0 {
            connection.waits_for = Wait::OwnForwards;
            return false;
        }
        if path.is_none() && connection.waits_for != Wait::LargeReply {
            return false;
        }
        // A turn runs few scripts. Trying all the others would take longer than running those.
        if connection.waits_for == Wait::Script
            && connection.first().is_some_and(|first| self.group.waits_for_scripts(first))
        {
            return false;
        }

        // Admission costs as much as the request itself, and many turns can pass during a round.
        if connection.waits_for == Wait::ReadIndex
            && connection.first().is_some_and(|first| self.group.waits_for_round(now.time, first))
        {
            return false;
        }

        let mut has_moved = false;
        while self.dispatch_first(now, id, path) {
            has_moved = true;
        }
        has_moved
    }

    /// Tries the waiting writes of a connection now. Those that wait to do without an entry are
    /// appended to the log. This precedes a change of subscriptions, which passes the queue.
    pub(in crate::replica::router) fn flush_waiting_writes(&mut self, now: Now, id: u64) {
        let Clients { connections, waiters, .. } = &mut self.clients;
        let Some(connection) = connections.get_mut(id) else { return };
        let mut has_write = false;
        for pending in connection.waiting_mut() {
            pending.fast_path = None;
            // The attempt of a waiter could pop an element for a client that has hung up.
            has_write |= is_logged_write(&pending.request) && !waiters.has(pending.ticket);
        }

        let path = self.path();
        if has_write && path.is_some() && !self.are_queues_stopped() {
            self.forwarding.inquire(&self.group, &mut self.clients, now.time, path);
            self.dispatch_connection(now, id, path);
        }
    }

    /// Sends the empty writes that settle unknown outcomes, if requests wait for that. Returns whether
    /// there were any.
    pub(in crate::replica::router) fn send_empty_writes(&mut self, now: Now) -> bool {
        let Some(Path { term, .. }) = self.path() else { return false };
        let writes = self.clients.indeterminate.take_empty_writes(now.time, term);
        let has_writes = !writes.is_empty();
        for (ticket, request) in writes {
            self.accept_new(now, ticket, request, AuthContext::OF_NODE);
        }
        has_writes
    }
}
