//! Linearizable reads that need no log entry (thesis section 6.4).
//!
//! A node can serve a read once it has applied all entries that were committed when the read
//! arrived. The index of the last of them is the *read index*. Only a leader knows it, and only if
//! no other node leads by then. It proves that by its lease, or by a round of heartbeats that it
//! sends after the read has arrived.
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
/// Invariants: `confirmed <= requested <= next`, and both parts of `waiting` increase.
#[derive(Debug, Clone)]
pub struct Reads {
    /// The id of the next read.
    next: ReadId,
    /// The last id that was given to a read.
    requested: ReadId,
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
            confirmed: start,
            waiting: VecDeque::new(),
            sent_request: None,
        }
    }

    /// Adds a read. All reads until [`Reads::end_turn`] get the same id.
    pub fn add(&mut self) -> ReadId {
        self.requested = self.next;
        self.next
    }

    /// The id that the next read will get.
    pub fn next(&self) -> ReadId {
        self.next
    }

    /// Whether a read was added since the last [`Reads::end_turn`].
    pub fn has_new(&self) -> bool {
        self.requested == self.next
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

/// A request for a read index.
#[derive(Debug, Clone, Copy)]
pub struct ReadRequest {
    /// The node that needs it: the leader itself, or one of its followers.
    pub node: NodeId,
    /// The last read that it is for.
    pub id: ReadId,
}

/// The leader's heartbeat rounds, and the reads that wait for the responses to one.
///
/// Rounds are numbered within a term, and a node leads a term only once. So a response with the
/// right term and number belongs to that very round.
#[derive(Debug, Clone, Default)]
pub struct Rounds {
    latest: u64,
    /// The latest rounds and when they were sent.
    sent: VecDeque<(u64, Time)>,
    /// Requests for which no round was sent yet.
    new_requests: Vec<ReadRequest>,
    /// Requests that wait for the responses to a round, with their read index.
    waiting: VecDeque<(u64, Index, ReadRequest)>,
}

impl Rounds {
    /// The number of the latest round.
    pub fn latest(&self) -> u64 {
        self.latest
    }

    /// Adds a request for a read index. It replaces an earlier one of the same node for which no
    /// round was sent yet, because the new read index is valid for both.
    pub fn add(&mut self, request: ReadRequest) {
        self.new_requests.retain(|earlier| earlier.node != request.node);
        self.new_requests.push(request);
    }

    /// Whether there are requests for which no round was sent yet.
    pub fn has_new(&self) -> bool {
        !self.new_requests.is_empty()
    }

    /// Whether there are requests that wait for the responses to a round.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Removes and returns the requests for which no round was sent yet, because they need none.
    pub fn take_new(&mut self) -> Vec<ReadRequest> {
        std::mem::take(&mut self.new_requests)
    }

    /// Starts a round at `now` and returns its number. Its time is kept for `keep`. The new
    /// requests wait for this round, unless the leader doesn't know the commit index yet (`None`).
    pub fn start(&mut self, now: Time, keep: Duration, commit: Option<Index>) -> u64 {
        self.latest += 1;
        while self.sent.front().is_some_and(|&(_, at)| now.since(at) > keep) {
            self.sent.pop_front();
        }
        self.sent.push_back((self.latest, now));

        if let Some(commit) = commit {
            let latest = self.latest;
            self.waiting
                .extend(self.new_requests.drain(..).map(|request| (latest, commit, request)));
        }
        self.latest
    }

    /// Forgets when the rounds were sent, so that responses to them give no lease.
    pub fn forget_times(&mut self) {
        self.sent.clear();
    }

    /// The time at which a round was sent. `None` if it is no longer kept.
    pub fn sent_at(&self, round: u64) -> Option<Time> {
        let place = self.sent.binary_search_by_key(&round, |&(round, _)| round).ok()?;
        let (_, sent_at) = self.sent[place];
        Some(sent_at)
    }

    /// Notes that a majority has responded to `round`. Returns the requests that waited for it or
    /// an earlier one, each with its read index.
    pub fn confirm(&mut self, round: u64) -> Vec<(ReadRequest, Index)> {
        let mut confirmed = Vec::new();
        while let Some(&(waits_for, index, request)) = self.waiting.front()
            && waits_for <= round
        {
            confirmed.push((request, index));
            self.waiting.pop_front();
        }
        confirmed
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

    #[test]
    fn a_read_waits_for_a_round_that_starts_after_it() {
        let keep = Duration::from_secs(1);
        let mut rounds = Rounds::default();
        let early = rounds.start(Time::ZERO, keep, Some(Index(1)));
        rounds.add(ReadRequest { node: NodeId(1), id: ReadId(1) });
        assert!(rounds.confirm(early).is_empty(), "that round started before the read arrived");
        let round = rounds.start(Time::ZERO, keep, Some(Index(7)));
        let confirmed = rounds.confirm(round);
        assert_eq!(confirmed.len(), 1);
        assert_eq!(confirmed[0].1, Index(7));
    }
}
