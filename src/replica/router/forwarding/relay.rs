//! The path on which requests reach the leader: directly, or by way of a *relay*.
//!
//! A follower may lose only its link to the leader, while a third node reaches both. Pre-votes keep
//! it from deposing the leader, so without a relay it could serve no client.
//!
//! A node that has no leader, or suspects that its messages don't reach it, asks all members. If
//! the leader itself answers, the node uses the direct path. If only a follower answers, that one
//! becomes the relay: it passes each request and each reply on once, and waits for none.
//!
//! Reads go to the leader by way of the relay too, because no read index arrives.

use std::time::Duration;

use crate::raft::{NodeId, Raft, Term, Time};
use crate::replica::group::{Group, PeerMessage};

/// The time between two questions.
const QUESTION_INTERVAL: Duration = Duration::from_millis(100);
/// An offer is valid until this many more questions were sent.
const OFFER_LIFETIME: u32 = 3;

/// The way to a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Path {
    pub leader: NodeId,
    /// The term in which that node is known to lead.
    pub term: Term,
    pub relay: Option<NodeId>,
}

fn direct_path(raft: &Raft) -> Option<Path> {
    raft.leader().map(|leader| Path { leader, term: raft.term(), relay: None })
}

/// Addresses a message to a node, by way of a relay if there is one.
pub fn address(to: NodeId, relay: Option<NodeId>, message: PeerMessage) -> (NodeId, PeerMessage) {
    match relay {
        Some(relay) => (relay, PeerMessage::PassOn(to, Box::new(message))),
        None => (to, message),
    }
}

/// A path that a follower has offered.
#[derive(Debug, Clone, Copy)]
struct Offer {
    path: Path,
    /// The number of questions when it arrived.
    questions: u32,
}

/// The state of a node that asks the members for a path.
#[derive(Debug, Default)]
struct RelaySearch {
    /// Number of times that it has asked.
    questions: u32,
    ask_at: Time,
    offer: Option<Offer>,
}

/// Finds the path to the leader.
#[derive(Debug, Default)]
pub struct Pathfinder {
    /// The direct path at the last call of [`Self::search_for_relay`].
    direct: Option<Path>,
    search: Option<RelaySearch>,
}

impl Pathfinder {
    /// The path for new requests. If this node leads, it is the path to itself.
    pub fn path(&self, raft: &Raft) -> Option<Path> {
        match &self.search {
            // The leader has until the second question to answer for itself.
            Some(search) if search.questions <= 1 => None,
            Some(search) => search.offer.map(|offer| offer.path),
            None => direct_path(raft).filter(|_| !raft.is_in_failover()),
        }
    }

    /// The path, if it has a relay.
    pub fn relayed_path(&self, raft: &Raft) -> Option<Path> {
        self.path(raft).filter(|path| path.relay.is_some())
    }

    /// Notes that messages between this node and another may be lost.
    pub fn note_link_failure(&mut self, group: &Group, node: NodeId) {
        if group.raft().leader() == Some(node) {
            self.search.get_or_insert_default();
        } else if let Some(search) = &mut self.search {
            search.offer.take_if(|offer| offer.path.relay == Some(node));
        }
    }

    /// Adapts to the leader that Raft knows, and asks the members if that is due.
    pub fn search_for_relay(
        &mut self,
        group: &Group,
        now: Time,
        out: &mut Vec<(NodeId, PeerMessage)>,
    ) {
        let raft = group.raft();
        let direct = direct_path(raft);
        let has_changed = self.direct != direct;
        self.direct = direct;
        if !group.serves() || (has_changed && direct.is_some()) {
            self.search = None;
        } else if direct.is_none() {
            self.search.get_or_insert_default();
        }

        let Some(search) = &mut self.search else { return };
        // An offer for a term that is over is dropped. A write on that path would at once count as
        // not executed, and be sent again without end.
        search.offer.take_if(|offer| offer.path.term < group.applied().term);
        if now < search.ask_at {
            return;
        }

        search.questions = search.questions.saturating_add(1);
        search.ask_at = now + QUESTION_INTERVAL;
        search.offer.take_if(|offer| search.questions - offer.questions > OFFER_LIFETIME);

        let others = raft.membership().iter().filter(|&(node, _)| node != raft.id());
        // This node's configuration may be so old that it lacks the leader.
        let unlisted_leader = raft.leader().filter(|&leader| !raft.membership().contains(leader));
        let asked = others.map(|(node, _)| node).chain(unlisted_leader);
        out.extend(asked.map(|node| (node, PeerMessage::RelayQuestion)));
    }

    /// The answer to another node's question, if this one leads or reaches the leader directly.
    pub fn offer(&self, group: &Group, now: Time, to: NodeId) -> Option<PeerMessage> {
        let raft = group.raft();
        let Path { leader, term, relay: None } = self.path(raft)? else { return None };
        let can_relay = raft.hears_leader(now) && raft.membership().contains(to) && leader != to;
        (leader == raft.id() || can_relay).then_some(PeerMessage::RelayOffer { leader, term })
    }

    /// Handles an answer. A relay stays in use as long as it renews its offer.
    pub fn on_offer(&mut self, group: &Group, from: NodeId, leader: NodeId, term: Term) {
        let Some(search) = &mut self.search else { return };
        let path = Path { leader, term, relay: (leader != from).then_some(from) };
        if Some(path) == direct_path(group.raft()) {
            self.search = None;
            return;
        }

        let is_better =
            search.offer.is_none_or(|known| known.path == path || known.path.term < term);
        if path.relay.is_some() && is_better && leader != group.raft().id() {
            search.offer = Some(Offer { path, questions: search.questions });
        }
    }

    /// When the next question is due.
    pub fn wake_at(&self) -> Option<Time> {
        self.search.as_ref().map(|search| search.ask_at)
    }
}
