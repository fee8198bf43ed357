//! A follower that has lost only its link to the leader sends requests by way of the third node.

use raftcache::group::Input;
use raftcache::raft::NodeId;
use raftcache::request::{Availability, ErrorKind};

use crate::cluster::Cluster;
use crate::forwarded_writes::{Counter, integer};
use crate::health::availability;
use crate::{error, get, increment, set, stale, value, warnings};

/// Cuts the link between the leader and a follower, and waits until that one has a relay.
fn force_relay(cluster: &mut Cluster, leader: NodeId, follower: NodeId) {
    cluster.cut(leader, follower);
    cluster.run_until_mut("a relay", |cluster| warnings(cluster, follower).contains("by way of"));
}

#[test]
fn a_follower_serves_its_clients_without_a_link_to_the_leader_in_one_or_both_directions() {
    for (can_send, can_receive) in [(false, false), (false, true), (true, false)] {
        let mut cluster = Cluster::upgraded(3);
        let [leader, follower, _] = cluster.roles();
        let term = cluster.raft(leader).term();
        cluster.cut_links.extend((!can_send).then_some((follower, leader)));
        cluster.cut_links.extend((!can_receive).then_some((leader, follower)));
        cluster.call(leader, 1, set("k", "new"));
        // This read arrives before the node has noticed anything.
        assert_eq!(value(&cluster.call(follower, 2, get("k"))).as_deref(), Some("new"));
        assert_eq!(availability(&cluster, follower), Availability::Serving);
        let mut counter = Counter::default();
        for ms in 0..5000 {
            if ms == 4000 {
                cluster.cut_links.clear();
            } else if ms % 10 == 0 {
                counter.send(&mut cluster, follower);
            }
            cluster.run_ms(1);
        }
        counter.check(&mut cluster);
        assert_eq!(warnings(&mut cluster, follower), "");
        assert_eq!(cluster.raft(follower).term(), term);
    }
}

#[test]
fn a_closed_link_costs_a_short_pause() {
    let mut cluster = Cluster::upgraded(3);
    let [leader, follower, _] = cluster.roles();
    cluster.cut_links.insert((follower, leader));
    cluster.input(follower, Input::LinkLost(leader));
    let begun = cluster.now_ms;
    assert_eq!(cluster.call(follower, 1, increment("n")), integer(1));
    assert!(cluster.now_ms < begun + 120, "{} ms", cluster.now_ms - begun);
}

#[test]
fn a_link_that_is_back_at_once_needs_no_relay() {
    let mut cluster = Cluster::upgraded(3);
    let [leader, follower, _] = cluster.roles();
    cluster.input(follower, Input::LinkLost(leader));
    for _ in 0..300 {
        assert_eq!(warnings(&mut cluster, follower), "");
    }
    assert_eq!(availability(&cluster, follower), Availability::Serving);
}

#[test]
fn a_stale_read_needs_no_relay_unless_its_connection_has_written() {
    let mut cluster = Cluster::upgraded(3);
    let [leader, follower, _] = cluster.roles();
    force_relay(&mut cluster, leader, follower);
    cluster.call(follower, 1, set("k", "v"));
    assert_eq!(value(&cluster.call(follower, 1, stale("k"))).as_deref(), Some("v"));
    assert_eq!(value(&cluster.call(follower, 2, stale("k"))), None);
}

#[test]
fn a_relayed_write_takes_effect_once_whenever_the_leader_ends() {
    for ends_at_ms in 0..10 {
        let mut cluster = Cluster::upgraded(3);
        cluster.duplicates_messages = true;
        let [leader, follower, _] = cluster.roles();
        force_relay(&mut cluster, leader, follower);
        let mut counter = Counter::default();
        for ms in 0..400 {
            if ms == ends_at_ms {
                cluster.end_process(leader);
            }
            counter.send(&mut cluster, follower);
            cluster.run_ms(1);
        }
        counter.check(&mut cluster);
    }
}

/// The leader may have got the write, so a second copy could take effect twice.
#[test]
fn a_write_that_was_sent_directly_is_not_sent_by_a_relay_in_the_same_term() {
    let mut cluster = Cluster::upgraded(3);
    let [leader, follower, _] = cluster.roles();
    cluster.cut_links.insert((leader, follower));
    assert_eq!(error(&cluster.call(follower, 1, increment("n"))).0, ErrorKind::Unknown);
    assert_eq!(cluster.call(follower, 1, increment("n")), integer(2));
}

#[test]
fn a_node_without_a_leader_is_no_relay() {
    let mut cluster = Cluster::upgraded(3);
    let [leader, follower, third] = cluster.roles();
    force_relay(&mut cluster, leader, follower);
    cluster.stuck_disks.insert(third);
    cluster.kill(leader);
    cluster.run_ms(1200);
    assert_eq!(availability(&cluster, follower), Availability::Interrupted);
    assert_eq!(error(&cluster.call(follower, 1, increment("n"))).0, ErrorKind::NoLeader);
}

#[test]
fn another_relay_takes_over_as_soon_as_the_first_one_is_gone() {
    let mut cluster = Cluster::upgraded(5);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    force_relay(&mut cluster, leader, follower);
    let warning = warnings(&mut cluster, follower);
    let is_relay = |node: &NodeId| warning.contains(&format!("by way of node{}", node.0));
    cluster.end_process(cluster.nodes.keys().copied().find(is_relay).unwrap());
    assert_eq!(cluster.call(follower, 1, increment("n")), integer(1));
}

/// Otherwise the node would remember the connection for ever.
#[test]
fn the_read_of_a_closed_connection_is_not_relayed() {
    let mut cluster = Cluster::upgraded(3);
    let [leader, follower, _] = cluster.roles();
    force_relay(&mut cluster, leader, follower);
    let before = cluster.nodes[&follower].router.counts().forwarded;
    cluster.send(follower, 1, get("k"));
    cluster.input(follower, Input::ConnectionClosed { connection: 1 });
    cluster.run_ms(10);
    assert_eq!(cluster.nodes[&follower].router.counts().forwarded, before);
}
