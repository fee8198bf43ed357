//! Clusters with full disks.

use std::thread;

use raftcache::client::Error;
use raftcache::request::ErrorKind;

use super::clients::{Clients, PATIENT, seed};
use super::partitions::{finish_and_check, term, wait_successor};
use crate::support::processes::churn::{Data, noise};
use crate::support::processes::disk::is_permitted;
use crate::support::processes::{Cluster, Node, eventually};

/// The size of a disk. It is enough for everything that a test writes, so the disk is full only
/// when the test fills it.
const DISK: &str = "128m";

/// The segments are so small that a node soon notices that its disk is full. But they are large
/// enough for the entries that arrive until the leader knows it. Otherwise no new leader could
/// write its first entry. No snapshot is taken, because it could free space.
const SMALL: [&str; 4] = ["--segment-bytes", "2000000", "--snapshot-log-bytes", "1gb"];

/// More than a segment, so that a node can't free itself with a snapshot in the space of its next one.
const BALLAST: Data = Data { name: "ballast", keys: 60, value_bytes: 50_000 };

fn on_disks() -> Cluster {
    let cluster = Cluster::on_disks(&[Some(DISK); 3], &[&PATIENT[..], &SMALL].concat());
    BALLAST.write(&mut cluster.user(), 1);
    cluster.wait_caught_up();
    cluster
}

/// Waits until a write succeeds.
fn wait_written(cluster: &Cluster) {
    let mut user = cluster.user();
    eventually("a write succeeds", || {
        user.set("another", "value").map_err(|error| error.to_string())
    });
}

/// Waits until every running node refuses writes because of full disks, and checks that all of them
/// still serve reads.
fn wait_only_read(cluster: &Cluster, clients: &Clients) {
    let running = || cluster.nodes.iter().enumerate().filter(|(_, node)| node.is_running());
    for (_, node) in running() {
        let mut user = node.user();
        eventually(&format!("{} refuses a write", node.name), || {
            match user.set("another", "value") {
                Err(Error::Refused(ErrorKind::DiskFull, _)) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
    running().for_each(|(number, _)| clients.wait_at(number, 50));
}

/// The disk of the leader is filled, two times. The second time, the node is restarted as well.
/// When it has space again, it is needed for a majority, because another node is killed.
#[test]
fn a_leader_with_a_full_disk_is_replaced() {
    if !is_permitted() {
        return;
    }
    let mut cluster = on_disks();
    let clients = Clients::start(&cluster, seed());
    for is_killed in [false, true] {
        let full = cluster.wait_leader();
        clients.wait_at(full, 50);
        let before = term(&cluster.nodes[full]);
        // A node that sees its disk fill takes a snapshot in time, and so doesn't become full.
        cluster.nodes.iter().for_each(Node::pause);
        cluster.nodes[full].disk().fill();
        cluster.nodes.iter().for_each(Node::resume);
        let successor = wait_successor(&cluster, full, before);
        if is_killed {
            cluster.nodes[full].restart();
        }
        clients.wait_at(full, 100);
        wait_written(&cluster);
        cluster.nodes[full].disk().make_room();
        cluster.wait_caught_up();
        let third = 3 - full - successor;
        cluster.nodes[third].kill9();
        wait_written(&cluster);
        cluster.nodes[third].start();
        clients.wait_at(third, 50);
    }
    finish_and_check(&cluster, clients);
}

/// The disks of both followers are full, and then those of the leader and a follower. All nodes are
/// killed, and the two with full disks start first. All acknowledged writes are on their disks.
#[test]
fn a_majority_with_full_disks_still_serves_reads() {
    if !is_permitted() {
        return;
    }
    let mut cluster = on_disks();
    let clients = Clients::start(&cluster, seed());
    for distance in [0, 1] {
        let with_room = (cluster.wait_leader() + distance) % 3;
        let full = [(with_room + 1) % 3, (with_room + 2) % 3];
        clients.wait_anywhere(50);
        // Both disks fill at one moment. Otherwise the clients could write so much in between that the
        // first node needs a snapshot, for which it has no room.
        cluster.nodes.iter().for_each(Node::pause);
        full.iter().for_each(|&node| cluster.nodes[node].disk().fill());
        cluster.nodes.iter().for_each(Node::resume);
        wait_only_read(&cluster, &clients);
        cluster.nodes.iter_mut().for_each(|node| node.kill9());
        full.iter().for_each(|&node| cluster.nodes[node].start());
        wait_only_read(&cluster, &clients);
        cluster.nodes[with_room].start();
        wait_only_read(&cluster, &clients);
        full.iter().for_each(|&node| cluster.nodes[node].disk().make_room());
        wait_written(&cluster);
    }
    finish_and_check(&cluster, clients);
}

/// Writes values of this size until one isn't acknowledged. Returns the keys of the others.
fn write_until_refused(node: &Node, writer: usize, bytes: usize) -> Vec<String> {
    let mut user = node.user();
    let key = |number: u64| format!("{writer}-{number}");
    // A node would free itself with small snapshots of values that can be compressed.
    let value = |number: u64| noise(bytes, number * 100 + writer as u64);
    (0..).take_while(|&number| user.set(&key(number), value(number)).is_ok()).map(key).collect()
}

/// Far more is in flight than a segment holds when the disks turn out to be full. Those writes used
/// to take the space for votes, so that no leader could be elected again.
#[test]
fn three_disks_that_fill_together_under_load_serve_reads_after_each_election() {
    if !is_permitted() {
        return;
    }
    let flags = [&PATIENT[..], &["--segment-bytes", "512kb"]].concat();
    let mut cluster = Cluster::on_disks(&[Some("8m"); 3], &flags);
    cluster.user().set("before", "value").expect("the disks have room");
    cluster.nodes.iter().for_each(|node| node.disk().fill());
    let mut acknowledged = vec!["before".to_owned()];
    thread::scope(|scope| {
        let nodes = &cluster.nodes;
        let write = |writer: usize| {
            scope.spawn(move || write_until_refused(&nodes[writer % 3], writer, 1500 * writer))
        };
        let writers: Vec<_> = (1..=30).map(write).collect();
        acknowledged.extend(writers.into_iter().flat_map(|it| it.join().expect("no panic")));
    });
    for _ in 0..3 {
        cluster.nodes.iter_mut().for_each(Node::kill9);
        cluster.nodes.iter_mut().for_each(Node::start);
        for (number, node) in cluster.nodes.iter().enumerate() {
            cluster.wait_serving(number);
            let mut user = node.user();
            for key in &acknowledged {
                let value = eventually("a read", || user.get(key).map_err(|it| it.to_string()));
                assert!(value.is_some(), "{} has lost {key}", node.name);
            }
        }
    }
    cluster.nodes.iter().for_each(|node| node.disk().make_room());
    wait_written(&cluster);
    cluster.wait_caught_up();
    cluster.assert_equal_state_hashes();
}
