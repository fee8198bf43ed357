//! The write-ahead log. A recovery that finds damage has to leave the disk unchanged. One that
//! succeeds has to return consecutive entries, and the same ones after another restart. Entries and
//! their proposals have to survive a round trip.
//!
//! Each part of an input for a recovery is a tag and a payload. They are laid out as `segment.rs`,
//! `record.rs` and `mark.rs` in `src/wal` describe it.

use bytes::{BufMut, Bytes};
use raftcache::fsm::{Action, Proposal};
use raftcache::raft::entry::encode_id;
use raftcache::raft::{
    ClusterId, Entry, EntryId, HardState, Index, NodeId, Payload, Recovered, SnapshotMeta, Term,
};
use raftcache::request::Request;
use raftcache::util::encoding::Reader;
use raftcache::util::format::{Format, Secret};
use raftcache::wal::{Config, KeptSnapshots, SECTOR_BYTES, SnapshotWriter, Wal, WalError};

use crate::disk::MemoryDisk;
use crate::input::{crc, encoded, join, split, tagged};
use crate::node::NOW_MS;
use crate::samples;

/// This tag begins a segment. Its payload is the header from the last entry on.
const SEGMENT: u8 = 0;
/// These tags are the kinds of records.
const ENTRY: u8 = 1;
const KEPT: u8 = 2;
const RESTART: u8 = 3;
const SEAL: u8 = 4;
/// This tag writes a mark. Its payload has the bits in which that differs from the true mark.
const MARK: u8 = 5;
/// This tag appends its payload without a checksum, like an interrupted write.
const GARBAGE: u8 = 6;

/// Each part can take several sectors.
const MAX_PARTS: usize = 32;

const NODE: NodeId = NodeId(1);
const CLUSTER: ClusterId = ClusterId(9);
/// The last entry of the snapshot that every disk has.
const SNAPSHOT: EntryId = EntryId { term: Term(1), index: Index(2) };

pub fn check_recovery(input: &[u8]) {
    let disk = disk_of(input);
    let before = disk.contents();
    let recovered = match recover(&disk) {
        Ok(recovered) => recovered,
        Err(error) => {
            assert!(disk.contents() == before, "a refused start has changed the disk: {error}");
            return;
        }
    };

    let mut index = recovered.snapshot.as_ref().map_or(Index(0), |meta| meta.last.index);
    for entry in &recovered.entries {
        index = index.next();
        assert_eq!(entry.id.index, index, "the log has a gap");
    }

    let again = recover(&disk).expect("a recovered log can be opened again");
    assert_eq!(again, recovered, "a restart changes the log");
}

fn recover(disk: &MemoryDisk) -> Result<Recovered, WalError> {
    let config = Config {
        segment_bytes: 64 << 10,
        reserve_bytes: 8 << 10,
        zeros_bytes: SECTOR_BYTES,
        ..Config::new(NODE, CLUSTER)
    };
    Wal::open(disk.clone(), config).map(|(_, recovered)| recovered)
}

fn disk_of(input: &[u8]) -> MemoryDisk {
    let disk = MemoryDisk::default();
    let meta = SnapshotMeta { last: SNAPSHOT, membership: samples::membership() };
    let writer = SnapshotWriter::create(&disk, CLUSTER, &meta, b"state");
    writer.and_then(|mut writer| writer.finish(SNAPSHOT.index)).expect("the disk never fails");

    let mut writer = LogWriter { disk, batch: 1, ..LogWriter::default() };
    for part in split(input).into_iter().take(MAX_PARTS) {
        let Some((&tag, payload)) = part.split_first() else { continue };
        match tag {
            SEGMENT => writer.begin_segment(payload),
            _ if writer.bytes.is_empty() => {}
            MARK => writer.put_mark(payload),
            GARBAGE => writer.bytes.put_slice(payload),
            kind => writer.put_record(kind, payload),
        }
    }
    writer.finish_segment();
    writer.disk
}

/// Writes segments with any content and the right checksums.
#[derive(Default)]
struct LogWriter {
    disk: MemoryDisk,
    /// The current segment. It is empty before the first one.
    bytes: Vec<u8>,
    segment: u64,
    salt: u32,
    batch: u64,
    /// The CRC of the last record.
    chain: u32,
    written_marks: usize,
}

impl LogWriter {
    fn begin_segment(&mut self, state: &[u8]) {
        self.finish_segment();
        self.segment += 1;
        self.salt = crc(self.chain, &[&NODE.0.to_le_bytes(), &self.segment.to_le_bytes()]);

        // The CRC and the size stay 0 until the segment is finished.
        self.bytes.put_slice(b"RAFTJRNL\x01\0\0\0");
        self.bytes.put_u32_le(0);
        self.bytes.put_u128_le(CLUSTER.0);
        self.bytes.put_u128_le(NODE.0);
        self.bytes.put_u64_le(self.segment);
        self.bytes.put_u64_le(0);
        self.bytes.put_u64_le(self.batch);
        self.bytes.put_u64_le(u64::from(self.chain));
        self.bytes.put_slice(state);
        self.bytes.resize(3 * SECTOR_BYTES, 0);
    }

    fn finish_segment(&mut self) {
        if self.bytes.is_empty() {
            return;
        }
        self.fill_sector();

        let mut bytes = std::mem::take(&mut self.bytes);
        let size = bytes.len() as u64;
        bytes[56..64].copy_from_slice(&size.to_le_bytes());
        let checksum = crc(0, &[&bytes[..12], &bytes[16..SECTOR_BYTES]]);
        bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
        self.disk.put(&format!("journal-{:016x}", self.segment), bytes);
    }

    fn put_record(&mut self, kind: u8, payload: &[u8]) {
        let length = (payload.len() as u32).to_le_bytes();
        let mut rest: Vec<u8> = Vec::new();
        rest.put_u32_le(self.chain);
        rest.put_u32_le(u32::from(kind));
        rest.put_u64_le(self.segment);
        rest.put_u64_le(self.batch);
        rest.put_u64_le(0);
        rest.put_slice(payload);

        self.chain = crc(self.salt, &[&length, &rest]);
        self.bytes.put_slice(&length);
        self.bytes.put_u32_le(self.chain);
        self.bytes.put_slice(&rest);

        if kind == SEAL {
            self.fill_sector();
            self.batch += 1;
        }
    }

    fn put_mark(&mut self, flipped_bits: &[u8]) {
        let mut fields: Vec<u8> = Vec::new();
        fields.put_u64_le(self.segment);
        fields.put_u64_le(self.batch - 1);
        fields.put_u64_le(self.bytes.len() as u64);
        fields.put_u64_le(u64::from(self.chain));
        for (byte, bits) in fields.iter_mut().zip(flipped_bits) {
            *byte ^= bits;
        }

        let mut sector = &mut self.bytes[(1 + self.written_marks % 2) * SECTOR_BYTES..];
        sector.put_slice(b"RMRK");
        sector.put_u32_le(crc(0, &[&fields]));
        sector.put_slice(&fields);
        self.written_marks += 1;
    }

    fn fill_sector(&mut self) {
        self.bytes.resize(self.bytes.len().next_multiple_of(SECTOR_BYTES), 0);
    }
}

pub fn recovery_seeds() -> Vec<Vec<u8>> {
    let hard_state = HardState { term: Term(1), vote: Some(NODE), commit: Index(2) };
    let seal = tagged(SEAL, &encoded(|buffer| hard_state.encode(buffer)));
    let header = |last: EntryId, hard_state: HardState| {
        let mut part = vec![SEGMENT];
        encode_id(last, &mut part);
        hard_state.encode(&mut part);
        KeptSnapshots::default().encode(&mut part);
        part
    };

    let mut start = vec![header(EntryId::ZERO, HardState::default())];
    start.extend(entries().iter().map(|entry| tagged(ENTRY, entry)));
    start.extend([seal.clone(), tagged(MARK, &[0; 32])]);

    let endings = [
        tagged(GARBAGE, b"an interrupted write"),
        tagged(ENTRY, &entries()[2]),
        tagged(KEPT, &encoded(|buffer| KeptSnapshots::only(SNAPSHOT).encode(buffer))),
        tagged(RESTART, &encoded(|buffer| encode_id(SNAPSHOT, buffer))),
        header(EntryId::new(1, 4), hard_state),
    ];

    let intact = join(&start);
    let recovered = recover(&disk_of(&intact)).expect("the fuzzer's layout is up to date");
    assert_eq!(recovered.entries.len(), entries().len(), "the fuzzer's layout is outdated");
    endings.into_iter().map(|ending| join(&[intact.clone(), ending, seal.clone()])).collect()
}

/// Returns an encoded entry of each kind, from index 1 on.
fn entries() -> Vec<Vec<u8>> {
    let payloads = [
        Payload::Membership(samples::membership()),
        Payload::Format { format: Format::NEWEST, secret: Some(Secret(7)) },
        Payload::Noop,
        Payload::Command(Bytes::from("a proposal")),
    ];
    let mut entries = Vec::new();
    for (payload, index) in payloads.into_iter().zip(1..) {
        let entry = Entry { id: EntryId::new(1, index), payload };
        entries.push(encoded(|buffer| entry.encode(buffer)));
    }
    entries
}

/// Reads the input both as an entry and as the proposal inside one.
pub fn check_entry(input: &[u8]) {
    let bytes = Bytes::copy_from_slice(input);
    if let Ok(entry) = Entry::decode(&mut Reader::new(bytes.clone())) {
        let again = Bytes::from(encoded(|buffer| entry.encode(buffer)));
        assert_eq!(Entry::decode(&mut Reader::new(again)), Ok(entry));
    }

    let _ = Proposal::first_key(input);
    let _ = Proposal::security_change(&bytes);
    if let Ok(proposal) = Proposal::decode(bytes) {
        assert_eq!(Proposal::decode(proposal.encode()), Ok(proposal));
    }
}

pub fn entry_seeds() -> Vec<Vec<u8>> {
    let mut actions = samples::other_actions();
    for (request, _) in samples::exchanges() {
        if let Request::Run { batch, session, .. } = request {
            actions.push(Action::Run { batch, session });
        }
    }

    let encode = |action| Proposal { stamp_ms: NOW_MS, action }.encode().to_vec();
    actions.into_iter().map(encode).chain(entries()).collect()
}
