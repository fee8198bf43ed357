//! Checks that certain members store entries, before a membership change makes commits depend on them.
//!
//! A node whose disk hangs still responds to heartbeats, and keeps up with an idle log. So the leader
//! appends an empty entry, and waits until those members have it on disk.

use crate::raft::{EntryId, NodeId, Time};
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::TaskStep;

/// The progress of such a check on the leader.
#[derive(Debug, Clone, Default)]
pub struct DiskProbe {
    /// The empty entry that the members have to store, and when it was appended.
    awaited: Option<(EntryId, Time)>,
}

impl DiskProbe {
    /// Holds back a change until `needed` of these nodes have stored an empty entry.
    /// Returns `None` once the change may proceed.
    pub fn await_stored(
        &mut self,
        core: &mut Core,
        now: Time,
        nodes: &[NodeId],
        needed: usize,
    ) -> Option<TaskStep> {
        if let Some((entry, since)) = self.awaited
            && entry.term == core.raft.term()
        {
            let lacks = |node: &&NodeId| core.raft.durable_at(**node) < Some(entry.index);
            let lacking = nodes.iter().filter(lacks);
            let stored = nodes.len() - lacking.clone().count();
            if stored < needed {
                let mut names: Vec<_> = lacking.map(|&node| core.raft.name_of(node)).collect();
                names.sort();
                return Some(TaskStep::Blocked(format!(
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
        Some(TaskStep::Wait)
    }
}
