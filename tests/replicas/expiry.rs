//! Rounds of ticks are small enough for the reads that wait, and large enough for any writer.

use std::collections::VecDeque;

use raftcache::fsm::MAX_EXPIRED_PER_ENTRY;
use raftcache::raft::NodeId;
use raftcache::request::{
    Call, Command, Condition, EvictionPolicy, Expiry, Key, MemoryLimit, Request,
};

use crate::cluster::Cluster;
use crate::members::settled;
use crate::{is_stored, set, together};

/// The number of keys that a round of the usual size removes.
const ROUND_KEYS: u64 = 64 * MAX_EXPIRED_PER_ENTRY as u64;

const LOADED_KEYS: u64 = 10 * ROUND_KEYS;

/// A transaction that stores `count` keys which expire after `ttl_ms`.
fn expiring(first: u64, count: u64, ttl_ms: u64) -> Request {
    let set = |number: u64| Command::Set {
        key: Key::new(number.to_string()),
        value: "v".into(),
        expiry: Expiry::AfterMs(ttl_ms),
        condition: Condition::Always,
    };
    together((first..first + count).map(set).collect())
}

fn keys(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.nodes[&node].router.group().fsm().keys()
}

/// A cluster with keys that all expire in the same millisecond or the next few, and its leader. The
/// keys take four fifths of the memory limit.
fn loaded() -> (Cluster, NodeId) {
    let memory = MemoryLimit { bytes: 5 << 20, eviction: EvictionPolicy::NoEviction };
    let mut cluster = Cluster::with(3, |it| it.memory = memory);
    cluster.run_ms(500);
    let [leader, ..] = cluster.roles();
    let due_at_ms = cluster.now_ms + 1000;
    for first in (0..LOADED_KEYS).step_by(ROUND_KEYS as usize) {
        let ttl_ms = due_at_ms - cluster.now_ms;
        cluster.call(leader, 1, expiring(first, ROUND_KEYS, ttl_ms));
    }
    assert_eq!(keys(&cluster, leader), LOADED_KEYS);
    (cluster, leader)
}

/// Runs until at most `left_keys` are left. Returns the most entries that the leader has had in flight
/// until then, all of which a read may have to wait for.
fn most_entries_in_flight(cluster: &mut Cluster, leader: NodeId, left_keys: u64) -> u64 {
    let mut most = 0;
    cluster.run_until("the keys to expire", |cluster| {
        if keys(cluster, leader) <= left_keys {
            return true;
        }
        let raft = cluster.raft(leader);
        most = most.max(raft.last().index.0 - raft.applied().index.0);
        false
    });
    most
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn after_a_bulk_load_small_rounds_follow_each_other_without_a_pause() {
    let (mut cluster, leader) = loaded();
    cluster.run_until("the first removals", |cluster| keys(cluster, leader) < LOADED_KEYS);
    let started_ms = cluster.now_ms;
    assert!(keys(&cluster, leader) >= LOADED_KEYS - ROUND_KEYS, "the first round was too large");

    assert_eq!(most_entries_in_flight(&mut cluster, leader, 0), 64);
    // The simulated cluster commits a round within 5 ms.
    let took_ms = cluster.now_ms - started_ms;
    assert!(took_ms <= 5 * LOADED_KEYS / ROUND_KEYS, "the rounds took {took_ms} ms");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_round_grows_only_by_the_memory_that_a_waiting_write_lacks() {
    let (mut cluster, leader) = loaded();
    cluster.run_until("the first removals", |cluster| keys(cluster, leader) < LOADED_KEYS);

    // The value fits once the keys of about four rounds are gone.
    let write = cluster.send(leader, 1, set("large", &"v".repeat(2_800_000)));
    let most = most_entries_in_flight(&mut cluster, leader, 6 * ROUND_KEYS);
    assert!((2 * 64..5 * 64).contains(&most), "{most} entries were in flight");
    assert!(is_stored(&cluster.wait_for(write)));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn expiry_keeps_pace_with_batched_writes_at_a_round_trip_of_50_ms() {
    const KEYS_PER_MS: u64 = 250;
    let mut cluster = settled(3);
    let [leader, ..] = cluster.roles();

    // A round trip brings three times as many keys as a round of the usual size removes.
    let mut in_transit = VecDeque::new();
    let mut most_keys = 0;
    for ms in 0..1000 {
        if ms % 10 == 0 {
            cluster.send(leader, ms, expiring(ms * KEYS_PER_MS, 10 * KEYS_PER_MS, 1));
        }
        in_transit.push_back(std::mem::take(&mut cluster.network));
        if in_transit.len() == 25 {
            cluster.network = in_transit.pop_front().unwrap();
        }
        cluster.run_ms(1);
        most_keys = most_keys.max(keys(&cluster, leader));
    }

    let expired = cluster.nodes[&leader].router.counts().expired;
    assert!(expired > 750 * KEYS_PER_MS, "only {expired} keys were written and have expired");
    assert!(most_keys <= 200 * KEYS_PER_MS, "{most_keys} keys have piled up");
}

#[test]
fn the_leader_ticks_for_the_expired_ids_of_an_idle_stream() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let mut run = |line: &str| {
        let call = Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap();
        cluster.call(leader, 1, Request::run(Command::Call(call)));
    };
    run("XADD s * field value");
    run("XCFGSET s IDMP-DURATION 1");
    (0..100)
        .for_each(|number| run(&format!("XADD s IDMP producer {number} MAXLEN 0 * field value")));

    let bytes = |cluster: &Cluster| cluster.nodes[&leader].router.group().fsm().memory_bytes();
    assert!(bytes(&cluster) > 10_000, "{}", bytes(&cluster));
    cluster.run_ms(1500);
    assert!(bytes(&cluster) < 1000, "{}", bytes(&cluster));
}
