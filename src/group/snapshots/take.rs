//! Taking snapshots of this node's own state.
//!
//! When the journal has grown enough, or its entries have taken long enough, the state machine starts
//! to hand out its keys in pieces, some per turn, while the node keeps applying entries. Only a few
//! pieces wait for the disk at a time, so a slow disk delays the snapshot and nothing else. The
//! file gets its final name once the journal is durable up to the snapshot's last entry.
//!
//! A snapshot that exceeds its [allowance](crate::group::capacity::allowance) slows writes down. It is
//! abandoned if it stops them for half of the request timeout, or if its disk takes nothing for a
//! minute. The next one begins after 5 seconds, once the disk works. From the third on, each may stop
//! writes for twice as long. So on a disk that is only slow, one of them finishes.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::jobs::{SnapshotInfo, SnapshotJob};
use super::replay::loading_time;
use crate::fsm::SnapshotProgress;
use crate::group::capacity::allowance::Usage;
use crate::group::core::Core;
use crate::raft::{EntryId, Index, SnapshotMeta, Time};
use crate::request::ErrorKind;

/// How long to wait after a failed snapshot before the next one starts.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A disk that has written no piece for this long hangs.
const HANGS_AFTER: Duration = Duration::from_secs(60);

/// The time for which a snapshot may stop writes doubles at most this often.
const MAX_DOUBLINGS: u32 = 6;

/// The number of pieces that wait for the disk while a file is being sent. Its chunks are read by the
/// same thread, so each of them waits behind these.
const PIECES_BESIDE_TRANSFER: usize = 2;

/// A snapshot comes early by a random part of its limit on the journal, up to this many percent.
const MAX_PERCENT_EARLY: u64 = 25;

/// A snapshot of this node's own state that is not finished.
#[derive(Debug, Clone, Copy)]
struct OwnSnapshot {
    last: EntryId,
    begun: Time,
    /// The node's replay time when the snapshot began.
    replay_time: Duration,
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
    /// The size of the journal since the last snapshot.
    pub journal_bytes: u64,
    /// The index of the newest snapshot, and about its size before compression. The work of a
    /// snapshot goes by this size.
    uncompressed: Option<(Index, u64)>,
    /// By how many percent of its limit on the journal the next snapshot comes early.
    percent_early: u64,
    /// The part of the node's replay time that the newest snapshot covers.
    pub covered_replay_time: Duration,
    current: Option<OwnSnapshot>,
    /// The pieces that wait for the disk, also of an abandoned snapshot.
    pieces_in_flight: usize,
    /// The last time at which the disk has written a piece, or had none to write.
    disk_worked_at: Time,
    /// The number of snapshots that were too costly since the last one has finished.
    abandoned: u32,
    rest_until: Time,
    /// Whether the journal has yet to report its size without the entries that the last own
    /// snapshot covers. Until then, the size is too large and would start another snapshot.
    pub awaits_compaction: bool,
    /// A follower with a wrong state or a long backlog needs a snapshot that is not older than this.
    pub needed_since: Index,
    /// A backup needs a snapshot that is not older than this.
    pub backup_since: Index,
    /// Why the last snapshot has failed, until the backups have seen it.
    pub failure: Option<ErrorKind>,
}

impl OwnSnapshots {
    /// Whether the journal since the last snapshot is about as large as the setting and as that
    /// snapshot. So the work stays in proportion to the writes.
    ///
    /// The size of the last snapshot counts only up to half of the data set's limit. When a node
    /// starts, it holds the journal in memory besides the data set. If both were as large as
    /// possible, it could run out of memory at each start.
    fn is_journal_large(&self, core: &Core) -> bool {
        let uncompressed_bytes = self.uncompressed.map_or(0, |(_, bytes)| bytes);
        let last_bytes = self.newest.map_or(0, |newest| newest.size_bytes.max(uncompressed_bytes));
        let max_bytes = core.config.memory.bytes.max(core.fsm.memory_bytes()) / 2;
        let limit_bytes = core.config.snapshot_log_bytes.max(last_bytes.min(max_bytes));
        let limit_bytes = limit_bytes - limit_bytes / 100 * self.percent_early;

        // A snapshot covers only applied entries. Without the second condition, a node with a large
        // backlog would take one after the other.
        let applied_bytes = || self.journal_bytes.saturating_sub(core.raft.backlog_bytes() as u64);
        self.journal_bytes > limit_bytes && applied_bytes() > limit_bytes / 2
    }

    /// Whether a start would take longer to apply the entries since the last snapshot than the
    /// setting and the loading of the data together. Writing a snapshot takes about as long as loading
    /// it, so here too the work stays in proportion to that of the entries.
    fn is_replay_long(&self, core: &Core) -> bool {
        let replay_time = core.replay_time.total() - self.covered_replay_time;
        let excess = replay_time.checked_sub(core.config.snapshot_replay_time);
        excess.is_some_and(|excess| excess >= loading_time(&core.fsm))
    }

    /// Starts a snapshot if one is due, or if a backup or a follower needs one.
    pub fn start(&mut self, core: &mut Core, now: Time) {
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
        let is_due = is_needed || self.is_journal_large(core) || self.is_replay_long(core);
        let is_incomplete = core.fsm.is_applying() || core.raft.is_loading();
        let is_busy = self.current.is_some()
            || self.pieces_in_flight > 0
            || self.awaits_compaction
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
        self.current = Some(OwnSnapshot {
            last,
            begun: now,
            replay_time: core.replay_time.total(),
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

        let usage_before = core.allowance.usage(&core.fsm);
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
        has_more || core.allowance.usage(&core.fsm) < usage_before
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
        let usage = core.allowance.usage(&core.fsm);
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

        // A snapshot that was received in the meantime may be newer.
        if self.newest.is_none_or(|newest| newest.last.index < last.index) {
            self.newest = Some(SnapshotInfo { last, size_bytes });
            self.covered_replay_time = own.replay_time;
            core.out.snapshot_taken = Some(last);
            self.awaits_compaction = true;
        }
    }

    pub fn on_not_written(&mut self, core: &mut Core, now: Time) {
        core.fsm.abandon_snapshot();
        self.current = None;
        self.failure = Some(ErrorKind::DiskFull);
        self.rest_until = now + RETRY_DELAY;
    }
}
