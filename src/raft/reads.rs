//! Linearizable reads that need no log entry (thesis section 6.4).
//!
//! A node can serve a read once it has applied all entries that were committed when the read
//! arrived. The index of the last of them is the *read index*. Only a leader knows it, and only if
//! no other node leads by then; [`read_index`](super::read_index) says how it makes sure of that.
//!
//! All reads that arrive in one turn share a [`ReadId`]. Ids increase, and a read index is valid
//! for all earlier reads, too. So the memory that this takes doesn't grow with the number of reads.
//!
//! Each process numbers its reads from a random start, so that it ignores the answers that were
//! meant for an earlier process of the same node.

use std::collections::VecDeque;
use std::time::Duration;

use super::entry::{Index, NodeId};
use super::message::ReadId;
use super::time::Time;

/// The reads of this node's clients, whatever its role.
///
/// Invariants: `confirmed <= requested <= next` and `urgent <= requested`, and both parts of `waiting` increase.
#[derive(Debug, Clone)]
pub struct Reads {
    /// The id of the next read.
    next: ReadId,
    /// The last id that was given to a read.
    requested: ReadId,
    /// The last id that was given to a read which waits for no write.
    urgent: ReadId,
    /// The last id that has a read index.
    confirmed: ReadId,
    /// Reads that wait until their read index is applied.
    waiting: VecDeque<(ReadId, Index)>,
    /// The last request to a leader.
    sent_request: Option<SentRequest>,
}

#[derive(Debug, Clone, Copy)]
struct SentRequest {
    leader: NodeId,
    id: ReadId,
    /// The time at which to ask again, if the leader doesn't respond.
    retry_at: Time,
}

impl Reads {
    /// Creates an empty list whose ids count up from about a quarter of `start`.
    pub fn starting_at(start: u64) -> Self {
        // This is so far below the largest number that the ids never reach it.
        let start = ReadId((start >> 2).max(1));
        Self {
            next: ReadId(start.0 + 1),
            requested: start,
            urgent: start,
            confirmed: start,
            waiting: VecDeque::new(),
            sent_request: None,
        }
    }

    /// Adds a read. All reads until [`Reads::end_turn`] get the same id.
    pub fn add(&mut self) -> ReadId {
        self.urgent = self.next;
        self.add_behind_write()
    }

    /// Adds a read that has to wait for the commit of a write anyway.
    pub fn add_behind_write(&mut self) -> ReadId {
        self.requested = self.next;
        self.next
    }

    /// Whether all reads with a later id than this are confirmed, or wait for a write.
    pub fn are_behind_writes_after(&self, id: ReadId) -> bool {
        self.urgent <= id.max(self.confirmed)
    }

    /// The id that the next read will get.
    pub fn next(&self) -> ReadId {
        self.next
    }

    /// Whether a read was added since the last [`Reads::end_turn`].
    pub fn has_new(&self) -> bool {
        self.requested == self.next
    }

    /// Whether the read index for this id will come without a wait for a commit.
    pub fn is_requested(&self, id: ReadId) -> bool {
        id <= self.urgent
    }

    /// Ends a turn. The next read gets a new id.
    pub fn end_turn(&mut self) {
        if self.has_new() {
            self.next.0 += 1;
        }
    }

    /// The last read, if it has no read index yet.
    pub fn outstanding(&self) -> Option<ReadId> {
        (self.requested > self.confirmed).then_some(self.requested)
    }

    /// Sets the read index of all reads up to `id`.
    pub fn confirm(&mut self, id: ReadId, index: Index) {
        if id <= self.confirmed || id > self.requested {
            return;
        }
        self.confirmed = id;

        // Reads are released in order, so these can't overtake earlier ones with a higher index.
        match self.waiting.back_mut() {
            Some((last_id, last_index)) if *last_index >= index => *last_id = id,
            _ => self.waiting.push_back((id, index)),
        }
    }

    /// The last read that can be served once `applied` is applied. All earlier ones can be served,
    /// too.
    pub fn release(&mut self, applied: Index) -> Option<ReadId> {
        let mut released = None;
        while let Some(&(id, index)) = self.waiting.front()
            && index <= applied
        {
            released = Some(id);
            self.waiting.pop_front();
        }
        released
    }

    /// The id for which to ask this leader now. `None` if no read needs that, or if the leader was
    /// asked for the same id less than `timeout` ago.
    pub fn request_due(&mut self, leader: NodeId, timeout: Duration, now: Time) -> Option<ReadId> {
        let id = self.outstanding()?;
        let is_pending =
            |sent: SentRequest| sent.leader == leader && sent.id == id && now < sent.retry_at;
        if self.sent_request.is_some_and(is_pending) {
            return None;
        }

        self.sent_request = Some(SentRequest { leader, id, retry_at: now + timeout });
        Some(id)
    }

    /// The time at which to ask the leader again, if it doesn't respond.
    pub fn retry_at(&self) -> Option<Time> {
        self.outstanding()?;
        self.sent_request.map(|sent| sent.retry_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_of_one_turn_share_an_id() {
        let mut reads = Reads::starting_at(0);
        let first = reads.add();
        assert_eq!(reads.add(), first);
        reads.end_turn();
        let second = reads.add();
        assert!(second > first);

        reads.confirm(first, Index(5));
        assert_eq!(reads.outstanding(), Some(second));
        assert_eq!(reads.release(Index(4)), None, "not applied yet");
        reads.confirm(second, Index(5));
        assert_eq!(reads.release(Index(5)), Some(second));
    }

    #[test]
    fn responses_to_unknown_reads_are_ignored() {
        let mut reads = Reads::starting_at(1 << 40);
        let id = reads.add();
        reads.confirm(ReadId(3), Index(0));
        reads.confirm(ReadId(u64::MAX), Index(0));
        assert_eq!(reads.release(Index(9)), None);
        reads.confirm(id, Index(1));
        assert_eq!(reads.release(Index(9)), Some(id));
    }
}
