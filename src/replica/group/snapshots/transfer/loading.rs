//! Replaces the state machine with a received snapshot, a few pieces in each turn.
//!
//! While it loads, the node already uses the ACL users of the snapshot. It answers PING with
//! LOADING, votes, and stores up to 16 MiB of entries, but doesn't lead. Stale reads wait, and
//! other requests go to the leader.

use bytes::Bytes;

use super::Snapshots;
use crate::raft::{EntryId, Time};
use crate::replica::group::core::Core;
use crate::replica::group::integrity::state_check::StateChecks;
use crate::replica::group::snapshots::jobs::SnapshotJob;

impl Snapshots {
    /// Drops the current state, and begins to load a received snapshot. It is called when Raft asks
    /// for that snapshot to be restored.
    pub fn restore(&mut self, core: &mut Core, last: EntryId) {
        let fsm = self.loading.as_ref().expect("a snapshot comes with its head").stand_in();
        assert_eq!(fsm.applied(), last.index.0, "Raft asks for the snapshot that was received");

        self.own.abandon(core);
        core.counts.snapshots_installed += 1;
        log::info!("{} has installed the snapshot at {last}, and loads it", core.config.name);

        let old = std::mem::replace(&mut core.fsm, fsm);
        core.outputs
            .effects
            .snapshots
            .extend([SnapshotJob::Drop(Box::new(old)), SnapshotJob::Load(last)]);
        core.applied = last;
        core.capacity.evictions.on_skipped(core.applied);
        self.own.on_installed(core);
    }

    /// Adds pieces of the snapshot to the new state, and asks the disk thread for the next ones.
    /// After the last piece, the new state becomes the state machine, unless it is damaged.
    pub(super) fn load(
        &mut self,
        core: &mut Core,
        state_checks: &mut StateChecks,
        now: Time,
        pieces: Vec<Bytes>,
        is_last: bool,
    ) {
        for piece in pieces {
            let Some(state) = &mut self.loading else { break };
            let is_valid = state.push(piece).is_ok();
            if !is_valid {
                self.loading = None;
            }
        }
        if !is_last {
            return core.outputs.effects.snapshots.push(SnapshotJob::Load(core.applied));
        }

        core.raft.set_loading(now, false);
        match self.loading.take().and_then(|state| state.finish().ok()) {
            Some(fsm) => core.fsm = fsm,
            None => state_checks.on_damage(core),
        }
    }
}
