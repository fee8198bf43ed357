//! Long calls while their workers are held up.

use raftcache::format::Format;
use raftcache::request::{Answer, Call, Command, Reply, Request, Value};

use crate::cluster::Cluster;

fn call(line: &str) -> Request {
    Request::run(Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap()))
}

fn integer(number: i64) -> Reply {
    Reply::Answers(vec![Answer::Value(Value::Integer(number))])
}

/// Starts a cluster with a set `s` of 1,000 members. Calls on all of them are long.
fn with_large_set() -> Cluster {
    let mut cluster =
        Cluster::with(3, |it| (it.format, it.applied_bytes_per_turn) = (Format::NEWEST, 10_000));
    cluster.run_ms(200);
    let members = Vec::from_iter((0..1000).map(|n| format!("member{n}"))).join(" ");
    let add = call(&format!("SADD s {members}"));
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
