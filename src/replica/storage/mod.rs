//! The disk work of a node: what the disk thread and the snapshot thread do, and how a data
//! directory is opened.
//!
//! This module connects [`crate::replica::group`], which decides what to store, with [`crate::wal`], which
//! stores bytes. It has no threads, queues or clocks of its own. Jobs are passed in, reports go out
//! through a function, and how long to wait for the next job is a return value. A server runs it in
//! two threads on the file system. The simulator runs it in turns, on a disk with all kinds of
//! faults.
//!
//! ```text
//!              +---JournalJob---> JournalWorker -----Input-----------+
//!  group ------+                        | Wal, snapshot files        +--> group
//!              +---SnapshotJob--> SnapshotWorker ----SnapshotReport--+
//! ```
//!
//! # The files
//!
//! | file | what |
//! |---|---|
//! | [`mod@open`] | opening a member's data directory, or creating it |
//! | `tail` | reading the log after the snapshot at a start, with bounded memory |
//! | `feed` | turning the effects of a turn into jobs for the journal |
//! | [`journal`] | making writes durable, and reading entries back |
//! | [`group_commit`] | how long to wait for further writes before a sync |
//! | [`snapshots`] | encoding, writing, reading and checking snapshot files |
//! | [`backup`] | checking a backup, and bootstrapping a new cluster from one |
//! | `replay` | applying entries outside of a node, and writing the result as a snapshot file |
//! | [`history`] | listing old entries, rebuilding an earlier state, and choosing the files to keep for that |

pub mod backup;
mod feed;
pub mod group_commit;
pub mod history;
pub mod journal;
pub mod open;
mod replay;
pub mod snapshots;
mod tail;

pub use feed::JournalFeed;
pub use group_commit::GroupCommitDelay;
pub use journal::{JournalJob, JournalWorker};
pub use open::{Founding, Opened, adopt, open, open_with_voters};
pub use snapshots::{SnapshotConfig, SnapshotWorker, restore};
