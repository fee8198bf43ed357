//! The write-ahead log, which the source calls the *journal*, and the snapshot files beside it.
//!
//! A node may acknowledge only what its disk holds. Entries, terms and votes therefore go into the
//! journal, one stream of records that is cut into files, the segments. A snapshot file holds the
//! key-value state at one index, so that older segments can be deleted.
//!
//! # The data directory
//!
//! ```text
//!  identity, identity-2   the node's id, its name, its cluster, and the format of its files
//!  lock                   locked by the process that uses the directory
//!  journal-…01  …02  …    the segments; batches are added to the last one
//!  journal-next.tmp       the next segment, prepared in advance: a file of zeros
//!  snapshot-INDEX-TERM    the two newest snapshots, named after their last entry
//!  history/               with `--history`, older segments and snapshots; a start never reads it
//! ```
//!
//! The log is kept from the older snapshot on, so that a node can start from either. These two are
//! the *previous snapshot*, which a node gives up if it is low on disk space.
//!
//! # How a batch is written
//!
//! 1. [`Wal::write_and_sync`] takes all queued writes and encodes them as one batch of records. The
//!    last record is the seal. It holds the hard state: term, vote and commit index.
//! 2. The batch is written behind the previous one, and the file is synced (fdatasync). When that
//!    returns, the entries may be acknowledged and the vote may be sent.
//! 3. After some batches, a watermark records up to where the segment is synced.
//!
//! # What recovery decides
//!
//! At startup, [`Wal::recover`] reads all segments up to the first batch that isn't complete.
//! There are three explanations for that place:
//!
//! - *The log ends there.* Only zeros follow, and no watermark says that there was more.
//! - *The last write was interrupted.* Nothing of that batch was acknowledged, so it is erased.
//! - *The disk has lost data.* A watermark or a later batch proves that this batch was synced, so it may
//!   have been acknowledged. The node refuses to start, and has to be rebuilt from its peers.
//!
//! # The files of this module
//!
//! | file | what |
//! |---|---|
//! | `record`, `segment` | the bytes of records, batches and segments |
//! | `watermark` | how recovery tells the zeros behind the log from lost data |
//! | `append` | writing: batches, syncs, watermarks, and the next segment |
//! | `recovery` | what happens at startup, and why no crash loses an acknowledged write |
//! | `window` | reading a segment for that, a part at a time |
//! | `contents` | which entries the journal holds, and where |
//! | `read` | reading entries back |
//! | `compaction` | deleting what snapshots cover, and the sizes of what is kept |
//! | `archive` | keeping those files instead |
//! | `past` | reading the segments of any node without changing them |
//! | [`snapshot_file`] | the format of snapshots, and how they are written, read and received |
//! | `temporary_file`, [`stream`] | writing a snapshot under a temporary name; reading one from a pipe |
//! | [`identity`] | the file that says which node and cluster the directory belongs to |
//! | [`disk`] | the few file operations that all of this uses |
//!
//! # How to use it
//!
//! One thread drives a [`Wal`]:
//!
//! - [`Wal::recover`] opens the journal. Everything that it holds then is durable.
//! - [`Wal::write_and_sync`] makes queued writes durable, with one write and one sync.
//! - [`Wal::do_idle_work`] is called when nothing is queued, until it returns false. It syncs the
//!   watermark and prepares the next segment.
//! - [`Wal::snapshot_taken`] is called when this node has written a snapshot file. A snapshot that
//!   was received from the leader comes as the `base` of a write instead.
//!
//! # Failures
//!
//! After a failed write or sync ([`WalError::Io`], [`WalError::Sync`]) it is unknown what the disk
//! holds. The journal refuses all further calls, and the process has to exit.
//!
//! A full disk is not such a failure. The journal takes new space only when it prepares a segment.
//! If it can't, [`Wal::has_room`] returns false while `reserve_bytes` of the current one are still
//! free. Commands that are in flight by then may take a part of that. The rest is the *reserve* for
//! hard states, no-ops and membership changes: no command enters it unless the next segment is
//! ready. The cluster continues, unless the disks of a majority are full.
//!
//! A batch that gets no room fails with [`WalError::Full`]. Its entries wait, with all later ones,
//! until there is space or Raft withdraws them. Terms and votes are written ahead of them.
//!
//! All this needs a file system that can overwrite the space of a prepared segment. On one that
//! can't, such as ZFS, or that promises more space than it has, a write fails and the process exits.
//!
//! # Not implemented on purpose
//!
//! Segments are not reused. A damaged record is not repaired from a peer; the whole node is rebuilt
//! instead. Segments aren't compressed, unlike snapshot files.

mod append;
pub(crate) mod archive;
mod compaction;
mod contents;
pub mod disk;
mod error;
pub mod identity;
pub(crate) mod past;
mod read;
mod record;
mod recovery;
pub(crate) mod segment;
pub mod snapshot_file;
pub mod stream;
mod temporary_file;
mod watermark;
mod window;

use std::collections::VecDeque;

pub use contents::KeptSnapshots;
pub use disk::{Disk, DiskFile, StdDisk, SystemCalls};
pub use error::{REBUILD, Result, WalError};
pub use identity::Identity;
pub use record::SECTOR_BYTES;
pub use snapshot_file::{SnapshotReader, SnapshotReceiver, SnapshotWriter};

use crate::raft::{
    ClusterId, EntryId, HardState, Index, NodeId, Recovered, SnapshotMeta, WriteSeq,
};
use contents::Contents;
use error::FileContext;
use record::Position;
use segment::{Segment, Spare};

/// The size of the first segment. It is small, so that a node with little data takes little space.
const FIRST_SEGMENT_BYTES: u64 = 2 << 20;

/// The settings of a journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The node that the directory belongs to.
    pub node: NodeId,
    /// The cluster that the log belongs to.
    pub cluster: ClusterId,
    /// Whether to create the journal if the directory has none. This is only set until the node's
    /// first journal is complete: later, a missing journal means that the disk has lost data.
    pub create: bool,
    /// The size that segments grow to. The first one has at most 2 MiB, and each is twice as large
    /// as the one before. A segment is larger if a single batch needs more space, and smaller if the
    /// prepared one had to be given up on a full disk.
    pub segment_bytes: u64,
    /// The free space in the current segment below which the next one has to be prepared. On a
    /// full disk, up to half of it is kept for terms, votes, no-ops and membership changes.
    pub reserve_bytes: u64,
    /// The number of batches after which a watermark is written. When the journal is idle, it writes one
    /// earlier. Rare watermarks make batches cheaper, because a watermark is one more page to sync.
    /// But if all batches since the last durable watermark turn to zeros, recovery takes that for an
    /// interrupted write.
    pub watermark_every_batches: u32,
    /// The number of zeros that are written behind a small batch, if that part of the segment was
    /// only reserved so far. The first write to reserved space makes the file system update its
    /// metadata, which is two or three blocks more for a batch of one block; with the zeros, many
    /// batches share that update. Measured with three journals on one disk: a single client waits
    /// 470 µs per write instead of 730, and fifty clients reach 25,000 writes a second instead of
    /// 20,000. With 64 KiB or 1 MiB the gain is smaller.
    pub zeros_bytes: usize,
    /// The most that [`Wal::pin`] may add to the size of the journal.
    pub pin_limit_bytes: u64,
    /// About how many bytes of the log a start reads at once, and keeps in memory.
    pub window_bytes: usize,
}

impl Config {
    /// The usual sizes, for a journal that exists already.
    pub fn new(node: NodeId, cluster: ClusterId) -> Self {
        Self {
            node,
            cluster,
            create: false,
            segment_bytes: 64 << 20,
            reserve_bytes: 8 << 20,
            watermark_every_batches: 8,
            zeros_bytes: 256 << 10,
            pin_limit_bytes: 4 << 30,
            window_bytes: 1 << 20,
        }
    }
}

/// The journal of a node.
///
/// Invariants: batches are added to the last segment. Everything before `end` in it is synced,
/// except for the last batch while `unsynced_seq` is set. `contents` is what a recovery would find
/// if all written batches were synced.
pub struct Wal<D: Disk> {
    disk: D,
    config: Config,
    segments: VecDeque<Segment<D::File>>,
    contents: Contents,
    position: Position,
    /// The offset in the last segment at which the next batch is written.
    end: u64,
    /// The offset in the last segment up to which bytes were written. Behind it, space is only
    /// reserved.
    written: u64,
    /// See [`Wal::written_bytes`].
    written_bytes: u64,
    /// Which of the two watermark sectors is written next, and whether the previous watermark isn't
    /// synced yet.
    watermark_slot: usize,
    watermark_unsynced: bool,
    /// The number of synced batches since the last watermark.
    batches_after_watermark: u32,
    spare: Option<Spare<D::File>>,
    /// Whether there was no space when the next segment was last prepared.
    disk_full: bool,
    /// Whether the next segment is prepared only when a batch needs it.
    is_sparing: bool,
    /// The size that segments grow to. It is below the setting on a disk with little space.
    segment_limit_bytes: u64,
    /// The last write of the batch that is written but not synced yet.
    unsynced_seq: Option<WriteSeq>,
    synced_seq: WriteSeq,
    pinned: Option<Index>,
    /// Whether a snapshot was installed, and the files that it replaces still have to be deleted.
    compaction_due: bool,
    /// Whether a write or a sync has failed.
    stopped: bool,
}

impl<D: Disk> Wal<D> {
    /// Opens the journal like [`Wal::open_with`], without restoring the state from a snapshot.
    pub fn open(disk: D, config: Config) -> Result<(Self, Recovered)> {
        let (wal, recovered, _) = Self::open_with(disk, config, |_| Ok(()))?;
        Ok((wal, recovered))
    }

    /// Opens the journal like [`Wal::recover`], and reads all entries after the snapshot into memory.
    pub fn open_with<S>(
        disk: D,
        config: Config,
        restore: impl FnMut(&mut SnapshotReader<D::File>) -> Result<S>,
    ) -> Result<(Self, Recovered, Option<S>)> {
        let (wal, snapshot) = Self::recover(disk, config, restore)?;
        let (snapshot, state) = snapshot.unzip();
        let entries = wal.tail().collect::<Result<_>>()?;
        let recovered =
            Recovered { hard_state: wal.hard_state(), snapshot, on_disk: None, entries };
        Ok((wal, recovered, state))
    }

    /// Recovers the journal, or creates it if `config.create` allows that. Everything that it holds
    /// afterwards is durable. If this fails because of damage, nothing on the disk was changed.
    ///
    /// `restore` builds the state from a snapshot. The snapshot that is used is returned with its
    /// state, and [`Wal::tail`] has the entries after it. If `restore` fails with
    /// [`WalError::Damaged`], the snapshot counts as damaged, even if its checksums are right.
    pub fn recover<S>(
        disk: D,
        config: Config,
        restore: impl FnMut(&mut SnapshotReader<D::File>) -> Result<S>,
    ) -> Result<(Self, Option<(SnapshotMeta, S)>)> {
        let found = recovery::recover(&disk, &config, restore)?;
        let mut wal = Self {
            disk,
            segment_limit_bytes: config.segment_bytes,
            config,
            segments: VecDeque::new(),
            contents: Contents::new(HardState::default(), KeptSnapshots::default(), EntryId::ZERO),
            position: Position { batch: 1, chain: 0 },
            end: 0,
            written: 0,
            written_bytes: 0,
            watermark_slot: 0,
            watermark_unsynced: false,
            batches_after_watermark: 0,
            spare: None,
            disk_full: false,
            is_sparing: false,
            unsynced_seq: None,
            synced_seq: WriteSeq::default(),
            pinned: None,
            compaction_due: false,
            stopped: false,
        };
        wal.remove_leftovers(|name| name.ends_with(".tmp"))?;

        let Some(found) = found else {
            // The directory has no journal yet, so this creates the first segment.
            let batch_bytes = 0;
            wal.rotate(batch_bytes)?;
            return Ok((wal, None));
        };
        wal.segments = found.segments;
        wal.contents = found.contents;
        wal.position = found.position;
        wal.end = found.end;
        wal.watermark_slot = found.watermark_slot;

        let kept = found.kept;
        if kept != wal.contents.kept {
            // Recovery has skipped a damaged snapshot. The next segment's header will repeat which
            // snapshots are kept, and recovery compares it with the records. So a record has to say
            // it first.
            wal.save_kept_snapshots(kept)?;
        }

        // An unlisted snapshot file is damaged, or a crash came before the journal listed it. Those
        // before the kept ones are left to compaction, which may keep them as history.
        let oldest = kept.iter().last().map_or(Index(0), |oldest| oldest.index);
        wal.remove_leftovers(|name| {
            let is_abandoned =
                |id: EntryId| id.index >= oldest && kept.iter().all(|listed| listed != id);
            snapshot_file::id(name).is_some_and(is_abandoned)
        })?;
        wal.compact()?;

        wal.written_bytes = wal.contents.padded_bytes_after(wal.covered());
        Ok((wal, found.snapshot))
    }

    /// The stored term, vote and commit index.
    pub fn hard_state(&self) -> HardState {
        let stored = self.contents.hard_state;
        HardState { commit: stored.commit.min(self.last().index), ..stored }
    }

    /// The last index that the newest snapshot covers.
    fn covered(&self) -> Index {
        self.contents.kept.newest.map_or(Index(0), |newest| newest.index)
    }

    /// Deletes files that are incomplete or no longer needed.
    fn remove_leftovers(&self, is_leftover: impl Fn(&str) -> bool) -> Result<()> {
        let names = self.disk.list().at("list", || self.disk.path(""))?;
        for name in names.iter().filter(|name| is_leftover(name)) {
            self.disk.remove(name).at("remove", || self.disk.path(name))?;
        }
        Ok(())
    }

    /// The cluster that the log belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.config.cluster
    }

    /// The data directory.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// The last entry of the log. It is durable once [`Wal::sync`] has returned.
    pub fn last(&self) -> EntryId {
        self.contents.last()
    }

    /// The index of the first entry that can be read back.
    pub fn first(&self) -> Index {
        self.contents.first()
    }

    /// The snapshots from which the node can start.
    pub fn kept_snapshots(&self) -> KeptSnapshots {
        self.contents.kept
    }

    /// The approximate size of all entries behind the newest snapshot.
    pub fn log_bytes(&self) -> u64 {
        self.contents.bytes_after(self.covered())
    }

    /// The size of all batches since the snapshot with which the journal was opened, with their
    /// padding. It never decreases.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Whether client writes may be accepted. False after a failure, and while the disk is full,
    /// because the space that is left is reserved for hard states, no-ops and membership changes.
    pub fn has_room(&self) -> bool {
        !self.disk_full && !self.stopped
    }

    /// The number of bytes of entries that may still be written: `u64::MAX` while there is room,
    /// and 0 after a failure. On a full disk, it is the free part of the current segment, without a
    /// reserve for hard states, which the node needs to vote.
    pub fn room_bytes(&self) -> u64 {
        if self.stopped {
            return 0;
        }
        if !self.disk_full {
            return u64::MAX;
        }
        self.free_bytes().saturating_sub(self.vote_reserve_bytes())
    }

    /// About how many bytes of commands can be written before the journal takes further disk space.
    pub fn unused_bytes(&self) -> u64 {
        let spare = self.spare.as_ref().filter(|spare| spare.size >= self.next_segment_bytes());
        let spare_bytes = spare.map_or(0, |spare| spare.size - segment::DATA_START);
        (self.free_bytes() + spare_bytes).saturating_sub(self.vote_reserve_bytes())
    }

    /// Sets whether the free disk space is needed for a snapshot. Meanwhile the next segment isn't
    /// prepared in advance, unless the current one lacks the reserve for votes.
    pub fn spare_disk(&mut self, is_sparing: bool) {
        self.is_sparing = is_sparing;
    }

    /// Sets the size that further segments grow to.
    pub(crate) fn limit_segments(&mut self, bytes: u64) {
        self.segment_limit_bytes = bytes;
    }

    /// The free part of the current segment.
    fn free_bytes(&self) -> u64 {
        self.current().header.size - self.end
    }

    /// The end of the current segment that commands leave free while no next segment is ready. It
    /// has whole sectors, as batches do, so that a small command fits whenever there is any room.
    fn vote_reserve_bytes(&self) -> u64 {
        let bytes = (self.config.reserve_bytes / 2).min(self.next_segment_bytes() / 4);
        bytes.next_multiple_of(SECTOR_BYTES as u64)
    }

    /// The size of the next segment, unless a batch needs more.
    fn next_segment_bytes(&self) -> u64 {
        let last_bytes = self.segments.back().map_or(0, |segment| segment.header.size);
        (2 * last_bytes).max(FIRST_SEGMENT_BYTES).min(self.segment_limit_bytes)
    }

    fn current(&self) -> &Segment<D::File> {
        self.segments.back().expect("there is always a segment")
    }

    fn current_file(&self) -> &D::File {
        self.current().file.as_ref().expect("the last segment is open")
    }

    /// The path of the current segment, for error messages.
    fn current_path(&self) -> String {
        self.disk.path(&segment::name(self.current().header.number))
    }

    fn check_running(&self) -> Result<()> {
        if self.stopped { Err(WalError::Stopped) } else { Ok(()) }
    }

    /// Marks the journal as unusable if a write or a sync has failed.
    fn stop_on_error<T>(&mut self, result: Result<T>) -> Result<T> {
        if let Err(WalError::Sync { .. } | WalError::Io { .. }) = result {
            self.stopped = true;
        }
        result
    }
}
