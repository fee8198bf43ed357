//! The messages about snapshots: between nodes, and to and from the threads that handle files.

use bytes::Bytes;

use crate::fsm::{Fsm, Piece, Restore, SnapshotHead};
use crate::raft::{EntryId, Index, NodeId, SnapshotMeta};

/// What nodes send each other about a snapshot. A snapshot is identified by its last entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotMessage {
    /// The leader offers a snapshot that the follower needs.
    Offer {
        /// The last entry that the snapshot covers.
        last: EntryId,
        /// The size of the file.
        size_bytes: u64,
    },
    /// A node whose state is wrong, or far behind, requests a snapshot from the leader.
    RequestSnapshot {
        /// The index that the snapshot has to cover. An older one is of no use.
        since: Index,
    },
    /// The follower requests a chunk. Behind the end of the file, it gets an empty one.
    RequestChunk {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The position in the file where the chunk begins.
        offset: u64,
    },
    /// The leader sends a chunk of the file.
    Chunk {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The position in the file where the chunk begins.
        offset: u64,
        /// The content of the chunk.
        bytes: Bytes,
    },
}

/// A task for the thread that handles snapshot files. Jobs are done in order.
#[derive(Debug)]
pub enum SnapshotJob {
    /// Start a file for a snapshot of this node's own state.
    Begin {
        /// The last entry, and the membership at that entry.
        meta: SnapshotMeta,
        /// The first part of the state; the pieces follow.
        head: Box<SnapshotHead>,
    },
    /// Write a piece of the state to that file.
    Piece(Piece),
    /// All pieces are written: complete the file and give it its final name. The journal is durable
    /// up to this index.
    Finish(Index),
    /// Delete the unfinished file.
    Abandon,
    /// Read a chunk of a snapshot, to send it.
    Read {
        /// The node that requested the chunk.
        to: NodeId,
        /// The last entry of the snapshot.
        last: EntryId,
        /// The position in the file where the chunk begins.
        offset: u64,
    },
    /// Close the file that was read for this node.
    Close(NodeId),
    /// Read a chunk of a snapshot that a client copies as a backup.
    ReadBackup {
        /// The connection of the client.
        connection: u64,
        /// The last entry of the snapshot.
        last: EntryId,
        /// The position in the file where the chunk begins.
        offset: u64,
    },
    /// Close the file that was read for this connection.
    CloseBackup(u64),
    /// Start a file for a snapshot of another node, in place of an unfinished one.
    Receive {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The size of the complete file.
        size_bytes: u64,
        /// On a read replica, the memory of its machine. A snapshot that needs more isn't kept,
        /// because the next start would read it.
        machine_bytes: Option<u64>,
    },
    /// Store a chunk of that file. Once the file is complete, check it and give it its final name.
    StoreChunk {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The position in the file where the chunk begins.
        offset: u64,
        /// The content of the chunk.
        bytes: Bytes,
    },
    /// Delete the unfinished file of another node's snapshot.
    AbandonReceived,
    /// Delete the file of a received snapshot with this last entry, because the node doesn't use it.
    Remove(EntryId),
    /// Free the memory of a replaced state, which takes a while.
    Drop(Box<Fsm>),
    /// Read the next pieces of the installed snapshot with this last entry.
    Load(EntryId),
    /// Verify the checksums of the next part of the snapshot with this last entry. Once begun, this
    /// has to be continued until [`SnapshotReport::Verified`].
    Verify(EntryId),
}

/// The result of a job.
#[derive(Debug)]
pub enum SnapshotReport {
    /// A piece of this node's own snapshot is written.
    PieceWritten,
    /// This node's own snapshot is durable under its final name.
    Written {
        /// The last entry that the snapshot covers.
        last: EntryId,
        /// The size of the file.
        size_bytes: u64,
    },
    /// This node's own snapshot could not be written, because the disk is full.
    NotWritten {
        /// The size that its file had reached.
        written_bytes: u64,
    },
    /// The file of the snapshot with this last entry is intact so far, and has further parts.
    Verifying(EntryId),
    /// A file was verified up to its end, or up to the first damage.
    Verified {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The result.
        verdict: FileIntegrity,
    },
    /// This node's own snapshot with this last entry was deleted, because its items differ from the
    /// state hash.
    Damaged(EntryId),
    /// A chunk was read.
    Read {
        /// The node that requested the chunk.
        to: NodeId,
        /// The last entry of the snapshot.
        last: EntryId,
        /// The position in the file where the chunk begins.
        offset: u64,
        /// The content of the chunk; `None` if the snapshot was deleted.
        bytes: Option<Bytes>,
    },
    /// A chunk of a backup was read.
    BackupRead {
        /// The connection of the client.
        connection: u64,
        /// The position in the file where the chunk begins.
        offset: u64,
        /// The content of the chunk; `None` if the snapshot was deleted or can't be read.
        bytes: Option<Bytes>,
    },
    /// A part of another node's snapshot is stored.
    Received {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The number of bytes that are stored, from the beginning of the file.
        bytes: u64,
    },
    /// Another node's snapshot is complete: checked, durable, and under its final name.
    Complete {
        /// The last entry, and the membership at that entry.
        meta: SnapshotMeta,
        /// The size of the file.
        size_bytes: u64,
        /// The head of the file, to which [`SnapshotJob::Load`] brings the pieces.
        restore: Box<Restore>,
    },
    /// The next pieces of the installed snapshot were read.
    Loaded {
        /// The encoded pieces.
        pieces: Vec<Bytes>,
        /// Whether the file has no further ones.
        is_last: bool,
    },
    /// Another node's snapshot with this last entry is damaged.
    NotReceived(EntryId),
    /// Another node's snapshot doesn't fit on the disk. Its beginning was deleted again.
    NoSpace(SnapshotInfo),
    /// Another node's snapshot doesn't fit in the memory of this machine, and was deleted again.
    NoMemory {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The size of its data set.
        memory_bytes: u64,
    },
}

/// The result of verifying a snapshot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileIntegrity {
    /// All of it was read, and its checksums are right.
    Intact,
    /// It is missing or unreadable, or a checksum is wrong.
    Damaged,
    /// It couldn't be opened, for a reason that may pass.
    Unknown,
}

impl SnapshotReport {
    /// The report for a received snapshot, if it exceeds the `machine_bytes` of its job.
    pub fn if_too_large(
        last: EntryId,
        restore: &Restore,
        machine_bytes: Option<u64>,
    ) -> Option<Self> {
        let machine_bytes = machine_bytes?;
        let head = restore.stand_in();
        let memory_bytes = head.memory_bytes();
        let is_too_large = head.memory_settings()?.is_too_small(machine_bytes, memory_bytes);
        is_too_large.then_some(Self::NoMemory { last, memory_bytes })
    }
}

/// A snapshot file on this node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The last entry that the snapshot covers.
    pub last: EntryId,
    /// The size of the file.
    pub size_bytes: u64,
}
