//! Taking snapshots of this node's own state.
//!
//! A snapshot is due when the journal has grown enough, when its entries have taken long enough, or
//! when the disk is [short](super::disk_budget). The state machine then starts to hand out its keys in
//! pieces, some per turn, while the node keeps applying entries. Only a few pieces wait for the disk at
//! a time, so a slow disk delays the snapshot and nothing else. The file gets its final name once the
//! journal is durable up to the snapshot's last entry.
//!
//! A snapshot that exceeds its [allowance](crate::replica::group::capacity::allowance) slows writes down. It is
//! abandoned if it stops them for half of the request timeout, or if its disk takes nothing for a
//! minute. The next one begins after 5 seconds, once the disk works. From the third on, each may stop
//! writes for twice as long. So on a disk that is only slow, one of them finishes.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::disk_budget::{DiskBudget, Situation, Step};
use super::jobs::{SnapshotInfo, SnapshotJob, Verdict};
use super::log_growth::LogGrowth;
use super::replay::loading_time;
use crate::fsm::{Fsm, SnapshotProgress};
use crate::raft::{EntryId, Index, SnapshotMeta, Time};
use crate::replica::group::capacity::allowance::Usage;
use crate::replica::group::core::Core;
use crate::replica::group::effects::DiskUsage;
use crate::request::ErrorKind;
use crate::request::warnings::{self, Warning};

/// How long to wait after a failed snapshot before the next one starts.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A disk that has written no piece for this long hangs.
const HANGS_AFTER: Duration = Duration::from_secs(60);

/// The time for which a snapshot may stop writes doubles at most this often.
const MAX_DOUBLINGS: u32 = 6;

/// The number of pieces that wait for the disk while a file is being sent. Its chunks are read by the
/// same thread, so each of them waits behind these.
const PIECES_BESIDE_TRANSFER: usize = 2;

/// A snapshot comes early by a random part of its limits, up to this many percent.
const MAX_PERCENT_EARLY: u64 = 25;

/// A snapshot that isn't expected to fit is tried once the replay takes this many times its limit.
const REPLAYS_WITHOUT_ROOM: u32 = 3;

/// A snapshot of this node's own state that is not finished.
#[derive(Debug, Clone, Copy)]
struct OwnSnapshot {
    last: EntryId,
    begun: Time,
    /// The node's replay time when the snapshot began.
    replay_time: Duration,
    /// The size of its data before compression.
    data_bytes: u64,
    /// The journal's written bytes up to its last entry, and in all when it began.
    covered_bytes: u64,
    written_bytes: u64,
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
    /// The commit index at the start, once the disk has been measured.
    start_commit: Option<Index>,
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
    rest_until: Time,
    /// Whether the journal has yet to list the last own snapshot, and to delete what that replaces.
    /// Until then, the disk may have no room for another one.
    awaits_compaction: bool,
    /// A follower with a wrong state or a long backlog needs a snapshot that is not older than this.
    pub needed_since: Index,
    /// A backup needs a snapshot that is not older than this.
    pub backup_since: Index,
    /// Why the last snapshot has failed, until the backups have seen it.
    pub failure: Option<ErrorKind>,
}

impl OwnSnapshots {
    /// Begins with the snapshot from which `fsm` was restored, if any.
    pub fn new(newest: Option<SnapshotInfo>, fsm: &Fsm) -> Self {
        let mut disk = DiskBudget::default();
        if let Some(newest) = newest {
            disk.on_file(newest.size_bytes, fsm.uncompressed_bytes());
        }
        Self { newest, disk, ..Self::default() }
    }

    /// Whether the journal since the last snapshot takes about as much of the disk as the setting and
    /// as that snapshot. So the work stays in proportion to the writes. The size of the last snapshot
    /// counts only up to half of the data set's limit, which keeps a start short.
    fn is_journal_large(&self, core: &Core) -> bool {
        let uncompressed_bytes = self.uncompressed.map_or(0, |(_, bytes)| bytes);
        let last_bytes = self.newest.map_or(0, |newest| newest.size_bytes.max(uncompressed_bytes));
        let max_bytes = core.config.memory.bytes.max(core.fsm.memory_bytes()) / 2;
        let limit_bytes = core.config.snapshot_log_bytes.max(last_bytes.min(max_bytes));
        let limit_bytes = limit_bytes - limit_bytes / 100 * self.percent_early;
        if self.log.uncovered_bytes() <= limit_bytes {
            return false;
        }

        // A snapshot that doesn't fit fills the disk for a moment, and writes may fail meanwhile. But
        // the estimate may be too high. So the node tries anyway once the entries alone are that large.
        self.disk.fits(core.fsm.uncompressed_bytes()) || self.journal_bytes > limit_bytes
    }

    /// Whether the disk is full, so that an attempt costs no write, and a snapshot may free space.
    fn is_last_resort(&self, core: &Core) -> bool {
        let has_no_estimate = self.newest.is_none() && self.disk.is_short();
        has_no_estimate && !core.raft.has_room() && self.log.uncovered_bytes() > 0
    }

    /// Notes that a batch has become durable, with which the journal has written so many bytes.
    pub fn on_batch(&mut self, core: &Core, written_bytes: u64) {
        let last = core.raft.durable_index();
        let entries = last.0.saturating_sub(self.log.last().0);
        let batch_bytes = self.log.on_written(last, written_bytes);
        self.disk.on_batch(batch_bytes, entries);
    }

    /// Notes that the journal was opened or compacted, or that its free space has changed.
    pub fn on_journal_changed(&mut self, core: &Core, written_bytes: u64) {
        self.awaits_compaction = false;

        // The few uncommitted entries at a start must not keep the rest of the log from counting. On a
        // full disk, they may never be applied.
        if self.log.written_bytes() == 0 {
            self.log.on_written(core.raft.commit(), written_bytes);
        }
    }

    /// Notes a measurement of the disk, and frees space if the node is short. `refused_bytes` is the
    /// size of a snapshot of the leader that didn't fit.
    pub fn on_disk_usage(&mut self, core: &mut Core, usage: DiskUsage, refused_bytes: u64) {
        let is_current = self.disk.on_usage(usage);

        // An unfinished snapshot takes the very space that was kept for it. And a finished one frees
        // nothing until the journal lists it.
        let is_writing = self.current.is_some() || self.pieces_in_flight > 0;
        let is_listed = usage.newest_snapshot == self.newest.map(|newest| newest.last);
        if is_current && is_listed && !is_writing {
            self.free_disk(core, refused_bytes);
        }
    }

    fn situation(&self, core: &Core) -> Situation {
        let is_covered = self.newest.is_some_and(|newest| newest.last.index >= core.applied.index);
        Situation {
            data_bytes: core.fsm.uncompressed_bytes(),
            file_bytes: self.newest.map(|newest| newest.size_bytes),
            log_bytes: if is_covered { 0 } else { self.log.uncovered_bytes() },
            unsynced_bytes: core.raft.unsynced_bytes() as u64,
            ..Situation::default()
        }
    }

    fn free_disk(&mut self, core: &mut Core, refused_bytes: u64) {
        self.log.on_applied(core.applied.index);
        let was_lacking = self.disk.missing_bytes().is_some();
        let is_starting = core.applied.index < *self.start_commit.get_or_insert(core.raft.commit());
        let situation = Situation { refused_bytes, is_starting, ..self.situation(core) };
        let step = self.disk.decide(situation);

        match step {
            Some(Step::Verify(last)) => core.out.snapshots.push(SnapshotJob::Verify(last)),
            Some(Step::GiveUpFallback(last)) => core.out.gives_up_fallback = Some(last),
            None => {}
        }
        if !was_lacking && let Some(warning) = self.disk_warning() {
            let name = &core.config.name;
            log::warn!(
                "{name}: {warning}; the figure grows with the log, so see `cachecli status`"
            );
        }
    }

    /// Gives up the fallback if the newest snapshot is intact, and the node is still short.
    pub fn on_verified(&mut self, core: &mut Core, last: EntryId, verdict: Verdict) {
        let gives_up_fallback = self.disk.on_verified(last, verdict);
        if gives_up_fallback {
            let name = &core.config.name;
            log::info!("{name} is short of disk space, so it keeps only the snapshot at {last}");
            core.out.gives_up_fallback = Some(last);
        } else if self.current.is_none() {
            self.disk.release();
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
        if let Some(newest) = self.newest {
            self.disk.on_file(newest.size_bytes, core.fsm.uncompressed_bytes());
        }
    }

    /// Whether a start would take longer to apply the entries since the last snapshot than the
    /// setting and the loading of the data together. Writing a snapshot takes about as long as loading
    /// it, so here too the work stays in proportion to that of the entries.
    fn is_replay_long(&self, core: &Core) -> bool {
        let replay_time = core.replay_time.total() - self.covered_replay_time;
        let limit = core.config.snapshot_replay_time.saturating_add(loading_time(&core.fsm));
        let limit = limit - limit / 100 * self.percent_early as u32;
        if replay_time < limit {
            return false;
        }

        // A longer start is better than writes that fail for a snapshot that probably doesn't fit.
        self.disk.fits(core.fsm.uncompressed_bytes()) || replay_time / REPLAYS_WITHOUT_ROOM >= limit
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
        let is_short = !is_receiving && (self.disk.wants_snapshot() || self.is_last_resort(core));
        let is_due =
            is_needed || is_short || self.is_journal_large(core) || self.is_replay_long(core);
        let is_incomplete = core.fsm.is_applying() || core.raft.is_loading();
        let is_busy = self.current.is_some()
            || self.pieces_in_flight > 0
            || self.awaits_compaction
            || self.disk.is_freeing()
            || is_incomplete;
        let last = core.raft.applied();
        if !is_due || is_busy || newest >= last.index || now < self.rest_until {
            return;
        }
        // A full disk may never store the snapshot's last entry. The file could then not be finished,
        // and would take the space that the journal waits for.
        if !core.raft.has_room() && core.raft.durable_index() < last.index {
            return;
        }

        let membership = core.raft.applied_membership().clone();
        let meta = SnapshotMeta { last, membership };
        let head = Box::new(core.fsm.begin_snapshot());
        log::info!("{} takes a snapshot at {last}", core.config.name);
        core.out.snapshots.push(SnapshotJob::Begin { meta, head });

        let situation = self.situation(core);
        self.disk.on_begun(situation);
        self.current = Some(OwnSnapshot {
            last,
            begun: now,
            replay_time: core.replay_time.total(),
            data_bytes: situation.data_bytes,
            covered_bytes: self.log.applied_bytes(),
            written_bytes: self.log.written_bytes(),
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

        let usage_before = core.snapshot_usage();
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
        has_more || core.snapshot_usage() < usage_before
    }

    /// Keeps the log from taking the disk space of the snapshot. Returns whether writes that have
    /// waited for that may proceed.
    pub fn guard_disk_space(&mut self, core: &mut Core) -> bool {
        // A node with a fault doesn't continue its snapshot, but still has to store entries.
        let is_working = core.fault.is_none();
        core.out.spares_disk = is_working && self.disk.is_nearly_exhausted();

        // A full disk refuses writes, which tells their clients more than a timeout would.
        let written_bytes = self.log.written_bytes() + core.raft.unsynced_bytes() as u64;
        let quota_bytes = self.disk.command_quota(written_bytes);
        let quota_bytes = quota_bytes.filter(|_| is_working && core.raft.has_room());

        let held_commands = core.raft.holds_commands();
        core.raft.set_command_quota(quota_bytes.unwrap_or(u64::MAX));
        held_commands && !core.raft.holds_commands()
    }

    /// Hands out the next pieces, or finishes the file. Returns whether there is more for the next turn.
    fn hand_out(&mut self, core: &mut Core, now: Time, max_in_flight: usize) -> bool {
        let Some(own) = &mut self.current else { return false };
        if own.is_complete {
            let durable = core.raft.durable_index();
            if !own.is_finishing && durable >= own.last.index {
                own.is_finishing = true;
                core.out.snapshots.push(SnapshotJob::Finish(durable));
            }
            return false;
        }

        while self.pieces_in_flight < max_in_flight {
            match core.fsm.next_snapshot_piece(core.config.snapshot_piece_keys) {
                SnapshotProgress::Piece(piece) => {
                    self.pieces_in_flight += 1;
                    core.out.snapshots.push(SnapshotJob::Piece(piece));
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
        let usage = core.snapshot_usage();
        if usage < Usage::QuarterBeyond && !core.holds_entries() {
            own.stops_writes_since = None;
            return false;
        }

        // A longer wait fails writes. One lost snapshot doesn't justify that, because its cause may be
        // over, such as a refill after FLUSHALL.
        let doublings = self.abandoned.saturating_sub(1).min(MAX_DOUBLINGS);
        let patience = core.config.request_timeout / 2 * (1 << doublings);
        let since = *own.stops_writes_since.get_or_insert(now);
        let keeps_growing = usage == Usage::Double && core.leads && core.raft.has_committed();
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

    pub fn is_taking(&self, last: EntryId) -> bool {
        self.current.is_some_and(|own| own.last == last)
    }

    pub fn abandon(&mut self, core: &mut Core) {
        if self.current.take().is_some() {
            core.fsm.abandon_snapshot();
            core.out.snapshots.push(SnapshotJob::Abandon);
            self.disk.on_abandoned();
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
        self.abandoned = 0;
        self.disk_worked_at = now;
        core.counts.snapshots_written += 1;
        core.counts.last_snapshot_took = now.since(own.begun);
        let arrived_bytes = self.log.written_bytes() - own.written_bytes;
        self.disk.on_written(size_bytes, own.data_bytes, arrived_bytes);

        // A snapshot that was received in the meantime may be newer.
        if self.newest.is_none_or(|newest| newest.last.index < last.index) {
            self.newest = Some(SnapshotInfo { last, size_bytes });
            self.covered_replay_time = own.replay_time;
            self.log.on_covered(own.covered_bytes);
            core.out.snapshot_taken = Some(last);
            self.awaits_compaction = true;
        } else {
            self.disk.release();
        }
    }

    pub fn on_not_written(&mut self, core: &mut Core, now: Time, written_bytes: u64) {
        core.fsm.abandon_snapshot();
        if let Some(own) = self.current.take() {
            self.disk.on_not_written(written_bytes, own.data_bytes);
        }
        self.failure = Some(ErrorKind::DiskFull);
        self.rest_until = now + RETRY_DELAY;
    }
}
