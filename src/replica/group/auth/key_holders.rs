//! What a leader knows about the node keys and the certificates of other nodes.
//!
//! Keys stay out of the log. The server *visits* a node instead: it opens a connection, hands over
//! the leader's ring, and reports what the node has stored and whether TLS has worked.

use std::collections::{BTreeMap, BTreeSet};

use super::key_file_update::KeyFileUpdate;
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

/// A node that the leader visits.
#[derive(Debug, Clone)]
pub struct Recipient {
    /// Its address for nodes.
    pub address: String,
    /// Its name, if it isn't a member yet.
    pub newcomer: Option<String>,
    /// Whether an administrator adds it. Any other node has to prove knowledge of a key to get the
    /// ring.
    pub is_invited: bool,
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
    /// `None` if the caller has no links that need keys, as in most tests.
    pub ring: Option<KeyRing>,
    pub visits: BTreeMap<NodeId, (Time, Visit)>,
    /// The last stamp that each node has confirmed, even if a later visit has failed.
    pub confirmed: BTreeMap<NodeId, Stamp>,
    /// The nodes that become members once they have the ring.
    pub newcomers: BTreeMap<NodeId, Recipient>,
    /// The nodes with a visit in flight. The server reports the end of each.
    pub visiting: BTreeSet<NodeId>,
    /// The last update of the key file; `None` if the ring has changed since.
    pub last_update: Option<KeyFileUpdate>,
    /// The time from which on a turn decides again.
    pub decide_at: Time,
}

impl KeyHolders {
    /// Records the end of a visit.
    pub fn record_visit(&mut self, node: NodeId, now: Time, visit: Visit) {
        self.visiting.remove(&node);
        if let Ok(stamp) = visit.stored {
            self.confirmed.insert(node, stamp);
        }
        self.visits.insert(node, (now, visit));
    }

    /// Whether a node has yet to confirm a change of this ring.
    pub fn lags(&self, node: NodeId, ring: &KeyRing) -> bool {
        let is_outdated = self.confirmed.get(&node).is_some_and(|&stamp| stamp != ring.stamp);
        is_outdated || (ring.is_changing() && self.stamp_of(node).is_none())
    }

    /// The stamp that a node has confirmed at its last visit.
    pub fn stamp_of(&self, node: NodeId) -> Option<Stamp> {
        let (_, visit) = self.visits.get(&node)?;
        visit.stored.as_ref().ok().copied()
    }

    /// Why the last visit to a node has failed, if it has.
    pub fn failure_of(&self, node: NodeId) -> Option<&String> {
        let (_, visit) = self.visits.get(&node)?;
        visit.stored.as_ref().err()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_lags_until_it_has_dropped_the_old_key() {
        let ring = KeyRing { stamp: (1, 2), ..KeyRing::default() };
        let mut holders = KeyHolders::default();
        let down = || Err("down".to_owned());
        let lags = [Ok((1, 1)), down(), Ok((1, 2)), down()].map(|stored| {
            let visit = Visit { offered: ring.stamp, stored, tls_problem: None };
            holders.record_visit(NodeId(1), Time::ZERO, visit);
            holders.lags(NodeId(1), &ring)
        });
        assert_eq!(lags, [true, true, false, false]);
    }
}
