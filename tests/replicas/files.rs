//! The snapshot files of one node, in memory.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raftcache::fsm::{Fsm, Limits, Restore};
use raftcache::raft::{EntryId, NodeId, SnapshotMeta};
use raftcache::replica::group::SnapshotInfo;
use raftcache::replica::group::{FileIntegrity, Input, SnapshotJob, SnapshotReport};
use raftcache::util::encoding::Reader;

/// The size of a chunk. It is small, so that a transfer takes many messages.
const CHUNK_BYTES: usize = 1000;

/// The finished and the unfinished files.
#[derive(Default)]
pub struct Files {
    pub jobs: VecDeque<SnapshotJob>,
    pub hangs_at_last_sync: bool,
    /// The bytes that a slow disk has yet to write before its next job.
    unwritten_bytes: i64,
    files: BTreeMap<EntryId, File>,
    writing: Option<File>,
    pub receiving: Option<(EntryId, u64, Vec<u8>)>,
    machine_bytes: Option<u64>,
    /// How many times a file from a leader was started at its first byte.
    pub begun: usize,
    /// How many own snapshots were started.
    pub taken: usize,
    /// The snapshot that is open for the transfer to each node.
    pub sending: BTreeMap<NodeId, EntryId>,
    /// The number of snapshots whose checksums were verified.
    pub verified: usize,
    /// Whether a verification finds a wrong checksum.
    pub fails_verification: bool,
    /// The received snapshots that the node has had deleted.
    pub removed: Vec<EntryId>,
    /// How many files from a leader were completed.
    pub received: usize,
    /// Whether the disk has no space for the last chunk of a file from a leader.
    pub is_too_small: bool,
    /// Whether the pieces of an installed snapshot are held back.
    pub loads_slowly: bool,
    /// Whether the next own snapshot fails its check.
    pub finds_damage: bool,
}

#[derive(Clone)]
struct File {
    meta: SnapshotMeta,
    /// The meta data, the head and all pieces, each after its length.
    bytes: Vec<u8>,
}

fn put(bytes: &mut Vec<u8>, block: &[u8]) {
    bytes.extend((block.len() as u32).to_le_bytes());
    bytes.extend(block);
}

fn blocks(bytes: &[u8]) -> Vec<Bytes> {
    let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
    let mut blocks = Vec::new();
    while reader.remaining() > 0 {
        blocks.push(reader.bytes().expect("the file is complete"));
    }
    blocks
}

/// Builds the state in a file.
pub fn load(file: &[u8]) -> Fsm {
    let blocks = blocks(file);
    let mut restore = Restore::new(blocks[1].clone(), Limits::default()).expect("a head");
    for block in &blocks[2..] {
        restore.push(block.clone()).expect("a piece");
    }
    restore.finish().expect("all pieces")
}

impl Files {
    /// Runs the jobs for which a disk has time that writes this many bytes, or all of them.
    pub fn work(&mut self, bytes: Option<i64>, inbox: &mut Vec<Input>) {
        self.unwritten_bytes = (self.unwritten_bytes - bytes.unwrap_or(i64::MAX)).max(0);
        while (bytes.is_none() || self.unwritten_bytes == 0)
            && let Some(job) = self.jobs.pop_front()
        {
            if self.hangs_at_last_sync && matches!(job, SnapshotJob::Finish(_)) {
                return self.jobs.push_front(job);
            }
            inbox.extend(self.run_job(job).map(Input::Snapshot));
        }
    }

    fn run_job(&mut self, job: SnapshotJob) -> Option<SnapshotReport> {
        match job {
            SnapshotJob::Begin { meta, head } => {
                let (mut bytes, mut block) = (Vec::new(), Vec::new());
                meta.encode(&mut block);
                put(&mut bytes, &block);
                block.clear();
                head.encode(&mut block);
                put(&mut bytes, &block);
                self.writing = Some(File { meta, bytes });
                self.taken += 1;
                None
            }
            SnapshotJob::Piece(piece) => {
                let mut block = Vec::new();
                piece.encode(&mut block);
                self.unwritten_bytes += block.len() as i64;
                put(&mut self.writing.as_mut().expect("the file was started").bytes, &block);
                Some(SnapshotReport::PieceWritten)
            }
            SnapshotJob::Finish(durable) => {
                let file = self.writing.take().expect("the file was started");
                let last = file.meta.last;
                assert!(
                    durable >= last.index,
                    "a file must not get its name before the log is durable up to there"
                );
                if std::mem::take(&mut self.finds_damage) {
                    return Some(SnapshotReport::Damaged(last));
                }
                let size_bytes = file.bytes.len() as u64;
                self.files.insert(last, file);
                Some(SnapshotReport::Written { last, size_bytes })
            }
            SnapshotJob::Abandon => {
                self.writing = None;
                None
            }
            SnapshotJob::Read { to, last, offset } => {
                self.sending.insert(to, last);
                Some(SnapshotReport::Read { to, last, offset, bytes: self.chunk(last, offset) })
            }
            SnapshotJob::ReadBackup { connection, last, offset } => {
                let bytes = self.chunk(last, offset);
                Some(SnapshotReport::BackupRead { connection, offset, bytes })
            }
            SnapshotJob::Close(to) => {
                self.sending.remove(&to);
                None
            }
            SnapshotJob::CloseBackup(_) | SnapshotJob::Drop(_) => None,
            SnapshotJob::Load(_) if self.loads_slowly => {
                Some(SnapshotReport::Loaded { pieces: Vec::new(), is_last: false })
            }
            SnapshotJob::Load(last) => {
                let pieces = blocks(&self.files[&last].bytes).split_off(2);
                Some(SnapshotReport::Loaded { pieces, is_last: true })
            }
            SnapshotJob::Receive { last, size_bytes, machine_bytes } => {
                self.machine_bytes = machine_bytes;
                self.begun += 1;
                self.receiving = Some((last, size_bytes, Vec::new()));
                Some(SnapshotReport::Received { last, bytes: 0 })
            }
            SnapshotJob::StoreChunk { last, offset, bytes } => {
                self.store_chunk(last, offset, &bytes)
            }
            SnapshotJob::AbandonReceived => {
                self.receiving = None;
                None
            }
            SnapshotJob::Remove(last) => {
                self.removed.push(last);
                None
            }
            SnapshotJob::Verify(last) => {
                self.verified += 1;
                let verdict = if self.fails_verification {
                    FileIntegrity::Damaged
                } else {
                    FileIntegrity::Intact
                };
                Some(SnapshotReport::Verified { last, verdict })
            }
        }
    }

    fn chunk(&self, last: EntryId, offset: u64) -> Option<Bytes> {
        let rest = self.files.get(&last)?.bytes.get(offset as usize..).unwrap_or_default();
        Some(Bytes::copy_from_slice(&rest[..rest.len().min(CHUNK_BYTES)]))
    }

    fn store_chunk(&mut self, last: EntryId, offset: u64, bytes: &[u8]) -> Option<SnapshotReport> {
        let (known, size_bytes, here) = self.receiving.as_mut()?;
        if *known != last || offset != here.len() as u64 {
            return None;
        }
        here.extend(bytes);
        if (here.len() as u64) < *size_bytes {
            return Some(SnapshotReport::Received { last, bytes: here.len() as u64 });
        }
        let (_, size_bytes, bytes) = self.receiving.take()?;
        if self.is_too_small {
            return Some(SnapshotReport::NoSpace(SnapshotInfo { last, size_bytes }));
        }
        let mut first = Reader::new(blocks(&bytes)[0].clone());
        let meta = SnapshotMeta::decode(&mut first).expect("the file is complete");
        let restore = Restore::new(blocks(&bytes)[1].clone(), Limits::default()).expect("a head");
        if let Some(refusal) = SnapshotReport::if_too_large(last, &restore, self.machine_bytes) {
            return Some(refusal);
        }
        self.files.insert(last, File { meta: meta.clone(), bytes });
        self.received += 1;
        Some(SnapshotReport::Complete { meta, size_bytes, restore: Box::new(restore) })
    }

    pub fn load(&self, last: EntryId) -> Fsm {
        load(&self.files[&last].bytes)
    }

    /// Number of finished files.
    pub fn count(&self) -> usize {
        self.files.len()
    }

    pub fn meta(&self, last: EntryId) -> SnapshotMeta {
        self.files[&last].meta.clone()
    }

    pub fn info(&self, last: EntryId) -> SnapshotInfo {
        SnapshotInfo { last, size_bytes: self.files[&last].bytes.len() as u64 }
    }
}
