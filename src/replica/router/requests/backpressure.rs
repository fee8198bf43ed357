//! Backpressure: how much of a client's pipeline may be in flight.
//!
//! Once a write is in the log, the reads before it have to be served when it is applied, whatever
//! their size. And once a request is forwarded, its reply will come. So the only place where a
//! pipeline can wait for its client is before its requests are appended or forwarded. The same
//! place keeps one client from filling the node with writes, which would then be refused.
//!
//! When a request begins, an estimate of its reply is charged to the *window* of its connection.
//! While the window is full, further requests are *paused*, reads and writes alike.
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
//! made. If they exceed their estimates by a whole window, the reads at the end of the queue are
//! paused again.
//!
//! That isn't possible for requests that were forwarded, or that a write in the log follows. A turn
//! then makes at most 16 MiB of their replies, and leaves the other calls to a worker thread. If
//! the client doesn't keep up with these, the limits on its buffers close its connection.
//!
//! A request also needs room in two [accounts](crate::replica::group::requests::account): its size
//! in this node's share, and a *claim* for its reply in the budget for buffers. If either lacks it, the
//! request is paused until its connection has nothing in flight, and is then [parked](super::parking).
//! A forwarded request is charged only at the node of its client.
//!
//! Work isn't charged, because only the leader can estimate it. The leader lets a write wait while its
//! backlog is full, and the [timeouts](super::timeouts) leave out the time behind own requests.

use crate::raft::EntryId;
use crate::replica::group::requests::account::{
    ALWAYS_BYTES, ClientBuffers, REQUEST_OVERHEAD_BYTES, needed_bytes,
};
use crate::replica::group::requests::pacing::{ForecastContext, OwnWrites};
use crate::replica::group::requests::pending::{PendingRequest, batch_of};
use crate::replica::group::requests::share::Share;
use crate::replica::group::{Group, RequestSource, Ticket};
use crate::request::call::pubsub::changes_of;
use crate::request::{Batch, Request, max_answer_bytes};

/// A request begins only while the expected replies before it are smaller than this. A client that
/// doesn't read keeps them, so this is the size of unread replies at which the front end stops decoding.
const WINDOW_REPLY_BYTES: usize = 1 << 20;

/// A reply may exceed its estimate by this much without counting as too large. Otherwise the small
/// replies that count nothing would add up to a pause on a connection that is never idle.
const TOLERATED_BYTES: usize = 1 << 10;

/// The estimates of a turn may use the rows of this many long calls. Further reads count as large.
const ESTIMATE_CALLS_PER_TURN: usize = 8;

/// A read that would otherwise wait for memory gets at least this part of the rows of a long call.
const FEWEST_ROWS_DIVISOR: usize = 8;

/// The sizes with which requests in flight count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InFlightSizes {
    /// Their part of this node's share.
    pub share_bytes: usize,
    /// The expected size of their replies, for the window.
    reply_bytes: usize,
    /// The memory that the router has claimed for these replies.
    pub claimed_bytes: usize,
}

impl InFlightSizes {
    pub fn add(&mut self, other: Self) {
        self.share_bytes += other.share_bytes;
        self.reply_bytes += other.reply_bytes;
        self.claimed_bytes += other.claimed_bytes;
    }

    fn remove(&mut self, other: Self) {
        self.share_bytes -= other.share_bytes;
        self.reply_bytes -= other.reply_bytes;
        self.claimed_bytes -= other.claimed_bytes;
    }
}

/// The reason why a request can't begin.
#[derive(Debug, Clone, Copy)]
pub enum Lack {
    /// Earlier requests of its connection have to end first.
    OwnRequests,
    /// This node's share has no room for this many bytes.
    Share(usize),
    /// The budget for buffers has no room for a reply of this size.
    Reply(usize),
}

/// The size with which a request counts in this node's share.
#[inline]
fn share_bytes_of(group: &Group, pending: &PendingRequest) -> usize {
    // Such a bundle is likely to be split, and its writes must not exceed the leader's limit then.
    let may_be_split = |batch: &&Batch| {
        pending.auth.calls.is_bundle()
            && (batch.has_script() || !group.may_forward_bundle(pending.ticket))
    };
    let requests =
        batch_of(&pending.request).filter(may_be_split).map_or(1, |batch| batch.commands.len());
    pending.request.size_bytes() + requests * REQUEST_OVERHEAD_BYTES
}

/// The earlier requests of the connection of a request that is about to begin.
#[derive(Debug, Clone, Copy)]
pub struct Flight {
    /// The number of the oldest one without a reply.
    pub oldest: Option<u64>,
    /// The last entry that they have written or seen.
    pub last_write: EntryId,
    /// Whether one of them is in this node's log.
    pub has_pending_write: bool,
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

/// The sums over all windows.
#[derive(Debug, Default)]
pub struct Totals {
    pub share: Share,
    /// The last measurement of the front end.
    pub buffers: ClientBuffers,
    /// The memory that the router has claimed for replies.
    pub claimed_bytes: usize,
    /// The number of turns so far.
    turn: u64,
    /// The size of the replies that were made since the last turn began. No measurement has them yet.
    unmeasured_bytes: usize,
    /// The rows that estimates have used in this turn.
    tried_rows: usize,
}

impl Totals {
    pub fn begin_turn(&mut self, group: &Group) {
        self.turn += 1;
        self.unmeasured_bytes = 0;
        self.tried_rows = 0;

        // The writes of all members meet at the leader.
        let members = group.raft().membership().iter().count();
        self.share.limit_bytes = group.config().max_pending_bytes / members.max(1);
    }

    /// Whether a connection that has claimed `held_bytes` for replies may claim `bytes` more.
    #[inline]
    fn has_room_for_reply(&self, held_bytes: usize, bytes: usize) -> bool {
        let taken_bytes = self.claimed_bytes + self.unmeasured_bytes;
        held_bytes + bytes <= ALWAYS_BYTES
            || needed_bytes(held_bytes, bytes) + taken_bytes <= self.buffers.free_bytes
    }

    /// Counts a reply that is made without a claim. Returns false if its request has to wait for one.
    #[inline]
    pub fn count_unclaimed(&mut self, bytes: usize) -> bool {
        if bytes <= ALWAYS_BYTES {
            return true;
        }
        if !self.has_room_for_reply(0, bytes) {
            return false;
        }
        self.unmeasured_bytes += bytes;
        true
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
    /// The sum of their sizes.
    charged: InFlightSizes,
    /// The size of the replies that were made in the turn with this number. They still fill the
    /// window, because their client can't have taken them.
    made_bytes: usize,
    made_in_turn: u64,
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
    /// The sum of the charges of the requests in flight.
    pub fn charged(&self) -> InFlightSizes {
        self.charged
    }

    /// Charges a request, or says why it can't begin. If it `is_granted`, the front end holds the
    /// memory for its reply.
    #[inline]
    pub fn charge(
        &mut self,
        totals: &mut Totals,
        group: &mut Group,
        pending: &PendingRequest,
        flight: Flight,
        is_granted: bool,
    ) -> Result<InFlightSizes, Lack> {
        let made_bytes = if self.made_in_turn == totals.turn { self.made_bytes } else { 0 };
        if self.charged.reply_bytes + made_bytes >= WINDOW_REPLY_BYTES {
            self.untaken_bytes = self.untaken_bytes.max(made_bytes);
            return Err(Lack::OwnRequests);
        }

        let ticket = pending.ticket;
        let is_alone = flight.oldest.is_none();
        let share_bytes = share_bytes_of(group, pending);
        if !totals.share.try_take(ticket, self.charged.share_bytes, share_bytes) {
            // UNSUBSCRIBE never fails, so it can't wait for memory.
            match (is_alone, changes_of(&pending.request)) {
                (false, _) => return Err(Lack::OwnRequests),
                (true, None) => return Err(Lack::Share(share_bytes)),
                (true, Some(_)) => totals.share.take(share_bytes),
            }
        }

        let reply_bytes = self.forecast_reply(totals, group, pending, flight);
        // The client of another shard's node has its buffers there.
        let needs_claim =
            reply_bytes > 0 && !is_granted && ticket.source() == RequestSource::Client;
        let claim =
            if needs_claim { self.size_claim(totals, group, pending, reply_bytes) } else { Ok(0) };
        let claimed_bytes = claim.map_err(|bytes| {
            totals.share.give_back(ticket, share_bytes);
            self.lack_of_memory(is_alone, bytes)
        })?;

        let sizes = InFlightSizes { share_bytes, reply_bytes, claimed_bytes };
        self.charged.add(sizes);
        totals.claimed_bytes += claimed_bytes;
        Ok(sizes)
    }

    /// Charges one write of a bundle that was split. It never waits, and its reply is small.
    pub fn charge_part(&mut self, totals: &mut Totals, write: &PendingRequest) -> InFlightSizes {
        let share_bytes = write.request.size_bytes() + REQUEST_OVERHEAD_BYTES;
        let sizes = InFlightSizes { share_bytes, ..InFlightSizes::default() };
        self.charged.add(sizes);
        totals.share.take(share_bytes);
        sizes
    }

    /// Takes the charge of a request out of the window and the accounts.
    #[inline]
    pub fn discharge(&mut self, totals: &mut Totals, ticket: Ticket, sizes: InFlightSizes) {
        self.charged.remove(sizes);
        totals.share.give_back(ticket, sizes.share_bytes);
        totals.claimed_bytes -= sizes.claimed_bytes;
    }

    /// Returns the memory that the reply to a request needs, as an error if there is no room for it.
    #[inline]
    fn size_claim(
        &mut self,
        totals: &mut Totals,
        group: &Group,
        pending: &PendingRequest,
        forecast_bytes: usize,
    ) -> Result<usize, usize> {
        let Some(batch) = batch_of(&pending.request) else { return Ok(0) };
        let held_bytes = self.charged.claimed_bytes;

        // Of a large reply, a forecast may tell only that it is large.
        let bound_bytes = match forecast_bytes {
            ..=ALWAYS_BYTES => forecast_bytes,
            _ => group.reply_memory(batch, &mut self.own_writes, None),
        };
        let most_bytes = max_answer_bytes(group.fsm().format());
        let bound_bytes = bound_bytes.min(most_bytes);
        if totals.has_room_for_reply(held_bytes, bound_bytes) {
            return Ok(bound_bytes);
        }

        // A read is measured before it has to wait, so that HGET on a huge hash passes.
        let bytes = self.measure_reply(totals, group, batch).min(most_bytes);
        if totals.has_room_for_reply(held_bytes, bytes) { Ok(bytes) } else { Err(bytes) }
    }

    /// Measures the reply to a batch, or returns its bound if that takes too many rows.
    #[cold]
    fn measure_reply(&mut self, totals: &mut Totals, group: &Group, batch: &Batch) -> usize {
        // Without the minimum, a burst of long reads would make a short one count as large.
        let fewest_rows = group.config().short_rows() / FEWEST_ROWS_DIVISOR;
        let granted_rows = totals.granted_rows(group).max(fewest_rows);

        let mut rows_left = granted_rows;
        let bytes = group.reply_memory(batch, &mut self.own_writes, Some(&mut rows_left));
        totals.tried_rows += granted_rows - rows_left;
        bytes
    }

    /// The reason to wait for a request whose reply of this size finds no room.
    #[cold]
    fn lack_of_memory(&mut self, is_alone: bool, bytes: usize) -> Lack {
        if is_alone {
            return Lack::Reply(bytes);
        }
        // While memory is scarce, even small replies must not pile up before the client.
        self.untaken_bytes = self.untaken_bytes.max(WINDOW_REPLY_BYTES);
        Lack::OwnRequests
    }

    /// Estimates the size of the reply to the next request, and adds what the request writes to
    /// `own_writes`.
    #[inline]
    fn forecast_reply(
        &mut self,
        totals: &mut Totals,
        group: &mut Group,
        PendingRequest { ticket, request, auth, .. }: &PendingRequest,
        flight: Flight,
    ) -> usize {
        let is_first = flight.oldest.is_none();
        if is_first {
            self.excess_bytes = 0;
        }
        if !self.own_writes.is_empty() {
            self.forget_applied_writes(group.applied(), flight, ticket.number);
        }
        let Request::Run { batch, .. } = request else { return 0 };

        // The estimate may execute a read to measure its reply. That doubles the work, which a
        // client without a pipeline shouldn't pay.
        let tries_reads = !is_first || self.announced.is_some();
        let granted_rows = totals.granted_rows(group);
        let mut rows_left = granted_rows;
        // Rough estimates may take half of the window. The rest is left to measured ones.
        let spare_bytes = (WINDOW_REPLY_BYTES / 2).saturating_sub(self.charged.reply_bytes);
        let context = ForecastContext {
            own_writes: &mut self.own_writes,
            is_bundle: auth.calls.is_bundle(),
            rows: tries_reads.then_some(&mut rows_left),
            spare_bytes,
        };
        let bytes = group.forecast_reply(batch, context);
        totals.tried_rows += granted_rows - rows_left;
        bytes
    }

    /// Forgets the writes that the state shows by now. `next` is the request that is about to begin.
    fn forget_applied_writes(&mut self, applied: EntryId, flight: Flight, next: u64) {
        self.forget_writes_if_idle(applied, flight);

        if let OlderWrites::Unanswered { before } = self.older_writes
            && flight.oldest.is_none_or(|oldest| oldest >= before)
        {
            // A node that appends the writes itself answers them only as it applies them.
            let last_answered = if flight.has_pending_write { applied } else { flight.last_write };
            self.older_writes = OlderWrites::Unapplied(last_answered);
        }
        if let OlderWrites::Unapplied(entry) = self.older_writes
            && entry <= applied
        {
            self.own_writes.drop_older();
            self.older_writes = OlderWrites::Unanswered { before: next };
        }
    }

    /// Forgets all writes, if nothing is in flight and the state shows them.
    #[inline]
    pub fn forget_writes_if_idle(&mut self, applied: EntryId, flight: Flight) {
        if flight.oldest.is_none() && flight.last_write <= applied {
            self.own_writes.clear();
        }
    }

    /// Whether the records of earlier writes take much memory.
    #[inline]
    pub fn has_many_writes(&self) -> bool {
        self.own_writes.is_large()
    }

    /// Notes that a request with this charge has its reply, which its client has yet to take.
    #[inline]
    pub fn note_made(&mut self, totals: &mut Totals, sizes: InFlightSizes, reply_bytes: usize) {
        if sizes.reply_bytes == 0 {
            return;
        }

        if self.made_in_turn != totals.turn {
            self.made_in_turn = totals.turn;
            self.made_bytes = 0;
        }
        self.made_bytes += reply_bytes;
        totals.unmeasured_bytes += reply_bytes.min(sizes.claimed_bytes);
    }

    /// Compares a reply with its estimate, because further requests of its pipeline follow.
    #[inline]
    pub fn measure(&mut self, sizes: InFlightSizes, reply_bytes: usize, is_paused: bool) {
        self.excess_bytes += reply_bytes.saturating_sub(sizes.reply_bytes + TOLERATED_BYTES);
        if is_paused {
            self.untaken_bytes += reply_bytes;
        }
    }

    /// Whether the replies have exceeded their estimates by a whole window.
    #[inline]
    pub fn is_overrun(&self) -> bool {
        self.excess_bytes >= WINDOW_REPLY_BYTES
    }

    /// Ends an overrun. If it `has_paused` reads, those wait until the client has taken its replies.
    pub fn end_overrun(&mut self, has_paused: bool) {
        let excess_bytes = std::mem::take(&mut self.excess_bytes);
        if has_paused {
            self.untaken_bytes += excess_bytes;
            self.is_resumed = false;
        }
    }

    /// Whether paused requests may begin. Large replies have to be made first, because they correct
    /// the estimates.
    pub fn can_go_on(&self) -> bool {
        !self.awaits_client() && self.charged.reply_bytes < ALWAYS_BYTES
    }

    /// Whether the client has to take replies before more requests begin.
    pub fn awaits_client(&self) -> bool {
        !self.is_resumed && self.untaken_bytes >= WINDOW_REPLY_BYTES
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
}
