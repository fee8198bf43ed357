//! A node sets its data aside only when the cluster can spare it, and only once for each request.

use std::fs;

use crate::support::processes::{Cluster, Node, contents, eventually};

const SMALL: [&str; 2] = ["--segment-bytes", "1mb"];

/// Three nodes with one key, of which each has stored the addresses of the others.
fn three() -> Cluster {
    let cluster = Cluster::of(3, &SMALL);
    cluster.user().set("k", "v").unwrap();
    wait_for_addresses(&cluster);
    cluster
}

fn wait_for_addresses(cluster: &Cluster) {
    for node in &cluster.nodes {
        eventually("the addresses are stored", || {
            let keys =
                raftcache::server::disk::key_file::KeyFile::load(&node.data_dir).unwrap().unwrap();
            (keys.addresses.len() + 1 == cluster.nodes.len())
                .then_some(())
                .ok_or(format!("{keys:?}"))
        });
    }
}

fn assert_has_key(cluster: &Cluster) {
    for number in 0..3 {
        cluster.wait_serving(number);
        assert_eq!(cluster.nodes[number].user().get("k").unwrap().unwrap(), "v");
    }
}

#[test]
fn a_flag_that_is_left_in_all_service_files_survives_power_cuts() {
    let mut cluster = three();
    let addresses = cluster.addresses();
    cluster.nodes.iter_mut().for_each(Node::kill9);
    for node in &mut cluster.nodes {
        node.join.clone_from(&addresses);
        node.flags.push("--rebuild".to_owned());
    }
    cluster.nodes[0].start();
    cluster.nodes[0].wait_log("keeping the data until a leader agrees");
    cluster.nodes[1].start();
    // The two have a leader only because they take part with what they have.
    cluster.wait_serving(0);
    assert!(cluster.nodes.iter().all(|node| node.count_set_aside() == 0));
    cluster.nodes[2].start();
    (0..3).for_each(|number| cluster.wait_rebuilt(number, 0));

    cluster.nodes.iter_mut().for_each(Node::kill9);
    cluster.nodes.iter_mut().for_each(Node::start);
    assert_has_key(&cluster);
    for node in &cluster.nodes {
        assert!(node.log().contains("--rebuild is ignored") && node.count_set_aside() == 1);
    }
    // After a start without the flag, it works again.
    cluster.nodes[1].flags.pop();
    cluster.nodes[1].restart();
    cluster.wait_serving(1);
    cluster.nodes[1].kill9();
    cluster.rebuild(1);
    assert_has_key(&cluster);
}

#[test]
fn a_damaged_node_repairs_itself_once_all_other_voters_are_there() {
    let mut cluster = three();
    cluster.nodes[..2].iter_mut().for_each(Node::kill9);
    // The first node has no `--join`, so with an empty directory it would bootstrap a cluster.
    let node = &mut cluster.nodes[0];
    fs::remove_file(node.data_dir.join("journal-0000000000000001")).unwrap();
    let damaged = contents(&node.data_dir);
    node.start();
    assert_eq!(node.wait_for_end().code(), Some(1));
    assert!(node.log().contains("can't repair itself") && contents(&node.data_dir) == damaged);

    cluster.nodes[1].start();
    cluster.wait_serving(1);
    cluster.nodes[0].start();
    cluster.wait_rebuilt(0, 0);
    assert_has_key(&cluster);

    // A kill just after the files were moved leaves only the old data and the marker file.
    let node = &mut cluster.nodes[0];
    node.kill9();
    for (path, _) in contents(&node.data_dir) {
        if path.parent() == Some(&node.data_dir) && !path.ends_with("rebuilt") {
            fs::remove_file(path).unwrap();
        }
    }
    node.start();
    assert_has_key(&cluster);
}

/// Under the default name, it would take the place of the first node.
#[test]
fn a_rebuilt_node_keeps_a_name_that_only_its_directory_knew() {
    let mut cluster = three();
    let first = cluster.nodes[0].address.clone();
    let node = &mut cluster.nodes[1];
    node.kill9();
    // This leaves out `--id`.
    node.name.clone_from(&node.address);
    node.join = vec![first];
    node.flags.push("--rebuild".to_owned());
    node.start();
    cluster.wait_rebuilt(1, 0);
    assert_eq!(cluster.nodes[1].user().status().unwrap().name, "node2");

    // The marker file must not keep the flag from working if the node can't start.
    let node = &mut cluster.nodes[1];
    node.kill9();
    fs::remove_file(node.data_dir.join("identity")).unwrap();
    node.start();
    cluster.wait_rebuilt(1, 1);
    assert_eq!(cluster.nodes[1].user().status().unwrap().name, "node2");
    assert_has_key(&cluster);
}

#[test]
fn a_member_that_has_lost_its_disk_cannot_agree_for_the_old_cluster() {
    let mut cluster = three();
    cluster.nodes.iter_mut().for_each(Node::kill9);
    // The first node has no `--join`, so it bootstraps an empty cluster.
    fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    cluster.nodes[0].user().set("other", "v").unwrap();
    for node in &mut cluster.nodes[1..] {
        node.flags.push("--rebuild".to_owned());
        node.start();
        node.wait_log("has another one now");
    }
    cluster.wait_serving(1);
    assert_eq!(cluster.nodes[1].user().get("k").unwrap().unwrap(), "v");
    assert!(cluster.nodes.iter().all(|node| node.count_set_aside() == 0));
}

#[test]
fn a_rebuilt_node_returns_to_its_cluster_and_not_to_a_member_that_has_lost_its_disk() {
    let mut cluster = Cluster::of(5, &SMALL);
    cluster.user().set("k", "v").unwrap();
    wait_for_addresses(&cluster);
    cluster.nodes[..2].iter_mut().for_each(Node::kill9);
    fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    // With a write of its own, the first node stays although the others expect it.
    cluster.nodes[2..].iter().for_each(Node::pause);
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    cluster.nodes[0].user().set("other", "v").unwrap();
    cluster.nodes[2..].iter().for_each(Node::resume);
    cluster.nodes[1].flags.push("--rebuild".to_owned());
    cluster.nodes[1].start();
    cluster.wait_rebuilt(1, 0);
    assert_eq!(cluster.nodes[1].user().get("k").unwrap().unwrap(), "v");
}

#[test]
fn a_node_that_cannot_start_keeps_its_data_until_a_leader_agrees() {
    let mut cluster = Cluster::of(2, &SMALL);
    cluster.nodes.iter_mut().for_each(Node::kill9);
    let node = &mut cluster.nodes[1];
    fs::remove_file(node.data_dir.join("journal-0000000000000001")).unwrap();
    node.flags.push("--rebuild".to_owned());
    node.start();
    node.wait_log("keeping the data until a leader agrees");
    assert_eq!(node.count_set_aside(), 0);
}

#[test]
fn a_node_that_keeps_two_old_copies_does_not_repair_itself() {
    let mut cluster = three();
    let node = &mut cluster.nodes[2];
    node.kill9();
    fs::remove_file(node.data_dir.join("journal-0000000000000001")).unwrap();
    for old in ["old-1", "old-2"] {
        fs::create_dir(node.data_dir.join(old)).unwrap();
    }
    node.start();
    assert_eq!(node.wait_for_end().code(), Some(1));
    assert!(node.log().contains("it keeps the data of earlier repairs"));
}

#[test]
fn a_damaged_single_node_waits_for_no_repair() {
    let mut cluster = Cluster::one(&SMALL);
    let node = &mut cluster.nodes[0];
    node.kill9();
    fs::remove_file(node.data_dir.join("journal-0000000000000001")).unwrap();
    node.start();
    assert_eq!(node.wait_for_end().code(), Some(1));
    assert!(node.log().contains("it knows no other member"));
    assert!(node.log().contains("run `cached restore` with a backup"));
}

/// Both machines have the same name and the same address, so only their identities differ.
#[test]
fn a_replaced_machine_does_not_repair_itself_into_the_place_of_its_successor() {
    let mut cluster = three();
    let node = &mut cluster.nodes[2];
    node.kill9();
    let old_dir = node.data_dir.clone();
    node.data_dir.set_extension("new");
    node.flags.push("--rebuild".to_owned());
    node.start();
    node.flags.pop();
    wait_until_replaced(node);
    node.kill9();

    node.data_dir = old_dir;
    fs::remove_file(node.data_dir.join("identity-2")).unwrap();
    node.start();
    assert_eq!(node.wait_for_end().code(), Some(1));
    assert!(node.log().contains("is another node") && node.count_set_aside() == 0);
}

/// Waits until a node is a voter, and one of three members.
fn wait_until_replaced(node: &Node) {
    eventually("the replacement", || {
        let status = node.user().status().map_err(|error| error.to_string())?;
        let votes = status.members.iter().any(|it| it.node == status.node && it.voter);
        if votes && status.members.len() == 3 { Ok(()) } else { Err(format!("{status:?}")) }
    });
}

#[test]
fn a_node_without_an_id_returns_to_its_place_by_the_advice_in_its_log() {
    let mut cluster = three();
    let list = cluster.addresses();
    let node = &mut cluster.nodes[2];
    node.kill9();
    fs::remove_dir_all(&node.data_dir).unwrap();
    // This leaves out `--id`.
    (node.name, node.join) = (node.address.clone(), list);
    node.start();
    node.wait_log("as after the loss of a disk");
    node.wait_log("to do that at once, start this node with --rebuild");
    assert!(["--id", "--join", "start it again"].iter().all(|it| !node.log().contains(it)));
    node.flags.push("--rebuild".to_owned());
    node.restart();
    wait_until_replaced(node);
    // The node has dialled the member that it replaces, and has reached itself.
    assert!(!node.log().contains("a copy of this node's data directory"), "{}", node.log());
    assert_has_key(&cluster);
}
