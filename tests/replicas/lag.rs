//! Entries that take long to apply: snapshots bound their replay, and a node that lags behind the
//! others neither becomes the leader nor attracts clients.

use std::time::Duration;

use raftcache::raft::NodeId;
use raftcache::replica::group::{Config, Input, MemberReport, PeerMessage};
use raftcache::request::{Availability, ErrorKind, Reply};

use crate::cluster::{Cluster, id};
use crate::collections::call;
use crate::health::availability;
use crate::{all_agree, assert_snapshots_are_spread, error, get, is_stored, set, value, warnings};

/// A call that goes to the worker thread.
const LONG_CALL: &str = "SUNIONSTORE copy s";

/// Starts a cluster with a set `s`, on which [`LONG_CALL`] is long.
fn with_set(count: u128, change: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::with(count, |it| {
        it.applied_bytes_per_turn = 2000;
        it.snapshot_replay_time = Config::new("", 0).snapshot_replay_time;
        change(it);
    });
    cluster.run_ms(200);
    let members: String = (0..200).map(|number| format!(" m{number}")).collect();
    cluster.call(id(1), 1, call(&format!("SADD s{members}")));
    cluster.run_ms(200);
    cluster
}

/// Sends long calls to the leader, each after the reply to the last.
fn run_long_calls(cluster: &mut Cluster, count: usize) {
    for _ in 0..count {
        let reply = cluster.call(cluster.leader().unwrap(), 1, call(LONG_CALL));
        assert!(matches!(reply, Reply::Answers(_)), "{reply:?}");
    }
}

/// Runs until the nodes tell each other what they have applied. Their next reports then show most
/// of a backlog that begins now. An earlier report would hide the rest until the node has reached it.
fn await_reports(cluster: &mut Cluster) {
    cluster.run_until("a report", |cluster| {
        cluster
            .network
            .iter()
            .any(|(.., message)| matches!(message, PeerMessage::Member(MemberReport::Applied(_))))
    });
}

/// Leaves a follower with this many tenths of a second to apply.
fn fall_behind(cluster: &mut Cluster, node: NodeId, tenths: usize) {
    cluster.long_call_ms.insert(node, 100);
    run_long_calls(cluster, tenths);
}

fn snapshots_written(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.nodes[&node].router.counts().snapshots_written
}

/// Restarts a single node, and returns the time until it acknowledges a write.
fn restart_ms(cluster: &mut Cluster) -> u64 {
    let begun_ms = cluster.now_ms;
    cluster.restart(id(1));
    cluster.run_until("the replay", |it| availability(it, id(1)) == Availability::Serving);
    assert!(is_stored(&cluster.call(id(1), 1, set("k", "v"))));
    cluster.now_ms - begun_ms
}

/// Crashes the leader's process, and returns the next leader and the time until it was elected.
fn fail_over(cluster: &mut Cluster) -> (NodeId, u64) {
    let begun_ms = cluster.now_ms;
    cluster.crash_process(cluster.leader().unwrap());
    cluster.run_until("a leader", |it| it.leader().is_some());
    (cluster.leader().unwrap(), cluster.now_ms - begun_ms)
}

/// The followers, first the one that campaigns first in a failover.
fn followers(cluster: &Cluster) -> [NodeId; 2] {
    let [_, one, another] = cluster.roles();
    [one.min(another), one.max(another)]
}

#[test]
fn long_calls_start_a_snapshot_every_few_seconds_so_a_start_is_short() {
    let mut cluster = with_set(1, |it| _ = it.long_call_ms.insert(id(1), 100));
    run_long_calls(&mut cluster, 190);
    assert!((9..=13).contains(&snapshots_written(&cluster, id(1))));
    assert!(restart_ms(&mut cluster) < 2500);
}

#[test]
fn calls_in_the_event_loop_start_snapshots_but_as_many_plain_writes_do_not() {
    let mut cluster = with_set(1, |it| {
        it.applied_bytes_per_turn = 1 << 20;
        it.snapshot_replay_time = Duration::from_millis(10);
    });
    (0..200).for_each(|_| _ = cluster.call(id(1), 1, set("k", "v")));
    assert_eq!(snapshots_written(&cluster, id(1)), 0);
    run_long_calls(&mut cluster, 200);
    assert!((2..20).contains(&snapshots_written(&cluster, id(1))));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn nodes_with_equal_work_seldom_take_their_snapshots_at_the_same_time() {
    let mut cluster = Cluster::with(3, |it| it.snapshot_replay_time = Duration::from_micros(300));
    cluster.run_until("a leader", |it| it.leader().is_some());
    assert_snapshots_are_spread(&mut cluster, 2500);
}

/// Such a snapshot would fill the disk, and fail the writes for which the log still has room.
#[test]
fn a_node_that_is_killed_during_a_long_replay_does_not_begin_it_again() {
    let mut cluster = with_set(1, |_| {});
    run_long_calls(&mut cluster, 100);
    assert_eq!(snapshots_written(&cluster, id(1)), 0);
    cluster.long_call_ms.insert(id(1), 100);
    cluster.restart(id(1));
    cluster.run_ms(9000);
    assert!(cluster.raft(id(1)).has_committed());
    assert!(restart_ms(&mut cluster) < 3500);
}

#[test]
fn a_large_backlog_does_not_start_one_snapshot_after_the_other() {
    let mut cluster = with_set(3, |it| it.snapshot_log_bytes = 10_000);
    let [leader, slow, _] = cluster.roles();
    fall_behind(&mut cluster, slow, 15);
    cluster.call(leader, 1, set("k", &"v".repeat(20_000)));
    cluster.run_until("the value", |it| it.raft(slow).last() == it.raft(leader).last());
    all_agree(&mut cluster);
    cluster.run_ms(100);
    assert_eq!(snapshots_written(&cluster, slow), 1);
}

#[test]
fn the_voter_with_less_to_apply_wins_a_failover_without_delay() {
    let mut cluster = with_set(3, |_| {});
    let [first, second] = followers(&cluster);
    let (winner, usual_ms) = fail_over(&mut cluster);
    assert_eq!(winner, first);

    let mut cluster = with_set(3, |_| {});
    await_reports(&mut cluster);
    fall_behind(&mut cluster, first, 40);
    cluster.run_ms(500);
    let (winner, took_ms) = fail_over(&mut cluster);
    assert_eq!(winner, second);
    assert!(took_ms < usual_ms + 50, "{took_ms} ms instead of {usual_ms}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_node_that_has_just_begun_a_long_replay_lets_the_other_one_lead() {
    let mut cluster = with_set(3, |_| {});
    let [first, second] = followers(&cluster);
    run_long_calls(&mut cluster, 50);
    cluster.long_call_ms.insert(first, 100);
    cluster.restart(first);
    cluster.run_ms(400);
    assert_eq!(fail_over(&mut cluster).0, second);
}

#[test]
fn lag_that_all_voters_share_delays_no_failover() {
    let mut cluster = with_set(3, |it| it.long_call_ms = (1..=3).map(|n| (id(n), 4000)).collect());
    cluster.send(cluster.leader().unwrap(), 1, call(LONG_CALL));
    cluster.run_ms(2000);
    assert!(fail_over(&mut cluster).1 < 150);
}

#[test]
fn a_lagging_node_with_the_only_whole_log_is_elected_and_then_hands_over() {
    let mut cluster = with_set(3, |_| {});
    let [leader, slow, fast] = cluster.roles();
    await_reports(&mut cluster);
    fall_behind(&mut cluster, slow, 45);
    cluster.run_ms(250);
    cluster.cut(leader, fast);
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    let (winner, took_ms) = fail_over(&mut cluster);
    assert_eq!(winner, slow);
    assert!((1000..2000).contains(&took_ms), "{took_ms} ms");
    cluster.run_ms(200);
    assert_eq!(cluster.leader(), Some(fast));
    assert_eq!(value(&cluster.call(fast, 1, get("k"))).as_deref(), Some("v"));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_leader_that_stops_hands_over_to_the_follower_that_does_not_lag() {
    for place in 0..2 {
        let mut cluster = with_set(3, |_| {});
        let (leader, followers) = (cluster.leader().unwrap(), followers(&cluster));
        await_reports(&mut cluster);
        fall_behind(&mut cluster, followers[place], 40);
        cluster.run_ms(1800);
        cluster.input(leader, Input::Stop);
        cluster.run_until("the handover", |it| it.leader().is_some_and(|new| new != leader));
        assert_eq!(cluster.leader(), Some(followers[1 - place]));
    }
}

#[test]
fn a_leader_hands_over_once_it_is_seconds_behind_a_follower() {
    let mut cluster = with_set(3, |_| {});
    let leader = cluster.leader().unwrap();
    cluster.long_call_ms.insert(leader, 2000);
    run_long_calls(&mut cluster, 3);
    assert_eq!(cluster.leader(), Some(leader), "a single slow entry is no reason");
    (0..5).for_each(|_| _ = cluster.send(leader, 1, call(LONG_CALL)));
    cluster.run_ms(3500);
    let next = cluster.leader().unwrap();
    assert_ne!(next, leader);
    assert!(is_stored(&cluster.call(next, 1, set("k", "v"))));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_follower_whose_reads_time_out_is_not_ready_and_every_status_names_it() {
    let mut cluster = with_set(3, |_| {});
    let [leader, slow, fast] = cluster.roles();
    fall_behind(&mut cluster, slow, 45);
    assert!(is_stored(&cluster.call(slow, 1, set("k", "v"))));
    let reply = cluster.call(slow, 2, get("k"));
    let text = "this node lags behind the log, not applied: use another node";
    assert_eq!(error(&reply), (ErrorKind::NoLeader, text));
    assert_eq!(availability(&cluster, slow), Availability::Lagging);
    for node in [leader, slow, fast] {
        let warnings = warnings(&mut cluster, node);
        assert!(warnings.contains(&format!("node{} lags behind", slow.0)), "{warnings}");
        assert_eq!(availability(&cluster, node) == Availability::Serving, node != slow);
    }

    all_agree(&mut cluster);
    cluster.run_ms(100);
    assert_eq!(availability(&cluster, slow), Availability::Serving);
    assert_eq!(warnings(&mut cluster, leader), "");
    assert_eq!(cluster.nodes[&slow].files.received, 0, "a short backlog needs no snapshot");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn lag_that_the_leader_shares_makes_no_node_unready_and_replaces_no_state() {
    let mut cluster = with_set(3, |_| {});
    let [leader, follower, _] = cluster.roles();
    let term = cluster.raft(leader).term();
    cluster.long_call_ms = (1..=3).map(|n| (id(n), 7400)).collect();
    cluster.long_call_ms.insert(leader, 6300);
    cluster.send(leader, 1, call(LONG_CALL));
    cluster.run_ms(100);
    let read = cluster.send(follower, 1, get("k"));
    for _ in 0..90 {
        cluster.run_ms(100);
        for node in (1..=3).map(id) {
            assert_eq!(availability(&cluster, node), Availability::Serving);
            assert_eq!(cluster.nodes[&node].router.counts().snapshots_installed, 0);
        }
    }
    assert!(error(&cluster.wait_for(read)).1.starts_with("this node lags"));
    assert_eq!(cluster.raft(leader).term(), term);
}

/// The follower has all entries, and they are small. So no limit of bytes would end its backlog.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_follower_skips_minutes_of_work_by_a_snapshot() {
    let mut cluster = with_set(3, |_| {});
    let [leader, slow, _] = cluster.roles();
    cluster.long_call_ms.insert(slow, 1000);
    run_long_calls(&mut cluster, 300);
    cluster.call(leader, 1, set("k", "v"));
    all_agree(&mut cluster);
    cluster.run_until("readiness", |it| availability(it, slow) == Availability::Serving);
    assert_eq!(cluster.nodes[&slow].router.counts().snapshots_installed, 1);

    cluster.restart(slow);
    assert_eq!(value(&cluster.call(slow, 1, get("k"))).as_deref(), Some("v"));
}

/// The snapshot would turn the result into "may or may not have been applied".
#[test]
fn a_former_leader_skips_no_pop_that_its_client_waits_for() {
    let mut cluster = with_set(3, |_| {});
    let [slow, ..] = cluster.roles();
    cluster.call(slow, 1, call("RPUSH jobs first"));
    cluster.long_call_ms.insert(slow, 15_000);
    cluster.send(slow, 1, call(LONG_CALL));
    let pop = cluster.send(slow, 2, call("LPOP jobs"));
    let reply = cluster.wait_for(pop);
    assert!(matches!(reply, Reply::Answers(_)), "{reply:?}");
    assert_ne!(cluster.leader(), Some(slow));
}

#[test]
fn followers_that_need_a_little_longer_for_one_long_entry_keep_their_state() {
    let mut cluster = with_set(3, |_| {});
    let [leader, one, another] = cluster.roles();
    cluster.long_call_ms.extend([(leader, 8000), (one, 11_000), (another, 11_000)]);
    run_long_calls(&mut cluster, 1);
    cluster.run_ms(4000);
    assert!(cluster.nodes.values().all(|node| node.router.counts().snapshots_installed == 0));
}
