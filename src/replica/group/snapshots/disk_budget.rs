//! Keeps the log from taking the disk space of the next snapshot, which alone can shrink it.
//!
//! The *spare* bytes are those that are free beyond what the snapshots [need](super::disk_needs), and
//! beyond the segments that the journal prepares. In every turn, Raft gets a *grant* of half of them,
//! because a command takes its size in the log, and may add as much to the next snapshot. A command
//! that exceeds the grant waits. What Raft has accepted is written, whatever a later measurement says.
//! Otherwise a node could apply an entry that it can't store, and its snapshot would wait for its log.
//!
//! A node is *low on space* if its grant is below a segment, or below a command that waits. It then
//! takes the first [`FreeingStep`] that applies, and measures again. The history is no step: it
//! counts as free, because it makes room by itself.
//!
//! A node that is low on space without a step is *full*, until it isn't low on space any more.
//! Ordinary grants leave two segments free, which a full node grants too. As long as its keys don't
//! grow, it also grants what the journal has allocated already, and what no snapshot can use. So
//! deletes and expiry go on beside a foreign file, and on a volume that an earlier version has
//! filled. The end of that space is reserved for ticks, because a read of an expired key needs one.

use std::time::Duration;

use super::disk_needs::{DiskSizes, SECTOR_BYTES};
use super::jobs::FileIntegrity;
use crate::raft::{EntryId, Time};
use crate::replica::group::effects::DiskUsage;

/// The number of segments that only a full node grants.
const RESERVED_SEGMENTS: u64 = 2;

/// A full node keeps one of this many parts of a segment for ticks.
const SEGMENT_PARTS_FOR_TICKS: u64 = 4;

/// A turn gets one of this many parts of the grant, and more only for a command that waits. Nodes that
/// share a volume get the same entries at the same time, and see each other's only in the next measurement.
const PARTS_OF_GRANT: u64 = 4;

/// A node is full only after it has been low on space without a step for this long. The space of a
/// file that it has closed shows only in a later measurement, and another node on its volume may be
/// about to free some.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// The time between two measurements that a node asks for, and the time while it is full.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
const MEASURE_INTERVAL_IF_FULL: Duration = Duration::from_secs(1);

/// After this many snapshots in a row have found the disk full, writes don't wait for the next one,
/// whatever the measurement says. A full btrfs, for example, reports free bytes that no new file gets.
const MAX_ATTEMPTS: u32 = 3;

/// The pause before a file that couldn't be opened is verified again.
const VERIFY_AGAIN: Duration = Duration::from_secs(5);

/// What a node is doing, as far as that decides on its next step.
#[derive(Debug, Clone, Copy)]
pub struct Situation {
    pub now: Time,
    pub sizes: DiskSizes,
    /// The last entry of the newest snapshot.
    pub newest: Option<EntryId>,
    /// The journal's written bytes, once it has stored all entries that Raft has accepted.
    pub written_bytes: u64,
    /// The size of the command that waits at this leader, or 0.
    pub waiting_bytes: u64,
    /// The size of the command that this follower has dropped, or 0.
    pub dropped_bytes: u64,
    /// Whether a script or a dry run holds back other writes. Its entry may need the whole grant.
    pub is_write_locked: bool,
    /// Whether the unapplied entries are going to be applied without further ones.
    pub is_applying: bool,
    /// Whether the node can trust its state, and so can take a snapshot.
    pub is_trusted: bool,
    /// Whether the journal got the space for its next segment when it last tried.
    pub journal_has_room: bool,
    pub transfers: Transfers,
}

/// What transfers and backups need and hold.
#[derive(Debug, Clone, Copy, Default)]
pub struct Transfers {
    /// The size of the leader's snapshot that this node needs, or 0.
    pub offered_bytes: u64,
    pub is_receiving: bool,
    /// Whether a transfer or a backup has another file open than the newest snapshot.
    pub holds_older_file: bool,
}

/// What a node that is low on space does to free itself, in the order in which it tries them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FreeingStep {
    /// It gives up the log that it keeps for its peers.
    Unpin,
    /// It verifies the file of the newest snapshot, and passes the result to [`DiskBudget::on_verified`].
    Verify(EntryId),
    /// It gives up the previous snapshot, and the log before this one.
    GiveUpPreviousSnapshot(EntryId),
    /// It takes a snapshot, even if the bound doesn't fit, because the data may compress.
    Snapshot,
    /// It ends the transfers and backups of deleted snapshots, which aren't free while they are open.
    CloseOlderFiles,
    /// It waits for a snapshot, a download, the pause after a failed snapshot, or the entries that will
    /// make a snapshot worthwhile.
    Wait,
}

/// What is known about the file of a snapshot, which each variant names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Verification {
    #[default]
    None,
    Running(EntryId),
    Intact(EntryId),
    Damaged(EntryId),
    /// The file couldn't be opened, and is tried again at this time.
    Postponed(EntryId, Time),
}

/// A snapshot that has failed for lack of space.
#[derive(Debug, Clone, Copy)]
struct FailedSnapshot {
    /// The size that its file had reached.
    written_bytes: u64,
    data_bytes: u64,
    retry_at: Time,
    /// The number of snapshots that have failed in a row.
    attempts: u32,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct DiskBudget {
    /// The last measurement.
    usage: DiskUsage,
    is_measured: bool,
    /// The time at which the node last asked for a measurement, and what it had written by then.
    asked_at: Time,
    asked_at_bytes: u64,
    needed_bytes: u64,
    /// This is negative if even the needed bytes aren't free.
    spare_bytes: i64,
    is_low_on_space: bool,
    step: Option<FreeingStep>,
    /// The last time at which the node wasn't low on space, or a step was running.
    coped_at: Option<Time>,
    /// The last time at which a step has ended the transfers of older snapshots.
    closed_files_at: Option<Time>,
    verification: Verification,
    failure: Option<FailedSnapshot>,
    /// The bytes that a full node lacks; `None` if it isn't full.
    missing_bytes: Option<u64>,
    /// The size that keys and unapplied entries may reach in the space that is allocated already.
    max_key_bytes: u64,
    /// The least that the journal has occupied since the node became full.
    least_journal_bytes: u64,
    spares_disk: bool,
}

/// What a node may append from now on.
#[derive(Debug, Clone, Copy)]
pub struct Grant {
    /// The size of the commands that it may append.
    pub bytes: u64,
    /// The part of this that no client's write may take.
    pub reserved_bytes: u64,
    /// The most that the rest could become through its steps. A larger command needn't wait.
    pub reachable_bytes: u64,
}

/// The result of a turn.
#[derive(Debug, Default)]
pub struct Decision {
    /// `None` lets Raft use up the last grant.
    pub grant: Option<Grant>,
    /// The step that the caller has to begin.
    pub new_step: Option<FreeingStep>,
}

impl DiskBudget {
    /// The size of the node's log, snapshots and history.
    pub fn occupied_bytes(&self) -> u64 {
        self.usage.journal_bytes + self.usage.history_bytes
    }

    /// The free bytes at the last measurement, if they are known.
    pub fn free_bytes(&self) -> Option<u64> {
        self.usage.free_bytes
    }

    /// The free bytes below which the node is low on space.
    pub fn least_free_bytes(&self) -> u64 {
        self.needed_bytes + self.prepared_bytes() + self.spare_for(self.usage.segment_bytes)
    }

    pub fn is_low_on_space(&self) -> bool {
        self.is_low_on_space
    }

    /// The bytes that the operator has to free, if the node is full.
    pub fn missing_bytes(&self) -> Option<u64> {
        self.missing_bytes
    }

    pub fn is_full(&self) -> bool {
        self.missing_bytes.is_some()
    }

    /// The step that is running or due.
    pub fn step(&self) -> Option<FreeingStep> {
        self.step
    }

    /// Whether the node lets others on its volume go first, because its snapshot has failed.
    pub fn is_pausing(&self, now: Time) -> bool {
        self.failure.is_some_and(|failure| now < failure.retry_at)
    }

    /// Whether the node is about to delete files, for which a snapshot has to wait.
    pub fn is_freeing(&self) -> bool {
        matches!(
            self.step,
            Some(
                FreeingStep::Unpin
                    | FreeingStep::Verify(_)
                    | FreeingStep::GiveUpPreviousSnapshot(_)
            )
        )
    }

    /// Whether the journal must not prepare its next segment in advance.
    pub fn spares_disk(&self) -> bool {
        self.spares_disk
    }

    /// Whether a snapshot of this size fits beside all that is needed.
    pub fn can_spare(&self, bytes: u64) -> bool {
        self.spare_bytes >= signed(bytes)
    }

    /// Whether the leader's snapshot fits now, beside a running one of this node.
    pub fn fits_download(&self, size_bytes: u64, sizes: &DiskSizes) -> bool {
        size_bytes.saturating_add(sizes.running_bytes()) <= self.available_bytes()
    }

    /// Whether a snapshot is due, because the log has taken half of what two snapshots leave of the
    /// space. The other half is for the writes that arrive while it is written.
    pub fn is_log_large(&self, sizes: &DiskSizes, percent_early: u64) -> bool {
        let DiskUsage {
            journal_bytes, previous_snapshot_bytes, unused_bytes, segment_bytes, ..
        } = self.usage;
        let usable_bytes = self.available_bytes().saturating_add(journal_bytes);
        let half_bytes = usable_bytes.saturating_sub(2 * sizes.bound_bytes()) / 2;
        let limit_bytes = half_bytes - half_bytes / 100 * percent_early;

        // The files also have the ends of segments that no batch has fitted into.
        let other_bytes =
            previous_snapshot_bytes + unused_bytes + sizes.file_bytes + sizes.unapplied_bytes;
        let log_bytes = journal_bytes.saturating_sub(other_bytes);
        log_bytes > limit_bytes && sizes.applied_log_bytes > sizes.worthwhile_bytes(segment_bytes)
    }

    pub fn on_usage(&mut self, usage: DiskUsage) {
        self.usage = usage;
        self.is_measured = true;

        // Another segment may have become deletable, so the same step begins again.
        if matches!(self.step, Some(FreeingStep::GiveUpPreviousSnapshot(_))) {
            self.step = None;
        }
    }

    /// Notes the result of a [`FreeingStep::Verify`]. Returns whether the previous snapshot will be
    /// given up.
    pub fn on_verified(&mut self, now: Time, last: EntryId, verdict: FileIntegrity) -> bool {
        self.verification = match verdict {
            FileIntegrity::Intact if self.is_low_on_space => Verification::Intact(last),
            // The file may be damaged by the time that the node is low on space again.
            FileIntegrity::Intact => Verification::None,
            FileIntegrity::Damaged => Verification::Damaged(last),
            FileIntegrity::Unknown => Verification::Postponed(last, now + VERIFY_AGAIN),
        };
        self.verification == Verification::Intact(last)
    }

    /// Notes a complete snapshot of this node.
    pub fn on_written(&mut self) {
        self.failure = None;
    }

    /// Notes that the disk was full after `written_bytes` of a snapshot of this much data. A node that
    /// needs the space may try again at `retry_at`.
    pub fn on_not_written(&mut self, written_bytes: u64, data_bytes: u64, retry_at: Time) {
        let attempts = self.failure.map_or(1, |failure| failure.attempts.saturating_add(1));
        self.failure = Some(FailedSnapshot { written_bytes, data_bytes, retry_at, attempts });
    }

    /// Returns whether the journal has to measure the disk now. It does so by itself as the log grows,
    /// but near the limit, the node also has to see what is freed, and what the system reports late.
    pub fn take_measure_request(&mut self, now: Time) -> bool {
        let written_bytes = self.usage.written_bytes + self.usage.unlisted_bytes;
        let new_bytes = written_bytes.abs_diff(self.asked_at_bytes);
        let is_near_limit = self.is_low_on_space || signed(new_bytes) > self.spare_bytes / 4;
        let interval = if self.is_full() { MEASURE_INTERVAL_IF_FULL } else { MEASURE_INTERVAL };
        if !is_near_limit || now.since(self.asked_at) < interval {
            return false;
        }

        self.asked_at = now;
        self.asked_at_bytes = written_bytes;
        true
    }

    /// Decides on the grant and the next step, from the last measurement and what was appended since.
    pub fn decide(&mut self, situation: &Situation) -> Decision {
        // The journal measures again as soon as it has listed a new snapshot.
        let is_outdated =
            self.usage.free_bytes.is_some() && self.usage.newest_snapshot != situation.newest;
        if !self.is_measured || is_outdated {
            return Decision::default();
        }

        self.needed_bytes = self.needed_with_download(situation);
        self.spare_bytes = self.room_bytes(situation) - signed(self.needed_bytes);
        let least_bytes = self.usage.segment_bytes.max(situation.dropped_bytes);
        self.is_low_on_space =
            !self.can_spare(self.spare_for(least_bytes.max(situation.waiting_bytes)));

        let new_step = self.choose_step(situation);
        self.decide_whether_full(situation, least_bytes);

        // A journal that has found the disk full has to try again, or it would never have room.
        let may_spare = situation.sizes.running.is_some() || situation.journal_has_room;
        let has_no_segment = self.available_bytes() < self.needed_bytes + self.usage.segment_bytes;
        // If the next segment can't fit anyway, the journal has to learn that before its last one is used
        // up. It keeps that one for catching up with a new leader, on which reads depend.
        let can_prepare = self.available_bytes() >= self.usage.segment_bytes;
        self.spares_disk = may_spare && has_no_segment && can_prepare;

        let kept_bytes = self.tick_bytes();
        let bytes = self.grant_bytes(situation, 0);
        let writable_bytes = self.grant_bytes(situation, kept_bytes);
        let grant = Grant {
            bytes,
            reserved_bytes: bytes - writable_bytes,
            reachable_bytes: self.reachable_bytes(situation, writable_bytes),
        };
        Decision { grant: Some(grant), new_step }
    }
}

/// The sizes.
impl DiskBudget {
    /// The last measurement.
    pub fn usage(&self) -> &DiskUsage {
        &self.usage
    }

    /// The free bytes, with those of the history and of unfinished snapshots. A node that doesn't know
    /// them is never low on space.
    pub fn available_bytes(&self) -> u64 {
        let DiskUsage { free_bytes, history_bytes, unlisted_bytes, .. } = self.usage;
        free_bytes.unwrap_or(u64::MAX).saturating_add(history_bytes + unlisted_bytes)
    }

    /// The most that the journal allocates ahead of its batches: the current segment, the next one, and
    /// the reserve for votes in a segment that a large batch has begun.
    fn prepared_bytes(&self) -> u64 {
        self.usage.segment_bytes * 9 / 4
    }

    /// The last space of a full node, which only ticks may take.
    fn tick_bytes(&self) -> u64 {
        self.usage.segment_bytes / SEGMENT_PARTS_FOR_TICKS
    }

    fn unmeasured_bytes(&self, situation: &Situation) -> u64 {
        situation.written_bytes.saturating_sub(self.usage.written_bytes)
    }

    /// What is still available once the journal has stored the accepted entries, and has prepared for more.
    fn room_bytes(&self, situation: &Situation) -> i64 {
        let journal_bytes = self.unmeasured_bytes(situation) + self.prepared_bytes();
        let taken_bytes = journal_bytes.saturating_sub(self.usage.unused_bytes);
        signed(self.available_bytes()) - signed(taken_bytes)
    }

    /// The needed bytes, with room for an offered snapshot unless no step could make that fit.
    fn needed_with_download(&self, Situation { sizes, transfers, .. }: &Situation) -> u64 {
        let needed_bytes = sizes.needed_bytes(self.usage.segment_bytes);
        let usable_bytes = self.available_bytes().saturating_add(self.usage.journal_bytes);
        let kept_bytes = sizes.file_bytes.min(sizes.bound_bytes());
        if transfers.offered_bytes > usable_bytes.saturating_sub(kept_bytes) {
            return needed_bytes;
        }
        needed_bytes.max(transfers.offered_bytes.saturating_add(sizes.running_bytes()))
    }

    /// The spare bytes that an ordinary grant of this size takes.
    fn spare_for(&self, grant_bytes: u64) -> u64 {
        grant_bytes.saturating_mul(2).saturating_add(RESERVED_SEGMENTS * self.usage.segment_bytes)
    }

    /// The grant that the spare bytes give, if so many more are freed.
    fn grant_with(&self, freed_bytes: u64) -> u64 {
        let reserved_bytes = if self.is_full() { 0 } else { self.spare_for(0) };
        unsigned(self.spare_bytes + signed(freed_bytes) - signed(reserved_bytes)) / 2
    }

    /// The available bytes that a full node can give to further segments without harm.
    fn expendable_bytes(&self, sizes: &DiskSizes) -> u64 {
        let available_bytes = self.available_bytes();
        let beside_needed_bytes = available_bytes.saturating_sub(self.needed_bytes);
        let Some(volume_bytes) = self.usage.volume_bytes else { return beside_needed_bytes };

        // This is what would be available without foreign files. The segment stands for the small
        // files, and for what the file system takes itself.
        let DiskUsage { journal_bytes, segment_bytes, .. } = self.usage;
        let alone_bytes = volume_bytes.saturating_sub(journal_bytes + segment_bytes);

        // No snapshot can fit, so there is no room to keep. Only deletes can make some.
        if self.failure.is_some() && available_bytes.max(alone_bytes) < sizes.bound_bytes() {
            return available_bytes;
        }
        // Without a segment of log, no snapshot would be tried, and nothing would ever change.
        if alone_bytes < self.needed_bytes && sizes.applied_log_bytes <= segment_bytes {
            return beside_needed_bytes.max(segment_bytes.min(available_bytes));
        }
        // A foreign file has the room of the snapshot, which only has to fit once that is gone. But the
        // file may belong to another node, which needs the rest to free anything.
        if available_bytes < sizes.bound_bytes() {
            let limit_bytes = self.least_journal_bytes + RESERVED_SEGMENTS * segment_bytes;
            let left_bytes = limit_bytes.saturating_sub(journal_bytes).min(available_bytes);
            return alone_bytes.saturating_sub(self.needed_bytes).min(left_bytes);
        }
        beside_needed_bytes
    }

    /// The grant, if a full node keeps `kept_bytes` of its last space.
    fn grant_bytes(&mut self, situation: &Situation, kept_bytes: u64) -> u64 {
        // Writes would time out while a large file is verified. A running snapshot can't wait for that.
        let is_writing = situation.sizes.running.is_some() || situation.transfers.is_receiving;
        let freed_bytes =
            if self.is_freeing() && !is_writing { self.deletable_bytes(situation) } else { 0 };
        let whole_bytes = self.grant_with(freed_bytes).min(unsigned(self.room_bytes(situation)));
        let awaited_bytes = situation.waiting_bytes.max(situation.dropped_bytes);
        let parts = if situation.is_write_locked { 1 } else { PARTS_OF_GRANT };
        let bytes = whole_bytes.min(whole_bytes / parts + awaited_bytes);

        let growth_bytes = self.usage.segment_bytes / 4;
        let key_bytes = key_bytes(&situation.sizes);
        if !self.is_full() || self.can_spare(growth_bytes) {
            self.max_key_bytes = key_bytes + growth_bytes;
        }
        if !self.is_full() {
            return bytes;
        }

        let growable_bytes = self.max_key_bytes.saturating_sub(key_bytes);
        bytes.max(self.harmless_bytes(situation).saturating_sub(kept_bytes).min(growable_bytes))
    }

    /// The log that takes no space of the next snapshot, as long as it doesn't enlarge that.
    fn harmless_bytes(&self, situation: &Situation) -> u64 {
        let expendable_bytes = self.expendable_bytes(&situation.sizes);
        let further_bytes = expendable_bytes - expendable_bytes % self.usage.segment_bytes.max(1);
        let padding_bytes = 2 * SECTOR_BYTES;
        let space_bytes = further_bytes.saturating_add(self.usage.unused_bytes);
        space_bytes.saturating_sub(self.unmeasured_bytes(situation) + padding_bytes)
    }

    /// An optimistic estimate of the grant after all steps. If it is too high, a command only waits
    /// until they are done.
    fn reachable_bytes(&self, situation: &Situation, grant_bytes: u64) -> u64 {
        let Situation { sizes, transfers, .. } = situation;
        let mut freed_bytes = self.deletable_bytes(situation) + 2 * sizes.unapplied_bytes;
        // The last measurement may be older than the closing of such a file.
        let is_closing = self.closed_files_at.is_some_and(|at| situation.now < at + SETTLING_TIME);
        if transfers.holds_older_file || is_closing {
            freed_bytes += sizes.file_bytes;
        }
        // A change counts in the log, and up to three times in the needed bytes.
        if !self.has_failed(sizes) && self.is_snapshot_useful(situation) {
            freed_bytes += 4 * sizes.changed_bytes();
        }

        // A smaller command waits until the node has freed itself, or is full and has no step left.
        let is_helpless = self.is_full() && !self.has_promising_step(sizes);
        let least_bytes = if is_helpless { 0 } else { self.usage.segment_bytes };
        let after_applying_bytes = grant_bytes + sizes.unapplied_bytes;
        self.grant_with(freed_bytes).max(least_bytes).max(after_applying_bytes)
    }

    /// The bytes that the node can delete without a snapshot. The log of the previous snapshot includes
    /// the pinned log.
    fn deletable_bytes(&self, situation: &Situation) -> u64 {
        let previous_snapshot_bytes = if self.needs_previous_snapshot(situation) {
            0
        } else {
            self.usage.previous_snapshot_bytes
        };
        previous_snapshot_bytes.max(self.usage.pinned_bytes)
    }
}

/// The steps.
impl DiskBudget {
    /// Sets the step. Returns it if it has to begin now.
    fn choose_step(&mut self, situation: &Situation) -> Option<FreeingStep> {
        let before = self.step.take();
        if !self.is_low_on_space {
            self.failure.take_if(|failure| situation.now >= failure.retry_at);
            return None;
        }

        self.step = self.next_step(situation);
        let closes_files = matches!(
            self.step,
            Some(FreeingStep::GiveUpPreviousSnapshot(_) | FreeingStep::CloseOlderFiles)
        );
        if closes_files && situation.transfers.holds_older_file {
            self.closed_files_at = Some(situation.now);
        }
        if let Some(FreeingStep::Verify(last)) = self.step {
            let running = Verification::Running(last);
            let was_running = std::mem::replace(&mut self.verification, running) == running;
            return self.step.filter(|_| !was_running);
        }
        self.step.filter(|_| self.step != before)
    }

    fn next_step(&self, situation: &Situation) -> Option<FreeingStep> {
        let Situation { sizes, transfers, .. } = situation;
        // A node that is low on space pins nothing, so the journal is about to delete these bytes.
        if self.usage.pinned_bytes > 0 {
            return Some(FreeingStep::Unpin);
        }
        if let Some(step) = self.step_for_previous_snapshot(situation) {
            return Some(step);
        }

        let is_writing = sizes.running.is_some() || transfers.is_receiving;
        let can_begin = self.is_snapshot_useful(situation) && self.may_succeed(sizes);
        let can_close = transfers.holds_older_file && self.usage.previous_snapshot_bytes == 0;
        // No write waits for a whole snapshot so that a backup can go on.
        let can_put_off_closing = (is_writing || can_begin) && self.grant_with(0) > 0;
        if can_close && !can_put_off_closing {
            return Some(FreeingStep::CloseOlderFiles);
        }
        if is_writing {
            return Some(FreeingStep::Wait);
        }
        if can_begin {
            return Some(if self.is_pausing(situation.now) {
                FreeingStep::Wait
            } else {
                FreeingStep::Snapshot
            });
        }

        let log_bytes = sizes.applied_log_bytes + sizes.unapplied_bytes;
        let will_be_useful = log_bytes > self.worthwhile_bytes(sizes);
        (situation.is_applying && will_be_useful).then_some(FreeingStep::Wait)
    }

    fn step_for_previous_snapshot(&self, situation: &Situation) -> Option<FreeingStep> {
        if let Verification::Running(last) = self.verification {
            return Some(FreeingStep::Verify(last));
        }
        if self.usage.previous_snapshot_bytes == 0 || self.needs_previous_snapshot(situation) {
            return None;
        }

        let newest = situation.newest?;
        let is_intact = self.verification == Verification::Intact(newest);
        Some(if is_intact {
            FreeingStep::GiveUpPreviousSnapshot(newest)
        } else {
            FreeingStep::Verify(newest)
        })
    }

    /// Whether the newest snapshot has failed its verification.
    fn needs_previous_snapshot(&self, situation: &Situation) -> bool {
        match self.verification {
            Verification::Damaged(last) => Some(last) == situation.newest,
            Verification::Postponed(last, until) => {
                Some(last) == situation.newest && situation.now < until
            }
            Verification::None | Verification::Running(_) | Verification::Intact(_) => false,
        }
    }

    /// A full node has no room for much more log, so what deletes can write into one segment is worth a
    /// snapshot.
    fn worthwhile_bytes(&self, sizes: &DiskSizes) -> u64 {
        let segment_bytes = self.usage.segment_bytes;
        if self.is_full() {
            return segment_bytes - self.tick_bytes();
        }
        sizes.worthwhile_bytes(segment_bytes)
    }

    fn is_snapshot_useful(&self, situation: &Situation) -> bool {
        let Situation { sizes, newest, .. } = situation;
        // During a replay, the data grows long before a snapshot would cover any log.
        if !situation.is_trusted || sizes.applied_log_bytes == 0 {
            return false;
        }

        let is_damaged =
            newest.is_some_and(|last| self.verification == Verification::Damaged(last));
        is_damaged || sizes.changed_bytes() > self.worthwhile_bytes(sizes)
    }

    /// Whether a step is worth waiting for. A snapshot that has failed before isn't.
    fn has_promising_step(&self, sizes: &DiskSizes) -> bool {
        self.is_freeing() || (self.step.is_some() && !self.has_failed(sizes))
    }

    /// Whether a snapshot has failed for lack of space, and the next one is likely to fail too.
    fn has_failed(&self, sizes: &DiskSizes) -> bool {
        let seems_to_fit = sizes.bound_bytes() <= self.available_bytes();
        self.failure.is_some_and(|failure| !seems_to_fit || failure.attempts >= MAX_ATTEMPTS)
    }

    /// Whether anything has changed since a snapshot has failed. Each attempt fills the disk for a moment.
    fn may_succeed(&self, sizes: &DiskSizes) -> bool {
        let Some(failure) = self.failure else { return true };
        let available_bytes = self.available_bytes();
        sizes.bound_bytes() <= available_bytes
            || available_bytes > failure.written_bytes + self.prepared_bytes()
            || sizes.data_bytes < failure.data_bytes
    }

    /// A command that waits at the leader makes no node full, because it can be refused alone.
    fn decide_whether_full(&mut self, situation: &Situation, least_bytes: u64) {
        if !self.is_low_on_space || self.has_promising_step(&situation.sizes) {
            self.coped_at = Some(situation.now);
        }
        let has_settled = self.coped_at.is_none_or(|at| situation.now >= at + SETTLING_TIME);
        // A node stays full during its steps. Otherwise each snapshot would make deletes wait, and move
        // the leadership.
        if !self.is_full() && !has_settled {
            return;
        }

        let lacking_bytes = unsigned(signed(self.spare_for(least_bytes)) - self.spare_bytes);
        if lacking_bytes == 0 {
            self.missing_bytes = None;
            return;
        }
        if !self.is_full() {
            self.max_key_bytes = key_bytes(&situation.sizes) + self.usage.segment_bytes / 4;
            self.least_journal_bytes = u64::MAX;
        }
        self.least_journal_bytes = self.least_journal_bytes.min(self.usage.journal_bytes);

        // Without room for the log up to the next snapshot, the node would soon be full again.
        let log_bytes = situation.sizes.worthwhile_bytes(self.usage.segment_bytes);
        self.missing_bytes = Some(lacking_bytes + 2 * log_bytes);
    }
}

/// The most that the keys take once the whole log is applied. Sessions don't count, because our clients
/// open one before they delete.
fn key_bytes(sizes: &DiskSizes) -> u64 {
    sizes.data_bytes.saturating_sub(sizes.sessions_bytes) + sizes.unapplied_bytes
}

/// Converts a size, and limits it so that a few of them can be added.
fn signed(bytes: u64) -> i64 {
    bytes.min(1 << 60).cast_signed()
}

fn unsigned(bytes: i64) -> u64 {
    bytes.max(0).cast_unsigned()
}

#[cfg(test)]
mod tests;
