//! Keeps other users of the machine out of an existing data directory.

use std::path::Path;

use crate::os;

/// The names that file systems, storage servers, macOS and Windows create at the top of a volume.
const OF_VOLUME: [&str; 11] = [
    "lost+found",
    ".snap",
    ".snapshot",
    ".snapshots",
    ".zfs",
    ".DS_Store",
    ".fseventsd",
    ".Spotlight-V100",
    ".Trashes",
    "$RECYCLE.BIN",
    "System Volume Information",
];

/// Whether a name in a data directory belongs to its volume. A node can't move or change most of
/// these, and leaves all of them alone.
pub(super) fn belongs_to_volume(name: &str) -> bool {
    OF_VOLUME.contains(&name)
}

/// Removes the permissions of other users from a directory and its entries, where this process owns
/// them. A failure is only a warning, because some file systems have no modes.
pub fn restrict(dir: &Path) {
    // A folder of snapshots is read-only, and its error would leave the remaining files readable.
    if let Err(error) = os::restrict(dir, belongs_to_volume) {
        log::warn!("cannot make {} private: {error}; check who can read it", dir.display());
    }
}
