//! What a node tells balancers and operators: whether it can serve, which members are silent, and
//! how full its memory is.

use raftcache::raft::NodeId;
use raftcache::replica::group::Input;
use raftcache::request::{
    Answer, Availability, EvictionPolicy, Health, Key, MemoryLimit, Problem, Reply, Request,
    Severity,
};

use crate::cluster::{Cluster, id, remaining_node};
use crate::members::settled;
use crate::{get, is_stored, set, warnings};

pub fn availability(cluster: &Cluster, node: NodeId) -> Availability {
    cluster.nodes[&node].router.availability(cluster.now().time)
}

fn health(cluster: &Cluster, node: NodeId) -> Health {
    cluster.nodes[&node].router.health(cluster.now().time)
}

#[test]
fn a_node_is_available_during_an_election_but_not_without_a_majority() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    let journal = cluster.kill(leader);
    cluster.kill(remaining_node(leader, follower));
    cluster.run_until("the leader to be missed", |it| {
        it.nodes[&follower].router.group().raft().leader().is_none()
    });
    cluster.run_ms(290);
    assert_eq!(availability(&cluster, follower), Availability::Serving);
    cluster.run_ms(1700);
    assert_eq!(availability(&cluster, follower), Availability::Interrupted);
    cluster.run_ms(20);
    assert_eq!(availability(&cluster, follower), Availability::NoLeader);
    assert!(warnings(&mut cluster, follower).contains("no leader"));
    assert_eq!(health(&cluster, follower).replicas, []);
    cluster.start(leader.0, journal);
    assert_eq!(availability(&cluster, leader), Availability::Loading);
    cluster.run_until("both nodes to be available", |it| {
        [leader, follower].map(|node| availability(it, node)) == [Availability::Serving; 2]
    });
}

/// Otherwise a rolling restart would stop the next node while this one can't take its part.
#[test]
fn a_node_is_loading_until_its_disk_has_the_committed_entries() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    let journal = cluster.kill_after_writes(follower);
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    cluster.stuck_disks.insert(follower);
    cluster.start(follower.0, journal);
    cluster.run_ms(1000);
    assert!(cluster.nodes[&follower].router.group().is_current());
    assert_eq!(availability(&cluster, follower), Availability::Loading);
    cluster.stuck_disks.clear();
    cluster.run_until("the node to be available", |it| {
        availability(it, follower) == Availability::Serving
    });
}

#[test]
fn every_node_names_the_silent_members_and_how_many_more_may_fail() {
    let mut cluster = Cluster::new(5);
    let leader = cluster.leader().unwrap();
    cluster.run_ms(1000);
    let followers: Vec<_> = (1..=5).map(id).filter(|&node| node != leader).collect();
    let (silent, name) = (followers[0], format!("node{}", followers[0].0));
    for is_paused in [true, false] {
        cluster.paused = is_paused.then_some(silent).into_iter().collect();
        cluster.run_ms(2000);
        for node in [leader, followers[1]] {
            let (health, failed) = (health(&cluster, node), usize::from(is_paused));
            assert_eq!(health.silent_members, vec![name.clone(); failed]);
            assert_eq!(health.tolerated_failures, Some(2 - failed));
            assert_eq!(health.replicas.len(), 4 - failed);
            assert!(health.replicas.iter().all(|replica| replica.durable > 1), "{health:?}");
            let warning = format!("the leader doesn't hear {name}, so 1 more voter may fail");
            assert_eq!(warnings(&mut cluster, node), warning.repeat(failed));
        }
    }
}

#[test]
fn a_node_without_a_leader_names_the_voters_that_hang_with_open_connections() {
    let mut cluster = Cluster::new(5);
    let leader = cluster.leader().unwrap();
    let followers: Vec<_> = (1..=5).map(id).filter(|&node| node != leader).collect();
    cluster.paused.extend(&followers[1..]);
    cluster.run_ms(6000);

    let names = Vec::from_iter(followers[1..].iter().map(|node| format!("node{}", node.0)));
    for node in [leader, followers[0]] {
        assert_eq!(health(&cluster, node).silent_members, names);
    }
}

#[test]
fn memory_that_is_nearly_full_is_a_warning_unless_any_key_may_be_evicted() {
    for (eviction, warns) in
        [(EvictionPolicy::NoEviction, true), (EvictionPolicy::AllKeysLru, false)]
    {
        let mut cluster =
            Cluster::with(1, |it| it.memory = MemoryLimit { bytes: 100_000, eviction });
        assert!(is_stored(&cluster.call(id(1), 1, set("a", &"x".repeat(89_000)))));
        assert_eq!(warnings(&mut cluster, id(1)), "");
        assert!(is_stored(&cluster.call(id(1), 1, set("b", &"x".repeat(2000)))));
        assert_eq!(warnings(&mut cluster, id(1)).starts_with("memory is 91 % full"), warns);
    }
}

/// Otherwise a start in a smaller container would evict keys.
#[test]
fn only_a_limit_that_the_operator_has_set_evicts_keys_at_a_start() {
    for is_default in [true, false] {
        let mut cluster = Cluster::new(1);
        for number in 0..100 {
            cluster.call(id(1), 1, set(&number.to_string(), &"x".repeat(1000)));
        }
        cluster.memory = MemoryLimit { bytes: 50_000, eviction: EvictionPolicy::AllKeysRandom };
        cluster.machine_limit_bytes = 50_000;
        (cluster.is_memory_default, cluster.applied_bytes_per_turn) = (is_default, 5000);
        cluster.restart(id(1));
        cluster.run_ms(2000);
        assert_eq!(cluster.nodes[&id(1)].router.group().fsm().keys() == 100, is_default);
        assert!(is_stored(&cluster.call(id(1), 1, set("more", &"x".repeat(5000)))));
        let limit = cluster.nodes[&id(1)].router.group().memory_limit();
        assert_eq!(limit.bytes, if is_default { 1 << 30 } else { 50_000 });
    }
}

/// The commit index on a follower's disk may be old, and so is the data that it first applies.
#[test]
fn a_default_limit_covers_the_entries_that_a_follower_applies_late() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    assert!(is_stored(&cluster.call(leader, 1, set("a", "v"))));
    cluster.run_ms(200);
    let mut journal = cluster.kill_after_writes(follower);
    journal.hard_state.commit = journal.entries.last().unwrap().id.index;
    assert!(is_stored(&cluster.call(leader, 1, set("b", &"x".repeat(90_000)))));
    (cluster.memory.bytes, cluster.is_memory_default) = (50_000, true);
    cluster.start(follower.0, journal);
    cluster.run_ms(1000);
    assert!(cluster.nodes[&follower].router.group().memory_limit().bytes > 90_000);
}

#[test]
fn without_an_eviction_policy_idle_times_count_from_the_first_question() {
    let mut cluster = Cluster::new(1);
    let idle_s = |cluster: &mut Cluster| match cluster.call(id(1), 1, Request::Usage(Key::new("k")))
    {
        Reply::Answers(answers) => answers[0].clone(),
        other => panic!("{other:?}"),
    };
    cluster.call(id(1), 1, set("k", "v"));
    assert_eq!(idle_s(&mut cluster), Answer::Integer(0));
    cluster.run_ms(3000);
    assert_eq!(idle_s(&mut cluster), Answer::Integer(3));
    cluster.call(id(1), 1, get("k"));
    assert_eq!(idle_s(&mut cluster), Answer::Integer(0));
}

#[test]
fn a_leader_is_not_ready_once_its_links_to_a_majority_are_lost() {
    let mut cluster = settled(3);
    let [leader, one, another] = cluster.roles();
    for (node, expected) in [(one, Availability::Serving), (another, Availability::Interrupted)] {
        cluster.crash_process(node);
        cluster.input(leader, Input::LinkLost(node));
        cluster.run_ms(1);
        assert_eq!(availability(&cluster, leader), expected);
    }
}

/// Otherwise the next disk could be replaced while the cluster can't spare another voter.
#[test]
fn a_new_node_is_ready_only_as_a_committed_voter() {
    let mut cluster = settled(3);
    let [leader, old, hanging] = cluster.roles();
    cluster.start_newcomer(4);
    cluster.kill(old);
    cluster.run_ms(1000);
    let (old, peer_address) = (format!("node{}", old.0), "peer4".to_owned());
    cluster.send(leader, 1, Request::Replace { old, peer_address });
    cluster.run_until("a learner", |it| it.raft(leader).applied_membership().contains(id(4)));
    cluster.stuck_disks.insert(hanging);
    cluster.run_ms(500);
    assert!(cluster.nodes[&id(4)].router.group().is_current());
    assert_eq!(availability(&cluster, id(4)), Availability::Loading);
    cluster.stuck_disks.clear();
    cluster.run_until("readiness", |it| availability(it, id(4)) == Availability::Serving);
    assert!(cluster.raft(leader).applied_membership().is_voter(id(4)));
}

/// Waits until all nodes tolerate this many failures, and checks a part of their warnings.
fn expect_everywhere(cluster: &mut Cluster, tolerated: usize, warning: &str) {
    cluster.run_ms(200);
    cluster.run_until("all nodes to agree", |it| {
        it.nodes.keys().all(|&node| health(it, node).tolerated_failures == Some(tolerated))
    });
    for node in (1..=3).map(id) {
        let found = warnings(cluster, node);
        assert!(found.contains(warning) && found.is_empty() == warning.is_empty(), "{found}");
    }
}

#[test]
fn a_voter_with_a_hanging_or_full_disk_is_named_and_does_not_count() {
    for role in 0..2 {
        let mut cluster = settled(3);
        let node = cluster.roles()[role];
        cluster.stuck_disks.insert(node);
        assert!(is_stored(&cluster.call(cluster.roles()[0], 1, set("k", "v"))));
        expect_everywhere(&mut cluster, 0, &format!("node{} stores nothing", node.0));
        cluster.stuck_disks.clear();
        expect_everywhere(&mut cluster, 1, "");
        cluster.nodes.get_mut(&node).unwrap().set_room(0);
        expect_everywhere(&mut cluster, 0, &format!("node{} has a full disk", node.0));
    }
}

#[test]
fn a_broken_link_between_followers_costs_a_tolerated_failure() {
    let mut cluster = settled(3);
    let [_, one, another] = cluster.roles();
    for (severity, tolerated) in [(Severity::Broken, 0), (Severity::Warning, 1)] {
        let problem = Problem::new([one.0, another.0], severity, "a bad link");
        cluster.nodes.get_mut(&one).unwrap().router.set_checked(vec![problem]);
        cluster.run_ms(5000);
        expect_everywhere(&mut cluster, tolerated, "a bad link");
    }
}
