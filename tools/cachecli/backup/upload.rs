//! Copies a backup to another machine, verifies it there, and deletes old ones.
//!
//! ```text
//! PLACE/CLUSTER/2026-12-29T031500Z-5f3a/first.backup    one file for each shard
//! PLACE/CLUSTER/2026-12-29T031500Z-5f3a/complete        written after all files were read back
//! ```
//!
//! Such a folder is a *set*. Only complete sets of the same cluster are pruned, so an empty new
//! cluster can't push out the backups of the one that it has replaced.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::parts::{Part, file_name};
use super::place::Place;
use super::rclone::{self, within};
use super::sets::{self, Retention};
use crate::commands::Failure;

/// The name of the file that makes a set complete.
const COMPLETE: &str = "complete";

const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Clone, clap::Args)]
pub struct Upload {
    /// Also copy the backup to this rclone destination, such as s3:bucket/cache, and verify it there.
    /// The bucket or the folder has to exist
    #[arg(long = "upload", value_name = "PLACE", conflicts_with_all = ["check", "one_shard"],
          value_parser = parse_place)]
    pub place: Option<String>,
    /// After that, delete the uploaded backups of this cluster that are older
    #[arg(long, value_name = "DAYS", default_value_t = 14, requires = "place",
          value_parser = clap::value_parser!(u32).range(1..))]
    keep_days: u32,
    /// Keep this many of the newest backups whatever their age, the new one included
    #[arg(long, value_name = "N", default_value_t = 7, requires = "place",
          value_parser = clap::value_parser!(u32).range(1..))]
    keep_at_least: u32,
}

impl Upload {
    /// Uploads the files of a backup, which has these parts, if a place is given.
    pub fn run(&self, parts: &[Part], files: &[PathBuf]) -> Result<(), Failure> {
        let Some(place) = &self.place else { return Ok(()) };

        let shown = |text: String| without_secrets(place, &text);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let cluster = format!("{:032x}", parts[0].family());
        let set = within(&cluster, &sets::new_name(now));
        let sets_path = within(place, &cluster);
        let set_path = within(place, &set);
        let failure = |path: &str, error: io::Error| {
            Failure::Condition(shown(format!("cannot upload the backup to {path}: {error}")))
        };

        let opened = Place::open(place).map_err(|error| failure(place, error))?;
        let upload = || {
            for (part, file) in parts.iter().zip(files) {
                let copy = within(&set, &file_name(part.name()));
                opened.copy(file, &copy)?;
                verify(file, &within(place, &copy))?;
            }
            opened.touch(&within(&set, COMPLETE))
        };
        if let Err(error) = upload() {
            // No later run deletes an incomplete set.
            let _ = delete_set(&set_path);
            return Err(failure(&set_path, error));
        }
        eprintln!("cachecli: uploaded and verified: {}", shown(set_path));

        let retention = Retention { age: self.keep_days * DAY, count: self.keep_at_least as usize };
        if let Err(error) = prune(&sets_path, &retention, now) {
            let warning = format!("cannot delete the old backups in {sets_path}: {error}");
            eprintln!("cachecli: warning: {}", shown(warning));
        }

        // The backup is safe by now, and a key may lack the permission to list the whole place.
        for earlier in replaced_clusters(place, &cluster, now).unwrap_or_default() {
            let warning = format!(
                "the earlier backups in {} are of another cluster. If this one has begun empty after \
                 a loss, they have your data. Otherwise delete or move that folder",
                within(place, &earlier)
            );
            eprintln!("cachecli: warning: {}", shown(warning));
        }
        Ok(())
    }
}

/// rclone takes a place without a colon for a local folder. A relative one is most likely a mistyped
/// remote, and its backups would never leave the machine.
fn parse_place(text: &str) -> Result<String, &'static str> {
    if text.contains(':') || Path::new(text).is_absolute() {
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

/// Reads an uploaded file back, and compares it with the local one piece by piece.
fn verify(file: &Path, uploaded: &str) -> io::Result<()> {
    let ours = File::open(file)?;
    let reader = rclone::command(&["cat"]).arg(uploaded).stdout(Stdio::piped()).spawn();
    let mut reader = reader.map_err(rclone::cannot_start)?;
    let theirs = reader.stdout.take().expect("standard output is a pipe");

    // The comparison closes the pipe, so rclone also exits if a read has failed.
    let comparison = have_same_bytes(ours, theirs);
    let status = reader.wait()?;
    let is_equal = comparison?;

    if !is_equal || !status.success() {
        return Err(io::Error::other(format!("{uploaded} doesn't read back as it was written")));
    }
    Ok(())
}

fn have_same_bytes(ours: impl Read, theirs: impl Read) -> io::Result<bool> {
    let mut ours = BufReader::new(ours);
    let mut theirs = BufReader::new(theirs);
    loop {
        let one = ours.fill_buf()?;
        let other = theirs.fill_buf()?;
        let count = one.len().min(other.len());
        if count == 0 || one[..count] != other[..count] {
            return Ok(one.is_empty() && other.is_empty());
        }
        ours.consume(count);
        theirs.consume(count);
    }
}

/// The names of the complete sets in a folder.
fn complete_sets(folder: &str) -> io::Result<Vec<String>> {
    let list = ["lsf", "--recursive", "--files-only", "--max-depth", "2"];
    let listed = rclone::run(rclone::command(&list).arg(folder))?;
    let complete = listed.lines().filter_map(|path| path.strip_suffix(COMPLETE)?.strip_suffix('/'));
    Ok(complete.map(str::to_owned).collect())
}

/// The other clusters in a place whose backups have ended before those of this one began. Clusters that
/// share the place upload in turns, so they don't count.
fn replaced_clusters(place: &str, own: &str, now: Duration) -> io::Result<Vec<String>> {
    let listed = rclone::run(rclone::command(&["lsf", "--dirs-only"]).arg(place))?;
    let is_other_cluster = |name: &&str| {
        *name != own && name.len() == own.len() && name.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    let times_of = |cluster: &str| -> io::Result<Vec<Duration>> {
        let names = complete_sets(&within(place, cluster))?;
        let times = names.iter().filter_map(|name| sets::time_of(name));
        // A wrong clock has dated a set from the future.
        Ok(times.filter(|&time| time <= now).collect())
    };

    let mut replaced = Vec::new();
    for other in listed.lines().map(|name| name.trim_end_matches('/')).filter(is_other_cluster) {
        let Some(their_last) = times_of(other)?.into_iter().max() else { continue };
        if times_of(own)?.iter().all(|&time| their_last <= time) {
            replaced.push(other.to_owned());
        }
    }
    Ok(replaced)
}

/// Deletes the complete sets in a folder that have expired. `now` is the time since 1970.
fn prune(folder: &str, retention: &Retention, now: Duration) -> io::Result<()> {
    let complete = complete_sets(folder)?;
    let complete = Vec::from_iter(complete.iter().map(String::as_str));
    for name in retention.expired(&complete, now) {
        delete_set(&within(folder, name))
            .map_err(|error| io::Error::other(format!("{name}: {error}")))?;
    }
    Ok(())
}

/// Deletes a set, or what is left of it. Another machine may delete the same set meanwhile.
///
/// `rclone purge` would be one step, but in a versioned bucket it also deletes the old versions, which
/// are meant to protect the backups.
fn delete_set(set: &str) -> io::Result<()> {
    let step = |words: &[&str]| rclone::run_if_present(rclone::command(words).arg(set)).map(drop);
    // The marker goes first, so that an interruption leaves no set that only looks complete.
    step(&["delete", "--include", &format!("/{COMPLETE}")])?;
    step(&["delete"])?;
    step(&["rmdirs"])
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert!(!is_same(&ours[..19_999]));
        assert!(!is_same(&[&ours[..], &[0]].concat()));
        assert!(!is_same(&changed));
    }
}
