//! Sets the files of a data directory aside, and tells a used directory from an unused one.
//!
//! The `operator_files` are those that flags name, such as the log file and the certificate. They may
//! lie in the data directory, but don't count as its content, and keep their paths.

use std::fs::DirEntry;
use std::io;
use std::path::{Path, PathBuf};

use super::key_file::{self, KeyFile};
use super::permissions;
use crate::os;
use crate::replica::storage::backup::SEED;
use crate::wal::{Identity, StdDisk};

/// Files that are set aside within the data directory go to a folder whose name begins like this.
const OLD: &str = "old-";

/// The name of the file that marks a rebuilt directory; see
/// [`rebuild`](crate::server::lifecycle::rebuild).
pub const REBUILT: &str = "rebuilt";

/// The name of the file that holds the role of a node during its rebuild.
pub(crate) const ROLE: &str = "role";

/// The name of the file that marks an unused cluster whose files are to be set aside. It holds the
/// client address of the node that has [invited](crate::server::lifecycle::invitation) this one.
pub const LEAVING: &str = "leaving";

/// The name that [`LEAVING`] has from then on, until the node is a member.
pub const INVITED: &str = "invited";

/// The name of the file that marks a seed whose node has seen another cluster working.
pub(crate) const HELD: &str = "restored-held";

/// Whether a file may exist in an unused directory. Such files stay there when a rebuild moves the
/// others away.
pub fn may_remain(name: &str) -> bool {
    matches!(name, StdDisk::LOCK | SEED | HELD | REBUILT | ROLE | LEAVING | INVITED)
        || name.starts_with(OLD)
        || permissions::belongs_to_volume(name)
}

/// Whether a directory has the data of a node or a restored backup, or is that of a node which has
/// just set its data aside. An operator's files, such as the log, don't count.
pub(crate) fn has_been_used(dir: &Path) -> bool {
    let is_of_node = |name: &String| {
        matches!(&**name, SEED | REBUILT | ROLE | LEAVING | INVITED)
            || [Identity::NAME, "journal", OLD].iter().any(|start| name.starts_with(start))
    };
    if names_in(dir).is_ok_and(|names| names.iter().any(is_of_node)) {
        return true;
    }

    // A node that starts over as a new one renames its directory, and leaves an empty one.
    let Some(name) = dir.file_name() else { return false };
    dir.exists() && dir.with_file_name(format!("{}.{OLD}1", name.display())).exists()
}

/// Returns a file that keeps a node from using a directory without an identity. Temporary files
/// don't count, because an interrupted start may have left them.
pub fn unexpected_file(names: &[String]) -> Option<&String> {
    let unexpected = names.iter().filter(|name| !may_remain(name) && !name.ends_with(".tmp"));
    // A journal is the clearest example in an error about a missing identity, and `identity-2` the
    // most confusing one.
    let rank = |name: &str| (name.starts_with(Identity::NAME), !name.starts_with("journal"));
    unexpected.min_by_key(|name| (rank(name), *name))
}

/// Returns the names of all files in a directory, or none if it doesn't exist.
pub fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let name = |entry: io::Result<DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    entries.map(name).collect()
}

/// Returns the names in a data directory, except for the operator's: those that lead to a file that
/// a flag names, and their rotated copies, such as `cached.log.1` and `cached.log-20260101`.
pub(crate) fn own_names(dir: &Path, operator_files: &[PathBuf]) -> io::Result<Vec<String>> {
    // Links may form a circle.
    const MAX_PATHS: usize = 256;

    let mut names = names_in(dir)?;
    let inode = |path: &Path| os::file_id(path).ok();
    let mut paths: Vec<_> = operator_files.iter().flat_map(std::path::absolute).collect();

    // The list grows by the target of each link on a path.
    for next in 0..MAX_PATHS {
        let Some(path) = paths.get(next).cloned() else { break };
        for step in path.ancestors() {
            let (Some(parent), Some(named)) = (step.parent(), step.file_name()) else { continue };
            if let (Ok(target), Ok(parent)) = (step.read_link(), parent.canonicalize()) {
                paths.push(parent.join(target));
            }

            if inode(parent) == inode(dir) {
                names.retain(|name| !is_same_or_rotated(name, &named.to_string_lossy()));
            }
        }
    }
    Ok(names)
}

fn is_same_or_rotated(name: &str, original: &str) -> bool {
    let Some(ending) = name.strip_prefix(original) else { return false };
    ending.is_empty() || ending.starts_with('.') || ending.starts_with("-20")
}

/// Renames a directory that this process has locked to `DIR.old-N`, or moves its files to
/// `DIR/old-N`.
pub fn put_aside(dir: &Path, operator_files: &[PathBuf]) -> io::Result<()> {
    // A directory on which a volume is mounted can't be renamed, and on Windows neither can one with
    // open files. A link shouldn't be, because it points to a disk with enough space. The operator's
    // files and the note of the role have to keep their paths.
    let has_operator_files = own_names(dir, operator_files)?.len() < names_in(dir)?.len();
    let old = if dir.is_symlink() || has_operator_files || dir.join(ROLE).exists() {
        move_aside(dir, operator_files)?
    } else {
        rename_aside(dir).or_else(|_| move_aside(dir, operator_files))?
    };
    announce(&old);
    Ok(())
}

/// Makes old data private, and tells the operator where it is.
pub fn announce(old: &Path) {
    permissions::restrict(old);
    log::warn!(
        "the old data directory is now {}; delete it when the node works again",
        old.display()
    );
}

fn rename_aside(dir: &Path) -> io::Result<PathBuf> {
    let name = dir
        .file_name()
        .ok_or_else(|| io::Error::other("the directory has no name that could be changed"))?;
    let old = first_free(|n| {
        let mut name = name.to_owned();
        name.push(format!(".{OLD}{n}"));
        dir.with_file_name(name)
    })?;
    std::fs::rename(dir, &old)?;
    Ok(old)
}

/// Moves the key file and the identity last. If this is interrupted, the next start finds the
/// directory damaged, doesn't take it for a new one, and can still ask the members.
pub fn move_aside(dir: &Path, operator_files: &[PathBuf]) -> io::Result<PathBuf> {
    let old = first_free(|n| dir.join(format!("{OLD}{n}")))?;
    std::fs::create_dir(&old)?;

    let mut names = own_names(dir, operator_files)?;
    names.retain(|name| !may_remain(name));
    names.sort_by_key(|name| {
        (name == Identity::NAME, name.starts_with(Identity::NAME), name == key_file::NAME)
    });
    for name in names {
        os::rename(&dir.join(&name), &old.join(&name))?;
    }

    // Otherwise a power failure could lose both the old and the new name of a file.
    os::sync_directory(&old)?;
    Ok(old)
}

fn first_free(numbered: impl Fn(u32) -> PathBuf) -> io::Result<PathBuf> {
    let free = (1..).map(numbered).find(|path| !path.exists());
    free.ok_or_else(|| io::Error::other("all names for the old directory are taken"))
}

/// The number of old copies within a directory.
pub fn count_within(dir: &Path, operator_files: &[PathBuf]) -> io::Result<usize> {
    Ok(own_names(dir, operator_files)?.iter().filter(|name| name.starts_with(OLD)).count())
}

/// Finds the newest key file that was set aside, also by an earlier start that was interrupted.
pub fn keys_set_aside(dir: &Path) -> Option<KeyFile> {
    let newest = newest_with(dir, key_file::NAME)?;
    KeyFile::load(&newest).ok()?.filter(|file| file.ring.is_demanded)
}

/// Finds the old copy of a directory that has the newest file with this name.
pub(super) fn newest_with(dir: &Path, name: &str) -> Option<PathBuf> {
    let beside = format!("{}.{OLD}", dir.file_name().unwrap_or_default().display());
    let mut old = Vec::new();
    for (place, prefix) in [(dir.to_owned(), OLD), (dir.join(".."), &beside)] {
        let names = names_in(&place).unwrap_or_default().into_iter();
        old.extend(names.filter(|name| name.starts_with(prefix)).map(|name| place.join(name)));
    }

    // In a shared directory such as /tmp, another user could have planted a key.
    let owner = os::owner_of(&dir.join(Identity::NAME)).ok()?;
    let dated = old.into_iter().filter_map(|old| {
        let file = old.join(name);
        if os::owner_of(&file).ok()? != owner {
            return None;
        }
        Some((file.metadata().ok()?.modified().ok()?, old))
    });
    dated.max().map(|(_, newest)| newest)
}
