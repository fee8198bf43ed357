//! The life of a read replica, as an operator sees it.

use std::fs;

use crate::disks::disasters::shell;
use crate::support::processes::{Cluster, Node, cached, disk, eventually};
use crate::support::resp_client::RespClient;

const SMALL: [&str; 2] = ["--segment-bytes", "1mb"];
const FLAG: &str = "--read-replica";

/// Starts nodes that all have one list, of which the last is a read replica.
fn with_one_list(count: usize) -> Cluster {
    let mut cluster = Cluster::empty(&SMALL);
    (0..count).for_each(|_| _ = cluster.add());
    cluster.nodes[count - 1].flags.push(FLAG.to_owned());
    let list = cluster.addresses();
    for node in cluster.nodes.iter_mut().rev() {
        node.join.clone_from(&list);
        node.start();
    }
    wait_ready(&cluster.nodes[count - 1]);
    cluster
}

/// Waits until a node has its role, and has caught up.
fn wait_ready(node: &Node) {
    eventually("the node answers", || node.user().status().map_err(|error| error.to_string()));
    eventually("the node is ready", || {
        let mut client = RespClient::to(&node.address);
        let reply = client.ask(&["PING"]).text();
        if reply == "+PONG" { Ok(()) } else { Err(reply) }
    });
}

/// Waits until `cachecli members` shows these roles, in the order of the names.
fn wait_roles(cluster: &Cluster, expected: &str) {
    eventually("the members have their roles", || {
        let rows = shell(cluster, "cachecli --output raw members || true", 0);
        let roles = rows.lines().filter_map(|row| row.split_whitespace().nth(3));
        let roles = Vec::from_iter(roles).join(" ");
        if roles == expected { Ok(()) } else { Err(rows) }
    });
}

/// Restarts a node with `--rebuild`, and waits until a new identity serves in its place.
fn rebuild(node: &mut Node) {
    let old = node.user().status().unwrap().node;
    node.flags.push("--rebuild".to_owned());
    node.restart();
    node.flags.pop();
    eventually("the node has joined anew", || {
        let status = node.user().status().map_err(|error| error.to_string())?;
        let has_joined = status.node != old && status.leader.is_some();
        if has_joined { Ok(()) } else { Err(format!("{status:?}")) }
    });
    wait_ready(node);
}

#[test]
fn it_joins_by_the_common_list_is_shown_by_the_tools_and_is_promoted() {
    let mut cluster = with_one_list(4);
    wait_roles(&cluster, "voter voter voter replica");
    cluster.nodes[3].user().set("k", "v").unwrap();
    let status = shell(&cluster, "cachecli --output json status", 0);
    assert_eq!(status.replace(' ', "").matches("\"read_replica\":true").count(), 1, "{status}");
    assert!(shell(&cluster, "cachecli --output raw status", 0).contains("replica"));
    let get = |path| {
        let request = format!("printf 'GET {path} HTTP/1.0\\r\\n\\r\\n' >&3");
        shell(&cluster, &format!("exec 3<>/dev/tcp/${{4/:/\\/}}; {request}; cat <&3"), 0)
    };
    assert!(get("/metrics").contains("\nraftcache_read_replicas 1\n"));
    assert!(get("/status").replace(' ', "").contains("\"read_replica\":true"));

    // It doesn't make up for a voter, and no voter has to make up for it.
    cluster.nodes[2].kill9();
    cluster.wait_serving(0);
    shell(&cluster, "cachecli can-stop node2", 4);
    shell(&cluster, "cachecli can-stop --wait 30s node4", 0);
    cluster.nodes[2].start();
    wait_ready(&cluster.nodes[2]);

    assert!(shell(&cluster, "cachecli promote node4", 0).contains("node4 is a voter"));
    wait_roles(&cluster, "voter voter voter voter");
    cluster.nodes[3].wait_warning("remove the flag");
    // The leader removes a running member before its rebuild. It has to come back as a voter.
    rebuild(&mut cluster.nodes[3]);
    wait_roles(&cluster, "voter voter voter voter");
}

#[test]
fn a_rebuild_and_a_repair_keep_the_role_without_the_flag() {
    let mut cluster = with_one_list(3);
    cluster.user().set("k", "v").unwrap();
    cluster.nodes[2].flags.pop();
    rebuild(&mut cluster.nodes[2]);
    wait_roles(&cluster, "voter voter replica");

    let node = &mut cluster.nodes[2];
    node.restart();
    node.wait_log("add the flag");
    node.kill9();
    fs::remove_file(node.data_dir.join("journal-0000000000000001")).unwrap();
    node.start();
    node.wait_log("repairing this node");
    let log = node.log();
    let announcement = log.lines().find(|line| line.contains("repairing this node")).unwrap();
    assert!(!announcement.contains("--rebuild"), "a repair needs no rebuild: {announcement}");
    wait_ready(node);
    wait_roles(&cluster, "voter voter replica");
    assert_eq!(cluster.nodes[2].user().get("k").unwrap().unwrap(), "v");
}

/// Each start reads the newest snapshot file, so one that is too large could exhaust the memory.
#[test]
fn a_small_one_keeps_no_large_snapshot_and_serves_again_after_the_data_has_shrunk() {
    let mut cluster = with_one_list(3);
    if !disk::is_permitted() {
        return;
    }
    let mut user = cluster.user();
    let replica = &mut cluster.nodes[2];
    replica.kill9();
    let mut set_all = |value: &str| {
        (0..60).for_each(|number| _ = user.set(&format!("k{number}"), value.to_owned()).unwrap());
    };
    set_all(&"x".repeat(100_000));
    replica.show_memory(4 << 20);
    replica.start();
    replica.wait_warning("this read replica is too small");
    set_all(&"y".repeat(100_000));
    replica.restart();
    // The node reports the size of the snapshot that it has requested.
    replica.wait_warning("the data set has reached 6");
    let names = fs::read_dir(&replica.data_dir).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().starts_with("snapshot-")).count(), 0);

    set_all("small");
    replica.restart();
    wait_ready(replica);
    assert_eq!(replica.user().get("k59").unwrap().unwrap(), "small");
}

#[test]
fn it_needs_join() {
    let alone = cached().arg(FLAG).output().unwrap();
    assert!(!alone.status.success());
    assert!(String::from_utf8_lossy(&alone.stderr).contains("--read-replica also needs --join"));
}

#[test]
fn after_the_loss_of_all_voters_it_is_recovered_as_the_first_voter() {
    let mut cluster = with_one_list(2);
    cluster.user().set("k", "v").unwrap();
    // After this, no node has anything left to append or to store.
    shell(&cluster, "cachecli can-stop --wait 30s node2", 0);
    cluster.nodes[0].sigterm();
    eventually("the replica has stored its log", || {
        let status = cluster.nodes[1].user().status().map_err(|error| error.to_string())?;
        if status.durable == status.last { Ok(()) } else { Err(format!("{status:?}")) }
    });
    cluster.nodes[1].sigterm();
    let recover = "cached recover --unsafe-new-cluster --data-dir node2";
    let of_both = shell(&cluster, &format!("{recover} --data-dir node1"), 0);
    assert!(of_both.contains("of \"node1\"") && !of_both.contains("may be missing"), "{of_both}");

    fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    assert!(shell(&cluster, recover, 0).contains("acknowledged writes may be missing"));
    cluster.nodes.iter_mut().for_each(Node::start);
    wait_ready(&cluster.nodes[0]);
    wait_roles(&cluster, "voter voter");
    assert_eq!(cluster.nodes[0].user().get("k").unwrap().unwrap(), "v");
}

#[test]
fn a_recovered_one_calls_the_voters_whose_list_does_not_name_it() {
    let mut cluster = with_one_list(3);
    cluster.user().set("lock", "first").unwrap();
    cluster.wait_caught_up();
    cluster.nodes[2].sigterm();
    cluster.nodes[0].user().set_patiently("later", "1");
    let everyone = cluster.addresses();
    for node in &mut cluster.nodes {
        node.join = everyone[..2].to_vec();
    }
    cluster.nodes[..2].iter_mut().for_each(Node::kill9);

    // A voter was recovered too, with other data. Both wait, although only one lists the other.
    for name in ["node1", "node3"] {
        shell(&cluster, &format!("cached recover --unsafe-new-cluster --data-dir {name}"), 0);
    }
    cluster.nodes[0].start();
    cluster.nodes[2].start();
    cluster.nodes[0].wait_warning("the restored node \"node3\"");
    cluster.nodes[2].wait_warning("has restored different data");
    cluster.nodes[0].kill9();
    wait_ready(&cluster.nodes[2]);

    for node in &mut cluster.nodes[..2] {
        fs::remove_dir_all(&node.data_dir).unwrap();
        node.start();
    }
    assert_eq!(cluster.nodes[0].wait_warning("the member \"node3\"").cluster, 0);

    for node in &mut cluster.nodes[..2] {
        node.join.clone_from(&everyone);
        node.restart();
    }
    wait_roles(&cluster, "voter voter voter");
    assert_eq!(cluster.nodes[0].user().get("lock").unwrap().unwrap(), "first");
}
