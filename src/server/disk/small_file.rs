//! Writes a small file durably. After a power failure, it has either its old or its new content.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use crate::os::{self, Readers, User};

/// Creates or replaces a file in a data directory, with the same permissions as the journal's
/// files. With an `owner`, only that user can read it: root may write it for a node of another
/// user.
pub fn write(dir: &Path, name: &str, bytes: &[u8], owner: Option<User>) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.tmp"));
    // A leftover isn't opened, because it could be a link to a file elsewhere.
    let _ = fs::remove_file(&temporary);
    let mut file = os::create_new(&temporary, Readers::Owner)?;
    match owner {
        Some(owner) => os::give_to(&file, owner)?,
        None => file = os::share_with_group(file, dir)?,
    }

    file.write_all(bytes)?;
    file.sync_all()?;
    drop(file);

    let directory = os::open_directory(dir)?;
    os::rename(&temporary, &dir.join(name))?;
    directory.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_without_following_a_leftover_link() {
        let dir = tempfile::tempdir().unwrap();
        let [note, other] = ["note", "other"].map(|name| dir.path().join(name));
        fs::write(&note, "an older content").unwrap();
        fs::write(&other, "other").unwrap();
        fs::hard_link(&other, note.with_extension("tmp")).unwrap();
        write(dir.path(), "note", b"new", None).unwrap();
        assert_eq!([note, other].map(|file| fs::read_to_string(file).unwrap()), ["new", "other"]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);
    }

    #[test]
    #[cfg(unix)]
    fn only_the_group_of_the_directory_shares_a_file() {
        use std::os::unix::fs::{MetadataExt, PermissionsExt};

        let dir = tempfile::tempdir().unwrap();
        let own = Some(dir.path().metadata().unwrap().uid());
        let cases = [(0o705, None, 0o600), (0o770, None, 0o660), (0o770, own, 0o600)];
        for (of_dir, owner, of_file) in cases {
            fs::set_permissions(&dir, fs::Permissions::from_mode(of_dir)).unwrap();
            write(dir.path(), "note", b"", owner).unwrap();
            assert_eq!(dir.path().join("note").metadata().unwrap().mode() & 0o777, of_file);
        }
    }
}
