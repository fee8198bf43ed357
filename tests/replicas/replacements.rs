//! A new node takes the place of a member: by its name or address, with `--rebuild`, or on request.

use raftcache::acl::AuthContext;
use raftcache::raft::{Membership, NodeId, Payload};
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{Reply, Request};

use crate::cluster::{Cluster, id, remaining_node};
use crate::members::{assert_refused, is_voter, join, leave, settled};
use crate::{is_stored, members, set, warnings};

const NEW: NodeId = NodeId(9);

/// Starts an empty node with the name of a member. Returns its request to join.
pub fn start_namesake(cluster: &mut Cluster, new: NodeId, old: NodeId, rebuild: bool) -> Request {
    cluster.start_newcomer(new.0);
    let (name, peer_address) = (format!("node{}", old.0), format!("peer{}", new.0));
    let peer = cluster.nodes_by_address.get_mut(&peer_address).unwrap();
    (peer.name, peer.rebuild) = (name.clone(), rebuild);
    Request::Join { name, peer_address }
}

fn replace(old: NodeId) -> Request {
    Request::Replace { old: format!("node{}", old.0), peer_address: format!("peer{}", NEW.0) }
}

fn membership(cluster: &Cluster) -> Option<&Membership> {
    Some(cluster.nodes[&cluster.leader()?].router.group().raft().applied_membership())
}

fn wait_until_replaced(cluster: &mut Cluster, old: NodeId, new: NodeId) {
    cluster.run_until("the replacement", |cluster| {
        membership(cluster).is_some_and(|it| it.is_voter(new) && !it.contains(old))
    });
}

/// The number of voters in each configuration of the leader's log.
fn voter_counts(cluster: &mut Cluster) -> Vec<usize> {
    cluster.run_ms(10);
    let entries = cluster.nodes[&cluster.leader().unwrap()].journal_entries().iter();
    let counts = entries.filter_map(|entry| match &entry.payload {
        Payload::Membership(membership) => Some(membership.voters().count()),
        _ => None,
    });
    counts.collect()
}

/// Three voters, of which one has been silent for a minute. A node with its name was added, and
/// can't catch up. Returns the cluster and the silent member.
fn with_unfinished_replacement() -> (Cluster, NodeId) {
    let mut cluster = settled(3);
    let (leader, old) = (cluster.leader().unwrap(), cluster.follower());
    cluster.paused.insert(old);
    cluster.run_ms(60_100);
    let request = start_namesake(&mut cluster, NEW, old, false);
    cluster.stuck_disks.insert(NEW);
    assert_eq!(cluster.call(leader, 1, request), Reply::Done);
    cluster.run_ms(2000);
    (cluster, old)
}

/// A node that lost its disk must not vote as if it still had its log. So it comes back as a new
/// member.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn an_empty_node_takes_the_place_of_one_that_has_been_silent_for_a_minute() {
    let mut cluster = settled(3);
    let (leader, old) = (cluster.leader().unwrap(), cluster.follower());
    let request = start_namesake(&mut cluster, NEW, old, false);
    assert_refused(cluster.call(leader, 1, request.clone()), "is alive");
    cluster.kill(old);
    cluster.run_ms(59_000);
    assert_refused(cluster.call(leader, 1, request.clone()), "silent for 60 s");
    cluster.run_ms(1100);
    assert_eq!(cluster.call(leader, 1, request), Reply::Done);
    wait_until_replaced(&mut cluster, old, NEW);
    assert_eq!(voter_counts(&mut cluster), [3, 3, 2, 3]);
    assert_eq!(members(&mut cluster), "node1 node2 node3");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_old_member_stays_until_the_new_one_has_caught_up() {
    let (mut cluster, old) = with_unfinished_replacement();
    let leader = cluster.leader().unwrap();
    assert!(is_voter(&cluster, old));
    assert!(warnings(&mut cluster, leader).contains("once it has caught up"));
    cluster.stuck_disks.clear();
    wait_until_replaced(&mut cluster, old, NEW);
    assert_eq!(warnings(&mut cluster, leader), "");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_member_that_returns_in_time_keeps_its_place() {
    let (mut cluster, old) = with_unfinished_replacement();
    cluster.paused.clear();
    cluster.run_until("the new node to stop", |cluster| cluster.nodes[&NEW].removed);
    assert!(is_voter(&cluster, old));
    assert_eq!(members(&mut cluster), "node1 node2 node3");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn leave_removes_both_members_of_a_name() {
    let (mut cluster, old) = with_unfinished_replacement();
    assert_eq!(cluster.call(cluster.leader().unwrap(), 1, leave(old)), Reply::Done);
    assert_eq!(membership(&cluster).unwrap().iter().count(), 2);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_replacement_that_is_lost_itself_is_replaced() {
    let (mut cluster, old) = with_unfinished_replacement();
    let leader = cluster.leader().unwrap();
    let request = start_namesake(&mut cluster, id(10), old, false);
    assert_refused(cluster.call(leader, 1, request), "is alive");
    let request = start_namesake(&mut cluster, id(10), old, true);
    assert_refused(cluster.call(leader, 1, request.clone()), "is alive");
    cluster.kill(NEW);
    cluster.run_ms(2000);
    assert_eq!(cluster.call(leader, 1, request), Reply::Done);
    wait_until_replaced(&mut cluster, old, id(10));
    assert_eq!(members(&mut cluster), "node1 node2 node3");
}

/// The third voter is down, so the cluster couldn't remove the old member first.
#[test]
fn a_living_member_is_removed_after_the_new_one_is_promoted() {
    for rebuild in [true, false] {
        let mut cluster = settled(3);
        let (leader, old) = (cluster.leader().unwrap(), cluster.follower());
        cluster.kill(remaining_node(leader, old));
        let request = start_namesake(&mut cluster, NEW, old, rebuild);
        assert_refused(cluster.call(old, 1, request), "is alive");
        assert_eq!(cluster.call(old, 1, replace(old)), Reply::Done);
        wait_until_replaced(&mut cluster, old, NEW);
        assert_eq!(voter_counts(&mut cluster), [3, 3, 4, 3]);
        assert!(cluster.nodes[&old].removed);
        assert_eq!(cluster.call(leader, 1, replace(old)), Reply::Done, "a repetition is harmless");
        assert!(is_voter(&cluster, NEW));
    }
}

#[test]
fn the_only_voter_is_replaced_by_a_node_that_has_joined_under_another_name() {
    let mut cluster = settled(1);
    cluster.start_newcomer(NEW.0);
    assert_refused(cluster.call(id(1), 1, replace(id(7))), "no member is called");
    assert_eq!(cluster.call(id(1), 1, join(NEW.0)), Reply::Done);
    assert_eq!(cluster.call(id(1), 1, replace(id(1))), Reply::Done);
    wait_until_replaced(&mut cluster, id(1), NEW);
    assert_eq!(members(&mut cluster), "node9");
}

/// In each run, the leader restarts a millisecond later. The request is never repeated.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_next_leader_finishes_a_replacement() {
    for old_one in ["lives", "is dead", "leads"] {
        for moment in 0..25 {
            let mut cluster = settled(3);
            let leader = cluster.leader().unwrap();
            let old = if old_one == "leads" { leader } else { cluster.follower() };
            if old_one == "is dead" {
                cluster.kill(old);
                cluster.run_ms(1000);
            }
            cluster.start_newcomer(NEW.0);
            assert_eq!(cluster.call(leader, 1, replace(old)), Reply::Done);
            cluster.run_ms(moment);
            cluster.restart(leader);
            wait_until_replaced(&mut cluster, old, NEW);
            assert_eq!(membership(&cluster).unwrap().iter().count(), 3, "{old_one}, {moment} ms");
            assert!(is_stored(&cluster.call(cluster.leader().unwrap(), 1, set("k", "v"))));
        }
    }
}

/// Kills a member, and starts an empty node at its address. Returns that address.
fn lose_disk(cluster: &mut Cluster, old: NodeId, name: &str) -> String {
    cluster.kill(old);
    cluster.start_newcomer(NEW.0);
    let mut peer = cluster.nodes_by_address["peer9"].clone();
    peer.name = name.to_owned();
    let address = format!("peer{}", old.0);
    cluster.nodes_by_address.insert(address.clone(), peer);
    address
}

/// Asks to join as a node does for itself. `name` is empty if it has no `--id`.
fn ask_as_node(cluster: &mut Cluster, via: NodeId, name: &str, address: &str) -> Reply {
    let request = Request::Join { name: name.to_owned(), peer_address: address.to_owned() };
    let ticket = Ticket { connection: 7, number: cluster.now_ms };
    cluster.input(via, Input::Request { ticket, request, auth: AuthContext::OF_NODE });
    cluster.wait_for((via, ticket))
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_node_without_an_id_replaces_the_silent_member_at_its_address() {
    let mut cluster = settled(3);
    let [_, old, other] = cluster.roles();
    let address = lose_disk(&mut cluster, old, "default");
    // The member sent a message a moment ago, but the advice must not be to choose another
    // name.
    assert_refused(ask_as_node(&mut cluster, other, "", &address), "silent for 60 s");
    cluster.run_ms(60_100);
    assert_eq!(ask_as_node(&mut cluster, other, "", &address), Reply::Done);
    wait_until_replaced(&mut cluster, old, NEW);
    assert_eq!(voter_counts(&mut cluster), [3, 3, 2, 3]);
}

#[test]
fn a_node_with_the_address_of_one_member_and_the_default_name_of_another_replaces_neither() {
    let mut cluster = settled(3);
    let [leader, old, other] = cluster.roles();
    let address = lose_disk(&mut cluster, old, &format!("node{}", other.0));
    cluster.nodes_by_address.get_mut(&address).unwrap().rebuild = true;
    for candidate in [old, other] {
        let reply = ask_as_node(&mut cluster, leader, "", &address);
        assert_refused(reply, &format!("\"node{}\" at", candidate.0));
    }
}

#[test]
fn another_id_joins_at_once_and_the_shared_address_then_names_no_member() {
    let mut cluster = settled(3);
    let [leader, old, _] = cluster.roles();
    let address = lose_disk(&mut cluster, old, "node9");
    assert_eq!(ask_as_node(&mut cluster, leader, "node9", &address), Reply::Done);
    cluster.start_newcomer(10);
    let identity = |node: NodeId| format!("{:032x}", node.0);
    let replace = Request::Replace { old: address.clone(), peer_address: "peer10".to_owned() };
    for request in [Request::Leave { name: address }, replace] {
        for candidate in [old, NEW] {
            assert_refused(cluster.call(leader, 1, request.clone()), &identity(candidate));
        }
    }
    assert_eq!(cluster.call(leader, 1, Request::Leave { name: identity(old) }), Reply::Done);
    wait_until_replaced(&mut cluster, old, NEW);
}

#[test]
fn a_rebuilt_node_with_a_copied_id_displaces_no_member_that_responds() {
    let mut cluster = settled(3);
    let [leader, lost, healthy] = cluster.roles();
    let name = format!("node{}", healthy.0);
    let address = lose_disk(&mut cluster, lost, &name);
    cluster.nodes_by_address.get_mut(&address).unwrap().rebuild = true;
    assert_refused(ask_as_node(&mut cluster, leader, &name, &address), "is alive");
    assert_eq!(voter_counts(&mut cluster), [3]);
}

#[test]
fn a_rebuilt_node_at_the_old_address_does_not_wait() {
    let mut cluster = settled(3);
    let [leader, old, _] = cluster.roles();
    let name = format!("node{}", old.0);
    let address = lose_disk(&mut cluster, old, &name);
    cluster.nodes_by_address.get_mut(&address).unwrap().rebuild = true;
    assert_eq!(ask_as_node(&mut cluster, leader, &name, &address), Reply::Done);
    wait_until_replaced(&mut cluster, old, NEW);
}

#[test]
fn a_rebuilt_node_at_a_new_address_replaces_a_silent_member_unless_that_returns() {
    for returns in [false, true] {
        let mut cluster = settled(3);
        let [leader, old, _] = cluster.roles();
        cluster.paused.insert(old);
        cluster.run_ms(2000);
        let request = start_namesake(&mut cluster, NEW, old, true);
        cluster.stuck_disks.insert(NEW);
        assert_eq!(cluster.call(leader, 1, request), Reply::Done);

        if returns {
            cluster.paused.clear();
            cluster.run_until("the new node to stop", |cluster| cluster.nodes[&NEW].removed);
            assert!(is_voter(&cluster, old));
        } else {
            cluster.stuck_disks.clear();
            wait_until_replaced(&mut cluster, old, NEW);
        }
    }
}
