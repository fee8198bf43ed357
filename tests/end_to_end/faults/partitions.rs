//! Links between nodes that are cut, in one direction or in both.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use raftcache::request::RoleName;

use super::clients::{Clients, PATIENT, seed};
use super::network::{Cut, Network};
use crate::support::processes::{Cluster, Node, eventually};
use crate::support::resp_client::RespClient;

/// Waits until another node is the leader in a later term, and returns its number.
pub fn wait_successor(cluster: &Cluster, leader: usize, term: u64) -> usize {
    let others = || cluster.nodes.iter().enumerate().filter(|(number, _)| *number != leader);
    eventually("another node is the leader", || {
        let leads = |node: &Node| {
            let status = node.user().status();
            status.is_ok_and(|status| status.role == RoleName::Leader && status.term > term)
        };
        let successor = others().find(|(_, node)| node.is_running() && leads(node));
        successor.map(|(number, _)| number).ok_or("no other node is the leader".to_owned())
    })
}

pub fn term(node: &Node) -> u64 {
    node.user().status().expect("the node returns its status").term
}

/// Checks the cluster at the end, when all nodes can reach each other again.
pub fn finish_and_check(cluster: &Cluster, clients: Clients) {
    for node in 0..cluster.nodes.len() {
        clients.wait_at(node, 50);
    }
    clients.check_history(cluster);
    cluster.wait_leader();
    cluster.wait_caught_up();
    cluster.assert_equal_state_hashes();
}

/// Checks that a node that is cut off doesn't serve reads. It may know no leader, or fail to reach
/// it.
fn assert_serves_no_read(node: &Node) {
    if let Ok(value) = node.user().get("a") {
        panic!("{} is cut off, but returns {value:?}", node.name);
    }
}

/// Cuts off the leader in the given way, two times. Its clients keep sending requests.
fn a_leader_is_cut_off(cut_off: impl Fn(&Network, usize)) {
    let (cluster, network) = Network::around(3, &PATIENT);
    let clients = Clients::start(&cluster, seed());
    for _ in 0..2 {
        let leader = cluster.wait_leader();
        clients.wait_at(leader, 50);
        let before = term(&cluster.nodes[leader]);
        cut_off(&network, leader);
        let successor = wait_successor(&cluster, leader, before);
        clients.wait_at(successor, 100);
        assert_serves_no_read(&cluster.nodes[leader]);
        clients.wait_anywhere(50);
        network.heal();
    }
    finish_and_check(&cluster, clients);
}

/// The leader's own connections are reset, so no follower's new connection ends its pause.
#[test]
fn twenty_resets_of_a_healthy_leaders_links_cause_no_election() {
    let (cluster, network) = Network::around(3, &[]);
    let leader = cluster.hold_leader();
    let node = &cluster.nodes[leader];
    let before = term(node);
    let connections = || node.log().matches("connected to node").count();

    for reset in 0..20 {
        let expected = connections() + 2;
        network.reset_outgoing(leader);
        eventually("the leader has connected again", || {
            (connections() >= expected).then_some(()).ok_or(format!("reset {reset}"))
        });
        // The next reset meets connections that have worked.
        std::thread::sleep(Duration::from_millis(250));
        node.user().set("a", "v").expect("the write succeeds");
    }
    assert!(cluster.nodes.iter().all(|node| term(node) == before));
}

#[test]
fn a_leader_with_stalled_links_is_replaced() {
    a_leader_is_cut_off(|network, leader| network.isolate(leader, Cut::Stall));
}

#[test]
fn a_leader_with_closed_links_is_replaced() {
    a_leader_is_cut_off(|network, leader| network.isolate(leader, Cut::Close));
}

/// The leader still sends, but receives no reply, so it must not stay the leader.
#[test]
fn a_leader_that_receives_nothing_is_replaced() {
    a_leader_is_cut_off(|network, leader| network.cut_incoming(leader, Cut::Stall));
}

/// The other nodes elect a new leader, and the old leader still receives their messages.
#[test]
fn a_leader_whose_messages_are_lost_is_replaced() {
    a_leader_is_cut_off(|network, leader| network.cut_outgoing(leader, Cut::Stall));
}

/// A follower and the leader can't reach each other, but the third node reaches both. The third
/// node keeps following the leader, however often the follower campaigns, and relays the follower's
/// requests.
#[test]
fn a_follower_without_a_link_to_the_leader_can_not_depose_it() {
    let (cluster, network) = Network::around(3, &PATIENT);
    let clients = Clients::start(&cluster, seed());
    let leader = cluster.wait_leader();
    let (follower, bridge) = ((leader + 1) % 3, (leader + 2) % 3);
    network.cut(leader, follower, Cut::Stall);
    network.cut(follower, leader, Cut::Stall);
    for _ in 0..3 {
        eventually("the follower starts an election", || {
            let status = cluster.nodes[follower].user().status();
            match status.map_err(|error| error.to_string())? {
                status if status.role == RoleName::Candidate => Ok(()),
                status => Err(format!("{status:?}")),
            }
        });
        clients.wait_at(bridge, 200);
        clients.wait_at(follower, 50);
        clients.wait_anywhere(50);
    }
    network.heal();
    finish_and_check(&cluster, clients);
}

/// The link fails, and later comes back, while writes are in flight. These clients repeat nothing.
#[test]
fn clients_of_a_follower_notice_only_a_pause_when_its_link_to_the_leader_fails() {
    let (cluster, network) = Network::around(3, &["--request-timeout-ms=60000"]);
    let connect = |node: usize| {
        let connect = |_| BufReader::new(TcpStream::connect(&cluster.nodes[node].address).unwrap());
        (0..40).map(connect).collect::<Vec<_>>()
    };
    let mut counts = 1..;
    let mut count_during = |clients: &mut [BufReader<TcpStream>], event: &dyn Fn()| {
        for (round, count) in (0..20).zip(&mut counts) {
            for (key, client) in clients.iter_mut().enumerate() {
                client.get_mut().write_all(format!("INCR {key}\r\n").as_bytes()).unwrap();
                if (round, key) == (10, 20) {
                    event();
                }
            }
            for client in clients.iter_mut() {
                assert_eq!(client.lines().next().unwrap().unwrap(), format!(":{count}"));
            }
        }
    };
    for (cut, can_send, can_receive) in [
        (Cut::Stall, false, false),
        (Cut::Stall, true, false),
        (Cut::Stall, false, true),
        (Cut::Close, false, false),
    ] {
        let leader = cluster.wait_leader();
        let follower = (leader + 1) % 3;
        let mut clients = connect(follower);
        count_during(&mut clients, &|| {
            if !can_send {
                network.cut(follower, leader, cut);
            }
            if !can_receive {
                network.cut(leader, follower, cut);
            }
        });
        count_during(&mut clients, &|| network.heal());
        cluster.wait_caught_up();
    }
}

#[test]
fn a_handshake_between_nodes_may_take_an_election_timeout() {
    let (mut cluster, network) = Network::around(3, &[]);
    let mut client = RespClient::to(&cluster.nodes[0].address);
    assert_eq!(client.ask(&["CONFIG", "SET", "election-timeout-ms", "6000"]).text(), "+OK");
    let leader = cluster.wait_leader();
    let follower = (leader + 1) % 3;
    cluster.wait_caught_up();
    cluster.nodes[follower].kill9();
    cluster.user_from(leader).set_patiently("missed", "1");

    network.cut_incoming(follower, Cut::LateHello(Duration::from_secs(3)));
    cluster.nodes[follower].start();
    cluster.wait_serving(follower);
    cluster.wait_caught_up();
}
