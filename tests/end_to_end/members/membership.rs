//! Members join, leave and move while clients use the cluster.

use bytes::Bytes;
use raftcache::client::Error;
use raftcache::request::{Consistency, Key, RoleName};

use crate::serving::many_nodes::all_agree;
use crate::support::processes::churn::{COMPACTING, Data};
use crate::support::processes::load::Load;
use crate::support::processes::{Cluster, Node, User, eventually};

const WRITERS: usize = 4;

/// Sending a snapshot of this data takes some time.
const LARGE: Data = Data { name: "large", keys: 480, value_bytes: 100_000 };

/// The leader is removed under load, and then its successor.
#[test]
fn removing_leaders_under_load_loses_nothing() {
    let mut cluster = Cluster::of(4, &COMPACTING);
    let load = Load::start(&cluster, "load", WRITERS);
    for left in [3, 2] {
        load.wait_for(100);
        let leader = cluster.wait_leader();
        let name = cluster.nodes[leader].name.clone();
        let mut user = cluster.user_from(leader + 1);
        // When the request is repeated, the node may be removed already.
        eventually("the node is removed", || {
            let removed = user.ask(async |client| client.leave(name.clone()).await);
            let gone = matches!(&removed, Err(Error::Refused(_, why)) if why.contains("no member"));
            if removed.is_ok() || gone { Ok(()) } else { Err(format!("{removed:?}")) }
        });
        assert!(cluster.nodes[leader].wait_for_end().success());
        load.wait_for(100);
        let other = cluster.wait_leader();
        let status = cluster.nodes[other].user().status().expect("the node returns its status");
        assert_eq!(status.members.len(), left, "{status:?}");
    }
    println!("longest time without a successful write: {:.1?}", load.take_longest_gap());
    let written = load.stop();
    all_agree(&cluster, &written);
    cluster.assert_equal_state_hashes();
}

#[test]
fn leadership_transfers_under_load_lose_nothing() {
    let cluster = Cluster::of(3, &COMPACTING);
    let load = Load::start(&cluster, "load", WRITERS);
    for round in 0..6 {
        load.wait_for(50);
        let leader = cluster.wait_leader();
        let to = (leader + 1 + round % 2) % 3;
        let name = cluster.nodes[to].name.clone();
        eventually("leadership is transferred", || {
            let to = Some(name.clone());
            let moved = cluster.user_from(round).ask(async |client| client.transfer(to).await);
            moved.map_err(|error| error.to_string())
        });
    }
    load.wait_for(50);
    println!("longest time without a successful write: {:.1?}", load.take_longest_gap());
    let written = load.stop();
    all_agree(&cluster, &written);
    cluster.assert_equal_state_hashes();
}

/// A dead node is removed, and a machine with an empty disk joins under its name.
#[test]
fn a_replacement_takes_the_name_of_a_dead_node() {
    let mut cluster = Cluster::of(3, &COMPACTING);
    let load = Load::start(&cluster, "load", WRITERS);
    load.wait_for(100);
    let dead = (cluster.wait_leader() + 1) % 3;
    let before = cluster.nodes[dead].user().status().expect("the node returns its status").node;
    cluster.nodes[dead].kill9();
    let name = cluster.nodes[dead].name.clone();
    let mut user = cluster.user_from(dead + 1);
    eventually("the node is removed", || {
        let removed = user.ask(async |client| client.leave(name.clone()).await);
        let gone = matches!(&removed, Err(Error::Refused(_, why)) if why.contains("no member"));
        if removed.is_ok() || gone { Ok(()) } else { Err(format!("{removed:?}")) }
    });
    load.wait_for(50);
    std::fs::remove_dir_all(&cluster.nodes[dead].data_dir).expect("the directory can be removed");
    let mut others = cluster.addresses();
    others.remove(dead);
    cluster.nodes[dead].join = others;
    cluster.nodes[dead].start();
    cluster.wait_voter(dead);
    load.wait_for(50);
    let status = cluster.nodes[dead].user().status().expect("the node returns its status");
    assert_ne!(status.node, before, "the replacement has a new identity");
    assert_eq!(status.members.len(), 3, "{status:?}");
    // The new node is a voter: with it, the cluster can lose one of the others.
    let other = (dead + 1) % 3;
    cluster.nodes[other].kill9();
    load.wait_for(50);
    cluster.nodes[other].start();
    cluster.wait_serving(other);
    let written = load.stop();
    all_agree(&cluster, &written);
    cluster.assert_equal_state_hashes();
}

/// With two voters, every write would need both. So the second node becomes a voter only when it
/// has all data. Until then it may be killed, and the first one keeps working.
#[test]
fn the_first_node_works_while_the_second_joins() {
    let mut cluster = Cluster::one(&COMPACTING);
    let mut user = cluster.user();
    eventually("the log is compacted", || {
        LARGE.write(&mut user, 1);
        if cluster.nodes[0].is_compacted() { Ok(()) } else { Err("not yet".to_owned()) }
    });
    let second = cluster.add_joining();
    let mut user = cluster.nodes[0].user();
    for round in 0..3 {
        cluster.nodes[second].start();
        cluster.nodes[second].wait_receiving();
        cluster.nodes[second].kill9();
        let value = Bytes::from(format!("{round}"));
        user.set("a", value.clone()).expect("the first node needs no other");
        assert_eq!(user.get("a"), Ok(Some(value)));
        let status = user.status().expect("the node returns its status");
        assert_eq!(status.role, RoleName::Leader);
        assert_eq!(status.members.iter().filter(|member| member.voter).count(), 1);
    }
    cluster.nodes[second].start();
    cluster.wait_voter(second);
    cluster.wait_caught_up();
    cluster.assert_equal_state_hashes();
    LARGE.verify(&mut cluster.nodes[second].user(), 1, Consistency::Linearizable);
}

/// No log tells the node of its removal, and it asks to join at each start.
#[test]
fn a_node_that_is_removed_while_it_catches_up_stops_at_each_start() {
    let mut cluster = Cluster::one(&COMPACTING);
    let mut user = cluster.user();
    eventually("the log is compacted", || {
        LARGE.write(&mut user, 1);
        if cluster.nodes[0].is_compacted() { Ok(()) } else { Err("not yet".to_owned()) }
    });
    let second = cluster.add_joining();
    cluster.nodes[second].start();
    cluster.nodes[second].wait_receiving();
    cluster.nodes[second].kill9();
    let name = cluster.nodes[second].name.clone();
    user.ask(async |client| client.leave(name).await).expect("the node is removed");
    cluster.nodes[0].restart();
    for starts in 1..=2 {
        cluster.nodes[second].start();
        assert!(cluster.nodes[second].wait_for_end().success());
        let log = cluster.nodes[second].log();
        let is_told = |line: &&str| line.contains("and stops") && line.contains("--join");
        assert_eq!(log.lines().filter(is_told).count(), starts, "{log}");
    }
    let status = cluster.nodes[0].user().status().expect("the node returns its status");
    assert_eq!(status.members.len(), 1, "{status:?}");
}

#[test]
fn a_second_node_with_the_name_of_the_leader_replaces_it_only_on_request() {
    let mut cluster = Cluster::of(3, &[]);
    let load = Load::start(&cluster, "load", WRITERS);
    let (old, new) = (cluster.wait_leader(), cluster.add_joining());
    cluster.nodes[new].name = cluster.nodes[old].name.clone();
    cluster.nodes[new].start();
    eventually("the log explains it", || {
        let log = cluster.nodes[new].log();
        if log.contains("is alive") { Ok(()) } else { Err(log) }
    });
    let Node { name, peer_address, .. } = &cluster.nodes[new];
    eventually("the request is accepted", || {
        let (name, address) = (name.clone(), peer_address.clone());
        let replaced = cluster.user().ask(async |client| client.replace(name, address).await);
        replaced.map_err(|error| error.to_string())
    });
    assert!(cluster.nodes[old].wait_for_end().success());
    cluster.nodes.remove(old);
    load.wait_for(50);
    let written = load.stop();
    all_agree(&cluster, &written);
    let members = cluster.nodes[2].user().status().expect("the node returns its status").members;
    assert_eq!(members.iter().map(|member| member.voter).collect::<Vec<_>>(), [true; 3]);
}

/// Changes the ports for clients and nodes.
fn change_ports(node: &mut Node) {
    node.address = node.address.replace(":3", ":5");
    node.peer_address = node.peer_address.replace(":4", ":6");
}

/// Waits until every node knows the current addresses of all members.
fn wait_addresses_known(cluster: &Cluster) {
    for asked in &cluster.nodes {
        eventually(&format!("{} knows all addresses", asked.name), || {
            let status = asked.user().status().map_err(|error| error.to_string())?;
            let is_known = |node: &Node| {
                status.members.iter().any(|member| {
                    member.name == node.name
                        && member.client_address == node.address
                        && member.peer_address == node.peer_address
                })
            };
            if cluster.nodes.iter().all(is_known) { Ok(()) } else { Err(format!("{status:?}")) }
        });
    }
}

/// The moved member tells the other members its new address, without any help.
#[test]
fn a_moved_member_announces_its_address() {
    let mut cluster = Cluster::of(3, &[]);
    cluster.user().set("a", "1").expect("the write succeeds");
    let moved = (cluster.wait_leader() + 1) % 3;
    let before = cluster.nodes[moved].user().status().expect("the node returns its status");
    assert!(cluster.nodes[moved].sigterm().success());
    change_ports(&mut cluster.nodes[moved]);
    cluster.nodes[moved].join = Vec::new();
    cluster.nodes[moved].start();
    wait_addresses_known(&cluster);
    let status = cluster.nodes[moved].user().status().expect("the node returns its status");
    assert_eq!(status.node, before.node, "a moved node keeps its identity");
    assert!(status.members.iter().all(|member| member.voter), "{status:?}");
    assert_eq!(cluster.nodes[moved].user().get("a"), Ok(Some(Bytes::from("1"))));
}

/// The only node of a cluster corrects its own address.
#[test]
fn a_single_node_can_be_moved() {
    let mut cluster = Cluster::one(&[]);
    cluster.user().set("a", "1").expect("the write succeeds");
    assert!(cluster.nodes[0].sigterm().success());
    change_ports(&mut cluster.nodes[0]);
    cluster.nodes[0].start();
    wait_addresses_known(&cluster);
    assert_eq!(cluster.user().get("a"), Ok(Some(Bytes::from("1"))));
}

/// No address in any log is right, so no leader can be elected before the nodes have found each
/// other through `--join`. A dead address in that list does no harm.
#[test]
fn all_members_can_be_moved_at_once() {
    let mut cluster = Cluster::of(3, &[]);
    cluster.user().set("a", "1").expect("the write succeeds");
    let dead = cluster.nodes[0].address.clone();
    for node in &mut cluster.nodes {
        node.kill9();
        change_ports(node);
    }
    let addresses = cluster.addresses();
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        node.join = vec![dead.clone(), addresses[(number + 1) % 3].clone()];
        node.start();
    }
    wait_addresses_known(&cluster);
    cluster.wait_leader();
    assert_eq!(cluster.user().get("a"), Ok(Some(Bytes::from("1"))));
    cluster.user().set("a", "2").expect("the write succeeds");
    cluster.wait_caught_up();
    cluster.assert_equal_state_hashes();
}

/// A node that has ever stored data must not be stopped by another cluster, not even after a
/// restart.
#[test]
fn a_node_with_data_that_should_have_joined_continues() {
    let mut cluster = Cluster::one(&[]);
    let (name, peer) = start_separate_cluster(&mut cluster);
    let mut theirs = cluster.nodes[1].user();
    theirs.set("a", "theirs").expect("the write succeeds");
    theirs.ask(async |client| client.delete(Key::new("a")).await).expect("the write succeeds");
    for told in 1..=2 {
        let (name, peer) = (name.clone(), peer.clone());
        let joined = cluster.nodes[0].user().ask(async |client| client.join(name, peer).await);
        let error = joined.expect_err("the node belongs to another cluster").to_string();
        assert!(error.contains("another cluster") && error.contains("--join"), "{error}");
        eventually("the log explains it", || {
            let log = cluster.nodes[1].log();
            let said = log.lines().filter(|line| line.contains("expects this node there"));
            if said.count() >= told { Ok(()) } else { Err(log) }
        });
        theirs.set("b", "theirs").expect("the node serves clients");
        cluster.nodes[1].restart();
        cluster.wait_serving(1);
    }
    assert_eq!(theirs.get("b"), Ok(Some(Bytes::from("theirs"))));
}

/// A node whose cluster has other members must not be stopped by another cluster either.
#[test]
fn a_node_with_members_that_should_have_joined_continues() {
    let mut cluster = Cluster::one(&[]);
    let (name, peer) = start_separate_cluster(&mut cluster);
    let third = cluster.add();
    cluster.nodes[third].join = vec![cluster.nodes[1].address.clone()];
    cluster.nodes[third].start();
    let voters = |user: &mut User| {
        let members = user.status().map_err(|error| error.to_string())?.members;
        let voters = members.iter().filter(|member| member.voter).count();
        if voters == 2 { Ok(()) } else { Err(format!("{members:?}")) }
    };
    let mut theirs = cluster.nodes[1].user();
    eventually("the cluster has another voter", || voters(&mut theirs));
    let joined = cluster.nodes[0].user().ask(async |client| client.join(name, peer).await);
    joined.expect_err("the node belongs to another cluster");
    eventually("the log explains it", || {
        let log = cluster.nodes[1].log();
        if log.contains("expects this node there") { Ok(()) } else { Err(log) }
    });
    theirs.set("a", "theirs").expect("the node serves clients");
}

/// A member's data directory decides which cluster it belongs to, and `--join` doesn't.
#[test]
fn a_member_that_should_join_another_cluster_stays_and_warns() {
    let mut cluster = Cluster::of(2, &[]);
    start_separate_cluster(&mut cluster);
    cluster.nodes[1].kill9();
    cluster.nodes[1].join = vec![cluster.nodes[2].address.clone()];
    cluster.nodes[1].start();
    eventually("the log explains it", || {
        let log = cluster.nodes[1].log();
        if log.contains("belongs to another cluster") { Ok(()) } else { Err(log) }
    });
    cluster.nodes[1].user().set("a", "1").expect("the node serves clients");
}

/// Starts another node with a cluster of its own. Returns its name and its address for nodes.
fn start_separate_cluster(cluster: &mut Cluster) -> (String, String) {
    let apart = cluster.add();
    cluster.nodes[apart].start();
    cluster.wait_serving(apart);
    let node = &cluster.nodes[apart];
    (node.name.clone(), node.peer_address.clone())
}
