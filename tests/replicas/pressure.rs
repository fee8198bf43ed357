//! A leader whose process leaves little memory free lowers its limit, and lets writes wait.

use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, ProcessMemory};
use raftcache::request::{Call, Command, ErrorKind, EvictionPolicy, MemoryLimit, Reply, Request};

use crate::bundles::{call, delete, run};
use crate::cluster::{Cluster, id};
use crate::cluster_port::transfer;
use crate::{error, get, is_stored, set};

const KIB: u64 = 1 << 10;

const LIMIT_BYTES: u64 = 1600 * KIB;

/// The margin of machines with 2 MiB.
const MARGIN_BYTES: u64 = 256 * KIB;

/// Three nodes with about 1,000 KiB of data. The first one leads.
fn filled(eviction: EvictionPolicy) -> Cluster {
    let mut cluster = Cluster::with(3, |cluster| {
        cluster.system_bytes = 8 * MARGIN_BYTES;
        cluster.max_pending_bytes = 64 << 10;
        cluster.memory = MemoryLimit { bytes: LIMIT_BYTES, eviction };
    });
    transfer(&mut cluster, id(1));
    for number in 0..100 {
        assert!(is_stored(&cluster.call(
            id(1),
            1,
            set(&format!("k{number}"), &"v".repeat(10_000))
        )));
    }
    cluster.call(id(1), 1, call("rpush jobs a b c"));
    cluster.run_ms(100);
    cluster
}

fn measure(cluster: &mut Cluster, node: NodeId, free_bytes: u64, is_after_return: bool) {
    let memory = ProcessMemory { free_bytes, buffer_bytes: 0, is_after_return };
    cluster.input(node, Input::ProcessMemory(memory));
    cluster.run_ms(1);
}

/// Ends the attempt for which a node has asked.
fn return_memory(cluster: &mut Cluster, node: NodeId, free_bytes: u64) {
    assert!(cluster.returning_memory.remove(&node));
    measure(cluster, node, free_bytes, true);
    cluster.run_ms(100);
}

/// Lets a node find too little free memory, right after a write.
fn run_short(cluster: &mut Cluster, node: NodeId, free_bytes: u64) {
    assert!(is_stored(&cluster.call(node, 1, set("last", "v"))));
    measure(cluster, node, free_bytes, false);
    return_memory(cluster, node, free_bytes);
}

fn used_kib(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.nodes[&node].router.group().fsm().used_bytes() / KIB
}

fn script(source: &str) -> Request {
    Request::run(Command::Call(Call::parse(0, &["eval", source, "1", "jobs"]).unwrap()))
}

fn warnings(cluster: &mut Cluster, node: NodeId) -> String {
    let Reply::Status(status) = cluster.call(node, 9, Request::Status) else { panic!() };
    status.warnings.join("\n")
}

#[test]
fn all_nodes_lose_the_shortfall_of_the_leader_and_the_settings_stay() {
    let mut cluster = filled(EvictionPolicy::AllKeysLru);
    let before_kib = used_kib(&cluster, id(1));
    run_short(&mut cluster, id(2), 0);
    assert!(used_kib(&cluster, id(2)) >= before_kib);

    run_short(&mut cluster, id(1), MARGIN_BYTES - 200 * KIB);
    for node in [1, 2, 3].map(id) {
        assert!((200..215).contains(&(before_kib - used_kib(&cluster, node))));
        assert_eq!(cluster.nodes[&node].router.group().memory_limit().bytes, LIMIT_BYTES);
    }
    assert!(warnings(&mut cluster, id(1)).contains("has lowered its limit"));

    measure(&mut cluster, id(1), LIMIT_BYTES, false);
    assert!(!warnings(&mut cluster, id(1)).contains("low on memory"));
}

#[test]
fn below_half_of_the_margin_only_writes_that_add_data_wait() {
    let mut cluster = filled(EvictionPolicy::AllKeysLru);
    measure(&mut cluster, id(1), MARGIN_BYTES / 4, false);
    let adding = [set("new", "v"), script("return redis.call('rpush', KEYS[1], 'd')")];
    let waiting = Vec::from_iter((2..).zip(adding).map(|(n, write)| cluster.send(id(2), n, write)));

    for request in [
        get("k1"),
        delete("k2"),
        call("lmove jobs taken left right"),
        script("return redis.call('llen', KEYS[1])"),
        script("return redis.call('lpop', KEYS[1])"),
    ] {
        assert!(matches!(cluster.call(id(2), 1, request), Reply::Answers(_)));
    }
    assert!(waiting.iter().all(|&asked| cluster.reply(asked).is_none()));

    let before_kib = used_kib(&cluster, id(1));
    return_memory(&mut cluster, id(1), 2 * MARGIN_BYTES);
    assert!(waiting.iter().all(|&asked| matches!(cluster.reply(asked), Some(Reply::Answers(_)))));
    assert!(used_kib(&cluster, id(1)) >= before_kib, "the returned memory was enough");
}

#[test]
fn without_eviction_a_lowered_limit_refuses_writes_but_not_the_workers_of_a_queue() {
    let mut cluster = filled(EvictionPolicy::NoEviction);
    run_short(&mut cluster, id(1), MARGIN_BYTES / 4);
    assert_eq!(error(&cluster.call(id(1), 1, set("new", "v"))).0, ErrorKind::OutOfMemory);
    assert!(!warnings(&mut cluster, id(1)).contains("% full"), "a higher limit wouldn't help");
    let moved = cluster.call(id(1), 1, call("lmove jobs taken left right"));
    assert!(matches!(moved, Reply::Answers(_)), "{moved:?}");

    measure(&mut cluster, id(1), 2 * MARGIN_BYTES, false);
    assert!(is_stored(&cluster.call(id(1), 1, set("new", "v"))));
}

#[test]
fn a_forwarded_bundle_gets_no_oom_and_its_retry_is_sent_write_by_write() {
    let mut cluster = filled(EvictionPolicy::NoEviction);
    run_short(&mut cluster, id(1), MARGIN_BYTES / 4);
    let pipeline = || vec![set("new", "v"), delete("k1")];

    let replies = run(&mut cluster, id(2), pipeline());
    assert!(replies.iter().all(|reply| error(reply).0 == ErrorKind::Busy), "{replies:?}");

    // A follower that is near its own margin makes no bundle in the first place.
    measure(&mut cluster, id(3), MARGIN_BYTES + KIB, false);
    for node in [2, 3].map(id) {
        let replies = run(&mut cluster, node, pipeline());
        assert_eq!(error(&replies[0]).0, ErrorKind::OutOfMemory);
        assert!(matches!(replies[1], Reply::Answers(_)), "{replies:?}");
    }
}

#[test]
fn a_leader_whose_machine_is_too_small_for_the_data_evicts_nothing() {
    let mut cluster = filled(EvictionPolicy::AllKeysLru);
    let before_kib = used_kib(&cluster, id(1));
    cluster.machine_limit_bytes = 500 * KIB;
    (1..=3).for_each(|node| cluster.restart(id(node)));
    assert!(is_stored(&cluster.call(id(1), 1, set("new", "v"))));

    let leader = cluster.leader().unwrap();
    run_short(&mut cluster, leader, 0);
    assert!(used_kib(&cluster, leader) >= before_kib);
    assert!(is_stored(&cluster.call(id(1), 1, set("new", "w"))));
}

#[test]
fn a_leader_whose_machine_is_only_a_little_smaller_lowers_its_limit() {
    let mut cluster = filled(EvictionPolicy::AllKeysLru);
    let before_kib = used_kib(&cluster, id(1));
    cluster.machine_limit_bytes = (before_kib - 5) * KIB;
    (1..=3).for_each(|node| cluster.restart(id(node)));
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());

    let leader = cluster.leader().unwrap();
    run_short(&mut cluster, leader, 0);
    assert!(used_kib(&cluster, leader) < before_kib - 200);
}

#[test]
fn a_script_that_drains_and_has_waited_for_the_backlog_does_not_wait_for_free_memory() {
    let mut cluster = filled(EvictionPolicy::AllKeysLru);
    cluster.max_backlog_bytes = 2;
    (1..=3).for_each(|node| cluster.restart(id(node)));
    assert!(is_stored(&cluster.call(id(1), 1, set("new", "v"))));
    let leader = cluster.leader().unwrap();
    measure(&mut cluster, leader, MARGIN_BYTES / 4, false);

    cluster.send(leader, 2, call("lmove jobs taken left right"));
    let popped = cluster.call(leader, 3, script("return redis.call('lpop', KEYS[1])"));
    assert!(matches!(popped, Reply::Answers(_)), "{popped:?}");
}
