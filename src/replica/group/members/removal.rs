//! Removing a member, and telling a removed node about it.
//!
//! A removal counts as soon as it is in the log. If the remaining voters can't store it, nothing is
//! committed any more, and it can't be undone either. So the leader removes a voter only after a
//! [`DiskProbe`] has shown that a majority of the remaining ones stores entries.

use super::disk_probe::DiskProbe;
use super::places::refuse_as_full;
use crate::raft::{Change, ChangeError, InvalidChange, NodeId, Raft, Time};
use crate::replica::group::core::Core;
use crate::replica::group::messages::PeerMessage;
use crate::replica::group::requests::pending::{TaskStep, refused};

/// The reason why a leader can't hand over leadership.
pub const NO_SUCCESSOR: &str = "no other voter can lead now: check that the other voters \
    are running, are reachable and have disk space";

/// The progress of a removal on the leader.
#[derive(Debug, Clone, Default)]
pub struct Removal {
    /// A rebuild uses the same empty entry for its own check.
    pub disks: DiskProbe,
}

impl Removal {
    /// Takes the next step towards removing a member.
    pub fn try_remove(&mut self, core: &mut Core, now: Time, node: NodeId) -> TaskStep {
        if core.raft.is_changing() || core.raft.is_transferring() {
            return TaskStep::Wait;
        }
        let remaining: Vec<_> =
            core.raft.membership().voters().filter(|&voter| voter != node).collect();
        if remaining.is_empty() {
            return refused(InvalidChange::LastVoter.to_string());
        }

        // A leader can't remove itself. It hands over leadership, and the next leader removes it.
        let is_own_removal = node == core.raft.id();
        let successor = if is_own_removal { core.raft.successor(now) } else { None };
        if is_own_removal && successor.is_none() {
            return TaskStep::Blocked(NO_SUCCESSOR.to_owned());
        }

        if core.raft.membership().is_voter(node)
            && let Some(step) =
                self.disks.await_stored(core, now, &remaining, remaining.len() / 2 + 1)
        {
            return step;
        }

        if let Some(successor) = successor {
            core.raft.transfer_leadership(now, successor);
            return TaskStep::Wait;
        }
        propose_change(&mut core.raft, now, &Change::Remove(node))
    }
}

/// Proposes a change of the members.
pub fn propose_change(raft: &mut Raft, now: Time, change: &Change) -> TaskStep {
    let force = false;
    match raft.change_membership(now, change, force) {
        Ok(_) => TaskStep::Proposed,
        Err(ChangeError::Invalid(reason @ InvalidChange::Full)) => {
            refuse_as_full(raft, now, &reason.to_string())
        }
        Err(ChangeError::Invalid(reason)) => refused(reason.to_string()),
        Err(error @ ChangeError::NoLiveQuorum) => TaskStep::Blocked(error.to_string()),
        // The other errors are temporary: this leader is new, or another change is in progress.
        Err(_) => TaskStep::Wait,
    }
}

/// Tells a node if it was removed. The log may never tell it: the node may have been down, or be
/// unable to catch up.
pub fn tell_if_removed(core: &mut Core, node: NodeId) {
    if core.raft.has_removed(node) {
        core.outputs.send(node, PeerMessage::Removed);
    }
}
