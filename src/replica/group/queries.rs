//! What the router and the server ask the group, besides its status.

use super::group::Group;
use super::integrity::clone_check::RunVerdicts;
use super::members::upgrade;
use super::messages::PeerMessage;
use crate::raft::NodeId;

impl Group {
    /// The time of the last backup that this process has served, in milliseconds since 1970, or 0.
    pub(crate) fn last_backup_ms(&self) -> u64 {
        self.core.counts.last_backup_ms
    }

    /// Returns a copy of what [`Self::run_verdict`] says until the next turn.
    pub(crate) fn run_verdicts(&self) -> RunVerdicts {
        self.instances.verdicts(&self.core)
    }

    /// Whether the messages of a node are ignored, because its version is too old.
    pub(crate) fn ignores(&self, node: NodeId) -> bool {
        upgrade::cannot_read(&self.core, node, self.core.fsm.format())
    }

    /// Whether a message may be sent, given the version of its receiver.
    pub(crate) fn may_send(&self, to: NodeId, message: &PeerMessage) -> bool {
        upgrade::may_send(&self.core, to, message)
    }
}
