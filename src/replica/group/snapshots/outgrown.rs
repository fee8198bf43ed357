//! Stops a read replica whose machine is too small for the data set.
//!
//! The cluster doesn't hold back writes for a read replica, so that would otherwise apply entries
//! until it runs out of memory.
//!
//! A node that catches up sees past states of the data set: the leader's last snapshot, and the
//! entries after it. The data set may have shrunk since. So if the leader is ahead of the state
//! that didn't fit, the node requests a snapshot of the present state, and serves again if that
//! fits. It does so only once after each start. Otherwise a data set that swings around its limit
//! would keep the leader writing snapshots.

use super::wanted::Wish;
use crate::raft::{Index, Raft};
use crate::replica::group::capacity::settings::with_tolerance;
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;

/// What a node remembers about states that didn't fit.
#[derive(Debug, Default)]
pub(in crate::replica::group) struct Outgrown {
    /// The index of such a state, until the leader's commit index shows whether there is a later one.
    index: Option<Index>,
    has_requested_snapshot: bool,
}

impl Outgrown {
    /// Checks the size of the applied state, and asks for a later state if one was too large.
    pub fn stop_replica_if_too_small(&mut self, core: &mut Core) {
        if let Some(machine_bytes) = replica_machine_bytes(&core.config, &core.raft)
            && let Some(settings) = core.fsm.memory_settings()
            && core.fault.is_none()
            && settings.is_too_small(machine_bytes, core.capacity.held_bytes(&core.fsm))
        {
            stop_serving(core, core.capacity.held_bytes(&core.fsm));
            self.index = Some(core.applied.index);
        }

        // A node that replays its own log after a start may have no message from the leader yet.
        if let Some(index) = self.index
            && let Some(leader_commit) = core.raft.leader_commit()
        {
            self.index = None;
            if leader_commit > index && !self.has_requested_snapshot {
                self.has_requested_snapshot = true;
                core.wanted_snapshot.wish = Some(Wish::Replace(leader_commit));
            }
        }
    }

    /// Handles a received snapshot at this index, whose data set doesn't fit.
    pub fn on_large_snapshot(&mut self, core: &mut Core, index: Index, memory_bytes: u64) {
        if core.fault.is_none() {
            stop_serving(core, memory_bytes);
            self.index = Some(index);
            return;
        }

        let wanted_since = core.wanted_snapshot.since(core.applied.index);
        if wanted_since.is_some_and(|since| index >= since) {
            // This is the requested snapshot, so the present state doesn't fit either.
            stop_serving(core, memory_bytes);
        }
    }
}

/// The largest data set that this node holds, if it is a read replica.
pub(in crate::replica::group) fn replica_machine_bytes(
    config: &Config,
    raft: &Raft,
) -> Option<u64> {
    let own = raft.id();
    let membership = raft.membership();
    // A new node gets the entry that adds it only after all earlier ones.
    let is_read_replica = if membership.contains(own) {
        membership.is_read_replica(own)
    } else {
        config.joins_as_read_replica
    };
    is_read_replica.then(|| with_tolerance(config.machine_limit_bytes))
}

fn stop_serving(core: &mut Core, held_bytes: u64) {
    core.wanted_snapshot.wish = None;
    let machine_bytes = core.config.machine_limit_bytes;
    core.fail(format!(
        "the machine of this read replica is too small: its limit is {machine_bytes} bytes, and the \
         data set has reached {held_bytes}; restart it with more memory or a higher \
         --max-memory-bytes, or once the data set has shrunk"
    ));
}
