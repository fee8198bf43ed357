//! This version beside version 0.2, which has format 2.

use raftcache::format::Format;
use raftcache::raft::NodeId;
use raftcache::wal::{Identity, StdDisk};

use super::*;

const OLD: &str = "0.2.0";

#[test]
#[ignore = "needs version 0.2: run `make upgrades`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded_and_grows() {
    let mut rollout = Rollout::start(assert_executes_new_command);
    let (old, new) = (released("cached"), Path::new(CACHED));
    let restart = rollout.roll(&old);
    let forward = rollout.roll(new);
    rollout.expect([VERSION; 3], 2);
    for args in ["status", "members", "set a 1", "get a"] {
        cli(released("cachecli"), &rollout.cluster.nodes[0], args, 0);
    }
    let back = rollout.roll(&old);
    rollout.expect([OLD; 3], 2);
    let (again, upgrade) = (rollout.roll(new), rollout.upgrade());
    assert_cost_no_more(
        &restart,
        &[("forward", forward), ("back", back), ("forward again", again), ("upgrade", upgrade)],
    );
    grow(&mut rollout.cluster);
}

/// Adds a shard while a client of each node counts, and gets no error.
fn grow(cluster: &mut Cluster) {
    let new = cluster.add();
    cluster.nodes[new].flags.push("--shard=b".to_owned());
    cluster.nodes[new].start();
    cluster.nodes[new].wait_warning("shards add");
    let (old, new) = (&cluster.nodes[..new], &cluster.nodes[new]);
    let mut clients = Vec::from_iter(old.iter().map(|it| RespClient::to(&it.address)));
    let keys = clients[0].ask(&["DBSIZE"]).integer().unwrap();
    let line = format!("shards add --yes {}", new.address);
    std::thread::scope(|scope| {
        let adding = scope.spawn(|| cli(CACHECLI, &old[0], &line, 0));
        for round in (1..).take_while(|&round| round == 1 || !adding.is_finished()) {
            for key in 0..100 {
                let reply = clients[key % 3].ask(&["INCR", &format!("counter{key}")]);
                assert_eq!(reply.text(), format!(":{round}"));
            }
        }
    });
    assert_eq!(RespClient::to(&new.address).ask(&["DBSIZE"]).integer(), Some(keys + 100));
    assert!(new.user().status().unwrap().keys as i64 > keys / 3);
}

#[test]
#[ignore = "needs version 0.2: run `make upgrades`"]
fn each_version_rebuilds_a_node_of_the_other_and_old_members_block_the_upgrade() {
    let mut rollout = Rollout::start(assert_executes_new_command);
    rollout.rebuild_from_snapshot(0, 1, CACHED.into());
    rollout.rebuild_from_snapshot(1, 2, released("cached"));
    for node in &rollout.cluster.nodes {
        assert!(
            cli(CACHECLI, node, "upgrade", 4).contains("runs 0.2.0, which can't read format 4")
        );
    }
    rollout.expect([OLD, VERSION, OLD], 2);
    rollout.verify();
}

#[test]
#[ignore = "needs version 0.2: run `make upgrades`"]
fn both_versions_found_a_closed_cluster_together_and_change_its_node_key() {
    (0..2).for_each(found_together);
}

/// The first node runs the release. `founder` gets the smallest identity, so it founds.
fn found_together(founder: usize) {
    let mut cluster = Cluster::empty(&[]);
    let password = cluster.dir.path().join("password");
    std::fs::write(&password, "sesame").unwrap();
    let login = format!("--password-file={}", password.display());
    (0..3).for_each(|_| _ = cluster.add());
    cluster.nodes[0].program = released("cached");
    let Node { name, data_dir, .. } = &cluster.nodes[founder];
    let (node, name, format) = (NodeId(1), name.clone(), Format::V1);
    let identity =
        Identity { node, cluster: None, founder: false, has_journal: false, name, format };
    identity.save(&StdDisk::open(data_dir).unwrap()).unwrap();
    let list = cluster.addresses();
    for node in &mut cluster.nodes {
        (node.join, node.flags) = (list.clone(), vec![login.clone()]);
        node.start();
    }
    let write_at = |node: &Node| {
        let mut user = node.user();
        user.client = user.client.with_login("default", "sesame");
        eventually("a write", || user.set("k", "v").map_err(|error| error.to_string()));
    };
    cluster.nodes.iter().for_each(write_at);
    for leader in &cluster.nodes[..2] {
        cli(CACHECLI, leader, &format!("{login} transfer {}", leader.name), 0);
        cli(CACHECLI, leader, &format!("{login} node-key"), 0);
    }
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.nodes.iter().for_each(write_at);
}

#[test]
#[ignore = "needs version 0.2: run `make upgrades`"]
fn a_new_cluster_admits_no_old_node() {
    let mut cluster = Cluster::one(&[]);
    let node = cluster.add_joining();
    cluster.nodes[node].program = released("cached");
    cluster.nodes[node].start();
    cluster.nodes[node].wait_log("node2 runs 0.2.0, which can't read format 4");
    cluster.nodes[node].program = CACHED.into();
    cluster.nodes[node].restart();
    cluster.wait_voter(node);
}
