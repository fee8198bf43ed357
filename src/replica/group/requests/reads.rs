//! Reads that wait to be served.
//!
//! A read can wait for four things, in this order:
//!
//! 1. *Its read index*, if it is linearizable: Raft has to confirm which entries were committed
//!    when the read arrived, and this node has to apply them.
//! 2. *An entry*: the last write of its own connection.
//! 3. *Log time*: a key expires only when an entry with a later log time is applied. If a key that
//!    the read needs has expired by the leader's estimate of log time, the read waits for such an
//!    entry. Otherwise two nodes could disagree about the key.
//! 4. *Its turn*: one turn serves a limited number of reads.
//!
//! The reads of one connection are served in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::pending::{EarliestDeadline, PendingRequest};
use super::ticket::Ticket;
use crate::acl::Claim;
use crate::raft::{EntryId, ReadId, Time};
use crate::request::{Batch, Consistency, Request};

/// A read that is not served yet.
#[derive(Debug, Clone)]
pub struct Read {
    /// The request to reply to.
    pub ticket: Ticket,
    /// The commands, none of which writes.
    pub batch: Batch,
    /// The client and its commands.
    pub claim: Claim,
    /// The id under which Raft confirms the read index; `None` if the read may be stale.
    pub read_id: Option<ReadId>,
    /// The last write of the read's connection. This entry, or a later one, has to be applied
    /// first.
    pub after: EntryId,
    /// The log time that the read waits for, in milliseconds; 0 if it doesn't wait for log time.
    /// The read will be executed as of this time.
    pub stamp_ms: u64,
    /// When the client gets an error instead.
    pub deadline: Time,
    /// Memory that the read takes.
    pub bytes: usize,
}

impl Read {
    /// Returns the request as it had arrived.
    pub fn into_request(self) -> PendingRequest {
        let consistency = self.read_id.map_or(Consistency::Stale, |_| Consistency::Linearizable);
        let request = Request::Run { batch: self.batch, consistency, session: None };
        PendingRequest::new(self.ticket, request, self.claim, self.deadline)
    }

    /// The request that lets the leader serve this read.
    pub fn into_forward(self) -> PendingRequest {
        let consistency = Consistency::Linearizable;
        let request = Request::Run { batch: self.batch, consistency, session: None };
        PendingRequest::new(self.ticket, request, self.claim, self.deadline)
    }
}

/// The reads that are not served yet, by what they wait for.
#[derive(Debug, Clone, Default)]
pub(in crate::replica::group) struct Reads {
    /// Reads that wait for their read index, in order of arrival, which is also that of their ids.
    for_read_index: VecDeque<Read>,
    /// Reads that wait for an entry, by that entry.
    for_entry: BTreeMap<(EntryId, Ticket), Read>,
    /// Reads that wait for log time.
    for_log_time: BTreeMap<Ticket, Read>,
    /// The last applied entry when `for_log_time` was checked.
    log_time_checked_at: EntryId,
    /// Reads that can be served in this turn or a later one: first those without a read index, then
    /// the others in order of arrival.
    ready: BTreeMap<(Option<ReadId>, Ticket), Read>,
    bytes: usize,
    due: EarliestDeadline,
}

impl Reads {
    /// Adds a read that waits for its read index. It is the newest.
    pub fn wait_for_read_index(&mut self, read: Read) {
        self.due.include(read.deadline);
        self.bytes += read.bytes;
        self.for_read_index.push_back(read);
    }

    /// Adds a read that needs no read index, or has it, and waits for an entry or for log time.
    pub fn wait_for_log(&mut self, read: Read) {
        self.due.include(read.deadline);
        self.bytes += read.bytes;
        if read.stamp_ms > 0 {
            self.for_log_time.insert(read.ticket, read);
        } else {
            self.for_entry.insert((read.after, read.ticket), read);
        }
    }

    /// Notes that the read indexes up to this id are confirmed and applied.
    pub fn confirm(&mut self, upto: ReadId) {
        let is_confirmed = |read: &Read| read.read_id.is_none_or(|id| id <= upto);
        let count = self.for_read_index.iter().take_while(|read| is_confirmed(read)).count();
        self.ready.extend(self.for_read_index.drain(..count).map(with_position));
    }

    /// Notes that all entries up to this one are applied.
    pub fn note_applied(&mut self, applied: EntryId) {
        while let Some(first) = self.for_entry.first_entry() {
            let &(awaited, _) = first.key();
            if awaited > applied {
                break;
            }
            let (position, read) = with_position(first.remove());
            self.ready.insert(position, read);
        }
    }

    /// Removes the next read that can be served.
    pub fn next_ready(&mut self) -> Option<Read> {
        let (_, read) = self.ready.pop_first()?;
        self.bytes -= read.bytes;
        Some(read)
    }

    /// Whether any read can be served in this turn.
    pub fn is_any_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    fn deduct(&mut self, taken: Vec<Read>) -> Vec<Read> {
        self.bytes -= taken.iter().map(|read| read.bytes).sum::<usize>();
        taken
    }

    /// Memory that all reads take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Makes those reads ready that need not wait for log time any more. `is_decided` tells whether
    /// that is true for a read. A read also waits if an earlier one of its connection does. The
    /// result can change only when an entry is applied, so nothing is checked until then.
    pub fn release_by_log_time(&mut self, applied: EntryId, is_decided: impl Fn(&Read) -> bool) {
        if self.for_log_time.is_empty() || self.log_time_checked_at == applied {
            return;
        }
        self.log_time_checked_at = applied;

        // The map is ordered by ticket, so the reads of a connection follow each other.
        let mut blocked_connection = None;
        let decided = self.for_log_time.extract_if(.., |ticket, read| {
            let is_decided = blocked_connection != Some(ticket.connection) && is_decided(read);
            blocked_connection = if is_decided { None } else { Some(ticket.connection) };
            is_decided
        });
        self.ready.extend(decided.map(|(_, read)| with_position(read)));
    }

    /// Whether an earlier read of this ticket's connection waits for log time.
    pub fn waits_behind_another(&self, ticket: Ticket) -> bool {
        self.for_log_time.range(first_of(ticket.connection)..ticket).next().is_some()
    }

    /// Removes the reads that a connection sent before the write with this ticket, which is about
    /// to be applied. The connection has `count` unserved reads. None of them waits for an entry:
    /// they could only wait for earlier writes, which are applied by now.
    pub fn take_before(&mut self, ticket: Ticket, count: u32) -> Vec<Read> {
        let is_own = |other: Ticket| other.connection == ticket.connection;

        // The reads that wait for log time are ordered by ticket, so they need no search.
        let own = first_of(ticket.connection)..ticket;
        let after_log_time = self.for_log_time.extract_if(own, |_, _| true);
        let mut before: Vec<Read> = after_log_time.map(|(_, read)| read).collect();
        let mut remaining = (count as usize).saturating_sub(before.len());

        let ready = self.ready.keys().map(|&(_, other)| other);
        let end = end_of_own(ready, ticket, &mut remaining);
        let places = self.ready.keys().take(end).filter(|(_, other)| is_own(*other));
        let places: Vec<_> = places.copied().collect();
        for place in &places {
            if let Some(read) = self.ready.remove(place) {
                before.push(read);
            }
        }

        // The reads of other connections return to the front of the queue, in their order.
        let unconfirmed = self.for_read_index.iter().map(|read| read.ticket);
        let end = end_of_own(unconfirmed, ticket, &mut remaining);
        let (taken, others): (Vec<Read>, Vec<Read>) =
            self.for_read_index.drain(..end).partition(|read| is_own(read.ticket));
        for read in others.into_iter().rev() {
            self.for_read_index.push_front(read);
        }
        before.extend(taken);

        self.deduct(before)
    }

    /// Removes the reads that were sent before any of these writes on the same connection.
    pub fn take_before_writes(&mut self, writes: impl Iterator<Item = Ticket>) -> Vec<Read> {
        let mut last: BTreeMap<u64, u64> = BTreeMap::new();
        for Ticket { connection, number } in writes {
            let last = last.entry(connection).or_default();
            *last = (*last).max(number);
        }

        let is_before = |ticket: Ticket| {
            last.get(&ticket.connection).is_some_and(|&number| ticket.number < number)
        };
        self.take(|read| is_before(read.ticket))
    }

    /// Whether the last `count` reads that wait for their read index are all of this connection.
    pub fn are_last(&self, connection: u64, count: usize) -> bool {
        let last = self.for_read_index.iter().rev().take(count);
        last.filter(|read| read.ticket.connection == connection).count() == count
    }

    /// Removes the last `count` reads that wait for their read index.
    pub fn take_last(&mut self, count: usize) -> Vec<Read> {
        let rest = self.for_read_index.len().saturating_sub(count);
        let taken = self.for_read_index.drain(rest..).collect();
        self.deduct(taken)
    }

    /// Removes the reads whose deadline has passed. `postponed` returns a later deadline for a read
    /// that has to keep waiting.
    pub fn take_expired(
        &mut self,
        now: Time,
        postponed: impl Fn(&Read) -> Option<Time>,
    ) -> Vec<Read> {
        if !self.due.is_reached(now) {
            return Vec::new();
        }

        // Once a read fails, the later ones of its connection are postponed no more.
        let failing = self.iter().filter(|read| read.deadline <= now && postponed(read).is_none());
        let failing = BTreeSet::from_iter(failing.map(|read| read.ticket.connection));
        let waiting = self.for_read_index.iter_mut().chain(self.for_entry.values_mut());
        for read in waiting.chain(self.ready.values_mut()).filter(|read| read.deadline <= now) {
            if !failing.contains(&read.ticket.connection) {
                read.deadline = postponed(read).unwrap_or(read.deadline);
            }
        }

        let taken = self.take(|read| read.deadline <= now);
        // Later reads may have waited for these.
        self.log_time_checked_at = EntryId::ZERO;
        self.due = self.iter().map(|read| read.deadline).collect();
        taken
    }

    /// All reads, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &Read> {
        let waiting = self.for_read_index.iter().chain(self.for_entry.values());
        waiting.chain(self.for_log_time.values()).chain(self.ready.values())
    }

    /// The numbers of the reads of a connection.
    pub fn numbers_of(&self, connection: u64) -> BTreeSet<u64> {
        let own = self.iter().filter(|read| read.ticket.connection == connection);
        own.map(|read| read.ticket.number).collect()
    }

    /// Removes the matching reads.
    pub fn take(&mut self, is_taken: impl Fn(&Read) -> bool) -> Vec<Read> {
        let (taken, rest): (VecDeque<Read>, VecDeque<Read>) =
            self.for_read_index.drain(..).partition(&is_taken);
        self.for_read_index = rest;
        let mut taken = Vec::from(taken);

        let for_entry = self.for_entry.extract_if(.., |_, read| is_taken(read));
        taken.extend(for_entry.map(|(_, read)| read));
        let for_log_time = self.for_log_time.extract_if(.., |_, read| is_taken(read));
        taken.extend(for_log_time.map(|(_, read)| read));
        let ready = self.ready.extract_if(.., |_, read| is_taken(read));
        taken.extend(ready.map(|(_, read)| read));
        self.deduct(taken)
    }

    /// Number of reads.
    pub fn len(&self) -> usize {
        let for_log = self.for_entry.len() + self.for_log_time.len();
        self.for_read_index.len() + for_log + self.ready.len()
    }

    /// The earliest log time that a read waits for, in milliseconds.
    pub fn earliest_stamp_ms(&self) -> Option<u64> {
        self.for_log_time.values().map(|read| read.stamp_ms).min()
    }

    /// A lower bound for all deadlines.
    pub fn deadline(&self) -> Option<Time> {
        self.due.at()
    }
}

/// A read with its key in [`Reads::ready`].
fn with_position(read: Read) -> ((Option<ReadId>, Ticket), Read) {
    ((read.read_id, read.ticket), read)
}

/// Returns the number of reads, counted from the front of `queue`, among which all those are that
/// the ticket's connection sent before it. `remaining` is how many such reads there can be at most;
/// it is reduced by those found. It ends the search early: without it, each applied write would
/// look through all waiting reads.
fn end_of_own(queue: impl Iterator<Item = Ticket>, ticket: Ticket, remaining: &mut usize) -> usize {
    let mut end = 0;
    for (place, other) in (1..).zip(queue) {
        if *remaining == 0 || (other.connection == ticket.connection && other > ticket) {
            break;
        }
        if other.connection == ticket.connection {
            end = place;
            *remaining -= 1;
        }
    }
    end
}

/// The lowest ticket that a connection can have.
fn first_of(connection: u64) -> Ticket {
    Ticket { connection, number: 0 }
}
