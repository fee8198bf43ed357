//! Entries that take several turns. Here a turn takes a millisecond and executes one command.

use raftcache::fsm::Fsm;
use raftcache::raft::{Index, NodeId};
use raftcache::replica::group::{Input, PeerMessage, ReadPermit, StateMessage};
use raftcache::request::{
    Answer, Command, Condition, ErrorKind, EvictionPolicy, Expiry, Key, Many, MemoryLimit, Reply,
    Request, Verb,
};

use crate::cluster::{Cluster, id};
use crate::read_permits::{confirmed_read, read_with};
use crate::{error, get, increment, set, stale, together, value};

fn slow_cluster(snapshot_log_bytes: u64) -> (Cluster, NodeId) {
    let mut cluster = Cluster::with(3, |cluster| {
        (cluster.applied_bytes_per_turn, cluster.snapshot_log_bytes) = (1, snapshot_log_bytes);
    });
    cluster.run_ms(100);
    let leader = cluster.leader().unwrap();
    (cluster, leader)
}

/// Commands that add this number to the key `n`, one by one.
fn count_up(count: usize) -> Vec<Command> {
    vec![Command::Increment { key: Key::new("n"), by: 1 }; count]
}

fn fsm(cluster: &Cluster, node: NodeId) -> &Fsm {
    cluster.nodes[&node].router.group().fsm()
}

/// Sends commands to the leader, and waits until all nodes have begun to apply them.
fn begin(cluster: &mut Cluster, commands: Vec<Command>) {
    cluster.send(cluster.leader().unwrap(), 1, together(commands));
    cluster.run_until("the entry to begin", |it| (1..=3).all(|n| fsm(it, id(n)).is_applying()));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn later_entries_are_committed_meanwhile_and_applied_afterwards() {
    let (mut cluster, leader) = slow_cluster(u64::MAX);
    begin(&mut cluster, count_up(2000));
    let (term, commit) = (cluster.raft(leader).term(), cluster.raft(leader).commit());
    let later = cluster.send(cluster.follower(), 2, increment("n"));
    cluster.run_ms(1500);
    for raft in (1..=3).map(|n| cluster.raft(id(n))) {
        assert_eq!((raft.term(), raft.commit()), (term, commit.next()));
        assert_eq!(raft.applied().index, commit.prev());
    }
    assert_eq!(cluster.wait_for(later), Reply::Answers(vec![Answer::Integer(2001)]));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_gets_its_reply_even_if_applying_it_exceeds_the_request_timeout() {
    for is_forwarded in [false, true] {
        let (mut cluster, leader) = slow_cluster(u64::MAX);
        let node = if is_forwarded { cluster.follower() } else { leader };
        let long = cluster.send(node, 1, together(count_up(4000)));
        let behind = cluster.send(node, 1, increment("n"));
        cluster.run_ms(3100);
        assert!(fsm(&cluster, node).is_applying());
        let read = cluster.send(node, 1, get("n"));
        let counted = (1..=4000).map(Answer::Integer).collect();
        assert!(cluster.wait_for(long) == Reply::Answers(counted), "forwarded: {is_forwarded}");
        assert_eq!(cluster.wait_for(behind), Reply::Answers(vec![Answer::Integer(4001)]));
        assert_eq!(value(&cluster.wait_for(read)).as_deref(), Some("4001"));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_read_behind_a_long_entry_does_not_see_a_later_write_that_has_timed_out() {
    let (mut cluster, leader) = slow_cluster(u64::MAX);
    begin(&mut cluster, count_up(4000));
    cluster.paused.extend((1..=3).map(id).filter(|&node| node != leader));
    let read = cluster.send(leader, 1, get("k"));
    let write = cluster.send(leader, 1, set("k", "later"));
    assert_eq!(error(&cluster.wait_for(write)).0, ErrorKind::Unknown);

    cluster.paused.clear();
    assert_eq!(error(&cluster.wait_for(read)).0, ErrorKind::NoLeader);
    assert_eq!(value(&cluster.call(leader, 1, get("k"))).as_deref(), Some("later"));
}

#[test]
fn no_read_sees_a_part_of_an_entry() {
    let (mut cluster, leader) = slow_cluster(u64::MAX);
    let earlier = confirmed_read(&mut cluster, leader, 2);
    begin(&mut cluster, [count_up(500), vec![Command::Delete(Key::new("n"))]].concat());
    assert_eq!(read_with(ReadPermit::After(earlier), &mut cluster, leader, 2, "n"), None);
    let mut asked = Vec::new();
    for (connection, read) in (2..).zip([get("n"), stale("n"), Request::Usage(Key::new("n"))]) {
        asked.extend((1..=3).map(|n| cluster.send(id(n), connection, read.clone())));
    }
    asked.into_iter().for_each(|asked| assert_eq!(value(&cluster.wait_for(asked)), None));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_leader_is_elected_meanwhile_and_a_restarted_node_replays_in_parts() {
    let (mut cluster, old) = slow_cluster(u64::MAX);
    begin(&mut cluster, count_up(2500));
    let journal = cluster.kill(old);
    cluster.run_until("a new leader", |cluster| cluster.leader().is_some());
    assert!(fsm(&cluster, cluster.leader().unwrap()).is_applying());
    cluster.start(old.0, journal);
    cluster.run_until("the replay", |cluster| fsm(cluster, old).is_applying());
    // The new leader's state check falls into the entry. A false alarm would fail the test.
    for node in (1..=3).map(id) {
        assert_eq!(value(&cluster.call(node, 2, get("n"))).as_deref(), Some("2500"));
    }
}

#[test]
fn reads_and_snapshots_get_their_turn_between_long_entries() {
    let (mut cluster, leader) = slow_cluster(100);
    // The last part of each entry leaves work for the turn, with which the next one could begin.
    cluster.applied_bytes_per_turn = 64 << 10;
    let node = cluster.follower();
    cluster.restart(node);
    (0..20).for_each(|_| _ = cluster.send(leader, 1, together(count_up(300))));
    cluster.run_until("an entry to begin", |cluster| fsm(cluster, node).is_applying());
    let seen: usize = value(&cluster.call(node, 2, stale("n"))).unwrap().parse().unwrap();
    assert_eq!(seen, 300);
    cluster.run_until("a snapshot", |cluster| cluster.nodes[&leader].files.count() > 0);
    assert!(cluster.raft(leader).has_committed(), "the snapshot waited for all entries");
}

#[test]
fn a_snapshot_replaces_a_state_in_the_middle_of_an_entry() {
    let (mut cluster, leader) = slow_cluster(1 << 20);
    let node = cluster.follower();
    cluster.expects_faults = true;
    begin(&mut cluster, count_up(500));
    let verdict =
        StateMessage::Verdict { index: Index(fsm(&cluster, node).applied()), hash: Some(0) };
    cluster.input(node, Input::Peer { from: leader, message: PeerMessage::State(verdict) });
    cluster.run_until("the node to stop", |cluster| !cluster.faults.is_empty());
    let usage = cluster.call(node, 2, Request::Usage(Key::new("n")));
    assert_eq!(error(&usage).0, ErrorKind::NotServing);
    cluster.run_until("the repair", |cluster| cluster.faults.is_empty());
    cluster.call(leader, 2, set("later", "v"));
    assert_eq!(value(&cluster.call(node, 2, get("n"))).as_deref(), Some("500"));
    assert_eq!(fsm(&cluster, node).contents_hash(), fsm(&cluster, leader).contents_hash());
}

#[test]
fn a_key_is_not_evicted_for_a_ttl_that_it_has_only_within_an_entry() {
    let (mut cluster, leader) = slow_cluster(u64::MAX);
    cluster.call(leader, 1, set("filler", &"x".repeat(2000)));
    let set = |expiry| {
        let (key, value) = (Key::new("k"), "kept".into());
        vec![Command::Set { key, value, expiry, condition: Condition::Always }]
    };
    begin(&mut cluster, [set(Expiry::AfterMs(9000)), count_up(500), set(Expiry::Never)].concat());
    let limit = MemoryLimit { bytes: 1000, eviction: EvictionPolicy::VolatileRandom };
    cluster.set_memory_limit(limit);
    cluster.run_ms(1000);
    assert_eq!(value(&cluster.call(leader, 2, get("k"))).as_deref(), Some("kept"));
}

#[test]
fn a_long_entry_lets_no_write_past_the_memory_limit() {
    let (mut cluster, leader) = slow_cluster(u64::MAX);
    cluster.call(leader, 1, set("filler", &"x".repeat(20_000)));
    let (bytes, eviction) = (fsm(&cluster, leader).memory_bytes(), EvictionPolicy::VolatileLru);
    cluster.set_memory_limit(MemoryLimit { bytes, eviction });
    begin(&mut cluster, vec![Command::Delete(Key::new("absent")); 500]);
    assert_eq!(error(&cluster.call(leader, 2, set("k", "v"))).0, ErrorKind::OutOfMemory);
}

#[test]
fn long_lists_of_keys_are_copied_over_several_turns_and_keep_their_order() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    let filler = [b'x'; 60_000];
    let delete = |name: &str| {
        let names = [&filler[..]; 50].into_iter().chain([name.as_bytes()]);
        Request::run(Command::Many(Many::new(Verb::Delete, 0, names).unwrap()))
    };
    let asked = [(leader, "a"), (follower, "b")].map(|(node, name)| {
        [set(name, "5"), delete(name), increment(name)].map(|it| cluster.send(node, 1, it))
    });
    let other = cluster.call(leader, 2, set("c", "v"));
    assert!(matches!(other, Reply::Answers(_)) && cluster.raft(leader).memory_bytes() < 60_000);
    for [_, deleted, incremented] in asked {
        for asked in [deleted, incremented] {
            assert_eq!(cluster.wait_for(asked), Reply::Answers(vec![Answer::Integer(1)]));
        }
    }
}
