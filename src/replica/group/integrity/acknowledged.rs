//! What a node remembers of the members' acknowledgements, and what it tells the others about them.

use std::collections::BTreeMap;

use crate::raft::{EntryId, Membership, NodeId, Term};

/// Identifies one process instance of a node. Each start generates a new random number; 0 stands
/// for an unknown instance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Run(pub u64);

/// The last entry that a member has acknowledged as durable.
///
/// Only entries of the leader's own term are noted, because only those count for a commit. So the
/// term of the entry is that of the leader that received the acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledged {
    /// The entry.
    pub entry: EntryId,
    /// The process instance that has acknowledged it.
    pub run: Run,
}

impl Acknowledged {
    /// Whether a disk with this term and this last entry has lost the entry. With a higher term it
    /// may lack the entry for a good reason: a later leader has replaced it.
    pub fn is_missing_from(&self, term: Term, last: EntryId) -> bool {
        term <= self.entry.term && last < self.entry
    }
}

/// The acknowledged indexes of the members. A node keeps them on its disk, to notice stale disks,
/// which have lost entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AcknowledgedIndexes {
    /// The highest acknowledgement of each member that this node knows of.
    pub acknowledged: BTreeMap<NodeId, Acknowledged>,
    /// Whether this node's own disk is stale, which means that it has lost acknowledged entries.
    pub is_lost: bool,
}

impl AcknowledgedIndexes {
    /// The largest number of nodes in it. A node that lags is also told about members that it
    /// doesn't know yet.
    pub const LIMIT: usize = 2 * Membership::LIMIT;

    /// Keeps an acknowledgement if it is the highest of that node.
    pub fn note(&mut self, node: NodeId, new: Acknowledged, members: &Membership) {
        let known = self.acknowledged.entry(node).or_insert(new);
        if known.entry < new.entry {
            *known = new;
        }
        if self.acknowledged.len() > Self::LIMIT {
            self.acknowledged.retain(|&node, _| members.contains(node));
        }
    }
}

/// What a node knows about the disks and the process instances of the members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The sender's term.
    pub term: Term,
    /// Whether the sender leads that term.
    pub leads: bool,
    /// Whether the sender wants a report in return.
    pub wants_reply: bool,
    /// The acknowledged indexes that the sender knows.
    pub evidence: AcknowledgedIndexes,
    /// The other nodes whose acknowledged indexes the sender has just merged into its own.
    pub witnesses: Vec<NodeId>,
    /// The last entry of the sender's log.
    pub last: EntryId,
    /// The voters of the sender's configuration.
    pub voters: Vec<NodeId>,
    /// The process instances that are connected to the sender. If the sender leads, its followers
    /// admit the same ones.
    pub runs: Vec<(NodeId, Run)>,
    /// The members that don't respond to the sender, if it leads. This is only shown to operators.
    /// A sender whose committed entries conflict with a leader's names itself.
    pub silent: Vec<NodeId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged(term: u64, index: u64, run: u64) -> Acknowledged {
        Acknowledged { entry: EntryId::new(term, index), run: Run(run) }
    }

    #[test]
    fn a_tail_that_a_later_leader_has_replaced_is_no_loss() {
        let is_lost = |term, (last_term, last_index): (u64, u64)| {
            acknowledged(3, 10, 1).is_missing_from(Term(term), EntryId::new(last_term, last_index))
        };
        assert!(is_lost(3, (3, 9)) && is_lost(3, (2, 15)) && is_lost(2, (2, 15)));
        assert!(!is_lost(3, (3, 10)) && !is_lost(3, (3, 11)));
        assert!(!is_lost(4, (3, 7)) && !is_lost(4, (4, 8)));
    }

    #[test]
    fn the_highest_acknowledgement_stays_with_the_instance_that_made_it_first() {
        let mut indexes = AcknowledgedIndexes::default();
        let members = Membership::default();
        for (term, index, run) in [(2, 20, 1), (3, 10, 2), (3, 10, 3), (2, 30, 4)] {
            indexes.note(NodeId(1), acknowledged(term, index, run), &members);
        }
        assert_eq!(indexes.acknowledged[&NodeId(1)], acknowledged(3, 10, 2));

        for node in 0..200 {
            indexes.note(NodeId(node), acknowledged(1, 1, 1), &members);
            assert!(indexes.acknowledged.len() <= AcknowledgedIndexes::LIMIT);
        }
    }
}
