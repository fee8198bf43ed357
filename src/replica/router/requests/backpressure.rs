//! Backpressure: how much of a client's pipeline may be in flight.
//!
//! Once a write is in the log, the reads before it have to be served when it is applied, whatever
//! their size. And once a request is forwarded, its reply will come. So the only place where a
//! pipeline can wait for its client is before its requests are appended or forwarded. The same
//! place keeps one client from filling the node with writes, which would then be refused.
//!
//! When a request begins, its size and an estimate of its reply are charged to the *window* of its
//! connection. While the window is full, further requests are *paused*, reads and writes alike.
//!
//! The estimate goes by the data, and by the connection's earlier writes to the same keys. The replies
//! that the data doesn't foretell, such as most of those of scripts, count nothing here. The front end
//! paces them.
//!
//! The front end is told the first paused request. It stops decoding, and *resumes* the connection
//! once the client has taken the replies before that request. If these replies turn out to be small,
//! the connection doesn't wait for that, and proceeds as soon as its window has room.
//!
//! An estimate can be wrong, because other clients write too. So replies are also counted as they are
//! made. If they exceed their estimates by a whole window, the reads that still wait in the group are
//! taken back and paused.
//!
//! That isn't possible for requests that were forwarded, or that a write in the log follows. A turn
//! then makes at most 16 MiB of their replies, and leaves the other calls to a worker thread. If
//! the client doesn't keep up with these, the limits on its buffers close its connection.
//!
//! A window admits any first request. The large ones then wait for memory in [`bursts`](super::bursts).
//!
//! Work isn't charged, because only the leader can estimate it. The leader lets a write wait while its
//! backlog is full, and the [timeouts](super::timeouts) leave out the time behind own requests.

use std::collections::VecDeque;

use crate::raft::EntryId;
use crate::replica::group::requests::buffers::LARGE_BYTES;
use crate::replica::group::requests::fence::Fence;
use crate::replica::group::requests::pacing::{ForecastContext, OwnWrites};
use crate::replica::group::requests::pending::{PendingRequest, Reservation, batch_of};
use crate::replica::group::{Group, Ticket};
use crate::request::{Batch, Reply, Request};

/// A request begins only while the requests in flight before it are smaller than this.
const WINDOW_REQUEST_BYTES: usize = 4 << 20;

/// Their expected replies have to be smaller than this, too. A client that doesn't read keeps them,
/// so this is the size of unread replies at which the front end stops decoding.
const WINDOW_REPLY_BYTES: usize = 1 << 20;

/// Both sizes of a window while all connections together have much in flight.
const NARROW_WINDOW_BYTES: usize = 256 << 10;

/// A single reply is charged at most this much, so that a few huge estimates don't narrow all windows.
const MAX_ESTIMATE_BYTES: usize = 4 << 20;

/// Windows are narrow while the expected replies of all connections reach this size.
const ALL_REPLIES_BYTES: usize = 64 << 20;

/// They are also narrow while all requests take this part of the node's limit on pending writes.
const ALL_REQUESTS_DIVISOR: usize = 4;

/// The number of requests in a window while this node has its [share](share_of_requests) in flight.
pub const NARROW_WINDOW_REQUESTS: usize = 4;

/// Expected replies of less than this size together don't prolong a pause.
const SMALL_REPLIES_BYTES: usize = 16 << 10;

/// A reply may exceed its estimate by this much without counting as too large. Otherwise the small
/// replies that count nothing would add up to a pause on a connection that is never idle.
const TOLERATED_BYTES: usize = 1 << 10;

/// A paused connection waits for its client once it has got replies of this size.
const UNTAKEN_BYTES: usize = 1 << 20;

/// The estimates of a turn may use the rows of this many long calls. Further reads count as large.
const ESTIMATE_CALLS_PER_TURN: usize = 8;

/// A read that would otherwise wait for memory gets at least this part of the rows of a long call.
const FEWEST_ROWS_DIVISOR: usize = 8;

/// An idle connection keeps memory for this many requests.
const KEPT_REQUESTS: usize = 16;

/// The number and the size of requests in flight, and the expected size of their replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InFlightSizes {
    requests: usize,
    request_bytes: usize,
    reply_bytes: usize,
    /// The memory that is [reserved](super::bursts) for large requests.
    pub reserved_request_bytes: usize,
    /// The memory that is reserved for large replies.
    pub reserved_reply_bytes: usize,
}

impl InFlightSizes {
    pub fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.request_bytes += other.request_bytes;
        self.reply_bytes += other.reply_bytes;
        self.reserved_request_bytes += other.reserved_request_bytes;
        self.reserved_reply_bytes += other.reserved_reply_bytes;
    }

    fn remove(&mut self, other: Self) {
        self.requests -= other.requests;
        self.request_bytes -= other.request_bytes;
        self.reply_bytes -= other.reply_bytes;
        self.reserved_request_bytes -= other.reserved_request_bytes;
        self.reserved_reply_bytes -= other.reserved_reply_bytes;
    }
}

/// The number of requests that the clients of one node may have in flight before their windows become
/// narrow. The writes of all members meet at the leader, and together get half of its limit.
fn share_of_requests(group: &Group) -> usize {
    let members = group.raft().membership().iter().count();
    group.config().max_pending_requests / 2 / members.max(1)
}

/// The number of requests for which this one counts.
#[inline]
fn count_requests(group: &Group, pending: &PendingRequest) -> usize {
    // Thousands of idle workers must not narrow the other windows.
    if pending.auth.blocking_call(&pending.request).is_some() {
        return 0;
    }
    // Such a bundle is likely to be split, and its writes must not exceed the leader's limit then.
    if pending.auth.calls.is_bundle() && !group.may_forward_bundle(pending.ticket) {
        return batch_of(&pending.request).map_or(1, |batch| batch.commands.len());
    }
    1
}

/// A request that has begun and has no reply yet.
#[derive(Debug)]
struct Charge {
    number: u64,
    sizes: InFlightSizes,
}

/// What has to happen before the older generation of a window's [`OwnWrites`] can be dropped.
#[derive(Debug, Clone, Copy)]
enum OlderWrites {
    /// The requests before this number have to be answered.
    Unanswered { before: u64 },
    /// This node has to apply this entry. A follower has the replies earlier, and until then its
    /// state would make the written keys look small again.
    Unapplied(EntryId),
}

impl Default for OlderWrites {
    fn default() -> Self {
        Self::Unapplied(EntryId::ZERO)
    }
}

/// The kinds of reservations whose requests have ended without a failure.
#[derive(Debug, Default)]
pub struct Succeeded {
    pub has_large_request: bool,
    pub has_large_reply: bool,
}

/// The sums over all windows.
#[derive(Debug, Default)]
pub struct Totals {
    charged: InFlightSizes,
    /// The rows that estimates have used in this turn.
    pub tried_rows: usize,
    /// The successes of this turn.
    pub succeeded: Succeeded,
}

impl Totals {
    /// The sum of all charges.
    pub fn charged(&self) -> InFlightSizes {
        self.charged
    }

    /// Whether so many requests are in flight that each window takes only a few.
    #[inline]
    pub fn has_share_in_flight(&self, group: &Group) -> bool {
        self.charged.requests >= share_of_requests(group)
    }

    /// The rows that the next estimate may use, which are the stored elements of collections. They
    /// shrink as the estimates of this turn use them.
    #[inline]
    fn granted_rows(&self, group: &Group) -> usize {
        group.config().short_rows().saturating_sub(self.tried_rows / ESTIMATE_CALLS_PER_TURN)
    }
}

/// The requests that one connection has in flight.
#[derive(Debug, Default)]
pub struct Window {
    /// The requests, by their numbers.
    charges: VecDeque<Charge>,
    /// The sum of their sizes.
    charged: InFlightSizes,
    /// What its writes may put into their keys, beyond the state that this node has applied.
    own_writes: OwnWrites,
    older_writes: OlderWrites,
    /// By how much the replies have exceeded their estimates, since no request was in flight.
    excess_bytes: usize,
    /// The size of the replies during a pause that the client may not have taken yet.
    untaken_bytes: usize,
    /// Whether the first paused request was resumed. The sharding layer may do that before the
    /// earlier replies exist, so it has to last until that request begins.
    is_resumed: bool,
    /// The number of the paused request that the front end was last told; `None` without a pause.
    pub announced: Option<u64>,
}

impl Window {
    /// The number of the oldest request in flight.
    #[inline]
    pub fn oldest(&self) -> Option<u64> {
        self.charges.front().map(|charge| charge.number)
    }

    /// The charges of the requests in flight.
    pub fn charges(&self) -> impl Iterator<Item = InFlightSizes> {
        self.charges.iter().map(|charge| charge.sizes)
    }

    /// The sum of these charges.
    pub fn charged(&self) -> InFlightSizes {
        self.charged
    }

    /// Charges a request, unless the window is full. Returns whether it has.
    #[inline]
    pub fn charge(
        &mut self,
        totals: &mut Totals,
        group: &mut Group,
        pending: &mut PendingRequest,
    ) -> bool {
        let all_requests_bytes = group.config().max_pending_bytes / ALL_REQUESTS_DIVISOR;
        let is_scarce = totals.charged.reply_bytes >= ALL_REPLIES_BYTES
            || totals.charged.request_bytes >= all_requests_bytes;
        let max_request_bytes = if is_scarce { NARROW_WINDOW_BYTES } else { WINDOW_REQUEST_BYTES };
        let max_reply_bytes = if is_scarce { NARROW_WINDOW_BYTES } else { WINDOW_REPLY_BYTES };
        if self.charged.request_bytes >= max_request_bytes
            || self.charged.reply_bytes >= max_reply_bytes
        {
            return false;
        }
        // Tiny writes reach the limit on pending requests long before that on their bytes.
        if self.charged.requests >= NARROW_WINDOW_REQUESTS && totals.has_share_in_flight(group) {
            return false;
        }

        // Rough estimates may take half of the window. The rest is left to measured ones.
        let spare_bytes = (max_reply_bytes / 2).saturating_sub(self.charged.reply_bytes);
        let sizes = InFlightSizes {
            requests: count_requests(group, pending),
            request_bytes: pending.request.size_bytes(),
            reply_bytes: self.forecast_reply(totals, group, pending, spare_bytes),
            ..InFlightSizes::default()
        };
        self.charges.push_back(Charge { number: pending.ticket.number, sizes });
        self.charged.add(sizes);
        totals.charged.add(sizes);

        if sizes.request_bytes.max(sizes.reply_bytes) >= LARGE_BYTES {
            pending.reservation = Reservation::Unmeasured;
        }
        true
    }

    /// The position of the charge of a request that has begun.
    fn place_of(&self, number: u64) -> usize {
        let place = self.charges.binary_search_by_key(&number, |charge| charge.number);
        place.expect("a begun request has a charge")
    }

    /// The size of a request that has begun.
    pub fn request_bytes_of(&self, number: u64) -> usize {
        self.charges[self.place_of(number)].sizes.request_bytes
    }

    /// The size that the reply to a batch may have, by the sizes of its keys.
    pub fn bound_reply(&mut self, group: &Group, batch: &Batch) -> usize {
        group.reply_memory(batch, &mut self.own_writes, None)
    }

    /// Measures the reply to a batch, or returns its bound if that takes too many rows.
    pub fn measure_reply(&mut self, totals: &mut Totals, group: &Group, batch: &Batch) -> usize {
        // Without the minimum, a burst of long reads would make a short one count as large.
        let fewest_rows = group.config().short_rows() / FEWEST_ROWS_DIVISOR;
        let granted_rows = totals.granted_rows(group).max(fewest_rows);

        let mut rows_left = granted_rows;
        let bytes = group.reply_memory(batch, &mut self.own_writes, Some(&mut rows_left));
        totals.tried_rows += granted_rows - rows_left;
        bytes
    }

    /// Adds a reservation to the charge of a request.
    pub fn reserve(
        &mut self,
        totals: &mut Totals,
        number: u64,
        reserved_request_bytes: usize,
        reserved_reply_bytes: usize,
    ) {
        let reserved = InFlightSizes {
            reserved_request_bytes,
            reserved_reply_bytes,
            ..InFlightSizes::default()
        };
        let place = self.place_of(number);
        self.charges[place].sizes.add(reserved);
        self.charged.add(reserved);
        totals.charged.add(reserved);
    }

    /// Replaces the charge of a bundle with one for each of its writes, whose replies are all small.
    pub fn split_charge(&mut self, totals: &mut Totals, writes: &[PendingRequest]) {
        let first = self.charges.partition_point(|charge| charge.number < writes[0].ticket.number);
        let bundle = self.charges.remove(first).expect("a begun bundle has a charge");
        self.charged.remove(bundle.sizes);
        totals.charged.remove(bundle.sizes);

        for (place, write) in (first..).zip(writes) {
            let request_bytes = write.request.size_bytes();
            let sizes = InFlightSizes { requests: 1, request_bytes, ..InFlightSizes::default() };
            self.charges.insert(place, Charge { number: write.ticket.number, sizes });
            self.charged.add(sizes);
            totals.charged.add(sizes);
        }
    }

    /// Estimates the size of the reply to the next request, and adds what the request writes to
    /// `own_writes`.
    #[inline]
    fn forecast_reply(
        &mut self,
        totals: &mut Totals,
        group: &mut Group,
        PendingRequest { ticket, request, auth, .. }: &PendingRequest,
        spare_bytes: usize,
    ) -> usize {
        let is_first = self.charges.is_empty();
        if is_first {
            self.excess_bytes = 0;
        }
        if !self.own_writes.is_empty() {
            self.forget_applied_writes(group, *ticket);
        }
        let Request::Run { batch, .. } = request else { return 0 };

        // The estimate may execute a read to measure its reply. That doubles the work, which a
        // client without a pipeline shouldn't pay.
        let tries_reads = !is_first || self.announced.is_some();
        let granted_rows = totals.granted_rows(group);
        let mut rows_left = granted_rows;
        let context = ForecastContext {
            own_writes: &mut self.own_writes,
            is_bundle: auth.calls.is_bundle(),
            rows: tries_reads.then_some(&mut rows_left),
            spare_bytes,
        };
        let bytes = group.forecast_reply(batch, context);
        totals.tried_rows += granted_rows - rows_left;

        // Nothing follows a blocking command, and it would narrow the other windows while it waits.
        if bytes > 0 && auth.blocking_call(request).is_some() {
            return 0;
        }
        bytes.min(MAX_ESTIMATE_BYTES)
    }

    /// Forgets the writes that the state shows by now. `next` is the request that is about to begin.
    fn forget_applied_writes(&mut self, group: &Group, next: Ticket) {
        self.forget_writes_if_idle(group, next.connection);

        if let OlderWrites::Unanswered { before } = self.older_writes
            && self.oldest().is_none_or(|oldest| oldest >= before)
        {
            self.older_writes =
                OlderWrites::Unapplied(group.last_answered_write_of(next.connection));
        }
        if let OlderWrites::Unapplied(entry) = self.older_writes
            && entry <= group.applied()
        {
            self.own_writes.drop_older();
            self.older_writes = OlderWrites::Unanswered { before: next.number };
        }
    }

    /// Forgets all writes, if nothing is in flight and the state shows them.
    #[inline]
    pub fn forget_writes_if_idle(&mut self, group: &Group, connection: u64) {
        if self.charges.is_empty() && group.has_applied_all_of(connection) {
            self.own_writes.clear();
        }
    }

    /// Whether nothing is in flight, but the records of earlier writes still take much memory.
    #[inline]
    pub fn is_idle_with_many_writes(&self) -> bool {
        self.charges.is_empty() && self.own_writes.is_large()
    }

    /// Takes the reply to a request. Returns false if that wasn't charged.
    /// The request's share of the window becomes free.
    #[inline]
    pub fn discharge(
        &mut self,
        totals: &mut Totals,
        number: u64,
        reply: &Reply,
        is_paused: bool,
    ) -> bool {
        let charges = &mut self.charges;
        let charge = match charges.front() {
            Some(oldest) if oldest.number == number => charges.pop_front(),
            _ => match charges.binary_search_by_key(&number, |charge| charge.number) {
                Ok(place) => charges.remove(place),
                Err(_) => None,
            },
        };
        let Some(Charge { sizes, .. }) = charge else { return false };
        if charges.is_empty() && charges.capacity() > KEPT_REQUESTS {
            charges.shrink_to(KEPT_REQUESTS);
        }

        self.charged.remove(sizes);
        totals.charged.remove(sizes);
        let is_reserved = sizes.reserved_request_bytes + sizes.reserved_reply_bytes > 0;
        if is_reserved && !Fence::is_caused_by(reply) {
            totals.succeeded.has_large_request |= sizes.reserved_request_bytes > 0;
            totals.succeeded.has_large_reply |= sizes.reserved_reply_bytes > 0;
        }

        // Nothing depends on the size of the last reply of a pipeline.
        if is_paused || !self.charges.is_empty() {
            let reply_bytes = reply.size_bytes();
            self.excess_bytes += reply_bytes.saturating_sub(sizes.reply_bytes + TOLERATED_BYTES);
            if is_paused {
                self.untaken_bytes += reply_bytes;
            }
        }
        true
    }

    /// Whether the replies have exceeded their estimates by a whole window.
    #[inline]
    pub fn is_overrun(&self) -> bool {
        self.excess_bytes >= WINDOW_REPLY_BYTES
    }

    /// Takes back the last reads of an overrun window, as far as they still wait in the group.
    pub fn take_back_reads(
        &mut self,
        totals: &mut Totals,
        group: &mut Group,
        connection: u64,
    ) -> Vec<PendingRequest> {
        let excess_bytes = std::mem::take(&mut self.excess_bytes);
        let numbers = self.charges.iter().rev().map(|charge| charge.number);
        let reads = group.take_back_last_reads(connection, numbers);
        for Charge { sizes, .. } in self.charges.drain(self.charges.len() - reads.len()..) {
            self.charged.remove(sizes);
            totals.charged.remove(sizes);
        }

        if !reads.is_empty() {
            self.untaken_bytes += excess_bytes;
            self.is_resumed = false;
        }
        reads
    }

    /// Whether paused requests may begin. Large writes proceed when half of the window is free,
    /// which keeps the log busy. Large replies have to be made first, because they correct the
    /// estimates.
    pub fn can_go_on(&self) -> bool {
        !self.awaits_client()
            && self.charged.request_bytes < WINDOW_REQUEST_BYTES / 2
            && self.charged.reply_bytes < SMALL_REPLIES_BYTES
    }

    /// Whether the client has to take replies before more requests begin.
    pub fn awaits_client(&self) -> bool {
        !self.is_resumed && self.untaken_bytes >= UNTAKEN_BYTES
    }

    /// Notes that the client has taken the replies before the first paused request.
    pub fn resume(&mut self) {
        self.is_resumed = true;
    }

    /// Notes that the first paused request begins.
    pub fn note_release(&mut self) {
        if self.is_resumed {
            self.is_resumed = false;
            self.untaken_bytes = 0;
        }
    }

    /// Notes that no request is paused any more.
    pub fn end_pause(&mut self) {
        self.announced = None;
        self.is_resumed = false;
        self.untaken_bytes = 0;
    }

    /// Ends the window of a connection that has closed.
    pub fn close(self, totals: &mut Totals) {
        totals.charged.remove(self.charged);
    }
}
