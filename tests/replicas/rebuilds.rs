//! A leader lets a node set its data aside only while the cluster doesn't need that data.

use raftcache::raft::NodeId;
use raftcache::request::{RebuildReason, Reply, Request};

use crate::cluster::{id, remaining_node};
use crate::members::{assert_refused, leave, settled};
use crate::{is_stored, members, set};

fn rebuild(node: NodeId, reason: RebuildReason) -> Request {
    Request::Rebuild { name: format!("node{}", node.0), reason }
}

#[test]
fn of_three_running_nodes_that_ask_at_once_one_may_go() {
    for first in 0..3 {
        let mut cluster = settled(3);
        let leader = cluster.leader().unwrap();
        let nodes = [0, 1, 2].map(|number| id(1 + (first + number) % 3));
        let ask = |(node, connection): (NodeId, _)| {
            cluster.send(leader, connection, rebuild(node, RebuildReason::Unwanted(node.0)))
        };
        let asked: Vec<_> = nodes.into_iter().zip(1..).map(ask).collect();
        let agreed = asked.into_iter().filter(|&it| cluster.wait_for(it) == Reply::Done).count();
        assert!(agreed <= 1);
        assert_eq!(members(&mut cluster).split(' ').count(), 2);
    }
}

#[test]
fn a_node_keeps_its_data_while_a_disk_hangs_that_the_majority_would_need() {
    let mut cluster = settled(3);
    let (leader, node) = (cluster.leader().unwrap(), cluster.follower());
    cluster.stuck_disks.insert(remaining_node(leader, node));
    let request = rebuild(node, RebuildReason::Unwanted(node.0));
    assert_refused(cluster.call(leader, 1, request), "check their disks");
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    cluster.stuck_disks.clear();
    // A node that asks again, because the reply was lost, gets the same one.
    for _ in 0..2 {
        let request = rebuild(node, RebuildReason::Unwanted(node.0));
        assert_eq!(cluster.call(leader, 1, request), Reply::Done);
    }
}

#[test]
fn a_member_repairs_itself_only_if_it_is_down_and_all_other_voters_store() {
    let mut cluster = settled(5);
    let leader = cluster.leader().unwrap();
    let mut followers = (1..=5).map(id).filter(|&node| node != leader);
    let (damaged, other) = (followers.next().unwrap(), followers.next().unwrap());
    let repair = || rebuild(damaged, RebuildReason::Damaged);
    assert_refused(cluster.call(leader, 1, repair()), "is alive");
    cluster.kill(damaged);
    cluster.stuck_disks.insert(other);
    assert_refused(cluster.call(leader, 1, repair()), &format!(": node{}", other.0));
    assert_eq!(cluster.call(leader, 1, rebuild(damaged, RebuildReason::Unusable)), Reply::Done);
    cluster.stuck_disks.clear();
    assert_eq!(cluster.call(leader, 1, repair()), Reply::Done);
    assert_eq!(cluster.call(leader, 1, leave(damaged)), Reply::Done);
    assert_refused(cluster.call(leader, 1, repair()), "no member is called");
}

#[test]
fn a_node_with_the_name_of_another_that_responds_keeps_its_data() {
    for reason in [RebuildReason::Unusable, RebuildReason::Unwanted(99)] {
        let mut cluster = settled(3);
        let [leader, named, _] = cluster.roles();
        assert_refused(cluster.call(leader, 1, rebuild(named, reason)), "is alive");
        cluster.kill(named);
        assert_eq!(cluster.call(leader, 1, rebuild(named, reason)), Reply::Done);
    }
}

#[test]
fn a_node_that_cannot_start_keeps_its_data_while_the_other_voters_cannot_store() {
    let mut cluster = settled(3);
    let [leader, node, other] = cluster.roles();
    cluster.kill(node);
    cluster.run_ms(2000);
    cluster.stuck_disks.insert(other);
    let request = rebuild(node, RebuildReason::Unusable);
    assert_ne!(cluster.call(leader, 1, request), Reply::Done);
}
