//! Bursts: large requests of many connections wait for memory, and small requests pass them.
//!
//! A [window](super::backpressure) bounds one connection, but an empty window takes any request. So
//! a request that is [large](LARGE_BYTES), or that may have a large reply, *reserves* memory before it
//! is dispatched. It keeps the reservation until its reply, and it waits in its queue while there is
//! no room:
//!
//! | it is | it may proceed while |
//! |---|---|
//! | a large request | the reserved requests fit into this node's share of the leader's pending writes. One request always fits |
//! | a request for a large reply | the reserved replies and the unread ones take less than half of the [budget](ClientBuffers), and its reply fits into the rest |
//!
//! The queues are tried in the order in which they began to wait. Once a request has found no room,
//! the later ones of its kind wait too, so that smaller ones can't starve it. Only a far smaller read
//! passes, if it leaves room for the oldest. Otherwise a page of 100 kB would wait for gigabytes.
//!
//! The first estimate of a reply is the size of its keys. A read is measured before it has to wait, so
//! that HGET on a huge hash passes.
//!
//! The unread replies of stalled clients don't count towards the half, but a reply has to fit beside
//! them. If no large read has proceeded for a second, the reads are *starved*, and the limits yield:
//!
//! - For as long as reads wait, they may take an eighth of the budget from the stalled clients. The
//!   buffers then exceed the budget, and the front end closes some of those clients.
//! - For as long as slow clients hold the half, replies may take the rest of the budget too.
//!
//! The timeout of a waiting request begins anew whenever a request ahead of it succeeds, and while
//! clients keep reading the replies for which it waits. So the requests fail together if nothing
//! moves. That doesn't hold for a client that has hung up, whose write could otherwise overwrite a
//! newer value much later.
//!
//! A forwarded request reserves memory only at the node of its client.

use std::time::Duration;

use super::backpressure::{Totals, Window};
use crate::raft::Time;
use crate::replica::group::requests::buffers::{ClientBuffers, LARGE_BYTES, if_large};
use crate::replica::group::requests::pending::{PendingRequest, Reservation, Wait, batch_of};
use crate::replica::group::{Group, Ticket};

/// The time without progress after which the oldest read may displace stalled clients.
const STARVED_AFTER: Duration = Duration::from_secs(1);

/// While reads wait, a turn takes a new measurement of the buffers this often.
const MEASURING_INTERVAL: Duration = Duration::from_millis(5);

/// Large replies leave this part of the budget to small ones, and to requests.
const SPARE_DIVISOR: usize = 8;

/// A read may pass one whose reply is at least this many times as large.
const PASSING_FACTOR: usize = 16;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Bursts {
    /// The last measurement of the front ends.
    pub buffers: ClientBuffers,
    /// Whether a large request has found no room, since the queues were last tried from the start.
    is_request_waiting: bool,
    /// The size of the first large reply that has found no room since then.
    waiting_reply_bytes: Option<usize>,
    /// The time since which reads wait, and none of them has proceeded.
    reads_stuck_since: Option<Time>,
    /// Whether the reads were starved, and some have been waiting ever since.
    may_displace_stalled: bool,
    /// Whether slow clients have starved the reads, and still hold half of the budget.
    is_half_lifted: bool,
}

impl Bursts {
    /// Reserves the memory for the next request of a connection, or says why it has to wait.
    pub fn reserve(
        &mut self,
        group: &Group,
        now: Time,
        totals: &mut Totals,
        window: &mut Window,
        pending: &mut PendingRequest,
    ) -> Result<(), Wait> {
        let Ticket { number, .. } = pending.ticket;
        let request_bytes = if_large(window.request_bytes_of(number));
        if request_bytes > 0 && !self.has_room_for_request(group, totals, request_bytes) {
            self.is_request_waiting = true;
            return Err(Wait::LargeRequest);
        }

        let reply_bytes = self.expected_reply_bytes(group, now, totals, window, pending);
        if !self.has_room_for_reply(now, totals, reply_bytes) {
            self.waiting_reply_bytes.get_or_insert(reply_bytes);
            self.reads_stuck_since.get_or_insert(now);
            return Err(Wait::LargeReply);
        }
        if reply_bytes > 0 && !self.is_reply_waiting() {
            self.may_displace_stalled |= self.is_starved(now);
            self.is_half_lifted |= self.is_starved(now);
            self.reads_stuck_since = None;
        }

        window.reserve(totals, number, request_bytes, reply_bytes);
        pending.reservation = Reservation::NotNeeded;
        Ok(())
    }

    fn has_room_for_request(&self, group: &Group, totals: &Totals, bytes: usize) -> bool {
        if self.is_request_waiting {
            return false;
        }

        // The writes of all members meet at the leader.
        let members = group.raft().membership().iter().count();
        let share_bytes = group.config().max_pending_bytes / members.max(1);
        let reserved_bytes = totals.charged().reserved_request_bytes;
        reserved_bytes == 0 || reserved_bytes + bytes <= share_bytes
    }

    /// The memory that a reply needs, or 0 if it is small. It is measured if its keys don't fit.
    fn expected_reply_bytes(
        &self,
        group: &Group,
        now: Time,
        totals: &mut Totals,
        window: &mut Window,
        pending: &mut PendingRequest,
    ) -> usize {
        // A larger reply could never proceed. It gets its chance while the node has little else.
        let most_bytes = self.buffers.budget_bytes / 2;
        if let Reservation::Measured(bytes) = pending.reservation {
            return (bytes as usize).min(most_bytes);
        }
        let Some(batch) = batch_of(&pending.request) else { return 0 };

        let bound_bytes = if_large(window.bound_reply(group, batch)).min(most_bytes);
        // While a long entry is applied, every key counts as large. That must not be kept.
        if self.has_room_for_reply(now, totals, bound_bytes) || !group.can_measure_replies() {
            return bound_bytes;
        }

        let bytes = if_large(window.measure_reply(totals, group, batch)).min(most_bytes);
        pending.reservation = Reservation::Measured(u32::try_from(bytes).unwrap_or(u32::MAX));
        bytes
    }

    fn has_room_for_reply(&self, now: Time, totals: &Totals, bytes: usize) -> bool {
        if bytes == 0 {
            return true;
        }

        let ClientBuffers { budget_bytes, draining_bytes, stalled_bytes, .. } = self.buffers;
        let spare_bytes = budget_bytes / SPARE_DIVISOR;
        let moving_bytes = draining_bytes + totals.charged().reserved_reply_bytes;
        if let Some(oldest_bytes) = self.waiting_reply_bytes {
            return bytes <= oldest_bytes / PASSING_FACTOR
                && moving_bytes + bytes + oldest_bytes <= budget_bytes - spare_bytes;
        }
        if self.is_starved(now) || (self.may_displace_stalled && moving_bytes < spare_bytes) {
            return moving_bytes + bytes <= budget_bytes - spare_bytes;
        }
        if moving_bytes >= budget_bytes / 2 && !self.is_half_lifted {
            return false;
        }

        // Stalled clients are closed only down to the budget. If they could keep reads from the spare
        // part, each read would have to starve first.
        let usable_bytes =
            if moving_bytes < spare_bytes { budget_bytes } else { budget_bytes - spare_bytes };
        moving_bytes + stalled_bytes + bytes <= usable_bytes
    }

    fn is_starved(&self, now: Time) -> bool {
        self.reads_stuck_since.is_some_and(|since| since + STARVED_AFTER <= now)
    }

    /// Whether a read waits for memory.
    pub fn is_reply_waiting(&self) -> bool {
        self.waiting_reply_bytes.is_some()
    }

    /// Whether a read may skip the turn, in which a large one would reserve its memory.
    #[inline]
    pub fn lets_reads_skip_turn(&self, totals: &Totals) -> bool {
        !self.is_reply_waiting()
            && self.buffers.has_ample_room(totals.charged().reserved_reply_bytes)
    }

    /// Notes that the queues are tried from the start, so that the oldest request comes first.
    pub fn begin_retries(&mut self) {
        self.is_request_waiting = false;
        self.waiting_reply_bytes = None;
    }

    /// Ends a turn. Returns the progress that it has made for the requests that wait.
    pub fn end_turn(&mut self, group: &Group, now: Time, totals: &mut Totals) -> TimeoutStarts {
        let succeeded = std::mem::take(&mut totals.succeeded);
        self.is_half_lifted &= self.buffers.draining_bytes >= self.buffers.budget_bytes / 2;

        let mut progress = TimeoutStarts::default();
        if self.is_request_waiting && succeeded.has_large_request {
            progress.for_requests_at = Some(now);
        }

        if !self.is_reply_waiting() {
            self.reads_stuck_since = None;
            self.may_displace_stalled = false;
        } else if succeeded.has_large_reply {
            progress.for_replies_at = Some(now);
        } else if self.buffers.draining_bytes >= LARGE_BYTES {
            // Without a majority, a read has to fail in its usual time.
            progress.for_replies_at = group.had_majority_at(now);
        }
        progress
    }

    /// The time of the next turn, if reads wait for clients to take their replies.
    pub fn wake_at(&self, now: Time) -> Option<Time> {
        self.is_reply_waiting().then(|| now + MEASURING_INTERVAL)
    }
}

/// The times from which the timeouts of waiting requests begin anew; `None` if they don't.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TimeoutStarts {
    for_requests_at: Option<Time>,
    for_replies_at: Option<Time>,
}

impl TimeoutStarts {
    /// The time for a request that waits for this reason.
    pub fn at(&self, reason: Wait) -> Option<Time> {
        match reason {
            Wait::LargeRequest => self.for_requests_at,
            Wait::LargeReply => self.for_replies_at,
            _ => None,
        }
    }
}
