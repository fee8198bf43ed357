//! Writing: batches, syncs, watermarks, and the next segment.
//!
//! ```text
//!  append()       sync()                                     append()       sync()
//!  write batch 8  fdatasync  write a watermark  acknowledge  write batch 9  fdatasync
//!                 (batch 8)  "8 is synced"                                  (batch 9, watermark)
//! ```
//!
//! A watermark is written after every eighth batch or so. If none waits for a sync, the real disk joins
//! the write and the `fdatasync` of a batch in [one call](super::disk::StdFile).
//!
//! Only one batch is in flight at a time: a batch is not written before the previous one is synced.
//! Recovery relies on this. When it finds a batch, it concludes that all earlier ones were synced.
//!
//! On Linux, a batch of up to 512 KiB bypasses the page cache, and that one call is a write with
//! `O_DSYNC`. This saves a copy and a system call, and a disk with forced unit access (FUA) needn't
//! flush its cache.
//!
//! Segments double in size from 2 MiB to `--segment-bytes`. Up to 8 MiB of each are the reserve for
//! a full disk. Batches aren't compressed, because that would delay each commit.

use super::contents::{Contents, KeptSnapshots};
use super::disk::{Disk, DiskFile};
use super::error::{FileContext, Result, WalError};
use super::record::{Batch, HEADER_BYTES, Kind, SECTOR_BYTES, round_up};
use super::segment::{self, DATA_START, Header, Spare};
use super::watermark::Watermark;
use super::{Identity, Wal, snapshot_file};
use crate::raft::entry::encode_id;
use crate::raft::{DiskWrite, EntryId, HardState, NodeId, Payload, Term, WriteSeq};
use crate::util::format::Format;

/// An upper bound for the payload of a record that is not an entry.
const SMALL_PAYLOAD_BYTES: usize = 64;

/// Batches of at least this size are written without zeros after them.
const LARGE_BATCH_BYTES: usize = 32 << 10;

/// The content of a batch, which decides whether it may use the reserve of a full disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// The batch has at least one command, so it has to leave the reserve free.
    Commands,
    /// The batch has only what consensus itself needs, such as a vote or a no-op.
    Consensus,
}

impl Content {
    fn of(writes: &[DiskWrite]) -> Self {
        let mut entries = writes.iter().flat_map(|write| &write.entries);
        let has_command = entries.any(|entry| matches!(entry.payload, Payload::Command(_)));
        if has_command { Self::Commands } else { Self::Consensus }
    }
}

/// Whether a watermark says that the log continues in the next segment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SegmentState {
    Open,
    Closed,
}

impl<D: Disk> Wal<D> {
    /// Makes writes durable as one batch, and returns the last write that is durable. It and all
    /// earlier ones may be acknowledged.
    ///
    /// If there is no room for all of them, only the first one is written; the returned number
    /// tells. If that doesn't fit either, this fails with [`WalError::Full`], and nothing was
    /// written.
    pub fn write_and_sync(&mut self, writes: &[DiskWrite]) -> Result<WriteSeq> {
        match self.append(writes) {
            Err(WalError::Full { .. }) if writes.len() > 1 => self.write_and_sync(&writes[..1]),
            Err(error) => Err(error),
            Ok(()) => self.sync(),
        }
    }

    /// Writes a batch. It is durable when [`Wal::sync`] returns.
    ///
    /// Panics if the previous batch isn't synced, or if entries are missing before these.
    pub fn append(&mut self, writes: &[DiskWrite]) -> Result<()> {
        self.check_running()?;
        let Some(last) = writes.last() else { return Ok(()) };
        for base in writes.iter().filter_map(|write| write.base.as_ref()) {
            self.check_base(base.last)?;
        }

        let max_bytes = writes.iter().map(max_encoded_bytes).sum();
        let hard_state = last.hard_state;
        let seq = last.seq;
        self.append_batch(max_bytes, Content::of(writes), hard_state, |wal, batch| {
            for write in writes {
                wal.put_write(write, batch);
            }
        })?;
        self.unsynced_seq = Some(seq);
        Ok(())
    }

    /// Makes a term and a vote durable ahead of writes that wait for space. Returns false if the
    /// journal has them already.
    ///
    /// The commit index stays as it is. A later one may cover entries that are still waiting, and
    /// after a crash it would commit the old entries that those were to replace.
    pub(crate) fn save_vote(&mut self, term: Term, vote: Option<NodeId>) -> Result<bool> {
        self.check_running()?;
        let hard_state = HardState { term, vote, commit: self.contents.hard_state.commit };
        if hard_state == self.contents.hard_state {
            return Ok(false);
        }

        self.append_batch(0, Content::Consensus, hard_state, |_, _| {})?;
        self.sync_batch()?;
        Ok(true)
    }

    /// Writes one batch with the records that `fill` adds, and leaves the sync to the caller. `max_bytes`
    /// is the largest size that they may have. If they may not fit, this starts the next segment first.
    fn append_batch(
        &mut self,
        max_bytes: usize,
        content: Content,
        hard_state: HardState,
        fill: impl FnOnce(&mut Self, &mut Batch),
    ) -> Result<()> {
        assert!(self.unsynced_seq.is_none(), "the previous batch must be synced first");
        assert!(hard_state.term >= self.contents.hard_state.term, "the term must not decrease");

        // The seal is one more record, and a batch fills whole sectors.
        let max_bytes = round_up(max_bytes + HEADER_BYTES + SMALL_PAYLOAD_BYTES);
        let made = self.make_room(max_bytes as u64, content);
        self.stop_on_error(made)?;

        let mut batch = Batch::new(self.current().header.tag(), self.position, max_bytes);
        fill(self, &mut batch);
        let (mut bytes, position) = batch.seal(&hard_state);
        assert!(bytes.len() <= max_bytes, "a batch fits into the room made for it");

        // The first write to reserved space updates the file's metadata. With zeros behind a small
        // batch, the next batches share that update.
        let end = self.end + bytes.len() as u64;
        if end > self.written {
            if bytes.len() < LARGE_BATCH_BYTES {
                let free = (self.current().header.size - end) as usize;
                bytes.resize(bytes.len() + free.min(self.config.zeros_bytes), 0);
            }
            self.written = self.end + bytes.len() as u64;
        }

        let written = self.current_file().write_uncached_at(self.end, &bytes);
        self.stop_on_error(written.at("write", || self.current_path()))?;

        self.contents.add_batch(end - self.end);
        self.written_bytes += end - self.end;
        self.contents.hard_state = hard_state;
        self.position = position;
        self.end = end;
        Ok(())
    }

    fn put_write(&mut self, write: &DiskWrite, batch: &mut Batch) {
        if let Some(base) = &write.base {
            self.put_base(base.last, batch);
        }
        for entry in &write.entries {
            let span = batch.put(Kind::Entry, |buffer| entry.encode(buffer));
            let span = self.end + span.start as u64..self.end + span.end as u64;
            let number = self.current().header.number;
            let result = self.contents.add_entry(entry.id, number, span);
            result.expect("raft writes entries without gaps");
        }
    }

    /// Records that the leader's snapshot was installed. If the log holds its last entry, the
    /// entries behind that stay. Otherwise the whole log is dropped, including entries with a
    /// higher index, because they follow an entry that was never committed.
    fn put_base(&mut self, last: EntryId, batch: &mut Batch) {
        self.compaction_due = true;
        if self.contents.holds(last) {
            self.put_kept_snapshots(KeptSnapshots::only(last), batch);
        } else {
            batch.put(Kind::Restart, |buffer| encode_id(last, buffer));
            self.contents.restart_after(last);
        }
    }

    fn put_kept_snapshots(&mut self, kept: KeptSnapshots, batch: &mut Batch) {
        batch.put(Kind::Kept, |buffer| kept.encode(buffer));
        self.contents.kept = kept;
    }

    /// Records which snapshots are kept, in a batch of its own, and syncs it.
    pub(super) fn save_kept_snapshots(&mut self, kept: KeptSnapshots) -> Result<()> {
        let max_bytes = HEADER_BYTES + SMALL_PAYLOAD_BYTES;
        let hard_state = self.contents.hard_state;
        self.append_batch(max_bytes, Content::Consensus, hard_state, |wal, batch| {
            wal.put_kept_snapshots(kept, batch);
        })?;
        self.sync_batch()
    }

    fn check_base(&self, last: EntryId) -> Result<()> {
        if last.index < self.contents.first().prev() {
            let what = "it is older than the first entry of the log";
            return Err(WalError::SnapshotRejected { last, what });
        }
        self.check_snapshot_is_there(last)
    }

    pub(super) fn check_snapshot_is_there(&self, last: EntryId) -> Result<()> {
        let name = snapshot_file::name(last);
        match self.disk.open(&name).if_exists(|| self.disk.path(&name))? {
            Some(_) => Ok(()),
            None => Err(WalError::SnapshotRejected { last, what: "its file is missing" }),
        }
    }

    /// Waits until the written batch is durable. Returns the last write that is durable.
    pub fn sync(&mut self) -> Result<WriteSeq> {
        self.check_running()?;
        if let Some(seq) = self.unsynced_seq.take() {
            self.sync_batch()?;
            self.synced_seq = seq;
        }
        Ok(self.synced_seq)
    }

    /// Syncs the batch. If a watermark is due, it is written now; the next sync makes it durable.
    pub(super) fn sync_batch(&mut self) -> Result<()> {
        self.sync_current()?;
        self.batches_after_watermark += 1;
        if self.batches_after_watermark >= self.config.watermark_every_batches {
            self.write_watermark(SegmentState::Open)?;
        }
        Ok(())
    }

    fn write_watermark(&mut self, state: SegmentState) -> Result<()> {
        assert!(!self.watermark_unsynced, "the previous mark must be synced first");
        let segment = self.current().header.number;
        let closed = state == SegmentState::Closed;
        let watermark = Watermark { segment, end: self.end, position: self.position, closed };
        let written = self
            .current_file()
            .write_at(Watermark::SLOTS[self.watermark_slot], &watermark.encode());
        self.stop_on_error(written.at("write", || self.current_path()))?;

        self.watermark_slot = 1 - self.watermark_slot;
        self.watermark_unsynced = true;
        self.batches_after_watermark = 0;
        Ok(())
    }

    /// Marks the current segment as closed, once its successor is durable. If the successor is
    /// missing at a later start, recovery knows by this watermark that it was lost.
    fn close_segment(&mut self) -> Result<()> {
        self.write_watermark(SegmentState::Closed)?;
        self.sync_current()?;
        if let Some(closed) = self.segments.back_mut() {
            closed.file = None;
        }
        Ok(())
    }

    fn sync_current(&mut self) -> Result<()> {
        let synced = self.current_file().sync_data().synced(|| self.current_path());
        self.stop_on_error(synced)?;
        self.watermark_unsynced = false;
        Ok(())
    }

    /// Does work that can wait until nothing is queued: syncs the watermark, deletes what an installed
    /// snapshot has replaced, and prepares a part of the next segment. Returns whether there is
    /// more to do.
    pub fn do_idle_work(&mut self) -> Result<bool> {
        self.check_running()?;
        assert!(self.unsynced_seq.is_none(), "the last batch must be synced first");
        if self.batches_after_watermark > 0 {
            self.write_watermark(SegmentState::Open)?;
        }
        if self.watermark_unsynced {
            self.sync_current()?;
        }

        self.compact_if_due()?;
        match self.prepare_next() {
            // A full disk is not a failure: `has_room` reports it, and a later call tries again.
            Err(WalError::Full { .. }) => Ok(false),
            other => other,
        }
    }

    /// Prepares a part of the next segment, and returns whether more parts are missing. On a full
    /// disk this fails, [`Wal::has_room`] turns false, and the next call starts again with an empty
    /// file.
    pub fn prepare_next(&mut self) -> Result<bool> {
        self.check_running()?;
        // Commands may have used the reserve for votes while a next segment was ready, which a start
        // deletes. Without a new one, the node couldn't vote once the disk is full.
        let has_reserve = self.free_bytes() >= self.vote_reserve_bytes();
        if self.is_sparing && has_reserve {
            return Ok(false);
        }

        let result = self.prepare_piece(segment_file_bytes(self.next_segment_bytes()));
        self.stop_on_error(result)
    }

    fn prepare_piece(&mut self, size: u64) -> Result<bool> {
        let grown = match self.spare.take() {
            Some(spare) if spare.size >= size => Ok(spare),
            Some(spare) => spare.grown(&self.disk, size),
            None => Spare::create(&self.disk).and_then(|spare| spare.grown(&self.disk, size)),
        };

        match grown {
            Ok(spare) => {
                let is_complete = spare.size >= size;
                self.spare = Some(spare);
                if is_complete {
                    self.disk_full = false;
                }
                Ok(!is_complete)
            }
            Err(error) => {
                if let WalError::Full { .. } = error {
                    // Free the space again. A snapshot may need it, and only a snapshot allows old
                    // segments to be deleted.
                    self.give_up_spare();
                }
                Err(error)
            }
        }
    }

    /// Notes that the disk is full, and frees the space of the next segment.
    fn give_up_spare(&mut self) {
        self.disk_full = true;
        self.spare = None;
        // Creating the file again truncates it, which frees the space at once. The space of a
        // removed file may be freed later.
        let _ = self.disk.create(segment::SPARE_NAME);
        let _ = self.disk.remove(segment::SPARE_NAME);
    }

    /// Calls [`Identity::mark`]. On a full disk, it uses the space of the next segment for that.
    pub fn mark_identity(&mut self, format: Format) -> Result<()> {
        match Identity::mark(&self.disk, format) {
            Err(WalError::Full { .. }) => {
                self.give_up_spare();
                Identity::mark(&self.disk, format)?;
                self.restore_reserve()
            }
            other => other,
        }
    }

    /// Starts a segment of half the size if the current one has less than its reserve. Batches use
    /// up the reserve while the next segment is ready. Once that is given up, the node could
    /// otherwise neither vote nor list the snapshot that frees space.
    fn restore_reserve(&mut self) -> Result<()> {
        if self.free_bytes() >= self.least_reserve_bytes() {
            return Ok(());
        }

        let started = self.start_segment(self.next_segment_bytes() / 2);
        // There is still no room for a whole segment, so Raft has to hold back entries.
        self.disk_full = true;
        match started {
            Err(WalError::Full { .. }) => Ok(()),
            other => self.stop_on_error(other),
        }
    }

    /// Makes room for a batch, in the current segment or in a new one. Also prepares the next
    /// segment when the current one is filled up to its reserve. So a full disk is noticed while
    /// the reserve is still free.
    fn make_room(&mut self, bytes: u64, content: Content) -> Result<()> {
        let Some(left_bytes) = self.free_bytes().checked_sub(bytes) else {
            return self.make_room_in_next_segment(bytes, content);
        };

        // A segment is deleted as a whole. Later entries would keep a large batch on the disk after the
        // snapshot that covers it.
        let is_oversized = self.end > self.next_segment_bytes();
        if is_oversized && !self.disk_full && !self.is_sparing {
            match self.rotate(bytes) {
                Err(WalError::Full { .. }) => {}
                other => return other,
            }
        }

        // Raft stops sending commands once it knows that the disk is full, but those in flight can
        // be larger than the whole reserve. They get it only if the next segment can replace it.
        let needs_next = content == Content::Commands && left_bytes < self.vote_reserve_bytes();
        if needs_next {
            return self.prepare(self.next_segment_bytes());
        }

        if left_bytes < self.config.reserve_bytes && !self.disk_full && !self.is_sparing {
            match self.prepare(self.next_segment_bytes()) {
                // This batch still fits, and `has_room` reports the full disk from now on.
                Err(WalError::Full { .. }) => {}
                other => return other,
            }
        }
        Ok(())
    }

    /// Makes room for a batch that doesn't fit into the current segment.
    fn make_room_in_next_segment(&mut self, bytes: u64, content: Content) -> Result<()> {
        let had_next =
            self.spare.as_ref().is_some_and(|spare| spare.size >= self.next_segment_bytes());
        let full = match self.rotate(bytes) {
            Err(full @ WalError::Full { .. }) => full,
            other => return other,
        };

        // Commands may have used up the reserve while a next segment was ready. That segment is
        // gone now, either through this attempt or through a restart.
        if had_next || content == Content::Consensus {
            self.restore_reserve()?;
        }
        if content == Content::Consensus && bytes <= self.free_bytes() { Ok(()) } else { Err(full) }
    }

    /// Prepares the whole next segment. A batch waits for this.
    fn prepare(&mut self, size: u64) -> Result<()> {
        while self.prepare_piece(segment_file_bytes(size))? {}
        Ok(())
    }

    /// Starts the next segment, in the steps that [`segment`] lists. It has room for a batch of
    /// `bytes` and for the reserve, because the disk may be full afterwards. On a full disk, this
    /// fails before it changes anything in the journal.
    pub(super) fn rotate(&mut self, bytes: u64) -> Result<()> {
        let least_bytes = DATA_START + bytes + self.least_reserve_bytes();
        self.start_segment(self.next_segment_bytes().max(least_bytes))
    }

    /// The reserve that the current segment should have if there is no next one.
    fn least_reserve_bytes(&self) -> u64 {
        self.config.reserve_bytes.min(self.next_segment_bytes() / 4)
    }

    /// Continues the log in a new segment of at least `size` bytes, and marks the current one as closed.
    fn start_segment(&mut self, size: u64) -> Result<()> {
        self.prepare(size)?;
        // Closing the segment writes a watermark, and only one of its two watermarks may be unsynced
        // at a time.
        if self.watermark_unsynced {
            self.sync_current()?;
        }

        let spare = self.spare.take().expect("prepare has just succeeded");
        let Contents { hard_state, kept, .. } = self.contents;
        let header = Header {
            cluster: self.config.cluster,
            node: self.config.node,
            number: self.segments.back().map_or(1, |segment| segment.header.number + 1),
            size: spare.size,
            position: self.position,
            last: self.contents.last(),
            hard_state,
            kept,
        };

        let written = spare.written;
        let begun = spare.begin(&self.disk, header);
        let segment = self.stop_on_error(begun)?;
        if !self.segments.is_empty() {
            self.close_segment()?;
        }

        self.segments.push_back(segment);
        self.end = DATA_START;
        self.watermark_slot = 0;
        self.watermark_unsynced = false;
        self.written = written;
        Ok(())
    }
}

/// Rounds a segment's size up to whole sectors, with at least one for a batch.
pub(super) fn segment_file_bytes(size: u64) -> u64 {
    size.max(DATA_START + 1).next_multiple_of(SECTOR_BYTES as u64)
}

/// An upper bound for the encoded size of a write.
fn max_encoded_bytes(write: &DiskWrite) -> usize {
    let base = write.base.as_ref().map_or(0, |_| HEADER_BYTES + SMALL_PAYLOAD_BYTES);
    let entries = write.entries.iter().map(|entry| HEADER_BYTES + entry.size());
    base + entries.sum::<usize>()
}
