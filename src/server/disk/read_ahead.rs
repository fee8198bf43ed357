//! Loads a snapshot at a start with two threads.
//!
//! One reads the blocks, checks and decompresses them, and hashes their names. The other stores the
//! items. It is the thread that later serves them, so their memory comes from that thread's pool.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use crate::fsm::Restore;
use crate::fsm::data::hasher::Hasher;
use crate::fsm::snapshot::HashedPiece;
use crate::storage::snapshots;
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
