//! Loads a snapshot at a start with two threads.
//!
//! One reads the blocks, checks and decompresses them, and hashes their names. The other stores the
//! items. It is the thread that later serves them, so their memory comes from that thread's pool.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use crate::fsm::Restore;
use crate::fsm::data::hasher::Hasher;
use crate::fsm::snapshot::HashedPiece;
use crate::replica::storage::snapshots;
use crate::wal::{DiskFile, SnapshotReader, WalError};

/// Gives the rest of a snapshot's blocks to the state. At most two of them are in memory.
pub fn push_blocks<F: DiskFile>(
    reader: &mut SnapshotReader<F>,
    restore: &mut Restore,
) -> Result<(), WalError> {
    let hasher = restore.hasher();
    let results = thread::scope(|scope| {
        let (sender, pieces) = sync_channel(0);
        let builder = thread::Builder::new().name("read ahead".to_owned());
        let reading = builder.spawn_scoped(scope, || read(reader, &hasher, sender)).ok()?;

        // An error drops the receiver, which ends the other thread.
        let stored = pieces.into_iter().try_for_each(|(offset, piece)| {
            restore.push_hashed(piece).map_err(|error| (offset, error))
        });
        Some((reading.join().expect("a panic aborts the process"), stored))
    });

    // The system may have no further thread.
    let Some((read, stored)) = results else { return snapshots::push_blocks(reader, restore) };
    stored.map_err(|(offset, error)| reader.damaged_at(offset, error))?;
    read
}

/// Sends each piece with the offset behind its block.
fn read<F: DiskFile>(
    reader: &mut SnapshotReader<F>,
    hasher: &Hasher,
    pieces: SyncSender<(u64, HashedPiece)>,
) -> Result<(), WalError> {
    while let Some(block) = reader.next_block()? {
        let piece = HashedPiece::new(block, hasher).map_err(|error| reader.damaged(error))?;
        if pieces.send((reader.offset(), piece)).is_err() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faulty_disk::FaultyDisk;
    use crate::fsm::{Action, Fsm, Limits, Proposal, SnapshotProgress};
    use crate::raft::{ClusterId, EntryId, Membership, SnapshotMeta};
    use crate::request::{Batch, Call, Command};
    use crate::util::format::Format;
    use crate::wal::SnapshotWriter;

    const CLUSTER: ClusterId = ClusterId(1);

    /// Writes a snapshot that has the block with its only key this many times.
    fn write_snapshot(disk: &FaultyDisk, copies: usize) -> EntryId {
        let command = Command::Call(Call::parse(0, &["HSET", "key", "field", "value"]).unwrap());
        let action = Action::Run { batch: Batch::all(vec![command]), session: None };
        let mut fsm = Fsm::new(Limits::default());
        fsm.apply_format(1, Format::NEWEST, None);
        fsm.apply(2, &Proposal { stamp_ms: 1, action });

        let head = fsm.begin_snapshot();
        let mut block = Vec::new();
        while let SnapshotProgress::Piece(piece) = fsm.next_snapshot_piece(100) {
            if piece.keys() > 0 {
                piece.encode(&mut block);
            }
        }

        let meta = SnapshotMeta { last: EntryId::new(1, 2), membership: Membership::default() };
        let writer = SnapshotWriter::create(disk, CLUSTER, &meta, &head.encoded()).unwrap();
        let mut writer = writer.in_format(head.format);
        for _ in 0..copies {
            writer.write_block(&block).unwrap();
        }
        writer.finish(meta.last.index).unwrap()
    }

    /// The reading thread is further on by the time at which the state refuses a block.
    #[test]
    fn a_refused_block_is_named_as_with_one_thread() {
        let disk = FaultyDisk::default();
        let last = write_snapshot(&disk, 4);
        let error_with = |push_blocks| {
            let mut reader = SnapshotReader::open(&disk, CLUSTER, last).unwrap();
            snapshots::restore_with(&mut reader, push_blocks).err().unwrap().to_string()
        };

        let expected = error_with(snapshots::push_blocks);
        assert!(expected.contains("a key appears twice"), "{expected}");
        assert_eq!(error_with(push_blocks), expected);
    }
}
