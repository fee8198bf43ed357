//! Ends the requests whose [deadline](super::timeouts) has passed, each with the error that is true for it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::connection::RouterConnection;
use super::slot::{Executor, Slot, State};
use super::timeouts::timed_slot;
use crate::raft::Time;
use crate::replica::group::requests::deadlines::leader_busy;
use crate::replica::group::requests::pending::{Wait, is_logged_write, too_many_pending};
use crate::replica::group::{RequestOutcome, Ticket};
use crate::replica::router::router::Router;
use crate::request::{ErrorKind, Reply};

const UNKNOWN_WRITE: &str = "a write of this key may still take effect, not applied: retry later";
const LONG_READS: &str = "too many long reads are waiting: retry later";

/// A blocking pop in flight waits this much longer for its outcome, because UNKNOWN would lose its
/// element. Without a limit, its client would stay at a leader that is cut off.
const POP_GRACE: Duration = Duration::from_secs(10);

impl Router {
    /// Ends the requests that are late.
    pub(in crate::replica::router) fn expire_requests(&mut self, now: Time) {
        self.timeouts.note_role(&self.group, now, self.hold.is_some());

        // The end of a waiting request depends on this node's role, so no timer can tell it. A reply
        // removes no connection from the list, so its positions stay valid.
        let mut committed_forwards = None;
        for place in 0..self.clients.connections.waiting().len() {
            let id = self.clients.connections.waiting()[place];
            let oldest = self.clients.connections.get(id).and_then(timed_slot);
            if oldest.is_some_and(Slot::is_waiting) {
                self.expire_connection(now, id, &mut committed_forwards);
            }
        }

        while let Some((at, id)) = self.clients.connections.timers.first()
            && at <= now
        {
            let next_look_at = self.expire_connection(now, id, &mut committed_forwards);
            let connections = &mut self.clients.connections;
            let connection = connections.table.get_mut(&id).expect("a timer has a connection");
            connections.timers.stop(id, connection);
            match next_look_at {
                Some(at) => connections.timers.look_by(id, connection, at),
                None => connections.tidy_idle(id),
            }
        }
    }

    /// Ends the late requests of a connection, the oldest first. Returns the time of the next look.
    fn expire_connection(
        &mut self,
        now: Time,
        id: u64,
        committed_forwards: &mut Option<BTreeSet<u64>>,
    ) -> Option<Time> {
        // A request without a deadline may get one, as when a snapshot hides its committed entry.
        let soon = now + self.group.config().request_timeout / 4;
        loop {
            let connections = &self.clients.connections;
            let connection = connections.get(id)?;
            let Some((ticket, deadline)) =
                self.timeouts.deadline_of(&self.group, connections, connection)
            else {
                let is_at_rest = connection.begun_count() <= usize::from(is_blocked(connection));
                let needs_record = connection.is_listed && !connection.is_busy();
                return (!is_at_rest || needs_record).then_some(soon);
            };

            if deadline > now {
                return Some(deadline);
            }
            // Its client may hang up before the grace has ended.
            if now < deadline + POP_GRACE && self.is_awaited_pop(ticket) {
                return Some(soon.min(deadline + POP_GRACE));
            }
            if !self.end_late(now, ticket, committed_forwards) {
                return Some(soon);
            }
        }
    }

    /// Whether a request is a blocking pop in flight whose client still waits.
    fn is_awaited_pop(&self, ticket: Ticket) -> bool {
        let slot = self.clients.connections.slot(ticket).expect("it is late");
        let may_pop = match slot.state() {
            State::Appended { .. } => true,
            State::Forwarded { .. } => is_logged_write(&slot.pending.request),
            State::Waiting | State::Reading(_) | State::Executed(_) => false,
        };
        may_pop && self.clients.waiters.awaits_element(ticket)
    }

    /// Ends a request whose deadline has passed. Returns false if it waits for its result instead.
    fn end_late(
        &mut self,
        now: Time,
        ticket: Ticket,
        committed_forwards: &mut Option<BTreeSet<u64>>,
    ) -> bool {
        let Self { group, clients, forwarding, .. } = self;
        let connection = clients.connections.get(ticket.connection).expect("it has a late request");
        let slot = clients.connections.slot(ticket).expect("it is late");
        let has_majority = group.leads_with_majority(now);

        let error = match *slot.state() {
            State::Waiting if connection.parked.is_some() => {
                (clients.connections.leader_at == now).then(too_many_pending)
            }
            State::Waiting => {
                log::debug!(
                    "{ticket:?} has timed out while it waited for {:?}",
                    connection.waits_for
                );
                has_majority.then(|| busy_for(connection.waits_for))
            }
            State::Reading(_) => {
                group.lack_of_room_for_ticks(now).or_else(|| has_majority.then(leader_busy))
            }
            State::Appended { entry, .. } if group.is_committed(entry) => return false,
            State::Appended { entry, .. } => {
                group.forget_write(entry);
                clients.abandon(group, ticket);
                return true;
            }
            // Applying a committed entry will give its reply, unless this node has stopped serving.
            State::Forwarded { id, .. } => {
                let committed =
                    committed_forwards.get_or_insert_with(|| group.committed_forwards().collect());
                if committed.contains(&id) && group.serves() && forwarding.is_traced(id) {
                    return false;
                }
                forwarding.end_late(group, clients, id);
                return true;
            }
            State::Executed(_) if !group.drop_query(ticket) => return false,
            State::Executed(_) => Some(Reply::Error(ErrorKind::Busy, LONG_READS.to_owned())),
        };

        let outcome = error.map_or(RequestOutcome::Overtaken, RequestOutcome::Reply);
        clients.tell(ticket, outcome, group.applied());
        true
    }
}

/// Whether the oldest request of a connection is a blocking command between two attempts.
fn is_blocked(connection: &RouterConnection) -> bool {
    let oldest = connection.slots().front();
    oldest.is_some_and(|slot| matches!(slot.state(), State::Executed(Executor::Waiters)))
}

/// The error of a leader for a request that has waited too long for this reason.
fn busy_for(reason: Wait) -> Reply {
    match reason {
        Wait::UnknownWrite => Reply::Error(ErrorKind::Busy, UNKNOWN_WRITE.to_owned()),
        _ => leader_busy(),
    }
}
