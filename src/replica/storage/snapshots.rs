//! The work of the snapshot thread: it encodes, writes, reads and checks snapshot files.
//!
//! It doesn't touch the journal, so the two threads never wait for each other. Unfinished files
//! have a temporary name, and the next start deletes them.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::fsm::snapshot::Check;
use crate::fsm::{Fsm, Limits, Restore};
use crate::raft::{ClusterId, EntryId, Index, NodeId};
use crate::replica::group::{FileIntegrity, SnapshotInfo, SnapshotJob, SnapshotReport};
use crate::wal::snapshot_file::{self, BLOCK_LIMIT_BYTES};
use crate::wal::{
    Disk, DiskFile, Identity, Result, SnapshotReader, SnapshotReceiver, SnapshotWriter, WalError,
};

/// One job verifies as many bytes as this number of chunks has.
const VERIFIED_CHUNKS: u64 = 8;

/// The settings for snapshot files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotConfig {
    /// The size of the chunks in which a file is sent.
    pub chunk_bytes: usize,
    /// The largest snapshot that is accepted from another node. Without a limit, a wrong offer
    /// could fill the disk.
    pub receive_limit_bytes: u64,
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        Self { chunk_bytes: 1 << 20, receive_limit_bytes: 1 << 40 }
    }
}

/// Builds the state that a snapshot holds.
pub fn restore<F: DiskFile>(reader: &mut SnapshotReader<F>) -> Result<Fsm> {
    restore_with(reader, push_blocks)
}

/// Gives the rest of a snapshot's blocks to the state, on this thread.
pub(crate) fn push_blocks<F: DiskFile>(
    reader: &mut SnapshotReader<F>,
    restore: &mut Restore,
) -> Result<()> {
    while let Some(block) = reader.next_block()? {
        restore.push(block).map_err(|error| reader.damaged(error))?;
    }
    Ok(())
}

/// A function that does what [`push_blocks`] does.
pub(crate) type PushBlocks<F> = fn(&mut SnapshotReader<F>, &mut Restore) -> Result<()>;

/// Like [`restore`], with another way to read the blocks.
pub(crate) fn restore_with<F: DiskFile>(
    reader: &mut SnapshotReader<F>,
    push_blocks: PushBlocks<F>,
) -> Result<Fsm> {
    let restore = Restore::new(reader.state().clone(), Limits::default());
    let mut restore = restore.map_err(|error| reader.damaged(error))?;
    push_blocks(reader, &mut restore)?;

    let fsm = restore.finish().map_err(|error| reader.damaged(error))?;
    check_index(reader, &fsm)?;
    Ok(fsm)
}

/// Checks a snapshot like [`restore`], without the memory for its keys.
fn check<F: DiskFile>(reader: &mut SnapshotReader<F>) -> Result<Restore> {
    let mut check = Check::new(reader.state().clone()).map_err(|error| reader.damaged(error))?;
    while let Some(block) = reader.next_block()? {
        check.push(block).map_err(|error| reader.damaged(error))?;
    }

    let restore = check.finish().map_err(|error| reader.damaged(error))?;
    check_index(reader, &restore.stand_in())?;
    Ok(restore)
}

fn check_index<F: DiskFile>(reader: &SnapshotReader<F>, fsm: &Fsm) -> Result<()> {
    if fsm.applied() != reader.meta().last.index.0 {
        return Err(reader.damaged("the state belongs to another index than the snapshot"));
    }
    Ok(())
}

/// Reads a chunk after its blocks were checked. Without this, the receiver would notice damage only at
/// the end, and would then get the same file again. Checking a whole file at once would hold up the
/// pieces of this node's next snapshot.
fn checked_chunk<F: DiskFile>(
    reader: &mut SnapshotReader<F>,
    offset: u64,
    max_bytes: usize,
) -> Result<Bytes> {
    let chunk = reader.chunk(offset, max_bytes)?;
    let end = if chunk.is_empty() { 0 } else { offset + chunk.len() as u64 };
    while reader.read_bytes() < end {
        let block = reader.next_block()?;
        if block.is_none() {
            break;
        }
    }
    Ok(chunk)
}

/// Passes a report on to the group.
type Reporter<'a> = dyn FnMut(SnapshotReport) + 'a;

/// A snapshot that is being sent. All nodes that receive it share one open file.
struct Outgoing<F> {
    last: EntryId,
    reader: Arc<Mutex<SnapshotReader<F>>>,
}

/// A snapshot that is being received.
struct Incoming<D: Disk> {
    last: EntryId,
    /// The size of the complete file.
    size_bytes: u64,
    receiver: SnapshotReceiver<D>,
}

/// The snapshot files that are being written, received and read.
pub struct SnapshotWorker<D: Disk> {
    disk: D,
    cluster: ClusterId,
    config: SnapshotConfig,
    writing: Option<SnapshotWriter<D>>,
    /// The check of the snapshot that is being written; `None` once it has failed.
    check: Option<Check>,
    loading: Option<SnapshotReader<D::File>>,
    /// The snapshot whose checksums are being verified.
    verifying: Option<SnapshotReader<D::File>>,
    receiving: Option<Incoming<D>>,
    /// The memory in which the snapshot that is being received has to fit; `None` is no limit.
    machine_bytes: Option<u64>,
    /// The snapshot that is being sent to each node. An open file can be read to its end, even if
    /// compaction deletes it.
    sending: BTreeMap<NodeId, Outgoing<D::File>>,
    /// The snapshot that each connection copies as a backup.
    backups: BTreeMap<u64, SnapshotReader<D::File>>,
}

impl<D: Disk> SnapshotWorker<D> {
    /// Creates a worker with the default settings.
    pub fn new(disk: D, cluster: ClusterId) -> Self {
        Self::with_config(disk, cluster, SnapshotConfig::default())
    }

    /// Creates a worker.
    pub fn with_config(disk: D, cluster: ClusterId, config: SnapshotConfig) -> Self {
        Self {
            disk,
            cluster,
            config,
            writing: None,
            check: None,
            loading: None,
            verifying: None,
            receiving: None,
            machine_bytes: None,
            sending: BTreeMap::new(),
            backups: BTreeMap::new(),
        }
    }

    /// Does one job, and reports the result. After an error that is returned, the disk can't be
    /// trusted, and the process has to exit.
    pub fn run_job(&mut self, job: SnapshotJob, report: &mut Reporter) -> Result<()> {
        match job {
            SnapshotJob::Begin { meta, head } => {
                let format = head.format;
                let head = head.encoded();
                let begun = SnapshotWriter::create(&self.disk, self.cluster, &meta, &head);
                self.check = Check::new(head.into()).ok();
                let writer = self.give_up_if_full(begun, report)?;
                self.writing = writer.map(|writer| writer.in_format(format));
            }
            SnapshotJob::Piece(piece) => {
                let mut block = Vec::new();
                piece.encode(&mut block);
                self.write(&block, report)?;
                self.check_block(block);
                report(SnapshotReport::PieceWritten);
            }
            SnapshotJob::Finish(durable) => self.finish(durable, report)?,
            SnapshotJob::Abandon => self.abandon_writing(),
            SnapshotJob::Read { to, last, offset } => report(self.read(to, last, offset)?),
            SnapshotJob::Close(to) => drop(self.sending.remove(&to)),
            SnapshotJob::ReadBackup { connection, last, offset } => {
                let read = self.read_backup(connection, last, offset);
                if let Err(error) = &read {
                    log::warn!("a backup fails: {error}");
                }
                report(SnapshotReport::BackupRead { connection, offset, bytes: read.ok() });
            }
            SnapshotJob::CloseBackup(connection) => drop(self.backups.remove(&connection)),
            SnapshotJob::Receive { last, size_bytes, machine_bytes } => {
                self.machine_bytes = machine_bytes;
                report(self.receive(last, size_bytes)?);
            }
            SnapshotJob::AbandonReceived => self.abandon_receiving(),
            // If this fails, a later compaction or the next start deletes the file.
            SnapshotJob::Remove(last) => drop(self.disk.remove(&snapshot_file::name(last))),
            SnapshotJob::Drop(fsm) => drop(fsm),
            SnapshotJob::Load(last) => report(self.load(last)?),
            SnapshotJob::Verify(last) => report(self.verify(last)),
            SnapshotJob::StoreChunk { last, offset, bytes } => {
                if let Some(outcome) = self.store_chunk(last, offset, &bytes)? {
                    report(outcome);
                }
            }
        }
        Ok(())
    }

    fn abandon_writing(&mut self) {
        if let Some(writer) = self.writing.take() {
            writer.abandon();
        }
    }

    fn abandon_receiving(&mut self) {
        if let Some(incoming) = self.receiving.take() {
            incoming.receiver.abandon();
        }
    }

    /// Gives up the snapshot that is being written if the disk is full. Passes on all other errors,
    /// which are fatal.
    fn give_up_if_full<T>(
        &mut self,
        result: Result<T>,
        report: &mut Reporter,
    ) -> Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(WalError::Full { file }) => {
                log::error!(
                    "{file}: no snapshot was written, because the disk is full; free disk space"
                );
                let written_bytes = self.writing.as_ref().map_or(0, SnapshotWriter::size_bytes);
                self.abandon_writing();
                report(SnapshotReport::NotWritten { written_bytes });
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn write(&mut self, block: &[u8], report: &mut Reporter) -> Result<()> {
        debug_assert!(block.len() <= BLOCK_LIMIT_BYTES, "a piece fits into a block");
        if let Some(writer) = &mut self.writing {
            let written = writer.write_block(block);
            self.give_up_if_full(written, report)?;
        }
        Ok(())
    }

    /// Checks a written block. After a failure, `finish` reports the snapshot as damaged.
    fn check_block(&mut self, block: Vec<u8>) {
        let Some(check) = &mut self.check else { return };
        let is_intact = check.push(block.into()).is_ok();
        if !is_intact {
            self.check = None;
        }
    }

    fn finish(&mut self, durable: Index, report: &mut Reporter) -> Result<()> {
        let Some(writer) = &mut self.writing else { return Ok(()) };
        let is_intact = self.check.take().is_some_and(|check| check.finish().is_ok());
        if !is_intact {
            report(SnapshotReport::Damaged(writer.last()));
            self.abandon_writing();
            return Ok(());
        }

        let finished = writer.finish(durable);
        let size_bytes = writer.size_bytes();
        if let Some(last) = self.give_up_if_full(finished, report)? {
            self.writing = None;
            log::info!("wrote the snapshot at {last}: {size_bytes} bytes");
            report(SnapshotReport::Written { last, size_bytes });
        }
        Ok(())
    }

    /// Reads about a chunk of pieces of an installed snapshot.
    fn load(&mut self, last: EntryId) -> Result<SnapshotReport> {
        let mut reader = match self.loading.take() {
            Some(reader) => reader,
            None => SnapshotReader::open(&self.disk, self.cluster, last)?,
        };

        let mut pieces = Vec::new();
        let mut bytes = 0;
        while let Some(piece) = reader.next_block()? {
            bytes += piece.len();
            pieces.push(piece);
            if bytes >= self.config.chunk_bytes {
                self.loading = Some(reader);
                break;
            }
        }
        Ok(SnapshotReport::Loaded { pieces, is_last: self.loading.is_none() })
    }

    /// Verifies the checksums of the next part of a snapshot. Other jobs are done between two parts.
    fn verify(&mut self, last: EntryId) -> SnapshotReport {
        let verdict = match self.verify_part(last) {
            Ok(true) => return SnapshotReport::Verifying(last),
            Ok(false) => FileIntegrity::Intact,
            Err(error) => {
                let cause = error.without_rebuild_advice();
                log::error!(
                    "the node keeps its older snapshot and log until it has written a new snapshot: \
                     {cause}; check the disk"
                );
                if matches!(error, WalError::Io { .. }) {
                    FileIntegrity::Unknown
                } else {
                    FileIntegrity::Damaged
                }
            }
        };
        SnapshotReport::Verified { last, verdict }
    }

    /// Returns whether a further part follows.
    fn verify_part(&mut self, last: EntryId) -> Result<bool> {
        let mut reader = match self.verifying.take() {
            Some(reader) => reader,
            None => {
                // The next start will read the disk, and not the pages that this process has written.
                self.disk.forget_cache(&snapshot_file::name(last));
                SnapshotReader::open(&self.disk, self.cluster, last)?
            }
        };

        let end = reader.read_bytes() + VERIFIED_CHUNKS * self.config.chunk_bytes as u64;
        while reader.check_next_block()? {
            if reader.read_bytes() >= end {
                self.verifying = Some(reader);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read(&mut self, to: NodeId, last: EntryId, offset: u64) -> Result<SnapshotReport> {
        let Some(outgoing) = self.open_for_sending(last)? else {
            self.sending.remove(&to);
            return Ok(SnapshotReport::Read { to, last, offset, bytes: None });
        };

        let chunk = {
            let mut reader = outgoing.reader.lock().expect("only this thread takes the lock");
            checked_chunk(&mut reader, offset, self.config.chunk_bytes)?
        };
        self.sending.insert(to, outgoing);
        Ok(SnapshotReport::Read { to, last, offset, bytes: Some(chunk) })
    }

    /// Reads a chunk of a backup. The client compares the checksums, because that covers the
    /// network too, and a large file would hold up this thread.
    fn read_backup(&mut self, connection: u64, last: EntryId, offset: u64) -> Result<Bytes> {
        let reader = match self.backups.entry(connection) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => new.insert(SnapshotReader::open(&self.disk, self.cluster, last)?),
        };
        reader.chunk(offset, self.config.chunk_bytes)
    }

    /// Opens a snapshot, unless it is being sent already. `None` if compaction has deleted the file;
    /// the leader then offers a newer one.
    fn open_for_sending(&self, last: EntryId) -> Result<Option<Outgoing<D::File>>> {
        if let Some(outgoing) = self.sending.values().find(|outgoing| outgoing.last == last) {
            return Ok(Some(Outgoing { last, reader: Arc::clone(&outgoing.reader) }));
        }

        let reader = SnapshotReader::find(&self.disk, self.cluster, last)?;
        Ok(reader.map(|reader| Outgoing { last, reader: Arc::new(Mutex::new(reader)) }))
    }

    /// Starts to receive a snapshot.
    fn receive(&mut self, last: EntryId, size_bytes: u64) -> Result<SnapshotReport> {
        self.abandon_receiving();
        let limit_bytes = self.config.receive_limit_bytes;
        match SnapshotReceiver::create(&self.disk, self.cluster, last, limit_bytes) {
            Ok(receiver) => {
                self.receiving = Some(Incoming { last, size_bytes, receiver });
                Ok(SnapshotReport::Received { last, bytes: 0 })
            }
            Err(WalError::Full { .. }) => {
                Ok(SnapshotReport::NoSpace(SnapshotInfo { last, size_bytes }))
            }
            Err(error) => Err(error),
        }
    }

    /// Stores a chunk of the snapshot that is being received, and checks the file after the last one. A
    /// full disk ends the transfer. Returns no report for a chunk that is ignored, because it belongs to
    /// another snapshot or doesn't continue the file.
    fn store_chunk(
        &mut self,
        last: EntryId,
        offset: u64,
        bytes: &Bytes,
    ) -> Result<Option<SnapshotReport>> {
        let Some(incoming) = &mut self.receiving else { return Ok(None) };
        if incoming.last != last {
            return Ok(None);
        }

        let size_bytes = incoming.size_bytes;
        let received_before = incoming.receiver.received_bytes();
        let stored = match incoming.receiver.chunk(offset, bytes) {
            // The chunk doesn't continue the file.
            Ok(received) if received == received_before => Ok(None),
            Ok(received) if received < size_bytes => {
                Ok(Some(SnapshotReport::Received { last, bytes: received }))
            }
            Ok(_) => self.finish_receiving(last, size_bytes),
            Err(error) => Err(error),
        };

        match stored {
            Err(WalError::Full { .. }) => {
                self.abandon_receiving();
                Ok(Some(SnapshotReport::NoSpace(SnapshotInfo { last, size_bytes })))
            }
            other => other,
        }
    }

    /// Checks a received snapshot, and keeps it unless it is damaged or too large for this machine.
    fn finish_receiving(
        &mut self,
        last: EntryId,
        size_bytes: u64,
    ) -> Result<Option<SnapshotReport>> {
        let Some(Incoming { receiver, .. }) = self.receiving.take() else { return Ok(None) };

        // This node may never have stored the entry that raised the cluster format. So it records the
        // snapshot's format in its identity file, before the snapshot gets its final name.
        let mut is_intact = false;
        let check_and_mark = |reader: &mut SnapshotReader<D::File>| {
            let restore = Box::new(check(reader)?);
            is_intact = true;
            Identity::mark(&self.disk, restore.stand_in().format())?;
            Ok(restore)
        };

        let mut refusal = None;
        let finished = receiver.finish_if(check_and_mark, |restore| {
            refusal = SnapshotReport::if_too_large(last, restore, self.machine_bytes);
            refusal.is_none()
        });

        match finished {
            Ok(_) if refusal.is_some() => Ok(refusal),
            Ok((meta, restore)) => {
                log::info!("received the leader's snapshot at {last}: {size_bytes} bytes");
                Ok(Some(SnapshotReport::Complete { meta, size_bytes, restore }))
            }
            // The file was damaged on the way, or this version can't restore it. The leader will
            // offer a snapshot again. Damage that is found after the check is on this node's own disk.
            Err(WalError::Damaged { what, .. }) if !is_intact => {
                log::error!(
                    "can't use the leader's snapshot at {last}, waiting for another: {what}"
                );
                Ok(Some(SnapshotReport::NotReceived(last)))
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faulty_disk::{Crash, FaultyDisk};
    use crate::raft::{Membership, SnapshotMeta, Term};
    use crate::util::format::Format;

    const CLUSTER: ClusterId = ClusterId(1);
    const LAST: EntryId = EntryId { term: Term(1), index: Index(2) };

    fn worker(disk: &FaultyDisk) -> SnapshotWorker<FaultyDisk> {
        let config = SnapshotConfig { chunk_bytes: 100, ..SnapshotConfig::default() };
        SnapshotWorker::with_config(disk.clone(), CLUSTER, config)
    }

    /// Collects all reports of one job.
    fn reports(worker: &mut SnapshotWorker<FaultyDisk>, job: SnapshotJob) -> Vec<SnapshotReport> {
        let mut reports = Vec::new();
        worker.run_job(job, &mut |report| reports.push(report)).unwrap();
        reports
    }

    fn begin() -> SnapshotJob {
        let mut fsm = Fsm::new(Limits::default());
        for index in 1..=LAST.index.0 {
            fsm.apply_non_command(index);
        }
        let meta = SnapshotMeta { last: LAST, membership: Membership::default() };
        SnapshotJob::Begin { meta, head: Box::new(fsm.begin_snapshot()) }
    }

    #[test]
    fn a_snapshot_is_copied_to_another_disk_in_chunks() {
        let from = FaultyDisk::default();
        let to = FaultyDisk::default();
        let mut sender = worker(&from);
        let mut receiver = worker(&to);
        assert_eq!(reports(&mut sender, begin()).len(), 0);
        let written = reports(&mut sender, SnapshotJob::Finish(LAST.index));
        let [SnapshotReport::Written { last: LAST, size_bytes }] = written[..] else { panic!() };

        let receive = SnapshotJob::Receive { last: LAST, size_bytes, machine_bytes: None };
        let mut reported = reports(&mut receiver, receive);
        let mut chunks = 0;
        while let [SnapshotReport::Received { last: LAST, bytes: offset }] = reported[..] {
            let read = SnapshotJob::Read { to: NodeId(2), last: LAST, offset };
            let mut read = reports(&mut sender, read);
            let Some(SnapshotReport::Read { bytes: Some(bytes), .. }) = read.pop() else {
                panic!("the snapshot exists")
            };
            reported =
                reports(&mut receiver, SnapshotJob::StoreChunk { last: LAST, offset, bytes });
            chunks += 1;
        }

        assert_eq!(chunks, size_bytes.div_ceil(100));
        let [SnapshotReport::Complete { meta, restore, .. }] = &reported[..] else {
            panic!("{reported:?}")
        };
        assert_eq!((meta.last, restore.stand_in().applied()), (LAST, LAST.index.0));
        let name = snapshot_file::name(LAST);
        assert_eq!(to.crash(Crash::Lost).content(&name).unwrap(), from.content(&name).unwrap());

        let another = SnapshotJob::Read { to: NodeId(3), last: LAST, offset: 0 };
        assert_eq!(reports(&mut sender, another).len(), 1);
        assert_eq!(from.open_files(), 1, "both nodes share one open file");
        for node in [2, 3] {
            assert_eq!(reports(&mut sender, SnapshotJob::Close(NodeId(node))).len(), 0);
        }
        assert_eq!(from.open_files(), 0, "a deleted snapshot must not stay open");
    }

    /// Without this, a node whose file system notices a full disk only at a sync would stop each
    /// time that the leader sends it a snapshot.
    #[test]
    fn a_disk_that_is_full_at_the_last_sync_does_not_stop_the_receiver() {
        let from = FaultyDisk::default();
        let to = FaultyDisk::default();
        let mut sender = worker(&from);
        reports(&mut sender, begin());
        reports(&mut sender, SnapshotJob::Finish(LAST.index));
        let bytes = Bytes::from(from.content(&snapshot_file::name(LAST)).unwrap());

        let mut receiver = worker(&to);
        let mut receive = || {
            let size_bytes = bytes.len() as u64;
            let offer = SnapshotJob::Receive { last: LAST, size_bytes, machine_bytes: None };
            reports(&mut receiver, offer);
            let bytes = bytes.clone();
            reports(&mut receiver, SnapshotJob::StoreChunk { last: LAST, offset: 0, bytes })
        };

        to.fill_at_next_sync();
        let reported = receive();
        assert!(matches!(reported[..], [SnapshotReport::NoSpace(_)]), "{reported:?}");
        assert_eq!(to.list().unwrap(), [""; 0], "the unfinished file is deleted");

        let reported = receive();
        assert!(matches!(reported[..], [SnapshotReport::Complete { .. }]), "{reported:?}");
    }

    #[test]
    fn a_snapshot_that_does_not_fit_is_given_up() {
        let disk = FaultyDisk::default();
        let mut worker = worker(&disk);
        assert_eq!(reports(&mut worker, begin()).len(), 0);

        disk.set_capacity(Some(20));
        let reported = reports(&mut worker, SnapshotJob::Finish(LAST.index));
        assert!(matches!(reported[..], [SnapshotReport::NotWritten { .. }]), "{reported:?}");
        assert_eq!(reports(&mut worker, SnapshotJob::Finish(LAST.index)).len(), 0);
        assert_eq!(disk.list().unwrap(), [""; 0]);

        let reported = reports(&mut worker, begin());
        assert!(matches!(reported[..], [SnapshotReport::NotWritten { .. }]), "{reported:?}");
        assert_eq!(disk.list().unwrap(), [""; 0], "the unfinished file is deleted");
    }

    /// Otherwise the node would blame the snapshot, and receive it again and again.
    #[test]
    fn a_node_that_cannot_mark_its_identity_stops_without_storing_the_snapshot() {
        let from = FaultyDisk::default();
        let to = FaultyDisk::default();
        let mut sender = worker(&from);
        let mut receiver = worker(&to);

        let mut fsm = Fsm::new(Limits::default());
        fsm.apply_non_command(1);
        fsm.apply_format(2, Format::V2, None);
        let meta = SnapshotMeta { last: LAST, membership: Membership::default() };
        reports(&mut sender, SnapshotJob::Begin { meta, head: Box::new(fsm.begin_snapshot()) });
        reports(&mut sender, SnapshotJob::Finish(LAST.index));

        let bytes = Bytes::from(from.content(&snapshot_file::name(LAST)).unwrap());
        let size_bytes = bytes.len() as u64;
        reports(
            &mut receiver,
            SnapshotJob::Receive { last: LAST, size_bytes, machine_bytes: None },
        );
        let store = SnapshotJob::StoreChunk { last: LAST, offset: 0, bytes };
        let error = receiver.run_job(store, &mut |_| ()).unwrap_err().to_string();
        assert!(error.contains(Identity::NAME), "{error}");
        assert_eq!(to.list().unwrap(), [""; 0]);
    }
}
