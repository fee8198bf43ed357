//! The outcome of a start for each combination of contents, marker files and flags.
//!
//! `outcomes.txt` has the table. After a deliberate change, run this with `UPDATE_GOLDENFILES=1`, and
//! check the difference.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use clap::Parser;

use crate::raft::ClusterId;
use crate::replica::group::AcknowledgedIndexes;
use crate::replica::storage::backup::{self, SEED, UNFINISHED_SEED};
use crate::server::Flags;
use crate::server::config::Settings;
use crate::server::disk::acknowledged_file::AcknowledgedFile;
use crate::server::disk::key_file;
use crate::server::disk::set_aside::{INVITED, LEAVING, REBUILT, ROLE, names_in};
use crate::server::lifecycle::rebuild;
use crate::server::lifecycle::start::{self, Started};
use crate::wal::{self, Identity};

/// The description of some contents, and the function that writes them to an empty directory.
type Contents = (&'static str, fn(&Path));

const CONTENTS: [Contents; 12] = [
    ("nothing", |_| {}),
    ("a stray file", |dir| overwrite(dir, "notes")),
    ("another program's log", |dir| overwrite(dir, "raft.db")),
    ("a node that hasn't joined", |dir| drop(start_with(dir, "--id=a --join=b:1"))),
    ("another node that hasn't joined", |dir| drop(start_with(dir, "--id=other --join=b:1"))),
    ("half a bootstrap", |dir| {
        let unjoined = start_with(dir, "--id=a --join=b:1").unjoined.unwrap();
        let identity = Identity { cluster: Some(ClusterId(9)), founder: true, ..unjoined.identity };
        identity.save(&unjoined.disk).unwrap();
    }),
    ("a member", |dir| drop(member(dir))),
    ("another member", |dir| drop(start_with(dir, "--id=other"))),
    ("a member that was rolled back", |dir| {
        let file = AcknowledgedFile::new(dir, member(dir).disk);
        file.save(AcknowledgedIndexes { is_lost: true, ..AcknowledgedIndexes::default() });
    }),
    ("a member without its log", |dir| {
        drop(member(dir));
        for name in names_in(dir).unwrap().iter().filter(|name| name.starts_with("journal")) {
            fs::remove_file(dir.join(name)).unwrap();
        }
    }),
    ("a damaged identity", |dir| {
        drop(member(dir));
        overwrite(dir, Identity::NAME);
    }),
    ("a damaged key", |dir| {
        drop(member(dir));
        overwrite(dir, key_file::NAME);
    }),
];

const MARKERS: [&[&str]; 9] = [
    &[],
    &[REBUILT],
    &[REBUILT, ROLE],
    &[LEAVING],
    &[INVITED],
    &[SEED],
    &[SEED, INVITED],
    &[SEED, REBUILT],
    &[UNFINISHED_SEED],
];

/// A user without a password shows that a password was intended.
const FLAGS: [&str; 7] = [
    "",
    "--bootstrap=never",
    "--repair=never",
    "--user=admin",
    "--join=b:1",
    "--join=b:1 --read-replica",
    "--join=b:1 --rebuild",
];

fn settings(dir: &Path, flags: &str) -> Settings {
    let common = ["cached", "--segment-bytes=64kb", "--data-dir", dir.to_str().unwrap()];
    Flags::parse_from(common.into_iter().chain(flags.split_whitespace())).try_into().unwrap()
}

fn start_with(dir: &Path, flags: &str) -> Started {
    start::open(&settings(dir, flags)).unwrap()
}

/// Creates a member that knows the address of another one.
fn member(dir: &Path) -> Started {
    let mut started = start_with(dir, "--id=a");
    started.keys.addresses.push("c:1".to_owned());
    started.keys.save(&started.disk).unwrap();
    started
}

fn overwrite(dir: &Path, name: &str) {
    fs::write(dir.join(name), "some text").unwrap();
}

fn seed() -> Vec<u8> {
    let temp = tempfile::tempdir().unwrap();
    let Started { own, disk, .. } = member(temp.path());
    backup::plant_journal(&disk, wal::Config::new(own.node, own.cluster.unwrap())).unwrap();
    fs::read(temp.path().join(SEED)).unwrap()
}

fn copy_with_markers(original: &Path, markers: &[&str], seed: &[u8], dir: &Path) {
    fs::create_dir(dir).unwrap();
    for name in names_in(original).unwrap() {
        fs::copy(original.join(&name), dir.join(name)).unwrap();
    }
    for &marker in markers {
        let content: &[u8] = match marker {
            SEED => seed,
            ROLE => b"read-replica",
            LEAVING | INVITED => b"inviter:1",
            _ => b"a",
        };
        fs::write(dir.join(marker), content).unwrap();
    }
}

/// Starts a node whose leader agrees to everything, and describes what happens.
fn outcome(dir: &Path, flags: &str) -> String {
    let old_node = start::stored_identity(dir).map(|identity| identity.node);
    let settings = settings(dir, &format!("--id=a {flags}"));
    let mut steps = Vec::new();
    let result = rebuild::open_or_rebuild_with(&settings, |_, _, reason| {
        steps.push(format!("asks as {reason:?}"));
        Ok(())
    });

    let names = [dir, dir.parent().unwrap()].map(|place| names_in(place).unwrap()).concat();
    if names.iter().any(|name| name.contains("old-")) {
        steps.push("sets aside".to_owned());
    }
    match result {
        Ok(started) => {
            let node = if old_node == Some(started.own.node) { "same" } else { "new" };
            let cluster = if started.own.cluster.is_some() { "with" } else { "without" };
            steps.push(format!("{node} node {cluster} a cluster"));
            let list = &started.beginning.discovery.list;
            steps.extend(list.iter().map(|address| format!("lists {address}")));
            let traits = [
                (started.own.rebuild, "rebuilding"),
                (started.own.read_replica, "read replica"),
                (started.beginning.asks_for_rebuild(), "asks while it runs"),
            ];
            steps.extend(traits.iter().filter(|(holds, _)| *holds).map(|&(_, text)| text.into()));
        }
        Err(error) => {
            let error = format!("{error:?}");
            steps.push(format!("fails as {}", error.split(['(', ' ']).next().unwrap()));
        }
    }

    let markers = [REBUILT, ROLE, LEAVING, INVITED, SEED].into_iter();
    let left = markers.filter(|marker| dir.join(marker).exists());
    steps.extend(left.map(|marker| format!("leaves `{marker}`")));
    steps.join(", ")
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn each_directory_and_command_line_has_its_recorded_outcome() {
    let seed = seed();
    let mut table = String::new();
    for (contents, write) in CONTENTS {
        let original = tempfile::tempdir().unwrap();
        write(original.path());

        for markers in MARKERS {
            let outcomes = FLAGS.map(|flags| {
                let temp = tempfile::tempdir().unwrap();
                let dir = temp.path().join("data");
                copy_with_markers(original.path(), markers, &seed, &dir);
                outcome(&dir, flags)
            });

            // A flag that changes nothing gets no line.
            writeln!(table, "{contents} {markers:?}: {}", outcomes[0]).unwrap();
            for (flags, outcome) in FLAGS.iter().zip(&outcomes) {
                if *outcome != outcomes[0] {
                    writeln!(table, "    {flags}: {outcome}").unwrap();
                }
            }
        }
    }

    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(file!()).with_extension("txt");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(&file, &table).unwrap();
    }
    let recorded = fs::read_to_string(file).unwrap();
    for (number, (found, recorded)) in table.lines().zip(recorded.lines()).enumerate() {
        assert_eq!(found, recorded, "line {}", number + 1);
    }
    assert_eq!(table.lines().count(), recorded.lines().count());
}
