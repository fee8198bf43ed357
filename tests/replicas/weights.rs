//! The memory limit applies to the charge of the keys, and their weight has a limit of its own.

use raftcache::fsm::data::footprint::Footprint;
use raftcache::raft::NodeId;
use raftcache::replica::group::{DiskUsage, Input};
use raftcache::request::{
    Answer, Call, Command, ErrorKind, EvictionPolicy, Key, MemoryLimit, Reply, Request, Value,
};

use crate::cluster::Cluster;
use crate::collections::{call, fill};
use crate::{get, is_stored, set, warnings};

const LIMIT_BYTES: u64 = 256 << 10;
const RESERVE_BYTES: u64 = 64 << 10;
const ROOMY_BYTES: u64 = 1 << 40;

pub fn note_space(cluster: &mut Cluster, node: NodeId, bytes: u64) {
    let mut usage = DiskUsage::default();
    usage.free_bytes = Some(bytes);
    usage.segment_bytes = 4096;
    usage.written_bytes = cluster.nodes[&node].written_bytes;
    cluster.input(node, Input::DiskUsage(Box::new(usage)));
}

fn report_space(cluster: &mut Cluster, node: NodeId, bytes: u64) {
    note_space(cluster, node, bytes);
    cluster.run_ms(2100);
}

fn with_space(eviction: EvictionPolicy, spaces: [u64; 3]) -> Cluster {
    let mut cluster = Cluster::with(3, |cluster| {
        cluster.memory = MemoryLimit { bytes: LIMIT_BYTES, eviction };
        cluster.memory_reserve_bytes = RESERVE_BYTES;
    });
    for (node, bytes) in cluster.roles().into_iter().zip(spaces) {
        report_space(&mut cluster, node, bytes);
    }
    cluster
}

fn size(cluster: &Cluster) -> Footprint {
    cluster.nodes[&cluster.leader().unwrap()].router.group().fsm().size()
}

fn is_out_of_memory(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(ErrorKind::OutOfMemory, _))
}

/// Adds sets of 512 numbers, which weigh nine times their charge. Returns how many were taken.
fn add_sets(cluster: &mut Cluster, prefix: &str, count: usize) -> usize {
    let leader = cluster.leader().unwrap();
    let add = |number| fill(&format!("SADD {prefix}{number}"), " #", 512);
    (0..count).filter(|&number| !is_out_of_memory(&cluster.call(leader, 1, add(number)))).count()
}

fn assert_near(bytes: u64, limit_bytes: u64) {
    assert!(
        bytes.abs_diff(limit_bytes) < limit_bytes / 8,
        "{bytes}, and the limit is {limit_bytes}"
    );
}

#[test]
fn the_limit_applies_to_the_charge_on_roomy_volumes() {
    let mut cluster = with_space(EvictionPolicy::NoEviction, [ROOMY_BYTES; 3]);
    add_sets(&mut cluster, "s", 300);
    assert_near(size(&cluster).charge_bytes, LIMIT_BYTES);
    assert!(size(&cluster).weight_bytes > 7 * LIMIT_BYTES);

    let leader = cluster.leader().unwrap();
    assert!(!warnings(&mut cluster, leader).contains("volume"));
    assert!(cluster.nodes[&leader].router.group().volume_notice().is_none());
}

#[test]
fn the_smallest_volume_limits_the_weight_and_a_notice_names_it() {
    for eviction in [EvictionPolicy::NoEviction, EvictionPolicy::AllKeysLru] {
        let mut cluster = with_space(eviction, [ROOMY_BYTES, ROOMY_BYTES, 3 << 20]);
        let [leader, _, small] = cluster.roles();
        let taken = add_sets(&mut cluster, "s", 150);
        cluster.run_ms(100);

        assert_eq!(taken == 150, eviction == EvictionPolicy::AllKeysLru);
        assert_near(size(&cluster).weight_bytes, 1 << 20);
        let notice = format!("the volume of node{} limits", small.0);
        let found = cluster.nodes[&leader].router.group().volume_notice().unwrap();
        assert!(String::from(found).starts_with(&notice));

        // Only refused writes are worth an alert, and it must not advise more memory.
        let shown = warnings(&mut cluster, leader);
        assert_eq!(shown.contains("too heavy"), eviction == EvictionPolicy::NoEviction, "{shown}");
        assert!(!shown.contains("memory"), "{shown}");
    }
}

/// The status once advised more memory here, which held no further key.
#[test]
fn the_volume_is_named_even_if_the_memory_is_nearly_full_too() {
    let mut roomy = with_space(EvictionPolicy::NoEviction, [ROOMY_BYTES; 3]);
    let roomy_count = add_sets(&mut roomy, "s", 300);
    let space_bytes = 3 * size(&roomy).weight_bytes * 97 / 100;

    let mut cluster = with_space(EvictionPolicy::NoEviction, [space_bytes; 3]);
    assert!(add_sets(&mut cluster, "s", 300) < roomy_count);
    assert!(size(&cluster).charge_bytes > LIMIT_BYTES * 9 / 10);

    let leader = cluster.leader().unwrap();
    let shown = warnings(&mut cluster, leader);
    assert!(shown.contains("too heavy") && !shown.contains("memory"), "{shown}");
    assert!(cluster.nodes[&leader].router.group().volume_notice().is_some());
}

#[test]
fn a_volume_that_becomes_too_small_evicts_nothing_and_keeps_the_limit_from_rising() {
    let mut cluster = with_space(EvictionPolicy::AllKeysLru, [3 << 20; 3]);
    let [leader, other, shrunk] = cluster.roles();
    add_sets(&mut cluster, "s", 100);
    let before = size(&cluster);

    report_space(&mut cluster, shrunk, 2 << 20);
    report_space(&mut cluster, leader, ROOMY_BYTES);
    report_space(&mut cluster, other, ROOMY_BYTES);
    assert_eq!(size(&cluster), before);
    let warning = format!("the volume of node{} is too small", shrunk.0);
    assert!(warnings(&mut cluster, leader).contains(&warning));
    add_sets(&mut cluster, "t", 50);
    assert_near(size(&cluster).weight_bytes, 1 << 20);

    // A new leader knows the limit without the report of a member that is down.
    cluster.kill(leader);
    cluster.run_until("a new leader", |cluster| cluster.leader().is_some());
    cluster.run_ms(2100);
    add_sets(&mut cluster, "u", 10);
    assert_near(size(&cluster).weight_bytes, 1 << 20);
}

#[test]
fn a_smaller_machine_does_not_lower_the_limit_for_the_weight() {
    let mut cluster = with_space(EvictionPolicy::AllKeysLru, [300 << 10; 3]);
    add_sets(&mut cluster, "s", 25);
    let before = size(&cluster);
    assert!(before.charge_bytes < LIMIT_BYTES / 4 && before.weight_bytes > LIMIT_BYTES / 2);

    let [leader, _, smaller] = cluster.roles();
    cluster.machine_limit_bytes = LIMIT_BYTES / 2;
    cluster.restart(smaller);
    report_space(&mut cluster, smaller, 300 << 10);
    assert_eq!(size(&cluster), before);
    assert!(warnings(&mut cluster, leader).contains("the machine of"));
}

#[test]
fn writes_that_unpack_their_keys_stay_within_the_hard_limit() {
    let mut cluster = with_space(EvictionPolicy::NoEviction, [ROOMY_BYTES; 3]);
    let leader = cluster.leader().unwrap();
    let count = add_sets(&mut cluster, "s", 200);
    assert_eq!(count, 200);

    let add = |number| call(&format!("SADD s{number} last"));
    let sent =
        Vec::from_iter((0..count).map(|number| cluster.send(leader, number as u64, add(number))));
    let refused = sent.into_iter().filter(|&asked| is_out_of_memory(&cluster.wait_for(asked)));
    assert!((150..count).contains(&refused.count()));
    assert!(
        cluster.nodes[&leader].router.counts().peak_memory_bytes <= LIMIT_BYTES + RESERVE_BYTES
    );
}

#[test]
fn a_script_that_replaces_weight_by_memory_is_refused_in_a_full_cache() {
    let mut cluster = with_space(EvictionPolicy::NoEviction, [ROOMY_BYTES; 3]);
    let leader = cluster.leader().unwrap();
    let count = add_sets(&mut cluster, "s", 300);

    let source = "redis.call('del', KEYS[1]) redis.call('set', KEYS[1], string.rep('x', 8000))";
    for number in 0..count {
        let replace = Call::parse(0, &["EVAL", source, "1", &format!("s{number}")]).unwrap();
        cluster.call(leader, 1, Request::run(Command::Call(replace)));
    }
    assert!(size(&cluster).charge_bytes <= LIMIT_BYTES + RESERVE_BYTES, "{:?}", size(&cluster));
}

#[test]
fn a_key_of_256_kib_is_stored_and_a_longer_one_is_absent() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(500);
    let [_, follower, _] = cluster.roles();
    let mut ask = |request| cluster.call(follower, 1, request);
    let longest = "k".repeat(256 << 10);
    let too_long = longest.clone() + "k";

    let reply = ask(set(&longest, "v"));
    assert!(is_stored(&reply), "{reply:?}");
    for write in [set(&too_long, "v"), call(&format!("LMOVE a {too_long} LEFT LEFT"))] {
        assert!(matches!(ask(write), Reply::Error(ErrorKind::Invalid, _)));
    }
    for (request, answer) in [
        (get(&too_long), Answer::Item(None)),
        (Request::run(Command::Delete(Key::new(too_long.clone()))), Answer::Integer(0)),
        (call(&format!("HDEL {too_long} field")), Answer::Value(Value::Integer(0))),
    ] {
        assert_eq!(ask(request), Reply::Answers(vec![answer]));
    }
}
