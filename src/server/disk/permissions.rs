//! Keeps other users of the machine out of an existing data directory.
//!
//! A directory *belongs to a group* if the group has rights to it, and if it has the setgid bit, or
//! another owner or group than this process. Kubernetes prepares volumes like that, and the next
//! process may run as another user of the group. So such a group keeps its rights.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use crate::server::system::os;

const SETGID: u32 = 0o2000;
const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;

/// The names that file systems, storage servers and macOS create at the top of a volume.
const OF_VOLUME: [&str; 9] = [
    "lost+found",
    ".snap",
    ".snapshot",
    ".snapshots",
    ".zfs",
    ".DS_Store",
    ".fseventsd",
    ".Spotlight-V100",
    ".Trashes",
];

/// Whether a name in a data directory belongs to its volume. A node can't move or change most of
/// these, and leaves all of them alone.
pub(super) fn belongs_to_volume(name: &str) -> bool {
    OF_VOLUME.contains(&name)
}

/// Takes the rights of other users from a directory and its entries, where this process owns them.
/// A failure is only a warning, because some file systems have no modes.
pub fn restrict(dir: &Path) {
    if let Err(error) = try_restrict(dir) {
        log::warn!("cannot make {} private: {error}; check who can read it", dir.display());
    }
}

fn try_restrict(dir: &Path) -> io::Result<()> {
    let (found, (user, group)) = (dir.metadata()?, os::user_and_group());
    let is_assigned = found.mode() & SETGID != 0 || (found.uid(), found.gid()) != (user, group);
    let shared_with = (is_assigned && found.mode() & GROUP != 0).then_some(found.gid());
    if let Some(group) = shared_with {
        log::warn!(
            "{} belongs to group {group}, which keeps its rights to the data; if that isn't \
             intended, give the directory to this user with mode 0700",
            dir.display()
        );
    }
    let restrict = |path: &Path, found: Metadata| {
        let unwanted = if shared_with == Some(found.gid()) { OTHERS } else { GROUP | OTHERS };
        if found.uid() != user || found.is_symlink() || found.mode() & unwanted == 0 {
            return Ok(());
        }
        fs::set_permissions(path, Permissions::from_mode(found.mode() & !unwanted))
    };
    restrict(dir, found)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // A folder of snapshots is read-only, and the error would leave the remaining files open.
        if entry.file_name().to_str().is_some_and(belongs_to_volume) {
            continue;
        }
        restrict(&entry.path(), entry.metadata()?)?;
    }
    Ok(())
}
