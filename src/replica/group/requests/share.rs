//! An [account](super::account) for the requests that this node has in flight towards a leader.
//!
//! A leader can't stop reading a link, because heartbeats travel on it too. So each node keeps the
//! requests of its own clients within a share of what the leader can hold.

use super::account::{ALWAYS_BYTES, Waitlist, needed_bytes};
use super::fence::Fence;
use super::ticket::Ticket;
use crate::raft::Time;
use crate::request::Reply;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Share {
    pub limit_bytes: usize,
    /// The size of all requests in flight.
    used_bytes: usize,
    pub waitlist: Waitlist<Time>,
    /// The number of the exempt request, and its size. The size is 0 without one.
    exempt_number: u64,
    exempt_bytes: usize,
    /// The time at which an exempt request last succeeded. The waiters' timeouts count from there.
    pub progress_at: Time,
}

impl Share {
    pub fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    #[inline]
    fn free_bytes(&self) -> usize {
        (self.limit_bytes + self.exempt_bytes).saturating_sub(self.used_bytes)
    }

    /// The waiting connection for which [`Self::try_take`] would succeed now.
    #[inline]
    pub fn next(&self) -> Option<u64> {
        self.waitlist.next(self.free_bytes())
    }

    /// Counts a request whose connection has `held_bytes` in flight. Returns false if it has to wait.
    #[inline]
    pub fn try_take(&mut self, ticket: Ticket, held_bytes: usize, bytes: usize) -> bool {
        let is_plentiful =
            self.waitlist.is_empty() && needed_bytes(held_bytes, bytes) <= self.free_bytes();
        if !is_plentiful && !self.admits_while_scarce(ticket, held_bytes, bytes) {
            return false;
        }
        self.used_bytes += bytes;
        true
    }

    #[cold]
    fn admits_while_scarce(&mut self, ticket: Ticket, held_bytes: usize, bytes: usize) -> bool {
        // Thousands of pipelines would exceed the leader's limits if more than one request passed.
        let is_small = held_bytes == 0 && bytes <= ALWAYS_BYTES;
        let is_next = self.next() == Some(ticket.connection);
        let needed_bytes = needed_bytes(held_bytes, bytes);
        let fits = needed_bytes <= self.free_bytes()
            && (is_next || self.waitlist.is_passed_by(needed_bytes));

        if !is_small && !fits {
            let is_oldest = is_next || (held_bytes == 0 && self.waitlist.is_empty());
            if !is_oldest || self.waitlist.exempt.is_some() {
                return false;
            }
            self.waitlist.exempt = Some(ticket.connection);
            self.exempt_number = ticket.number;
            self.exempt_bytes = bytes;
        }
        self.waitlist.leave(ticket.connection);
        true
    }

    /// Counts a request that never waits.
    pub fn take(&mut self, bytes: usize) {
        self.used_bytes += bytes;
    }

    /// Lets a connection wait that has nothing in flight, for a request of this size.
    pub fn wait(&mut self, connection: u64, bytes: usize, since: Time) {
        self.waitlist.wait(connection, needed_bytes(0, bytes), since);
    }

    /// Notes the reply to a request, before its bytes are given back.
    #[inline]
    pub fn note_reply(&mut self, now: Time, ticket: Ticket, reply: &Reply) {
        if self.is_exempt(ticket) && !Fence::is_caused_by(reply) {
            self.progress_at = now;
        }
    }

    /// Stops counting a request.
    #[inline]
    pub fn give_back(&mut self, ticket: Ticket, bytes: usize) {
        self.used_bytes -= bytes;
        if self.is_exempt(ticket) {
            self.waitlist.exempt = None;
            self.exempt_bytes = 0;
        }
    }

    #[inline]
    fn is_exempt(&self, ticket: Ticket) -> bool {
        self.waitlist.exempt == Some(ticket.connection) && self.exempt_number == ticket.number
    }
}
