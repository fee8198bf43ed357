//! The leader's agreement that a node sets its data aside, to copy that of the others.
//!
//! The data is needed as long as the other voters can't store without the node. A node that still
//! takes part is also removed before it is told. That serialises such requests: if two nodes ask at
//! once, the first no longer counts as a voter when the second is checked, even by the next leader.

use super::joining::{finish_when_committed, no_member};
use super::places::{FULL_FOR_READ_REPLICAS, refuse_as_full};
use super::removal::Removal;
use crate::raft::{NodeId, Raft, Time};
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::{TaskStep, refused};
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

    /// Holds back a node that would not be admitted after it has set its data aside.
    fn check_way_back(&self, raft: &Raft, now: Time) -> Option<TaskStep> {
        let membership = raft.membership();
        if let RebuildReason::Unwanted(node) = self.reason
            && membership.contains(NodeId(node))
        {
            // A running read replica is removed, and then joins as a further one.
            let members = membership.iter().count();
            if !membership.is_read_replica(NodeId(node)) || members <= FULL_FOR_READ_REPLICAS {
                return None;
            }
            let reason = format!(
                "the cluster has {members} members, and above {FULL_FOR_READ_REPLICAS}, a read \
                 replica is rebuilt only from an empty data directory"
            );
            return Some(refuse_as_full(raft, now, &reason));
        }

        // The node doesn't take part, so a member that responds is another node. Its name or its
        // files may have been copied.
        let (named, member) = membership.by_name(&self.name)?;
        if !raft.heard_lately(named, now) {
            return None;
        }
        Some(TaskStep::Blocked(format!(
            "a member called {:?} is alive at {}: check --id and --data-dir",
            self.name,
            member.peer_address.escape_debug()
        )))
    }

    /// Takes the next step. The reply `Done` allows the node to set its data aside.
    pub fn try_approve(&mut self, core: &mut Core, now: Time) -> TaskStep {
        if core.raft.is_changing() || !core.raft.is_settled(now) {
            return TaskStep::Wait;
        }
        if let Some(step) = self.check_way_back(&core.raft, now) {
            return step;
        }

        let membership = core.raft.membership();
        let named = membership.by_name(&self.name).map(|(node, _)| node);
        // No majority depends on the data of a read replica.
        let needs_data = |&node: &NodeId| !membership.is_read_replica(node);
        // This finds the member whose data would be given up. `Unwanted` comes from a node that
        // still runs on its data. If that is no member any more, its removal only has to be
        // committed.
        let node = match (self.reason, named) {
            (RebuildReason::Unwanted(node), _) if membership.contains(NodeId(node)) => {
                Some(NodeId(node))
            }
            (RebuildReason::Unwanted(_), _) => return finish_when_committed(&core.raft),
            (RebuildReason::Unusable, _) => named,
            // A removed node must not come back by itself.
            (RebuildReason::Damaged, None) => return no_member(&self.name),
            (RebuildReason::Damaged, _) if membership.replacements().keys().any(needs_data) => {
                return TaskStep::Blocked("another node is being replaced".to_owned());
            }
            (RebuildReason::Damaged, _) => named,
        };

        // The other voters have to show that they store entries without this node.
        let others: Vec<_> = membership.voters().filter(|&voter| Some(voter) != node).collect();
        let majority = membership.voters().count() / 2 + 1;
        if others.len() < majority {
            return refused(format!("the voters are not a majority without {:?}", self.name));
        }
        // No operator has asked for the rebuild of a damaged node, so all other voters have to
        // work, and not just a majority.
        let needs_all = self.reason == RebuildReason::Damaged && node.iter().all(needs_data);
        let needed = if needs_all { others.len() } else { majority.min(others.len()) };
        if let Some(step) = self.removal.disks.await_stored(core, now, &others, needed) {
            return step;
        }

        // Only a node that still takes part is removed first.
        let (RebuildReason::Unwanted(_), Some(node)) = (self.reason, node) else {
            return TaskStep::Finished(Reply::Done);
        };
        // The node is admitted again by its key, which the removal could retire.
        if let Some(ring) = &core.keys.ring
            && node != core.raft.id()
            && core.keys.lags(node, ring)
        {
            return TaskStep::Wait;
        }
        self.removal.try_remove(core, now, node)
    }
}
