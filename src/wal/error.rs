//! The errors of the journal and the snapshot files. Operators see their messages, so each names
//! the file, the cause, and what to do.

use std::io;

use crate::raft::{EntryId, Index};
use crate::util::format::{Format, VERSION};

/// The command that rebuilds a node whose disk has lost data. Its peers have all of it.
pub const REBUILD: &str = "cached --rebuild --join ADDRESS_OF_A_MEMBER";

/// A result that can fail with a [`WalError`], unless it names another error.
pub type Result<T, E = WalError> = std::result::Result<T, E>;

/// An error of the journal or of a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The disk doesn't hold what was written and synced. Nothing on it was changed.
    #[error(
        "{}; refusing to guess what it held. To rebuild this node from its peers: {REBUILD}",
        describe_damage(file, *offset, *index, what)
    )]
    Damaged {
        /// The path of the file.
        file: String,
        /// The offset in the file.
        offset: u64,
        /// The log index at this offset, or the one that would come next.
        index: Option<Index>,
        /// A description of the damage.
        what: String,
    },
    /// The file is intact, but it belongs to another cluster, node or program.
    #[error("{file}: {what}; is this the right data directory?")]
    Foreign {
        /// The path of the file.
        file: String,
        /// What is wrong with the file, for example that it belongs to another cluster.
        what: String,
    },
    /// The directory is marked with a cluster format that this version doesn't read.
    #[error(
        "{file}: the data has {format}, which version {VERSION} can't read; it is intact, so start \
         this node with a later version"
    )]
    TooNew {
        /// The path of the identity file.
        file: String,
        /// The format of the directory.
        format: Format,
    },
    /// There is no space. The journal has written nothing, and the call can be repeated. A snapshot
    /// file that was being written or received has to be given up.
    #[error("{file}: the disk is full; free some disk space, then start this node again")]
    Full {
        /// The path of the file that could not grow.
        file: String,
    },
    /// A sync has failed, so it is unknown what the disk holds. The process has to exit. A second
    /// sync would report success, even for pages that are lost already.
    #[error(
        "{file}: sync failed, so the disk may have lost data: {source}; check the disk, then start \
         this node again"
    )]
    Sync {
        /// The path of the file.
        file: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another file operation has failed.
    #[error("{file}: cannot {what}: {source}")]
    Io {
        /// The operation, as a verb.
        what: &'static str,
        /// The path of the file.
        file: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The journal is unusable since an earlier error.
    #[error("the write-ahead log has stopped after an earlier error; see the node's log")]
    Stopped,
    /// The requested entries were deleted by compaction. Their effects are in a snapshot.
    #[error("the write-ahead log begins at index {first}; earlier entries are only in a snapshot")]
    Compacted {
        /// The index of the first entry that can still be read.
        first: Index,
    },
    /// A snapshot can't be completed before the log is durable up to its last entry.
    #[error("the snapshot at {last} is ahead of the log, which is durable up to {durable}")]
    SnapshotTooEarly {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The index up to which the journal is durable.
        durable: Index,
    },
    /// A new snapshot was announced, but it doesn't match the log, or its file is missing.
    #[error("the snapshot at {last} can't be used: {what}")]
    SnapshotRejected {
        /// The last entry of the snapshot.
        last: EntryId,
        /// Why the snapshot can't be used.
        what: &'static str,
    },
}

impl WalError {
    /// The error for damage at an offset of a file, if the log index there isn't known.
    pub(crate) fn damaged(file: String, offset: u64, what: impl ToString) -> Self {
        Self::Damaged { file, offset, index: None, what: what.to_string() }
    }

    /// The message without the advice to rebuild the node, for a node that may recover by itself.
    pub(crate) fn without_rebuild_advice(&self) -> String {
        match self {
            Self::Damaged { file, offset, index, what } => {
                describe_damage(file, *offset, *index, what)
            }
            other => other.to_string(),
        }
    }
}

fn describe_damage(file: &str, offset: u64, index: Option<Index>, what: &str) -> String {
    let index = index.map_or(String::new(), |index| format!(" (log index {index})"));
    format!("{file}: damaged at byte {offset}{index}: {what}")
}

/// Turns the error of a file operation into a [`WalError`]. The path is only built if there is an
/// error.
pub(crate) trait FileContext<T> {
    /// For operations that are neither a sync nor one of the kinds below.
    fn at(self, what: &'static str, file: impl FnOnce() -> String) -> Result<T>;
    /// For reading data back that was synced. An unreadable sector counts as damage, so that the
    /// node can fall back on its older snapshot.
    fn read_back(self, offset: u64, file: impl FnOnce() -> String) -> Result<T>;
    /// For operations that take new space, and so may find the disk full.
    fn growing(self, what: &'static str, file: impl FnOnce() -> String) -> Result<T>;
    /// For a sync of a file or of the directory.
    fn synced(self, file: impl FnOnce() -> String) -> Result<T>;
    /// For a sync of a file that has grown. Some file systems notice only now that they are full.
    fn synced_growing(self, file: impl FnOnce() -> String) -> Result<T>;
    /// For opening a file that may not exist. If it doesn't, this returns `None`.
    fn if_exists(self, file: impl FnOnce() -> String) -> Result<Option<T>>;
}

impl<T> FileContext<T> for io::Result<T> {
    fn at(self, what: &'static str, file: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|source| WalError::Io { what, file: file(), source })
    }

    fn read_back(self, offset: u64, file: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|error| WalError::damaged(file(), offset, format!("unreadable: {error}")))
    }

    fn growing(self, what: &'static str, file: impl FnOnce() -> String) -> Result<T> {
        match self {
            Err(error) if is_full(&error) => Err(WalError::Full { file: file() }),
            other => other.at(what, file),
        }
    }

    fn synced(self, file: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|source| WalError::Sync { file: file(), source })
    }

    fn synced_growing(self, file: impl FnOnce() -> String) -> Result<T> {
        match self {
            Err(error) if is_full(&error) => Err(WalError::Full { file: file() }),
            other => other.synced(file),
        }
    }

    fn if_exists(self, file: impl FnOnce() -> String) -> Result<Option<T>> {
        match self {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            other => other.at("open", file).map(Some),
        }
    }
}

/// Whether there is no space, on the disk or in the user's quota.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
