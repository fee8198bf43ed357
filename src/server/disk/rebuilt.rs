//! The notes by which a rebuilt node keeps its name and its role.
//!
//! The file `rebuilt` holds the name. The leader removes a running member before that is rebuilt, so
//! the membership no longer has its role. The member therefore writes it to the file `role` before the
//! leader is asked, and later joins in that role, whatever its flag says. The file stays in its place
//! while the data is set aside, so no crash can lose it.

use std::fs::File;
use std::io::{self, Read, read_to_string};
use std::path::Path;

use super::set_aside::{REBUILT, ROLE};
use super::small_file;

const VOTER: &str = "voter";
const READ_REPLICA: &str = "read-replica";

/// Only this many bytes of a file are read.
const LIMIT_BYTES: u64 = 1024;

fn first_line(file: &Path) -> Option<String> {
    let text = read_to_string(File::open(file).ok()?.take(LIMIT_BYTES)).ok()?;
    text.lines().next().map(str::to_owned)
}

/// Notes the role of a member that asks for a rebuild.
pub fn note_role(dir: &Path, is_read_replica: bool) -> io::Result<()> {
    let role = if is_read_replica { READ_REPLICA } else { VOTER };
    small_file::write(dir, ROLE, role.as_bytes(), None)
}

/// Whether the node was a read replica when it asked for a rebuild, if it has noted its role.
pub fn was_read_replica(dir: &Path) -> Option<bool> {
    first_line(&dir.join(ROLE)).map(|role| role == READ_REPLICA)
}

/// Deletes both notes, once the rebuilt node is a member.
pub fn delete_notes(dir: &Path) -> io::Result<()> {
    if dir.join(ROLE).exists() {
        std::fs::remove_file(dir.join(ROLE))?;
    }
    std::fs::remove_file(dir.join(REBUILT))
}

/// Writes the name of a node that is rebuilt.
pub fn note_name(dir: &Path, name: &str) -> io::Result<()> {
    small_file::write(dir, REBUILT, name.as_bytes(), None)
}

/// The name of a rebuilt node, if the directory has one.
pub fn name(dir: &Path) -> Option<String> {
    first_line(&dir.join(REBUILT))
}
