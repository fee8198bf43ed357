//! Carries out what the [budget](crate::replica::group::snapshots::disk_budget) of the disk decides, and
//! tells it what transfers and backups need and hold.

use super::{Sending, Snapshots, TRANSFER_TIMEOUT};
use crate::raft::{Raft, Time};
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;
use crate::replica::group::effects::DiskUsage;
use crate::replica::group::outputs::Outputs;
use crate::replica::group::snapshots::disk_budget::{FreeingStep, Transfers};
use crate::replica::group::snapshots::jobs::{SnapshotInfo, SnapshotJob};

impl Snapshots {
    /// Notes a measurement of the disk. It counts for the inputs that follow it in this turn.
    pub fn on_disk_usage(&mut self, core: &mut Core, now: Time, usage: DiskUsage) {
        self.own.on_disk_usage(&core.raft, usage);
        self.budget_disk(core, now);
        self.end_refusal_if_space_was_freed(core);
    }

    /// Accepts offers again once the refused snapshot fits. The majority may depend on this node.
    fn end_refusal_if_space_was_freed(&mut self, core: &Core) {
        let Some(refusal) = &mut self.refusal else { return };
        let size_bytes = refusal.snapshot.size_bytes;

        // A download can fail although it seems to fit, as under a quota. Only more space than it had
        // is a reason to fill the disk again.
        let gained_bytes =
            self.own.disk.available_bytes().saturating_sub(refusal.failed_with_bytes);
        if gained_bytes > size_bytes / 16 && self.own.fits_download(core, size_bytes) {
            refusal.is_lifted = true;
        }
    }

    /// Gives Raft its grant, and begins the next step of a node that is low on space. Returns whether
    /// there is more for the next turn: a command that has waited, or a snapshot.
    pub fn budget_disk(&mut self, core: &mut Core, now: Time) -> bool {
        self.waiting_offer.take_if(|(_, offered_at)| now.since(*offered_at) >= TRANSFER_TIMEOUT);
        let awaited_bytes = core.capacity.awaited_grant_bytes;
        let waits = |raft: &Raft| raft.awaits_grant() || raft.writable_bytes() < awaited_bytes;
        let was_waiting = waits(&core.raft);

        let new_step = self.own.grant_disk_space(core, now, self.transfers());
        match new_step {
            Some(FreeingStep::Verify(last)) => {
                core.outputs.effects.snapshots.push(SnapshotJob::Verify(last))
            }
            Some(FreeingStep::GiveUpPreviousSnapshot(last)) => {
                // A follower couldn't continue from an older snapshot without the log after it.
                self.offer_newest_instead(&mut core.outputs, now);
                core.outputs.effects.gives_up_previous_snapshot = Some(last);
            }
            Some(FreeingStep::CloseOlderFiles) => {
                log::warn!(
                    "{} ends the backups and transfers of deleted snapshots, because it needs their \
                     disk space: enlarge the volume, or make them faster",
                    core.config.name
                );
                self.offer_newest_instead(&mut core.outputs, now);
                self.backups.fail_copies_of_older_files(core, self.own.newest);
            }
            Some(FreeingStep::Unpin | FreeingStep::Snapshot | FreeingStep::Wait) | None => {}
        }

        let may_proceed = was_waiting && !waits(&core.raft);
        may_proceed || new_step == Some(FreeingStep::Snapshot)
    }

    fn transfers(&self) -> Transfers {
        let received_bytes = self.receiving.as_ref().map(|receiving| receiving.size_bytes);
        let waiting_bytes = self.waiting_offer.map(|(offered, _)| offered.size_bytes);
        let newest = self.own.newest;
        let is_older = |sending: &Sending| !sending.has_arrived && Some(sending.snapshot) != newest;
        Transfers {
            offered_bytes: received_bytes.or(waiting_bytes).unwrap_or(0),
            is_receiving: self.receiving.is_some(),
            holds_older_file: self.sending.values().any(is_older)
                || self.backups.copy_older_files(newest),
        }
    }

    /// Lets an offer that doesn't fit wait until the leader repeats it. The first one makes this node
    /// low on space. If no step is left at a later one, offers are refused.
    pub(super) fn await_disk_space(&mut self, config: &Config, now: Time, offered: SnapshotInfo) {
        let has_waited = self.waiting_offer.replace((offered, now)).is_some();
        if has_waited && self.own.disk.step().is_none() {
            let failed_with_bytes = 0;
            self.refuse_offers(config, now, offered, failed_with_bytes);
        }
    }

    /// Ends the transfers of older snapshots.
    fn offer_newest_instead(&mut self, outputs: &mut Outputs, now: Time) {
        let Some(newest) = self.own.newest else { return };
        for (&node, sending) in &mut self.sending {
            if sending.snapshot != newest && !sending.has_arrived {
                *sending = Sending::new(newest, sending.is_repair, now);
                outputs.effects.snapshots.push(SnapshotJob::Close(node));
            }
        }
    }
}
