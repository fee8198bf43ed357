//! The times at which the [deadlines](super::timeouts) of connections are looked at.

use std::collections::BTreeSet;

use super::connection::RouterConnection;
use crate::raft::Time;
use crate::replica::group::RequestSource;
use crate::replica::group::requests::pending::PendingRequest;

/// The time at which a leader gives up on a request that has waited for it since `since`.
pub fn gives_up_at(since: Time, deadline: Time) -> Time {
    since + deadline.since(since) * 3 / 4
}

/// The earliest time at which a new request can end once it is in flight.
pub fn first_look_at(pending: &PendingRequest) -> Time {
    match pending.ticket.source() {
        RequestSource::Peer => gives_up_at(pending.arrived_at, pending.deadline),
        _ => pending.deadline,
    }
}

/// A timer isn't moved when its request ends, so a busy connection costs one look for each timeout.
#[derive(Debug, Default)]
pub struct Timers(BTreeSet<(Time, u64)>);

impl Timers {
    /// Makes sure that a connection is looked at by this time.
    #[inline]
    pub fn look_by(&mut self, id: u64, connection: &mut RouterConnection, at: Time) {
        if connection.timer.is_none_or(|timer| timer > at) {
            self.stop(id, connection);
            connection.timer = Some(at);
            self.0.insert((at, id));
        }
    }

    pub fn stop(&mut self, id: u64, connection: &mut RouterConnection) {
        if let Some(at) = connection.timer.take() {
            self.0.remove(&(at, id));
        }
    }

    pub fn first(&self) -> Option<(Time, u64)> {
        self.0.first().copied()
    }
}
