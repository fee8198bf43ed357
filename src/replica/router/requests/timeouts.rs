//! How long a request may wait in the queue of its connection.
//!
//! The time behind earlier requests of the same connection doesn't count, because their client has
//! to wait for those anyway. So a timeout begins again whenever such a request ends, and it doesn't
//! run while one is in flight. If one fails, the writes behind it fail too, and the reads
//! have only the time that was left to them.
//!
//! A busy leader gives up when three quarters of the time are over. The last quarter has two uses.
//! The BUSY for a forwarded request reaches the follower before that node's own deadline, at which
//! it could only say that the outcome is unknown. And a write that enters the log at the last moment
//! still has time to be committed.
//!
//! The forwarded attempt of a blocking command gets far less time. The leader can't see whether its
//! client hangs up, and would pop an element that reaches no client. The client's own node sees that,
//! and repeats the attempt only while the client is there.

use std::time::Duration;

use super::connection::RouterConnection;
use super::connections::Connections;
use super::queued_writes::Exit;
use super::replies::Clients;
use crate::acl::Calls;
use crate::raft::Time;
use crate::replica::group::requests::deadlines::leader_busy;
use crate::replica::group::requests::pending::{PendingRequest, Wait};
use crate::replica::group::{Group, RequestOutcome, RequestSource};
use crate::request::{ErrorKind, Reply};

/// The longest wait of a forwarded attempt.
const ATTEMPT_WAIT: Duration = Duration::from_millis(50);

const UNKNOWN_WRITE: &str = "a write of this key may still take effect, not applied: retry later";

/// The time at which a leader gives up on a request that has waited for it since `since`.
pub fn gives_up_at(since: Time, deadline: Time) -> Time {
    since + deadline.since(since) * 3 / 4
}

/// The beginning of the timeout of a request, as far as the rest of its connection has moved that.
#[derive(Debug, Clone, Copy)]
pub enum TimeoutStart {
    /// The request keeps the deadline with which it has arrived.
    Fixed,
    /// The timeout runs, from this time on unless the request has arrived later.
    At(Time),
    /// It doesn't run yet, because an earlier request of the connection is in flight.
    BehindOwn,
}

impl TimeoutStart {
    /// The beginning for a request of this connection.
    pub fn of(group: &Group, connection: &RouterConnection, pending: &PendingRequest) -> Self {
        let ticket = pending.ticket;
        let is_of_peer = ticket.source() == RequestSource::Peer;

        // The requests that a node makes itself share a connection, but not a purpose.
        if pending.auth.calls == Calls::Exempt {
            return Self::Fixed;
        }

        // The connection of another node has no window here, but the group knows its last write.
        let is_behind_own = if is_of_peer {
            group.has_pending_write(ticket.connection) && !connection.is_fenced(ticket.number)
        } else {
            connection.is_behind_own(ticket.number)
        };
        if is_behind_own { Self::BehindOwn } else { Self::At(connection.progress_at) }
    }

    /// Sets the deadline with which a request proceeds now.
    pub fn apply(self, group: &Group, now: Time, pending: &mut PendingRequest) {
        let at = match self {
            Self::Fixed => return,
            Self::At(at) => at,
            Self::BehindOwn => now,
        };
        pending.restart_timeout(at, timeout_of(group, pending));
    }
}

/// The length of a request's timeout. Another node has said how long it still waits.
fn timeout_of(group: &Group, pending: &PendingRequest) -> Duration {
    match pending.ticket.source() {
        RequestSource::Peer => pending.deadline.since(pending.arrived_at),
        _ => group.config().request_timeout,
    }
}

/// Ends the requests that have waited too long in their queues.
#[derive(Debug, Default)]
pub struct Timeouts {
    /// The time since which this node leads and may serve. The time before it doesn't count for
    /// BUSY, so that a request that has waited through an election still gets its chance.
    leads_since: Option<Time>,
}

impl Timeouts {
    /// Ends the requests that are late. `is_held` says that the node serves no request yet.
    pub fn expire(&mut self, group: &Group, clients: &mut Clients, now: Time, is_held: bool) {
        let leads = group.raft().leader() == Some(group.raft().id()) && !is_held;
        self.leads_since = leads.then(|| self.leads_since.unwrap_or(now));
        if clients.connections.waiting().is_empty() {
            return;
        }

        let serves_since = self.serves_since(group, now);
        // A reply adds no connection to the list, so its positions stay valid.
        for place in 0..clients.connections.waiting().len() {
            let id = clients.connections.waiting()[place];
            while let Some(connection) = clients.connections.get(id)
                && end_of_first(group, connection, serves_since).is_some_and(|end| end <= now)
            {
                let reason = connection.waits_for;
                let ticket = clients.connections.pop(id, Exit::Ended).ticket;
                log::debug!("{ticket:?} has timed out while it waited for {reason:?}");
                clients.tell(ticket, outcome_of_late(group, now, reason), group.applied());
            }
        }
    }

    /// The earliest time at which a waiting request ends, or has to be tried again.
    pub fn wake_at(&self, group: &Group, connections: &Connections, now: Time) -> Option<Time> {
        if connections.waiting().is_empty() {
            return None;
        }

        let serves_since = self.serves_since(group, now);
        let waiting = connections.waiting().iter().filter_map(|&id| connections.get(id));
        let times = waiting.flat_map(|connection| {
            let retry_at = connection.first().map(|first| match &first.fast_path {
                Some(fast_path) => fast_path.until.max(first.not_before),
                None => first.not_before,
            });
            [end_of_first(group, connection, serves_since), retry_at.filter(|&at| at > now)]
        });
        times.flatten().chain(connections.bursts.wake_at(now)).min()
    }

    /// The time since which this node leads, if a majority also responds to it.
    fn serves_since(&self, group: &Group, now: Time) -> Option<Time> {
        self.leads_since.filter(|_| group.leads_with_majority(now))
    }
}

/// The time at which the first request of a connection fails; `None` if no timeout runs.
fn end_of_first(
    group: &Group,
    connection: &RouterConnection,
    serves_since: Option<Time>,
) -> Option<Time> {
    let first = connection.first()?;
    let (start, deadline) = match TimeoutStart::of(group, connection, first) {
        TimeoutStart::Fixed => (first.arrived_at, first.deadline),
        TimeoutStart::At(start) => (start, first.deadline.max(start + timeout_of(group, first))),
        TimeoutStart::BehindOwn => return None,
    };

    // Only a leader that serves gives up before the deadline.
    let Some(serves_since) = serves_since else { return Some(deadline) };
    let since = first.arrived_at.max(start).max(serves_since);
    let end = gives_up_at(since, deadline).min(deadline);
    Some(if is_repeated_by_sender(group, first) { end.min(since + ATTEMPT_WAIT) } else { end })
}

/// The outcome of a request that has waited too long for this reason.
fn outcome_of_late(group: &Group, now: Time, reason: Wait) -> RequestOutcome {
    if !group.leads_with_majority(now) {
        return RequestOutcome::Overtaken;
    }
    RequestOutcome::Reply(match reason {
        Wait::UnknownWrite => Reply::Error(ErrorKind::Busy, UNKNOWN_WRITE.to_owned()),
        _ => leader_busy(),
    })
}

/// Whether a request is a forwarded attempt that hasn't begun, and that its node repeats after a
/// BUSY.
fn is_repeated_by_sender(group: &Group, pending: &PendingRequest) -> bool {
    pending.ticket.source() == RequestSource::Peer
        && pending.auth.blocking_call(&pending.request).is_some()
        && !group.is_running(pending.ticket)
}
