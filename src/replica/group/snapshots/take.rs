//! Taking snapshots of this node's own state.
//!
//! A snapshot is due when the journal has grown enough, when its entries have taken long enough, or
//! when the disk is [low on space](super::disk_budget). The state machine then starts to hand out its
//! keys in pieces, some per turn, while the node keeps applying entries. Only a few pieces wait for
//! the disk at a time, so a slow disk delays the snapshot and nothing else. The file gets its final
//! name once the journal is durable up to the snapshot's last entry.
//!
//! A snapshot that exceeds its [copy-on-write budget](crate::replica::group::capacity::copy_on_write)
//! slows writes down. It is abandoned if it stops them for half of the request timeout, or if its
//! disk takes nothing for a minute. The next one begins after 5 seconds, once the disk works. From
//! the third on, each may stop writes for twice as long. So on a disk that is only slow, one of them
//! finishes.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::disk_budget::{DiskBudget, FreeingStep, Situation, Transfers};
use super::disk_needs::{DiskSizes, Running, SECTOR_BYTES};
use super::jobs::{FileIntegrity, SnapshotInfo, SnapshotJob};
use super::log_growth::LogGrowth;
use super::replay::loading_time;
use crate::fsm::{Fsm, SnapshotProgress};
use crate::raft::{EntryId, Index, Raft, SnapshotMeta, Time};
use crate::replica::group::capacity::copy_on_write::BudgetUsage;
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;
use crate::replica::group::effects::DiskUsage;
use crate::request::ErrorKind;
use crate::request::warnings::{self, Warning};

/// How long to wait after a failed snapshot before the next one starts.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// On a small volume, a node waits a random time within this range instead, because writes would wait.
/// Nodes that share a volume then take turns.
const URGENT_RETRY_DELAYS: Range<Duration> = Duration::from_millis(100)..Duration::from_secs(1);

/// A disk that has written no piece for this long hangs.
const HANGS_AFTER: Duration = Duration::from_secs(60);

/// The time for which a snapshot may stop writes doubles at most this often.
const MAX_DOUBLINGS: u32 = 6;

/// The number of pieces that wait for the disk while a file is being sent. Its chunks are read by the
/// same thread, so each of them waits behind these.
const PIECES_BESIDE_TRANSFER: usize = 2;

/// What a file adds to each piece. The bound of a snapshot doesn't allow for the tiny pieces of tests.
const PIECE_HEADER_BYTES: u64 = 32;

/// A snapshot comes early by a random part of its limits, up to this many percent, so that the nodes
/// seldom take their snapshots at the same time.
const MAX_PERCENT_EARLY: u64 = 25;

/// A snapshot of this node's own state that is not finished.
#[derive(Debug, Clone, Copy)]
struct OwnSnapshot {
    last: EntryId,
    begun: Time,
    /// The node's replay time when the snapshot began.
    replay_time: Duration,
    /// The size of its data before compression.
    data_bytes: u64,
    /// The journal's written bytes up to its last entry.
    covered_bytes: u64,
    sizes: Running,
    /// The number of pieces that were handed out.
    pieces: u64,
    /// The time since which it has stopped all writes.
    stops_writes_since: Option<Time>,
    /// Whether the state machine has handed out all pieces.
    is_complete: bool,
    /// Whether the job to give the file its final name was submitted.
    is_finishing: bool,
}

/// The snapshots on this node's disk, and when the next one is due.
#[derive(Debug, Default)]
pub struct OwnSnapshots {
    /// The newest snapshot file on this node.
    pub newest: Option<SnapshotInfo>,
    /// The size of the entries since the last snapshot, without padding.
    pub journal_bytes: u64,
    log: LogGrowth,
    pub disk: DiskBudget,
    /// The size of the data in the newest snapshot before compression.
    newest_data_bytes: u64,
    /// See [`DiskSizes::has_exceeded_bound`].
    has_exceeded_bound: bool,
    /// The index of the newest snapshot, and about its size before compression. The work of a
    /// snapshot goes by this size.
    uncompressed: Option<(Index, u64)>,
    /// By how many percent of its limits the next snapshot comes early.
    percent_early: u64,
    /// The part of the node's replay time that the newest snapshot covers.
    covered_replay_time: Duration,
    current: Option<OwnSnapshot>,
    /// The pieces that wait for the disk, also of an abandoned snapshot.
    pieces_in_flight: usize,
    /// The last time at which the disk has written a piece, or had none to write.
    disk_worked_at: Time,
    /// The number of snapshots that were too costly since the last one has finished.
    abandoned: u32,
    /// The end of the pause after a snapshot that was given up, and after one that didn't fit.
    rest_until: Time,
    lacks_space_until: Time,
    /// Whether the journal has yet to list the last own snapshot, and to delete what that replaces.
    /// Until then, the disk may have no room for another one.
    awaits_compaction: bool,
    /// A follower with a wrong state or a long backlog needs a snapshot that is not older than this.
    pub needed_since: Index,
    /// Whether a follower waits for a snapshot of the shrunk data.
    pub is_smaller_wanted: bool,
    /// A backup needs a snapshot that is not older than this.
    pub backup_since: Index,
    /// Why the last snapshot has failed, until the backups have seen it.
    pub failure: Option<ErrorKind>,
}

impl OwnSnapshots {
    /// Begins with the snapshot from which `fsm` was restored, if any.
    pub fn new(newest: Option<SnapshotInfo>, fsm: &Fsm) -> Self {
        let newest_data_bytes = if newest.is_some() { fsm.uncompressed_bytes() } else { 0 };
        Self { newest, newest_data_bytes, ..Self::default() }
    }

    /// Whether the journal since the last snapshot takes about as much of the disk as the setting and
    /// as that snapshot. So the work stays in proportion to the writes. The size of the last snapshot
    /// counts only up to half of the data set's limit, which keeps a start short. On a small volume,
    /// a snapshot is due earlier.
    fn is_journal_large(&self, core: &Core) -> bool {
        let uncompressed_bytes = self.uncompressed.map_or(0, |(_, bytes)| bytes);
        let last_bytes = self.newest.map_or(0, |newest| newest.size_bytes.max(uncompressed_bytes));
        let max_bytes = core.capacity.limit.bytes.max(core.fsm.size().weight_bytes) / 2;
        let limit_bytes = core.config.snapshot_log_bytes.max(last_bytes.min(max_bytes));
        let limit_bytes = limit_bytes - limit_bytes / 100 * self.percent_early;
        self.log.uncovered_bytes() > limit_bytes
            || self.disk.is_log_large(&self.sizes(core), self.percent_early)
    }

    /// Notes that a batch has become durable, with which the journal has written so many bytes.
    pub fn on_batch(&mut self, raft: &Raft, written_bytes: u64) {
        self.log.on_written(raft.durable_index(), written_bytes);
    }

    /// Notes that the journal was opened or compacted, or that its free space has changed.
    pub fn on_journal_changed(&mut self, raft: &Raft, written_bytes: u64) {
        self.awaits_compaction = false;
        self.note_log_at_start(raft, written_bytes);
    }

    /// Notes a measurement of the disk.
    pub fn on_disk_usage(&mut self, raft: &Raft, usage: DiskUsage) {
        self.note_log_at_start(raft, usage.written_bytes);
        self.disk.on_usage(usage);
    }

    fn note_log_at_start(&mut self, raft: &Raft, written_bytes: u64) {
        if self.log.written_bytes() > 0 {
            return;
        }

        // The uncommitted entries at a start must not keep the rest of the log from counting. On a
        // full disk, they may never be applied.
        let commit = raft.commit();
        let durable = raft.durable_index();
        let stored = raft.entries_after(commit).take_while(|entry| entry.id.index <= durable);
        let uncommitted_bytes: u64 = stored.map(|entry| entry.size() as u64).sum();
        self.log.on_written(commit, written_bytes.saturating_sub(uncommitted_bytes));
        if durable > commit {
            self.log.on_written(durable, written_bytes);
        }
    }

    /// The journal's written bytes, once it has stored all entries that Raft has accepted.
    fn accepted_bytes(&self, raft: &Raft) -> u64 {
        let unsynced_bytes = raft.unsynced_stored_bytes();
        self.log.written_bytes() + unsynced_bytes.next_multiple_of(SECTOR_BYTES)
    }

    fn sizes(&self, core: &Core) -> DiskSizes {
        let is_covered = self.newest.is_some_and(|newest| newest.last.index >= core.applied.index);
        let mut sizes = DiskSizes {
            data_bytes: core.fsm.uncompressed_bytes(),
            sessions_bytes: core.fsm.sessions_bytes(),
            earlier_data_bytes: self.newest_data_bytes,
            file_bytes: self.newest.map_or(0, |newest| newest.size_bytes),
            applied_log_bytes: if is_covered { 0 } else { self.log.uncovered_bytes() },
            unapplied_bytes: self.accepted_bytes(&core.raft) - self.log.applied_bytes(),
            running: self.current.map(|own| own.sizes),
            has_exceeded_bound: self.has_exceeded_bound,
        };

        // A wrong state says nothing about the size of the right one.
        if core.fault.is_some() {
            sizes.data_bytes = sizes.file_bytes + sizes.applied_log_bytes;
            sizes.earlier_data_bytes = sizes.data_bytes;
        }
        sizes
    }

    /// Whether the data has shrunk by an eighth since the newest snapshot.
    pub fn has_data_shrunk(&self, fsm: &Fsm) -> bool {
        fsm.uncompressed_bytes() < self.newest_data_bytes / 8 * 7
    }

    /// Whether the leader's snapshot fits on the disk now.
    pub fn fits_download(&self, core: &Core, size_bytes: u64) -> bool {
        self.disk.fits_download(size_bytes, &self.sizes(core))
    }

    /// Gives Raft its grant. Returns the step with which a node that is low on space has to begin.
    pub fn grant_disk_space(
        &mut self,
        core: &mut Core,
        now: Time,
        transfers: Transfers,
    ) -> Option<FreeingStep> {
        self.log.on_applied(core.applied.index);
        let raft = &core.raft;
        let dropped_bytes = raft.dropped_bytes();
        let is_trusted = core.fault.is_none();
        // A commit may need the very entry that a follower has dropped.
        let is_stuck = dropped_bytes > 0
            && core.applied.index == raft.commit()
            && raft.durable_index() == raft.last().index;
        let situation = Situation {
            now,
            sizes: self.sizes(core),
            newest: self.newest.map(|newest| newest.last),
            written_bytes: self.accepted_bytes(&core.raft),
            waiting_bytes: if core.leads { core.capacity.awaited_grant_bytes } else { 0 },
            dropped_bytes,
            is_write_locked: core.proposals.is_write_locked(),
            is_applying: is_trusted && core.applied < raft.last() && !is_stuck,
            is_trusted,
            journal_has_room: raft.journal_has_room(),
            transfers,
        };

        let was_full = self.disk.is_full();
        let decision = self.disk.decide(&situation);
        if let Some(grant) = decision.grant {
            core.raft.set_grant(grant.bytes, grant.reserved_bytes, self.disk.is_full());
            core.capacity.reachable_grant_bytes = grant.reachable_bytes;
        }
        core.outputs.effects.spares_disk = self.disk.spares_disk();
        core.outputs.effects.measures_disk |= self.disk.take_measure_request(now);

        let name = &core.config.name;
        if !was_full && let Some(warning) = self.disk_warning() {
            log::warn!("{name}: {warning}");
        }
        if was_full && !self.disk.is_full() {
            log::info!("{name} has room for its next snapshot again");
        }
        decision.new_step
    }

    /// Notes whether the newest snapshot is intact, so that a node that is low on space can give up
    /// the older one.
    pub fn on_verified(
        &mut self,
        config: &Config,
        now: Time,
        last: EntryId,
        verdict: FileIntegrity,
    ) {
        let gives_up_previous_snapshot = self.disk.on_verified(now, last, verdict);
        if gives_up_previous_snapshot {
            let name = &config.name;
            log::info!("{name} is short of disk space, so it keeps only the snapshot at {last}");
        }
    }

    /// Says that the disk is too small for the next snapshot, if so.
    pub fn disk_warning(&self) -> Option<Warning> {
        self.disk.missing_bytes().map(warnings::disk_too_small)
    }

    /// Notes that the leader's snapshot has replaced the state, which is `core.fsm` by now.
    pub fn on_installed(&mut self, core: &Core) {
        self.covered_replay_time = core.replay_time.total();
        self.log.on_applied(core.applied.index);
        self.log.on_covered(self.log.applied_bytes());
        self.newest_data_bytes = core.fsm.uncompressed_bytes();
        self.has_exceeded_bound = false;
    }

    /// Whether a start would take longer to apply the entries since the last snapshot than the
    /// setting and the loading of the data together. Writing a snapshot takes about as long as loading
    /// it, so here too the work stays in proportion to that of the entries.
    fn is_replay_long(&self, core: &Core) -> bool {
        let replay_time = core.replay_time.total() - self.covered_replay_time;
        let limit = core.config.snapshot_replay_time.saturating_add(loading_time(&core.fsm));
        let limit = limit - limit / 100 * self.percent_early as u32;
        replay_time >= limit
    }

    /// Whether this node wants a snapshot, as far as its disk allows one.
    fn is_due(&self, core: &Core, is_receiving: bool) -> bool {
        if self.disk.is_low_on_space() {
            return self.disk.step() == Some(FreeingStep::Snapshot);
        }
        if is_receiving && !self.disk.can_spare(self.sizes(core).bound_bytes()) {
            return false;
        }
        self.is_smaller_wanted || self.is_journal_large(core) || self.is_replay_long(core)
    }

    /// Whether the last snapshot has failed too recently. After a lack of space, a node that needs the
    /// next one to free its disk only makes a short pause.
    fn is_resting(&self, core: &Core, now: Time) -> bool {
        let is_urgent = self.disk.is_low_on_space()
            || self.disk.is_log_large(&self.sizes(core), self.percent_early);
        let lacked_space = now < self.lacks_space_until && !is_urgent;
        now < self.rest_until || lacked_space || self.disk.is_pausing(now)
    }

    /// Starts a snapshot if one is due, or if a backup or a follower needs one. `is_receiving` says
    /// whether the leader's snapshot is arriving, which frees the disk as well.
    pub fn start(&mut self, core: &mut Core, now: Time, is_receiving: bool) {
        self.log.on_applied(core.applied.index);
        let newest = self.newest.map_or(Index(0), |newest| newest.last.index);
        // Once after each new snapshot, this sets the values by which the next one becomes due.
        if self.uncompressed.is_none_or(|(index, _)| index != newest) {
            self.uncompressed = Some((newest, core.fsm.snapshot_bytes()));
            // All nodes have the same log. If they took their snapshots at the same entry, each
            // commit would have to wait for a follower that is slowed by one.
            let mut rng = Xoshiro256PlusPlus::seed_from_u64(core.raft.seed() ^ newest.0);
            self.percent_early = rng.random_range(0..=MAX_PERCENT_EARLY);
        }

        let is_needed = newest < self.backup_since
            || (newest < self.needed_since && self.needed_since <= core.applied.index);
        let is_due = is_needed || self.is_due(core, is_receiving);
        let is_incomplete = core.fsm.is_applying() || core.raft.is_loading();
        let is_busy = self.current.is_some()
            || self.pieces_in_flight > 0
            || self.awaits_compaction
            || self.disk.is_freeing()
            || is_incomplete;
        let last = core.raft.applied();
        if !is_due || is_busy || newest >= last.index || self.is_resting(core, now) {
            return;
        }
        // A full disk may never store the snapshot's last entry. The file could then not be finished,
        // and would take the space that the journal waits for.
        if !core.raft.journal_has_room() && core.raft.durable_index() < last.index {
            return;
        }

        let membership = core.raft.applied_membership().clone();
        let meta = SnapshotMeta { last, membership };
        let head = Box::new(core.fsm.begin_snapshot());
        log::info!("{} takes a snapshot at {last}", core.config.name);
        core.outputs.effects.snapshots.push(SnapshotJob::Begin { meta, head });

        let sizes = self.sizes(core);
        self.current = Some(OwnSnapshot {
            last,
            begun: now,
            replay_time: core.replay_time.total(),
            data_bytes: sizes.data_bytes,
            covered_bytes: self.log.applied_bytes(),
            sizes: sizes.begin(),
            pieces: 0,
            stops_writes_since: None,
            is_complete: false,
            is_finishing: false,
        });
    }

    /// Continues the snapshot, or abandons it. Returns whether there is more for the next turn.
    pub fn continue_or_abandon(&mut self, core: &mut Core, now: Time, is_sending: bool) -> bool {
        let is_finishing = self.current.is_some_and(|own| own.is_finishing);
        if self.pieces_in_flight == 0 && !is_finishing {
            self.disk_worked_at = now;
        }

        let usage_before = core.capacity.copy_on_write.usage(&core.fsm);
        let mut max_in_flight = core.config.snapshot_pieces_under_way;
        if is_sending {
            max_in_flight = max_in_flight.min(PIECES_BESIDE_TRANSFER);
        }
        let has_more = self.hand_out(core, now, max_in_flight);

        if now.since(self.disk_worked_at) >= HANGS_AFTER {
            self.failure = Some(ErrorKind::Busy);
            // A snapshot in its last sync keeps no memory, so only its backups have to end.
            if !is_finishing {
                self.give_up(core, now, "its disk hangs");
            }
        } else if self.is_too_costly(core, now) {
            self.abandoned = self.abandoned.saturating_add(1);
            self.give_up(core, now, "data changes much faster than its disk takes it");
        }

        // Writes may wait for the memory that was just freed.
        has_more || core.capacity.copy_on_write.usage(&core.fsm) < usage_before
    }

    /// Hands out the next pieces, or finishes the file. Returns whether there is more for the next turn.
    fn hand_out(&mut self, core: &mut Core, now: Time, max_in_flight: usize) -> bool {
        let Some(own) = &mut self.current else { return false };
        if own.is_complete {
            let durable = core.raft.durable_index();
            if !own.is_finishing && durable >= own.last.index {
                own.is_finishing = true;
                core.outputs.effects.snapshots.push(SnapshotJob::Finish(durable));
            }
            return false;
        }

        while self.pieces_in_flight < max_in_flight {
            match core.fsm.next_snapshot_piece(core.config.snapshot_piece_keys) {
                SnapshotProgress::Piece(piece) => {
                    own.pieces += 1;
                    self.pieces_in_flight += 1;
                    core.outputs.effects.snapshots.push(SnapshotJob::Piece(piece));
                    // Writes may have filled more pieces. They are taken in the same turn, or they
                    // would pile up beside a fast disk.
                    if !core.fsm.is_snapshot_piece_ready() {
                        return self.pieces_in_flight < max_in_flight;
                    }
                }
                SnapshotProgress::Complete => {
                    own.is_complete = true;
                    return true;
                }
                SnapshotProgress::Abandoned => {
                    self.give_up(core, now, "slots have moved into a flushed database");
                    return false;
                }
            }
        }
        false
    }

    /// Whether the snapshot has stopped all writes for too long, or can't keep its memory in bounds.
    fn is_too_costly(&mut self, core: &Core, now: Time) -> bool {
        let Some(own) = &mut self.current else { return false };
        let usage = core.capacity.copy_on_write.usage(&core.fsm);
        let pressure = &core.capacity.pressure;
        let holds_writes = core.leads && pressure.is_critical() && pressure.has_writes;
        if usage < BudgetUsage::QuarterBeyond && !core.holds_entries() && !holds_writes {
            own.stops_writes_since = None;
            return false;
        }

        // A longer wait fails writes. One lost snapshot doesn't justify that, because its cause may be
        // over, such as a refill after FLUSHALL.
        let doublings = self.abandoned.saturating_sub(1).min(MAX_DOUBLINGS);
        let patience = core.config.request_timeout / 2 * (1 << doublings);
        let since = *own.stops_writes_since.get_or_insert(now);
        let keeps_growing = usage == BudgetUsage::Double && core.leads && core.raft.has_committed();
        keeps_growing || now.since(since) >= patience
    }

    fn give_up(&mut self, core: &mut Core, now: Time, reason: &str) {
        if self.current.is_none() {
            return;
        }
        log::warn!("{} gives up a snapshot, because {reason}: it tries again", core.config.name);
        self.abandon(core);
        self.rest_until = now + RETRY_DELAY;
    }

    pub fn has_pieces_in_flight(&self) -> bool {
        self.pieces_in_flight > 0
    }

    pub fn is_taking(&self, last: EntryId) -> bool {
        self.current.is_some_and(|own| own.last == last)
    }

    pub fn abandon(&mut self, core: &mut Core) {
        if self.current.take().is_some() {
            core.fsm.abandon_snapshot();
            core.outputs.effects.snapshots.push(SnapshotJob::Abandon);
        }
    }

    pub fn on_piece_written(&mut self, now: Time) {
        self.pieces_in_flight = self.pieces_in_flight.saturating_sub(1);
        self.disk_worked_at = now;
    }

    pub fn on_written(&mut self, core: &mut Core, now: Time, last: EntryId, size_bytes: u64) {
        let Some(own) = self.current.take_if(|own| own.last == last) else {
            // This snapshot was given up, maybe because the state is wrong.
            return;
        };
        debug_assert!(
            size_bytes <= own.data_bytes + own.pieces * PIECE_HEADER_BYTES,
            "a snapshot of {size_bytes} bytes exceeds the bound of {own:?}"
        );

        self.abandoned = 0;
        self.has_exceeded_bound = false;
        self.disk_worked_at = now;
        core.counts.snapshots_written += 1;
        core.counts.last_snapshot_took = now.since(own.begun);
        self.disk.on_written();

        // A snapshot that was received in the meantime may be newer.
        if self.newest.is_none_or(|newest| newest.last.index < last.index) {
            self.newest = Some(SnapshotInfo { last, size_bytes });
            self.newest_data_bytes = own.data_bytes;
            self.covered_replay_time = own.replay_time;
            self.log.on_covered(own.covered_bytes);
            core.outputs.effects.snapshot_taken = Some(last);
            self.awaits_compaction = true;
        }
    }

    pub fn on_not_written(&mut self, fsm: &mut Fsm, raft: &Raft, now: Time, written_bytes: u64) {
        fsm.abandon_snapshot();
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(raft.seed() ^ now.micros());
        let retry_at = now + rng.random_range(URGENT_RETRY_DELAYS);
        if let Some(own) = self.current.take() {
            self.has_exceeded_bound |= written_bytes > own.sizes.bound_bytes;
            self.disk.on_not_written(written_bytes, own.data_bytes, retry_at);
        }
        self.lacks_space_until = now + RETRY_DELAY;
        self.failure = Some(ErrorKind::DiskFull);
    }
}
