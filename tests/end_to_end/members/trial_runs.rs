//! A node that has once run alone doesn't serve beside the cluster of the `--join` list that it gets later.

use std::fs;

use raftcache::request::warnings::Kind;

use crate::security::node_key::{PASSWORD, start, start_with_auth, wait_voter};
use crate::security::requirepass::{cli, wait_served, wait_warnings};
use crate::support::processes::{Cluster, Node};
use crate::support::resp_client::RespClient;

/// Adds a node that runs alone and without a password, and stops it again. Returns its number.
fn try_out(cluster: &mut Cluster, is_written: bool) -> usize {
    let number = cluster.add();
    let node = &mut cluster.nodes[number];
    node.start();
    cluster.wait_serving(number);

    let node = &mut cluster.nodes[number];
    if is_written {
        node.user().set("trial", "1").unwrap();
    }
    assert!(node.sigterm().success());
    number
}

fn take_lock(node: &Node) -> String {
    let mut client = RespClient::to(&node.address);
    client.ask(&["AUTH", PASSWORD]);
    client.ask(&["SET", "lock", &node.name, "NX"]).text()
}

#[test]
fn a_node_that_was_never_written_to_joins_although_it_has_stored_its_password() {
    let mut cluster = start_with_auth(1);
    assert_eq!(take_lock(&cluster.nodes[0]), "+OK");
    let tried = try_out(&mut cluster, false);
    start(&mut cluster.nodes[tried], PASSWORD);
    cluster.nodes[tried].wait_log("clients have to log in");

    cluster.nodes[tried].join = cluster.addresses();
    start(&mut cluster.nodes[tried], PASSWORD);
    cluster.nodes[tried].wait_log("starting over as a new node");
    wait_voter(&cluster.nodes[tried]);
    assert_eq!(cli(&cluster.nodes[tried], PASSWORD, &["get", "lock"], 0).trim(), "node1");
}

#[test]
fn a_written_node_refuses_keys_also_once_the_other_cluster_is_silent_until_its_advice_is_followed()
{
    let mut cluster = start_with_auth(1);
    assert_eq!(take_lock(&cluster.nodes[0]), "+OK");
    let tried = try_out(&mut cluster, true);
    cluster.nodes[tried].join = cluster.addresses();
    start(&mut cluster.nodes[tried], PASSWORD);

    let [real, tried] = &mut cluster.nodes[..] else { panic!() };
    let warning = wait_warnings(tried, PASSWORD, &[Kind::BlockedByOtherCluster]);
    assert!(warning.contains("keys is 1") && warning.contains(&real.address), "{warning}");
    real.kill9();
    assert!(take_lock(tried).starts_with("-CLUSTERDOWN"));

    real.start();
    assert!(tried.sigterm().success());
    fs::rename(&tried.data_dir, tried.data_dir.with_extension("aside")).unwrap();
    tried.start();
    wait_served(tried, PASSWORD);
    assert_eq!(cli(tried, PASSWORD, &["get", "lock"], 0).trim(), "node1");
}

#[test]
fn a_cluster_that_does_not_prove_the_password_stops_no_node() {
    let mut cluster = Cluster::one(&[]);
    let tried = try_out(&mut cluster, true);
    cluster.nodes[tried].join = cluster.addresses();
    start(&mut cluster.nodes[tried], PASSWORD);
    wait_served(&cluster.nodes[tried], PASSWORD);
}
