//! The steps by which a client copies a backup from a node.

use bytes::Bytes;

use crate::util::encoding::{Malformed, Reader, wire_enum, wire_structs};

/// A step of a backup. The client waits for each reply before it takes the next step, except that up
/// to 16 reads may be in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BackupStep {
    /// Begins a backup with every write that was acknowledged before. The reply is `Done`.
    Begin,
    /// Reads the backup from this offset on. The reply is a [`BackupChunk`].
    Read(u64),
    /// Tells the node that the client has stored the whole backup. The reply is `Done`.
    Finish,
}

wire_enum! { BackupStep, "unknown step of a backup";
    0 (BackupStep::Begin);
    1 (BackupStep::Read(offset)) offset;
    2 (BackupStep::Finish);
}

/// A part of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupChunk {
    /// The size of the whole backup. It is 0 if the node isn't ready, and has to be asked again.
    pub size_bytes: u64,
    /// The bytes at the offset that was asked for.
    pub bytes: Bytes,
}

wire_structs! {
    BackupChunk { size_bytes, bytes }
}
