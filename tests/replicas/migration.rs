//! A cluster that was stopped in an old format opens whole, and raises itself to [`Format::FLOOR`].
//!
//! Each archive `stopped-NAME.tar.gz` has the data directories `n1` to `n3`, which version 0.8 has
//! run in an old format until they were killed. No later version can write such data, so the archives
//! may never change. `n1` has a history, and no node has a longer log than `n1`.
//!
//! | file | content |
//! |---|---|
//! | `reads` | Questions about keys, versions and stored replies, with the answers of version 0.8. If those depend on the winner of the first election, each winner has a file, such as `reads-n1`. |
//! | `users` | The reply to `ACL LIST`. |
//! | `rewinds` | Indexes of `n1`, each with the format and the state hash after that entry. |
//! | `time` | The wall clock shortly after the kill, in milliseconds since 1970. |

use std::fs;
use std::path::{Path, PathBuf};

use raftcache::request::{Answer, Command, Key};
use raftcache::server::disk::key_file::KeyFile;
use raftcache::util::format::Format;
use tempfile::TempDir;

use crate::archives::{self, Nodes, WALL_CLOCK_MS, data_dirs, marked_formats, rewind};

/// The contents of an archive.
struct Stopped {
    name: &'static str,
    /// The formats with which the identities of `n1` to `n3` are marked.
    marks: [Format; 3],
    /// The nodes that can win the first election.
    winners: &'static [&'static str],
}

const ANY_NODE: &[&str] = &["n1", "n2", "n3"];

const FORMAT_1: Stopped = Stopped { name: "format-1", marks: [Format::V1; 3], winners: ANY_NODE };

const FORMAT_5: Stopped = Stopped { name: "format-5", marks: [Format::V5; 3], winners: ANY_NODE };

/// All nodes know only entry N to be committed. `n3` has acknowledged the write W, whose commands
/// fail in format 3 and would succeed in format 6.
///
/// | node | N+1 | N+2 | N+3 |
/// |---|---|---|---|
/// | `n1` | W | the no-op of a newer term | a write |
/// | `n2` | W | | |
/// | `n3` | W | a write of the older term | |
const TAILS_OF_OLD_LEADER: Stopped =
    Stopped { name: "tails-of-old-leader", marks: [Format::V3; 3], winners: &["n1", "n3"] };

/// Here `n1` has acknowledged W in the newer term, so `n3` can't win.
///
/// | node | N+1 | N+2 | N+3 | N+4 |
/// |---|---|---|---|---|
/// | `n1` | the no-op of a newer term | W | a write | a write |
/// | `n2` | the same no-op | W | | |
/// | `n3` | the no-op of an older term | a write of that term | | |
const TAILS_OF_NEW_LEADER: Stopped =
    Stopped { name: "tails-of-new-leader", marks: [Format::V3; 3], winners: &["n1", "n2"] };

/// Only `n1` has stored the entry of the raise. It had handed out the node key before.
const UNCOMMITTED_RAISE_FROM_1: Stopped = Stopped {
    name: "uncommitted-raise-from-1",
    marks: [Format::V6, Format::V1, Format::V1],
    winners: ANY_NODE,
};

/// Only `n1` has stored the entry of the raise.
const UNCOMMITTED_RAISE_FROM_4: Stopped = Stopped {
    name: "uncommitted-raise-from-4",
    marks: [Format::V6, Format::V4, Format::V4],
    winners: ANY_NODE,
};

/// The snapshots have format 2. The log after them has writes, a raise to format 6, and more writes.
const RAISE_IN_LOG: Stopped =
    Stopped { name: "raise-in-log", marks: [Format::V6; 3], winners: ANY_NODE };

/// The same cluster after further snapshots. Only the history of `n1` still has the raise.
const RAISE_IN_HISTORY: Stopped =
    Stopped { name: "raise-in-history", marks: [Format::V6; 3], winners: ANY_NODE };

/// Unpacks an archive, and sets the clocks to its time, at which its sessions are still open.
fn unpack(stopped: &Stopped) -> TempDir {
    let dir = archives::unpack(&format!("stopped-{}", stopped.name));
    assert_eq!(marked_formats(dir.path()), stopped.marks);

    let time = fs::read_to_string(dir.path().join("time")).unwrap();
    WALL_CLOCK_MS.set(time.trim().parse().unwrap());
    dir
}

/// A key in a database that the archives don't use.
fn new_key() -> Key {
    Key { db: 9, name: "new".into() }
}

fn increment_new_key(nodes: &mut Nodes, name: &str) -> Vec<Answer> {
    nodes.read(nodes.id_of(name), vec![Command::Increment { key: new_key(), by: 1 }])
}

/// Checks an archive after this winner's election, after the return of the node that was down, after
/// a restart, and after the upgrade to the newest format.
fn assert_migrates(stopped: &Stopped, winner: &str, down: Option<&str>) {
    println!("{}: {winner} wins, and {down:?} is down", stopped.name);
    let dir = unpack(stopped);
    let archive = dir.path();
    let reads_of_winner = archive.join(format!("reads-{winner}"));
    let reads = if reads_of_winner.exists() { reads_of_winner } else { archive.join("reads") };
    let assert_whole = |nodes: &mut Nodes, format| {
        nodes.run_until_format(format);
        nodes.assert_reads(&reads);
        nodes.assert_users(archive, format);
        nodes.assert_same_state();
    };

    let mut nodes = Nodes::start_without(archive, down);
    nodes.elect(nodes.id_of(winner));
    assert_whole(&mut nodes, Format::FLOOR);
    assert_eq!(increment_new_key(&mut nodes, winner), [Answer::Integer(1)]);
    if let Some(name) = down {
        nodes.start_node(&archive.join(name));
        assert_whole(&mut nodes, Format::FLOOR);
    }
    drop(nodes);
    assert_eq!(marked_formats(archive), [Format::FLOOR; 3]);

    let mut nodes = Nodes::start(archive);
    assert_whole(&mut nodes, Format::FLOOR);
    nodes.upgrade(Format::FLOOR);
    assert_whole(&mut nodes, Format::NEWEST);
    drop(nodes);
    assert_eq!(marked_formats(archive), [Format::NEWEST; 3]);

    let mut nodes = Nodes::start(archive);
    assert_whole(&mut nodes, Format::NEWEST);
    assert_eq!(increment_new_key(&mut nodes, winner), [Answer::Integer(2)]);
}

/// Tries each winner with all nodes, and without each node whose vote it doesn't need.
fn assert_migrates_with_each_winner(stopped: &Stopped) {
    for &winner in stopped.winners {
        assert_migrates(stopped, winner, None);

        // `n1` may have a longer log than another winner, and then doesn't vote for it.
        let dispensable: &[&str] = if winner == "n1" { &["n2", "n3"] } else { &["n1"] };
        for &down in dispensable {
            assert_migrates(stopped, winner, Some(down));
        }
    }
}

#[test]
fn an_acknowledged_write_in_an_old_tail_keeps_its_result() {
    let dir = unpack(&TAILS_OF_NEW_LEADER);
    let reads = fs::read_to_string(dir.path().join("reads-n2")).unwrap();
    assert!(reads.contains("=> ERR syntax error, ERR syntax error, 102\n"), "{reads}");

    assert_migrates(&TAILS_OF_NEW_LEADER, "n2", Some("n1"));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn diverging_tails_are_settled_by_the_election_and_applied_in_their_format() {
    assert_migrates_with_each_winner(&TAILS_OF_OLD_LEADER);
    assert_migrates_with_each_winner(&TAILS_OF_NEW_LEADER);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_cluster_that_version_0_8_never_raised_raises_itself() {
    assert_migrates_with_each_winner(&FORMAT_1);
    assert_migrates_with_each_winner(&FORMAT_5);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn an_uncommitted_raise_is_committed_or_replaced() {
    assert_migrates_with_each_winner(&UNCOMMITTED_RAISE_FROM_1);
    assert_migrates_with_each_winner(&UNCOMMITTED_RAISE_FROM_4);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_log_with_a_raise_in_its_middle_is_whole() {
    assert_migrates_with_each_winner(&RAISE_IN_LOG);
    assert_migrates(&RAISE_IN_HISTORY, "n1", None);
}

/// The nodes of these tests prove no key to each other, so they would also run without these files.
#[test]
fn the_key_files_of_an_uncommitted_raise_from_format_1_are_read() {
    let dir = unpack(&UNCOMMITTED_RAISE_FROM_1);
    let load = |dir: &PathBuf| KeyFile::load(dir).unwrap().unwrap().ring;
    let rings = Vec::from_iter(data_dirs(dir.path()).iter().map(load));

    assert_eq!(rings[0].keys.len(), 1);
    for ring in &rings[1..] {
        assert_eq!(ring.keys, rings[0].keys);
        assert!(!ring.is_demanded, "{ring:?}");
    }
}

/// Checks that the history of `n1` leads to the states in the file `rewinds`. Returns their formats.
fn assert_rewinds(archive: &Path) -> Vec<Format> {
    let mut formats = Vec::new();
    for line in fs::read_to_string(archive.join("rewinds")).unwrap().lines() {
        let (index, _) = line.split_once(' ').unwrap();
        let fsm = rewind(&archive.join("n1"), index.parse().unwrap());
        let membership_hash = 0;
        assert_eq!(format!("{index} {} {}", fsm.format().0, fsm.state_hash(membership_hash)), line);
        formats.push(fsm.format());
    }
    formats.dedup();
    formats
}

#[test]
fn a_history_rewinds_to_both_sides_of_a_raise_by_version_0_8() {
    for stopped in [RAISE_IN_LOG, RAISE_IN_HISTORY] {
        let dir = unpack(&stopped);
        let formats = assert_rewinds(dir.path());
        assert!(formats.ends_with(&[Format::V2, Format::V6]), "{formats:?}");
    }
}

/// The write is sent before the election, so it would be the first entry that could precede the raise.
#[test]
fn the_raise_follows_the_first_no_op_and_a_history_rewinds_to_both_sides_of_it() {
    for stopped in [FORMAT_1, FORMAT_5] {
        let dir = unpack(&stopped);
        let n1 = dir.path().join("n1");
        let old_format = stopped.marks[0];

        let mut nodes = Nodes::start(dir.path());
        let id = nodes.id_of("n1");
        let no_op = nodes.nodes[&id].group().raft().last().index.0 + 1;
        assert_eq!(increment_new_key(&mut nodes, "n1"), [Answer::Integer(1)]);
        nodes.assert_same_state();
        let fsm = nodes.nodes[&id].group().fsm();
        let (written, written_hash) = (fsm.applied(), fsm.contents_hash());

        // A node stores its commit index only together with a later entry.
        assert_eq!(increment_new_key(&mut nodes, "n1"), [Answer::Integer(2)]);
        nodes.assert_same_state();
        drop(nodes);

        assert_eq!(assert_rewinds(dir.path()).last(), Some(&old_format));
        let before = rewind(&n1, no_op);
        let after = rewind(&n1, no_op + 1);
        assert_eq!((before.format(), after.format()), (old_format, Format::FLOOR));
        assert_eq!(before.keys(), after.keys());
        assert!(after.find(&new_key()).is_none());
        assert_eq!(rewind(&n1, written).contents_hash(), written_hash);
    }
}
