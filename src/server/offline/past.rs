//! What `cached history` and `cached rewind` share: opening a directory, reading times, and showing
//! times and writes.

use std::io;
use std::path::Path;

use jiff::Timestamp;

use crate::os;
use crate::raft::{ClusterId, Index};
use crate::replica::storage::history::changes::LoggedWrite;
use crate::replica::storage::history::{FOLDER, History, Reach, explain, is_part_of_history};
use crate::request::Key;
use crate::server::disk::folder::{Folder, PlainFile};
use crate::server::system::platform;
use crate::util::units;
use crate::wal::past::End;
use crate::wal::{Disk, Identity};

/// The files are listed again at most this often, if a running node has deleted one meanwhile.
const MAX_ATTEMPTS: usize = 20;

/// At most this many bytes of a key's name are shown.
const SHOWN_BYTES: usize = 200;

/// Opens all files of a data directory before it reads any. So a node can delete them meanwhile.
pub fn open(dir: &Path) -> Result<(ClusterId, History<PlainFile>), String> {
    os::raise_descriptor_limit();
    let identity =
        Identity::load(&Folder::ReadOnly(dir.to_owned())).map_err(|error| explain(&error))?;
    let Some(cluster) = identity.and_then(|identity| identity.cluster) else {
        return Err(format!("{} holds no member's data: check --data-dir", dir.display()));
    };

    let mut files = open_files(dir);
    for _ in 1..MAX_ATTEMPTS {
        if files.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            files = open_files(dir);
        }
    }
    let files = files.map_err(|error| format!("cannot read {}: {error}", dir.display()))?;

    let history = History::of_files(cluster, files).map_err(|error| explain(&error))?;
    for reason in &history.unusable {
        eprintln!("cached: warning: this file is left out: {reason}");
    }
    Ok((cluster, history))
}

/// The subfolder comes last, so that a file that is moved there meanwhile is found.
fn open_files(dir: &Path) -> io::Result<Vec<(String, PlainFile)>> {
    let mut files = Vec::new();
    for root in [dir.to_owned(), dir.join(FOLDER)].into_iter().filter(|root| root.is_dir()) {
        let folder = Folder::ReadOnly(root);
        for name in folder.list()?.iter().filter(|name| is_part_of_history(name)) {
            files.push((folder.path(name), folder.open(name)?));
        }
    }
    Ok(files)
}

/// Reads a time with its zone, or a duration that has passed since. Returns milliseconds since 1970.
pub fn parse_time(text: &str) -> Result<u64, String> {
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(time.as_millisecond().max(0).cast_unsigned());
    }
    match units::duration(text) {
        Ok(age) if !text.ends_with(|c: char| c.is_ascii_digit()) => {
            Ok(platform::now().wall_ms.saturating_sub(age.as_millis() as u64))
        }
        _ => Err("write a time with its zone, like 2026-12-29T14:05:00Z or \
                  2026-12-29T15:05:00+01:00, or an age, like 10m"
            .to_owned()),
    }
}

/// Formats milliseconds since 1970. The first entries of a cluster have no time.
pub fn show_time(wall_ms: u64) -> String {
    match Timestamp::from_millisecond(wall_ms.cast_signed()) {
        Ok(time) if wall_ms > 0 => format!("{time:.3}"),
        _ => "-".to_owned(),
    }
}

/// Formats the place of a write, given its number in a bundle. The first has only the entry's index.
pub fn show_place(index: Index, number: usize) -> String {
    if number == 1 { index.to_string() } else { format!("{index}.{number}") }
}

/// Formats a write with one of its keys.
pub fn show_change(change: &LoggedWrite, key: Option<&Key>) -> String {
    let mut fields = vec![change.command.to_owned()];
    if let Some(db) = key.map(|key| key.db).or(change.db) {
        fields.push(format!("db{db}"));
    }
    if let Some(key) = key {
        fields.push(quoted(&key.name));
    }
    if change.keys.len() > 1 {
        fields.push(format!("and {} more", change.keys.len() - 1));
    }
    if change.is_scripted {
        fields.push("(script)".to_owned());
    }
    fields.join("  ")
}

/// Quotes a name, and escapes everything that a terminal wouldn't show as text.
fn quoted(name: &[u8]) -> String {
    let shown = &name[..name.len().min(SHOWN_BYTES)];
    let rest = if shown.len() < name.len() { "…" } else { "" };
    match str::from_utf8(shown) {
        Ok(text) => format!("{text:?}{rest}"),
        Err(_) => format!("\"{}\"{rest}", shown.escape_ascii()),
    }
}

/// Says in a line for each stretch and gap how far a directory reaches.
pub fn describe(reaches: &[Reach]) -> String {
    let mut lines = Vec::new();
    for Reach { base, first, last, commit, end } in reaches {
        lines.push(match base {
            Some((Index(0), _)) => {
                format!("rewind reaches from the cluster's beginning to entry {last}")
            }
            Some((index, wall_ms)) => {
                let time = show_time(*wall_ms);
                format!(
                    "rewind reaches from the state after entry {index} ({time}) to entry {last}"
                )
            }
            None => format!("the entries {first} to {last} have no snapshot to begin with"),
        });

        match end {
            End::Log if commit < last => {
                lines.push(format!("the entries after {commit} aren't marked as committed here"));
            }
            End::Log => {}
            End::Snapshot => lines.push("gap: this node has then received a snapshot".to_owned()),
            End::MissingSegment => lines.push("gap: a part of the log is missing".to_owned()),
            End::Damage(file) => lines.push(format!("gap: {file} is damaged")),
        }
    }
    if lines.is_empty() { "there is no entry".to_owned() } else { lines.join("\n") }
}
