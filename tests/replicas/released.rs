//! This version reads all the data that each earlier release has written.
//!
//! Each archive `released-VERSION.tar.gz` has the data directories `n1` to `n3` of a cluster. Each
//! has a snapshot, and a write-ahead log that continues after it with writes or changes of members.
//! Since version 0.2 there is also a `backup`. The archives represent the disks of users, so
//! neither they nor their [`Release`] may ever change.
//!
//! The archives since version 0.3 describe themselves. The file `reads` has commands with the replies
//! that Redis 8.8 gave after the same writes, and `users` has the release's reply to `ACL LIST`. Since
//! version 0.6, `versions` has keys with their versions, and `sessions` has counters with the session
//! whose first write has incremented them.
//!
//! [`archives`] runs the nodes. Those of an older format raise it to [`Format::FLOOR`] by themselves.

use std::collections::BTreeSet;

use bytes::Bytes;
use raftcache::raft::{ClusterId, Member, NodeId};
use raftcache::replica::storage::backup::{self, InitialMember, SEED};
use raftcache::request::shards::{Map, SLOTS};
use raftcache::request::{
    Answer, Batch, Command, Consistency, Key, Reply, Request, SessionStamp, Ttl,
};
use raftcache::server::disk::key_file::KeyFile;
use raftcache::server::disk::{acknowledged_file, clock_file};
use raftcache::util::format::Format;
use raftcache::wal::{self, Disk, SnapshotReader, StdDisk};
use tempfile::TempDir;

use crate::archives::{self, Nodes, WALL_MS, marked_formats};

/// The contents of an archive.
struct Release {
    archive: &'static str,
    format: Format,
    /// Each database that has keys, with their number and their [digest](Nodes::digest).
    databases: [(u8, usize, &'static str); 3],
    /// The users besides `default`, with the hashes of their passwords. Each may only GET `k:*`.
    users: &'static [(&'static str, &'static str)],
}

const VERSION_0_1: Release = Release {
    archive: "0.1",
    format: Format::V1,
    databases: [
        (0, 3463, "aafcbcbff72f66bd0afd9cfad2f0adb70a53a73e"),
        (1, 262, "697eb0254a4813fee5e8489fff0d527339cc5029"),
        (15, 262, "ba3d884af346ae373fc0fbaff8368199f6af1d01"),
    ],
    users: &[],
};

const VERSION_0_2: Release = Release {
    archive: "0.2",
    format: Format::V2,
    databases: [
        (0, 3470, "d76346505bd662b9ea207519269c65628bd12056"),
        (1, 262, "697eb0254a4813fee5e8489fff0d527339cc5029"),
        (15, 262, "ba3d884af346ae373fc0fbaff8368199f6af1d01"),
    ],
    users: &[
        ("shop-early", "c22e9307690112abe780eaddfe7d35702ea16bd936eac95bb507dcf29f16106c"),
        ("shop-late", "ba4c26dc87d75f7cc4fb86f999ca86c35ace7521c95c46028a1e2e8b6a6d3203"),
    ],
};

/// The archive of a build with format 4.
const VERSION_0_4: &str = "0.4-shards";

/// The archive of a build with format 5.
const VERSION_0_5: &str = "0.5-shards";

/// The archive of a build with format 6.
const VERSION_0_6: &str = "0.6-shards";

/// The archive of a build with format 7.
const VERSION_0_9: &str = "0.9-shards";

impl Nodes {
    fn names(&mut self, node: NodeId, db: u8) -> BTreeSet<Bytes> {
        let (mut all, mut cursor) = (BTreeSet::new(), 0);
        loop {
            let scan = Command::Scan { db, cursor, count: 1000, pattern: None };
            let answers = self.read(node, vec![scan]);
            let [Answer::Names { cursor: next, names }] = &answers[..] else {
                panic!("{answers:?}")
            };
            all.extend(names.iter().cloned());
            cursor = *next;
            if cursor == 0 {
                return all;
            }
        }
    }

    /// The SHA-1 of these keys in the order of their names. Each one adds the line
    /// `length of name, length of value, expiry time or 0`, its name, and its value.
    fn digest(&mut self, node: NodeId, db: u8, names: BTreeSet<Bytes>) -> String {
        let mut sha = sha1_smol::Sha1::new();
        for name in names {
            let key = Key { db, name: name.clone() };
            let answers = self.read(node, vec![Command::Get(key.clone()), Command::Deadline(key)]);
            let (value, expiry_ms) = match &answers[..] {
                [Answer::Item(Some(item)), Answer::Ttl(Ttl::Never)] => (&item.value, 0),
                [Answer::Item(Some(item)), Answer::Ttl(Ttl::Ms(at))] => (&item.value, *at),
                other => panic!("{name:?}: {other:?}"),
            };
            sha.update(format!("{}, {}, {expiry_ms}\n", name.len(), value.len()).as_bytes());
            sha.update(&name);
            sha.update(value);
        }
        sha.digest().to_string()
    }

    /// Checks that every node has this format, and exactly the keys and users that the release had.
    fn assert_whole(&mut self, release: &Release, format: Format) {
        for node in self.ids() {
            for (db, count, digest) in release.databases {
                let names = self.names(node, db);
                assert_eq!(names.len(), count, "database {db} of {node}");
                assert_eq!(self.digest(node, db, names), digest, "database {db} of {node}");
            }
            let fsm = self.nodes[&node].group().fsm();
            let keys = release.databases.iter().map(|&(_, count, _)| count as u64).sum();
            assert_eq!((fsm.keys(), fsm.format()), (keys, format), "{node}");
            assert_eq!(fsm.users().iter().len(), 1 + release.users.len());
            for (name, hash) in release.users {
                let user = fsm.users().find(name.as_bytes()).unwrap();
                let rules: Vec<_> = user.rules().iter().map(|rule| rule.to_word()).collect();
                let rules = String::from_utf8(rules.join(&b' ')).unwrap();
                assert_eq!(rules, format!("on #{hash} ~k:* resetchannels -@all +get"));
            }
        }
    }
}

fn unpack(name: &str) -> TempDir {
    archives::unpack(&format!("released-{name}"))
}

/// Starts the nodes of an archive, which all have to be marked with this format.
fn start(dir: &TempDir, format: Format, down: Option<&str>) -> Nodes {
    let marks = marked_formats(dir.path());
    assert!(marks.iter().all(|&mark| mark == format), "{marks:?}");
    Nodes::start_without(dir.path(), down)
}

/// Checks an archive once it has raised itself, after a restart, after the upgrade, and after another
/// restart. Then checks that it also raises itself without each of `n1` to `n3`, which returns later.
///
/// An archive of the newest format keeps that format, and has no upgrade.
fn assert_migrates(
    name: &str,
    format: Format,
    assert_whole: impl Fn(&mut Nodes, &TempDir, Format),
) {
    let check = |nodes: &mut Nodes, dir: &TempDir, format| {
        nodes.run_until_format(format);
        assert_whole(nodes, dir, format);
    };
    let running_format = format.max(Format::FLOOR);
    let dir = unpack(name);
    check(&mut start(&dir, format, None), &dir, running_format);

    if running_format < Format::NEWEST {
        let mut nodes = start(&dir, running_format, None);
        check(&mut nodes, &dir, running_format);
        nodes.upgrade(running_format);
        check(&mut nodes, &dir, Format::NEWEST);
    }
    check(&mut start(&dir, Format::NEWEST, None), &dir, Format::NEWEST);

    for down in ["n1", "n2", "n3"] {
        let dir = unpack(name);
        let mut nodes = start(&dir, format, Some(down));
        check(&mut nodes, &dir, running_format);
        nodes.start_node(&dir.path().join(down));
        check(&mut nodes, &dir, running_format);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_data_of_each_release_is_whole_before_and_after_the_upgrade() {
    for release in [VERSION_0_1, VERSION_0_2] {
        assert_migrates(release.archive, release.format, |nodes, _, format| {
            nodes.assert_whole(&release, format);
        });
    }
}

/// A node also starts without its clock note and its file of acknowledged indexes, so the keys
/// would not show that these files were ignored.
#[test]
fn the_small_files_of_version_0_2_are_read() {
    let dir = unpack(VERSION_0_2.archive);
    for dir in ["n1", "n2", "n3"].map(|name| dir.path().join(name)) {
        let keys = KeyFile::load(&dir).unwrap().unwrap();
        assert!(keys.ring.is_demanded && keys.addresses.len() == 2, "{keys:?}");
        assert!(clock_file::load(&dir).is_some());
        assert_ne!(acknowledged_file::load(&dir).1, Default::default());
    }
}

/// Bootstraps a cluster from a backup in an archive.
fn restore(dir: &TempDir, name: &str) -> Nodes {
    let file = std::fs::File::open(dir.path().join(name)).unwrap();
    let restored = dir.path().join(format!("{name}.restored"));
    let disk = StdDisk::open(&restored).unwrap();
    backup::plant(&disk, &mut backup::open(file, "backup").unwrap(), false, true).unwrap();
    let mut seed = SnapshotReader::of_file(disk.open(SEED).unwrap(), SEED.to_owned()).unwrap();
    let [name, peer_address, client_address] = ["new", "new:4001", "new:3001"].map(String::from);
    let initial_member = InitialMember {
        member: Member { name, peer_address, client_address, voter: true },
        users: Vec::new(),
        journal: wal::Config::new(NodeId(1), ClusterId(1)),
        now_ms: WALL_MS,
    };
    let (identity, _) = backup::found(&disk, &mut seed, initial_member).unwrap();
    identity.save(&disk).unwrap();
    drop(disk);

    let mut nodes = Nodes::default();
    nodes.start_node(&restored);
    nodes
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_backup_of_version_0_2_is_restored_whole() {
    let dir = unpack(VERSION_0_2.archive);
    restore(&dir, "backup").assert_whole(&VERSION_0_2, Format::NEWEST);
}

/// This archive has every type, small and large, in compressed snapshots and in the journal.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_data_and_the_backup_of_the_first_build_with_format_3_are_whole() {
    let dir = unpack("0.3-early");
    let assert_whole = |nodes: &mut Nodes, dir: &TempDir| {
        for node in nodes.ids() {
            assert_eq!(nodes.names(node, 0).len(), 838);
        }
        nodes.assert_reads(&dir.path().join("reads"));
    };
    assert_whole(&mut restore(&dir, "backup"), &dir);
    assert_migrates("0.3-early", Format::V3, |nodes, dir, _| assert_whole(nodes, dir));
}

/// Checks an archive that describes itself.
fn assert_whole_before_and_after_the_upgrade(name: &str, format: Format, shards: usize) {
    assert_migrates(name, format, |nodes, dir, format| {
        nodes.run_until("the slots are balanced", |node| {
            let is_balanced = |map: &Map| map.shards.len() == shards && map.is_balanced();
            node.group().is_current() && node.map().map_or(shards == 0, is_balanced)
        });
        nodes.assert_reads(&dir.path().join("reads"));
        nodes.assert_users(dir.path(), format);
    });
}

/// Both archives have every type, users, functions and scripts, in snapshots and in the journal.
///
/// The second has the shards `first` and `b` with three nodes each, and `c` with one. All were killed
/// while slots were moving to `c`, so this version has to finish the release's work.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_data_of_version_0_3_is_whole_before_and_after_the_upgrade() {
    for (name, shards) in [("0.3", 0), ("0.3-shards", 3)] {
        assert_whole_before_and_after_the_upgrade(name, Format::V3, shards);
    }
}

#[test]
fn a_backup_of_version_0_3_is_restored_whole() {
    let dir = unpack("0.3");
    let mut nodes = restore(&dir, "backup");
    // After its first turns, the node would have replaced this limit by that of its own flags.
    let settings = nodes.nodes[&NodeId(1)].group().fsm().memory_settings().unwrap();
    assert_eq!(settings.values.bytes, Some(100 << 20));
    nodes.assert_reads(&dir.path().join("reads"));
    nodes.assert_users(dir.path(), Format::NEWEST);
}

/// This archive has the shards `first` with three nodes and `b` with one. It has every type, strings in
/// chunks, the options of Redis 8, users, functions and scripts, in snapshots and in the journal. `n1`
/// also has a history, which `tests/end_to_end/disks/history.rs` rewinds.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_data_of_version_0_4_is_whole_before_and_after_the_upgrade() {
    assert_whole_before_and_after_the_upgrade(VERSION_0_4, Format::V4, 2);
}

/// This archive has the shards `first` and `b`, with the same kinds of data as that of version 0.4.
/// Its read replica has to give the same replies as the voters.
///
/// | node | role |
/// |---|---|
/// | `n1` to `n3` | The initial voters of `first`. `n1` has a history with entries of bundles. |
/// | `n4` | The only node of `b`. |
/// | `n5` | A read replica of `first`, which has joined before the snapshots. |
/// | `n6` | A voter of `first`. It has joined as a read replica after the snapshots, and was promoted. |
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_data_of_version_0_5_is_whole_before_and_after_the_upgrade() {
    assert_whole_before_and_after_the_upgrade(VERSION_0_5, Format::V5, 2);
}

/// This archive has the same nodes and the same kinds of data as that of version 0.5. Before and after
/// its snapshots, clients also sent a transaction with KEYS, and scripts and writes of sessions for
/// the other shard.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_data_of_version_0_6_is_whole() {
    assert_whole_before_and_after_the_upgrade(VERSION_0_6, Format::V6, 2);
}

/// This archive has the same nodes and the same kinds of data as that of version 0.6. Each shard also
/// has the additions of format 7, in its snapshots and in the write-ahead log after them:
///
/// - Streams with idempotent producers, released entries and shared field names. Some streams come
///   from RESTORE or an import. The log repeats messages that only the snapshots remember.
/// - Hashes with more than 128 fields in their order, and keys of more than 64 KiB.
/// - SPOP and pipelines of scripts. The shard `first` also has RANDOMKEY in a transaction.
/// - The limit for the weight.
///
/// The data was written ten minutes before [`WALL_MS`]. The streams `producers:…` remember their ids
/// for a day.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_data_of_version_0_9_is_whole() {
    assert_whole_before_and_after_the_upgrade(VERSION_0_9, Format::V7, 2);
}

/// The nodes have had no turn yet, so the limit of 27 GB can only come from their snapshots.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_limit_for_the_weight_of_version_0_9_is_kept() {
    let dir = unpack(VERSION_0_9);
    let nodes = start(&dir, Format::V7, None);
    for node in nodes.nodes.values() {
        let settings = node.group().fsm().memory_settings().unwrap();
        assert_eq!(settings.volume_bytes / 1_000_000_000, 27, "{settings:?}");
    }
}

/// Reads a file of an archive in which each line has a key and a number.
fn numbers_by_key(dir: &TempDir, file: &str) -> Vec<(Key, u64)> {
    let text = std::fs::read_to_string(dir.path().join(file)).unwrap();
    let mut numbers = Vec::new();
    for line in text.lines() {
        let (name, number) = line.split_once(' ').unwrap();
        numbers.push((Key::new(name.to_owned()), number.parse().unwrap()));
    }
    assert!(numbers.len() >= 8, "{text}");
    numbers
}

/// Since format 6, versions count from a base that the snapshots hold. A node that lost it would give
/// other versions to the keys in its write-ahead log, and lower ones to new writes.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn keys_keep_their_versions_and_new_ones_are_higher() {
    assert_versions_are_kept(&unpack(VERSION_0_6), Format::V6);
    assert_versions_are_kept(&unpack(VERSION_0_9), Format::V7);
}

fn assert_versions_are_kept(dir: &TempDir, format: Format) {
    let mut nodes = start(dir, format, None);
    nodes.run_until("the nodes have caught up", |node| node.group().is_current());

    for (key, stored) in numbers_by_key(dir, "versions") {
        assert!(stored > u64::from(u32::MAX), "the version of {key:?} is only an index: {stored}");
        for node in nodes.ids() {
            let answers = nodes.read(node, vec![Command::Get(key.clone())]);
            let [Answer::Item(Some(item))] = &answers[..] else { panic!("{key:?}: {answers:?}") };
            assert_eq!(item.version, stored, "{key:?} at {node}");
        }

        let node = nodes.ids()[0];
        let answers = nodes.read(node, vec![Command::set(key.clone(), "new")]);
        let [Answer::Stored { version }] = answers[..] else { panic!("{key:?}: {answers:?}") };
        assert!(version > stored, "{key:?} went from version {stored} to {version}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn stored_sessions_execute_a_repeated_write_only_once() {
    assert_sessions_are_kept(&unpack(VERSION_0_6), Format::V6);
    assert_sessions_are_kept(&unpack(VERSION_0_9), Format::V7);
}

fn assert_sessions_are_kept(dir: &TempDir, format: Format) {
    let mut nodes = start(dir, format, None);
    nodes.run_until("the nodes have caught up", |node| node.group().is_current());

    for (key, session) in numbers_by_key(dir, "sessions") {
        let increment = |sequence| Request::Run {
            batch: Batch::of(Command::Increment { key: key.clone(), by: 1 }),
            consistency: Consistency::Linearizable,
            session: Some(SessionStamp { session, sequence }),
        };
        let counted = |count| Reply::Answers(vec![Answer::Integer(count)]);

        for node in nodes.ids() {
            assert_eq!(nodes.call(node, increment(1)), counted(1), "{key:?} at {node}");
        }
        assert_eq!(nodes.call(nodes.ids()[0], increment(2)), counted(2), "{key:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn read_replicas_and_promoted_voters_keep_their_roles() {
    assert_roles_are_kept(&unpack(VERSION_0_5), Format::V5);
    assert_roles_are_kept(&unpack(VERSION_0_6), Format::V6);
    assert_roles_are_kept(&unpack(VERSION_0_9), Format::V7);
}

/// The role of `n5` comes from the snapshots, and that of `n6` from the write-ahead log.
fn assert_roles_are_kept(dir: &TempDir, format: Format) {
    let mut nodes = start(dir, format, None);
    nodes.run_until("the nodes have caught up", |node| node.group().is_current());
    // A leader would promote an ordinary learner within this time.
    for _ in 0..5000 {
        nodes.run_one_ms();
    }

    let mut members_of_first = 0;
    for node in nodes.nodes.values() {
        if node.map().unwrap().first() != node.cluster.0 {
            continue;
        }
        members_of_first += 1;
        let membership = node.group().raft().applied_membership();
        let (replica, _) = membership.by_name("n5").unwrap();
        let (promoted, _) = membership.by_name("n6").unwrap();
        assert_eq!(membership.read_replicas(), &BTreeSet::from([replica]));
        assert!(!membership.is_voter(replica));
        assert!(membership.is_voter(promoted));
        assert_eq!(membership.voters().count(), 4);
    }
    assert_eq!(members_of_first, 5);
}

/// Restored shards serve no keys until `cachecli` relinks them, which `make upgrades` tries. But a
/// snapshot only loads if its keys have the hash that the release has stored.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_backups_of_shards_have_each_slot_and_each_key_once() {
    for name in ["0.3-shards", VERSION_0_4, VERSION_0_5, VERSION_0_6, VERSION_0_9] {
        assert_backups_of_shards_are_whole(&unpack(name));
    }
}

fn assert_backups_of_shards_are_whole(dir: &TempDir) {
    let (mut keys, mut slots) = (0, Vec::new());
    for name in ["backup/first.backup", "backup/b.backup"] {
        let nodes = restore(dir, name);
        nodes.assert_users(dir.path(), Format::NEWEST);
        let fsm = nodes.nodes[&NodeId(1)].group().fsm();
        keys += fsm.keys();
        slots.extend((0..SLOTS).filter(|&slot| fsm.shard_state().unwrap().serves(slot)));
    }
    slots.sort();
    assert!(slots.into_iter().eq(0..SLOTS));
    let reads = std::fs::read_to_string(dir.path().join("reads")).unwrap();
    let counts = reads.lines().filter_map(|line| line.strip_prefix("DBSIZE => "));
    assert_eq!(keys, counts.map(|count| count.parse::<u64>().unwrap()).sum::<u64>());
}
