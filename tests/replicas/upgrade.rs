//! Clusters of two versions, and raising their format from the floor to the newest one.

use raftcache::raft::NodeId;
use raftcache::replica::group::Input;
use raftcache::request::{ErrorKind, Reply, Request, Upgrade};
use raftcache::util::format::{Format, Program};

use crate::cluster::{Cluster, id, remaining_node};
use crate::members::{assert_refused, join};
use crate::old_version::release;
use crate::{error, get, is_stored, members, set, value};

const UPGRADE: Request = Request::Upgrade { check: false };
const CHECK: Request = Request::Upgrade { check: true };
const RAISED: Reply = Reply::Upgrade(Upgrade { from: Format::FLOOR, to: Format::NEWEST });

/// Three nodes that could be upgraded: the leader, and both followers.
fn three() -> (Cluster, [NodeId; 3]) {
    let mut cluster = Cluster::with(3, |it| it.format = Format::FLOOR);
    assert_eq!(cluster.call(cluster.follower(), 1, CHECK), RAISED);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    (cluster, [leader, follower, remaining_node(leader, follower)])
}

/// The formats of all running nodes, once they have learned of the last commit.
fn formats(cluster: &mut Cluster) -> Vec<u8> {
    cluster.run_ms(200);
    cluster.nodes.values().map(|node| node.router.group().fsm().format().0).collect()
}

/// What a refusal says about a node of the previous release.
fn too_old(node: NodeId) -> String {
    let version = release(Format::FLOOR).version;
    format!("node{} runs {version}, which can't read {}", node.0, Format::NEWEST)
}

fn go_back(cluster: &mut Cluster, node: NodeId) {
    cluster.old.insert(node);
    cluster.restart(node);
}

#[test]
fn only_an_upgrade_raises_the_format_and_a_second_one_changes_nothing() {
    let (mut cluster, [leader, follower, _]) = three();
    assert_eq!(formats(&mut cluster), [Format::FLOOR.0; 3]);
    let (first, second) = (cluster.send(leader, 1, UPGRADE), cluster.send(follower, 1, UPGRADE));
    assert_eq!(cluster.wait_for(first), RAISED);
    assert_eq!(
        cluster.wait_for(second),
        Reply::Upgrade(Upgrade { from: Format::NEWEST, to: Format::NEWEST })
    );
    assert_eq!(formats(&mut cluster), [Format::NEWEST.0; 3]);
}

#[test]
fn a_member_that_is_not_ready_blocks_the_upgrade_and_is_named() {
    type Fault = fn(&mut Cluster, NodeId);

    let faults: [(Fault, &str); 4] = [
        (|cluster, node| cluster.stuck_disks.extend([node]), "lags behind"),
        (|cluster, node| drop(cluster.kill(node)), "doesn't respond"),
        (
            |cluster, node| cluster.input(cluster.leader().unwrap(), Input::PeerDisconnected(node)),
            "doesn't respond",
        ),
        (|cluster, node| cluster.nodes.get_mut(&node).unwrap().set_room(1000), "has a full disk"),
    ];
    for (fault, reason) in faults {
        let (mut cluster, [_, follower, victim]) = three();
        fault(&mut cluster, victim);
        cluster.run_ms(1000);
        assert!(is_stored(&cluster.call(follower, 1, set("k", "v"))));
        for request in [CHECK, UPGRADE] {
            assert_refused(
                cluster.call(follower, 1, request),
                &format!("node{} {reason}", victim.0),
            );
        }
        assert!(!formats(&mut cluster).contains(&Format::NEWEST.0));
    }
}

#[test]
fn an_upgrade_aims_at_the_highest_format_that_all_members_read() {
    let (mut cluster, [leader, follower, later]) = three();
    let reads = Format(Format::NEWEST.0 + 1);
    let program = Program { version: "9.0.0".to_owned(), reads };
    cluster.input(leader, Input::PeerConnected(later, program));
    assert_eq!(cluster.call(follower, 1, CHECK), RAISED);
    assert_eq!(cluster.call(follower, 1, UPGRADE), RAISED);
    assert_eq!(formats(&mut cluster), [Format::NEWEST.0; 3]);

    // The leader knows of the later version, so the next upgrade names the other two members.
    let reply = cluster.call(follower, 1, UPGRADE);
    let version = Program::current().version;
    for node in [leader, follower] {
        let reason = format!("node{} runs {version}, which can't read {reads}", node.0);
        assert_refused(reply.clone(), &reason);
    }
}

#[test]
fn an_upgrade_that_raises_nothing_names_the_older_members() {
    let (mut cluster, [leader, second, third]) = three();
    for node in [second, third] {
        go_back(&mut cluster, node);
        cluster.run_ms(1000);
    }

    let mut reasons = [second, third].map(too_old);
    reasons.sort();
    let readers = Format::NEWEST.readers();
    let expected = reasons.map(|reason| format!("{reason}: start it with {readers}")).join("; ");
    for request in [CHECK, UPGRADE] {
        let reply = cluster.call(leader, 1, request);
        assert_eq!(error(&reply), (ErrorKind::Refused, expected.as_str()));
    }
    assert_eq!(formats(&mut cluster), [Format::FLOOR.0; 3]);
}

#[test]
fn an_old_learner_blocks_the_upgrade() {
    let (mut cluster, [leader, ..]) = three();
    cluster.old.insert(id(4));
    cluster.stuck_disks.insert(id(4));
    cluster.start_newcomer(4);
    assert_eq!(cluster.call(leader, 1, join(4)), Reply::Done);
    cluster.run_ms(200);
    assert_eq!(members(&mut cluster), "node1 node2 node3 node4+");
    assert_refused(cluster.call(leader, 1, UPGRADE), &too_old(id(4)));
}

#[test]
fn an_old_node_is_not_admitted_once_the_entry_is_in_the_log() {
    let (mut cluster, nodes @ [leader, ..]) = three();
    cluster.old.insert(id(4));
    cluster.start_newcomer(4);
    cluster.stuck_disks.extend(nodes);
    let upgrade = cluster.send(leader, 1, UPGRADE);
    assert_refused(cluster.call(leader, 2, join(4)), &too_old(id(4)));
    cluster.stuck_disks.clear();
    assert_eq!(cluster.wait_for(upgrade), RAISED);
    assert_refused(cluster.call(leader, 2, join(4)), &too_old(id(4)));
}

#[test]
fn a_member_that_goes_back_at_the_last_moment_is_left_out_until_it_is_new_again() {
    let (mut cluster, [leader, _, late]) = three();
    let upgrade = cluster.send(leader, 1, UPGRADE);
    cluster.run_ms(1);
    go_back(&mut cluster, late);
    assert_eq!(cluster.wait_for(upgrade), RAISED);
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    assert_eq!(error(&cluster.call(late, 1, set("k", "w"))).0, ErrorKind::NoLeader);
    let Reply::Status(status) = cluster.call(leader, 1, Request::Status) else { panic!() };
    assert!(status.warnings[0].starts_with(&too_old(late)), "{status:?}");
    cluster.old.clear();
    cluster.restart(late);
    assert_eq!(value(&cluster.call(late, 1, get("k"))).unwrap(), "v");
}

#[test]
fn the_cluster_keeps_its_format_if_a_majority_goes_back_at_the_last_moment() {
    let (mut cluster, [leader, second, third]) = three();
    let upgrade = cluster.send(leader, 1, UPGRADE);
    cluster.run_ms(1);
    go_back(&mut cluster, second);
    go_back(&mut cluster, third);
    assert_eq!(error(&cluster.wait_for(upgrade)).0, ErrorKind::Unknown);
    cluster.run_until("an old leader", |it| it.leader().is_some_and(|next| next != leader));
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    assert_eq!(formats(&mut cluster), [Format::FLOOR.0; 3]);
    assert_eq!(cluster.raft(leader).format(), Some(Format::FLOOR));
}

/// Its journal would have to wait for space to mark the identity, and so would its votes.
#[test]
fn a_follower_whose_disk_has_just_filled_up_stores_the_entry_later() {
    let (mut cluster, [leader, _, full]) = three();
    let upgrade = cluster.send(leader, 1, UPGRADE);
    cluster.nodes.get_mut(&full).unwrap().set_room(1000);
    assert_eq!(cluster.wait_for(upgrade), RAISED);
    assert_eq!(cluster.raft(full).format(), Some(Format::FLOOR));
    cluster.nodes.get_mut(&full).unwrap().set_room(u64::MAX);
    cluster.run_ms(1000);
    assert_eq!(formats(&mut cluster), [Format::NEWEST.0; 3]);
}

#[test]
fn an_upgrade_keeps_the_keys_the_secret_and_the_settings() {
    let (mut cluster, [leader, follower, _]) = three();
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    let kept = |cluster: &Cluster| {
        let fsm = cluster.nodes[&leader].router.group().fsm();
        (fsm.name_hash(b"k"), fsm.memory_settings().unwrap())
    };
    let before = kept(&cluster);

    assert_eq!(cluster.call(follower, 1, UPGRADE), RAISED);
    assert_eq!(formats(&mut cluster), [Format::NEWEST.0; 3]);
    assert_eq!(kept(&cluster), before);
    assert_eq!(value(&cluster.call(follower, 1, get("k"))).unwrap(), "v");
}
