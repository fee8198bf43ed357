//! Recovery: what happens to the journal when a node starts.
//!
//! It has four steps. Only the last one changes the disk, so a refused start changes nothing.
//!
//! # 1. Scan
//!
//! All segments are read in order, through a [`Window`]. An entry replaces all earlier entries at its
//! index and behind. The last seal holds the current hard state. Only the places of the entries are
//! kept, so the caller reads those that no snapshot covers again.
//!
//! # 2. Check
//!
//! The scan of a segment stops at the first batch that isn't complete up to its seal. If another
//! segment follows, this must be exactly the place that the next header names. In the last segment,
//! that batch is one of these:
//!
//! 1. *The end of the log*, if only zeros follow, and no watermark says that there was more.
//! 2. *An interrupted write*, if it is behind the watermark and no record of a later batch follows. A
//!    batch is only written when the previous one is synced. So a later record proves that this
//!    batch was synced, and it may have been acknowledged.
//! 3. *Damage* in all other cases, also where a watermark says that a batch was synced and the file
//!    holds zeros. The node refuses to start, because it can't know which entries and votes it
//!    acknowledged.
//!
//! It is also damage if both watermarks were written and neither can be read; see [`Watermark`].
//!
//! A power cut can leave the sector that was being written unreadable. So one such sector in a
//! segment is treated as if it held garbage. A second one is damage: a disk that fails all reads
//! for a moment must not make the log look shorter.
//!
//! So a killed process loses nothing. After a power cut, damage is mistaken for an interrupted
//! write in two cases only: if it hit nothing but the very last batch, or if nothing is left of all
//! batches since the last durable watermark.
//!
//! # 3. Choose a snapshot
//!
//! Only snapshots that the journal lists count, because the node has acknowledged no others. The
//! node starts from the newest one. If that is missing, damaged, or not a valid state, the previous
//! one will do, if the log has no gap from there up to the last entry of the newest one. Without
//! any snapshot, the log must begin at index 1.
//!
//! Each snapshot is read once: checking it also builds the state that the node continues with. This
//! takes as long as the scan. So the newest snapshot file is read at the same time, before it is
//! known whether the journal lists it.
//!
//! # 4. Repair
//!
//! The batches behind the watermark may have been read from the page cache, and the disk may lack them:
//! the previous process may have been killed between a write and its sync, or after a failed sync,
//! when the kernel treats pages as clean that never reached the disk. So these batches are written
//! again and synced before the node relies on them. They replace the same bytes, so a crash in
//! between does no harm.
//!
//! What is left of an interrupted batch is overwritten with zeros. Otherwise, its last records
//! could seem to follow the batch that is written there next. The directory is synced, because file
//! names may only be in the cache, too. Finally, a watermark is written.
//!
//! A crash may have come between the start of the last segment and the closing of the one before. That
//! one is closed now, or a later loss of the last segment would go unnoticed.

use std::collections::VecDeque;

use super::Config;
use super::contents::{Contents, KeptSnapshots};
use super::disk::{Disk, DiskFile};
use super::error::{FileContext, Result, WalError};
use super::record::{Kind, LogRecord, Position, SealedBatch};
use super::segment::{self, DATA_START, Header, Segment};
use super::snapshot_file::{self, SnapshotReader};
use super::watermark::Watermark;
use super::window::Window;
use crate::raft::entry::decode_id;
use crate::raft::{Entry, EntryId, Index, SnapshotMeta};
use crate::util::encoding::{Malformed, Reader};

/// The result of a recovery, from which [`super::Wal`] is built.
pub struct Recovery<F, S> {
    pub segments: VecDeque<Segment<F>>,
    pub contents: Contents,
    pub position: Position,
    /// The offset of the next batch in the last segment.
    pub end: u64,
    /// Which of the two watermark sectors is written next.
    pub watermark_slot: usize,
    /// The snapshots to keep from now on. If a damaged snapshot was skipped, the journal lists
    /// more.
    pub kept: KeptSnapshots,
    /// The snapshot to start from, and the state that was built from it.
    pub snapshot: Option<(SnapshotMeta, S)>,
}

/// Recovers the journal. `None` if there is none, and the node may create it.
pub fn recover<D: Disk, S>(
    disk: &D,
    config: &Config,
    mut restore: impl FnMut(&mut SnapshotReader<D::File>) -> Result<S>,
) -> Result<Option<Recovery<D::File, S>>> {
    let names = disk.list().at("list", || disk.path(""))?;
    let numbers = segment_numbers(disk, &names)?;
    if numbers.is_empty() {
        check_first_start(disk, config, &names)?;
        return Ok(None);
    }

    let mut read = |id| snapshot_file::read(disk, config.cluster, id, &mut restore);
    // The journal almost always lists the newest snapshot file, so it is read during the scan.
    let newest = names.iter().filter_map(|name| snapshot_file::id(name)).max_by_key(|id| id.index);
    let scanned_disk = disk.clone();
    let scan_segments = move || scan(&scanned_disk, config, numbers);
    let read_newest = || newest.map(|id| (id, read(id)));
    let (scanned, mut preread) = disk.in_parallel(scan_segments, read_newest);
    let ScannedJournal { segments, replay, mut last, closing } = scanned?;

    let (kept, snapshot) = choose_snapshot(disk, &replay.contents, |id| {
        // If another snapshot was read, its state is dropped first, so that only one is in memory.
        match preread.take().filter(|(preread_id, _)| *preread_id == id) {
            Some((_, found)) => found,
            None => read(id),
        }
    })?;

    // All checks have passed, so the disk may be changed from here on.
    let watermark_slot = repair(disk, open_file(&segments), &mut last, replay.position)?;
    if let Some(closing) = closing {
        closing.write(disk)?;
    }

    let Replay { contents, position } = replay;
    let end = last.end as u64;
    Ok(Some(Recovery { segments, contents, position, end, watermark_slot, kept, snapshot }))
}

/// The journal after the scan and the check, which found nothing wrong.
struct ScannedJournal<F> {
    segments: VecDeque<Segment<F>>,
    replay: Replay,
    /// The scan of the last segment.
    last: Scan,
    /// The watermark that closes the segment before it, unless that is known to be durable.
    closing: Option<ClosingWatermark>,
}

/// The watermark that says that a segment has a successor.
struct ClosingWatermark {
    watermark: Watermark,
    /// Which of the two watermark sectors it belongs in.
    slot: usize,
    /// Whether the scan has found such a watermark in the segment.
    was_found: bool,
}

impl ClosingWatermark {
    fn write<D: Disk>(&self, disk: &D) -> Result<()> {
        let name = segment::name(self.watermark.segment);
        let path = || disk.path(&name);
        let file = disk.open(&name).at("open", path)?;
        file.write_at(Watermark::SLOTS[self.slot], &self.watermark.encode()).at("write", path)?;
        file.sync_data().synced(path)
    }
}

/// Reads and checks all segments.
fn scan<D: Disk>(disk: &D, config: &Config, numbers: Vec<u64>) -> Result<ScannedJournal<D::File>> {
    let mut replay: Option<Replay> = None;
    let mut segments: VecDeque<Segment<D::File>> = VecDeque::new();
    let mut last: Option<Scan> = None;
    let mut closing: Option<ClosingWatermark> = None;
    for number in numbers {
        let segment = open_segment(disk, config, number)?;
        let replay = replay.get_or_insert_with(|| Replay::new(&segment.header));

        if let Some(before) = last.take() {
            before.check_next_header(replay, &segment.header)?;
            closing = Some(before.closing_watermark(replay.position));
        }
        if let Some(before) = segments.back_mut() {
            before.file = None;
        }

        let path = disk.path(&segment::name(number));
        let header = segment.header.clone();
        segments.push_back(segment);
        let file = open_file(&segments);
        let scan = last.insert(Scan::begin(file, header, path, config.window_bytes)?);
        scan.replay_batches(file, replay)?;
    }

    let replay = replay.expect("there is a segment");
    let mut last = last.expect("there is a segment");
    let number = last.header.number;
    // A segment is marked as closed only once its successor is durable.
    if last.watermark.is_some_and(|(_, watermark)| watermark.closed) {
        let missing = disk.path(&segment::name(number + 1));
        return Err(WalError::damaged(missing, 0, "this segment is missing"));
    }
    last.check_end(open_file(&segments), &replay)?;

    // The closing watermark of the segment before the last has to be written again if it is missing,
    // or if it may only be in the page cache. A batch in the last segment proves that the watermark
    // was synced.
    let has_batch = last.end as u64 != DATA_START;
    let closing = closing.filter(|closing| !closing.was_found || !has_batch);
    Ok(ScannedJournal { segments, replay, last, closing })
}

/// The file of the last segment.
fn open_file<F>(segments: &VecDeque<Segment<F>>) -> &F {
    let segment = segments.back().expect("there is a segment");
    segment.file.as_ref().expect("the last segment is open")
}

/// Returns the numbers of all segments in ascending order. There must be no gap, because segments
/// are only deleted from the front, and each removal is synced before the next one.
fn segment_numbers<D: Disk>(disk: &D, names: &[String]) -> Result<Vec<u64>> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment::number(name)).collect();
    numbers.sort_unstable();
    for pair in numbers.windows(2) {
        if pair[1] != pair[0] + 1 {
            let missing = disk.path(&segment::name(pair[0] + 1));
            return Err(WalError::damaged(missing, 0, "this segment is missing"));
        }
    }
    Ok(numbers)
}

/// Checks that the missing journal is no damage: the node may create it, and there is no snapshot.
fn check_first_start<D: Disk>(disk: &D, config: &Config, names: &[String]) -> Result<()> {
    let has_snapshot = names.iter().any(|name| snapshot_file::id(name).is_some());
    if config.create && !has_snapshot {
        return Ok(());
    }
    Err(WalError::damaged(disk.path(&segment::name(1)), 0, "the write-ahead log is missing"))
}

/// Opens a segment, and checks that the file is as long as its header says.
fn open_segment<D: Disk>(disk: &D, config: &Config, number: u64) -> Result<Segment<D::File>> {
    let name = segment::name(number);
    let path = || disk.path(&name);
    let file = disk.open(&name).at("open", path)?;
    let size = file.size().at("get the size", path)?;
    let header = Header::read(&file, path)?;

    if (header.cluster, header.node) != (config.cluster, config.node) {
        let what = format!("belongs to node {} of cluster {}", header.node, header.cluster);
        return Err(WalError::Foreign { file: path(), what });
    }
    if header.number != number {
        return Err(WalError::damaged(path(), 0, "the file contains another segment"));
    }
    if header.size != size {
        return Err(WalError::damaged(path(), size, "the file's length has changed"));
    }
    Ok(Segment { file: Some(file), header })
}

/// The state that results from the records read so far.
struct Replay {
    contents: Contents,
    position: Position,
}

impl Replay {
    fn new(header: &Header) -> Self {
        let contents = Contents::new(header.hard_state, header.kept, header.last);
        Self { contents, position: header.position }
    }

    fn apply_record(&mut self, record: &LogRecord, segment: u64) -> Result<(), Malformed> {
        let mut reader = Reader::new(record.payload.clone());
        match record.kind {
            Kind::Entry => {
                let entry = Entry::decode(&mut reader)?;
                let span = record.span.start as u64..record.span.end as u64;
                self.contents.add_entry(entry.id, segment, span)?;
            }
            Kind::Kept => self.contents.kept = KeptSnapshots::decode(&mut reader)?,
            Kind::Restart => self.contents.restart_after(decode_id(&mut reader)?),
            Kind::Seal => return Err(Malformed("there is a seal inside a batch")),
        }
        reader.finish()
    }

    fn apply_batch(&mut self, batch: &SealedBatch, segment: u64) -> Result<(), Malformed> {
        for record in &batch.records {
            self.apply_record(record, segment)?;
        }

        if batch.hard_state.term < self.contents.hard_state.term {
            return Err(Malformed("the term decreases"));
        }
        self.contents.hard_state = batch.hard_state;
        self.position = batch.position;
        Ok(())
    }
}

/// A segment that is being scanned.
struct Scan {
    header: Header,
    path: String,
    window: Window,
    /// The sectors before the first batch.
    head: Vec<u8>,
    /// The latest watermark, after the number of its sector.
    watermark: Option<(usize, Watermark)>,
    /// The offset after the last batch that was replayed.
    end: usize,
}

impl Scan {
    fn begin(
        file: &impl DiskFile,
        header: Header,
        path: String,
        window_bytes: usize,
    ) -> Result<Self> {
        let mut window = Window::new(file, &header, path.clone(), window_bytes);
        let head = window.head(file)?;
        let watermark = Watermark::find(&head, header.number);
        Ok(Self { header, path, window, head, watermark, end: DATA_START as usize })
    }

    fn damaged(&self, offset: usize, replay: &Replay, what: impl ToString) -> WalError {
        let file = self.path.clone();
        let index = Some(replay.contents.last().index.next());
        WalError::Damaged { file, offset: offset as u64, index, what: what.to_string() }
    }

    /// Replays all complete batches.
    fn replay_batches(&mut self, file: &impl DiskFile, replay: &mut Replay) -> Result<()> {
        if Watermark::are_destroyed(&self.head, self.header.number) {
            let at = Watermark::SLOTS[0] as usize;
            return Err(self.damaged(at, replay, "both marks of the segment are unreadable"));
        }

        self.check_watermark(replay)?;
        while let Some(batch) = self.window.batch(file, self.end, replay.position)? {
            let result = replay.apply_batch(&batch, self.header.number);
            result.map_err(|error| self.damaged(self.end, replay, error))?;
            replay.contents.add_batch((batch.end - self.end) as u64);
            self.end = batch.end;
            self.check_watermark(replay)?;
        }
        Ok(())
    }

    /// Checks the batches against the watermark. A watermark is written after the sync that it
    /// reports, so a batch has to end exactly where the watermark says.
    fn check_watermark(&self, replay: &Replay) -> Result<()> {
        let Some((_, watermark)) = self.watermark else { return Ok(()) };
        let is_before_segment = watermark.position.batch < self.header.position.batch;
        let is_for_this_batch = watermark.position.batch == replay.position.batch;
        let ends_here = watermark.end == self.end as u64 && watermark.position == replay.position;
        if is_before_segment || (is_for_this_batch && !ends_here) {
            return Err(self.damaged(self.end, replay, "the mark contradicts the batches"));
        }
        Ok(())
    }

    /// Tells an interrupted write from damage: rules 1 to 3 of the module.
    fn check_end(&mut self, file: &impl DiskFile, replay: &Replay) -> Result<()> {
        if let Some((_, watermark)) = self.watermark
            && watermark.position.batch > replay.position.batch
        {
            let what =
                format!("unreadable, although the file was synced up to byte {}", watermark.end);
            return Err(self.damaged(self.end, replay, what));
        }

        // A batch is only written when the previous one is synced.
        for at in self.window.sectors_from(self.end) {
            let record = self.window.record(file, at)?;
            if record.is_some_and(|record| record.batch > replay.position.batch) {
                let what = format!("unreadable, although there is a later batch at byte {at}");
                return Err(self.damaged(self.end, replay, what));
            }
        }
        Ok(())
    }

    /// Checks that this segment ends where the next header says, and with the same state.
    fn check_next_header(&self, replay: &Replay, next: &Header) -> Result<()> {
        if next.position != replay.position {
            let what = "unreadable, although there is a later segment";
            return Err(self.damaged(self.end, replay, what));
        }

        let contents = &replay.contents;
        let agrees = next.hard_state == contents.hard_state
            && next.last == contents.last()
            && next.kept == contents.kept;
        if agrees {
            return Ok(());
        }
        Err(self.damaged(self.end, replay, "the next segment's header contradicts this one"))
    }

    /// The watermark that closes this segment.
    fn closing_watermark(&self, position: Position) -> ClosingWatermark {
        let segment = self.header.number;
        let was_found = self.watermark.is_some_and(|(_, watermark)| watermark.closed);

        let mut slot = match self.watermark {
            Some((latest, _)) if was_found => latest,
            Some((latest, _)) => 1 - latest,
            None => 0,
        };
        // Without this, a crash during the write could leave both sectors destroyed.
        if Watermark::is_destroyed(&self.head, segment, 1 - slot) {
            slot = 1 - slot;
        }

        let watermark = Watermark { segment, end: self.end as u64, position, closed: true };
        ClosingWatermark { watermark, slot, was_found }
    }

    /// Writes the batches behind the watermark again. Each is checked once more, because the page
    /// cache may have dropped it since the scan.
    fn rewrite_after_watermark(&mut self, file: &impl DiskFile) -> Result<()> {
        let (mut at, mut position) = match self.watermark {
            Some((_, watermark)) => (watermark.end as usize, watermark.position),
            None => (DATA_START as usize, self.header.position),
        };

        while at < self.end {
            let Some(batch) = self.window.batch(file, at, position)? else {
                let what = "a batch has changed since it was read";
                return Err(WalError::damaged(self.path.clone(), at as u64, what));
            };
            let bytes = self.window.bytes_of_batch(at, batch.end);
            file.write_at(at as u64, bytes).at("write", || self.path.clone())?;
            at = batch.end;
            position = batch.position;
        }
        Ok(())
    }

    /// Overwrites all that follows the last batch with zeros.
    fn erase_rest(&mut self, file: &impl DiskFile) -> Result<()> {
        for at in self.window.sectors_from(self.end) {
            let sector = self.window.sector(file, at)?;
            if sector.iter().any(|&byte| byte != 0) {
                let zeros = vec![0; sector.len()];
                file.write_at(at as u64, &zeros).at("write", || self.path.clone())?;
            }
        }
        Ok(())
    }
}

/// Chooses the newest snapshot that is intact. A damaged one is skipped if the log holds all
/// entries since the one before, or since index 1. Returns the snapshots to keep from now on, and the
/// chosen one with its state.
fn choose_snapshot<D: Disk, S>(
    disk: &D,
    contents: &Contents,
    mut read: impl FnMut(EntryId) -> Result<(SnapshotMeta, S)>,
) -> Result<(KeptSnapshots, Option<(SnapshotMeta, S)>)> {
    let kept = contents.kept;
    let first = contents.first();
    let mut first_damage = None;

    // If the log ends before a listed snapshot or contradicts it, no snapshot is tried.
    if kept.iter().all(|snapshot| contents.reaches_without_conflict(snapshot)) {
        let is_continued_by_log = |snapshot: &EntryId| first <= snapshot.index.next();
        for id in kept.iter().filter(is_continued_by_log) {
            match read(id) {
                Ok(found) if kept.newest == Some(id) => return Ok((kept, Some(found))),
                Ok(found) => return Ok((KeptSnapshots::only(id), Some(found))),
                Err(error @ WalError::Damaged { .. }) => {
                    // The node needs no rebuild if an older snapshot or the log replaces this one.
                    log::error!("{}; skipping this snapshot", error.without_rebuild_advice());
                    first_damage.get_or_insert(error);
                }
                Err(error) => return Err(error),
            }
        }
        if first <= Index(1) {
            // There is no intact snapshot, but the log is complete.
            return Ok((KeptSnapshots::default(), None));
        }
    }

    Err(first_damage.unwrap_or_else(|| {
        let file = disk.path(&kept.newest.map_or(segment::name(1), snapshot_file::name));
        let what = "the write-ahead log doesn't continue any intact snapshot".to_owned();
        WalError::Damaged { file, offset: 0, index: Some(first), what }
    }))
}

/// Writes what the scan has found back to the disk: step 4 of the module. Returns which watermark sector
/// is written next.
fn repair<D: Disk>(disk: &D, file: &D::File, last: &mut Scan, position: Position) -> Result<usize> {
    let number = last.header.number;
    let path = || disk.path(&segment::name(number));

    // The batches behind the watermark may only be in the page cache.
    last.rewrite_after_watermark(file)?;
    // The rest of an interrupted batch could seem to follow the batch that is written next.
    last.erase_rest(file)?;
    file.sync_data().synced(path)?;
    disk.sync_dir().synced(|| disk.path(""))?;

    // A watermark may only be written after the sync that it reports. The two watermark sectors take
    // turns, so that an interrupted write leaves the previous watermark intact.
    let slot = last.watermark.map_or(0, |(slot, _)| 1 - slot);
    let watermark = Watermark { segment: number, end: last.end as u64, position, closed: false };
    file.write_at(Watermark::SLOTS[slot], &watermark.encode()).at("write", path)?;
    file.sync_data().synced(path)?;
    Ok(1 - slot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{HardState, Membership, Term};
    use crate::wal::StdDisk;

    /// The node started from such a snapshot once, and listed it in a way that the next start refused.
    #[test]
    fn an_older_snapshot_beyond_the_log_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(dir.path()).unwrap();
        let snapshot = EntryId::new(1, 2);
        let kept = KeptSnapshots { previous: Some(snapshot), newest: None };
        let choose = |end_of_log| {
            let contents = Contents::new(HardState::default(), kept, end_of_log);
            let read = |last| Ok((SnapshotMeta { last, membership: Membership::default() }, ()));
            choose_snapshot(&disk, &contents, read)
        };

        assert!(choose(snapshot).is_ok());
        assert!(matches!(choose(EntryId::ZERO), Err(WalError::Damaged { .. })));
    }

    #[test]
    fn a_batch_with_a_lower_term_is_refused() {
        let hard_state = |term| HardState { term: Term(term), ..HardState::default() };
        let contents = Contents::new(hard_state(5), KeptSnapshots::default(), EntryId::ZERO);
        let position = Position { batch: 1, chain: 0 };
        let mut replay = Replay { contents, position };
        let mut batch = |term| {
            let hard_state = hard_state(term);
            replay
                .apply_batch(&SealedBatch { records: Vec::new(), hard_state, end: 0, position }, 1)
        };
        assert!(batch(4).is_err());
        assert!(batch(5).is_ok() && batch(6).is_ok() && batch(5).is_err());
    }
}
