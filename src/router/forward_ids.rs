//! The forwarded requests without a reply, on the sender and on the receiver, by their ids.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use crate::group::pending::{EarliestDeadline, PendingRequest, Ticket};
use crate::mutants::{self, Mutant};
use crate::raft::{NodeId, Term, Time};

/// Set in the connection numbers that stand for connections of other nodes. The numbers of this
/// node's own connections are lower.
const PEER_CONNECTION_BIT: u64 = 1 << 63;

/// The number of lower bits of a request id that count the requests. The bits above them differ
/// between processes.
const COUNT_BITS: u32 = 40;

/// A request that was forwarded to the leader.
#[derive(Debug, Clone)]
pub struct SentForward {
    /// The client's request, in case it has to be sent again.
    pub pending: PendingRequest,
    /// The node that it was sent to.
    pub to: NodeId,
    /// The term in which that node was known to lead.
    pub term: Term,
    /// Memory that the request takes.
    pub bytes: usize,
}

/// The requests that this node has forwarded and that have no reply yet.
#[derive(Debug, Clone, Default)]
pub(super) struct SentForwards {
    last: u64,
    sent: BTreeMap<u64, SentForward>,
    bytes: usize,
    due: EarliestDeadline,
}

impl SentForwards {
    /// Starts the ids of this process at a random number. Otherwise a reply to an earlier process
    /// of this node could be taken for one to this process.
    pub fn starting_at(random: u64) -> Self {
        Self { last: random << COUNT_BITS, ..Self::default() }
    }

    /// Adds a request, and returns the id that its reply will have.
    pub fn insert(&mut self, sent: SentForward) -> u64 {
        self.last += 1;
        self.bytes += sent.bytes;
        self.due.note(sent.pending.deadline);
        self.sent.insert(self.last, sent);
        self.last
    }

    /// Removes the request that a reply from `from` belongs to, if it still waits for one.
    pub fn take_answered(&mut self, from: NodeId, id: u64) -> Option<SentForward> {
        if self.sent.get(&id)?.to != from {
            return None;
        }
        let sent = self.sent.remove(&id)?;
        self.bytes -= sent.bytes;
        Some(sent)
    }

    fn take(&mut self, is_taken: impl Fn(&SentForward) -> bool) -> Vec<SentForward> {
        let taken: Vec<SentForward> =
            self.sent.extract_if(.., |_, sent| is_taken(sent)).map(|(_, sent)| sent).collect();
        self.bytes -= taken.iter().map(|sent| sent.bytes).sum::<usize>();
        taken
    }

    /// Removes the requests that were sent to leaders of earlier terms than this. No reply to them
    /// is expected any more, but they may have been executed.
    pub fn take_outdated(&mut self, term: Term) -> Vec<SentForward> {
        self.take(|sent| sent.term < term)
    }

    /// Removes the requests whose deadline has passed.
    pub fn take_expired(&mut self, now: Time) -> Vec<SentForward> {
        if !self.due.is_reached(now) {
            return Vec::new();
        }
        let taken = self.take(|sent| sent.pending.deadline <= now);
        self.due = self.sent.values().map(|sent| sent.pending.deadline).collect();
        taken
    }

    /// A lower bound for all deadlines.
    pub fn deadline(&self) -> Option<Time> {
        self.due.at()
    }

    /// Memory that the requests take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of requests without a reply.
    pub fn len(&self) -> usize {
        self.sent.len()
    }
}

/// The requests that other nodes have forwarded to this one, and that it has not replied to.
#[derive(Debug, Clone, Default)]
pub struct ReceivedForwards {
    last: u64,
    waiting: BTreeMap<Ticket, (NodeId, u64)>,
    seen: BTreeMap<NodeId, u64>,
}

impl ReceivedForwards {
    /// Notes the id of a forwarded request. Returns whether the request is new.
    ///
    /// After a link broke, frames can still arrive on it when the next link is already open. Their
    /// ids are lower than those on the new link, so such requests are recognized and not executed.
    /// Otherwise one could take effect after later requests of its connection. A restart of this
    /// node forgets the ids, but it also closes all links, so no frame reaches two processes.
    pub fn note_if_new(&mut self, from: NodeId, id: u64) -> bool {
        let seen = self.seen.entry(from).or_default();
        let is_new = id >> COUNT_BITS != *seen >> COUNT_BITS
            || id > *seen
            || mutants::on(Mutant::ForwardedTwice);
        if is_new {
            *seen = id;
        }
        is_new
    }

    /// Adds the request with this id, of a connection of another node, and returns its ticket here.
    pub fn insert(&mut self, from: NodeId, connection: u64, id: u64) -> Ticket {
        self.last += 1;
        let ticket = Ticket { connection: connection_of_peer(from, connection), number: self.last };
        self.waiting.insert(ticket, (from, id));
        ticket
    }

    /// Removes a request. Returns the node that forwarded it, and its id there.
    pub fn remove(&mut self, ticket: Ticket) -> Option<(NodeId, u64)> {
        self.waiting.remove(&ticket)
    }
}

/// Whether the request with this ticket was forwarded by another node.
pub fn is_from_peer(ticket: Ticket) -> bool {
    ticket.connection >= PEER_CONNECTION_BIT
}

/// The number that stands for a connection of another node. Two connections may get the same
/// number; then their requests wait for each other, which is slower but still correct.
fn connection_of_peer(from: NodeId, connection: u64) -> u64 {
    foldhash::fast::FixedState::default().hash_one((from, connection)) | PEER_CONNECTION_BIT
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::Request;

    fn sent(term: u64, deadline: u64) -> SentForward {
        let (ticket, deadline) = (Ticket { connection: 1, number: 1 }, Time::from_millis(deadline));
        let pending =
            PendingRequest::new(ticket, Request::OpenSession, Default::default(), deadline);
        SentForward { pending, to: NodeId(1), term: Term(term), bytes: 0 }
    }

    #[test]
    fn only_the_first_reply_of_the_right_node_counts() {
        let mut sent_forwards = SentForwards::default();
        let id = sent_forwards.insert(sent(1, 10));
        assert!(
            sent_forwards.take_answered(NodeId(2), id).is_none(),
            "the request was sent to another node"
        );
        assert!(sent_forwards.take_answered(NodeId(1), id).is_some());
        assert!(sent_forwards.take_answered(NodeId(1), id).is_none(), "a second reply");
    }

    #[test]
    fn requests_to_an_earlier_leader_are_outdated() {
        let mut sent_forwards = SentForwards::default();
        sent_forwards.insert(sent(1, 10));
        sent_forwards.insert(sent(2, 20));
        assert_eq!(sent_forwards.take_outdated(Term(2)).len(), 1);
        assert!(sent_forwards.take_expired(Time::from_millis(19)).is_empty());
        assert_eq!(sent_forwards.take_expired(Time::from_millis(20)).len(), 1);
        assert_eq!(sent_forwards.len(), 0);
    }

    /// A follower may restart while the leader still works on a request of its last process. That
    /// reply must not reach a client of the new process.
    #[test]
    fn request_ids_of_two_processes_differ() {
        let mut before = SentForwards::starting_at(7);
        let mut after = SentForwards::starting_at(8);
        assert_ne!(before.insert(sent(1, 10)), after.insert(sent(1, 10)));
    }

    #[test]
    fn a_request_that_arrives_twice_or_late_is_not_new() {
        let mut received_forwards = ReceivedForwards::default();
        let mut sent_forwards = SentForwards::starting_at(7);
        let (first, second) =
            (sent_forwards.insert(sent(1, 10)), sent_forwards.insert(sent(1, 10)));
        assert!(received_forwards.note_if_new(NodeId(1), first));
        assert!(received_forwards.note_if_new(NodeId(1), second));
        assert!(
            !received_forwards.note_if_new(NodeId(1), second)
                && !received_forwards.note_if_new(NodeId(1), first)
        );
        assert!(received_forwards.note_if_new(NodeId(2), first), "an id of another node");
        let next = SentForwards::starting_at(3).insert(sent(1, 10));
        assert!(received_forwards.note_if_new(NodeId(1), next), "an id of another process");
    }

    #[test]
    fn requests_of_one_remote_connection_get_the_same_connection_number() {
        let mut received_forwards = ReceivedForwards::default();
        let first = received_forwards.insert(NodeId(1), 7, 100);
        let second = received_forwards.insert(NodeId(1), 7, 101);
        let other = received_forwards.insert(NodeId(2), 7, 100);
        assert!(first.connection == second.connection && first.number < second.number);
        assert_ne!(first.connection, other.connection);
        assert!(is_from_peer(first) && !is_from_peer(Ticket { connection: 7, number: 1 }));
        assert_eq!(received_forwards.remove(second), Some((NodeId(1), 101)));
    }
}
