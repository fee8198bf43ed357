//! The place to which backups are uploaded: a folder of this machine, or a remote of rclone.
//!
//! rclone creates whatever is missing on the way to a file. A backup would then land in a mistyped
//! bucket, or on the local disk below a share that isn't mounted. So a place is checked first: a
//! folder has to exist, and of a path in object storage, the bucket has to.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use raftcache::os::{self, Readers};
use serde_json::Value;

use super::cannot;
use super::rclone::{self, within};

/// A place that exists.
pub enum Place {
    /// A folder of this machine. It is written without rclone, which syncs no file and keeps no mode.
    Folder(PathBuf),
    /// Any other path of rclone.
    Remote(String),
}

impl Place {
    /// Finds out what a path of rclone leads to. Fails if that doesn't exist.
    pub fn open(place: &str) -> io::Result<Self> {
        if Path::new(place).is_absolute() {
            return Self::open_folder(Path::new(place));
        }

        // The name of a remote doesn't show its kind. An alias may even stand for a local folder.
        let described = rclone::run(rclone::command(&["backend", "features"]).arg(place))?;
        let described: Value = serde_json::from_str(&described).map_err(|error| {
            io::Error::other(format!("rclone's description of the destination isn't JSON: {error}"))
        })?;
        let root = described["Root"].as_str().unwrap_or_default();

        if described["Features"]["IsLocal"] == true {
            return Self::open_folder(Path::new(root));
        }
        if described["Features"]["BucketBased"] == true {
            check_bucket(place, root)?;
        } else if !exists(place)? {
            return Err(io::Error::other("the folder doesn't exist: check its name, or create it"));
        }
        Ok(Self::Remote(place.to_owned()))
    }

    fn open_folder(folder: &Path) -> io::Result<Self> {
        match fs::read_dir(folder) {
            Ok(_) => Ok(Self::Folder(folder.to_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(io::Error::other(format!(
                    "the folder {} doesn't exist: mount its share, or create it",
                    folder.display()
                )))
            }
            Err(error) => Err(io::Error::other(cannot("open", folder, error))),
        }
    }

    /// Copies a local file to a path below the place.
    pub fn copy(&self, file: &Path, path: &str) -> io::Result<()> {
        match self {
            Self::Folder(folder) => write_durably(folder, path, File::open(file)?),
            Self::Remote(remote) => {
                // rclone would take a relative path with a colon for a remote.
                let file = std::path::absolute(file)?;
                rclone::run(rclone::command(&["copyto"]).arg(file).arg(within(remote, path)))
                    .map(drop)
            }
        }
    }

    /// Creates an empty file at a path below the place.
    pub fn touch(&self, path: &str) -> io::Result<()> {
        match self {
            Self::Folder(folder) => write_durably(folder, path, io::empty()),
            Self::Remote(remote) => {
                rclone::run(rclone::command(&["touch"]).arg(within(remote, path))).map(drop)
            }
        }
    }
}

fn exists(folder: &str) -> io::Result<bool> {
    rclone::run_if_present(rclone::command(&["lsf", "--dirs-only"]).arg(folder))
}

/// Fails if the bucket of a place is known to be absent. `root` is the place's bucket and prefix.
fn check_bucket(place: &str, root: &str) -> io::Result<()> {
    // A key may lack the permission to list. The upload itself then shows whether the bucket exists.
    let is_absent = |path| matches!(exists(path), Ok(false));
    // Most services list an unused prefix as empty, but some report it like an absent bucket.
    if is_absent(place) && is_absent(without_prefix(place, root)) {
        return Err(io::Error::other("the bucket doesn't exist: check its name, or create it"));
    }
    Ok(())
}

/// The path of the bucket of a place, as far as the text of the place shows it.
fn without_prefix<'a>(place: &'a str, root: &str) -> &'a str {
    let prefix = root.trim_matches('/').split_once('/').map_or("", |(_bucket, prefix)| prefix);
    place.trim_end_matches('/').strip_suffix(prefix).unwrap_or(place)
}

/// Writes a new private file at a path below a folder, and syncs it with all names that lead to it.
fn write_durably(folder: &Path, path: &str, mut content: impl Read) -> io::Result<()> {
    let target = folder.join(path);
    let parents = Vec::from_iter(target.ancestors().skip(1).take_while(|&parent| parent != folder));
    let mut write = || {
        // `create_dir_all` would also create the folder itself, if its share has just gone away.
        for parent in parents.iter().rev() {
            match fs::create_dir(parent) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => created?,
            }
        }

        let mut file = os::create_new(&target, Readers::Owner)?;
        io::copy(&mut content, &mut file)?;
        os::sync_backup(&file)?;
        parents.iter().copied().chain([folder]).try_for_each(sync_folder)
    };
    write().map_err(|error| io::Error::other(cannot("write", &target, error)))
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};
    match os::sync_backup_directory(folder) {
        // Some network file systems have no fsync for folders, and leave the names to their server.
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_is_found_in_the_text_of_a_place() {
        assert_eq!(without_prefix("s3:bucket/a/b/", "bucket/a/b"), "s3:bucket/");
        assert_eq!(without_prefix("s3:bucket", "bucket"), "s3:bucket");
        let with_settings = ":s3,endpoint='http://host/':bucket/";
        assert_eq!(without_prefix(&format!("{with_settings}a"), "bucket/a"), with_settings);
        assert_eq!(without_prefix("alias:", "bucket/a"), "alias:");
    }
}
