//! A follower that has lost only its link to the leader sends requests by way of the third node.

use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, PeerMessage};
use raftcache::request::{Availability, ErrorKind};

use crate::cluster::Cluster;
use crate::forwarded_writes::{Counter, UNCHAINED, integer};
use crate::health::availability;
use crate::members::settled;
use crate::tiers::few_or_all;
use crate::{error, get, increment, is_stored, set, stale, value, warnings};

/// Cuts the link between the leader and a follower, and waits until that one has a relay.
fn force_relay(cluster: &mut Cluster, leader: NodeId, follower: NodeId) {
    cluster.cut(leader, follower);
    cluster.run_until_mut("a relay", |cluster| warnings(cluster, follower).contains("by way of"));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_follower_serves_its_clients_without_a_link_to_the_leader_in_one_or_both_directions() {
    for (can_send, can_receive) in [(false, false), (false, true), (true, false)] {
        let mut cluster = settled(3);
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
    let mut cluster = settled(3);
    let [leader, follower, _] = cluster.roles();
    cluster.cut_links.insert((follower, leader));
    cluster.input(follower, Input::LinkLost(leader));
    let begun = cluster.now_ms;
    assert_eq!(cluster.call(follower, 1, increment("n")), integer(1));
    assert!(cluster.now_ms < begun + 120, "{} ms", cluster.now_ms - begun);
}

#[test]
fn a_link_that_is_back_at_once_needs_no_relay() {
    let mut cluster = settled(3);
    let [leader, follower, _] = cluster.roles();
    cluster.input(follower, Input::LinkLost(leader));
    for _ in 0..300 {
        assert_eq!(warnings(&mut cluster, follower), "");
    }
    assert_eq!(availability(&cluster, follower), Availability::Serving);
}

#[test]
fn a_stale_read_needs_no_relay_unless_its_connection_has_written() {
    let mut cluster = settled(3);
    let [leader, follower, _] = cluster.roles();
    force_relay(&mut cluster, leader, follower);
    cluster.call(follower, 1, set("k", "v"));
    assert_eq!(value(&cluster.call(follower, 1, stale("k"))).as_deref(), Some("v"));
    assert_eq!(value(&cluster.call(follower, 2, stale("k"))), None);
}

#[test]
fn a_relayed_write_takes_effect_once_whenever_the_leader_crashes() {
    for ends_at_ms in 0..few_or_all(1, 10) {
        let mut cluster = settled(3);
        cluster.duplicates_messages = true;
        let [leader, follower, _] = cluster.roles();
        force_relay(&mut cluster, leader, follower);
        let mut counter = Counter::default();
        for ms in 0..400 {
            if ms == ends_at_ms {
                cluster.crash_process(leader);
            }
            counter.send(&mut cluster, follower);
            cluster.run_ms(1);
        }
        counter.check(&mut cluster);
    }
}

/// The link fails while requests are on their way to the leader, wait for their commit, or have a
/// reply on its way back.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_pipeline_notices_only_a_pause_whenever_and_however_its_link_fails() {
    let directions = [(false, false), (false, true), (true, false)];
    for (cut_at_ms, (can_send, can_receive)) in (0..9).flat_map(|ms| directions.map(|it| (ms, it)))
    {
        let mut cluster = settled(3);
        cluster.fsync_ms = 4;
        cluster.duplicates_messages = true;
        let [leader, follower, _] = cluster.roles();
        let term = cluster.raft(leader).term();
        let mut counter = Counter::default();
        for ms in 0..1500 {
            if ms == cut_at_ms {
                cluster.cut_links.extend((!can_send).then_some((follower, leader)));
                cluster.cut_links.extend((!can_receive).then_some((leader, follower)));
            }
            if ms < 10 || ms % 10 == 0 {
                counter.send(&mut cluster, follower);
            }
            cluster.run_ms(1);
        }
        counter.check(&mut cluster);
        assert_eq!(cluster.raft(leader).term(), term);
    }
}

#[test]
fn a_write_that_is_still_in_flight_at_the_leader_is_answered_through_the_relay() {
    let mut cluster = settled(3);
    let [leader, follower, third] = cluster.roles();
    cluster.stuck_disks.insert(third);
    cluster.cut_links.insert((leader, follower));
    let asked = cluster.send(follower, 1, increment("n"));
    cluster.input(follower, Input::LinkLost(leader));
    cluster.run_ms(150);
    assert!(warnings(&mut cluster, follower).contains("by way of"));
    assert_eq!(cluster.reply(asked), None);
    cluster.stuck_disks.clear();
    assert_eq!(cluster.wait_for(asked), integer(1));
}

/// Waits for a matching message, and takes it out of the network.
fn intercept(cluster: &mut Cluster, matches: fn(&PeerMessage) -> bool) -> PeerMessage {
    let place = |cluster: &Cluster| cluster.network.iter().position(|(.., it)| matches(it));
    cluster.run_until("the message", |cluster| place(cluster).is_some());
    cluster.network.remove(place(cluster).unwrap()).unwrap().2
}

/// The old connection can still deliver the write at any time, and the client can send its next one.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_on_a_link_that_is_reset_takes_effect_once_and_in_order() {
    for (arrives_at_ms, next_at_ms) in (0..70).flat_map(|ms| [(ms, 0), (ms, ms), (69, ms)]) {
        let mut cluster = settled(3);
        let [leader, follower, _] = cluster.roles();
        let first = cluster.send(follower, 1, increment("n"));
        let message = intercept(&mut cluster, |it| matches!(it, PeerMessage::Forward(_)));
        cluster.input(follower, Input::LinkLost(leader));
        let mut second = None;
        for ms in 0..70 {
            if ms == arrives_at_ms {
                cluster.input(leader, Input::Peer { from: follower, message: message.clone() });
            }
            if ms == next_at_ms {
                second = Some(cluster.send(follower, 1, increment("n")));
            }
            cluster.run_ms(1);
        }
        assert_eq!([first, second.unwrap()].map(|it| cluster.wait_for(it)), [1, 2].map(integer));
    }
}

#[test]
fn a_loss_behind_the_relay_is_noticed_although_the_path_stays() {
    let losses: [fn(&PeerMessage) -> bool; 2] = [
        |it| matches!(it, PeerMessage::PassedOn(_, it) if matches!(**it, PeerMessage::Forward(_))),
        |it| matches!(it.content(), PeerMessage::ForwardReply { .. }),
    ];
    for is_lost in losses {
        let mut cluster = settled(3);
        let [leader, follower, _] = cluster.roles();
        force_relay(&mut cluster, leader, follower);
        let asked = cluster.send(follower, 1, increment("n"));
        intercept(&mut cluster, is_lost);
        intercept(&mut cluster, |it| matches!(it.content(), PeerMessage::Inquiry(_)));
        assert_eq!(cluster.wait_for(asked), integer(1));
        assert_eq!(cluster.call(follower, 1, increment("n")), integer(2));
    }
}

/// The refusal of the first write arrives before or after the reply to the second one.
#[test]
fn a_lost_write_that_a_later_one_has_overtaken_is_reported_as_not_applied() {
    for fsync_ms in [1, 60] {
        let mut cluster = settled(3);
        cluster.fsync_ms = fsync_ms;
        let [leader, follower, _] = cluster.roles();
        let asked =
            ["first", "second"].map(|text| cluster.send(follower, UNCHAINED, set("k", text)));
        intercept(&mut cluster, |it| matches!(it, PeerMessage::Forward(_)));
        cluster.input(follower, Input::LinkLost(leader));
        assert_eq!(error(&cluster.wait_for(asked[0])).0, ErrorKind::NoLeader);
        assert!(is_stored(&cluster.wait_for(asked[1])));
        assert_eq!(value(&cluster.call(follower, 1, get("k"))).as_deref(), Some("second"));
    }
}

#[test]
fn a_node_without_a_leader_is_no_relay() {
    let mut cluster = settled(3);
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
    let mut cluster = settled(5);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    force_relay(&mut cluster, leader, follower);
    let warning = warnings(&mut cluster, follower);
    let is_relay = |node: &NodeId| warning.contains(&format!("by way of node{}", node.0));
    let relay = cluster.nodes.keys().copied().find(is_relay).unwrap();
    let asked = [1, 2].map(|connection| {
        let asked = cluster.send(follower, connection, increment("n"));
        cluster.run_ms(2);
        asked
    });
    let lost = cluster.send(follower, 3, increment("n"));
    cluster.run_ms(1);
    cluster.crash_process(relay);
    assert_eq!(asked.map(|it| cluster.wait_for(it)), [1, 2].map(integer));
    assert_eq!(cluster.wait_for(lost), integer(3));
    assert_eq!(cluster.call(follower, 1, increment("n")), integer(4));
}

/// Otherwise the node would remember the connection for ever.
#[test]
fn the_read_of_a_closed_connection_is_not_relayed() {
    let mut cluster = settled(3);
    let [leader, follower, _] = cluster.roles();
    force_relay(&mut cluster, leader, follower);
    let before = cluster.nodes[&follower].router.counts().forwarded;
    cluster.send(follower, 1, get("k"));
    cluster.input(follower, Input::ConnectionClosed { connection: 1 });
    cluster.run_ms(10);
    assert_eq!(cluster.nodes[&follower].router.counts().forwarded, before);
}
