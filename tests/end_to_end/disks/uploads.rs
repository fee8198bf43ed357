//! Uploads backups to folders, and prunes them there. `tests/packages/checks/uploads.py` covers S3.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use jiff::{SignedDuration, Timestamp};

use super::disasters::shell;
use crate::support::processes::Cluster;
use crate::support::tools::find;

/// The command that uploads a backup to the folder `place`.
const UPLOAD: &str = "cachecli backup local --upload $PWD/place";

/// Starts a node with an empty folder `place` beside it, unless one of these tools is missing.
fn start_with(tools: &[&str]) -> Option<Cluster> {
    for tool in tools {
        find(tool)?;
    }
    let cluster = Cluster::one(&[]);
    shell(&cluster, "mkdir place", 0);
    Some(cluster)
}

fn children(folder: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn only_child(folder: &Path) -> PathBuf {
    let mut all = children(folder);
    assert_eq!(all.len(), 1, "{all:?}");
    all.pop_first().unwrap()
}

/// Returns the empty folder for the sets of the cluster, whose name only an upload shows.
fn folder_of_sets(cluster: &Cluster) -> PathBuf {
    shell(cluster, &format!("{UPLOAD} && rm -r place/*/*"), 0);
    only_child(&cluster.dir.path().join("place"))
}

/// Adds a complete set of this age in days. One with a negative age is from the future.
fn add_set(sets: &Path, days: i64) -> PathBuf {
    let time = Timestamp::now() - SignedDuration::from_hours(24 * days);
    let set = sets.join(format!("{}-added", time.strftime("%Y-%m-%dT%H%M%SZ")));
    fs::create_dir(&set).unwrap();
    for name in ["first.backup", "complete"] {
        fs::write(set.join(name), "").unwrap();
    }
    set
}

#[test]
fn the_newest_complete_sets_stay_at_any_age() {
    let Some(cluster) = start_with(&["rclone"]) else { return };
    let sets = folder_of_sets(&cluster);
    let ages = [-40, -30, 15, 16, 17, 18, 19, 20, 21, 22, 23];
    let added = ages.map(|days| (days, add_set(&sets, days)));
    // The set of 16 days ago is incomplete, so it is neither counted nor deleted.
    fs::remove_file(added[3].1.join("complete")).unwrap();
    let ages_left_by = |flags: &str| {
        let said = shell(&cluster, &format!("{UPLOAD} {flags}"), 0);
        assert!(!said.contains("warning"), "{said}");
        Vec::from_iter(added.iter().filter(|(_, set)| set.exists()).map(|&(days, _)| days))
    };
    assert_eq!(ages_left_by(""), [-40, -30, 15, 16, 17, 18, 19, 20, 21]);
    assert_eq!(ages_left_by("--keep-at-least 1 --keep-days 20"), [-40, -30, 15, 16, 17, 18, 19]);
    // Three sets are new by now.
    assert_eq!(ages_left_by("--keep-at-least 5"), [-40, -30, 15, 16, 17]);
    assert_eq!(ages_left_by("--keep-at-least 1"), [-40, -30, 16]);
    assert_eq!(children(&sets).len(), 3 + 4);
    shell(&cluster, &format!("{UPLOAD} --keep-at-least 0"), 2);
}

#[test]
fn a_set_whose_deletion_is_interrupted_is_no_longer_complete() {
    let Some(cluster) = start_with(&["rclone"]) else { return };
    let old = add_set(&folder_of_sets(&cluster), 30);
    // This stand-in for rclone fails from its second call on the old set.
    let script = "#!/bin/sh\n\
        case \"$*\" in *-added) mkdir called || exit 1;; esac\n\
        PATH=${PATH#*:} exec rclone \"$@\"\n";
    let install = format!("mkdir bin && cat >bin/rclone <<'END'\n{script}END\nchmod +x bin/rclone");
    shell(&cluster, &install, 0);
    let said = shell(&cluster, &format!("PATH=$PWD/bin:$PATH {UPLOAD} --keep-at-least 1"), 0);
    assert!(said.contains("warning: cannot delete the old backups"), "{said}");
    assert_eq!(only_child(&old), old.join("first.backup"));
}

#[test]
fn a_folder_that_is_named_as_the_place_has_to_exist() {
    let Some(cluster) = start_with(&["rclone"]) else { return };
    // Each of these leads to `place/backups`. Through the last, rclone sees no local folder.
    let ways =
        ["$PWD/place/backups", ":alias,remote=place:backups", ":chunker,remote=place:backups"];
    for way in ways {
        let upload = format!("cachecli backup local --upload {way}");
        let said = shell(&cluster, &upload, 4);
        assert!(said.contains("doesn't exist") && !said.contains("verified"), "{way}: {said}");
        assert!(children(&cluster.dir.path().join("place")).is_empty(), "{way}");
        let check = "cachecli backup --check place/backups/*/*/first.backup";
        shell(&cluster, &format!("mkdir place/backups && {upload} && {check} && rm -r place/*"), 0);
    }
}

#[test]
fn a_copy_in_a_folder_is_private_and_synced_before_its_set_is_complete() {
    let Some(cluster) = start_with(&["rclone", "strace"]) else { return };
    let trace = "strace --follow-forks --decode-fds=path --trace=fsync --output=trace";
    shell(&cluster, &format!("umask 022 && {trace} {UPLOAD}"), 0);
    let place = cluster.dir.path().join("place").canonicalize().unwrap();
    let sets = only_child(&place);
    let set = only_child(&sets);
    let (copy, marker) = (set.join("first.backup"), set.join("complete"));
    for file in [&copy, &marker] {
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{file:?}");
    }

    // A line of the trace looks like `17 fsync(3</path>) = 0`.
    let trace = fs::read_to_string(cluster.dir.path().join("trace")).unwrap();
    let paths =
        trace.lines().filter_map(|line| line.split_once("fsync(")?.1.split(['<', '>']).nth(1));
    let synced = Vec::from_iter(paths.map(Path::new).filter(|path| path.starts_with(&place)));
    assert_eq!(synced, [&copy, &set, &sets, &place, &marker, &set, &sets, &place], "{trace}");
}

#[test]
fn the_progress_of_rclone_does_not_fail_an_upload() {
    let Some(cluster) = start_with(&["rclone"]) else { return };
    let variables = "RCLONE_PROGRESS=true RCLONE_PROGRESS_TERMINAL_TITLE=true";
    for place in ["$PWD/place", ":chunker,remote=place:"] {
        let said = shell(&cluster, &format!("{variables} cachecli backup f --upload {place}"), 0);
        assert!(!said.contains("warning"), "{said}");
    }
}

#[test]
fn an_upload_warns_while_the_earlier_backups_are_those_of_another_cluster() {
    let Some(cluster) = start_with(&["rclone"]) else { return };
    let other = cluster.dir.path().join("place").join("5".repeat(32));
    fs::create_dir(&other).unwrap();
    add_set(&other, 2);
    add_set(&other, -1);
    for _ in 0..2 {
        let said = shell(&cluster, UPLOAD, 0);
        assert!(said.contains("5555 are of another cluster"), "{said}");
    }

    // The two clusters have uploaded in turns, so they only share the place.
    let mut folders = children(other.parent().unwrap());
    folders.remove(&other);
    add_set(folders.first().unwrap(), 3);
    assert!(!shell(&cluster, UPLOAD, 0).contains("warning"));
}
