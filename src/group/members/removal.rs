//! Removing a member, and telling a removed node about it.
//!
//! A removal counts as soon as it is in the log. If the remaining voters can't store it, nothing is
//! committed any more, and it can't be undone either. A node whose disk hangs still answers
//! heartbeats. So the leader first appends an empty entry, and removes a voter only when a majority
//! of the remaining ones has that entry on disk.

use crate::format::Feature;
use crate::group::core::Core;
use crate::group::messages::PeerMessage;
use crate::group::requests::pending::{Step, refused};
use crate::mutants::{self, Mutant};
use crate::raft::{Change, ChangeError, EntryId, InvalidChange, NodeId, Time};

/// The reason why a leader can't hand over.
pub const NO_SUCCESSOR: &str =
    "no other voter can lead now: check that the others run, are in touch and have disk space";

/// The progress of a removal on the leader.
#[derive(Debug, Clone, Default)]
pub struct Removal {
    /// The empty entry that the remaining voters have to store, and when it was appended.
    awaited: Option<(EntryId, Time)>,
}

impl Removal {
    /// Takes the next step towards removing a member.
    pub fn advance(&mut self, core: &mut Core, now: Time, node: NodeId) -> Step {
        if core.raft.is_changing() || core.raft.is_transferring() {
            return Step::Wait;
        }
        let remaining: Vec<_> = core.raft.membership().voters().filter(|&it| it != node).collect();
        if remaining.is_empty() {
            return refused(InvalidChange::LastVoter.to_string());
        }
        // A leader can't remove itself. It hands over, and the next leader removes it.
        let successor = match core.raft.successor(now) {
            _ if node != core.raft.id() => None,
            None => return Step::Blocked(NO_SUCCESSOR.to_owned()),
            successor => successor,
        };
        let mut is_voter = core.raft.membership().is_voter(node);
        if mutants::on(Mutant::ChangeBeforeOwnCommit) {
            is_voter &= core.is_current();
        }
        let is_voter = if mutants::on(Mutant::RemovalWithoutEmptyEntry) { false } else { is_voter };
        if is_voter
            && let Some(step) = self.await_disks(core, now, &remaining, remaining.len() / 2 + 1)
        {
            return step;
        }
        if let Some(successor) = successor {
            core.raft.transfer_leadership(now, successor);
            Step::Wait
        } else if core.latest_format().has(Feature::RecordedRemovals) {
            propose_change(core, now, &Change::RemoveAndRecord(node))
        } else {
            propose_change(core, now, &Change::Remove(node))
        }
    }

    /// Holds back a change until this many of the remaining voters have stored an empty entry.
    pub fn await_disks(
        &mut self,
        core: &mut Core,
        now: Time,
        remaining: &[NodeId],
        needed: usize,
    ) -> Option<Step> {
        if let Some((entry, since)) = self.awaited.filter(|it| it.0.term == core.raft.term()) {
            let lacks = |voter: &&NodeId| core.raft.durable_at(**voter) < Some(entry.index);
            let lacking = remaining.iter().filter(lacks);
            if remaining.len() - lacking.clone().count() < needed {
                let mut names: Vec<_> = lacking.map(|&voter| core.raft.name_of(voter)).collect();
                names.sort();
                return Some(Step::Blocked(format!(
                    "too few voters would store entries after that change: first start these, or \
                     check their disks: {}",
                    names.join(", ")
                )));
            }
            // After a long wait, the disks that were first may have failed, so they are asked again.
            if now.since(since) <= core.config.request_timeout {
                return None;
            }
        }
        self.awaited = core.raft.propose_noop().map(|entry| (entry, now));
        Some(Step::Wait)
    }
}

/// Proposes a change of the members.
pub fn propose_change(core: &mut Core, now: Time, change: &Change) -> Step {
    match core.raft.change_membership(now, change, false) {
        Ok(_) => Step::Proposed,
        Err(ChangeError::Invalid(reason)) => refused(reason.to_string()),
        Err(error @ ChangeError::NoLiveQuorum) => Step::Blocked(error.to_string()),
        // The other errors are temporary: this leader is new, or another change is in progress.
        Err(_) => Step::Wait,
    }
}

/// Tells a node if it was removed. The log may never tell it: the node may have been down, or be
/// unable to catch up. Version 0.1 doesn't know this message.
pub fn tell_if_removed(core: &mut Core, node: NodeId) {
    if mutants::on(Mutant::RemovedNodeNotTold) {
        return;
    }
    if core.fsm.format().has(Feature::RecordedRemovals) && core.raft.has_removed(node) {
        core.send(node, PeerMessage::Removed);
    }
}
