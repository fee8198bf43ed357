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

use super::disk::Disk;
use super::error::{Context, Result, WalError};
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
    /// next. This holds until [`Wal::unpin`], but not while the journal is larger than
    /// `pin_limit_bytes`.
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

    /// Deletes segments and snapshots that are no longer needed: steps 3 and 4 of the module.
    pub fn compact(&mut self) -> Result<()> {
        self.check_running()?;
        self.compaction_due = false;
        if let Some(last) = self.contents.replaced_until {
            self.disk.note_gap(last);
        }

        // A history takes a snapshot here as proof that the journal has all entries after it.
        let result = self.remove_snapshots().and_then(|()| self.remove_segments());
        self.stop_on_error(result)
    }

    fn remove_segments(&mut self) -> Result<()> {
        while let Some(next) = self.segments.get(1) {
            let first = next.header.last.index.next();
            if first > self.first_needed() {
                return Ok(());
            }

            let name = segment::name(self.segments[0].header.number);
            self.disk.retire(&name).at("remove", || self.disk.path(&name))?;
            self.disk.sync_dir().synced(|| self.disk.path(""))?;
            self.segments.pop_front();
            self.contents.forget_before(first);
        }
        Ok(())
    }

    /// The index of the first entry that must not be deleted.
    fn first_needed(&self) -> Index {
        let covered = self.contents.deletable_index().next();
        match self.pinned {
            Some(after) if self.disk_bytes() <= self.config.pin_limit_bytes => {
                covered.min(after.next())
            }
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
