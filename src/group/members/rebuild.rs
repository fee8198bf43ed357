//! The leader's agreement that a node sets its data aside, to copy that of the others.
//!
//! The data is needed as long as the other voters can't store without the node. A node that still
//! takes part is also removed before it is told. That serialises such requests: if two nodes ask at
//! once, the first no longer counts as a voter when the second is checked, even by the next leader.

use super::joining::{finish_when_committed, no_member};
use super::removal::Removal;
use crate::group::core::Core;
use crate::group::requests::pending::{Step, refused};
use crate::raft::{NodeId, Time};
use crate::request::{RebuildReason, Reply};

/// The progress of such a request on the leader.
#[derive(Debug, Clone)]
pub struct Rebuild {
    name: String,
    reason: RebuildReason,
    removal: Removal,
}

impl Rebuild {
    pub fn new(name: String, reason: RebuildReason) -> Self {
        Self { name, reason, removal: Removal::default() }
    }

    /// Takes the next step.
    pub fn advance(&mut self, core: &mut Core, now: Time) -> Step {
        if core.raft.is_changing() || !core.raft.is_settled(now) {
            return Step::Wait;
        }
        let membership = core.raft.membership();
        let named = membership.by_name(&self.name).map(|(node, _)| node);
        // No majority depends on the data of a read replica.
        let needs_data = |&node: &NodeId| !membership.is_read_replica(node);
        let node = match (self.reason, named) {
            (RebuildReason::Unwanted(node), _) if membership.contains(NodeId(node)) => {
                Some(NodeId(node))
            }
            (RebuildReason::Unwanted(_), _) => return finish_when_committed(core),
            (RebuildReason::Unusable, _) => named,
            // A removed node must not come back by itself.
            (RebuildReason::Damaged, None) => return no_member(&self.name),
            // The damaged files may be a copy of that member's.
            (RebuildReason::Damaged, Some(node)) if core.raft.heard_lately(node, now) => {
                return Step::Blocked(format!("a member called {:?} is alive", self.name));
            }
            (RebuildReason::Damaged, _) if membership.replacements().keys().any(needs_data) => {
                return Step::Blocked("another node is being replaced".to_owned());
            }
            (RebuildReason::Damaged, _) => named,
        };
        let others: Vec<_> = membership.voters().filter(|&voter| Some(voter) != node).collect();
        let majority = membership.voters().count() / 2 + 1;
        if others.len() < majority {
            return refused(format!("the voters are not a majority without {:?}", self.name));
        }
        let needs_all = self.reason == RebuildReason::Damaged && node.iter().all(needs_data);
        let needed = if needs_all { others.len() } else { majority.min(others.len()) };
        if let Some(step) = self.removal.disks.await_stored(core, now, &others, needed) {
            return step;
        }
        match node.filter(|_| matches!(self.reason, RebuildReason::Unwanted(_))) {
            // The node is admitted again by its key, which the removal could retire.
            Some(node)
                if core
                    .keys
                    .ring
                    .as_ref()
                    .is_some_and(|ring| node != core.raft.id() && core.keys.lags(node, ring)) =>
            {
                Step::Wait
            }
            Some(node) => self.removal.advance(core, now, node),
            None => Step::Finished(Reply::Done),
        }
    }
}
