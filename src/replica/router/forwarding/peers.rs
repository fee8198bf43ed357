//! What the router knows about other nodes: their addresses, and which of them can't be reached.

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{Membership, NodeId, Raft};
use crate::request::released::{NO_LEADER, OUTCOME_UNKNOWN};
use crate::request::{ErrorKind, Reply};

/// If more peer addresses than this are known, those of former members are forgotten.
const MAX_PEER_ADDRESSES: usize = 2 * Membership::LIMIT;

/// An error names at most this many members that can't be reached.
const MAX_NAMES_IN_ERROR: usize = 4;

/// The reason why a request has had no effect on a follower that has a leader.
const LAGGING: &str = "this node lags behind the log, not applied: use another node";

/// The other nodes.
#[derive(Debug, Default)]
pub struct Peers {
    /// The nodes that messages were lost to, and that have sent nothing since.
    unreachable: BTreeSet<NodeId>,
    /// What errors say about these nodes; empty if a majority can be reached.
    no_majority: String,
    /// Whether this node has a leader, and its requests wait because it lags behind.
    pub is_lagging: bool,
    addresses: BTreeMap<NodeId, String>,
    /// The members when `addresses` was last updated.
    addresses_of: Option<Membership>,
}

impl Peers {
    /// Notes that a message from a node has arrived, or that one to it was lost.
    pub fn set_reachable(&mut self, raft: &Raft, node: NodeId, is_reachable: bool) {
        let nodes = &mut self.unreachable;
        let has_changed = if is_reachable { nodes.remove(&node) } else { nodes.insert(node) };
        if has_changed {
            self.explain_unreachable(raft);
        }
    }

    /// The nodes that messages were lost to, and that have sent nothing since.
    pub fn unreachable(&self) -> impl Iterator<Item = NodeId> {
        self.unreachable.iter().copied()
    }

    /// The error for a request that has had no effect. A follower that only lags doesn't claim to
    /// have no leader.
    pub fn no_leader(&self) -> Reply {
        if self.is_lagging && self.no_majority.is_empty() {
            return Reply::Error(ErrorKind::NoLeader, LAGGING.to_owned());
        }
        Reply::Error(ErrorKind::NoLeader, self.with_cause(NO_LEADER))
    }

    /// The error for a request that may still take effect.
    pub fn outcome_unknown(&self) -> Reply {
        Reply::Error(ErrorKind::Unknown, self.with_cause(OUTCOME_UNKNOWN))
    }

    /// Adds the names of the unreachable voters to a reason, if the others are no majority.
    fn with_cause(&self, reason: &str) -> String {
        [reason, &self.no_majority].concat()
    }

    /// Updates the text that [`Self::with_cause`] adds, after `unreachable` has changed. It is not
    /// made for each error, because thousands of requests can reach their deadline in one turn.
    fn explain_unreachable(&mut self, raft: &Raft) {
        let voters = raft.membership().voters();
        let missing: Vec<NodeId> = voters.filter(|node| self.unreachable.contains(node)).collect();
        self.no_majority.clear();
        if missing.is_empty() || 2 * missing.len() < raft.membership().voters().count() {
            return;
        }

        let named = missing.iter().take(MAX_NAMES_IN_ERROR);
        let mut names: Vec<String> = named.map(|&node| raft.name_of(node)).collect();
        if missing.len() > names.len() {
            names.push(format!("{} more", missing.len() - names.len()));
        }
        let names = names.join(" and ");
        self.no_majority = format!(" (there is no majority, because {names} can't be reached)");
    }

    /// Notes the address of a removed node, so that it can be told of its removal.
    pub fn note_former_member(&mut self, node: NodeId, address: String) {
        self.addresses.insert(node, address);
        self.addresses_of = None;
    }

    /// The addresses of the peers, if the members have changed since the last call. Former members
    /// stay in the list for a while, so that they still learn of their removal.
    pub fn changed_addresses(&mut self, raft: &Raft) -> Option<Vec<(NodeId, String)>> {
        if self.addresses_of.as_ref() == Some(raft.membership()) {
            return None;
        }

        let membership = raft.membership().clone();
        if self.addresses.len() > MAX_PEER_ADDRESSES {
            self.addresses.retain(|node, _| membership.contains(*node));
        }
        for (node, member) in membership.iter().filter(|&(node, _)| node != raft.id()) {
            self.addresses.insert(node, member.peer_address.clone());
        }

        self.unreachable.retain(|&node| membership.contains(node));
        self.explain_unreachable(raft);

        self.addresses_of = Some(membership);
        Some(self.addresses.iter().map(|(&node, address)| (node, address.clone())).collect())
    }
}
