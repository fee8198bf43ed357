//! What the one queue of a connection guarantees: backpressure instead of refusals, no holes in a
//! pipeline, no overtaking, and a true answer after an unknown outcome.

use raftcache::raft::{NodeId, ReadMode};
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{
    Answer, Call, Command, Condition, ErrorKind, Expiry, Key, Reply, Request, Value,
};

use crate::cluster::Cluster;
use crate::collections::{call, fill};
use crate::{error, get, increment, is_stored, set, stale, value};

type Asked = (NodeId, Ticket);

fn start() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    cluster
}

/// Starts a cluster with a set `s`. The backlog has room for two or three copies of it, and each
/// takes this long.
fn with_long_commands(took_ms: u64) -> Cluster {
    let mut cluster = Cluster::with(3, |it| {
        it.applied_bytes_per_turn = 10_000;
        it.max_backlog_bytes = 800_000;
    });
    cluster.run_ms(200);
    cluster.call(cluster.follower(), 0, fill("SADD s", " member#", 1000));
    cluster.run_ms(200);
    cluster.long_call_ms.extend(cluster.roles().map(|node| (node, took_ms)));
    cluster
}

fn copy() -> Request {
    call("SUNIONSTORE copy s")
}

fn delete(key: &'static str) -> Request {
    Request::run(Command::Delete(Key::new(key)))
}

fn deleted(count: i64) -> Reply {
    Reply::Answers(vec![Answer::Integer(count)])
}

fn send_all(
    cluster: &mut Cluster,
    node: NodeId,
    requests: impl IntoIterator<Item = Request>,
) -> Vec<Asked> {
    requests.into_iter().map(|request| cluster.send(node, 1, request)).collect()
}

fn assert_all_succeed(cluster: &mut Cluster, asked: Vec<Asked>) {
    for (place, asked) in asked.into_iter().enumerate() {
        let reply = cluster.wait_for(asked);
        assert!(matches!(reply, Reply::Answers(_)), "request {place} got {reply:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_pipeline_of_large_writes_is_paused_and_not_refused() {
    for role in 0..2 {
        let mut cluster = start();
        let (node, page) = (cluster.roles()[role], "x".repeat(1_000_000));
        let asked = send_all(&mut cluster, node, vec![set("page", &page); 100]);
        assert_all_succeed(&mut cluster, asked);
        assert!(!cluster.held.is_empty(), "the front end is told to stop decoding");
    }
}

#[test]
fn many_pipelines_of_tiny_writes_are_paused_and_not_refused() {
    let mut cluster = Cluster::with(5, |it| {
        it.max_pending_requests = 1000;
        it.max_pending_bytes = 500 * 512;
    });
    cluster.run_ms(200);
    let mut asked = Vec::new();
    for node in Vec::from_iter(cluster.nodes.keys().copied()) {
        for connection in (1..=4).flat_map(|connection| [connection; 100]) {
            asked.push(cluster.send(node, connection, increment("n")));
        }
    }
    assert_all_succeed(&mut cluster, asked);
    assert_eq!(value(&cluster.call(cluster.follower(), 1, get("n"))).unwrap(), "2000");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_time_behind_own_long_writes_does_not_count() {
    for role in 0..2 {
        for (count, took_ms) in [(60, 200), (3, 4000)] {
            let mut cluster = with_long_commands(took_ms);
            let node = cluster.roles()[role];
            let requests = [vec![copy(); count], vec![get("k"), set("k", "v")]].concat();
            let (asked, began_ms) = (send_all(&mut cluster, node, requests), cluster.now_ms);
            assert_all_succeed(&mut cluster, asked);
            assert!(cluster.now_ms > began_ms + 9000);
        }
    }
}

#[test]
fn the_time_behind_own_long_reads_does_not_count() {
    let mut cluster = with_long_commands(1000);
    let leader = cluster.roles()[0];
    let asked = send_all(&mut cluster, leader, vec![call("SINTERCARD 2 s s"); 8]);
    assert_all_succeed(&mut cluster, asked);
}

#[test]
fn the_time_behind_other_clients_ends_in_busy_for_all_held_writes() {
    for role in 0..2 {
        let mut cluster = with_long_commands(1);
        let nodes @ [leader, ..] = cluster.roles();
        cluster.stuck_workers = true;
        (10..20).for_each(|connection| _ = cluster.send(leader, connection, copy()));
        cluster.run_ms(1000);
        let first = cluster.send(nodes[role], 1, set("stored", "v"));
        cluster.run_ms(1500);
        let second = cluster.send(nodes[role], 1, set("announced", "v"));
        assert_eq!(error(&cluster.wait_for(first)).0, ErrorKind::Busy);
        // The second write has time left, and the leader now has room for it.
        cluster.stuck_workers = false;
        assert_eq!(error(&cluster.wait_for(second)).0, ErrorKind::Busy);
        assert_eq!(value(&cluster.call(leader, 2, get("announced"))), None);
        assert!(is_stored(&cluster.call(nodes[role], 1, set("later", "v"))), "it begins anew");
    }
}

#[test]
fn without_a_leader_the_held_writes_fail_together() {
    let mut cluster = start();
    let [leader, follower, other] = cluster.roles();
    cluster.kill(leader);
    cluster.kill(other);
    cluster.run_ms(2000);
    let page = "x".repeat(1_000_000);
    let mut asked = send_all(&mut cluster, follower, vec![set("page", &page); 20]);
    cluster.run_ms(2000);
    asked.extend(send_all(&mut cluster, follower, [set("k", "v")]));
    cluster.run_ms(1010);
    assert!(asked.iter().all(|&it| error(cluster.reply(it).unwrap()).0 == ErrorKind::NoLeader));
}

/// Pauses the leader until another one is elected. It then appends `early`, learns of its successor,
/// and gets `late` before it has the successor's entries.
fn around_a_deposition(early: Vec<Request>, late: Vec<Request>) -> (Cluster, Vec<Asked>) {
    let mut cluster = start();
    let [old, followers @ ..] = cluster.roles();
    followers.iter().for_each(|&follower| cluster.cut(old, follower));
    cluster.paused.insert(old);
    cluster.run_ms(3000);
    cluster.paused.clear();
    let mut asked = send_all(&mut cluster, old, early);
    cluster.run_ms(1);
    cluster.cut_links.clear();
    // With one request in each turn, some arrive in every state of the old leader.
    for request in late {
        asked.push(cluster.send(old, 1, request));
        cluster.run_ms(1);
    }
    (cluster, asked)
}

#[test]
fn a_change_of_the_leader_makes_no_hole() {
    let push = |number: usize| match number % 3 {
        0 => {
            let args = ["EVAL", "return redis.call('RPUSH', KEYS[1], 'x')", "1", "list"];
            Request::run(Command::Call(Call::parse(0, &args).unwrap()))
        }
        _ => call("RPUSH list x"),
    };
    // Each push returns the new length, and a read behind it has to find the same. A waiting read
    // holds back later writes by itself, so the pushes also run without reads.
    for per_push in [1, 2] {
        let requests = |numbers: std::ops::Range<usize>| {
            let with_read = |number| [push(number), call("LLEN list")].into_iter().take(per_push);
            numbers.flat_map(with_read).collect()
        };
        let (mut cluster, asked) = around_a_deposition(requests(0..4), requests(4..200));
        for (place, asked) in asked.into_iter().enumerate() {
            let reply = cluster.wait_for(asked);
            let Reply::Answers(mut answers) = reply else { panic!("{place} got {reply:?}") };
            let Answer::Value(length) = answers.remove(0) else { panic!("{answers:?}") };
            assert_eq!(length.unpacked().unwrap(), Value::Integer((place / per_push) as i64 + 1));
        }
    }
}

#[test]
fn a_replaced_write_of_a_closed_connection_is_not_sent_again() {
    let (mut cluster, asked) = around_a_deposition(vec![set("k", "v")], Vec::new());
    cluster.input(asked[0].0, Input::ConnectionClosed { connection: 1 });
    cluster.run_ms(1000);
    assert_eq!(value(&cluster.call(asked[0].0, 2, get("k"))), None);
}

#[test]
fn a_delete_follows_the_set_of_another_connection() {
    for read_mode in [ReadMode::Lease, ReadMode::ReadIndex] {
        // A disk that is slower than a round trip lets the DEL get its read index first.
        for (role, fsync_ms) in [(0, 1), (1, 1), (0, 20), (1, 20), (0, 300), (1, 300)] {
            let mut cluster = Cluster::with(3, |it| it.read_mode = read_mode);
            cluster.run_ms(200);
            cluster.fsync_ms = fsync_ms;
            let node = cluster.roles()[role];
            cluster.send(node, 1, set("k", "v"));
            assert_eq!(cluster.call(node, 2, delete("k")), deleted(1), "{role} {fsync_ms}");
        }
    }
}

/// The restarted leader refuses the SET, which then waits through a slow election.
#[test]
fn a_delete_follows_a_set_that_has_to_be_sent_again() {
    // The script declares no key, so the queue doesn't show what it writes.
    let script = Call::parse(0, &["EVAL", "return redis.call('SET', 'k', 'v')", "0"]).unwrap();
    let script = Request::run(Command::Call(script));
    for (role, write) in [(1, set("k", "v")), (2, set("k", "v")), (1, script.clone()), (2, script)]
    {
        let mut cluster = start();
        let (leader, node) = (cluster.roles()[0], cluster.roles()[role]);
        cluster.restart(leader);
        cluster.fsync_ms = 100;
        let stored = cluster.send(node, 1, write);
        cluster.run_until("the election", |cluster| cluster.raft(node).leader().is_none());
        let removed = cluster.send(node, 2, delete("k"));
        assert_all_succeed(&mut cluster, vec![stored]);
        assert_eq!(cluster.wait_for(removed), deleted(1), "{role}");
    }
}

#[test]
fn fifty_clients_that_try_a_taken_lock_append_nothing_beside_a_writer() {
    let (key, value, condition) = (Key::new("lock"), "mine".into(), Condition::IfAbsent);
    let lock = Request::run(Command::Set { key, value, expiry: Expiry::Never, condition });
    for role in 0..2 {
        let mut cluster = start();
        let nodes @ [leader, ..] = cluster.roles();
        cluster.call(leader, 0, lock.clone());
        cluster.run_ms(200);
        cluster.fsync_ms = 5;
        let (before, began_ms) = (cluster.raft(leader).last().index.0, cluster.now_ms);
        for _ in 0..20 {
            let write = cluster.send(nodes[role], 1, increment("counter"));
            let tries =
                Vec::from_iter((2..52).map(|it| cluster.send(nodes[role], it, lock.clone())));
            assert!(tries.into_iter().all(|asked| !is_stored(&cluster.wait_for(asked))));
            cluster.wait_for(write);
        }
        assert_eq!(cluster.raft(leader).last().index.0, before + 20);
        assert!(cluster.now_ms < began_ms + 20 * 20, "they wait for no heartbeat");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_read_after_an_unknown_write_waits_for_its_outcome() {
    for role in 0..2 {
        let mut cluster = Cluster::new(3);
        cluster.run_ms(200);
        let nodes = cluster.roles();
        let node = nodes[role];
        // The leader keeps its lease, and commits nothing.
        cluster.stuck_disks.extend(&nodes[1..]);
        assert_eq!(error(&cluster.call(node, 1, increment("n"))).0, ErrorKind::Unknown);
        cluster.input(node, Input::ConnectionClosed { connection: 1 });

        assert_eq!(value(&cluster.call(node, 2, get("other"))), None);
        assert_eq!(value(&cluster.call(node, 2, stale("n"))), None);
        let failed = cluster.call(node, 2, get("n"));
        assert!(matches!(error(&failed).0, ErrorKind::Busy | ErrorKind::NoLeader));

        let read = cluster.send(node, 2, get("n"));
        cluster.run_ms(100);
        cluster.stuck_disks.clear();
        assert_eq!(value(&cluster.wait_for(read)).as_deref(), Some("1"));
    }
}

#[test]
fn an_empty_write_settles_a_forward_that_has_never_arrived() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    let [leader, follower, other] = cluster.roles();
    cluster.cut_links.extend([(follower, leader), (follower, other)]);
    assert_eq!(error(&cluster.call(follower, 1, increment("n"))).0, ErrorKind::Unknown);
    let before = cluster.raft(leader).last().index.0;
    cluster.cut_links.clear();
    cluster.run_ms(500);
    (0..3).for_each(|_| assert_eq!(value(&cluster.call(follower, 2, get("n"))), None));
    assert_eq!(cluster.raft(leader).last().index.0, before + 1);
}

#[test]
fn the_empty_write_stays_behind_a_forward_that_waits_at_the_leader() {
    let mut cluster = with_long_commands(1);
    let [leader, follower, other] = cluster.roles();
    cluster.stuck_workers = true;
    // The follower gives up for lack of answers, while the leader holds the write behind the copies.
    cluster.cut_links.extend([(leader, follower), (other, follower)]);
    send_all(&mut cluster, follower, vec![copy(); 5]);
    let write = cluster.send(follower, 1, call("SUNIONSTORE result s"));
    assert_eq!(error(&cluster.wait_for(write)).0, ErrorKind::Unknown);
    cluster.cut_links.clear();
    cluster.run_ms(500);

    let before = cluster.raft(leader).last().index.0;
    let read = cluster.send(follower, 2, call("SCARD result"));
    cluster.run_ms(100);
    assert_eq!(cluster.raft(leader).last().index.0, before, "the empty write has overtaken");
    cluster.stuck_workers = false;
    assert_eq!(cluster.wait_for(read), Reply::Answers(vec![Answer::Value(Value::Integer(1000))]));
}

/// A follower repeats a write after any refusal but BUSY, perhaps behind a later one.
#[test]
fn a_leader_refuses_the_writes_behind_an_unknown_one_for_good() {
    let mut cluster = with_long_commands(1);
    let [leader, follower, other] = cluster.roles();
    cluster.stuck_disks.extend([follower, other]);
    let mut asked = send_all(&mut cluster, follower, vec![copy(); 4]);
    // The follower's timers stand still, so the leader is the first to give up.
    cluster.run_ms(2700);
    asked.extend(send_all(&mut cluster, follower, [set("held", "v")]));
    cluster.run_ms(1);
    cluster.paused.insert(follower);
    cluster.run_ms(350);
    cluster.paused.clear();
    assert_eq!(error(&cluster.wait_for(asked[4])).0, ErrorKind::Busy);
    cluster.stuck_disks.clear();
    cluster.run_ms(1000);
    assert_eq!(value(&cluster.call(leader, 2, get("held"))), None);
}

/// The layer for shards resumes a pipeline at once if its client can't be waited for.
#[test]
fn a_resume_before_the_replies_is_not_lost() {
    let mut cluster = start();
    let follower = cluster.follower();
    cluster.call(follower, 0, set("page", &"x".repeat(125_000)));
    cluster.run_ms(200);
    let asked = send_all(&mut cluster, follower, vec![get("page"); 12]);
    cluster.run_ms(1);
    assert!(cluster.replies.is_empty());
    cluster.input(follower, Input::Resume(cluster.held[0].1));
    assert_all_succeed(&mut cluster, asked);
}

#[test]
fn later_requests_that_need_no_leader_do_not_prolong_a_timeout() {
    let mut cluster = start();
    let [leader, follower, other] = cluster.roles();
    cluster.kill(leader);
    cluster.kill(other);
    cluster.run_ms(2000);
    let write = cluster.send(follower, 1, set("k", "v"));
    for _ in 0..7 {
        cluster.send(follower, 1, Request::Ping);
        cluster.run_ms(500);
    }
    assert_eq!(error(cluster.reply(write).unwrap()).0, ErrorKind::NoLeader);
}

#[test]
fn a_former_leader_settles_its_unknown_write_through_a_relay() {
    let mut cluster = start();
    let [old, followers @ ..] = cluster.roles();
    followers.iter().for_each(|&follower| cluster.cut(old, follower));
    assert_eq!(error(&cluster.call(old, 1, increment("n"))).0, ErrorKind::Unknown);
    cluster.run_until("another leader", |it| it.leader().is_some_and(|leader| leader != old));
    cluster.cut_links.clear();
    cluster.cut(old, cluster.leader().unwrap());
    cluster.run_ms(1000);
    assert_eq!(cluster.call(old, 1, get("n")), Reply::Answers(vec![Answer::Item(None)]));
}
