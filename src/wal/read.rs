//! Reading entries back from the disk: at a start, and for peers that need entries which memory no
//! longer holds.

use bytes::Bytes;

use super::Wal;
use super::contents::EntrySpan;
use super::disk::{Disk, DiskFile};
use super::error::{FileContext, Result, WalError};
use super::record::{Kind, LogRecord};
use super::segment;
use crate::raft::{Entry, EntryId, Index};
use crate::util::encoding::{Arena, Reader};

impl<D: Disk> Wal<D> {
    /// The id of the entry at an index. `None` if neither the log nor a kept snapshot knows it.
    /// Index 0 stands for the position before the first entry.
    pub fn id_at(&self, index: Index) -> Option<EntryId> {
        match self.contents.term(index) {
            Some(term) => Some(EntryId { term, index }),
            None if index == Index(0) => Some(EntryId::ZERO),
            None => self.contents.kept.iter().find(|id| id.index == index),
        }
    }

    /// Reads the entries `from ..= to`, up to `max_bytes`, but at least the first one. There may be
    /// fewer if the log ends earlier. Checks the CRC of every record.
    ///
    /// Fails with [`WalError::Compacted`] if the entry at `from` was deleted.
    pub fn read_entries(&self, from: Index, to: Index, max_bytes: usize) -> Result<Vec<Entry>> {
        self.check_running()?;
        if from < self.contents.first() {
            return Err(WalError::Compacted { first: self.contents.first() });
        }

        // The entries are copied into memory of their own. Small batches are mostly padding, which
        // would otherwise stay in memory with them.
        let mut memory = Arena::default();
        let mut entries = Vec::new();
        let mut next = from;
        let mut bytes = 0;
        while next <= to {
            let Some((run, end)) = self.contents.find_run(next) else { return Ok(entries) };
            for entry in self.read_run(&run, next, end.min(to.next()), &mut memory)? {
                bytes += entry.size();
                if bytes > max_bytes && !entries.is_empty() {
                    return Ok(entries);
                }
                next = entry.id.index.next();
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    /// Reads the entries after the newest snapshot, a window at a time. It ends after an error.
    pub fn tail(&self) -> impl Iterator<Item = Result<Entry>> {
        let last = self.last().index;
        let mut next = self.covered().next();
        let mut window = Vec::new().into_iter();
        std::iter::from_fn(move || {
            if window.as_slice().is_empty() && next <= last {
                match self.read_entries(next, last, self.config.window_bytes) {
                    Ok(entries) => window = entries.into_iter(),
                    Err(error) => {
                        next = last.next();
                        return Some(Err(error));
                    }
                }
            }

            let entry = window.next()?;
            next = entry.id.index.next();
            Some(Ok(entry))
        })
    }

    /// Reads all entries `from .. to` of one run.
    fn read_run(
        &self,
        run: &EntrySpan,
        from: Index,
        to: Index,
        memory: &mut Arena,
    ) -> Result<Vec<Entry>> {
        let place = self.segments.iter().find(|held| held.header.number == run.segment);
        let held = place.expect("a run is in a segment that exists");
        let path = || self.disk.path(&segment::name(run.segment));
        let damaged = |at: usize, index| WalError::Damaged {
            file: path(),
            offset: run.start + at as u64,
            index: Some(index),
            what: "the entry is not what was written".to_owned(),
        };

        let mut bytes = vec![0; (run.end - run.start) as usize];
        match &held.file {
            Some(file) => file.read_at(run.start, &mut bytes).at("read", path)?,
            None => {
                let file = self.disk.open(&segment::name(run.segment)).at("open", path)?;
                file.read_at(run.start, &mut bytes).at("read", path)?;
            }
        }
        let bytes = Bytes::from(bytes);

        // Only the offset of the run's first entry is known, so decoding starts there.
        let mut entries = Vec::new();
        let mut at = 0;
        let mut next = run.first;
        while next < to {
            let record = LogRecord::parse(&bytes, at, held.header.tag());
            let record = record.ok_or_else(|| damaged(at, next))?;
            let record_at = at;
            at = self.next_in_file(run, &record);
            if record.kind != Kind::Entry {
                continue;
            }

            let payload = memory.write(|buffer| buffer.extend_from_slice(&record.payload));
            let entry = Entry::decode(&mut Reader::new(payload));
            let entry = entry.ok().filter(|entry| {
                entry.id.index == next
                    && self.contents.term(next).is_none_or(|term| term == entry.id.term)
            });
            let entry = entry.ok_or_else(|| damaged(record_at, next))?;

            if next >= from {
                entries.push(entry);
            }
            next = next.next();
        }
        Ok(entries)
    }

    /// Where the next record starts, relative to the run. The record behind a seal starts at a
    /// sector boundary of the file, and the run may not.
    fn next_in_file(&self, run: &EntrySpan, record: &LogRecord) -> usize {
        let within = (run.start % super::record::SECTOR_BYTES as u64) as usize;
        if record.kind == Kind::Seal {
            super::record::round_up(within + record.span.end) - within
        } else {
            record.span.end
        }
    }
}
