//! A node with damaged files reports them. If it may have lost data, it refuses to start and
//! changes nothing. After a rebuild from the other nodes, it is a full member again, with a new
//! identity.

use std::fs;
use std::path::Path;
use std::process::Command;

use raftcache::request::Consistency;

use crate::operating::start::{assert_refuses, command_like};
use crate::serving::many_nodes::all_agree;
use crate::support::processes::churn::{COMPACTING, Data};
use crate::support::processes::load::Load;
use crate::support::processes::{Cluster, Node, contents, eventually};

/// Data for several segments and snapshots.
const SOME: Data = Data { name: "some", keys: 10_000, value_bytes: 60 };

/// Starts three nodes and waits until their logs are compacted.
fn compacted() -> Cluster {
    let cluster = Cluster::of(3, &COMPACTING);
    let mut user = cluster.user();
    eventually("every log is compacted", || {
        SOME.write(&mut user, 7);
        let is_compacted = |node: &Node| {
            node.is_compacted() && node.snapshots().len() == 2 && node.files("journal-0").len() >= 3
        };
        match cluster.nodes.iter().all(is_compacted) {
            true => Ok(()),
            false => Err("not yet".to_owned()),
        }
    });
    cluster
}

fn without_repair(node: &Node) -> Command {
    let mut command = command_like(node, &node.name, &node.data_dir);
    command.args(["--repair", "never"]);
    command
}

/// Replaces the contents of a directory with these files.
fn restore(dir: &Path, files: &[(std::path::PathBuf, Vec<u8>)]) {
    fs::remove_dir_all(dir).expect("the directory can be removed");
    fs::create_dir(dir).expect("the directory can be created");
    for (path, content) in files {
        fs::write(path, content).expect("the file can be written");
    }
}

/// Returns the offsets of the keys in a segment that are covered by its mark (see `wal::mark`). A
/// restart can't tell damage behind the mark from a write that a crash has interrupted. Damage
/// between the batches has no effect.
fn marked_keys(content: &[u8]) -> Vec<usize> {
    let end_of = |slot: usize| match content[slot..].starts_with(b"RMRK") {
        true => u64::from_le_bytes(content[slot + 24..slot + 32].try_into().expect("8 bytes")),
        false => 0,
    };
    let end = end_of(4096).max(end_of(8192)) as usize;
    let is_key = |&at: &usize| content[at..].starts_with(b"some:");
    (0..end.saturating_sub(8)).filter(is_key).collect()
}

/// Damages the files in several ways, one after the other, and checks the message. The last damage
/// is left for the rebuild.
#[test]
fn a_damaged_node_refuses_to_start_and_can_be_rebuilt() {
    let mut cluster = compacted();
    let follower = (cluster.wait_leader() + 1) % 3;
    cluster.wait_caught_up();
    cluster.nodes[follower].kill9();
    let node = &cluster.nodes[follower];
    let dir = node.data_dir.clone();
    let whole = contents(&dir);
    let journal: Vec<_> = node.files("journal-0").into_iter().map(|(name, _)| name).collect();
    let snapshots: Vec<_> = node.snapshots().into_iter().map(|(name, _)| name).collect();
    let command = || without_repair(node);
    let read = |name: &String| fs::read(dir.join(name)).expect("the file can be read");
    let is_refused = |what: &str, file: &str| {
        println!("{what} {file}");
        let damaged = contents(&dir);
        assert_refuses(
            command(),
            &["damaged", file, "refusing to guess", "cached --rebuild --join"],
        );
        assert!(contents(&dir) == damaged, "{what}: the files have changed");
        assert_refuses(command(), &["damaged", file]);
        restore(&dir, &whole);
    };

    let has_marked = |name: &&String| !marked_keys(&read(name)).is_empty();
    let newest = journal.iter().rev().find(has_marked).expect("closed segments are marked");
    for segment in [&journal[0], newest] {
        let mut content = read(segment);
        let keys = marked_keys(&content);
        content[keys[keys.len() / 2]] ^= 0x10;
        fs::write(dir.join(segment), &content).expect("the file can be written");
        is_refused("a flipped bit", segment);
    }

    let mut content = read(&journal[0]);
    content[3 * 4096..4 * 4096].fill(0);
    fs::write(dir.join(&journal[0]), &content).expect("the file can be written");
    is_refused("a page of zeros", &journal[0]);

    fs::remove_file(dir.join(&journal[1])).expect("the file can be removed");
    is_refused("a segment in the middle is gone", &journal[1]);

    for name in &journal {
        fs::remove_file(dir.join(name)).expect("the file can be removed");
    }
    is_refused("all segments are gone", "journal-");

    for name in &snapshots {
        fs::write(dir.join(name), &read(name)[..4000]).expect("the file can be written");
    }
    is_refused("both snapshots are cut off", "snapshot-");

    for name in &snapshots {
        fs::remove_file(dir.join(name)).expect("the file can be removed");
    }
    is_refused("both snapshots are gone", "snapshot-");

    let segment = &journal[0];
    let mut content = read(segment);
    content[3 * 4096] ^= 1;
    fs::write(dir.join(segment), &content).expect("the file can be written");
    let load = Load::start(&cluster, "load", 4);
    load.wait_for(50);
    cluster.rebuild(follower);
    load.wait_for(50);
    let written = load.stop();
    all_agree(&cluster, &written);
    cluster.assert_equal_state_hashes();
    SOME.verify(&mut cluster.nodes[follower].user(), 7, Consistency::Stale);
    assert_survives_each_loss(&mut cluster);
}

fn assert_survives_each_loss(cluster: &mut Cluster) {
    for lost in 0..cluster.nodes.len() {
        cluster.nodes[lost].kill9();
        let mut user = cluster.user_from(lost + 1);
        SOME.write(&mut user, 100 + lost as u64);
        SOME.verify(&mut user, 100 + lost as u64, Consistency::Linearizable);
        cluster.nodes[lost].start();
        cluster.wait_serving(lost);
        cluster.wait_leader();
        cluster.wait_caught_up();
        SOME.verify(&mut cluster.nodes[lost].user(), 100 + lost as u64, Consistency::Stale);
    }
}

/// Waits until no snapshot is being written and the journal knows the last one. Otherwise the next
/// start would ignore that snapshot, damaged or not.
fn wait_for_snapshots(node: &Node) {
    eventually("no snapshot is being written", || {
        let log = node.log();
        let life = log.rsplit("serving on").next().unwrap_or_default();
        let (taken, written) = (
            life.matches("takes a snapshot at").count(),
            life.matches("wrote the snapshot at").count(),
        );
        let snapshots = node.snapshots().len();
        match taken == written && snapshots == 2 {
            true => Ok(()),
            false => Err(format!("{taken} begun, {written} written, {snapshots} files")),
        }
    });
}

/// The segment may have held the last acknowledged writes and the node's vote.
#[test]
fn a_missing_newest_segment_is_noticed() {
    let mut cluster = compacted();
    let follower = (cluster.wait_leader() + 1) % 3;
    cluster.nodes[follower].kill9();
    let node = &cluster.nodes[follower];
    let (name, _) = node.files("journal-0").pop().expect("a segment");
    fs::remove_file(node.data_dir.join(&name)).expect("the file can be removed");
    let damaged = contents(&node.data_dir);
    let command = without_repair(node);
    assert_refuses(command, &["damaged", &name, "cached --rebuild --join"]);
    assert!(contents(&node.data_dir) == damaged, "the files have changed");
}

/// If the newest snapshot is missing or cut off, the older one and the log replace it.
#[test]
fn one_of_two_snapshots_is_enough() {
    let mut cluster = compacted();
    let follower = (cluster.wait_leader() + 1) % 3;
    for take_away in [true, false] {
        wait_for_snapshots(&cluster.nodes[follower]);
        cluster.nodes[follower].kill9();
        let node = &cluster.nodes[follower];
        let (name, bytes) = node.snapshots().pop().expect("a snapshot");
        let path = node.data_dir.join(&name);
        if take_away {
            fs::remove_file(path).expect("the file can be removed");
        } else {
            let file = fs::File::options().write(true).open(path).expect("the file can be opened");
            file.set_len(bytes / 2).expect("the file can be truncated");
        }
        cluster.nodes[follower].start();
        cluster.wait_serving(follower);
        cluster.wait_leader();
        cluster.wait_caught_up();
        cluster.assert_equal_state_hashes();
        let said = |line: &str| line.contains("damaged") && line.contains(&name);
        assert!(cluster.nodes[follower].log().lines().any(said), "the log doesn't mention {name}");
        assert!(!cluster.nodes[follower].log().contains("To rebuild this node"));
        SOME.verify(&mut cluster.nodes[follower].user(), 7, Consistency::Stale);
        // The next round needs two snapshots again.
        eventually("the log is compacted again", || {
            SOME.write(&mut cluster.user(), 7);
            match cluster.nodes[follower].snapshots().len() {
                2 => Ok(()),
                few => Err(format!("{few} snapshots")),
            }
        });
    }
}
