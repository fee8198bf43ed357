//! Lets deletes help a follower that has fallen behind for lack of disk space.
//!
//! Such a follower has no room for the leader's snapshot, or for an entry before the deletes. It does have
//! room for a snapshot of the data that is left. But deletes make little log, so the leader's next
//! snapshot might never be due. The leader therefore takes one whenever its data has shrunk by an eighth
//! while a follower is stuck. The sizes of these snapshots add up to at most eight times the data.

use std::time::Duration;

use super::{Sending, Snapshots};
use crate::raft::{Raft, Time};
use crate::replica::group::core::Core;
use crate::replica::group::outputs::Outputs;
use crate::replica::group::snapshots::jobs::{SnapshotInfo, SnapshotJob};

/// A follower is stuck once it has ignored an offer, or has dropped the same entry, for this long.
const STUCK_AFTER: Duration = Duration::from_secs(2);

impl Snapshots {
    /// Takes a snapshot for the stuck followers if the data has shrunk, and offers it to them.
    pub(super) fn offer_smaller_snapshot(&mut self, core: &mut Core, now: Time) {
        let Some(newest) = self.own.newest else { return };
        let is_offer_ignored =
            self.replace_ignored_offers(&mut core.outputs, &core.raft, now, newest);

        if self.too_large.take_if(|index| *index < newest.last.index).is_some() {
            for node in core.raft.stuck_followers(now, STUCK_AFTER) {
                self.send_repair(core, now, node, newest.last.index);
            }
        }

        let has_shrunk = self.own.has_data_shrunk(&core.fsm);
        let is_entry_dropped =
            has_shrunk && !core.raft.stuck_followers(now, STUCK_AFTER).is_empty();
        if is_entry_dropped {
            self.too_large = Some(newest.last.index);
        }
        self.own.is_smaller_wanted = has_shrunk && (is_offer_ignored || is_entry_dropped);
    }

    /// Whether an offer is worth another attempt, although this follower has refused the last one. The
    /// sizes of snapshots vary a little, and each attempt may fill the disk for a moment.
    pub(super) fn is_much_smaller(&self, size_bytes: u64) -> bool {
        self.refusal.is_some_and(|refusal| size_bytes < refusal.snapshot.size_bytes / 16 * 15)
    }

    /// Offers the newest snapshot to each follower that ignores the offer of a larger one. Returns whether
    /// any follower ignores its offer.
    fn replace_ignored_offers(
        &mut self,
        outputs: &mut Outputs,
        raft: &Raft,
        now: Time,
        newest: SnapshotInfo,
    ) -> bool {
        let mut is_any_ignored = false;
        for (&node, sending) in &mut self.sending {
            // A follower is also silent while it verifies or loads a large file.
            let is_ignored = !sending.was_requested
                && !sending.has_arrived
                && now.since(sending.last_contact_at) >= STUCK_AFTER
                && raft.heard_lately(node, now);
            is_any_ignored |= is_ignored;

            if is_ignored && newest.size_bytes < sending.snapshot.size_bytes {
                *sending = Sending::new(newest, sending.is_repair, now);
                outputs.effects.snapshots.push(SnapshotJob::Close(node));
            }
        }
        is_any_ignored
    }
}
