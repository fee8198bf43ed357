//! Reading a segment for recovery, a part at a time.
//!
//! A segment can be larger than the data set, so a start that read it whole could need more memory
//! than the running node.

use bytes::Bytes;

use super::disk::DiskFile;
use super::error::{FileContext, Result};
use super::record::{LogRecord, Position, SECTOR_BYTES, SealedBatch, SegmentTag, round_up};
use super::segment::{DATA_START, Header};

/// The part of a segment that is in memory. It moves to what is read, and grows for a large batch.
pub(super) struct Window {
    path: String,
    tag: SegmentTag,
    /// The size of the segment, without the space at its end that was never written.
    size: usize,
    /// The number of bytes that are read at once. These are whole sectors.
    length: usize,
    /// The offset in the segment at which `bytes` begin.
    start: usize,
    bytes: Bytes,
    /// The offset of the one sector that may be unreadable.
    unreadable: Option<usize>,
}

impl Window {
    /// Creates a window of about `length` bytes on a segment. Errors call its file `path`.
    pub fn new(file: &impl DiskFile, header: &Header, path: String, length: usize) -> Self {
        Self {
            path,
            tag: header.tag(),
            size: written_bytes(file).unwrap_or(header.size as usize),
            length: round_up(length).max(DATA_START as usize),
            start: 0,
            bytes: Bytes::new(),
            unreadable: None,
        }
    }

    /// The offsets of the sectors from `at` on that may hold more than zeros.
    pub fn sectors_from(&self, at: usize) -> impl Iterator<Item = usize> + use<> {
        (at..self.size).step_by(SECTOR_BYTES)
    }

    /// Returns a copy of the sectors before the first batch, which hold the watermarks.
    pub fn head(&mut self, file: &impl DiskFile) -> Result<Vec<u8>> {
        self.move_to(file, 0)?;
        Ok(self.bytes[..self.bytes.len().min(DATA_START as usize)].to_vec())
    }

    /// Returns the sector at an offset.
    pub fn sector(&mut self, file: &impl DiskFile, at: usize) -> Result<&[u8]> {
        self.include(file, at)?;
        let rest = &self.bytes[at - self.start..];
        Ok(&rest[..rest.len().min(SECTOR_BYTES)])
    }

    /// Reads the record at the beginning of a sector, if there is one.
    pub fn record(&mut self, file: &impl DiskFile, at: usize) -> Result<Option<LogRecord>> {
        let tag = self.tag;
        self.parse(file, at, |bytes, at| LogRecord::parse(bytes, at, tag))
    }

    /// Reads a batch like [`SealedBatch::parse`]. The offsets in the result are those in the segment.
    pub fn batch(
        &mut self,
        file: &impl DiskFile,
        at: usize,
        position: Position,
    ) -> Result<Option<SealedBatch>> {
        let tag = self.tag;
        let parsed =
            self.parse(file, at, |bytes, at| SealedBatch::parse(bytes, at, tag, position))?;
        let Some(mut batch) = parsed else { return Ok(None) };

        batch.end += self.start;
        for record in &mut batch.records {
            record.span = self.start + record.span.start..self.start + record.span.end;
        }
        Ok(Some(batch))
    }

    /// The bytes of the batch that was just read, which lies between these offsets.
    pub fn bytes_of_batch(&self, at: usize, end: usize) -> &[u8] {
        &self.bytes[at - self.start..self.bytes.len().min(end - self.start)]
    }

    /// Calls `parse` with the window and the place of `at` in it. If it fails because of the end of
    /// the window, that moves or grows, until it reaches the end of the segment.
    fn parse<T>(
        &mut self,
        file: &impl DiskFile,
        at: usize,
        parse: impl Fn(&Bytes, usize) -> Option<T>,
    ) -> Result<Option<T>> {
        if at >= self.size {
            return Ok(None);
        }
        self.include(file, at)?;

        loop {
            let parsed = parse(&self.bytes, at - self.start);
            if parsed.is_some() || self.end() == self.size {
                return Ok(parsed);
            }
            if !LogRecord::is_batch_cut_off(&self.bytes[at - self.start..], self.tag) {
                return Ok(None);
            }

            if self.start == at {
                self.length *= 2;
            }
            self.move_to(file, at)?;
        }
    }

    fn end(&self) -> usize {
        self.start + self.bytes.len()
    }

    fn include(&mut self, file: &impl DiskFile, at: usize) -> Result<()> {
        if (self.start..self.end()).contains(&at) { Ok(()) } else { self.move_to(file, at) }
    }

    /// Lets the window begin at a sector boundary.
    fn move_to(&mut self, file: &impl DiskFile, start: usize) -> Result<()> {
        // Reusing the memory saves the system from providing new pages.
        let mut memory = std::mem::take(&mut self.bytes).try_into_mut().unwrap_or_default();
        memory.resize(self.length.min(self.size - start), 0);
        if file.read_at(start as u64, &mut memory).is_err() {
            for (sector, at) in memory.chunks_mut(SECTOR_BYTES).zip(self.sectors_from(start)) {
                self.read_sector(file, at, sector)?;
            }
        }

        self.start = start;
        self.bytes = memory.freeze();
        Ok(())
    }

    /// A power cut can leave one sector unreadable, which counts as garbage. A second one is damage.
    fn read_sector(&mut self, file: &impl DiskFile, at: usize, sector: &mut [u8]) -> Result<()> {
        let Err(error) = file.read_at(at as u64, sector) else { return Ok(()) };
        match self.unreadable {
            None => log::warn!("{}: the sector at byte {at} is unreadable: {error}", self.path),
            Some(known) if known == at => {}
            Some(_) => return Err(error).read_back(at as u64, || self.path.clone()),
        }

        self.unreadable = Some(at);
        sector.fill(0xff);
        Ok(())
    }
}

/// The size of a segment up to and including the first sector of the zeros at its end, if it is
/// known. That sector may hold the end of the last seal, because a file system can turn written
/// zeros into a hole. It is checked, because file systems have reported holes that held data.
fn written_bytes(file: &impl DiskFile) -> Option<usize> {
    let at = round_up(file.zeros_from()?.max(DATA_START) as usize);
    let mut sector = [1; SECTOR_BYTES];
    file.read_at(at as u64, &mut sector).ok()?;
    (sector == [0; SECTOR_BYTES]).then_some(at + SECTOR_BYTES)
}
