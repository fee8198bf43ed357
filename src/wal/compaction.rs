//! Compaction: deleting segments and snapshots that a newer snapshot makes unnecessary.
//!
//! The two newest snapshots are kept, and the log since the older one. A new snapshot goes through
//! these steps, and a crash after any of them does no harm:
//!
//! 1. The snapshot's file is durable. The journal doesn't list it yet, so the next start deletes
//!    it.
//! 2. A `kept` record that lists the two newest snapshots is durable. All older files still exist.
//! 3. Snapshot files older than both are deleted, in any order. A newer file stays, because the
//!    journal may be about to list it.
//! 4. Segments are deleted from the front. Each removal is synced before the next one, so that the
//!    remaining segments have no gap.
//!
//! Every start repeats steps 3 and 4. It also deletes all snapshot files that the journal doesn't
//! list, whatever their index is.
//!
//! A segment can be deleted if the log ended at or before the older snapshot when the next segment
//! was started: then no entry in it is needed. Its other records aren't needed either, because the
//! next segment's header repeats what they say.
//!
//! A node that is low on disk space gives up its previous snapshot, and the log up to
//! the newest one. It takes the same steps, with a record that lists only the newest snapshot. The
//! directory then looks like that of a node which has received its snapshot from the leader.
//!
//! It keeps its last two segments, though. A peer whose disk has filled a little earlier lacks entries
//! in them. That peer has room for a few entries, but not for a snapshot, and a new leader serves no
//! reads until a majority has its whole log.

use super::append::segment_file_bytes;
use super::contents::KeptSnapshots;
use super::disk::Disk;
use super::error::{FileContext, Result, WalError};
use super::segment;
use super::{Wal, snapshot_file};
use crate::raft::{EntryId, Index};

impl<D: Disk> Wal<D> {
    /// Lists a new snapshot of this log in the journal, and deletes what it makes unnecessary.
    /// `last` is the last entry that the snapshot covers. Its file must be durable.
    pub fn snapshot_taken(&mut self, last: EntryId) -> Result<()> {
        self.check_running()?;
        let rejected = |what| Err(WalError::SnapshotRejected { last, what });
        if self.contents.kept.newest.is_some_and(|newest| last.index <= newest.index) {
            return rejected("there is a newer one");
        }
        if !self.contents.holds(last) {
            return rejected("its last entry is not in the log");
        }
        self.check_snapshot_is_there(last)?;
        self.save_kept_snapshots(self.contents.kept.with(last))?;
        self.compact()
    }

    /// Keeps all entries behind `after`, for a peer that receives a snapshot and will need them
    /// next. This holds until [`Wal::unpin`], but not while it would keep more than
    /// `pin_limit_bytes` from being deleted.
    pub fn pin(&mut self, after: Index) {
        self.pinned = Some(after);
    }

    /// Ends what [`Wal::pin`] has begun, and deletes entries that are no longer needed.
    pub fn unpin(&mut self) -> Result<()> {
        self.pinned = None;
        self.compact()
    }

    /// The size of all segments together.
    pub fn disk_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.header.size).sum()
    }

    /// The size of the segments, of the next one as far as it is prepared, and of the kept snapshots.
    pub fn occupied_bytes(&self) -> u64 {
        let spare_bytes = self.spare.as_ref().map_or(0, |spare| spare.size);
        let snapshot_bytes: u64 = self.contents.kept.iter().map(|id| self.snapshot_bytes(id)).sum();
        self.disk_bytes() + spare_bytes + snapshot_bytes
    }

    /// The size of the snapshot files that are unfinished, or newer than all that the journal lists.
    pub(crate) fn unlisted_snapshot_bytes(&self) -> u64 {
        let is_newer = |last: EntryId| last.index > self.covered();
        let is_unlisted = |name: &String| {
            snapshot_file::is_temporary(name) || snapshot_file::id(name).is_some_and(is_newer)
        };
        let names = self.disk.list().unwrap_or_default().into_iter().filter(is_unlisted);
        names.map(|name| self.disk.size_of(&name).unwrap_or(0)).sum()
    }

    /// The size of the segments that only [`Wal::pin`] keeps.
    pub fn pinned_bytes(&self) -> u64 {
        let Some(after) = self.pinned else { return 0 };
        let covered = self.contents.deletable_index();
        self.segment_bytes_up_to(covered).saturating_sub(self.segment_bytes_up_to(after))
    }

    /// The bytes that [`Wal::give_up_previous_snapshot`] would free.
    pub fn previous_snapshot_bytes(&self) -> u64 {
        let KeptSnapshots { previous, newest: Some(newest) } = self.contents.kept else { return 0 };
        let previous_bytes = previous.map_or(0, |previous| self.snapshot_bytes(previous));
        previous_bytes + self.segment_bytes_up_to(self.end_of_previous_snapshot(newest))
    }

    /// The last entry that is deleted with the previous snapshot. The segment before the current one
    /// stays, unless a large batch has made it larger than a segment should be.
    fn end_of_previous_snapshot(&self, newest: EntryId) -> Index {
        match self.segments.iter().nth_back(1) {
            Some(segment)
                if segment.header.size <= segment_file_bytes(self.segment_limit_bytes) =>
            {
                newest.index.min(segment.header.last.index)
            }
            _ => newest.index,
        }
    }

    /// The size of a snapshot file; 0 if it can't be opened.
    fn snapshot_bytes(&self, last: EntryId) -> u64 {
        self.disk.size_of(&snapshot_file::name(last)).unwrap_or(0)
    }

    /// The size of the segments that can be deleted if no entry up to this index is needed.
    fn segment_bytes_up_to(&self, index: Index) -> u64 {
        let with_next = self.segments.iter().zip(self.segments.iter().skip(1));
        let deletable = with_next.take_while(|(_, next)| next.header.last.index <= index);
        deletable.map(|(segment, _)| segment.header.size).sum()
    }

    /// Deletes the older snapshot, and the log that the newest one covers, but for the last two segments.
    /// `checked` is the last entry of the snapshot whose file the caller has found intact. Nothing happens
    /// unless it is the newest.
    pub fn give_up_previous_snapshot(&mut self, checked: EntryId) -> Result<()> {
        self.check_running()?;
        if self.contents.kept.newest != Some(checked) {
            return Ok(());
        }

        if self.contents.kept.previous.is_some() {
            self.save_kept_snapshots(KeptSnapshots::only(checked))?;
        }
        self.remove_files_up_to(self.end_of_previous_snapshot(checked))
    }

    /// Gives up the previous snapshot together with the last two segments, for a node that has no
    /// peers left.
    pub fn delete_all_before(&mut self, checked: EntryId) -> Result<()> {
        self.give_up_previous_snapshot(checked)?;
        if self.contents.kept.newest != Some(checked) {
            return Ok(());
        }
        self.remove_files_up_to(checked.index)
    }

    /// Deletes what an installed snapshot has replaced, unless that was done.
    pub fn compact_if_due(&mut self) -> Result<()> {
        if self.compaction_due { self.compact() } else { Ok(()) }
    }

    /// Deletes segments and snapshots that are no longer needed: steps 3 and 4 of the module.
    pub fn compact(&mut self) -> Result<()> {
        self.check_running()?;
        self.remove_files_up_to(self.last_unneeded())
    }

    /// Deletes the snapshots that aren't kept, and the segments without an entry after this index.
    fn remove_files_up_to(&mut self, index: Index) -> Result<()> {
        self.compaction_due = false;
        if let Some(last) = self.contents.replaced_until {
            self.disk.note_gap(last);
        }

        // A history takes a snapshot here as proof that the journal has all entries after it.
        let result = self.remove_snapshots().and_then(|()| self.remove_segments_up_to(index));
        self.stop_on_error(result)
    }

    fn remove_segments_up_to(&mut self, index: Index) -> Result<()> {
        while let Some(next) = self.segments.get(1)
            && next.header.last.index <= index
        {
            let first = next.header.last.index.next();
            let name = segment::name(self.segments[0].header.number);
            self.disk.retire(&name).at("remove", || self.disk.path(&name))?;
            self.disk.sync_dir().synced(|| self.disk.path(""))?;
            self.segments.pop_front();
            self.contents.forget_before(first);
        }
        Ok(())
    }

    /// The index of the last entry that may be deleted.
    fn last_unneeded(&self) -> Index {
        let covered = self.contents.deletable_index();
        match self.pinned {
            Some(after) if self.pinned_bytes() <= self.config.pin_limit_bytes => covered.min(after),
            _ => covered,
        }
    }

    fn remove_snapshots(&self) -> Result<()> {
        let Some(oldest) = self.contents.kept.iter().last() else { return Ok(()) };
        let is_older =
            |name: &&String| snapshot_file::id(name).is_some_and(|id| id.index < oldest.index);
        let names = self.disk.list().at("list", || self.disk.path(""))?;
        for name in names.iter().filter(is_older) {
            self.disk.retire(name).at("remove", || self.disk.path(name))?;
        }
        Ok(())
    }
}
