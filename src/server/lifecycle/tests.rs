//! Starts on real directories.

mod outcomes;

use std::path::Path;

use clap::Parser;

use crate::raft::{ClusterId, EntryId, Member, Membership, NodeId};
use crate::replica::storage;
use crate::server::Flags;
use crate::server::StartError;
use crate::server::config::Settings;
use crate::server::disk::journal::{Unjoined, wal_config};
use crate::server::disk::key_file::{self, KeyFile};
use crate::server::disk::rebuilt;
use crate::server::disk::set_aside::{self, names_in};
use crate::server::lifecycle::directory::mark_rebuilt;
use crate::server::lifecycle::handle::holdings;
use crate::server::lifecycle::start::{Started, found, open, restored_identity, stored_identity};
use crate::server::lifecycle::{from_backup, rebuild};
use crate::util::format::Format;
use crate::wal::{Identity, StdDisk, WalError};

fn config(dir: &Path, args: &[&str]) -> Settings {
    let dir = ["cached", "--id", "a", "--data-dir", dir.to_str().unwrap()];
    let args = dir.into_iter().chain(args.iter().copied());
    Flags::try_parse_from(args).unwrap().try_into().unwrap()
}

/// With `--rebuild`, this does what the approval of a leader leads to.
fn start(dir: &Path, args: &[&str]) -> Result<Started, StartError> {
    let settings = config(dir, args);
    if args.contains(&"--rebuild")
        && stored_identity(dir).is_some_and(|identity| identity.has_journal)
    {
        set_aside::put_aside(dir, &settings.files).unwrap();
    }
    open(&settings)
}

fn is_newcomer(started: &Started) -> bool {
    assert_eq!(started.own.cluster.is_none(), started.unjoined.is_some());
    started.own.cluster.is_none()
}

#[test]
fn a_restored_read_replica_leaves_the_bootstrap_to_a_restored_voter() {
    let id_with = |args: &[&str]| restored_identity(&config(Path::new("unused"), args)).node;
    for _ in 0..20 {
        assert!(id_with(&["--join", "a:1"]) < id_with(&["--join", "a:1", "--read-replica"]));
    }
}

#[test]
fn a_node_without_join_creates_a_cluster_once() {
    let temp = tempfile::tempdir().unwrap();
    let first = start(temp.path(), &[]).unwrap();
    assert!(!is_newcomer(&first));
    assert_eq!(first.group.raft().last(), EntryId::new(1, 2));
    assert_eq!(holdings(&first.group), None, "an entry that isn't applied may be a command");
    let own = first.own.clone();
    drop(first);

    // The node is a member now, so `--join` doesn't make it join another cluster.
    let again = start(temp.path(), &["--join", "b:1"]).unwrap();
    assert_eq!((again.own.node, again.own.cluster), (own.node, own.cluster));
}

#[test]
fn bootstrap_never_forbids_a_new_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    let error = start(&dir, &["--bootstrap", "never"]).err().unwrap();
    assert!(error.to_string().contains("--join"), "{error}");
    assert!(!dir.exists(), "the directory wasn't created");
    start(&dir, &["--bootstrap", "never", "--join", "b:1"]).unwrap();
}

#[test]
fn a_joining_node_keeps_its_identity_and_creates_no_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let first = start(temp.path(), &["--join", "b:1"]).unwrap();
    assert!(is_newcomer(&first));
    assert!(first.group.raft().membership().is_empty());
    let node = first.own.node;
    drop(first);

    let again = start(temp.path(), &["--join", "b:1"]).unwrap();
    assert!(is_newcomer(&again));
    assert_eq!(again.own.node, node, "the cluster may have this identity in its log");
    drop(again);

    let error = start(temp.path(), &[]).err().unwrap();
    assert!(matches!(error, StartError::Unjoined(_)), "{error}");
}

/// Otherwise it would write a first entry that names only itself, and serve alone.
#[test]
fn a_bootstrapping_node_that_is_killed_before_its_journal_exists_asks_again() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    let args = ["--join", "a:1,b:1"];
    let Unjoined { disk, identity, .. } = start(&dir, &args).unwrap().unjoined.unwrap();
    Identity { cluster: Some(ClusterId(9)), founder: true, ..identity }.save(&disk).unwrap();
    drop(disk);

    let again = start(&dir, &args).unwrap();
    assert!(is_newcomer(&again));

    let mut voters = Membership::default();
    voters.insert(again.own.node, Member::test("a", true));
    voters.insert(NodeId(2), Member::test("b", true));
    let settings = config(&dir, &["--segment-bytes", "64kb"]);
    found(&settings, again.unjoined.unwrap(), ClusterId(8), &voters, Format::FLOOR).unwrap();
    drop(again.disk);
    assert_eq!(*start(&dir, &args).unwrap().group.raft().membership(), voters);
    assert_eq!(stored_identity(&dir).unwrap().format, Format::FLOOR);
}

#[test]
fn a_rebuild_renames_the_old_directory_once() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    let args = ["--join", "b:1", "--rebuild"];
    let old = start(&dir, &[]).unwrap().own.node;

    let rebuilt = start(&dir, &args).unwrap();
    assert!(is_newcomer(&rebuilt) && rebuilt.own.rebuild);
    let node = rebuilt.own.node;
    assert_ne!(node, old, "a rebuilt node needs a new identity");
    drop(rebuilt);

    // The rebuild was interrupted before the node had joined, so it continues.
    assert_eq!(start(&dir, &args).unwrap().own.node, node);
    let aside = StdDisk::open(temp.path().join("data.old-1")).unwrap();
    assert_eq!(Identity::load(&aside).unwrap().unwrap().node, old);
    assert!(!temp.path().join("data.old-2").exists());
}

#[test]
fn a_crash_right_after_the_data_was_set_aside_keeps_the_role() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    let flag = ["--join", "b:1", "--rebuild"];
    let start = |args: &[&str]| rebuild::open_or_rebuild(&config(&dir, args)).unwrap().own;
    start(&[]);
    rebuilt::note_role(&dir, true).unwrap();
    set_aside::put_aside(&dir, &[]).unwrap();
    assert!(start(&flag).read_replica);
}

#[test]
fn the_noted_role_is_kept_until_the_rebuild_is_over() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    let start = || rebuild::open_or_rebuild(&config(&dir, &[])).unwrap().own;
    start();
    rebuilt::note_role(&dir, true).unwrap();
    assert!(start().read_replica, "the leader may have removed this node already");
    mark_rebuilt(&config(&dir, &[])).unwrap();
    assert!(!start().read_replica);
}

#[test]
fn a_rebuilt_node_asks_for_no_rebuild_until_a_start_without_the_flag() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    let flag = ["--join", "b:1", "--rebuild"];
    let asks = |args: &[&str]| {
        rebuild::open_or_rebuild(&config(&dir, args)).unwrap().beginning.asks_for_rebuild()
    };
    assert!(!asks(&[]) && asks(&flag));
    mark_rebuilt(&config(&dir, &flag)).unwrap();
    assert!(!asks(&flag) && !asks(&flag));
    assert!(!asks(&[]) && asks(&flag));
}

/// Otherwise a node whose directory is a mounted volume couldn't be rebuilt ("device or
/// resource busy").
#[test]
fn files_are_moved_out_of_a_directory_that_cannot_be_renamed() {
    let temp = tempfile::tempdir().unwrap();
    std::fs::create_dir(temp.path().join("lost+found")).unwrap();
    // A path that ends in `..` can't be renamed.
    let dir = temp.path().join("lost+found").join("..");
    let args = ["--join", "b:1", "--rebuild"];
    for round in 1..=2 {
        let old = start(&dir, &[]).unwrap().own.node;
        let node = start(&dir, &args).unwrap().own.node;
        assert_ne!(node, old);
        assert_eq!(start(&dir, &args).unwrap().own.node, node, "interrupted");
        let aside = StdDisk::open(dir.join(format!("old-{round}"))).unwrap();
        assert_eq!(Identity::load(&aside).unwrap().unwrap().node, old);

        std::fs::remove_file(dir.join(Identity::NAME)).unwrap();
        assert_eq!(KeyFile::load(&dir).unwrap().unwrap().ring.keys.len(), 1);
        std::fs::remove_file(dir.join(key_file::NAME)).unwrap();
        rebuilt::delete_notes(&dir).unwrap();
    }
}

#[test]
#[cfg(unix)]
fn what_belongs_to_a_volume_counts_as_empty_and_is_left_alone() {
    use std::os::unix::fs::PermissionsExt;

    for name in ["lost+found", ".snapshot", ".zfs", ".DS_Store"] {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let found = dir.join(name);
        std::fs::create_dir(&found).unwrap();
        std::fs::set_permissions(&found, PermissionsExt::from_mode(0o755)).unwrap();

        drop(start(dir, &[]).unwrap());
        set_aside::move_aside(dir, &[]).unwrap();
        assert_eq!(found.metadata().unwrap().permissions().mode() & 0o777, 0o755, "{name}");

        std::fs::write(dir.join(".profile"), "").unwrap();
        assert!(matches!(start(dir, &[]), Err(StartError::Occupied(..))), "{name}");
    }
}

/// Otherwise the link itself would be renamed, and the new journal would be on the small disk
/// that holds the link.
#[test]
#[cfg(unix)]
fn a_rebuild_keeps_a_link_to_the_data_directory() {
    let temp = tempfile::tempdir().unwrap();
    let disk = temp.path().join("disk");
    let dir = temp.path().join("data");
    std::fs::create_dir(&disk).unwrap();
    std::os::unix::fs::symlink(&disk, &dir).unwrap();

    drop(start(&dir, &[]).unwrap());
    drop(start(&dir, &["--join", "b:1", "--rebuild"]).unwrap());
    assert!(dir.is_symlink() && disk.join(Identity::NAME).exists());
}

#[test]
#[cfg(unix)]
fn files_that_flags_name_stay_in_the_data_directory() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("data");
    let link = temp.path().join("link");
    std::fs::create_dir_all(dir.join("v1")).unwrap();
    let files = ["log", "log.1", "v1/password"].map(|name| dir.join(name));
    for file in &files {
        std::fs::write(file, "secret").unwrap();
    }
    std::os::unix::fs::symlink("v1", dir.join("current")).unwrap();
    std::os::unix::fs::symlink("data/current/password", &link).unwrap();

    let [log, password] = [&files[0], &link].map(|path| path.to_str().unwrap());
    let args = ["--log-file", log, "--password-file", password, "--join=b:1", "--rebuild"];
    assert!(matches!(start(&dir, &args[..2]), Err(StartError::Occupied(..))));
    drop(start(&dir, &args[..4]).unwrap());

    std::fs::write(dir.join("log-time"), "").unwrap();
    assert!(is_newcomer(&start(&dir, &args).unwrap()));
    assert!(files.iter().all(|file| file.exists()) && dir.join("old-1/log-time").exists());
}

#[test]
fn a_node_that_lacks_its_password_restarts_but_does_not_bootstrap() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let log = dir.join("cached.log");
    std::fs::write(&log, "").unwrap();
    let args = ["--log-file", log.to_str().unwrap(), "--user=admin"];
    let refusal = || start(dir, &args).err().unwrap().to_string();
    assert!(refusal().contains("no authentication"));
    assert!(!config(dir, &["--user=admin", "--join=a:1,b:1"]).bootstrap);

    drop(start(dir, &args[..2]).unwrap());
    let Started { own, disk, .. } = start(dir, &args).unwrap();
    let journal = crate::wal::Config::new(own.node, own.cluster.unwrap());
    storage::backup::plant_journal(&disk, journal).unwrap();
    drop(disk);
    assert!(refusal().contains("no authentication") && log.exists());

    let Started { own, disk, .. } = start(dir, &args[..2]).unwrap();
    from_backup::found_cluster(&config(dir, &args[..2]), &disk, own.node, 7).unwrap();
    drop(disk);
    assert!(!is_newcomer(&start(dir, &args).unwrap()) && log.exists());
}

#[test]
fn the_directory_of_another_program_is_left_alone() {
    let temp = tempfile::tempdir().unwrap();
    std::fs::write(temp.path().join("raft.db"), "").unwrap();
    for args in [&[][..], &["--join", "b:1", "--rebuild"]] {
        let error = rebuild::open_or_rebuild(&config(temp.path(), args)).err().unwrap();
        assert!(error.to_string().contains("hraftd"), "{error}");
        assert_eq!(names_in(temp.path()).unwrap(), ["raft.db"]);
    }
}

#[test]
fn a_full_disk_is_explained() {
    let error = StartError::from(WalError::Full { file: "data/journal-next.tmp".to_owned() });
    let error = error.to_string();
    for part in
        ["disk is full", "data/journal-next.tmp", "some disk space", "6 MiB", "--segment-bytes"]
    {
        assert!(error.contains(part), "no {part:?} in {error:?}");
    }
}

#[test]
fn a_member_of_format_1_stores_the_provisional_key_before_its_first_turn() {
    let temp = tempfile::tempdir().unwrap();
    let args = ["--join", "b:1", "--segment-bytes", "64kb"];
    let newcomer = start(temp.path(), &args).unwrap();
    assert!(newcomer.keys.ring.keys.is_empty(), "a node without a cluster derives no key");

    // In format 1, a node joins without a key.
    let Unjoined { disk, mut identity, segment_bytes } = newcomer.unjoined.unwrap();
    let journal = wal_config(&identity, ClusterId(8), segment_bytes);
    storage::adopt(&disk, &mut identity, ClusterId(8), journal).unwrap();
    drop((disk, newcomer.disk));

    let member = start(temp.path(), &args).unwrap();
    assert_eq!(member.group.latest_format(), Format::V1);
    assert_eq!(member.keys.ring.keys.len(), 1);
    assert_eq!(KeyFile::load(temp.path()).unwrap(), Some(member.keys));
}
