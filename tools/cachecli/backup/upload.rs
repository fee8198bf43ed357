//! Copies a backup to another machine with rclone, verifies it there, and deletes old ones.
//!
//! ```text
//! PLACE/CLUSTER/2026-12-29T031500Z-5f3a/first.backup    one file for each shard
//! PLACE/CLUSTER/2026-12-29T031500Z-5f3a/complete        written after all files were read back
//! ```
//!
//! Such a folder is a *set*. Only complete sets of the same cluster are ever deleted, so an empty new
//! cluster can't push out the backups of the one that it has replaced.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::parts::{Part, file_name};
use crate::commands::Failure;

/// The name of the file that makes a set complete.
const COMPLETE: &str = "complete";

/// The time in the name of a set. It has no colon, which rclone could take for the end of a remote.
const TIME_FORMAT: &str = "%Y-%m-%dT%H%M%SZ";

/// The variable that tells rclone how often to repeat each request.
const RETRIES_VARIABLE: &str = "RCLONE_LOW_LEVEL_RETRIES";

const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Clone, clap::Args)]
pub struct Upload {
    /// Also copy the backup to this place of rclone, such as s3:bucket/cache, and verify it there
    #[arg(long = "upload", value_name = "PLACE", conflicts_with_all = ["check", "one_shard"],
          value_parser = parse_place)]
    pub place: Option<String>,
    /// After that, delete the uploaded backups of this cluster that are older
    #[arg(long, value_name = "DAYS", default_value_t = 14, requires = "place",
          value_parser = clap::value_parser!(u32).range(1..))]
    keep_days: u32,
}

impl Upload {
    /// Uploads the files of a backup, which has these parts, if a place is given.
    pub fn run(&self, parts: &[Part], files: &[PathBuf]) -> Result<(), Failure> {
        let Some(place) = &self.place else { return Ok(()) };
        let sets = within(place, &format!("{:032x}", parts[0].family()));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let set = within(&sets, &name_of_set(now));
        let (shown_sets, shown_set) = (without_secrets(place, &sets), without_secrets(place, &set));
        if let Err(error) = upload_set(&set, parts, files) {
            // No later run deletes an incomplete set.
            let _ = rclone(&["purge"]).arg(&set).stderr(Stdio::null()).output();
            let error = without_secrets(place, &error.to_string());
            let reason = format!("cannot upload the backup to {shown_set}: {error}");
            return Err(Failure::Condition(reason));
        }
        eprintln!("cachecli: uploaded and verified: {shown_set}");
        if let Err(error) = prune(&sets, now.saturating_sub(self.keep_days * DAY)) {
            eprintln!("cachecli: warning: cannot delete the old backups in {shown_sets}: {error}");
        }
        Ok(())
    }
}

/// rclone takes a place without a colon for a local folder. A relative one is most likely a mistyped
/// remote, and its backups would never leave the machine.
fn parse_place(text: &str) -> Result<String, &'static str> {
    if text.contains(':') || text.starts_with('/') {
        return Ok(text.to_owned());
    }
    Err("name a remote of rclone, as in s3:bucket/cache, or the absolute path of a mounted folder")
}

/// Hides the place in a text if it has settings, such as `:s3,secret_access_key=…:bucket`.
fn without_secrets(place: &str, text: &str) -> String {
    if place.contains('=') {
        return text.replace(place.trim_end_matches('/'), "PLACE");
    }
    text.to_owned()
}

/// The path of a name in a folder. In `remote:`, a slash would lead to the root of that machine.
fn within(folder: &str, name: &str) -> String {
    let separator = if folder.ends_with([':', '/']) { "" } else { "/" };
    format!("{folder}{separator}{name}")
}

/// The random part keeps the sets of two machines apart whose timers fire together.
fn name_of_set(now: Duration) -> String {
    let time = Timestamp::from_second(now.as_secs().cast_signed()).unwrap_or_default();
    format!("{}-{:04x}", time.strftime(TIME_FORMAT), RandomState::new().hash_one(()) as u16)
}

/// The time in the name of a set, since 1970.
fn time_of_set(name: &str) -> Option<Duration> {
    let (time, _) = name.rsplit_once('-')?;
    let time = DateTime::strptime(TIME_FORMAT, time).ok()?.to_zoned(TimeZone::UTC).ok()?;
    Some(Duration::from_secs(time.timestamp().as_second().try_into().ok()?))
}

fn upload_set(set: &str, parts: &[Part], files: &[PathBuf]) -> io::Result<()> {
    for (part, file) in parts.iter().zip(files) {
        let uploaded = within(set, &file_name(part.name()));
        // rclone would take a relative path with a colon for a remote.
        finish(rclone(&["copyto"]).arg(std::path::absolute(file)?).arg(&uploaded))?;
        verify(file, &uploaded)?;
    }
    finish(rclone(&["touch"]).arg(within(set, COMPLETE))).map(drop)
}

/// Reads an uploaded file back, and compares it with the local one piece by piece.
fn verify(file: &Path, uploaded: &str) -> io::Result<()> {
    let mut reader =
        rclone(&["cat"]).arg(uploaded).stdout(Stdio::piped()).spawn().map_err(explain)?;
    let theirs = reader.stdout.take().expect("standard output is a pipe");
    let is_equal = File::open(file).and_then(|ours| have_same_bytes(ours, theirs));
    match (is_equal?, reader.wait()?.success()) {
        (true, true) => Ok(()),
        _ => Err(io::Error::other(format!("{uploaded} doesn't read back as it was written"))),
    }
}

fn have_same_bytes(ours: impl Read, theirs: impl Read) -> io::Result<bool> {
    let (mut ours, mut theirs) = (BufReader::new(ours), BufReader::new(theirs));
    loop {
        let (one, other) = (ours.fill_buf()?, theirs.fill_buf()?);
        let count = one.len().min(other.len());
        if count == 0 || one[..count] != other[..count] {
            return Ok(one.is_empty() && other.is_empty());
        }
        ours.consume(count);
        theirs.consume(count);
    }
}

/// Deletes the complete sets in a folder that are from before a time.
fn prune(sets: &str, oldest_kept: Duration) -> io::Result<()> {
    let list = ["lsf", "--recursive", "--files-only", "--max-depth", "2"];
    let listed = finish(rclone(&list).arg(sets))?;
    let complete = listed.lines().filter_map(|path| path.strip_suffix(COMPLETE)?.strip_suffix('/'));
    for name in complete.filter(|name| time_of_set(name).is_some_and(|time| time < oldest_kept)) {
        finish(rclone(&["purge"]).arg(within(sets, name)))?;
    }
    Ok(())
}

/// Prepares rclone with a verb and its options. Only paths may follow.
fn rclone(words: &[&str]) -> Command {
    let mut command = Command::new("rclone");
    command.args(words).arg("--").stdin(Stdio::null());
    // With its own default, rclone tries a server that is down for more than ten minutes.
    if std::env::var_os(RETRIES_VARIABLE).is_none() {
        command.env(RETRIES_VARIABLE, "3");
    }
    command
}

/// Runs rclone, which reports its own errors, and returns its output.
fn finish(command: &mut Command) -> io::Result<String> {
    let output = command.stderr(Stdio::inherit()).output().map_err(explain)?;
    if !output.status.success() {
        return Err(io::Error::other(format!("rclone has ended with {}", output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn explain(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot run rclone ({error}): install it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_set_has_its_time_and_other_names_have_none() {
        let time = Duration::from_secs(1_798_514_100);
        assert!(name_of_set(time).starts_with("2026-12-29T031500Z-"));
        assert_eq!(time_of_set(&name_of_set(time)), Some(time));
        assert_eq!(["keep-me", "2020-01-01", ""].map(time_of_set), [None; 3]);
    }

    #[test]
    fn only_a_place_with_settings_is_hidden() {
        let shown = |place| without_secrets(place, &within(place, "set"));
        assert_eq!(shown("s3:bucket"), "s3:bucket/set");
        assert_eq!(shown(":s3,secret_access_key=SECRET:bucket/"), "PLACE/set");
    }

    #[test]
    fn a_copy_that_is_shorter_longer_or_changed_differs() {
        let ours = Vec::from_iter((0..20_000).map(|number| number as u8));
        let is_same =
            |theirs: &[u8]| have_same_bytes(&ours[..], theirs[..7].chain(&theirs[7..])).unwrap();
        let mut changed = ours.clone();
        changed[19_999] ^= 1;
        assert!(is_same(&ours));
        assert!(
            !is_same(&ours[..19_999])
                && !is_same(&[&ours[..], &[0]].concat())
                && !is_same(&changed)
        );
    }
}
