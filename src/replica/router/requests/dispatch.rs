//! Dispatches each request: to the group or to the leader, unless it has to wait.
//!
//! A request is tried when it arrives. If it has to wait, it is tried again in each turn, and the
//! later requests of its connection wait behind it. [`try_request`] decides in both cases.

use std::collections::BTreeSet;

use super::arrival::follows_write;
use super::connection::RouterConnection;
use super::connections::Connections;
use super::hold::{self, Hold};
use super::reads::begin_read;
use super::slot::{Executor, Slot, State};
use super::stages::try_request;
use super::timeouts::restart_timeout;
use crate::acl::AuthContext;
use crate::raft::Time;
use crate::replica::group::config::USUAL_PENDING_BYTES;
use crate::replica::group::requests::pending::{
    Appended, NotTaken, PendingRequest, Taken, Wait, no_leader, reads_of, too_many_pending,
};
use crate::replica::group::{Group, Now, RequestSource, Ticket};
use crate::replica::router::forwarding::relay::Path;
use crate::replica::router::router::Router;
use crate::request::{Consistency, Reply, Request};

/// Lets the first waiting write of a connection take an entry, if the request that joins its queue at
/// this position needs one. They then share a commit. Otherwise that commit would begin only when the
/// first write has its read index.
fn give_up_useless_fast_path(group: &Group, connection: &mut RouterConnection, place: usize) {
    let Some(first) = connection.first_waiting().filter(|&first| first < place) else { return };
    let slots = connection.slots();
    let waits_for_it = matches!(connection.waits_for, Wait::ReadIndex | Wait::EarlierWrites);
    if slots[first].pending.fast_path.is_none() || !waits_for_it {
        return;
    }

    let follows_read = reads_of(&slots[place - 1].pending.request).is_some();
    if group.will_need_entry(&slots[place].pending, follows_read) {
        connection.slot_mut(first).pending.fast_path = None;
    }
}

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
        let pending = PendingRequest::arriving(ticket, request, auth, now.time, timeout);
        self.clients.connections.add(pending);
        self.accept(now, ticket);
    }

    /// Checks a request that has its slot. Then dispatches it, or lets it wait behind earlier ones of its
    /// connection.
    #[inline]
    pub(in crate::replica::router) fn accept(&mut self, now: Now, ticket: Ticket) {
        let is_too_much = match ticket.source() {
            // Clients wait for memory. But no account has the keys of writes that ended UNKNOWN.
            RequestSource::Client => self.clients.indeterminate.bytes() >= USUAL_PENDING_BYTES,
            // An empty write frees memory, so the limits don't hold it up.
            RequestSource::Settling => false,
            _ => self.holds_too_much_of_others(ticket),
        };

        let Self { group, clients, forwarding, .. } = self;
        let mut found = clients.connections.find(ticket).expect("the request has a slot");
        let pending = &mut found.slot().pending;
        match self.hold {
            None => {}
            Some(Hold::WaitUntil(end)) => {
                pending.restart_timeout(end, group.config().request_timeout)
            }
            Some(Hold::Refuse) => return clients.reply(group, ticket, hold::refusal()),
        }
        // Each command of a bundle was checked before it joined.
        let is_checked = self.bundles.has(pending);
        if let Err((kind, reason)) = group.admit(&pending.request, is_checked) {
            return clients.reply(group, ticket, Reply::Error(kind, reason));
        }
        if is_too_much {
            return clients.reply(group, ticket, too_many_pending());
        }

        // The fast path notes which writes were ahead of the request, so it is made on arrival.
        let may_skip_log = match ticket.source() {
            RequestSource::Peer => group.reads_on_full_disks(now.time, pending),
            _ => !clients.waiters.has(ticket),
        };
        if may_skip_log {
            pending.fast_path = group.fast_path_for(now.time, pending, forwarding.sent.last_id());
        }

        if found.connection.waiting_count() > 1 {
            give_up_useless_fast_path(group, found.connection, found.place);
            return clients.connections.let_wait(ticket, None);
        }

        // If the path has come back in this turn, the request must not overtake lost ones.
        let path = self.path();
        self.forwarding.inquire(&self.group, &mut self.clients, now.time, path);
        // A bundle may be replaced by its writes.
        let id = ticket.connection;
        while self.dispatch_first(now, id, path) && self.clients.connections.has_waiting(id) {}
    }

    /// Whether this node refuses this request, which has come from no front end of its own. The senders
    /// keep to a share, but that may be the share of a larger machine, and one request may exceed it.
    pub(super) fn holds_too_much_of_others(&self, ticket: Ticket) -> bool {
        let connections = &self.clients.connections;
        let all_bytes = connections.loads.foreign_bytes + self.clients.indeterminate.bytes();
        let most_bytes = connections.totals.buffers.budget_bytes.max(2 * USUAL_PENDING_BYTES);
        let own_bytes = || connections.slot(ticket).map_or(0, |slot| slot.foreign_bytes);

        connections.loads.foreign > self.group.config().max_pending_requests
            || (all_bytes >= most_bytes && all_bytes - own_bytes() >= most_bytes)
    }

    /// Tries the first waiting request of a connection. Returns whether it has stopped waiting. A
    /// bundle that is replaced by its writes counts as that.
    #[inline]
    fn dispatch_first(&mut self, now: Now, id: u64, path: Option<Path>) -> bool {
        let (group, connections, mut view) = self.split_for(path);
        let Some(connection) = connections.table.get_mut(&id) else { return false };
        let Some(place) = connection.first_waiting() else { return false };
        let slot = &connection.slots()[place];
        let PendingRequest { ticket, arrived_at, deadline, .. } = slot.pending;

        if slot.is_change {
            let can_proceed = !follows_write(connection, place);
            if can_proceed {
                self.change_subscriptions(now, ticket);
            }
            return can_proceed;
        }

        // The request may have been lost on its way, while a later one has taken effect.
        let forwarded = connection.forwarded;
        let is_overtaken =
            ticket.number <= forwarded.last_inquired && forwarded.is_overtaken(ticket);
        let is_unwanted = slot.is_listed() && (is_overtaken || view.waiters.is_unblocked(ticket));
        let position = view.position(group, connection, place, &connections.loads);

        // This restarts the timeout, so that the time behind earlier requests doesn't count.
        let start = if place == 0 { connection.progress_at } else { now.time };
        let is_subscribing = connection.is_subscribing_before(place);
        let pending = &mut connection.slot_mut(place).pending;
        if start > arrived_at {
            restart_timeout(group, pending, start);
        }
        let result = match (is_unwanted, is_subscribing) {
            (true, _) => Err(NotTaken::Answered(no_leader())),
            (false, true) => Err(Wait::OwnSubscriptions.into()),
            (false, false) => try_request(group, now, pending, &position, &mut view),
        };

        if let Err(NotTaken::Wait(_) | NotTaken::Split) = result {
            // The new timeout is only for a request that proceeds. One that stays has to fail at
            // once if an earlier one does.
            pending.arrived_at = arrived_at;
            pending.deadline = deadline;
        }

        match result {
            Ok(Taken::Read) => {
                let reading = begin_read(group, connection, place);
                connection.set_state(&mut connections.loads, place, reading);
                if connection.counts().reading == 1 {
                    connections.read_lists.wake(id, connection);
                }
            }
            Ok(Taken::Appended(Appended { entry, command, is_removal })) => {
                connection.set_state(
                    &mut connections.loads,
                    place,
                    State::Appended { entry, command },
                );
                connection.last_write = entry;
                connection.last_appended = entry;
                if is_removal {
                    connection.last_removal = entry;
                }
            }
            Ok(Taken::Task) => {
                connection.set_state(
                    &mut connections.loads,
                    place,
                    State::Executed(Executor::Task),
                );
            }
            Err(NotTaken::Wait(reason)) => {
                connections.let_wait(ticket, Some(reason));
                return false;
            }
            Err(NotTaken::Split) => {
                self.clients.connections.split(ticket, |bundle| self.bundles.split(bundle));
            }
            Err(NotTaken::Forward) => {
                let path = path.expect("a request is forwarded only to a known leader");
                // The connection's reads are forwarded ahead of the request, to keep the order.
                // Otherwise each write would have to wait until the reads before it are served here,
                // and a pipeline of alternating reads and writes would take a round trip per request.
                if connection.counts().reading > 0 {
                    self.forward_reads(now.time, id, path);
                }
                self.forwarding.send(&mut self.group, &mut self.clients, now.time, path, ticket);
            }
            Err(NotTaken::Answered(reply)) => self.clients.reply(&self.group, ticket, reply),
        }

        // A failure of this request has to refuse the next one before that is tried.
        self.clients.take_outputs(&mut self.group);
        true
    }

    /// Sends the reads of a connection that wait at this node to the leader.
    fn forward_reads(&mut self, now: Time, id: u64, path: Path) {
        let Self { group, clients, forwarding, .. } = self;
        for ticket in clients.connections.tickets_of(id, |slot| slot.read().is_some()) {
            let mut found = clients.connections.find(ticket).expect("it was just found");
            if let Request::Run { consistency, .. } = &mut found.slot().pending.request {
                *consistency = Consistency::Linearizable;
            }
            forwarding.send(group, clients, now, path, ticket);
        }
        clients.connections.wake_reads(id);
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

        for id in self.clients.connections.read_lists.connections() {
            // A former leader can still have a write that was sent after the reads.
            let connection = self.clients.connections.get(id);
            let has_no_write = connection.is_some_and(|queue| queue.pending_write().is_none());
            if has_no_write && RequestSource::of(id).is_own_client() {
                self.forward_reads(now, id, path);
            }
        }
    }

    /// Tries the waiting requests of all connections. Returns whether any has proceeded.
    pub(in crate::replica::router) fn dispatch_waiting(&mut self, now: Now) -> bool {
        let path = self.path();
        // Requests that an earlier leader hasn't executed wait again first.
        self.forwarding.settle(&self.group, &mut self.clients, path.map(|path| path.term));
        self.forwarding.inquire(&self.group, &mut self.clients, now.time, path);
        self.clients.connections.has_freed_waiting = false;

        let is_any_waiting = self.clients.connections.loads.waiting > 0;
        let is_stopped = self.are_queues_stopped();
        // The first write that waits for memory is found again in each pass.
        if !is_any_waiting || !is_stopped {
            self.group.begin_retries();
        }
        if !is_any_waiting {
            return false;
        }

        let has_stand_in = self.sentinel.directory.cluster_stand_in.is_some();
        let mut served = BTreeSet::new();
        for place in 0..self.clients.connections.waiting().len() {
            let id = self.clients.connections.waiting()[place];
            // A stale read needs no leader, but may have had to follow a change of subscriptions.
            let follows_change =
                |queue: &RouterConnection| queue.waits_for == Wait::OwnSubscriptions;
            let is_redirected = has_stand_in && self.clients.cluster_clients.has(id);
            let has_no_way = path.is_none()
                && !is_redirected
                && !self.clients.connections.get(id).is_some_and(follows_change);
            let has_moved = match is_stopped || has_no_way {
                true => self.dispatch_changes(now, id),
                false => self.dispatch_connection(now, id, path),
            };
            if has_moved {
                served.insert(id);
            }
        }
        self.clients.connections.move_back(&served);

        // These attempts have kept their places during the pass, so that no younger one got ahead.
        let outdated = std::mem::take(&mut self.clients.waiter_order.outdated);
        for &ticket in &outdated {
            if self.clients.connections.slot(ticket).is_some_and(Slot::is_waiting) {
                self.clients.reply(&self.group, ticket, no_leader());
            }
        }
        !served.is_empty() || !outdated.is_empty()
    }

    /// Dispatches the changes of subscriptions that are next in a connection. They need no leader.
    fn dispatch_changes(&mut self, now: Now, id: u64) -> bool {
        let is_change_next = |connections: &Connections| {
            let first = connections.get(id).and_then(RouterConnection::first);
            first.is_some_and(|slot| slot.is_change)
        };

        let mut has_moved = false;
        while is_change_next(&self.clients.connections) && self.dispatch_first(now, id, None) {
            has_moved = true;
        }
        has_moved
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
            return self.dispatch_changes(now, id);
        }
        // A turn runs few scripts. Trying all the others would take longer than running those.
        if connection.waits_for == Wait::Script
            && connection.first().is_some_and(|first| self.group.waits_for_scripts(&first.pending))
        {
            return false;
        }

        // Admission costs as much as the request itself, and many turns can pass during a round.
        if connection.waits_for == Wait::ReadIndex
            && connection
                .first()
                .is_some_and(|first| self.group.waits_for_round(now.time, &first.pending))
        {
            return false;
        }

        let mut has_moved = false;
        while self.dispatch_first(now, id, path) {
            has_moved = true;
        }
        has_moved
    }

    /// Sends the empty writes that settle unknown outcomes. Returns whether there were any.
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
