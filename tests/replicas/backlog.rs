//! The leader holds writes back while it has many entries to apply, and admits the writes of its
//! clients fairly.

use raftcache::raft::NodeId;
use raftcache::request::{
    Answer, Call, Command, ErrorKind, Expiry, MemoryChange, Reply, Request, Value,
};

use crate::cluster::Cluster;
use crate::collections::{call, fill};
use crate::{error, is_stored, set, set_for};

/// Starts a cluster with a set `s`. The backlog has room for two or three copies of it.
fn with_large_set() -> Cluster {
    let mut cluster = Cluster::with(3, |it| {
        it.applied_bytes_per_turn = 10_000;
        it.max_backlog_bytes = 800_000;
    });
    cluster.run_ms(200);
    cluster.call(cluster.follower(), 1, fill("SADD s", " member#", 1000));
    cluster.run_ms(200);
    cluster
}

fn unapplied(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.raft(node).last().index.0 - cluster.raft(node).applied().index.0
}

fn copy_to(name: usize) -> Request {
    call(&format!("SUNIONSTORE copy{name} s"))
}

#[test]
fn long_writes_beyond_the_backlog_get_busy_and_have_no_effect() {
    let mut cluster = with_large_set();
    let [leader, follower, _] = cluster.roles();
    cluster.stuck_workers = true;
    let send = |n| cluster.send([leader, follower][n % 2], n as u64, copy_to(n));
    let sent = Vec::from_iter((0..40).map(send));
    cluster.run_ms(4000);
    let in_log = unapplied(&cluster, leader) as usize;
    assert!((2..=4).contains(&in_log), "{in_log} entries");
    cluster.stuck_workers = false;
    let mut done = 0;
    for (n, asked) in sent.into_iter().enumerate() {
        let reply = cluster.wait_for(asked);
        let is_done = matches!(reply, Reply::Answers(_));
        assert!(is_done || error(&reply).0 == ErrorKind::Busy, "{reply:?}");
        let members = Answer::Value(Value::Integer(if is_done { 1000 } else { 0 }));
        let found = cluster.call(leader, 99, call(&format!("SCARD copy{n}")));
        assert_eq!(found, Reply::Answers(vec![members]));
        done += usize::from(is_done);
    }
    assert_eq!(done, in_log);
}

#[test]
fn entries_that_are_not_committed_count_too() {
    let mut cluster = with_large_set();
    let [leader, one, another] = cluster.roles();
    cluster.stuck_disks.extend([one, another]);
    (0..40).for_each(|n| _ = cluster.send(leader, n as u64, copy_to(n)));
    cluster.run_ms(100);
    assert!(unapplied(&cluster, leader) <= 4);
}

#[test]
fn a_pending_write_makes_the_commands_behind_it_long() {
    let mut cluster = with_large_set();
    let [leader, ..] = cluster.roles();
    cluster.stuck_workers = true;
    cluster.send(leader, 1, fill("SADD new", " member#", 1000));
    (0..40).for_each(|n| _ = cluster.send(leader, 1, call(&format!("SUNIONSTORE {n} new"))));
    cluster.run_ms(100);
    assert!(unapplied(&cluster, leader) <= 4);
}

#[test]
fn ticks_and_settings_pass_a_backlog_that_holds_all_writes_back() {
    let mut cluster = with_large_set();
    let [leader, ..] = cluster.roles();
    cluster.call(leader, 1, set_for("k", "v", Expiry::AfterMs(1500)));
    cluster.stuck_workers = true;
    cluster.send(leader, 1, copy_to(0));
    cluster.run_ms(1000);
    let short = cluster.send(leader, 2, set("short", "v"));
    cluster.run_ms(10);
    assert_eq!(unapplied(&cluster, leader), 1, "the oldest entry has waited too long");
    let change = MemoryChange { bytes: Some(1 << 29), eviction: None };
    cluster.send(leader, 3, Request::Configure(change.into()));
    cluster.run_ms(600);
    assert_eq!(unapplied(&cluster, leader), 3);
    cluster.stuck_workers = false;
    assert!(is_stored(&cluster.wait_for(short)));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_pipeline_of_long_commands_starves_no_other_client() {
    let script = |text| Request::run(Command::Call(Call::parse(0, &["EVAL", text, "0"]).unwrap()));
    for long in [copy_to(0), script("return redis.call('SUNIONSTORE', 'copy', 's')")] {
        let mut cluster = with_large_set();
        let [leader, follower, _] = cluster.roles();
        let pipeline = Vec::from_iter((0..200).map(|_| cluster.send(leader, 1, long.clone())));
        cluster.run_ms(10);
        for other in [set("short", "v"), copy_to(1), script("return 1")] {
            assert!(matches!(cluster.call(follower, 2, other), Reply::Answers(_)));
            assert!(unapplied(&cluster, leader) <= 6);
        }
        assert_eq!(cluster.reply(pipeline[190]), None);
        assert!(matches!(cluster.wait_for(pipeline[199]), Reply::Answers(_)));
    }
}
