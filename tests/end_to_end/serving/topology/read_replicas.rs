//! Clients find a read replica where Redis lists replicas, and it says that it is one.

use super::*;
use crate::shards::{Shards, cluster_address};

/// Adds a read replica with a cluster port to the nodes at `voters`, and returns its number.
fn add_read_replica(cluster: &mut Cluster, voters: Vec<String>, flags: &[&str]) -> usize {
    let number = cluster.add();
    let node = &mut cluster.nodes[number];
    node.join = voters;
    node.flags
        .extend(["--read-replica".into(), format!("--listen-cluster={}", cluster_address(node))]);
    node.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
    node.start();
    cluster.wait_serving(number);
    number
}

/// Waits until a sentinel lists one replica, with these flags, and returns its record.
fn wait_listed(sentinel: &str, flags: &str) -> Record {
    eventually("the replica is listed", || {
        match &records(&ask(sentinel, "SENTINEL REPLICAS mymaster"))[..] {
            [only] if only["flags"] == flags => Ok(only.clone()),
            other => Err(format!("{other:?}")),
        }
    })
}

#[test]
fn sentinels_list_it_below_their_master_and_never_name_it() {
    let mut nodes = Nodes::start();
    let voters = nodes.0.addresses();
    let replica = add_read_replica(&mut nodes.0, voters, &[]);
    let address = nodes.usual_port(replica);
    for sentinel in [nodes.usual_port(1), nodes.sentinel_port(2), address.clone()] {
        let listed = wait_listed(&sentinel, "slave");
        let master = record(&ask(&sentinel, "SENTINEL MASTER mymaster"));
        let its_master = format!("{}:{}", listed["master-host"], listed["master-port"]);
        assert_eq!((address_in(&listed), its_master), (address.clone(), address_in(&master)));
        assert_eq!((&master["num-slaves"][..], &master["quorum"][..]), ("1", "2"));
        assert_eq!(listed["master-link-status"], "ok");
    }

    // Predis reads the status of the link by its position.
    let replicas = ask(&address, "SENTINEL REPLICAS mymaster");
    assert_eq!(plain(&elements(&elements(&replicas)[0])[30]), "master-link-status");

    let mut client = RespClient::to(&address);
    let master = record(&say(&mut client, "SENTINEL MASTER mymaster"));
    let told = say(&mut client, "ROLE");
    assert_eq!(role(&mut client), "slave");
    assert_eq!(address_at_start(&elements(&told)[1..]), Some(address_in(&master)));
    let replication = info(&mut client, "replication");
    assert_eq!((&replication["role"][..], &replication["master_port"]), ("slave", &master["port"]));
    assert_eq!(record(&say(&mut client, "HELLO 2"))["role"], "replica");
    assert_eq!(say(&mut client, "SET k v").text(), "+OK");

    nodes.0.nodes[replica].kill9();
    wait_listed(&nodes.usual_port(1), "s_down,slave");
}

#[test]
fn every_shard_lists_it_as_a_replica_of_its_own_and_none_routes_through_it() {
    let mut shards = Shards::start(2, 1, &[]);
    shards.add(1);
    let voters = vec![shards.address(1).to_owned()];
    let replica = add_read_replica(&mut shards.all, voters, &["--shard=b"]);
    let ports = Vec::from_iter(shards.all.nodes.iter().map(cluster_address));
    for port in &ports {
        let mut client = RespClient::to(port);
        eventually("the replica follows its master", || {
            let listed = cluster_slots(&mut client);
            if listed.windows(2).any(|it| it == &ports[1..]) {
                Ok(())
            } else {
                Err(listed.join(" "))
            }
        });
    }
    // It serves the keys of all shards at its usual port.
    let mut client = RespClient::to(&shards.all.nodes[replica].address);
    for key in ["a", "b", "c", "d"] {
        assert_eq!(say(&mut client, &format!("SET {key} v")).text(), "+OK");
    }
    let map = ask(shards.address(0), "SHARDS MAP").text();
    let is_in_map = |node: usize| map.contains(&shards.all.nodes[node].peer_address);
    assert!(is_in_map(1) && !is_in_map(replica), "{map}");

    shards.all.nodes[replica].pause();
    for port in &ports[..2] {
        eventually("a replica that doesn't answer is left out", || {
            let listed = cluster_slots(&mut RespClient::to(port));
            if listed.len() == 2 { Ok(()) } else { Err(listed.join(" ")) }
        });
    }
}
