//! The one deadline of a connection, which is the deadline of its oldest request.
//!
//! It counts from that request's arrival, or from the last success of the connection. So the time behind
//! earlier requests doesn't count, because their client has to wait for those anyway. After a failure,
//! the next request has only the time that was left to it. And no write can time out while an earlier
//! read still waits, which would then see it.
//!
//! | the oldest request | ends |
//! |---|---|
//! | waits at a leader that serves, or for memory | at three quarters of the timeout |
//! | is a forwarded read at the leader | likewise |
//! | is the forwarded attempt of a blocking command, and waits | after 50 ms |
//! | waits for its client, blocks, is a task, or runs on the worker | not here |
//! | is a committed write | only with its result |
//! | is a blocking pop in flight, whose client still waits | ten seconds after the timeout |
//! | any other | at the timeout |
//!
//! The last quarter has two uses. The BUSY for a forwarded request reaches the follower before that
//! node's own deadline, at which it could only say that the outcome is unknown. And a write that enters
//! the log at the last moment still has time to be committed.
//!
//! The leader can't see whether the client of an attempt hangs up, and would pop an element that reaches
//! no client. The client's own node sees that, and repeats the attempt only while the client is there.

use std::time::Duration;

use super::connection::RouterConnection;
use super::connections::Connections;
use super::slot::{Executor, Slot, State};
use super::timers::gives_up_at;
use crate::acl::Calls;
use crate::raft::Time;
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::group::{Group, RequestSource, Ticket};

/// The longest wait of a forwarded attempt.
const ATTEMPT_WAIT: Duration = Duration::from_millis(50);

/// The length of a request's timeout. Another node has said how long it still waits.
fn timeout_of(group: &Group, pending: &PendingRequest) -> Duration {
    match pending.ticket.source() {
        RequestSource::Peer => pending.deadline.since(pending.arrived_at),
        _ => group.config().request_timeout,
    }
}

/// Whether a request keeps the deadline with which it has arrived. The requests that a node makes itself
/// share a connection, but not a purpose.
fn has_fixed_deadline(pending: &PendingRequest) -> bool {
    pending.auth.calls == Calls::Exempt
}

/// Sets the deadline with which a request proceeds, as a leader or a task is told it. `start` is the
/// beginning of its timeout.
pub fn restart_timeout(group: &Group, pending: &mut PendingRequest, start: Time) {
    if !has_fixed_deadline(pending) {
        pending.restart_timeout(start, timeout_of(group, pending));
    }
}

/// The request that sets the deadline of its connection.
pub fn timed_slot(connection: &RouterConnection) -> Option<&Slot> {
    let is_passed = |slot: &&Slot| {
        matches!(slot.state(), State::Executed(Executor::Task)) && has_fixed_deadline(&slot.pending)
    };
    connection.slots().iter().find(|slot| !is_passed(slot))
}

/// What the deadlines depend on besides their connections.
#[derive(Debug, Default)]
pub struct Timeouts {
    /// The time since which this node leads and may serve. The time before it doesn't count for
    /// BUSY, so that a request that has waited through an election still gets its chance.
    leads_since: Option<Time>,
    /// That time, if a majority has also responded to this node as of the last turn.
    serves_since: Option<Time>,
}

impl Timeouts {
    /// Notes whether this node leads in this turn. One that `is_held` serves nothing.
    pub fn note_role(&mut self, group: &Group, now: Time, is_held: bool) {
        let leads = group.raft().leader() == Some(group.raft().id()) && !is_held;
        self.leads_since = leads.then(|| self.leads_since.unwrap_or(now));
        self.serves_since = self.leads_since.filter(|_| group.leads_with_majority(now));
    }

    /// The request that is the next of a connection to time out, and the time of that.
    pub fn deadline_of(
        &self,
        group: &Group,
        connections: &Connections,
        connection: &RouterConnection,
    ) -> Option<(Ticket, Time)> {
        let slot = timed_slot(connection)?;
        let pending = &slot.pending;
        let mut since = pending.arrived_at;
        let mut deadline = pending.deadline;
        if !has_fixed_deadline(pending) {
            let start = connections.timeout_start(connection);
            since = since.max(start);
            deadline = deadline.max(start + timeout_of(group, pending));
        }

        let is_of_peer = pending.ticket.source() == RequestSource::Peer;
        let end = match slot.state() {
            State::Waiting if connection.parked.is_some() => gives_up_at(since, deadline),
            // A change of subscriptions never fails here, and proceeds as soon as it is the oldest.
            State::Waiting if connection.begun_count() == 0 || slot.is_change => return None,
            State::Waiting => self.end_of_wait(group, pending, since, deadline),
            State::Reading(_) if is_of_peer => gives_up_at(since, deadline),
            State::Reading(_) | State::Appended { .. } | State::Forwarded { .. } => deadline,
            State::Executed(Executor::Query) => deadline,
            State::Executed(_) => return None,
        };
        Some((pending.ticket, end))
    }

    /// The time at which a begun request fails that still waits.
    fn end_of_wait(
        &self,
        group: &Group,
        pending: &PendingRequest,
        since: Time,
        deadline: Time,
    ) -> Time {
        // Only a leader that serves gives up before the deadline.
        let Some(serves_since) = self.serves_since else { return deadline };

        let since = since.max(serves_since);
        let end = gives_up_at(since, deadline).min(deadline);
        if is_repeated_by_sender(group, pending) { end.min(since + ATTEMPT_WAIT) } else { end }
    }

    /// The earliest time at which a request ends, or has to be tried again.
    pub fn wake_at(&self, group: &Group, connections: &Connections, now: Time) -> Option<Time> {
        let waiting = connections.waiting().iter().filter_map(|&id| connections.get(id));
        let times = waiting.flat_map(|connection| {
            let retry_at = connection.first().map(|first| match &first.pending.fast_path {
                Some(fast_path) => fast_path.until.max(first.pending.not_before),
                None => first.pending.not_before,
            });
            let end = self.deadline_of(group, connections, connection).map(|(_, at)| at);
            [end, retry_at]
        });

        let of_waiting = times.flatten().filter(|&at| at > now);
        of_waiting.chain(connections.timers.first().map(|(at, _)| at)).min()
    }
}

/// Whether a request is a forwarded attempt that hasn't begun, and that its node repeats after a
/// BUSY.
fn is_repeated_by_sender(group: &Group, pending: &PendingRequest) -> bool {
    pending.ticket.source() == RequestSource::Peer
        && pending.auth.blocking_call(&pending.request).is_some()
        && !group.is_running(pending.ticket)
}
