//! The notes by which a rebuilt node keeps its name and its role.
//!
//! The leader removes a running member before that is rebuilt, so the membership no longer has its
//! role. The member therefore writes it to the file `role` before the leader is asked. When the data
//! is set aside, the role moves to the second line of the file `rebuilt`, below the name. The node then
//! asks to join in that role, whatever its flag says.

use std::fs::File;
use std::io::{self, Read, read_to_string};
use std::path::Path;

use super::set_aside::REBUILT;
use super::small_file;

const ROLE: &str = "role";

const VOTER: &str = "voter";
const READ_REPLICA: &str = "read-replica";

/// Only this many bytes of a file are read.
const LIMIT_BYTES: u64 = 1024;

fn line(file: &Path, number: usize) -> Option<String> {
    let text = read_to_string(File::open(file).ok()?.take(LIMIT_BYTES)).ok()?;
    text.lines().nth(number).map(str::to_owned)
}

/// Notes the role of a member that asks for a rebuild.
pub fn note_role(dir: &Path, is_read_replica: bool) -> io::Result<()> {
    let role = if is_read_replica { READ_REPLICA } else { VOTER };
    small_file::write(dir, ROLE, role.as_bytes(), None)
}

/// The role that was noted in a directory, if any.
pub fn noted_role(dir: &Path) -> Option<String> {
    line(&dir.join(ROLE), 0)
}

/// Writes the file `rebuilt`, with the role that was noted in the old directory.
pub fn write(dir: &Path, name: &str, role: Option<&str>) -> io::Result<()> {
    let text = role.map_or_else(|| name.to_owned(), |role| format!("{name}\n{role}"));
    small_file::write(dir, REBUILT, text.as_bytes(), None)
}

/// The name of a rebuilt node, if the directory has one.
pub fn name(dir: &Path) -> Option<String> {
    line(&dir.join(REBUILT), 0)
}

/// Whether a rebuilt node was a read replica, if the directory says so.
pub fn was_read_replica(dir: &Path) -> Option<bool> {
    line(&dir.join(REBUILT), 1).map(|role| role == READ_REPLICA)
}
