//! The forwarded requests without a reply, on the sender and on the receiver, by their ids.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use super::id_map::IdMap;
use super::relay::Path;
use crate::raft::{NodeId, Term};
use crate::replica::group::requests::ticket::Ticket;
use crate::replica::group::{Forward, Inquiry, Origin, RequestSource, Run};

/// The number of lower bits of a request id that count the requests. The bits above them differ
/// between processes.
const COUNT_BITS: u32 = 40;

/// A request that was forwarded to the leader.
#[derive(Debug, Clone, Copy)]
pub struct SentForward {
    /// The id that its reply and its entry will have.
    pub id: u64,
    /// The ticket of its slot.
    pub ticket: Ticket,
    /// The leader that it was sent to, and the term of that leader.
    pub path: Path,
    /// Whether this node will see the request's entry, if it gets one.
    pub is_traced: bool,
    /// Whether it is a write that needs an entry.
    pub is_write: bool,
}

/// The requests that this node has forwarded and that have no reply yet.
#[derive(Debug, Clone, Default)]
pub struct SentForwards {
    last: u64,
    sent: IdMap<SentForward>,
    /// A lower bound for the terms of all requests.
    lowest_term: Term,
}

impl SentForwards {
    /// Starts the ids of this process at a random number. Otherwise a reply to an earlier process
    /// of this node could be taken for one to this process.
    pub fn starting_at(random: u64) -> Self {
        Self { last: random << COUNT_BITS, ..Self::default() }
    }

    /// Returns a new id.
    pub fn next_id(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// The last id that was used.
    pub fn last_id(&self) -> u64 {
        self.last
    }

    /// Adds a request.
    pub fn insert(&mut self, sent: SentForward) {
        self.lowest_term = self.lowest_term.min(sent.path.term);
        self.sent.add(sent.id, sent);
    }

    /// Removes the request with this id, if it still waits and fulfils a condition.
    pub fn take_if(
        &mut self,
        id: u64,
        is_taken: impl FnOnce(&SentForward) -> bool,
    ) -> Option<SentForward> {
        self.sent.take_if(id, is_taken)
    }

    /// Removes the matching requests that were sent to leaders of earlier terms than this.
    pub fn take_outdated(
        &mut self,
        term: Term,
        is_taken: impl Fn(&SentForward) -> bool,
    ) -> Vec<SentForward> {
        if self.lowest_term >= term {
            return Vec::new();
        }
        let taken =
            self.sent.take_before(self.last + 1, |sent| sent.path.term < term && is_taken(sent));
        self.lowest_term = self.sent.values().map(|sent| sent.path.term).fold(term, Term::min);
        taken
    }

    /// All requests, in order.
    pub fn iter(&self) -> impl Iterator<Item = &SentForward> {
        self.sent.values()
    }

    /// Whether a write with this id or a lower one has no reply yet.
    pub fn has_write_through(&self, id: u64) -> bool {
        let mut earlier = self.iter().take_while(|sent| sent.id <= id);
        earlier.any(|sent| sent.is_write)
    }

    /// All requests, in order, for a caller that changes them.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut SentForward> {
        self.sent.values_mut()
    }

    /// The request with this id, if it has no reply yet.
    pub fn get(&self, id: u64) -> Option<&SentForward> {
        self.sent.get(id)
    }

    /// Number of requests without a reply.
    pub fn len(&self) -> usize {
        self.sent.len()
    }
}

/// The node that has forwarded a request, and the request's id there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sender {
    pub node: NodeId,
    /// The process instance of that node.
    pub run: Run,
    pub id: u64,
    /// The node that has passed the request on, and passes the reply back.
    pub relay: Option<NodeId>,
}

impl Sender {
    /// Whether the inquiry of a node names this request.
    fn is_in(&self, from: NodeId, inquiry: &Inquiry) -> bool {
        self.node == from && self.run == inquiry.run && inquiry.ids.binary_search(&self.id).is_ok()
    }
}

/// The requests that other nodes have forwarded to this one, and that it has not replied to.
#[derive(Debug, Clone, Default)]
pub struct ReceivedForwards {
    last: u64,
    /// The senders, by the numbers of the tickets. All connections of peers share these numbers.
    waiting: IdMap<Sender>,
    /// The two latest processes of each node. A relay may still pass on requests of the earlier
    /// one.
    seen: BTreeMap<NodeId, [Seen; 2]>,
}

/// The requests that have arrived from one process.
#[derive(Debug, Clone, Default)]
struct Seen {
    /// The upper bits of its ids.
    process: u64,
    /// The highest id that it has reported as ended.
    ended_id: u64,
    /// The highest id that has come by way of each relay, and directly.
    highest: BTreeMap<Option<NodeId>, u64>,
}

impl ReceivedForwards {
    /// Notes the id of a forwarded request. Returns false if the request must not be executed,
    /// because it could take effect twice, or after later requests of its connection:
    ///
    /// - After a link broke, frames can still arrive on it when the next link is already open.
    ///   Their ids are lower than those that have come on the same path since.
    /// - A connection changes its path only when its earlier requests have ended. One of them can
    ///   still arrive if it has ended by its deadline. So each request names the highest such id,
    ///   and none up to that id is executed. Rarely, that also hits a request that still waits.
    ///
    /// A restart of this node forgets the ids, but it also closes all links, so no frame reaches
    /// two processes.
    pub fn note_if_new(&mut self, from: NodeId, relay: Option<NodeId>, forward: &Forward) -> bool {
        let id = forward.id;
        let process = id >> COUNT_BITS;
        let latest = self.seen.entry(from).or_default();
        let seen = match latest.iter().position(|seen| seen.process == process) {
            Some(place) => &mut latest[place],
            None => {
                // A new process displaces the older of the two.
                latest.swap(0, 1);
                latest[0] = Seen { process, ..Seen::default() };
                &mut latest[0]
            }
        };

        seen.ended_id = seen.ended_id.max(forward.ended_id);

        let highest = seen.highest.entry(relay).or_default();
        let is_new = id > seen.ended_id.max(*highest);
        *highest = id.max(*highest);
        is_new
    }

    /// Adds a request of a connection of another node, and returns its ticket here.
    pub fn insert(&mut self, sender: Sender, connection: u64) -> Ticket {
        self.last += 1;
        let connection = connection_of_peer(sender.node, connection);
        let ticket = Ticket { connection, number: self.last };
        self.waiting.add(ticket.number, sender);
        ticket
    }

    /// What the entry of a request has to name. `None` unless it was forwarded.
    pub fn origin_of(&self, ticket: Ticket) -> Option<Origin> {
        let Sender { node, run, id, .. } = self.waiting.get(number_of(ticket)?)?;
        Some(Origin { node: node.0, run: run.0, number: *id })
    }

    /// Lets the replies to the requests of an inquiry take the path on which that has come.
    pub fn redirect(&mut self, from: NodeId, relay: Option<NodeId>, inquiry: &Inquiry) {
        for sender in self.waiting.values_mut().filter(|sender| sender.is_in(from, inquiry)) {
            sender.relay = relay;
        }
    }

    /// The id of a request on the node that has forwarded it, if that node's inquiry names it.
    pub fn id_in(&self, ticket: Ticket, from: NodeId, inquiry: &Inquiry) -> Option<u64> {
        let sender = self.waiting.get(number_of(ticket)?)?;
        sender.is_in(from, inquiry).then_some(sender.id)
    }

    /// Removes a request, and returns its sender.
    pub fn remove(&mut self, ticket: Ticket) -> Option<Sender> {
        self.waiting.take_if(number_of(ticket)?, |_| true)
    }
}

/// The number of a ticket, if its request has come from another node.
fn number_of(ticket: Ticket) -> Option<u64> {
    (ticket.source() == RequestSource::Peer).then_some(ticket.number)
}

/// The number that stands for a connection of another node. Two connections may get the same
/// number; then their requests wait for each other, which is slower but still correct.
pub fn connection_of_peer(from: NodeId, connection: u64) -> u64 {
    Ticket::connection_of_peer(foldhash::fast::FixedState::default().hash_one((from, connection)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::request::Request;

    fn add(sent_forwards: &mut SentForwards, term: u64) -> u64 {
        let ticket = Ticket { connection: 1, number: 1 };
        let path = Path { leader: NodeId(1), term: Term(term), relay: None };
        let id = sent_forwards.next_id();
        sent_forwards.insert(SentForward { id, ticket, path, is_traced: true, is_write: true });
        id
    }

    #[test]
    fn a_request_is_taken_only_once() {
        let mut sent_forwards = SentForwards::default();
        let id = add(&mut sent_forwards, 1);
        assert!(sent_forwards.take_if(id, |_| false).is_none());
        assert!(sent_forwards.take_if(id, |_| true).is_some());
        assert!(sent_forwards.take_if(id, |_| true).is_none());
    }

    #[test]
    fn requests_to_an_earlier_leader_are_outdated() {
        let mut sent_forwards = SentForwards::default();
        add(&mut sent_forwards, 1);
        add(&mut sent_forwards, 2);
        assert!(sent_forwards.take_outdated(Term(2), |_| false).is_empty());
        assert_eq!(sent_forwards.take_outdated(Term(2), |_| true).len(), 1);
        assert_eq!(sent_forwards.len(), 1);
    }

    /// A follower may restart while the leader still works on a request of its last process. That
    /// reply must not reach a client of the new process.
    #[test]
    fn request_ids_of_two_processes_differ() {
        assert_ne!(SentForwards::starting_at(7).next_id(), SentForwards::starting_at(8).next_id());
    }

    #[test]
    fn a_request_that_arrives_twice_or_too_late_is_not_new() {
        let mut received_forwards = ReceivedForwards::default();
        let mut is_new = |node, relay, id, ended_id| {
            let forward = Forward {
                id,
                term: Term(1),
                timeout: Duration::ZERO,
                connection: 1,
                request: Request::OpenSession,
                auth: Default::default(),
                run: Run(1),
                ended_id,
                follows: None,
            };
            received_forwards.note_if_new(NodeId(node), relay, &forward)
        };
        let relay = Some(NodeId(3));
        let of_next_process = SentForwards::starting_at(3).next_id();

        assert!(is_new(1, None, 1, 0) && is_new(1, None, 3, 0));
        assert!(!is_new(1, None, 3, 0) && !is_new(1, None, 2, 0));
        assert!(is_new(2, None, 1, 0), "an id of another node");

        assert!(is_new(1, relay, 5, 0) && is_new(1, None, 4, 0), "each path has its own order");
        assert!(is_new(1, relay, 8, 6) && !is_new(1, None, 6, 0) && is_new(1, None, 7, 0));

        assert!(is_new(1, None, of_next_process, 0));
        assert!(is_new(1, relay, 9, 0), "a relay passes on a request of the earlier process");
        assert!(!is_new(1, None, of_next_process, 0));
    }

    #[test]
    fn requests_of_one_remote_connection_get_the_same_connection_number() {
        let mut received_forwards = ReceivedForwards::default();
        let sender = |node, id| Sender { node: NodeId(node), run: Run(1), id, relay: None };
        let first = received_forwards.insert(sender(1, 100), 7);
        let second = received_forwards.insert(sender(1, 101), 7);
        let other = received_forwards.insert(sender(2, 100), 7);

        assert!(first.connection == second.connection && first.number < second.number);
        assert_ne!(first.connection, other.connection);
        assert_eq!(first.source(), RequestSource::Peer);
        assert_eq!(received_forwards.remove(second), Some(sender(1, 101)));
    }
}
