//! The work of a turn is limited, so that a node answers heartbeats in time.

use raftcache::raft::{NodeId, ReadMode};
use raftcache::replica::group::Ticket;
use raftcache::request::{Answer, Command, Condition, Expiry, Key, Reply, Request};

use crate::cluster::Cluster;
use crate::{get, set, set_for, stale, together, value};

type Asked = (NodeId, Ticket);

/// Sends batches of a thousand reads each, on separate connections.
fn send_large_reads(cluster: &mut Cluster, node: NodeId, count: u64) -> Vec<Asked> {
    let get = Command::Get(Key::new("k"));
    let request = together(vec![get; 1000]);
    (0..count).map(|connection| cluster.send(node, 100 + connection, request.clone())).collect()
}

fn reply_count(cluster: &Cluster, asked: &[Asked]) -> usize {
    asked.iter().filter(|&&asked| cluster.reply(asked).is_some()).count()
}

/// Thousands of reads can wait for the same read index. If one turn served them all, the node would
/// answer no heartbeats in that time.
#[test]
fn reads_with_the_same_read_index_are_served_in_several_turns() {
    let mut cluster = Cluster::with_read_mode(3, ReadMode::ReadIndex);
    let node = cluster.follower();
    let asked = send_large_reads(&mut cluster, node, 60);
    let mut before = 0;
    while before < asked.len() {
        let all = asked.clone();
        cluster.run_until("more replies", |cluster| reply_count(cluster, &all) > before);
        let now = reply_count(&cluster, &asked);
        assert!(now - before <= 9, "{} batches of 1000 reads in one turn", now - before);
        before = now;
    }
    for asked in asked {
        assert!(matches!(cluster.reply(asked), Some(Reply::Answers(_))));
    }
}

#[test]
fn the_limit_on_reads_rotates_between_connections() {
    let mut cluster = Cluster::with_read_mode(3, ReadMode::ReadIndex);
    let node = cluster.follower();
    let large = together(vec![Command::Get(Key::new("k")); 1000]);
    let pipeline = Vec::from_iter((0..30).map(|_| cluster.send(node, 1, large.clone())));
    let single = cluster.send(node, 2, get("k"));

    cluster.run_until("the first reply", |cluster| reply_count(cluster, &pipeline) > 0);
    assert!(cluster.reply(single).is_none(), "the pipeline has used up the first turn");
    cluster.run_ms(1);
    assert!(cluster.reply(single).is_some());
    assert!(reply_count(&cluster, &pipeline) < pipeline.len());
}

/// If one turn served a thousand scans of long names, it would take gigabytes of memory.
#[test]
fn large_replies_are_made_in_several_turns() {
    let mut cluster = Cluster::with_read_mode(3, ReadMode::ReadIndex);
    let leader = cluster.leader().expect("a leader");
    for n in 0..16 {
        cluster.call(leader, 1, set(&format!("{{tag}}{n}{}", "x".repeat(60_000)), ""));
    }
    let scan = Command::Scan { db: 0, cursor: 0, count: 100, pattern: None };
    let node = cluster.follower();
    let asked: Vec<Asked> = (0..50)
        .map(|connection| cluster.send(node, connection, Request::run(scan.clone())))
        .collect();
    let mut before = 0;
    while before < asked.len() {
        cluster.run_ms(1);
        let now = reply_count(&cluster, &asked);
        assert!(now - before <= 18, "{} replies of a megabyte in one turn", now - before);
        before = now;
    }
}

/// A thousand appends to a value of 16 MiB take seconds. If one turn applied them all, no node
/// would answer heartbeats in that time.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn expensive_entries_are_applied_in_several_turns() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().expect("a leader");
    for number in 0..20 {
        cluster.call(leader, 1, set(&number.to_string(), &"x".repeat(1 << 20)));
    }
    cluster.run_ms(100);

    // The first APPEND to a long string copies it into chunks.
    let byte =
        |number: u32| Command::Append { key: Key::new(number.to_string()), value: "y".into() };
    let asked: Vec<Asked> =
        (0..20).map(|number| cluster.send(leader, 1, Request::run(byte(number)))).collect();
    let applied = |cluster: &Cluster| -> Vec<u64> {
        cluster.nodes.values().map(|node| node.router.group().fsm().applied()).collect()
    };
    let mut before = applied(&cluster);
    while reply_count(&cluster, &asked) < asked.len() {
        cluster.run_ms(1);
        let now = applied(&cluster);
        let most = before.iter().zip(&now).map(|(before, now)| now - before).max();
        assert!(most <= Some(1), "{most:?} copies of a megabyte in one turn");
        before = now;
    }
    let Reply::Answers(answers) = cluster.wait_for(asked[19]) else { panic!("no answers") };
    assert_eq!(answers, [Answer::Integer((1 << 20) + 1)]);
}

/// A follower's disk may be faster than its CPU. If the follower never applied more per turn, it
/// would hold more and more entries in memory.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_follower_that_is_behind_applies_more_per_turn() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().expect("a leader");
    let slow = cluster.follower();
    let value = "x".repeat(400 << 10);
    let mut max_bytes = 0;
    for millisecond in 0..900 {
        // The slow node has one turn in 3 ms. In that time, more entries arrive than a normal turn
        // applies.
        match millisecond % 3 {
            0 => cluster.paused.remove(&slow),
            _ => cluster.paused.insert(slow),
        };
        cluster.send(leader, 1, set("k", &value));
        cluster.run_ms(1);
        max_bytes = max_bytes.max(cluster.nodes[&slow].router.group().raft().memory_bytes());
    }
    assert!(max_bytes < 64 << 20, "{max_bytes} bytes of log in memory");
}

/// The writes of one turn can fill several pieces of a snapshot. If only one of them was written
/// per turn, the others would pile up until the snapshot is given up, and so would those of the
/// next one.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_snapshot_keeps_up_with_the_writes_of_each_turn() {
    let mut cluster = Cluster::with(1, |cluster| {
        cluster.snapshot_log_bytes = 30 << 20;
        cluster.copy_on_write_bytes = 16 << 20;
    });
    let node = cluster.leader().expect("a leader");
    let value = bytes::Bytes::from("x".repeat(512 << 10));
    // Each turn writes 4 MB. In the second call, a snapshot is being taken.
    let mut write_all = || {
        for first in (0..64).step_by(8) {
            let set = |key| Command::Set {
                key: Key::new(format!("{key}")),
                value: value.clone(),
                expiry: Expiry::Never,
                condition: Condition::Always,
            };
            cluster.send(node, 1, together((first..first + 8).map(set).collect()));
            cluster.run_ms(1);
        }
    };
    write_all();
    write_all();
    cluster.run_ms(100);
    assert!(cluster.nodes[&node].files.count() > 0, "every snapshot was given up");
}

/// A read has waited for log time, and then for its turn. In the meantime, its key got a new expiry
/// time, which has to wait for log time as well.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_read_that_waits_for_its_turn_checks_expiry_times_again() {
    let mut cluster = Cluster::new(1);
    let node = cluster.leader().expect("a leader");
    let expire = |expiry| Request::run(Command::Expire { key: Key::new("k"), expiry });
    // An append to this value ends the turn that applies it, and a read ends the turn that serves
    // it.
    let long = || Command::Append { key: Key::new("long"), value: "x".into() };
    cluster.call(node, 1, set("long", &"x".repeat((16 << 20) - 2)));
    cluster.call(node, 1, set_for("k", "here", Expiry::AfterMs(50)));
    cluster.run_ms(40);
    cluster.stuck_disks.insert(node);
    for request in [expire(Expiry::Never), Request::run(long()), expire(Expiry::AfterMs(1))] {
        cluster.send(node, 2, request);
    }
    cluster.send(node, 2, Request::run(long()));
    cluster.send(node, 2, expire(Expiry::Never));
    cluster.run_ms(20);
    // The key's expiry time has passed by the leader's clock, but no applied entry says so.
    let read = cluster.send(node, 3, get("k"));
    cluster.run_ms(1);
    cluster.stuck_disks.clear();
    cluster.send(node, 4, stale("long"));
    assert_eq!(value(&cluster.wait_for(read)).as_deref(), Some("here"));
}

/// A read that waits for its turn must not see a later write of its connection.
#[test]
fn a_waiting_read_is_served_before_a_later_write() {
    let mut cluster = Cluster::with_read_mode(3, ReadMode::ReadIndex);
    let leader = cluster.leader().expect("a leader");
    cluster.call(leader, 1, set("own", "old"));
    let large = send_large_reads(&mut cluster, leader, 60);
    let read = cluster.send(leader, 1, get("own"));
    cluster.run_ms(1);
    let write = cluster.send(leader, 1, set("own", "new"));
    cluster.wait_for(write);
    assert!(reply_count(&cluster, &large) < 60, "too few reads were waiting for this test");
    assert_eq!(value(&cluster.wait_for(read)).as_deref(), Some("old"));
}
