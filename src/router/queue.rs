//! The requests that can't be dispatched yet, mostly because no leader is known. They have had no
//! effect.

use std::collections::BTreeMap;

use crate::group::requests::pending::{EarliestDeadline, PendingRequest};
use crate::raft::Time;

/// The queued requests, in order of arrival.
///
/// Invariant: the requests of one connection are in the order of their numbers.
#[derive(Debug, Default)]
pub struct RequestQueue {
    requests: Vec<PendingRequest>,
    /// The number of requests of each connection that has any.
    counts: BTreeMap<u64, usize>,
    bytes: usize,
    due: EarliestDeadline,
}

impl RequestQueue {
    /// Whether a connection has a request in the queue.
    pub fn has(&self, connection: u64) -> bool {
        self.counts.contains_key(&connection)
    }

    /// Adds a request. No later request of its connection may be in the queue.
    pub fn push(&mut self, pending: PendingRequest) {
        self.insert(self.requests.len(), pending);
    }

    /// Puts a request back that was dispatched before. Later requests of its connection may be in
    /// the queue; it gets its place before them.
    pub fn requeue(&mut self, pending: PendingRequest) {
        if !self.has(pending.ticket.connection) {
            return self.push(pending);
        }
        let is_its = |other: &PendingRequest| other.ticket.connection == pending.ticket.connection;
        let is_before =
            |other: &PendingRequest| is_its(other) && other.ticket.number < pending.ticket.number;
        // Requests come back in order, so the one before this is near the end if it came back.
        let place = match self.requests.iter().rposition(is_before) {
            Some(before) => before + 1,
            None => self.requests.iter().position(is_its).unwrap_or(self.requests.len()),
        };
        self.insert(place, pending);
    }

    fn insert(&mut self, place: usize, pending: PendingRequest) {
        *self.counts.entry(pending.ticket.connection).or_default() += 1;
        self.bytes += pending.request.size_bytes();
        self.due.note(pending.deadline);
        self.requests.insert(place, pending);
    }

    /// Removes the matching requests, in order.
    pub fn take(&mut self, matches: impl Fn(&PendingRequest) -> bool) -> Vec<PendingRequest> {
        let taken: Vec<_> = self.requests.extract_if(.., |pending| matches(pending)).collect();
        for PendingRequest { ticket, request, .. } in &taken {
            self.bytes -= request.size_bytes();
            match self.counts.get_mut(&ticket.connection) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.counts.remove(&ticket.connection)),
            }
        }
        // A failover can queue thousands of requests, and their memory is not needed again soon.
        self.requests.shrink_to(2 * self.requests.len());
        taken
    }

    /// Removes the requests whose deadline has passed.
    pub fn take_expired(&mut self, now: Time) -> Vec<PendingRequest> {
        if !self.due.is_reached(now) {
            return Vec::new();
        }
        let taken = self.take(|pending| pending.deadline <= now);
        self.due = self.requests.iter().map(|pending| pending.deadline).collect();
        taken
    }

    /// Memory that the requests take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of requests.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// When a deadline may pass, or a refused request can be dispatched again.
    pub fn wake_at(&self, now: Time) -> Option<Time> {
        let tries = self.requests.iter().map(|pending| pending.not_before).filter(|&at| at > now);
        tries.chain(self.due.at()).min()
    }
}
