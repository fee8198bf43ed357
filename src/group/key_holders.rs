//! What a leader knows about the node keys and the certificates of other nodes.
//!
//! Keys stay out of the log. The server *visits* a node instead: it opens a connection, hands over
//! the leader's ring, and reports what the node has stored and whether TLS has worked.

use std::collections::BTreeMap;

use super::key_ring::{KeyRing, Stamp};
use crate::raft::{NodeId, Time};

/// A report of the server about node keys.
#[derive(Debug)]
pub enum KeyReport {
    /// This node now has this ring.
    Stored(KeyRing),
    /// A visit to this node has ended.
    Visited(NodeId, Visit),
}

/// The result of a visit.
#[derive(Debug, Clone)]
pub struct Visit {
    /// The stamp of the ring that was offered.
    pub offered: Stamp,
    /// The stamp of the ring on the node's disk, or why the visit has failed.
    pub stored: Result<Stamp, String>,
    /// Why the visit didn't use TLS; `None` if it did.
    pub tls_problem: Option<String>,
}

/// This node's ring, and the visits since it became the leader.
#[derive(Debug, Default)]
pub struct KeyHolders {
    /// `None` if the caller has no links that need keys, as in the simulator.
    pub ring: Option<KeyRing>,
    pub visits: BTreeMap<NodeId, (Time, Visit)>,
    /// The addresses of the nodes that become members once they have the ring.
    pub newcomers: BTreeMap<NodeId, String>,
    /// Whether an upgrade waits until all members have a key.
    pub is_upgrading: bool,
}

impl KeyHolders {
    /// The stamp that a node has confirmed at its last visit.
    pub fn stamp_of(&self, node: NodeId) -> Option<Stamp> {
        self.visits.get(&node)?.1.stored.as_ref().ok().copied()
    }

    /// Why the last visit to a node has failed, if it has.
    pub fn failure_of(&self, node: NodeId) -> Option<&String> {
        self.visits.get(&node)?.1.stored.as_ref().err()
    }
}
