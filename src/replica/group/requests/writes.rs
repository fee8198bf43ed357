//! The tickets of the writes whose entries are in the log, until those entries are applied.
//!
//! Index and term identify an entry, because another leader's entry can get the same index. A
//! pending write survives a change of leader, because its entry may still be committed.

use std::collections::VecDeque;

use bytes::Bytes;

use super::ticket::Ticket;
use crate::acl::AuthContext;
use crate::fsm::{Action, Proposal};
use crate::raft::{EntryId, Index, Term};
use crate::request::{Consistency, Reply, Request};

/// A client's write whose entry is in the log.
#[derive(Debug, Clone)]
pub struct PendingWrite {
    /// The request to reply to.
    pub ticket: Ticket,
    /// The size of its command in the log, and of its omitted reply.
    pub entry_bytes: usize,
    /// The auth context of its client, if its entry reads keys and this node has to count that.
    pub reader: Option<Box<AuthContext>>,
    /// The reply of its scripts, if its entry has an empty one in its place.
    pub omitted_reply: Option<Box<Reply>>,
}

/// Returns the request from which the command of an entry was made, if that is a batch without scripts.
pub fn request_in(command: Bytes) -> Option<Request> {
    let Action::Run { batch, session } = Proposal::decode(command).ok()?.action else {
        return None;
    };
    Some(Request::Run { batch, consistency: Consistency::Linearizable, session })
}

/// The pending writes of this node, by their entries.
///
/// Invariants: the writes are ordered by index, then by term; `entry_bytes` is the sum over all
/// of them.
#[derive(Debug, Clone, Default)]
pub struct Writes {
    by_entry: VecDeque<(EntryId, PendingWrite)>,
    entry_bytes: usize,
    applied_term: Term,
}

impl Writes {
    /// Adds the write that this entry carries.
    pub fn insert(&mut self, entry: EntryId, write: PendingWrite) {
        self.entry_bytes += write.entry_bytes;

        // The new entry is the last one, unless this node has led before and a later leader has
        // replaced entries that it had proposed then.
        let is_before = |(other, _): &(EntryId, PendingWrite)| key_of(*other) < key_of(entry);
        let place = match self.by_entry.back().is_none_or(is_before) {
            true => self.by_entry.len(),
            false => self.by_entry.partition_point(is_before),
        };
        self.by_entry.insert(place, (entry, write));
    }

    /// The pending write that this entry carries, if any.
    pub fn get(&self, entry: EntryId) -> Option<&PendingWrite> {
        // Entries are applied in order, so it is usually the first.
        if let Some((_, write)) = self.by_entry.front().filter(|(first, _)| *first == entry) {
            return Some(write);
        }

        let place = self.by_entry.binary_search_by_key(&key_of(entry), |(other, _)| key_of(*other));
        let (_, write) = &self.by_entry[place.ok()?];
        Some(write)
    }

    /// Removes the writes whose outcome is known now that `entry` is applied. These are all writes
    /// up to its index, and those of earlier terms after it.
    ///
    /// The write in `entry` itself is done. All the others had no effect, because another entry
    /// took their place: in any log, the entries behind a committed entry are of the same term or a
    /// later one.
    pub fn take_settled(&mut self, entry: EntryId) -> Settled {
        let mut settled = Settled::default();
        if entry.term > self.applied_term {
            self.applied_term = entry.term;
            let replaced = self.take(|other| other.index > entry.index && other.term < entry.term);
            settled.replaced = replaced.into_iter().map(|(_, write)| write).collect();
        }

        let is_taken = |(other, _): &mut (EntryId, PendingWrite)| other.index <= entry.index;
        while let Some((other, write)) = self.by_entry.pop_front_if(is_taken) {
            self.entry_bytes -= write.entry_bytes;
            if other == entry {
                settled.done = Some(write.ticket);
                settled.omitted_reply = write.omitted_reply;
            } else {
                settled.replaced.push(write);
            }
        }
        settled
    }

    pub fn remove(&mut self, entry: EntryId) {
        let place = self.by_entry.binary_search_by_key(&key_of(entry), |(other, _)| key_of(*other));
        if let Some((_, write)) = place.ok().and_then(|place| self.by_entry.remove(place)) {
            self.entry_bytes -= write.entry_bytes;
        }
    }

    /// All writes, in the order of their entries.
    pub(in crate::replica::group) fn iter(&self) -> impl Iterator<Item = &(EntryId, PendingWrite)> {
        self.by_entry.iter()
    }

    pub fn take(&mut self, matches: impl Fn(EntryId) -> bool) -> Vec<(EntryId, PendingWrite)> {
        let (taken, rest): (VecDeque<_>, VecDeque<_>) =
            self.by_entry.drain(..).partition(|(entry, _)| matches(*entry));
        self.by_entry = rest;
        self.entry_bytes -= taken.iter().map(|(_, write)| write.entry_bytes).sum::<usize>();
        taken.into()
    }

    /// The size of all pending commands in the log, and of their omitted replies.
    pub fn entry_bytes(&self) -> usize {
        self.entry_bytes
    }

    /// Whether this node has proposed one of the writes. It has forwarded the others, which take
    /// no room in its account of the log.
    pub fn has_own(&self) -> bool {
        self.entry_bytes > 0
    }

    /// Whether there are no pending writes.
    pub fn is_empty(&self) -> bool {
        self.by_entry.is_empty()
    }

    /// Number of pending writes.
    pub fn len(&self) -> usize {
        self.by_entry.len()
    }
}

/// Orders entries by index. An [`EntryId`] by itself is ordered by term.
fn key_of(entry: EntryId) -> (Index, Term) {
    (entry.index, entry.term)
}

/// The outcomes that are known once an entry is applied.
#[derive(Debug, Default)]
pub struct Settled {
    /// The write that this entry carried.
    pub done: Option<Ticket>,
    /// The reply that was left out of that write's entry.
    pub omitted_reply: Option<Box<Reply>>,
    /// Writes that had no effect, because other entries replaced theirs.
    pub replaced: Vec<PendingWrite>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(number: u64) -> PendingWrite {
        let ticket = Ticket { connection: 1, number };
        PendingWrite { ticket, entry_bytes: 1, reader: None, omitted_reply: None }
    }

    fn numbers(writes: &[PendingWrite]) -> Vec<u64> {
        writes.iter().map(|write| write.ticket.number).collect()
    }

    /// This node led term 2, lost the entries that it had proposed behind index 4, and now leads
    /// term 5. So writes of both terms are pending, and the later writes have the lower indexes.
    #[test]
    fn a_write_has_the_outcome_of_its_own_entry() {
        let mut writes = Writes::default();
        for index in 3..=8 {
            writes.insert(EntryId::new(2, index), write(index));
        }
        for index in 5..=6 {
            writes.insert(EntryId::new(5, index), write(10 * index));
        }
        assert_eq!(writes.get(EntryId::new(5, 6)).unwrap().ticket.number, 60);
        assert_eq!(writes.get(EntryId::new(2, 6)).unwrap().ticket.number, 6);
        assert!(writes.get(EntryId::new(5, 7)).is_none());

        let settled = writes.take_settled(EntryId::new(2, 3));
        assert_eq!((settled.done.unwrap().number, settled.replaced.len()), (3, 0));

        // The no-op of term 5 has the index of a write of term 2.
        let settled = writes.take_settled(EntryId::new(5, 4));
        assert_eq!((settled.done, numbers(&settled.replaced)), (None, vec![5, 6, 7, 8, 4]));
        assert_eq!(writes.take_settled(EntryId::new(5, 5)).done.unwrap().number, 50);

        writes.remove(EntryId::new(5, 6));
        assert_eq!((writes.len(), writes.entry_bytes()), (0, 0));
    }
}
