//! Applies entries outside of a node, and writes the result as a snapshot file.

use crate::fsm::{Fsm, Limits, Proposal, SnapshotProgress};
use crate::raft::{ClusterId, Entry, EntryId, Membership, Payload, SnapshotMeta};
use crate::wal::{Disk, Result, SnapshotWriter};

/// The number of keys in a block of the file, and of the cleared keys that one step frees.
const PIECE_KEYS: usize = 1024;

/// A state, with its last entry and its members.
pub struct Replay {
    /// The keys, users, sessions and settings.
    pub fsm: Fsm,
    meta: SnapshotMeta,
}

impl Replay {
    /// Begins with the state of a snapshot, or before the first entry.
    pub(super) fn new(snapshot: Option<(SnapshotMeta, Fsm)>) -> Self {
        let (meta, fsm) = snapshot.unwrap_or_else(|| {
            let meta = SnapshotMeta { last: EntryId::ZERO, membership: Membership::default() };
            (meta, Fsm::new(Limits::default()))
        });
        Self { fsm, meta }
    }

    /// Applies the next entry. The error says why it can't be decoded.
    pub(super) fn apply(&mut self, entry: Entry) -> Result<(), String> {
        let index = entry.id.index.0;
        self.meta.last = entry.id;
        match entry.payload {
            Payload::Command(command) => {
                let explain = |error| format!("entry {} can't be decoded: {error}", entry.id);
                self.fsm.apply(index, &Proposal::decode(command).map_err(explain)?);
            }
            Payload::Format { format, secret } => self.fsm.apply_format(index, format, secret),
            Payload::Membership(membership) => {
                self.meta.membership = membership;
                self.fsm.apply_non_command(index);
            }
            Payload::Noop => self.fsm.apply_non_command(index),
        }

        // Otherwise the keys of each FLUSHALL would stay in memory.
        while self.fsm.reclaim(PIECE_KEYS) {}
        Ok(())
    }

    /// Writes the state under a temporary name, and then gives it its own. A failure leaves nothing.
    pub fn write<D: Disk>(
        &mut self,
        disk: &D,
        cluster: ClusterId,
        temporary: &str,
        name: &str,
    ) -> Result<()> {
        let head = self.fsm.begin_snapshot();
        let writer =
            SnapshotWriter::create_as(disk, temporary.into(), cluster, &self.meta, &head.encoded());
        let mut writer = writer?.in_format(head.format);

        let written = self.write_blocks(&mut writer).and_then(|()| writer.finish_as(name));
        if written.is_err() {
            writer.abandon();
        }
        written
    }

    fn write_blocks(&mut self, writer: &mut SnapshotWriter<impl Disk>) -> Result<()> {
        // No entry is applied meanwhile, so the snapshot is never abandoned.
        while let SnapshotProgress::Piece(piece) = self.fsm.next_snapshot_piece(PIECE_KEYS) {
            let mut block = Vec::new();
            piece.encode(&mut block);
            writer.write_block(&block)?;
        }
        Ok(())
    }
}
