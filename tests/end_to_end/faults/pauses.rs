//! A process that is suspended and can't notice it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::clients::{Clients, PATIENT, seed};
use super::network::{Cut, Network};
use super::partitions::{finish_and_check, term, wait_successor};
use crate::support::processes::Cluster;

/// The leader is suspended until another one is elected, with requests on its sockets. In every
/// other round, it receives no message from its successor when it resumes. Then only the clock
/// tells it that its lease has expired.
#[test]
fn a_resumed_leader_with_a_lease_serves_no_stale_reads() {
    resume_leaders(&[&PATIENT[..], &["--read-mode", "lease"]].concat());
}

#[test]
fn a_resumed_leader_serves_no_stale_reads() {
    resume_leaders(&PATIENT);
}

fn resume_leaders(flags: &[&str]) {
    let (cluster, network) = Network::around(3, flags);
    let clients = Clients::start(&cluster, seed());
    for round in 0..6 {
        let leader = cluster.wait_leader();
        clients.wait_at(leader, 50);
        let before = term(&cluster.nodes[leader]);
        cluster.nodes[leader].pause();
        if round % 2 == 1 {
            network.cut_incoming(leader, Cut::Stall);
        }
        let successor = wait_successor(&cluster, leader, before);
        clients.wait_at(successor, 100);
        cluster.nodes[leader].resume();
        if round % 2 == 1 {
            // Meanwhile, clients of the old leader try to read from it.
            clients.wait_at(successor, 100);
            network.heal();
        }
    }
    finish_and_check(&cluster, clients);
}

/// A client has ten seconds for its first line. It completes the line in time, while the node is
/// suspended, so the node has to read its sockets before it checks the timeout.
#[test]
fn a_resumed_node_reads_what_has_arrived_before_it_checks_timeouts() {
    let cluster = Cluster::one(&[]);
    let mut client = TcpStream::connect(&cluster.addresses()[0]).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    client.write_all(b"GET /").unwrap();
    // Once the node has served a later client, it has read these bytes.
    cluster.user().status().unwrap();
    std::thread::sleep(Duration::from_millis(300));
    cluster.nodes[0].pause();
    std::thread::sleep(Duration::from_secs(1));
    client.write_all(b"status HTTP/1.0\r\n\r\n").unwrap();
    std::thread::sleep(Duration::from_secs(10));
    cluster.nodes[0].resume();
    let mut response = String::new();
    client.read_to_string(&mut response).unwrap();
    assert!(response.contains(" 200 OK"), "{response}");
}
