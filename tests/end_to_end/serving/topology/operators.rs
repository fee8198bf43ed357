//! Operators move the clients of Sentinel, and a master that is cut off lets them go.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::*;
use crate::support::processes::{PATIENCE, run};

/// Waits until all nodes name one master other than `old`, and returns its number.
fn wait_master(nodes: &Nodes, old: Option<usize>) -> usize {
    eventually("all sentinels name a new master", || {
        let named = [0, 1, 2].map(|node| {
            let reply =
                ask(&nodes.sentinel_port(node), "SENTINEL GET-PRIMARY-ADDR-BY-NAME mymaster");
            (0..3).find(|&master| {
                Some(nodes.usual_port(master)) == address_at_start(elements(&reply))
            })
        });
        named[0].filter(|_| named == [named[0]; 3] && named[0] != old).ok_or(format!("{named:?}"))
    })
}

#[test]
fn a_failover_needs_the_permission_to_transfer_and_names_the_leader() {
    let nodes = Nodes::start();
    nodes.0.hold_leader();
    let first = wait_master(&nodes, None);
    let follower = (first + 1) % 3;
    nodes.transfer(first);
    ask(&nodes.usual_port(0), "ACL SETUSER app on >secret +sentinel");
    let mut app = RespClient::to(&nodes.sentinel_port(follower));
    assert_eq!(say(&mut app, "AUTH app secret").text(), "+OK");
    assert!(say(&mut app, "SENTINEL CKQUORUM mymaster").text().starts_with("+OK"));
    let refusal = say(&mut app, "SENTINEL FAILOVER mymaster").text();
    assert!(refusal.starts_with("-NOPERM") && refusal.contains("transfer"), "{refusal}");

    // The master leads, so it hands over first.
    ask(&nodes.usual_port(0), "ACL SETUSER app +transfer");
    assert_eq!(say(&mut app, "SENTINEL FAILOVER mymaster").text(), "+OK");
    let second = wait_master(&nodes, Some(first));
    assert_eq!(nodes.0.wait_leader(), second);

    nodes.transfer(first);
    assert_eq!(wait_master(&nodes, None), second);
    assert_eq!(say(&mut app, "SENTINEL FAILOVER mymaster").text(), "+OK");
    assert_eq!(wait_master(&nodes, Some(second)), first);
    assert_eq!(nodes.0.wait_leader(), first);

    let id = plain(&ask(&nodes.sentinel_port(first), "SENTINEL MYID"));
    assert_eq!(record(&say(&mut app, "SENTINEL PRIMARY mymaster"))["runid"], id);
}

#[test]
fn a_single_node_has_no_successor() {
    let cluster = Cluster::one(&[]);
    let refusal = ask(&cluster.nodes[0].address, "SENTINEL FAILOVER mymaster").text();
    assert!(refusal.starts_with("-NOGOODSLAVE"), "{refusal}");
}

#[test]
fn a_master_without_a_leader_closes_its_connections_behind_their_replies() {
    let mut nodes = Nodes::start();
    let master = wait_master(&nodes, None);
    let address = nodes.usual_port(master);
    let mut reader = RespClient::to(&address);
    say(&mut reader, "READONLY");
    let mut writer = TcpStream::connect(&address).unwrap();
    writer.set_read_timeout(Some(PATIENCE)).unwrap();
    writer.write_all(b"*1\r\n$4\r\nPING\r\n").unwrap();
    writer.read_exact(&mut [0; 7]).unwrap();
    for other in [1, 2] {
        nodes.0.nodes[(master + other) % 3].kill9();
    }

    let mut received = Vec::new();
    eventually("the connection is closed", || {
        // This fails once the node has closed.
        writer.write_all(b"GET a\r\n").ok();
        let mut buffer = [0; 4096];
        let count = writer.read(&mut buffer).unwrap();
        received.extend(&buffer[..count]);
        if count == 0 { Ok(()) } else { Err(String::from_utf8_lossy(&received).into_owned()) }
    });
    let received = String::from_utf8(received).unwrap();
    assert!(
        received.matches("-CLUSTERDOWN").count() > 1 && received.ends_with("\r\n"),
        "{received}"
    );

    assert!(say(&mut reader, "SET a 1").text().starts_with("-CLUSTERDOWN"));
    assert!(say(&mut reader, "SENTINEL CKQUORUM mymaster").text().starts_with("-NOQUORUM 1"));
}

#[test]
fn mapped_ports_are_announced() {
    let mut nodes = Nodes::start();
    let flags = ["--advertise-cluster=:17001", "--advertise-sentinel=:36379"];
    nodes.0.nodes[2].flags.extend(flags.map(str::to_owned));
    nodes.0.nodes[2].restart();
    eventually("the other nodes list the mapped ports", || {
        let slots = ask(&nodes.cluster_port(0), "CLUSTER SLOTS").text();
        let sentinels = ask(&nodes.sentinel_port(0), "SENTINEL SENTINELS mymaster").text();
        let is_mapped = slots.contains(" :17001") && sentinels.contains("$port $36379");
        if is_mapped { Ok(()) } else { Err(format!("{slots} {sentinels}")) }
    });

    let other_host = ["--listen-cluster=:1", "--advertise-cluster=elsewhere:2"];
    assert!(run("cached", &other_host, 1).contains("the host of --advertise"));
}
