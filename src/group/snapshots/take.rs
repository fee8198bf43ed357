//! Taking snapshots of this node's own state.
//!
//! When the journal has grown enough, or its entries have taken long enough, the state machine starts
//! to hand out its keys in pieces, some per turn, while the node keeps applying entries. Only a few
//! pieces wait for the disk at a time, so a slow disk delays the snapshot and nothing else. The
//! file gets its final name once the journal is durable up to the snapshot's last entry.
//!
//! The old values that are kept only for the snapshot may take 256 MiB. Beyond that the snapshot is
//! given up, and tried again after 5 seconds.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::jobs::{SnapshotInfo, SnapshotJob};
use super::replay::loading_time;
use crate::fsm::SnapshotProgress;
use crate::group::core::Core;
use crate::raft::{EntryId, Index, SnapshotMeta, Time};
use crate::request::ErrorKind;

/// How long to wait after a failed snapshot before the next one starts.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A snapshot comes early by a random part of its limit on the journal, up to this many percent.
const MAX_PERCENT_EARLY: u64 = 25;

/// A snapshot of this node's own state that is not finished.
#[derive(Debug, Clone, Copy)]
struct OwnSnapshot {
    last: EntryId,
    begun: Time,
    /// The node's replay time when the snapshot began.
    replay_time: Duration,
    pieces_in_flight: usize,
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
        let last_bytes = self.newest.map_or(0, |it| it.size_bytes.max(uncompressed_bytes));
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
        let is_busy = self.current.is_some() || self.awaits_compaction || is_incomplete;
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
            pieces_in_flight: 0,
            is_complete: false,
            is_finishing: false,
        });
    }

    /// Hands out the next pieces. Returns whether there is more for the next turn.
    pub fn advance(&mut self, core: &mut Core, now: Time) -> bool {
        let Some(own) = &mut self.current else { return false };
        if own.is_complete {
            let durable = core.raft.durable_index();
            if !own.is_finishing && durable >= own.last.index {
                own.is_finishing = true;
                core.out.snapshots.push(SnapshotJob::Finish(durable));
            }
            return false;
        }
        let max_in_flight = core.config.snapshot_pieces_under_way;
        while own.pieces_in_flight < max_in_flight {
            match core.fsm.next_snapshot_piece(core.config.snapshot_piece_keys) {
                SnapshotProgress::Piece(piece) => {
                    own.pieces_in_flight += 1;
                    core.out.snapshots.push(SnapshotJob::Piece(piece));
                    // Writes may have filled more pieces. They are taken in the same turn.
                    // Otherwise they could pile up until this snapshot is given up, and each later
                    // one as well.
                    if !core.fsm.is_snapshot_piece_ready() {
                        return own.pieces_in_flight < max_in_flight;
                    }
                }
                SnapshotProgress::Complete => {
                    own.is_complete = true;
                    return true;
                }
                SnapshotProgress::Abandoned => {
                    log::warn!(
                        "{} gives up a snapshot, because too much data changed meanwhile: it tries \
                         again in {} s",
                        core.config.name,
                        RETRY_DELAY.as_secs()
                    );
                    core.out.snapshots.push(SnapshotJob::Abandon);
                    (self.current, self.failure) = (None, Some(ErrorKind::Busy));
                    self.rest_until = now + RETRY_DELAY;
                    return false;
                }
            }
        }
        false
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

    pub fn on_piece_written(&mut self) {
        if let Some(own) = &mut self.current {
            own.pieces_in_flight = own.pieces_in_flight.saturating_sub(1);
        }
    }

    pub fn on_written(&mut self, core: &mut Core, now: Time, last: EntryId, size_bytes: u64) {
        let Some(own) = self.current.take_if(|own| own.last == last) else {
            // This snapshot was given up, maybe because the state is wrong.
            return;
        };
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
        (self.current, self.failure) = (None, Some(ErrorKind::DiskFull));
        self.rest_until = now + RETRY_DELAY;
    }
}
