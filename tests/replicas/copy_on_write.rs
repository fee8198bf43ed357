//! A snapshot on a slow disk finishes while clients change the data much faster.

use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, SnapshotJob};
use raftcache::request::{
    BackupStep, Command, ErrorKind, EvictionPolicy, MemoryLimit, Reply, Request,
};

use crate::cluster::Cluster;
use crate::{all_agree, error, get, is_stored, set, value};

const KEYS: u64 = 400;
const VALUE_BYTES: usize = 100_000;
const ALLOWANCE_BYTES: u64 = 4 << 20;

/// With this many bytes per millisecond, a snapshot takes twenty seconds.
const SLOW_DISK: i64 = 2000;

const BACKUP: u64 = 7;

fn write(cluster: &mut Cluster, number: u64) -> Reply {
    let request = set(&number.to_string(), &"v".repeat(VALUE_BYTES));
    cluster.call(cluster.leader().unwrap(), 1, request)
}

/// Returns three voters with 40 MB, and their roles.
fn filled(change: impl FnOnce(&mut Cluster)) -> (Cluster, [NodeId; 3]) {
    let mut cluster = Cluster::with(3, |cluster| {
        cluster.copy_on_write_bytes = ALLOWANCE_BYTES;
        change(cluster);
    });
    for number in 0..KEYS {
        assert!(is_stored(&write(&mut cluster, number)));
    }
    let roles = cluster.roles();
    (cluster, roles)
}

fn begin_snapshots(cluster: &mut Cluster, nodes: &[NodeId], rate: i64) {
    for &node in nodes {
        cluster.snapshot_rates.insert(node, rate);
        assert_eq!(cluster.call(node, BACKUP, Request::Backup(BackupStep::Begin)), Reply::Done);
    }
}

#[track_caller]
fn assert_backup_has_failed(cluster: &mut Cluster, node: NodeId) {
    let reply = cluster.call(node, BACKUP, Request::Backup(BackupStep::Read(0)));
    assert_eq!(error(&reply).0, ErrorKind::Busy);
}

fn growth_bytes(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.nodes[&node].router.group().fsm().snapshot_growth_bytes()
}

/// Writes as many values as there are, from the key `first` on, while these nodes take snapshots.
/// Returns the time that the writes have taken.
fn outrun_snapshots(cluster: &mut Cluster, nodes: &[NodeId], first: u64) -> u64 {
    let term = cluster.raft(nodes[0]).term();
    begin_snapshots(cluster, nodes, SLOW_DISK);

    let began_ms = cluster.now_ms;
    let mut most_bytes = 0;
    for number in first..first + KEYS {
        assert!(is_stored(&write(cluster, number)));
        most_bytes =
            nodes.iter().map(|&node| growth_bytes(cluster, node)).fold(most_bytes, u64::max);
    }
    let took_ms = cluster.now_ms - began_ms;
    assert!((ALLOWANCE_BYTES..ALLOWANCE_BYTES * 3 / 2).contains(&most_bytes), "{most_bytes}");

    for &node in nodes {
        assert!(is_stored(&cluster.call(node, 2, set("last", "1"))));
        assert_eq!(value(&cluster.call(node, 3, get("last"))).as_deref(), Some("1"));
    }
    cluster.run_ms(22_000);
    all_agree(cluster);
    assert_eq!(cluster.raft(nodes[0]).term(), term, "the leader has handed over");
    for node in nodes {
        let files = &cluster.nodes[node].files;
        assert_eq!((files.taken, files.count(), files.begun), (1, 1, 0));
    }
    took_ms
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_leader_admits_writes_as_fast_as_its_snapshot_frees_memory() {
    let (mut cluster, [leader, ..]) = filled(|_| {});
    assert!(outrun_snapshots(&mut cluster, &[leader], 0) > 10_000);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn no_write_waits_for_the_snapshot_of_a_follower() {
    let (mut cluster, [_, follower, _]) = filled(|_| {});
    assert!(outrun_snapshots(&mut cluster, &[follower], 0) < 3000);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn no_write_waits_for_the_snapshot_of_a_read_replica() {
    let (mut cluster, _) = filled(|_| {});
    let replica = crate::read_replicas::add_read_replica(&mut cluster, 4);
    assert!(outrun_snapshots(&mut cluster, &[replica], 0) < 3000);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn all_voters_finish_their_snapshots_at_once() {
    let (mut cluster, voters) = filled(|_| {});
    outrun_snapshots(&mut cluster, &voters, 0);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_full_cache_finishes_its_snapshots_while_it_evicts() {
    let memory = MemoryLimit { bytes: 38_000_000, eviction: EvictionPolicy::AllKeysLru };
    let (mut cluster, voters) = filled(|cluster| cluster.memory = memory);
    outrun_snapshots(&mut cluster, &voters, KEYS);
    assert!(cluster.nodes[&voters[0]].router.counts().evicted >= KEYS);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn free_memory_spares_the_writes_their_wait() {
    let (mut cluster, [leader, ..]) = filled(|_| {});
    cluster.input(leader, Input::FreeMemory(100 << 20));
    begin_snapshots(&mut cluster, &[leader], SLOW_DISK);
    for number in 0..KEYS {
        write(&mut cluster, number);
    }
    assert!(growth_bytes(&cluster, leader) > 5 * ALLOWANCE_BYTES);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_snapshot_whose_disk_hangs_is_abandoned_before_a_write_fails() {
    let (mut cluster, voters) = filled(|_| {});
    begin_snapshots(&mut cluster, &voters, 0);
    for number in 0..KEYS {
        assert!(is_stored(&write(&mut cluster, number)));
    }

    cluster.run_ms(60_000);
    for node in voters {
        assert_eq!(growth_bytes(&cluster, node), 0);
        assert!(cluster.nodes[&node].files.jobs.len() <= 9, "no further snapshot has begun");
        assert_backup_has_failed(&mut cluster, node);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_backup_fails_if_the_last_sync_of_its_snapshot_hangs() {
    let (mut cluster, [leader, ..]) = filled(|_| {});
    cluster.nodes.get_mut(&leader).unwrap().files.hangs_at_last_sync = true;
    begin_snapshots(&mut cluster, &[leader], i64::MAX);

    cluster.run_ms(61_000);
    assert!(matches!(cluster.nodes[&leader].files.jobs.front(), Some(SnapshotJob::Finish(_))));
    assert_backup_has_failed(&mut cluster, leader);
}

/// A flushed database is freed only when all of it is written.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn two_refills_after_a_flush_cost_their_snapshots_and_no_write() {
    let (mut cluster, [leader, ..]) = filled(|_| {});
    begin_snapshots(&mut cluster, &[leader], SLOW_DISK);
    for _ in 0..2 {
        cluster.call(leader, 1, Request::run(Command::Clear { db: None }));
        let mut most_bytes = 0;
        for number in 0..KEYS {
            assert!(is_stored(&write(&mut cluster, number)));
            most_bytes = most_bytes.max(growth_bytes(&cluster, leader));
        }
        assert!(most_bytes > ALLOWANCE_BYTES);
        cluster.run_ms(6000);
    }

    cluster.run_ms(25_000);
    let files = &cluster.nodes[&leader].files;
    assert_eq!((files.taken, files.count()), (3, 1));
}
