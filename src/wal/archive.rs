//! The seam through which a node keeps the files that its journal no longer needs.
//!
//! The journal never reads such a file again, and doesn't know whether it is kept. So nothing that
//! happens to the archive can change what a node recovers.

use std::io;

use super::error::is_full;
use crate::raft::Index;

/// A place for old segments and snapshots, on the disk of the journal.
pub(crate) trait Archive: Send + Sync {
    /// Takes a file out of the data directory. Returns false if it has to be removed as usual.
    fn take(&self, name: &str) -> bool;

    /// Tells the archive that the log lacks entries up to this index, because a snapshot has
    /// replaced them.
    fn note_gap(&self, last: Index);

    /// The size of its files.
    fn bytes(&self) -> u64;

    /// Deletes some of its files at once, because the disk is full. Returns false if it has none.
    fn free_space(&self) -> bool;
}

/// Runs an operation that takes disk space, and again as long as removed files or the archive free some.
pub(super) fn with_space<T>(
    await_discarded: fn() -> bool,
    archive: Option<&dyn Archive>,
    mut operation: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    loop {
        match operation() {
            Err(error) if is_full(&error) => {}
            result => return result,
        }

        let has_freed = await_discarded() || archive.is_some_and(Archive::free_space);
        if !has_freed {
            // Another thread may have freed the last of it since the attempt.
            return operation();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_only_once_its_removed_files_are_freed() {
        let third_attempt = || {
            let mut failures = 0..2;
            move || failures.next().map_or(Ok(()), |_| Err(io::ErrorKind::StorageFull.into()))
        };
        assert!(with_space(|| true, None, third_attempt()).is_ok());
        assert!(with_space(|| false, None, third_attempt()).is_err());
    }
}
