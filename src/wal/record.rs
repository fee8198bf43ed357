//! The format of records and batches.
//!
//! A batch is what is written and synced at once. It starts at a sector boundary, ends with a
//! record called the seal, and is filled with zeros up to the next boundary:
//!
//! ```text
//!  sector                           sector                 sector
//!  ├─ entry ─┬─ entry ─┬─ ... ──────┼────── seal ─┬─ zeros ┼─ next batch
//!
//!  record                                                          bytes
//!  ┌─────────┬─────────┬──────────┬──────┬───────────┐
//!  │ length  │ crc     │ previous │ kind │ 0   0   0 │              16
//!  │ u32     │ u32     │ u32      │ u8   │           │
//!  ├─────────┴─────────┼──────────┴──────┴───────────┤
//!  │ segment u64       │ batch u64                   │              16
//!  ├─────────┬─────────┼─────────────────────────────┘
//!  │ group   │ 0       │                                             8
//!  │ u32     │ u32     │
//!  ├─────────┴─────────┴──────────────── ─ ─
//!  │ payload                                              length bytes
//!  └──────────────────────────────────── ─ ─
//!
//!  kind 1  entry     an entry, as `raft` encodes it
//!       2  kept      the snapshots that are kept from now on; the log continues
//!       3  restart   the last entry of a snapshot that replaces the whole log
//!       4  seal      hard state (term u64, voted u8, vote u128, commit u64)
//! ```
//!
//! `length` is the size of the payload. `crc` is the CRC-32 of all bytes after it and of the
//! length. It starts from the segment's salt. So a record of another segment isn't valid, and
//! neither are bytes in a client's value that look like a record. `previous` is the `crc` of the
//! previous record, even if that is in another batch or segment. So no record can be left out,
//! swapped or repeated without notice.
//!
//! A batch without its seal is ignored as a whole. So a write is atomic, and the hard state is
//! never older than the entries that were written with it.

use std::ops::Range;

use byteorder::{ByteOrder, LittleEndian};
use bytes::Bytes;

use crate::raft::HardState;
use crate::util::encoding::{Malformed, Reader};

/// Batches start at multiples of this, so that a write never touches a physical sector with synced
/// data. Without this, a power cut during a write could destroy an entry that was acknowledged long
/// ago, because it can destroy the whole sector. Disks have sectors of 512 or 4096 bytes.
pub const SECTOR_BYTES: usize = 4096;

/// The size of a record without its payload.
pub const HEADER_BYTES: usize = 40;

/// The number of the log that a record belongs to. The format allows several logs in one journal;
/// so far there is one.
const GROUP: u32 = 0;

/// Rounds a size up to whole sectors.
pub fn round_up(bytes: usize) -> usize {
    bytes.next_multiple_of(SECTOR_BYTES)
}

/// The kind of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An entry of the log.
    Entry = 1,
    /// The snapshots that are kept from now on.
    Kept = 2,
    /// A snapshot replaces the whole log, which continues after it.
    Restart = 3,
    /// The hard state, and the end of the batch.
    Seal = 4,
}

impl Kind {
    fn decode(byte: u8) -> Option<Self> {
        [Self::Entry, Self::Kept, Self::Restart, Self::Seal]
            .into_iter()
            .find(|&kind| kind as u8 == byte)
    }
}

/// What all records of one segment have in common. It protects against records of other segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentTag {
    /// The number of the segment.
    pub segment: u64,
    /// The value from which the CRCs of its records start.
    pub salt: u32,
}

/// A record that was read, with a correct CRC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    /// The kind of the record.
    pub kind: Kind,
    /// The number of the batch that it belongs to.
    pub batch: u64,
    /// The CRC of the previous record.
    pub previous: u32,
    /// The CRC of this record.
    pub crc: u32,
    /// The place of the record in the bytes that were read.
    pub span: Range<usize>,
    /// The content, which depends on the kind.
    pub payload: Bytes,
}

impl LogRecord {
    /// Reads the record at offset `at`. `None` if there is no complete record of this segment.
    ///
    /// The length is checked before anything else is read.
    pub fn parse(bytes: &Bytes, at: usize, tag: SegmentTag) -> Option<Self> {
        let header = bytes.get(at..at.checked_add(HEADER_BYTES)?)?;
        let length = LittleEndian::read_u32(&header[0..4]) as usize;
        let end = (at + HEADER_BYTES).checked_add(length)?;
        let segment = LittleEndian::read_u64(&header[16..24]);
        let group = LittleEndian::read_u32(&header[32..36]);
        if end > bytes.len() || segment != tag.segment || group != GROUP {
            return None;
        }

        let crc = LittleEndian::read_u32(&header[4..8]);
        let is_whole = crc == checksum(tag.salt, &bytes[at..end]);
        if !is_whole {
            return None;
        }

        Some(Self {
            kind: Kind::decode(header[12])?,
            batch: LittleEndian::read_u64(&header[24..32]),
            previous: LittleEndian::read_u32(&header[8..12]),
            crc,
            span: at..end,
            payload: bytes.slice(at + HEADER_BYTES..end),
        })
    }

    /// Whether `bytes` begin with records of this segment, and end before their seal. Only further
    /// bytes can then tell whether the batch is complete. No CRC is checked.
    pub fn is_batch_cut_off(bytes: &[u8], tag: SegmentTag) -> bool {
        let mut rest = bytes;
        while let Some(header) = rest.get(..HEADER_BYTES) {
            if LittleEndian::read_u64(&header[16..24]) != tag.segment {
                return false;
            }

            let length = LittleEndian::read_u32(&header[0..4]) as usize;
            let Some(after) = rest[HEADER_BYTES..].get(length..) else { return true };
            if header[12] == Kind::Seal as u8 {
                return false;
            }
            rest = after;
        }
        true
    }

    /// Where the next record starts: right behind this one, or at the next sector boundary if this
    /// one is a seal.
    pub fn next_at(&self) -> usize {
        if self.kind == Kind::Seal { round_up(self.span.end) } else { self.span.end }
    }
}

/// The CRC of a record: of its length and of everything behind the CRC field.
fn checksum(salt: u32, record: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(salt);
    hasher.update(&record[0..4]);
    hasher.update(&record[8..]);
    hasher.finalize()
}

/// Identifies the next batch, and links it to the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The number of the next batch. It counts from 1, over all segments.
    pub batch: u64,
    /// The CRC of the last record of the previous batch.
    pub chain: u32,
}

/// A batch that is being encoded.
pub struct Batch {
    tag: SegmentTag,
    number: u64,
    chain: u32,
    bytes: Vec<u8>,
}

impl Batch {
    /// Creates an empty batch.
    pub fn new(tag: SegmentTag, position: Position, capacity: usize) -> Self {
        let bytes = Vec::with_capacity(capacity);
        Self { tag, number: position.batch, chain: position.chain, bytes }
    }

    /// Adds a record, whose payload is appended by `encode`. Returns its place in the batch.
    pub fn put(&mut self, kind: Kind, encode: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; HEADER_BYTES]);
        encode(&mut self.bytes);

        let record = &mut self.bytes[start..];
        let length = u32::try_from(record.len() - HEADER_BYTES).expect("entries are much smaller");
        LittleEndian::write_u32(&mut record[0..4], length);
        LittleEndian::write_u32(&mut record[8..12], self.chain);
        record[12] = kind as u8;
        LittleEndian::write_u64(&mut record[16..24], self.tag.segment);
        LittleEndian::write_u64(&mut record[24..32], self.number);
        LittleEndian::write_u32(&mut record[32..36], GROUP);

        // With a copy of the length in the place of the CRC, one pass covers what `checksum` does.
        LittleEndian::write_u32(&mut record[4..8], length);
        let mut hasher = crc32fast::Hasher::new_with_initial(self.tag.salt);
        hasher.update(&record[4..]);
        self.chain = hasher.finalize();
        LittleEndian::write_u32(&mut record[4..8], self.chain);
        start..self.bytes.len()
    }

    /// Adds the seal. Returns the bytes of the batch, which are whole sectors, and the position of
    /// the next one.
    pub fn seal(mut self, hard_state: &HardState) -> (Vec<u8>, Position) {
        self.put(Kind::Seal, |buffer| hard_state.encode(buffer));
        self.bytes.resize(round_up(self.bytes.len()), 0);
        (self.bytes, Position { batch: self.number + 1, chain: self.chain })
    }
}

/// A complete batch that was read.
#[derive(Debug)]
pub struct SealedBatch {
    /// All records except for the seal.
    pub records: Vec<LogRecord>,
    /// The hard state in the seal.
    pub hard_state: HardState,
    /// The offset of the sector boundary behind the batch.
    pub end: usize,
    /// The position of the next batch.
    pub position: Position,
}

impl SealedBatch {
    /// Reads the batch at offset `at`, which must be the one that `position` describes. `None` if
    /// it isn't complete up to its seal, or if a record doesn't continue the chain.
    pub fn parse(bytes: &Bytes, at: usize, tag: SegmentTag, position: Position) -> Option<Self> {
        let mut records = Vec::new();
        let mut at = at;
        let mut chain = position.chain;
        loop {
            let record = LogRecord::parse(bytes, at, tag)?;
            let follows = record.previous == chain;
            if record.batch != position.batch || !follows {
                return None;
            }

            at = record.next_at();
            chain = record.crc;
            if record.kind == Kind::Seal {
                let hard_state = decode_seal(record.payload).ok()?;
                let position = Position { batch: position.batch + 1, chain };
                return Some(Self { records, hard_state, end: at, position });
            }
            records.push(record);
        }
    }
}

fn decode_seal(payload: Bytes) -> Result<HardState, Malformed> {
    let mut reader = Reader::new(payload);
    let hard_state = HardState::decode(&mut reader)?;
    reader.finish()?;
    Ok(hard_state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Entry, EntryId, Index, NodeId, Payload, Term};

    const TAG: SegmentTag = SegmentTag { segment: 3, salt: 7 };
    const POSITION: Position = Position { batch: 9, chain: 0xaabb_ccdd };

    fn hard_state() -> HardState {
        HardState { term: Term(5), vote: Some(NodeId(6)), commit: Index(4) }
    }

    fn batch() -> Vec<u8> {
        let mut batch = Batch::new(TAG, POSITION, 0);
        let payload = Payload::Command(Bytes::from_static(b"set a 1"));
        let entry = Entry { id: EntryId::new(5, 4), payload };
        batch.put(Kind::Entry, |buffer| entry.encode(buffer));
        batch.seal(&hard_state()).0
    }

    /// Stored journals have this format. If it changes, the version in the segment header must
    /// change, too.
    #[test]
    fn golden_bytes_of_a_batch() {
        let bytes = batch();
        assert_eq!(bytes.len(), SECTOR_BYTES);
        let hex = |range: Range<usize>| -> String {
            bytes[range].iter().map(|byte| format!("{byte:02x}")).collect()
        };

        assert_eq!(hex(0..16), "1c0000002345b044ddccbbaa01000000");
        assert_eq!(hex(16..40), "030000000000000009000000000000000000000000000000");
        assert_eq!(hex(40..68), "05000000000000000400000000000000010700000073657420612031");
        assert_eq!(hex(68..84), "21000000279b27e42345b04404000000");
        assert_eq!(
            hex(108..141),
            "050000000000000001060000000000000000000000000000000400000000000000"
        );
        assert!(bytes[141..].iter().all(|&byte| byte == 0));
    }

    #[test]
    fn a_batch_is_read_back() {
        let bytes = Bytes::from(batch());
        let sealed = SealedBatch::parse(&bytes, 0, TAG, POSITION).unwrap();
        assert_eq!(sealed.records.len(), 1);
        assert_eq!(sealed.hard_state, hard_state());
        assert_eq!(sealed.end, SECTOR_BYTES);
        assert_eq!(sealed.position.batch, 10);
    }

    #[test]
    fn any_flipped_bit_invalidates_a_batch() {
        let whole = batch();
        for at in 0..141 {
            for bit in 0..8 {
                let mut bytes = whole.clone();
                bytes[at] ^= 1 << bit;
                let parsed = SealedBatch::parse(&bytes.into(), 0, TAG, POSITION);
                assert!(parsed.is_none(), "bit {bit} of byte {at} is not noticed");
            }
        }
    }

    #[test]
    fn a_batch_of_another_segment_or_position_is_refused() {
        let bytes = Bytes::from(batch());
        let parse = |tag, position| SealedBatch::parse(&bytes, 0, tag, position);
        assert!(parse(SegmentTag { segment: 4, ..TAG }, POSITION).is_none());
        assert!(parse(SegmentTag { salt: 8, ..TAG }, POSITION).is_none());
        assert!(parse(TAG, Position { batch: 8, ..POSITION }).is_none());
        assert!(parse(TAG, Position { chain: 0, ..POSITION }).is_none());
    }

    #[test]
    fn a_record_of_another_log_is_refused() {
        let mut bytes = batch();
        bytes[32] = 1;
        let length = HEADER_BYTES + LittleEndian::read_u32(&bytes[0..4]) as usize;
        let crc = checksum(TAG.salt, &bytes[..length]);
        LittleEndian::write_u32(&mut bytes[4..8], crc);
        assert!(LogRecord::parse(&bytes.into(), 0, TAG).is_none());
    }

    #[test]
    fn a_record_longer_than_the_file_is_refused() {
        let mut bytes = batch();
        LittleEndian::write_u32(&mut bytes[0..4], u32::MAX);
        assert!(LogRecord::parse(&bytes.into(), 0, TAG).is_none());
        assert!(LogRecord::parse(&Bytes::new(), usize::MAX, TAG).is_none());
    }
}
