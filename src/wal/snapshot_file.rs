//! Snapshot files: the format, and how they are written, read and received.
//!
//! A snapshot holds the key-value state at one index, as blocks that the state machine encodes.
//!
//! ```text
//!  ┌──────────────┬─────────┬─────────┬────────────┐
//!  │ "RAFTSNAP"   │ version │ crc     │ length u32 │  header; crc: over all
//!  ├──────────────┴─────────┴─────────┴────────────┤  its other bytes; length:
//!  │ cluster u128 │ snapshot meta │ state (u32, …) │  the size of this line
//!  ├────────────┬───────────┬──────────────────────┤
//!  │ length u32 │ crc u32   │ bytes                │  block, length > 0
//!  ├────────────┼───────────┼───────────┬──────────┤
//!  │ 0 u32      │ crc u32   │ count u64 │ size u64 │  footer, then the end
//!  └────────────┴───────────┴───────────┴──────────┘
//! ```
//!
//! Each CRC starts from the previous one, so no block can be left out or swapped. The footer holds
//! the number of blocks, and the number of bytes before the footer. `state` is what the state
//! machine needs before the blocks. This module doesn't interpret it.
//!
//! From format 3 on, the highest bit of a block's length says that its bytes are a Zstandard frame
//! with the size of its content. The CRC covers the bytes as they are stored.
//!
//! A file is written under a temporary name, and synced every MiB, so that no sync takes long. When
//! it is complete, it is renamed. A crash leaves:
//!
//! 1. *Before the last sync:* a temporary file, which the next start deletes.
//! 2. *Between the sync and the rename:* the same.
//! 3. *Before the directory is synced:* the complete file, under one of its two names. The journal
//!    doesn't list it yet, so the next start deletes it.
//! 4. *Later:* the complete file. Now the journal may list it, and only then other nodes may rely
//!    on it.
//!
//! A node's own snapshot gets its name only when the journal is durable up to its last entry.
//! Without this, the snapshot could hold entries after a crash that the node's log lacks, and
//! perhaps those of the other nodes, too.

use std::io;
use std::ops::Range;

use byteorder::{ByteOrder, LittleEndian};
use bytes::{BufMut, Bytes};
use zstd::bulk::Compressor;

use super::disk::{Disk, DiskFile};
use super::error::{FileContext, Result, WalError};
use super::stream::UNKNOWN_SIZE;
use super::temporary_file::TemporaryFile;
use crate::raft::{ClusterId, EntryId, Index, SnapshotMeta};
use crate::util::encoding::{Malformed, Reader, put_bytes};
use crate::util::format::{Format, Stored};

const MAGIC: u64 = u64::from_le_bytes(*b"RAFTSNAP");
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 20;
const MAGIC_FIELD: Range<usize> = 0..8;
const VERSION_FIELD: Range<usize> = 8..12;
const CRC_FIELD: Range<usize> = 12..16;
const LENGTH_FIELD: Range<usize> = 16..20;
const BLOCK_HEADER_BYTES: usize = 8;
const FOOTER_BYTES: usize = BLOCK_HEADER_BYTES + 16;
const COMPRESSED_FLAG: u32 = 1 << 31;

/// A smaller block stays as it is. Only a small snapshot has many of them.
const COMPRESSED_FROM_BYTES: usize = 16 << 10;

/// The largest size of a block. Real ones are much smaller. The limit keeps a damaged length from
/// making a reader allocate too much memory.
pub const BLOCK_LIMIT_BYTES: usize = 64 << 20;

/// The largest size of the header: 256 MiB of sessions, and ample room for users and members.
const HEADER_LIMIT_BYTES: usize = 272 << 20;

/// The file name of a snapshot.
pub fn name(last: EntryId) -> String {
    format!("snapshot-{:016x}-{:016x}", last.index.0, last.term.0)
}

/// Whether a file is a snapshot that is still being written or received.
pub(super) fn is_temporary(name: &str) -> bool {
    name.starts_with("snapshot-") && name.ends_with(".tmp")
}

/// The last entry of a snapshot, taken from its file name. `None` for any other file.
pub fn id(name: &str) -> Option<EntryId> {
    let (index, term) = name.strip_prefix("snapshot-")?.split_once('-')?;
    if index.len() != 16 || term.len() != 16 {
        return None;
    }
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    Some(EntryId::new(number(term)?, number(index)?))
}

fn temporary_name(kind: &str, last: EntryId) -> String {
    format!("{}-{kind}.tmp", name(last))
}

/// The CRC of `parts`, which starts from the CRC `chain`.
fn chained_crc(chain: u32, parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(chain);
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}

/// Writes a snapshot file, block by block.
pub struct SnapshotWriter<D: Disk> {
    file: TemporaryFile<D>,
    last: EntryId,
    chain: u32,
    count: u64,
    compressor: Option<Compressor<'static>>,
}

impl<D: Disk> SnapshotWriter<D> {
    /// Creates the file. [`SnapshotReader::state`] returns `state` again.
    pub fn create(disk: &D, cluster: ClusterId, meta: &SnapshotMeta, state: &[u8]) -> Result<Self> {
        Self::create_as(disk, temporary_name("own", meta.last), cluster, meta, state)
    }

    /// Creates the file like [`Self::create`], under this temporary name.
    pub fn create_as(
        disk: &D,
        temporary: String,
        cluster: ClusterId,
        meta: &SnapshotMeta,
        state: &[u8],
    ) -> Result<Self> {
        let mut body = Vec::new();
        body.put_u128_le(cluster.0);
        meta.encode(&mut body);
        put_bytes(&mut body, state);

        let mut header = vec![0; HEADER_BYTES];
        LittleEndian::write_u64(&mut header[MAGIC_FIELD], MAGIC);
        LittleEndian::write_u32(&mut header[VERSION_FIELD], VERSION);
        LittleEndian::write_u32(&mut header[LENGTH_FIELD], body.len() as u32);
        let chain = chained_crc(0, &[&header[..CRC_FIELD.start], &header[CRC_FIELD.end..], &body]);
        LittleEndian::write_u32(&mut header[CRC_FIELD], chain);
        header.extend_from_slice(&body);

        let file = TemporaryFile::create(disk, temporary)?;
        let mut writer = Self { file, last: meta.last, chain, count: 0, compressor: None };
        match writer.file.append(&header) {
            Ok(()) => Ok(writer),
            // If the disk is full, free what was written.
            Err(error) => {
                writer.abandon();
                Err(error)
            }
        }
    }

    /// Compresses the blocks, if all versions that read this format can decompress them.
    pub fn in_format(self, format: Format) -> Self {
        let may_compress = format.has(Stored::CompressedSnapshots);
        Self { compressor: Compressor::new(1).ok().filter(|_| may_compress), ..self }
    }

    /// Adds a block.
    ///
    /// Panics if the block is empty or larger than [`BLOCK_LIMIT_BYTES`].
    pub fn write_block(&mut self, block: &[u8]) -> Result<()> {
        assert!(
            !block.is_empty() && block.len() <= BLOCK_LIMIT_BYTES,
            "a block has 1 to BLOCK_LIMIT_BYTES bytes"
        );

        let compressor = self.compressor.as_mut().filter(|_| block.len() >= COMPRESSED_FROM_BYTES);
        let compressed = compressor.and_then(|compressor| compressor.compress(block).ok());
        let (flag, block) = match &compressed {
            Some(compressed) if compressed.len() < block.len() => {
                (COMPRESSED_FLAG, &compressed[..])
            }
            _ => (0, block),
        };

        let header = self.block_header(block.len() as u32 | flag, block);
        self.file.append(&header)?;
        self.file.append(block)?;
        self.count += 1;
        Ok(())
    }

    fn block_header(&mut self, length: u32, bytes: &[u8]) -> [u8; BLOCK_HEADER_BYTES] {
        let mut header = [0; BLOCK_HEADER_BYTES];
        LittleEndian::write_u32(&mut header[0..4], length);
        self.chain = chained_crc(self.chain, &[&header[0..4], bytes]);
        LittleEndian::write_u32(&mut header[4..8], self.chain);
        header
    }

    /// The last entry that the snapshot covers.
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// The number of bytes written so far.
    pub fn size_bytes(&self) -> u64 {
        self.file.size
    }

    /// Completes the file and gives it its name, durably. `durable` is the index up to which the
    /// journal is durable. If the snapshot is ahead of it, this fails, and can be repeated later.
    pub fn finish(&mut self, durable: Index) -> Result<EntryId> {
        if durable < self.last.index {
            return Err(WalError::SnapshotTooEarly { last: self.last, durable });
        }
        self.finish_as(&name(self.last))?;
        Ok(self.last)
    }

    /// Completes a file that no journal will list, and gives it this name, durably.
    pub fn finish_as(&mut self, name: &str) -> Result<()> {
        let mut footer = [0; 16];
        LittleEndian::write_u64(&mut footer[0..8], self.count);
        LittleEndian::write_u64(&mut footer[8..16], self.file.size);
        let header = self.block_header(0, &footer);
        self.file.append(&header)?;
        self.file.append(&footer)?;
        self.file.finish(name)
    }

    /// Deletes the unfinished file.
    pub fn abandon(self) {
        self.file.abandon();
    }
}

/// A block as it is in the file.
struct StoredBlock {
    bytes: Vec<u8>,
    is_compressed: bool,
}

/// Reads a snapshot file. Every block is checked before it is returned.
pub struct SnapshotReader<F> {
    file: F,
    path: String,
    cluster: ClusterId,
    meta: SnapshotMeta,
    state: Bytes,
    size: u64,
    at: u64,
    chain: u32,
    count: u64,
    /// Whether the footer was read, and is right.
    complete: bool,
}

impl<F: DiskFile> SnapshotReader<F> {
    /// Opens a snapshot and checks its header.
    pub fn open<D: Disk<File = F>>(disk: &D, cluster: ClusterId, last: EntryId) -> Result<Self> {
        let found = Self::find(disk, cluster, last)?;
        found.ok_or_else(|| missing(disk, &name(last)))
    }

    /// Opens a snapshot like [`Self::open`]. Returns `None` if the file doesn't exist, because
    /// compaction may have deleted it.
    pub fn find<D: Disk<File = F>>(
        disk: &D,
        cluster: ClusterId,
        last: EntryId,
    ) -> Result<Option<Self>> {
        let Some(reader) = Self::open_named(disk, cluster, &name(last))? else { return Ok(None) };
        if reader.meta.last != last {
            return Err(reader.damaged("the file is another snapshot than its name says"));
        }
        Ok(Some(reader))
    }

    fn open_named<D: Disk<File = F>>(
        disk: &D,
        cluster: ClusterId,
        name: &str,
    ) -> Result<Option<Self>> {
        let path = disk.path(name);
        let Some(file) = disk.open(name).if_exists(|| path.clone())? else { return Ok(None) };
        let reader = Self::of_file(file, path)?;
        if reader.cluster != cluster {
            let what = format!("belongs to cluster {}", reader.cluster);
            return Err(WalError::Foreign { file: reader.path, what });
        }
        Ok(Some(reader))
    }

    /// Checks the header of a snapshot of any cluster. Errors call the file `path`.
    pub fn of_file(file: F, path: String) -> Result<Self> {
        let damaged = |what: &str| WalError::damaged(path.clone(), 0, what);
        let size = file.size().at("get the size", || path.clone())?;

        let mut header = [0; HEADER_BYTES];
        if size < HEADER_BYTES as u64 {
            return Err(damaged("the header ends early"));
        }
        file.read_at(0, &mut header).read_back(0, || path.clone())?;
        if LittleEndian::read_u64(&header[MAGIC_FIELD]) != MAGIC {
            return Err(damaged("it doesn't begin like a snapshot"));
        }

        let length = LittleEndian::read_u32(&header[LENGTH_FIELD]) as usize;
        let end = HEADER_BYTES as u64 + length as u64;
        if length > HEADER_LIMIT_BYTES || end > size {
            return Err(damaged("the header ends early"));
        }
        let mut body = vec![0; length];
        let at = HEADER_BYTES as u64;
        file.read_at(at, &mut body).read_back(at, || path.clone())?;

        let chain = chained_crc(0, &[&header[..CRC_FIELD.start], &header[CRC_FIELD.end..], &body]);
        if LittleEndian::read_u32(&header[CRC_FIELD]) != chain {
            return Err(damaged("the header's checksum is wrong"));
        }
        if LittleEndian::read_u32(&header[VERSION_FIELD]) != VERSION {
            return Err(damaged("the snapshot has an unknown version"));
        }

        let (cluster, meta, state) = decode_body(body.into()).map_err(|error| damaged(error.0))?;
        Ok(Self {
            file,
            path,
            cluster,
            meta,
            state,
            size,
            at: end,
            chain,
            count: 0,
            complete: false,
        })
    }

    /// The cluster whose state the snapshot holds.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The number of bytes that were read so far.
    pub fn read_bytes(&self) -> u64 {
        self.at
    }

    /// The last entry of the snapshot, and the members of the cluster at that point.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// What the state machine needs before the blocks.
    pub fn state(&self) -> &Bytes {
        &self.state
    }

    /// The size of the file.
    pub fn size_bytes(&self) -> u64 {
        self.size
    }

    /// Reads the next block. `None` after the last one, if the footer is right.
    pub fn next_block(&mut self) -> Result<Option<Bytes>> {
        let Some(block) = self.next_stored_block()? else { return Ok(None) };
        if !block.is_compressed {
            return Ok(Some(block.bytes.into()));
        }

        let bytes = decompress(&block.bytes);
        Ok(Some(bytes.ok_or_else(|| self.damaged("a block can't be decompressed"))?.into()))
    }

    /// Checks the checksum of the next block. Returns false after the last one, if the footer is right.
    pub fn check_next_block(&mut self) -> Result<bool> {
        Ok(self.next_stored_block()?.is_some())
    }

    fn next_stored_block(&mut self) -> Result<Option<StoredBlock>> {
        if self.complete {
            return Ok(None);
        }

        let block_at = self.at;
        let header = self.take(BLOCK_HEADER_BYTES)?;
        let length_and_flag = LittleEndian::read_u32(&header[0..4]);
        let length = (length_and_flag & !COMPRESSED_FLAG) as usize;
        let bytes =
            self.take(if length == 0 { FOOTER_BYTES - BLOCK_HEADER_BYTES } else { length })?;
        self.chain = chained_crc(self.chain, &[&header[0..4], &bytes]);
        if self.chain != LittleEndian::read_u32(&header[4..8]) {
            return Err(self.damaged("a block's checksum is wrong"));
        }

        let is_footer = length_and_flag == 0;
        if is_footer {
            self.complete = LittleEndian::read_u64(&bytes[0..8]) == self.count
                && LittleEndian::read_u64(&bytes[8..16]) == block_at
                && self.is_at_end();
            if !self.complete {
                return Err(self.damaged("the footer is wrong"));
            }
            return Ok(None);
        }

        self.count += 1;
        Ok(Some(StoredBlock { bytes, is_compressed: length_and_flag & COMPRESSED_FLAG != 0 }))
    }

    fn is_at_end(&self) -> bool {
        let has_ended = |error: io::Error| error.kind() == io::ErrorKind::UnexpectedEof;
        match self.size {
            UNKNOWN_SIZE => self.file.read_at(self.at, &mut [0]).is_err_and(has_ended),
            size => self.at == size,
        }
    }

    /// Reads the next `length` bytes. The length is checked before memory is allocated.
    fn take(&mut self, length: usize) -> Result<Vec<u8>> {
        if length > BLOCK_LIMIT_BYTES {
            return Err(self.damaged("a block's length is wrong"));
        }
        if self.size - self.at < length as u64 {
            return Err(self.damaged("the file ends early"));
        }

        let mut bytes = vec![0; length];
        self.file.read_at(self.at, &mut bytes).read_back(self.at, || self.path.clone())?;
        self.at += length as u64;
        Ok(bytes)
    }

    /// Reads bytes of the file as they are, to send them to a peer, which will check them. Returns
    /// nothing at the end of the file.
    pub fn chunk(&self, offset: u64, max_bytes: usize) -> Result<Bytes> {
        let offset = offset.min(self.size);
        let length = (self.size - offset).min(max_bytes as u64);
        let mut bytes = vec![0; length as usize];
        self.file.read_at(offset, &mut bytes).at("read", || self.path.clone())?;
        Ok(bytes.into())
    }

    /// Creates the error that this file is damaged, at the place up to which it was read.
    pub fn damaged(&self, what: impl ToString) -> WalError {
        self.damaged_at(self.at, what)
    }

    /// The offset up to which the file has been read.
    pub(crate) fn offset(&self) -> u64 {
        self.at
    }

    /// Like [`Self::damaged`], for what was read up to an earlier offset.
    pub(crate) fn damaged_at(&self, offset: u64, what: impl ToString) -> WalError {
        WalError::damaged(self.path.clone(), offset, what)
    }

    /// Restores the state, and also checks the blocks that `restore` did not read.
    fn read<S>(
        mut self,
        restore: impl FnOnce(&mut Self) -> Result<S>,
    ) -> Result<(SnapshotMeta, S)> {
        let state = restore(&mut self)?;
        while self.next_block()?.is_some() {}
        Ok((self.meta, state))
    }
}

/// Decompresses a block. Its size is checked before memory is allocated.
fn decompress(frame: &[u8]) -> Option<Vec<u8>> {
    let size = zstd::zstd_safe::get_frame_content_size(frame).ok()?;
    let size = size.filter(|size| (1..=BLOCK_LIMIT_BYTES as u64).contains(size))?;
    zstd::bulk::decompress(frame, size as usize).ok()
}

fn missing<D: Disk>(disk: &D, name: &str) -> WalError {
    WalError::damaged(disk.path(name), 0, "this snapshot is missing")
}

fn decode_body(body: Bytes) -> Result<(ClusterId, SnapshotMeta, Bytes), Malformed> {
    let mut reader = Reader::new(body);
    let cluster = ClusterId(reader.u128()?);
    let meta = SnapshotMeta::decode(&mut reader)?;
    let state = reader.bytes()?;
    reader.finish()?;
    Ok((cluster, meta, state))
}

/// Reads a whole snapshot and checks every byte. Returns what `restore` builds from its blocks.
pub fn read<D: Disk, S>(
    disk: &D,
    cluster: ClusterId,
    last: EntryId,
    restore: impl FnOnce(&mut SnapshotReader<D::File>) -> Result<S>,
) -> Result<(SnapshotMeta, S)> {
    SnapshotReader::open(disk, cluster, last)?.read(restore)
}

/// Receives a snapshot from a peer, in chunks. Nothing is trusted before it is checked.
pub struct SnapshotReceiver<D: Disk> {
    file: TemporaryFile<D>,
    cluster: ClusterId,
    last: EntryId,
    limit_bytes: u64,
}

impl<D: Disk> SnapshotReceiver<D> {
    /// Starts to receive the snapshot that ends with `last`. More than `limit_bytes` are refused.
    pub fn create(disk: &D, cluster: ClusterId, last: EntryId, limit_bytes: u64) -> Result<Self> {
        let file = TemporaryFile::create(disk, temporary_name("peer", last))?;
        Ok(Self { file, cluster, last, limit_bytes })
    }

    /// The number of bytes received so far. After a lost connection, the sender continues there.
    pub fn received_bytes(&self) -> u64 {
        self.file.size
    }

    /// Stores the bytes at `offset`, and returns the new [`Self::received_bytes`]. After a lost
    /// connection, chunks may come twice or too early. It stores only bytes that continue the file.
    pub fn chunk(&mut self, offset: u64, bytes: &[u8]) -> Result<u64> {
        let received = self.file.size;
        let end = offset.saturating_add(bytes.len() as u64);
        if offset <= received && received < end && end <= self.limit_bytes {
            self.file.append(&bytes[(received - offset) as usize..])?;
        }
        Ok(self.file.size)
    }

    /// Checks the complete file, lets `restore` build the state, and gives the file its name,
    /// durably. If this fails, the file is deleted, and can be sent again.
    pub fn finish<S>(
        self,
        restore: impl FnOnce(&mut SnapshotReader<D::File>) -> Result<S>,
    ) -> Result<(SnapshotMeta, S)> {
        self.finish_if(restore, |_| true)
    }

    /// Does what [`Self::finish`] does, but deletes the file if its state isn't wanted.
    pub(crate) fn finish_if<S>(
        mut self,
        restore: impl FnOnce(&mut SnapshotReader<D::File>) -> Result<S>,
        is_wanted: impl FnOnce(&S) -> bool,
    ) -> Result<(SnapshotMeta, S)> {
        let checked = self.check(restore);
        if !checked.as_ref().is_ok_and(|(_, state)| is_wanted(state)) {
            self.file.abandon();
            return checked;
        }

        if let Err(error) = self.file.finish(&name(self.last)) {
            self.file.abandon();
            return Err(error);
        }
        checked
    }

    fn check<S>(
        &self,
        restore: impl FnOnce(&mut SnapshotReader<D::File>) -> Result<S>,
    ) -> Result<(SnapshotMeta, S)> {
        let TemporaryFile { disk, temporary, .. } = &self.file;
        let reader = SnapshotReader::open_named(disk, self.cluster, temporary)?
            .ok_or_else(|| missing(disk, temporary))?;
        if reader.meta.last != self.last {
            return Err(reader.damaged("this is another snapshot than the announced one"));
        }
        reader.read(restore)
    }

    /// Deletes what was received.
    pub fn abandon(self) {
        self.file.abandon();
    }
}
