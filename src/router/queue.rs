//! The requests that can't be dispatched yet, because no leader is known or the leader is busy. They
//! have had no effect.
//!
//! Each connection has a *lane*, of which only the first request can go on. So the work of trying
//! the queue doesn't grow with the length of a pipeline. A lane that has had its turn moves behind
//! the others, so that one client's pipeline can't starve them.

use std::collections::{BTreeMap, VecDeque};

use crate::group::requests::pending::{EarliestDeadline, PendingRequest};
use crate::mutants::{self, Mutant};
use crate::raft::Time;

/// The queued requests of a connection, in the order of their numbers.
#[derive(Debug)]
struct Lane {
    /// Lanes with a lower place are tried first.
    place: u64,
    /// Each request with its size in bytes.
    requests: VecDeque<(PendingRequest, usize)>,
}

/// The queued requests. No lane is empty.
#[derive(Debug, Default)]
pub struct RequestQueue {
    lanes: BTreeMap<u64, Lane>,
    last_place: u64,
    len: usize,
    bytes: usize,
    due: EarliestDeadline,
}

impl RequestQueue {
    /// Whether a connection has a request in the queue.
    pub fn has(&self, connection: u64) -> bool {
        self.lanes.contains_key(&connection)
    }

    /// Adds a request. No later request of its connection may be in the queue.
    pub fn push(&mut self, pending: PendingRequest) {
        self.insert(pending, VecDeque::len);
    }

    /// Puts a request back that was dispatched before. Later requests of its connection may be in
    /// the queue; it gets its place before them.
    pub fn requeue(&mut self, pending: PendingRequest) {
        let number = pending.ticket.number;
        self.insert(pending, |lane| {
            lane.partition_point(|(other, _)| other.ticket.number < number)
        });
    }

    fn insert(
        &mut self,
        pending: PendingRequest,
        position_in: impl FnOnce(&VecDeque<(PendingRequest, usize)>) -> usize,
    ) {
        let bytes = pending.request.size_bytes();
        self.len += 1;
        self.bytes += bytes;
        self.due.note(pending.deadline);
        self.last_place += 1;
        let new = || Lane { place: self.last_place, requests: VecDeque::with_capacity(1) };
        let requests =
            &mut self.lanes.entry(pending.ticket.connection).or_insert_with(new).requests;
        requests.insert(position_in(requests), (pending, bytes));
    }

    /// The connections that have requests, in the order in which they are to be tried.
    pub fn connections(&self) -> Vec<u64> {
        let places = self.lanes.iter().map(|(&connection, lane)| (lane.place, connection));
        let mut places: Vec<_> = places.collect();
        places.sort_unstable();
        places.into_iter().map(|(_, connection)| connection).collect()
    }

    /// The first request of a connection.
    pub fn first_mut(&mut self, connection: u64) -> Option<&mut PendingRequest> {
        let (pending, _) = self.lanes.get_mut(&connection)?.requests.front_mut()?;
        Some(pending)
    }

    /// All requests of a connection.
    pub fn lane_mut(&mut self, connection: u64) -> impl Iterator<Item = &mut PendingRequest> {
        let lane = self.lanes.get_mut(&connection).into_iter();
        lane.flat_map(|lane| &mut lane.requests).map(|(pending, _)| pending)
    }

    /// Removes the first request of a connection, whose lane thereby has had its turn.
    pub fn pop(&mut self, connection: u64) -> Option<PendingRequest> {
        let lane = self.lanes.get_mut(&connection)?;
        let (pending, bytes) = lane.requests.pop_front()?;
        self.len -= 1;
        self.bytes -= bytes;
        if lane.requests.is_empty() {
            self.lanes.remove(&connection);
        } else if mutants::on(Mutant::PipelineKeepsItsPlace) {
            return Some(pending);
        } else {
            self.last_place += 1;
            lane.place = self.last_place;
        }
        Some(pending)
    }

    /// Drops the requests of a connection.
    pub fn close(&mut self, connection: u64) {
        while self.pop(connection).is_some() {}
    }

    /// Removes the matching requests. Those of one connection are returned in order.
    pub fn take(&mut self, matches: impl Fn(&PendingRequest) -> bool) -> Vec<PendingRequest> {
        let mut taken = Vec::new();
        self.lanes.retain(|_, lane| {
            if lane.requests.iter().any(|(pending, _)| matches(pending)) {
                for (pending, bytes) in std::mem::take(&mut lane.requests) {
                    if matches(&pending) {
                        self.bytes -= bytes;
                        taken.push(pending);
                    } else {
                        lane.requests.push_back((pending, bytes));
                    }
                }
            }
            !lane.requests.is_empty()
        });
        self.len -= taken.len();
        taken
    }

    /// Removes the requests whose deadline has passed.
    pub fn take_expired(&mut self, now: Time) -> Vec<PendingRequest> {
        if !self.due.is_reached(now) {
            return Vec::new();
        }
        let taken = self.take(|pending| pending.deadline <= now);
        let requests = self.lanes.values().flat_map(|lane| &lane.requests);
        self.due = requests.map(|(pending, _)| pending.deadline).collect();
        taken
    }

    /// Memory that the requests take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of requests.
    pub fn len(&self) -> usize {
        self.len
    }

    /// When a deadline may pass, or a refused request can be dispatched again.
    pub fn wake_at(&self, now: Time) -> Option<Time> {
        let firsts = self.lanes.values().filter_map(|lane| lane.requests.front());
        let tries = firsts.map(|(pending, _)| pending.not_before).filter(|&at| at > now);
        tries.chain(self.due.at()).min()
    }
}
