//! Collections at the memory limit, and long calls while their workers are held up.

use raftcache::request::{
    Answer, Call, Command, ErrorKind, EvictionPolicy, Key, MemoryLimit, Reply, Request, Value,
};

use crate::cluster::Cluster;
use crate::{all_agree, error, get, set};

pub fn call(line: &str) -> Request {
    Request::run(Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap()))
}

fn integer(number: i64) -> Reply {
    Reply::Answers(vec![Answer::Value(Value::Integer(number))])
}

/// A call that ends with a pattern, repeated with each number below `count` in place of `#`.
pub fn fill(start: &str, pattern: &str, count: usize) -> Request {
    let rest: String = (0..count).map(|n| pattern.replace('#', &n.to_string())).collect();
    call(&format!("{start}{rest}"))
}

/// Starts a cluster with a set `s` of 1,000 members. Calls on all of them are long.
fn with_large_set() -> Cluster {
    let mut cluster = Cluster::with(3, |it| {
        it.applied_bytes_per_turn = 10_000;
        it.snapshot_log_bytes = 20_000;
    });
    cluster.run_ms(200);
    let add = fill("SADD s", " member#", 1000);
    assert_eq!(cluster.call(cluster.follower(), 1, add), integer(1000));
    cluster.run_ms(200);
    cluster.stuck_workers = true;
    cluster
}

#[test]
fn a_long_query_sees_one_moment_and_delays_no_other_connection() {
    let mut cluster = with_large_set();
    let [leader, ..] = cluster.roles();
    let long = cluster.send(leader, 1, call("SINTERCARD 2 s s"));
    cluster.run_until("the job", |it| !it.nodes[&leader].work.is_empty());
    assert_eq!(cluster.call(leader, 2, call("SREM s member7")), integer(1));
    assert_eq!(cluster.call(leader, 2, call("SCARD s")), integer(999));
    assert_eq!(cluster.reply(long), None);
    cluster.stuck_workers = false;
    assert_eq!(cluster.wait_for(long), integer(1000));
}

#[test]
fn a_long_entry_takes_effect_once_although_the_leader_fails() {
    let mut cluster = with_large_set();
    let [leader, follower, _] = cluster.roles();
    cluster.send(leader, 1, call("SPOP s 400"));
    cluster.run_until("the jobs", |it| it.nodes.values().all(|node| !node.work.is_empty()));
    cluster.kill(leader);
    cluster.run_until("a leader", |it| it.leader().is_some());
    cluster.stuck_workers = false;
    assert_eq!(cluster.call(follower, 1, call("SCARD s")), integer(600));
}

#[test]
fn a_job_from_before_an_installed_snapshot_is_ignored() {
    let mut cluster = with_large_set();
    let [leader, late, _] = cluster.roles();
    let hold_job = |cluster: &mut Cluster| {
        cluster.stuck_workers = true;
        cluster.send(leader, 1, call("SPOP s 400"));
        cluster.run_until("the job", |it| !it.nodes[&late].work.is_empty());
        cluster.stuck_workers = false;
        cluster.nodes.get_mut(&late).unwrap().work.remove(0)
    };
    let stale = hold_job(&mut cluster);
    cluster.cut(leader, late);
    (0..300).for_each(|_| _ = cluster.call(leader, 1, set("k", &"v".repeat(500))));
    cluster.cut_links.clear();
    all_agree(&mut cluster);
    let current = hold_job(&mut cluster);
    cluster.nodes.get_mut(&late).unwrap().work.extend([stale, current]);
    assert_eq!(cluster.call(late, 1, call("SCARD s")), integer(200));
}

#[test]
fn reads_of_a_bitmap_between_two_writes_are_not_all_copied_in_one_turn() {
    let mut cluster = with_large_set();
    let [leader, ..] = cluster.roles();
    // Another client makes the bitmap, so the reads aren't expected to be large, and don't pause.
    cluster.send(leader, 2, call("SETBIT b 80000 1"));
    cluster.send(leader, 1, call("SETBIT other 1 1"));
    let reads = [(); 200].map(|()| cluster.send(leader, 1, get("b")));
    cluster.call(leader, 1, call("SETBIT b 1 1"));
    assert_eq!(cluster.reply(reads[150]), None);
    cluster.stuck_workers = false;
    assert!(cluster.wait_for(reads[0]) == cluster.wait_for(reads[199]));
}

const LIMIT_BYTES: u64 = 1 << 20;

fn limited(eviction: EvictionPolicy) -> Cluster {
    Cluster::with(3, |it| it.memory = MemoryLimit { bytes: LIMIT_BYTES, eviction })
}

/// Sends writes at once, and counts those for which there is memory.
fn accepted(cluster: &mut Cluster, writes: impl IntoIterator<Item = Request>) -> usize {
    let [leader, ..] = cluster.roles();
    let sent = Vec::from_iter(writes.into_iter().map(|write| cluster.send(leader, 1, write)));
    let (done, refused): (Vec<_>, Vec<_>) = (sent.into_iter().map(|it| cluster.wait_for(it)))
        .partition(|reply| matches!(reply, Reply::Answers(_)));
    refused.iter().for_each(|reply| assert_eq!(error(reply).0, ErrorKind::OutOfMemory));
    cluster.run_ms(100);
    assert!(cluster.nodes[&leader].router.group().fsm().memory_bytes() <= LIMIT_BYTES);
    done.len()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn pipelined_copies_of_a_new_key_stop_at_the_memory_limit() {
    let key = |n: usize| Key::new(n.to_string());
    let members = || fill("SADD 0", " member#", 9000);
    let copies: [(_, &dyn Fn(usize) -> Request); 4] = [
        (members(), &|n| Request::run(Command::Copy { from: key(0), to: key(n), replace: true })),
        (members(), &|n| call(&format!("SUNIONSTORE {n} {}", n - 1))),
        (call("SETBIT 0 1700000 1"), &|n| call(&format!("BITOP NOT {n} 0"))),
        (set("0", &"v".repeat(220_000)), &|n| call(&format!("BITOP OR {n} 0 0"))),
    ];
    for (first, copy) in copies {
        let writes = [first].into_iter().chain((1..5).map(copy));
        assert!(accepted(&mut limited(EvictionPolicy::NoEviction), writes) >= 3);
    }
}

#[test]
fn pipelined_writes_reserve_a_bitmap_once_unless_it_was_renamed_or_refused() {
    let (mut cluster, write) = (limited(EvictionPolicy::NoEviction), call("SETBIT b 4800000 1"));
    assert_eq!(accepted(&mut cluster, vec![write.clone(); 100]), 100);
    let rename = Command::Rename { from: Key::new("b"), to: Key::new("c"), replace: true };
    assert_eq!(accepted(&mut cluster, [Request::run(rename), write.clone(), write]), 1);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_small_result_or_a_removal_needs_no_room_for_its_source() {
    let (mut cluster, add) = (limited(EvictionPolicy::NoEviction), fill("ZADD z", " # #", 20_000));
    assert_eq!(accepted(&mut cluster, [add.clone(), call("SADD s 7")]), 2);
    let small = (0..50).map(|n| call(&format!("ZRANGESTORE {n} z 0 9")));
    assert_eq!(accepted(&mut cluster, small), 50);
    assert_eq!(accepted(&mut cluster, [call("ZRANGESTORE t z 0 -1"), add]), 0);
    let others = ["ZINTERSTORE t 2 z s", "ZDIFFSTORE u 2 s z", "ZPOPMIN z 9"];
    assert_eq!(accepted(&mut cluster, others.map(call)), 3);
}

#[test]
fn all_nodes_evict_the_same_collections() {
    let (mut cluster, pair) =
        (limited(EvictionPolicy::AllKeysLru), " # ".to_owned() + &"#".repeat(200));
    for n in 0..20 {
        let writes =
            ["HSET", "RPUSH", "SADD", "ZADD"].map(|it| fill(&format!("{it} {it}{n}"), &pair, 60));
        assert_eq!(accepted(&mut cluster, writes), 4);
    }
    all_agree(&mut cluster);
}
