//! What consensus wants its caller to do, and the errors that it returns.

use super::durability::DiskWrite;
use super::entry::{EntryId, Index, NodeId, SnapshotMeta};
use super::message::Envelope;

/// Entries that only the journal has. A follower needs them, or this node has yet to apply them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fetch {
    /// The node that needs them. The caller returns it with the entries.
    pub node: NodeId,
    /// The index of the first entry.
    pub from: Index,
    /// The index of the last entry. All of them are committed, so they stay valid, however long the
    /// journal takes.
    pub to: Index,
    /// The largest number of bytes to read. A single entry may be larger.
    pub limit_bytes: usize,
}

/// Everything that consensus wants done. The caller reports only when the write is durable, when
/// the entries to fetch were read, and when a snapshot is no longer in flight.
#[derive(Debug, Default)]
pub struct Ready {
    /// Messages to send. They can be sent at once, even before `write` is durable. Those to the
    /// same node have to stay in order.
    pub messages: Vec<Envelope>,
    /// The entries after this index were deleted, so earlier writes needn't store them any more.
    pub truncated: Option<Index>,
    /// Data to make durable, after all earlier writes.
    pub write: Option<DiskWrite>,
    /// An installed snapshot whose state the state machine has to take over before it applies more.
    pub restore: Option<SnapshotMeta>,
    /// Entries to read from the journal.
    pub fetch: Vec<Fetch>,
    /// Followers that need a snapshot, because the journal no longer has their next entry.
    pub snapshot_to: Vec<NodeId>,
}

/// An error after which a node must stop taking part in consensus.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The leader has another entry where this node has a committed one. One of the two has lost
    /// entries that it had acknowledged.
    #[error("committed entry {ours} conflicts with the leader's {theirs}")]
    Diverged {
        /// The entry that is committed on this node.
        ours: EntryId,
        /// The leader's entry at the same index.
        theirs: EntryId,
    },
    /// The caller has found that the disk lacks entries which this node had acknowledged.
    #[error(
        "this node's disk has lost entries that it had acknowledged, so it is an old copy: \
         stop it if it is a clone of a running node; if the other nodes have a leader, \
         restart the node with --rebuild and --join; if they have none, keep its data, start all \
         members and follow the warnings of `cachecli status`"
    )]
    LostEntries,
}

/// Why a proposal was refused. It has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node isn't the leader.
    #[error("this node isn't the leader")]
    NotLeader,
    /// The leader is handing leadership to another node, which will accept proposals.
    #[error("leadership is being transferred")]
    Transferring,
    /// The disk is full, and the space that is left is reserved. A leader that can't apply entries
    /// also returns this, once they fill the memory that the log may use.
    #[error("the leader's disk is full")]
    DiskFull,
    /// Too many bytes wait for the leader's disk.
    #[error("the leader's disk is too slow")]
    DiskLags,
    /// The log in memory has reached its limit, because the followers don't keep up.
    #[error("the log is full, because the followers are too slow")]
    LogFull,
}
