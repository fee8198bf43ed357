//! Windows: how much of a client's pipeline may be under way, by the size of its replies.
//!
//! Once a write is in the log, the reads before it have to be served when it is applied, whatever
//! their size. And once a request is forwarded, its reply will come. So the only place where a
//! pipeline can wait for its client is before all that. Each request is charged an estimate of its
//! reply when it begins. When the window is full, the connection is *paused*: its further requests are
//! *held* here, reads and writes alike, in order and without a deadline.
//!
//! A pause names the first held request. The front end stops decoding, and *resumes* the connection
//! once the client has taken the replies before that request. Then the next window begins. If these
//! replies turn out to be small, it begins as soon as they are made.
//!
//! An estimate can be wrong, because other clients write too. So replies are also counted as they are
//! made. If they exceed their estimates by a whole window, the reads that still wait in the group are
//! taken back and held.

use std::collections::{BTreeSet, VecDeque};

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use crate::acl::Claim;
use crate::group::requests::pending::{NO_LEADER, PendingRequest};
use crate::group::{Group, Ticket};
use crate::mutants::{self, Mutant};
use crate::raft::Time;
use crate::request::call::pubsub::changes_of;
use crate::request::{ErrorKind, Reply, Request};

/// A request begins only while the replies under way before it are expected to be smaller than this.
const WINDOW_BYTES: usize = 4 << 20;

/// While the replies under way for all connections reach this size, windows have the second size.
const ALL_WINDOWS_BYTES: usize = 64 << 20;
const NARROW_WINDOW_BYTES: usize = 256 << 10;

/// A paused connection waits for its client once it has got replies of this size.
const UNTAKEN_BYTES: usize = 1 << 20;

/// The estimates of a turn may use the rows of this many long calls. Further reads count as large.
const TRIALS_PER_TURN: usize = 8;

/// An idle connection keeps memory for this many requests.
const KEPT_REQUESTS: usize = 16;

/// A request that has begun and has no reply yet.
#[derive(Debug)]
struct Charge {
    number: u64,
    /// The expected size of its reply.
    bytes: usize,
}

/// The state of a connection while it is paused.
#[derive(Debug, Default)]
struct Pause {
    /// The held requests; at least one. Their deadlines count from their arrival.
    held: VecDeque<PendingRequest>,
    /// The size of the replies that the client may not have taken yet.
    untaken_bytes: usize,
    /// Whether the front end has resumed the connection at the first held request.
    is_resumed: bool,
    /// The error for overdue requests, if the cluster has failed to serve the last one.
    failure: Option<Reply>,
}

/// The requests of one connection.
#[derive(Debug, Default)]
struct Window {
    /// The requests under way, by their numbers, and the sum of their sizes.
    charges: VecDeque<Charge>,
    charged_bytes: usize,
    /// The most that its writes may add to a value, beyond the state that this node has applied.
    written_bytes: usize,
    /// By how much the replies have exceeded their estimates, since no request was under way.
    excess_bytes: usize,
    pause: Option<Box<Pause>>,
}

impl Window {
    fn can_go_on(&self) -> bool {
        if mutants::on(Mutant::PauseIgnoresClient) {
            return self.charges.is_empty() && self.pause.is_some();
        }
        let has_room = |pause: &Pause| pause.is_resumed || pause.untaken_bytes < UNTAKEN_BYTES;
        self.charges.is_empty() && self.pause.as_deref().is_some_and(has_room)
    }
}

/// The totals of all windows.
#[derive(Debug, Default)]
struct Totals {
    charged_bytes: usize,
    /// The rows that estimates have used in this turn.
    tried_rows: usize,
}

impl Totals {
    /// Charges a request to its window, unless that is full. Returns whether it has.
    fn charge(
        &mut self,
        group: &mut Group,
        window: &mut Window,
        ticket: Ticket,
        request: &Request,
        claim: &Claim,
    ) -> bool {
        let is_scarce = self.charged_bytes >= ALL_WINDOWS_BYTES;
        if window.charged_bytes >= if is_scarce { NARROW_WINDOW_BYTES } else { WINDOW_BYTES } {
            return false;
        }
        let is_first = window.charges.is_empty();
        if is_first && window.written_bytes > 0 && group.has_applied_all_of(ticket.connection) {
            window.written_bytes = 0;
        }
        if is_first {
            window.excess_bytes = 0;
        }
        if mutants::on(Mutant::OwnWritesUnforeseen) {
            window.written_bytes = 0;
        }
        let mut bytes = 0;
        if let Request::Run { batch, .. } = request {
            // Trying a read doubles its work, which a client without a pipeline shouldn't pay.
            let tries = !is_first || window.pause.is_some();
            let granted =
                group.config().short_rows().saturating_sub(self.tried_rows / TRIALS_PER_TURN);
            let mut left = granted;
            let rows = tries.then_some(&mut left);
            bytes = group.forecast_reply(batch, &mut window.written_bytes, rows).min(WINDOW_BYTES);
            self.tried_rows += granted - left;
        }
        // Nothing follows a blocking command, and it would narrow the other windows while it waits.
        if bytes > 0 && claim.blocking_call(request).is_some() {
            bytes = 0;
        }
        if mutants::on(Mutant::WindowNeverFull) {
            bytes = 0;
        }
        window.charges.push_back(Charge { number: ticket.number, bytes });
        window.charged_bytes += bytes;
        self.charged_bytes += bytes;
        true
    }
}

/// A held request whose turn has come.
pub enum Released {
    /// It begins now, with a new deadline.
    Begins(PendingRequest),
    /// It gets this error, because it has waited beyond its deadline for the cluster.
    Fails(Ticket, Reply),
}

/// The windows of this node's open connections.
#[derive(Debug, Default)]
pub struct Windows {
    by_connection: HashMap<u64, Window, FixedState>,
    totals: Totals,
    /// The number of paused connections.
    paused_count: usize,
    /// The paused connections whose next window can begin.
    due: BTreeSet<u64>,
    /// The connections whose replies have exceeded their estimates by a window in this turn.
    overrun: BTreeSet<u64>,
    /// The pauses that have begun in this turn.
    new_pauses: Vec<Ticket>,
}

impl Windows {
    /// Whether a connection has held requests.
    #[inline]
    pub fn is_paused(&self, connection: u64) -> bool {
        self.paused_count > 0
            && self.by_connection.get(&connection).is_some_and(|window| window.pause.is_some())
    }

    /// Whether a connection has sent a request, and hasn't ended.
    pub fn is_open(&self, connection: u64) -> bool {
        self.by_connection.contains_key(&connection)
    }

    /// Whether a connection has a request without a reply.
    pub fn is_busy(&self, connection: u64) -> bool {
        let window = self.by_connection.get(&connection);
        window.is_some_and(|window| !window.charges.is_empty() || window.pause.is_some())
    }

    /// The connections that have a request without a reply.
    pub fn busy_connections(&self) -> impl Iterator<Item = u64> {
        self.by_connection.keys().copied().filter(|&connection| self.is_busy(connection))
    }

    /// Lets a new request begin, unless it has to be [held](Self::hold). Returns whether it may.
    #[inline]
    pub fn admit(
        &mut self,
        group: &mut Group,
        ticket: Ticket,
        request: &Request,
        claim: &Claim,
    ) -> bool {
        if ticket.connection >= Ticket::CATCH_UP {
            return true;
        }
        let window = self.by_connection.entry(ticket.connection).or_default();
        if mutants::on(Mutant::WriteOvertakesHeldReads)
            && window.pause.is_some()
            && matches!(request, Request::Run { batch, .. } if batch.is_write())
        {
            return true;
        }
        window.pause.is_none() && self.totals.charge(group, window, ticket, request, claim)
    }

    /// Holds a request that wasn't admitted.
    pub fn hold(&mut self, pending: PendingRequest) {
        let window = self.by_connection.entry(pending.ticket.connection).or_default();
        if window.pause.is_none() {
            self.paused_count += 1;
            self.new_pauses.push(pending.ticket);
        }
        window.pause.get_or_insert_default().held.push_back(pending);
    }

    /// Notes that the client has taken the replies before this request. That counts only while the
    /// request is the first held one.
    pub fn resume(&mut self, ticket: Ticket) {
        if let Some(window) = self.by_connection.get_mut(&ticket.connection)
            && let Some(pause) = &mut window.pause
            && pause.held[0].ticket == ticket
        {
            pause.is_resumed = true;
            if window.can_go_on() {
                self.due.insert(ticket.connection);
            }
        }
    }

    /// Removes the requests of the windows that begin now, each connection's in order.
    pub fn release(&mut self, group: &mut Group, now: Time) -> Vec<Released> {
        let mut released = Vec::new();
        while let Some(connection) = self.due.pop_first() {
            let window = self.by_connection.get_mut(&connection).expect("a closed one isn't due");
            let pause = window.pause.as_mut().expect("only a paused connection is due");
            // After a wait for the client, the failure is old, and isn't why requests are overdue.
            let failure = pause.failure.take().filter(|_| pause.untaken_bytes < UNTAKEN_BYTES);
            if std::mem::take(&mut pause.is_resumed) {
                pause.untaken_bytes = 0;
            }
            let mut held = std::mem::take(&mut pause.held);
            while let Some(pending) = held.pop_front_if(|next| {
                self.totals.charge(group, window, next.ticket, &next.request, &next.claim)
            }) {
                // Otherwise each window of a pipeline would wait a whole timeout for a leader.
                let is_overdue = pending.deadline <= now && changes_of(&pending.request).is_none();
                released.push(match &failure {
                    Some(error) if is_overdue => Released::Fails(pending.ticket, error.clone()),
                    _ => Released::Begins(pending),
                });
            }
            if let (Some(next), Some(pause)) = (held.front(), &mut window.pause) {
                self.new_pauses.push(next.ticket);
                pause.held = held;
            } else {
                window.pause = None;
                self.paused_count -= 1;
            }
        }
        released
    }

    /// Ends a turn with these replies. Returns the pauses that have begun in it.
    pub fn end_turn(&mut self, group: &mut Group, replies: &[(Ticket, Reply)]) -> Vec<Ticket> {
        self.totals.tried_rows = 0;
        replies.iter().for_each(|(ticket, reply)| self.on_reply(*ticket, reply));
        while let Some(connection) = self.overrun.pop_first() {
            self.take_back_reads(group, connection);
        }
        std::mem::take(&mut self.new_pauses)
    }

    /// Holds the last reads of a connection again, as far as they still wait in the group.
    fn take_back_reads(&mut self, group: &mut Group, connection: u64) {
        let window = self.by_connection.get_mut(&connection).expect("it has just got a reply");
        let excess_bytes = std::mem::take(&mut window.excess_bytes);
        if mutants::on(Mutant::ExcessRepliesUncounted) {
            return;
        }
        let numbers = window.charges.iter().rev().map(|charge| charge.number);
        let reads = group.take_back_last_reads(connection, numbers);
        let Some(first) = reads.first() else { return };
        self.new_pauses.push(first.ticket);
        for Charge { bytes, .. } in window.charges.drain(window.charges.len() - reads.len()..) {
            window.charged_bytes -= bytes;
            self.totals.charged_bytes -= bytes;
        }
        self.paused_count += usize::from(window.pause.is_none());
        let pause = window.pause.get_or_insert_default();
        pause.untaken_bytes += excess_bytes;
        pause.is_resumed = false;
        reads.into_iter().rev().for_each(|read| pause.held.push_front(read));
    }

    #[inline]
    fn on_reply(&mut self, Ticket { connection, number }: Ticket, reply: &Reply) {
        let Some(window) = self.by_connection.get_mut(&connection) else { return };
        let charges = &mut window.charges;
        let charge = charges.pop_front_if(|first| first.number == number).or_else(|| {
            charges.remove(charges.binary_search_by_key(&number, |charge| charge.number).ok()?)
        });
        let Some(Charge { bytes, .. }) = charge else { return };
        if charges.is_empty() && charges.capacity() > KEPT_REQUESTS {
            charges.shrink_to(KEPT_REQUESTS);
        }
        window.charged_bytes -= bytes;
        self.totals.charged_bytes -= bytes;
        // Nothing depends on the size of the last reply of a pipeline.
        if window.charges.is_empty() && window.pause.is_none() {
            return;
        }
        let reply_bytes = reply.size_bytes();
        window.excess_bytes += reply_bytes.saturating_sub(bytes);
        if window.excess_bytes >= WINDOW_BYTES {
            self.overrun.insert(connection);
        }
        let Some(pause) = &mut window.pause else { return };
        pause.untaken_bytes += reply_bytes;
        match reply {
            Reply::Error(ErrorKind::Busy, _) => pause.failure = Some(reply.clone()),
            Reply::Error(ErrorKind::NoLeader | ErrorKind::Unknown, _) => {
                pause.failure = Some(Reply::Error(ErrorKind::NoLeader, NO_LEADER.to_owned()));
            }
            _ => pause.failure = None,
        }
        if window.can_go_on() {
            self.due.insert(connection);
        }
    }

    /// Whether the next turn has a window to begin.
    pub fn is_any_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Forgets a connection. Its held requests have had no effect.
    pub fn close(&mut self, connection: u64) {
        if let Some(window) = self.by_connection.remove(&connection) {
            self.totals.charged_bytes -= window.charged_bytes;
            self.paused_count -= usize::from(window.pause.is_some());
            self.due.remove(&connection);
        }
    }
}
