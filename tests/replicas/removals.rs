//! Removing a member never costs the cluster its majority. The removal is permanent, and the
//! removed node learns of it.

use raftcache::raft::{Entry, EntryId, Membership, Payload};
use raftcache::request::{Reply, Request};

use crate::cluster::{Cluster, id, remaining_node};
use crate::members::{assert_refused, join, leave, settled};
use crate::{is_stored, members, set, with_small_journals};

#[test]
fn no_voter_is_removed_while_a_disk_hangs_that_the_others_would_need() {
    for hangs_on_leader in [false, true] {
        let mut cluster = settled(3);
        let (leader, healthy) = (cluster.leader().unwrap(), cluster.follower());
        let hung = if hangs_on_leader { leader } else { remaining_node(leader, healthy) };
        cluster.stuck_disks.insert(hung);
        assert_refused(cluster.call(leader, 1, leave(healthy)), &format!(": node{}", hung.0));
        assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
        assert_eq!(cluster.call(leader, 1, leave(hung)), Reply::Done);
    }
}

#[test]
fn no_voter_is_removed_while_a_disk_is_full_that_the_others_would_need() {
    let mut cluster = settled(3);
    let (leader, healthy) = (cluster.leader().unwrap(), cluster.follower());
    cluster.nodes.get_mut(&remaining_node(leader, healthy)).unwrap().set_room(0);
    cluster.run_ms(200);
    assert_refused(cluster.call(leader, 1, leave(healthy)), "check their disks");
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
}

/// The node keeps asking to join, because it hasn't found itself in the log yet.
#[test]
fn a_node_that_is_removed_while_it_catches_up_stays_out() {
    let mut cluster = settled(3);
    let leader = cluster.leader().unwrap();
    cluster.start_newcomer(4);
    cluster.paused.insert(id(4));
    assert_eq!(cluster.call(leader, 1, join(4)), Reply::Done);
    let (leaving, asking) =
        (cluster.send(leader, 1, leave(id(4))), cluster.send(leader, 2, join(4)));
    assert_eq!(cluster.wait_for(leaving), Reply::Done);
    cluster.wait_for(asking);
    assert_refused(cluster.call(leader, 1, join(4)), "empty data directory and --join");
    assert_eq!(cluster.call(leader, 1, Request::Transfer { to: None }), Reply::Done);
    assert_refused(cluster.call(leader, 1, join(4)), "was removed");
    assert_eq!(members(&mut cluster), "node1 node2 node3");
}

/// Three voters that have deleted the beginning of their logs, and a learner that gets no snapshot.
fn with_stuck_learner() -> Cluster {
    let mut cluster = with_small_journals(3);
    compact(&mut cluster);
    cluster.loses_snapshot_messages = true;
    cluster.start_newcomer(4);
    assert_eq!(cluster.call(id(1), 1, join(4)), Reply::Done);
    cluster
}

fn compact(cluster: &mut Cluster) {
    for n in 0..300 {
        assert!(is_stored(&cluster.call(id(1), 1, set(&format!("k{n}"), "v"))));
    }
}

#[test]
fn a_node_that_cannot_catch_up_learns_of_its_removal() {
    let mut cluster = with_stuck_learner();
    assert_eq!(cluster.call(id(1), 1, leave(id(4))), Reply::Done);
    cluster.run_until("the node to learn of it", |cluster| cluster.nodes[&id(4)].removed);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_removal_survives_snapshots_and_restarts_and_is_told_to_a_node_that_asks() {
    let mut cluster = with_stuck_learner();
    let journal = cluster.kill(id(4));
    assert_eq!(cluster.call(id(1), 1, leave(id(4))), Reply::Done);
    compact(&mut cluster);
    (1..=3).for_each(|node| cluster.restart(id(node)));
    cluster.start(4, journal);
    assert_refused(cluster.call(id(1), 1, join(4)), "was removed");
    cluster.run_until("the node to learn of it", |cluster| cluster.nodes[&id(4)].removed);
}

#[test]
fn a_voter_that_was_down_at_its_removal_learns_of_it() {
    let mut cluster = settled(3);
    let (leader, out) = (cluster.leader().unwrap(), cluster.follower());
    let journal = cluster.kill(out);
    assert_eq!(cluster.call(leader, 1, leave(out)), Reply::Done);
    cluster.run_ms(10_000);
    cluster.start(out.0, journal);
    cluster.run_until("the node to learn of it", |cluster| cluster.nodes[&out].removed);
}

/// A node without a leader asks to join, and is then told of its removal.
#[test]
fn a_learner_that_was_cut_off_at_its_removal_forgets_its_leader() {
    let mut cluster = with_stuck_learner();
    let has_leader = |it: &Cluster| it.nodes[&id(4)].router.group().raft().leader().is_some();
    cluster.run_until("the learner to follow", has_leader);
    cluster.cut_links.extend((1..=3).map(|node| (id(node), id(4))));
    assert_eq!(cluster.call(id(1), 1, leave(id(4))), Reply::Done);
    cluster.run_ms(1000);
    cluster.call(id(4), 1, Request::Ping);
    assert!(!has_leader(&cluster));
}

/// Version 0.1 has written such logs. The node would otherwise stop at every start.
#[test]
fn a_node_that_was_added_again_does_not_stop_at_its_earlier_removal() {
    let mut cluster = Cluster::new(3);
    let all = cluster.nodes[&id(3)].router.group().raft().membership().clone();
    // Such a log has no record of the removal.
    let mut without = Membership::default();
    for (node, member) in all.iter().filter(|&(node, _)| node != id(3)) {
        without.insert(node, member.clone());
    }
    cluster.restart_with(id(3), |journal| {
        let entries = (1..).zip([all.clone(), without, all]).map(|(index, membership)| Entry {
            id: EntryId::new(1, index),
            payload: Payload::Membership(membership),
        });
        journal.entries = entries.collect();
        journal.hard_state.commit.0 = 3;
    });
    cluster.nodes.retain(|&node, _| node == id(3));
    cluster.run_ms(100);
    assert_eq!(cluster.nodes[&id(3)].router.group().raft().applied().index.0, 3);
    assert!(!cluster.nodes[&id(3)].removed);
}
