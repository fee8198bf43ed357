//! Reads segments without changing them: those of a running node, of a copy, or of its history.
//!
//! Unlike recovery, this continues after a missing or damaged part. It divides the log into
//! *stretches* of consecutive entries. A later leader may have replaced an entry that wasn't
//! committed, and a missing part would hide that. So only the stretch at the end of the log has
//! entries beyond its commit index.
//!
//! The segments are read twice, one at a time: once to learn which entries have survived, and again
//! to hand these out.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::contents::Contents;
use super::disk::DiskFile;
use super::error::{FileContext, Result, WalError};
use super::record::{Kind, LogRecord, Position, SECTOR_BYTES, SealedBatch};
use super::segment::{DATA_START, Header};
use super::watermark::Watermark;
use crate::raft::entry::decode_id;
use crate::raft::{Entry, EntryId, Index};
use crate::util::encoding::{Malformed, Reader};

/// No node makes a larger segment: 1 GiB, or the room for one large batch.
const MAX_SEGMENT_BYTES: u64 = 4 << 30;

/// An open segment.
pub struct PastSegment<F> {
    path: String,
    file: F,
    pub header: Header,
    /// Whether it had a successor when it was opened. A running node may add one at any time.
    was_closed: bool,
}

impl<F: DiskFile> PastSegment<F> {
    /// Reads the header of a file, which errors call `path`.
    pub fn open(file: F, path: String) -> Result<Self> {
        let header = Header::read(&file, || path.clone())?;
        let mut start = vec![0; DATA_START as usize];
        let watermark =
            file.read_at(0, &mut start).ok().and_then(|()| Watermark::find(&start, header.number));
        Ok(Self {
            path,
            file,
            header,
            was_closed: watermark.is_some_and(|(_, watermark)| watermark.closed),
        })
    }

    /// Reads the whole file. An unreadable sector counts as one with garbage.
    fn read(&self) -> Result<Bytes> {
        let size = self.file.size().at("get the size", || self.path.clone())?;
        let mut bytes = vec![0; size.min(self.header.size).min(MAX_SEGMENT_BYTES) as usize];
        if self.file.read_at(0, &mut bytes).is_err() {
            for (sector, at) in bytes.chunks_mut(SECTOR_BYTES).zip((0..).step_by(SECTOR_BYTES)) {
                if self.file.read_at(at, sector).is_err() {
                    sector.fill(0xff);
                }
            }
        }
        Ok(bytes.into())
    }

    /// The batches up to the first that isn't complete.
    fn batches<'a>(&'a self, bytes: &'a Bytes) -> impl Iterator<Item = SealedBatch> + 'a {
        let parse = |at, position| SealedBatch::parse(bytes, at, self.header.tag(), position);
        let first = parse(DATA_START as usize, self.header.position);
        std::iter::successors(first, move |batch| parse(batch.end, batch.position))
    }

    /// Whether the batch at this offset and position was synced, although it can't be read.
    fn is_damaged_at(&self, bytes: &Bytes, at: usize, position: Position) -> Result<bool> {
        let watermark = Watermark::find(bytes, self.header.number);
        let is_marked =
            watermark.is_some_and(|(_, watermark)| watermark.position.batch > position.batch);
        let is_later = |at| {
            LogRecord::parse(bytes, at, self.header.tag())
                .is_some_and(|record| record.batch > position.batch)
        };
        if !is_marked && !(at..bytes.len()).step_by(SECTOR_BYTES).any(is_later) {
            return Ok(false);
        }

        // A running node may have written both batches while the file was read.
        Ok(SealedBatch::parse(&self.read()?, at, self.header.tag(), position).is_none())
    }
}

/// The reason why a stretch ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// The log ends there.
    Log,
    /// The node has received a snapshot in place of the next entries.
    Snapshot,
    /// The next segment is missing.
    MissingSegment,
    /// This file is damaged.
    Damage(String),
}

/// Consecutive entries of the log.
#[derive(Debug, Clone)]
pub struct Stretch {
    contents: Contents,
    /// The last entry that can be used.
    pub last: Index,
    /// The last entry that is known to be committed.
    pub commit: Index,
    pub end: End,
}

impl Stretch {
    /// Ends a stretch. Each of the `snapshots` shows that its last entry is committed.
    fn new(contents: Contents, end: End, snapshots: &[EntryId]) -> Self {
        let held = snapshots.iter().filter(|id| contents.term(id.index) == Some(id.term));
        let stored = contents.hard_state.commit.min(contents.last().index);
        let commit = held.map(|id| id.index).fold(stored, Index::max).max(contents.first().prev());
        let last = if end == End::Log { contents.last().index } else { commit };
        Self { contents, last, commit, end }
    }

    /// The index of the first entry. If there is none, this is behind `last`.
    pub fn first(&self) -> Index {
        self.contents.first()
    }

    /// Whether the stretch has this entry, or begins right after it.
    pub fn continues(&self, id: EntryId) -> bool {
        let is_within = self.first() <= id.index.next() && id.index <= self.last;
        is_within && self.contents.reaches_without_conflict(id)
    }
}

/// The entries in a set of segments.
pub struct PastLog<F> {
    segments: Vec<PastSegment<F>>,
    /// The stretches, the oldest first.
    pub stretches: Vec<Stretch>,
}

impl<F: DiskFile> PastLog<F> {
    /// Finds the stretches in the segments of one node. Of two with one number, the first counts.
    pub fn scan(mut segments: Vec<PastSegment<F>>, snapshots: &[EntryId]) -> Result<Self> {
        segments.sort_by_key(|segment| segment.header.number);
        segments.dedup_by_key(|segment| segment.header.number);

        let mut scan = Scan { snapshots, stretches: Vec::new(), open: None };
        for segment in &segments {
            scan.add(segment)?;
        }
        scan.close(End::Log);
        Ok(Self { segments, stretches: scan.stretches })
    }

    /// Calls `see` for the entries of a stretch from the index `from` on, until it breaks.
    pub fn walk<T>(
        &self,
        stretch: &Stretch,
        from: Index,
        mut see: impl FnMut(Entry) -> ControlFlow<T>,
    ) -> Result<Option<T>> {
        let mut next = from.max(stretch.first());
        let found = stretch.contents.find_run(next).filter(|_| next <= stretch.last);
        let Some((run, _)) = found else { return Ok(None) };

        let mut path = "";
        for segment in self.segments.iter().filter(|segment| segment.header.number >= run.segment) {
            path = &segment.path;
            let bytes = segment.read()?;
            let records = segment.batches(&bytes).flat_map(|batch| batch.records);
            for record in records.filter(|record| record.kind == Kind::Entry) {
                let Ok(entry) = Entry::decode(&mut Reader::new(record.payload)) else { continue };
                // The segments also hold entries that a later leader has replaced, which have another
                // term. Two entries with the same index and term are equal, so any copy will do.
                let has_survived = stretch.contents.term(next) == Some(entry.id.term);
                if entry.id.index != next || !has_survived {
                    continue;
                }

                if let ControlFlow::Break(result) = see(entry) {
                    return Ok(Some(result));
                }
                if next == stretch.last {
                    return Ok(None);
                }
                next = next.next();
            }
        }
        Err(WalError::damaged(path.to_owned(), 0, format!("entry {next} can't be read again")))
    }
}

/// The first reading of the segments.
struct Scan<'a> {
    snapshots: &'a [EntryId],
    stretches: Vec<Stretch>,
    open: Option<OpenStretch>,
}

/// The stretch that the next batch may continue.
struct OpenStretch {
    contents: Contents,
    position: Position,
    /// Whether its last segment says that there is a next one.
    has_next_segment: bool,
}

impl Scan<'_> {
    /// Adds a segment to the open stretch. A gap before the segment, or damage in it, ends a
    /// stretch.
    fn add(&mut self, segment: &PastSegment<impl DiskFile>) -> Result<()> {
        let header = &segment.header;
        if self.open.as_ref().is_some_and(|open| open.position != header.position) {
            self.close(End::MissingSegment);
        }
        let mut open = self.open.take().unwrap_or_else(|| OpenStretch {
            contents: Contents::new(header.hard_state, header.kept, header.last),
            position: header.position,
            has_next_segment: false,
        });

        let bytes = segment.read()?;
        let mut end = DATA_START as usize;
        let mut is_malformed = false;
        for batch in segment.batches(&bytes) {
            let add = |record| self.add_record(&mut open.contents, record, header.number);
            is_malformed = batch.records.iter().try_for_each(add).is_err();
            if is_malformed {
                break;
            }
            open.contents.hard_state = batch.hard_state;
            open.position = batch.position;
            end = batch.end;
        }

        open.has_next_segment = segment.was_closed;
        let is_damaged = is_malformed || segment.is_damaged_at(&bytes, end, open.position)?;
        self.open = Some(open);
        if is_damaged {
            self.close(End::Damage(segment.path.clone()));
        }
        Ok(())
    }

    fn add_record(
        &mut self,
        contents: &mut Contents,
        record: &LogRecord,
        segment: u64,
    ) -> Result<(), Malformed> {
        let mut reader = Reader::new(record.payload.clone());
        match record.kind {
            Kind::Entry => {
                let span = record.span.start as u64..record.span.end as u64;
                contents.add_entry(Entry::decode(&mut reader)?.id, segment, span)?;
            }
            Kind::Restart => {
                let last = decode_id(&mut reader)?;
                // The commit index of this batch doesn't count for the entries that it drops.
                self.stretches.push(Stretch::new(contents.clone(), End::Snapshot, self.snapshots));
                contents.restart_after(last);
            }
            Kind::Kept | Kind::Seal => {}
        }
        Ok(())
    }

    fn close(&mut self, end: End) {
        let Some(open) = self.open.take() else { return };
        let end = if end == End::Log && open.has_next_segment { End::MissingSegment } else { end };
        self.stretches.push(Stretch::new(open.contents, end, self.snapshots));
    }
}
