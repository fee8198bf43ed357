//! A member is rolled back to an old copy of its data directory, or a copy is started beside it.

use std::fs;
use std::path::{Path, PathBuf};

use raftcache::server::disk::acknowledged_file;

use super::disasters::shell;
use crate::support::processes::{Cluster, Node, contents, eventually};

const SMALL: [&str; 2] = ["--segment-bytes", "1mb"];

/// Copies the directory of a running node as a snapshot of its volume would: at one moment.
fn copy_of(node: &Node) -> Vec<(PathBuf, Vec<u8>)> {
    node.pause();
    let files = contents(&node.data_dir);
    node.resume();
    files
}

fn unpack(files: &[(PathBuf, Vec<u8>)], dir: &Path) {
    fs::remove_dir_all(dir).ok();
    fs::create_dir(dir).unwrap();
    for (path, bytes) in files {
        fs::write(dir.join(path.file_name().unwrap()), bytes).unwrap();
    }
}

/// Writes, and waits until each node has stored that all members have acknowledged the write.
fn write_for_all(cluster: &Cluster, value: &'static str) {
    let index = cluster.user().set_at_index("k", value);
    for node in cluster.nodes.iter().filter(|node| node.is_running()).take(3) {
        eventually("the acknowledged indexes are on the disk", || {
            let known = acknowledged_file::load(&node.data_dir).1.acknowledged;
            let count = known.values().filter(|it| it.entry.index.0 >= index).count();
            if count == 3 { Ok(()) } else { Err(format!("{known:?}")) }
        });
    }
}

/// Adds a machine with the name and a copy of the directory of a member.
fn add_clone(cluster: &mut Cluster, original: usize) -> usize {
    let (copy, clone) = (copy_of(&cluster.nodes[original]), cluster.add_joining());
    cluster.nodes[clone].name = cluster.nodes[original].name.clone();
    unpack(&copy, &cluster.nodes[clone].data_dir);
    clone
}

#[test]
fn a_node_that_is_rolled_back_does_not_count_until_it_is_rebuilt() {
    let mut cluster = Cluster::of(3, &SMALL);
    write_for_all(&cluster, "old");
    let copy = copy_of(&cluster.nodes[2]);
    write_for_all(&cluster, "new");
    // No process is left that has seen the acknowledgement.
    cluster.nodes.iter_mut().for_each(Node::kill9);
    unpack(&copy, &cluster.nodes[2].data_dir);
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    cluster.nodes[2].wait_warning("not serving: this node's disk has lost entries");
    assert_eq!(cluster.nodes[1].wait_warning("node3 doesn't count").leader, None);
    // The node has recorded the loss, so it needs no other node to know it again.
    assert!(cluster.nodes[1..].iter_mut().all(|node| node.sigterm().success()));
    cluster.nodes[2].start();
    cluster.nodes[2].wait_warning("restart the node with --rebuild");
    cluster.nodes[2].kill9();
    // A copy from the time after an earlier rebuild has this mark.
    fs::write(cluster.nodes[2].data_dir.join("rebuilt"), "node3").unwrap();
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    cluster.rebuild(2);
    cluster.wait_serving(2);
    assert_eq!(cluster.nodes[2].user().get("k").unwrap().unwrap(), "new");
}

#[test]
fn two_nodes_that_are_rolled_back_name_the_recovery() {
    let mut cluster = Cluster::of(3, &SMALL);
    let copies = [1, 2].map(|number| copy_of(&cluster.nodes[number]));
    write_for_all(&cluster, "new");
    for (node, copy) in cluster.nodes[1..].iter_mut().zip(copies) {
        node.kill9();
        unpack(&copy, &node.data_dir);
        node.start();
    }
    for node in &cluster.nodes {
        node.wait_warning("`cached recover`");
        node.wait_log("`cached recover` on node1");
    }
    cluster.nodes[1].wait_warning("if they have none, keep its data");
    cluster.nodes.iter_mut().for_each(|node| _ = node.sigterm());
    let recover = "cached recover --unsafe-new-cluster --data-dir node2";
    let refusal = shell(&cluster, recover, 1);
    assert!(refusal.contains("old copy") && refusal.contains("recover \"node1\""), "{refusal}");
    assert!(shell(&cluster, &format!("{recover} --data-dir node1"), 0).starts_with("node1"));
    shell(&cluster, &format!("{recover} --force"), 0);
}

#[test]
fn a_clone_is_refused_while_its_original_answers_and_never_counts() {
    let mut cluster = Cluster::of(3, &SMALL);
    let original = (cluster.wait_leader() + 1) % 3;
    let clone = add_clone(&mut cluster, original);
    write_for_all(&cluster, "new");
    let stored = acknowledged_file::load(&cluster.nodes[clone].data_dir);
    cluster.nodes[clone].start();
    let refused = cluster.nodes[clone].wait_warning("another one with the same identity runs");
    // It also asks the members to use its address.
    cluster.nodes[clone].wait_log("another process with that identity is already admitted");
    write_for_all(&cluster, "newer");
    assert_eq!(cluster.nodes[clone].user().status().unwrap().last, refused.last);
    assert_eq!(acknowledged_file::load(&cluster.nodes[clone].data_dir), stored);
    let members = cluster.nodes[original].user().status().unwrap().members;
    assert!(members.iter().all(|member| member.client_address != cluster.nodes[clone].address));

    // The clone replaces the original while that doesn't answer. The original then gets its place
    // back, because the clone's disk is stale.
    cluster.nodes[original].pause();
    cluster.nodes[clone].wait_warning("this node's disk has lost entries");
    cluster.nodes[original].resume();
    write_for_all(&cluster, "newest");
}

#[test]
fn a_clone_of_the_leader_is_refused_too() {
    let mut cluster = Cluster::of(3, &SMALL);
    let leader = cluster.wait_leader();
    let clone = add_clone(&mut cluster, leader);
    cluster.nodes[clone].start();
    cluster.nodes[clone].wait_warning("another one with the same identity runs");
    cluster.nodes[clone].wait_log("another process with that identity is already admitted");
    // A rebuild would remove the member, and so stop the original.
    cluster.nodes[clone].flags.push("--rebuild".to_owned());
    cluster.nodes[clone].restart();
    cluster.nodes[clone].wait_log("stop that one first");
    write_for_all(&cluster, "new");
}

#[test]
fn all_nodes_vote_after_each_of_twenty_power_cuts() {
    let mut cluster = Cluster::of(3, &SMALL);
    for round in 0..20 {
        let value = round.to_string();
        cluster.user().set("k", value.clone()).unwrap();
        cluster.nodes.iter_mut().for_each(Node::kill9);
        // The first two elect a leader only if both vote, and each node has its turn to be late.
        let late = round % 3;
        (0..3).filter(|&number| number != late).for_each(|number| cluster.nodes[number].start());
        if round >= 17 {
            cluster.wait_leader();
        }
        cluster.nodes[late].start();
        for number in 0..3 {
            cluster.wait_serving(number);
            assert_eq!(cluster.nodes[number].user().get("k").unwrap().unwrap(), value);
        }
    }
}
