//! `--shard` is compared with the cluster that a node joins, or whose data it has.

use std::fs;

use super::{Shards, check};
use crate::disks::disasters::shell;
use crate::security::node_key::{PASSWORD, start, wait_voter};
use crate::support::processes::{Cluster, Node};
use crate::support::resp_client::RespClient;

/// Restarts a node with this name in `--shard`, or without that flag.
fn restart_as(node: &mut Node, name: Option<&str>) {
    node.flags.retain(|flag| !flag.starts_with("--shard"));
    node.flags.extend(name.map(|name| format!("--shard={name}")));
    if node.is_running() { node.restart() } else { node.start() }
}

#[test]
fn a_new_node_joins_only_the_shard_that_it_is_meant_for() {
    let mut shards = Shards::start(2, 1, &[]);
    for (shard, wrong, right) in [(0, Some("b"), Some("first")), (1, None, Some("b"))] {
        let number = shards.all.add();
        shards.all.nodes[number].join = vec![shards.address(shard).to_owned()];
        restart_as(&mut shards.all.nodes[number], wrong);
        shards.all.nodes[number].wait_log("correct --join or --shard");
        assert_eq!(shards.all.nodes[shard].user().status().unwrap().members.len(), 1);

        restart_as(&mut shards.all.nodes[number], right);
        wait_voter(&shards.all.nodes[number]);
    }

    // The node with `--shard first` serves like one without the flag.
    shards.all.wait_serving(2);
}

#[test]
fn with_a_password_a_new_node_asks_only_over_tls_and_otherwise_says_so_and_joins() {
    for has_tls in [true, false] {
        let mut cluster = Cluster::empty(&[]);
        cluster.add();
        cluster.add_joining();
        shell(&cluster, "cachecli cert node=${1%:*} --dir .", 0);
        for (flag, file) in [("cert", "node.crt"), ("key", "node.key"), ("ca", "ca.crt")] {
            let path = fs::canonicalize(cluster.dir.path().join(file)).unwrap();
            for node in cluster.nodes.iter_mut().filter(|_| has_tls) {
                node.flags.push(format!("--tls-{flag}={}", path.display()));
            }
        }

        cluster.nodes[1].flags.push("--shard=b".to_owned());
        for node in &mut cluster.nodes {
            start(node, PASSWORD);
        }
        if has_tls {
            cluster.nodes[1].wait_log("correct --join or --shard");
        } else {
            cluster.nodes[1].wait_log("joining without a check");
            cluster.nodes[1].wait_log("has accepted the request to join");
        }
    }
}

#[test]
fn a_member_with_a_wrong_name_votes_but_neither_serves_nor_counts_for_can_stop() {
    let mut cluster = Cluster::of(3, &[]);
    restart_as(&mut cluster.nodes[2], Some("b"));
    // Without keys, the cluster could still be meant as a further shard.
    cluster.nodes[2].wait_warning("this shard isn't added");
    shell(&cluster, "cachecli can-stop node3 --wait 60s", 0);
    assert!(shell(&cluster, "cachecli can-stop node2", 4).contains("node3: this shard isn't"));

    cluster.user().set_patiently("k", "v");
    cluster.nodes[2].wait_warning("remove the flag");
    let refusal = "GET k => -CLUSTERDOWN this node serves no keys because of --shard";
    check(&mut RespClient::to(&cluster.nodes[2].address), refusal);
    assert!(shell(&cluster, "cachecli can-stop node2", 4).contains("remove the flag"));

    cluster.nodes[1].kill9();
    cluster.nodes[0].user().set_patiently("k", "with the vote of node3");
}

#[test]
fn a_shard_that_is_not_added_yet_can_be_restarted_node_by_node() {
    let shards = Shards::start(2, 3, &[]);
    shards.all.nodes[3..].iter().for_each(|node| _ = node.wait_warning("isn't added"));
    shards.says("cachecli --addr $4 can-stop node5 --wait 60s", 0, "keeps working");
}

#[test]
fn a_member_of_a_sharded_cluster_with_another_name_only_warns() {
    let mut shards = Shards::start(2, 1, &[]);
    shards.add(1);
    for (shard, flag, name) in [(0, Some("b"), "first"), (1, None, "b")] {
        restart_as(&mut shards.all.nodes[shard], flag);
        shards.all.nodes[shard].wait_warning(&format!("start it with --shard {name}"));
        shards.all.wait_serving(shard);
    }
}
