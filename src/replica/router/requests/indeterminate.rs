//! The writes that have a reply, but whose effect this node hasn't seen yet.
//!
//! A write is *settled* once this node has applied it, or knows that it will never take effect. Two
//! kinds of writes get their reply earlier:
//!
//! - The leader has answered a forwarded write before this node has applied its entry.
//! - The client was told that the outcome is unknown. Such an *unknown write* may still take
//!   effect.
//!
//! A write that changes nothing waits for both kinds. Any request but a stale read waits for the
//! second kind, if it names one of its keys. Otherwise a client could find its INCR missing, repeat
//! it, and count twice.
//!
//! An unknown write is settled by any later entry of this node's log if this node has appended it, and
//! by any entry of a later term. But a forwarded one may still be on its way, or wait at the leader.
//! So the node at once forwards an *empty write* for the same connection. The leader keeps a
//! connection's order, and drops a late request once it has seen a later one. If the empty write is
//! committed, the unknown one has taken effect before it, or never will.
//!
//! A read has to request its read index after that. So while there is an unknown write, no read begins
//! to wait in its connection's input, where it would share the read index of an earlier read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::raft::{EntryId, Index, Term, Time};
use crate::replica::group::Ticket;
use crate::replica::group::requests::key_hashes::{KeyHash, key_hashes, names_any};
use crate::request::{Batch, Command, Consistency, Many, Reply, Request, Verb};

/// The pause after an empty write has failed.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A write that was returned to its queue unexecuted counts as indeterminate for this long after it was
/// sent again. It gets a new id then, which no waiting write knows. The span is twice the longest
/// wait of a write that changes nothing.
const RESEND_SPAN: Duration = Duration::from_millis(200);

/// The memory that a key or a connection takes here, roughly.
const KEY_BYTES: usize = 40;
const CONNECTION_BYTES: usize = 200;

/// Beyond this many answered writes, further ones share the last record.
const MAX_ANSWERED: usize = 32;

/// Where a write was when its outcome became unknown.
#[derive(Debug, Clone, Copy)]
pub enum Whereabouts {
    /// This node has appended it as this entry.
    Appended(EntryId),
    /// This node has forwarded it with this id, to the leader of this term.
    Forwarded { id: u64, term: Term },
}

/// The unknown writes of one connection, which may have closed. Settling the last settles all.
#[derive(Debug, Default)]
struct Unknown {
    keys: Vec<KeyHash>,
    /// They are settled once this entry or a later one is applied.
    settled_by: EntryId,
    /// The ids of the first and the last one that was forwarded.
    forwards: Option<(u64, u64)>,
    /// The number of the empty write that is in flight behind them.
    empty_write: Option<u64>,
}

/// Forwarded writes that the leader has answered.
#[derive(Debug)]
struct Answered {
    lowest_id: u64,
    /// They are settled once this entry is applied.
    entry: EntryId,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Indeterminate {
    answered: VecDeque<Answered>,
    /// The unknown writes, by their connections.
    unknown: BTreeMap<u64, Unknown>,
    /// Their keys, each with its connection.
    keys: BTreeSet<(KeyHash, u64)>,
    /// The connection of each empty write in flight, by the number of that write.
    empty_writes: BTreeMap<u64, u64>,
    last_number: u64,
    /// No empty write is sent before this time.
    retry_at: Time,
    /// The end of the last [`RESEND_SPAN`].
    resends_until: Time,
}

impl Indeterminate {
    /// The memory that the unknown writes take. It counts towards the limit on pending requests.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.keys.len() * KEY_BYTES + self.unknown.len() * CONNECTION_BYTES
    }

    /// Notes that the leader has answered a write when it had applied an entry that this node hasn't.
    pub fn note_answered(&mut self, id: u64, entry: EntryId) {
        let is_full = self.answered.len() >= MAX_ANSWERED;
        match self.answered.back_mut() {
            Some(last) if is_full => {
                last.lowest_id = last.lowest_id.min(id);
                last.entry = last.entry.max(entry);
            }
            _ => self.answered.push_back(Answered { lowest_id: id, entry }),
        }
    }

    /// Notes that a client of this node is told that the outcome of a write is unknown.
    pub fn note_unknown(&mut self, ticket: Ticket, batch: &Batch, whereabouts: Whereabouts) {
        if !ticket.source().is_own_client() {
            return;
        }

        let unknown = self.unknown.entry(ticket.connection).or_default();
        let settled_by = match whereabouts {
            Whereabouts::Appended(entry) => entry,
            Whereabouts::Forwarded { id, term } => {
                let (first, last) = unknown.forwards.unwrap_or((id, id));
                unknown.forwards = Some((first.min(id), last.max(id)));
                // Any entry of a later term settles it.
                EntryId { term: Term(term.0 + 1), index: Index(0) }
            }
        };
        unknown.settled_by = unknown.settled_by.max(settled_by);
        // An empty write that is in flight may be ahead of this one.
        unknown.empty_write = None;

        for key in key_hashes(batch) {
            if self.keys.insert((key, ticket.connection)) {
                unknown.keys.push(key);
            }
        }
    }

    /// Notes that a write has had no effect, and waits to be sent again.
    pub fn note_resend(&mut self, now: Time) {
        self.resends_until = now + RESEND_SPAN;
    }

    /// Whether any write has an unknown outcome.
    #[inline]
    pub fn has_unknown(&self) -> bool {
        !self.unknown.is_empty()
    }

    /// Whether a request has to wait for an unknown write.
    #[inline]
    pub fn holds_back(&self, request: &Request) -> bool {
        !self.keys.is_empty() && self.has_key_of(request, |_| true)
    }

    /// Whether a request has to wait for an unknown write that this node has forwarded.
    pub fn holds_back_for_forward(&self, request: &Request) -> bool {
        self.has_key_of(request, |connection| self.unknown[&connection].forwards.is_some())
    }

    /// Whether a request names a key of the unknown writes of a connection that `counts`.
    fn has_key_of(&self, request: &Request, counts: impl Fn(u64) -> bool) -> bool {
        let Request::Run { batch, consistency, .. } = request else { return false };
        // A client that accepts stale data never waits.
        if *consistency == Consistency::Stale && !batch.is_write() {
            return false;
        }

        let writers_of = |key| self.keys.range((key, 0)..=(key, u64::MAX));
        names_any(batch, |key| writers_of(key).any(|&(_, connection)| counts(connection)))
    }

    /// Whether a write that was forwarded with this id or a lower one is among these.
    pub fn has_forward_through(&self, now: Time, id: u64) -> bool {
        let is_meant = |unknown: &Unknown| unknown.forwards.is_some_and(|(first, _)| first <= id);
        let has_unknown = self.unknown.values().any(is_meant);
        has_unknown
            || now < self.resends_until
            || self.answered.iter().any(|answered| answered.lowest_id <= id)
    }

    /// Notes that this node is about to apply the write that it has forwarded with this id.
    pub fn note_committed(&mut self, id: u64, entry: EntryId) {
        for unknown in self.unknown.values_mut() {
            if unknown.forwards.is_some_and(|(_, last)| last == id) {
                unknown.settled_by = entry;
            }
        }
    }

    /// Forgets the writes that are settled, now that this entry is applied.
    #[inline]
    pub fn note_applied(&mut self, applied: EntryId) {
        while self.answered.pop_front_if(|answered| answered.entry <= applied).is_some() {}
        if self.unknown.is_empty() {
            return;
        }

        let settled = self.unknown.iter().filter(|(_, unknown)| unknown.settled_by <= applied);
        for connection in Vec::from_iter(settled.map(|(&connection, _)| connection)) {
            self.remove(connection);
        }
    }

    fn remove(&mut self, connection: u64) -> Option<Unknown> {
        let unknown = self.unknown.remove(&connection)?;
        for &key in &unknown.keys {
            self.keys.remove(&(key, connection));
        }
        Some(unknown)
    }

    /// Returns the empty writes that have to be sent now, to the leader of this term.
    #[inline]
    pub fn take_empty_writes(&mut self, now: Time, term: Term) -> Vec<(Ticket, Request)> {
        let mut writes = Vec::new();
        if now < self.retry_at {
            return writes;
        }

        for (&connection, unknown) in &mut self.unknown {
            // A former leader that needs a relay gets no entry that would settle its own writes.
            let needs_one = unknown.forwards.is_some() || unknown.settled_by.term < term;
            if needs_one && unknown.empty_write.is_none() {
                self.last_number += 1;
                unknown.empty_write = Some(self.last_number);
                self.empty_writes.insert(self.last_number, connection);
                let ticket = Ticket { connection: Ticket::SETTLING, number: self.last_number };
                writes.push((ticket, empty_write()));
            }
        }
        writes
    }

    /// The connection for which a request is forwarded: its own, unless it is an empty write.
    #[inline]
    pub fn connection_for(&self, ticket: Ticket) -> u64 {
        if ticket.connection != Ticket::SETTLING {
            return ticket.connection;
        }
        self.empty_writes.get(&ticket.number).copied().unwrap_or(ticket.connection)
    }

    /// Takes the reply to an empty write, which has seen the log up to `seen`.
    pub fn on_reply(&mut self, now: Time, number: u64, reply: &Reply, seen: EntryId) {
        let Some(connection) = self.empty_writes.remove(&number) else { return };
        let Some(unknown) = self.unknown.get_mut(&connection) else { return };
        if unknown.empty_write != Some(number) {
            return;
        }
        unknown.empty_write = None;

        if !matches!(reply, Reply::Answers(_) | Reply::GuardFailed) {
            self.retry_at = now + RETRY_AFTER;
            return;
        }

        // A read gets its read index only from now on. A write that changes nothing may have an
        // older one.
        let settled = self.remove(connection);
        if let Some((first, _)) = settled.and_then(|unknown| unknown.forwards) {
            self.note_answered(first, seen);
        }
    }

    /// The time at which an empty write may be sent again.
    pub fn wake_at(&self, now: Time) -> Option<Time> {
        Some(self.retry_at).filter(|&at| at > now)
    }
}

/// A request that gets an entry, and changes nothing.
fn empty_write() -> Request {
    // A list without keys suits every shard.
    let no_keys = Many::new(Verb::Delete, 0, std::iter::empty());
    let batch = Batch::of(Command::Many(no_keys.expect("a list of names is never incomplete")));
    Request::Run { batch, consistency: Consistency::Linearizable, session: None }
}
