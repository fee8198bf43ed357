//! Segments: the files that make up the journal.
//!
//! ```text
//!  sector 0   header   written once, before the segment gets its name
//!         1   watermark     ┐ see `watermark`
//!         2   watermark     ┘
//!         3 … batches  see `record`; zeros behind the last one
//!
//!  header                                                          bytes
//!  ┌──────────────┬───────────┬─────────┐
//!  │ "RAFTJRNL"   │ version   │ crc     │                             16
//!  ├──────────────┴───────────┼─────────┴─────────────────┐
//!  │ cluster u128             │ node u128                 │           32
//!  ├────────────┬─────────────┼────────────┬──────────────┤
//!  │ number u64 │ size u64    │ batch u64  │ chain u32, 0 │           32
//!  ├────────────┴─────────────┼────────────┴──────────────┤
//!  │ last: term u64 index u64 │ hard state (33 bytes)     │           49
//!  ├──────────────────────────┴───────────────────────────┤
//!  │ kept: previous and newest, each  present u8, term u64, index u64 │ 34
//!  └──────────────────────────────────────────────────────┘
//!   crc: over the rest of the sector · batch, chain: the position of the first
//!   batch · last: the last entry of the log when the segment was started
//! ```
//!
//! A header repeats the result of all records before the segment. So older segments can be deleted,
//! and only the entries in them are lost, which a snapshot covers.
//!
//! A segment is prepared in advance, under a temporary name and in its full size. So a full disk is
//! noticed while there is still some room, and syncs are faster, because the file doesn't grow. The
//! file reads as zeros. If the file system allows it, space is only reserved for them, and they are
//! not written. The next segment is started in these steps:
//!
//! 1. The watermark of the previous segment is synced.
//! 2. The header is written into the prepared file and synced.
//! 3. The file is renamed, and the directory is synced.
//! 4. The watermark of the previous segment says that it is closed, and is synced.
//! 5. Only now a batch is written to the new segment, and only after that anything in it is
//!    acknowledged.
//!
//! So a file with the name of a segment always has a complete header. If a crash comes before step
//! 3 is durable, the previous segment is the last one, and it is complete.
//!
//! Files are never reused as segments. So everything after the last batch is zeros, and no old
//! records have to be recognized there.

use byteorder::{ByteOrder, LittleEndian};
use bytes::{BufMut, Bytes};

use super::contents::KeptSnapshots;
use super::disk::{Disk, DiskFile};
use super::error::{FileContext, Result, WalError};
use super::record::{Position, SECTOR_BYTES, SegmentTag};
use crate::raft::entry::{decode_id, encode_id};
use crate::raft::{ClusterId, EntryId, HardState, NodeId};
use crate::util::encoding::{Malformed, Reader};

/// The offset at which the first batch starts.
pub const DATA_START: u64 = 3 * SECTOR_BYTES as u64;

const MAGIC: u64 = u64::from_le_bytes(*b"RAFTJRNL");
const VERSION: u32 = 1;

/// The temporary name of the next segment.
pub const SPARE_NAME: &str = "journal-next.tmp";

/// The file name of a segment. The names sort like the numbers.
pub fn name(number: u64) -> String {
    format!("journal-{number:016x}")
}

/// The number in the file name of a segment. `None` if the name is not one of a segment.
pub fn number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("journal-").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

/// The content of a segment's first sector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// The cluster that the log belongs to.
    pub cluster: ClusterId,
    /// The node that the data directory belongs to.
    pub node: NodeId,
    /// The number of the segment. Segments are numbered from 1, without gaps.
    pub number: u64,
    /// The size of the file.
    pub size: u64,
    /// The position of the first batch.
    pub position: Position,
    /// The last entry of the log when the segment was started.
    pub last: EntryId,
    /// The term, vote and commit index when the segment was started.
    pub hard_state: HardState,
    /// The snapshots that were kept when the segment was started.
    pub kept: KeptSnapshots,
}

impl Header {
    /// The segment's number, and the value from which the CRCs of its records start.
    pub fn tag(&self) -> SegmentTag {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.position.chain);
        hasher.update(&self.node.0.to_le_bytes());
        hasher.update(&self.number.to_le_bytes());
        SegmentTag { segment: self.number, salt: hasher.finalize() }
    }

    /// Encodes the header as one sector.
    pub fn encode(&self) -> Vec<u8> {
        let mut sector = Vec::with_capacity(SECTOR_BYTES);
        sector.put_u64_le(MAGIC);
        sector.put_u32_le(VERSION);
        sector.put_u32_le(0);

        sector.put_u128_le(self.cluster.0);
        sector.put_u128_le(self.node.0);
        sector.put_u64_le(self.number);
        sector.put_u64_le(self.size);
        sector.put_u64_le(self.position.batch);
        sector.put_u32_le(self.position.chain);
        sector.put_u32_le(0);
        encode_id(self.last, &mut sector);
        self.hard_state.encode(&mut sector);
        self.kept.encode(&mut sector);
        sector.resize(SECTOR_BYTES, 0);

        let crc = checksum(&sector);
        LittleEndian::write_u32(&mut sector[12..16], crc);
        sector
    }

    /// Reads the header of an open segment. Errors call the file `path`.
    pub fn read(file: &impl DiskFile, path: impl Fn() -> String) -> Result<Self> {
        let size = file.size().at("get the size", &path)?;
        let mut sector = vec![0; size.min(SECTOR_BYTES as u64) as usize];
        file.read_at(0, &mut sector).read_back(0, &path)?;
        Self::decode(sector.into()).map_err(|error| WalError::damaged(path(), 0, error))
    }

    /// Decodes what [`Header::encode`] has written.
    pub fn decode(sector: Bytes) -> Result<Self, Malformed> {
        if sector.len() != SECTOR_BYTES {
            return Err(Malformed("the header ends early"));
        }

        let crc = checksum(&sector);
        let mut reader = Reader::new(sector);
        if reader.u64()? != MAGIC {
            return Err(Malformed("this is not the header of a log segment"));
        }
        let version = reader.u32()?;
        if reader.u32()? != crc {
            return Err(Malformed("the header's checksum is wrong"));
        }
        if version != VERSION {
            return Err(Malformed("the write-ahead log has an unknown version"));
        }

        let cluster = ClusterId(reader.u128()?);
        let node = NodeId(reader.u128()?);
        let number = reader.u64()?;
        let size = reader.u64()?;
        let position = Position { batch: reader.u64()?, chain: reader.u32()? };
        let _padding = reader.u32()?;
        let last = decode_id(&mut reader)?;
        let hard_state = HardState::decode(&mut reader)?;
        let kept = KeptSnapshots::decode(&mut reader)?;
        Ok(Self { cluster, node, number, size, position, last, hard_state, kept })
    }
}

fn checksum(sector: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&sector[..12]);
    hasher.update(&sector[16..]);
    hasher.finalize()
}

/// A segment of the journal.
pub struct Segment<F> {
    /// The open file, if this is the last segment. The others are opened only to read them, because
    /// there can be many, and the number of open files is limited.
    pub file: Option<F>,
    /// The header, as it is on the disk.
    pub header: Header,
}

/// A file of zeros that will become the next segment.
pub struct Spare<F> {
    file: F,
    /// The size that is prepared.
    pub size: u64,
    /// The offset up to which zeros were written. Behind it, space is only reserved.
    pub written: u64,
}

impl<F: DiskFile> Spare<F> {
    /// The size of one part. A batch waits for at most one part that is being prepared in advance.
    const PIECE_BYTES: usize = 1 << 20;

    /// Creates an empty file.
    pub fn create<D: Disk<File = F>>(disk: &D) -> Result<Self> {
        let file = disk.create(SPARE_NAME).growing("create", || disk.path(SPARE_NAME))?;
        Ok(Self { file, size: 0, written: 0 })
    }

    /// Lengthens the file by one part, up to `size`.
    pub fn grown<D: Disk>(mut self, disk: &D, size: u64) -> Result<Self> {
        let bytes = size.saturating_sub(self.size).min(Self::PIECE_BYTES as u64);
        let path = || disk.path(SPARE_NAME);
        let is_reserved = self.file.reserve(self.size, bytes).growing("lengthen", path)?;
        if !is_reserved {
            self.file.write_at(self.size, &vec![0; bytes as usize]).growing("write", path)?;
            self.file.sync_data().synced_growing(path)?;
            self.written = self.size + bytes;
        }
        self.size += bytes;
        Ok(self)
    }

    /// Writes the header and gives the file its name: steps 2 and 3 of the module.
    pub fn begin<D: Disk<File = F>>(self, disk: &D, header: Header) -> Result<Segment<F>> {
        debug_assert_eq!(header.size, self.size, "the file has its full size");
        let name = name(header.number);
        self.file.write_at(0, &header.encode()).at("write", || disk.path(SPARE_NAME))?;
        self.file.sync_data().synced(|| disk.path(SPARE_NAME))?;

        disk.rename(SPARE_NAME, &name).at("rename", || disk.path(&name))?;
        disk.sync_dir().synced(|| disk.path(""))?;
        Ok(Segment { file: Some(self.file), header })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Index, Term};

    fn header() -> Header {
        Header {
            cluster: ClusterId(0x11),
            node: NodeId(0x22),
            number: 3,
            size: 65536,
            position: Position { batch: 9, chain: 0xaabb_ccdd },
            last: EntryId::new(4, 100),
            hard_state: HardState { term: Term(5), vote: Some(NodeId(6)), commit: Index(99) },
            kept: KeptSnapshots { previous: None, newest: Some(EntryId::new(2, 50)) },
        }
    }

    /// Stored journals have this format. If it changes, the version must change, too.
    #[test]
    fn golden_bytes_of_a_header() {
        let sector = header().encode();
        let hex = |range: std::ops::Range<usize>| -> String {
            sector[range].iter().map(|byte| format!("{byte:02x}")).collect()
        };

        assert_eq!(&sector[..8], b"RAFTJRNL");
        assert_eq!(hex(8..16), "0100000063a95eec");
        assert_eq!(hex(16..32), "11000000000000000000000000000000");
        assert_eq!(hex(32..48), "22000000000000000000000000000000");
        assert_eq!(hex(48..64), "03000000000000000000010000000000");
        assert_eq!(hex(64..80), "0900000000000000ddccbbaa00000000");
        assert_eq!(hex(80..96), "04000000000000006400000000000000");
        assert_eq!(hex(96..105), "050000000000000001");
        assert_eq!(hex(105..129), "060000000000000000000000000000006300000000000000");
        assert_eq!(hex(129..146), "0000000000000000000000000000000000");
        assert_eq!(hex(146..163), "0102000000000000003200000000000000");
        assert!(sector[163..].iter().all(|&byte| byte == 0));
        assert_eq!(Header::decode(sector.into()), Ok(header()));
    }

    #[test]
    fn any_flipped_bit_invalidates_a_header() {
        let whole = header().encode();
        for at in 0..SECTOR_BYTES {
            let mut sector = whole.clone();
            sector[at] ^= 1 << (at % 8);
            assert!(Header::decode(sector.into()).is_err(), "byte {at} is not noticed");
        }
    }

    /// A record of another segment, hidden in a client's value, must not be taken for one of this
    /// segment.
    #[test]
    fn no_two_segments_share_a_salt() {
        let salt = |header: Header| header.tag().salt;
        let own = salt(header());
        assert_ne!(own, salt(Header { node: NodeId(0x23), ..header() }));
        assert_ne!(own, salt(Header { number: 4, ..header() }));
        let position = Position { batch: 9, chain: 0xaabb_ccde };
        assert_ne!(own, salt(Header { position, ..header() }));
    }

    #[test]
    fn file_names_contain_the_number() {
        assert_eq!(name(0x1a), "journal-000000000000001a");
        assert_eq!(number(&name(26)), Some(26));
        assert_eq!(number(SPARE_NAME), None);
        assert_eq!(number("journal-1"), None);
    }
}
