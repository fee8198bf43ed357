//! This version beside version 0.2, which has format 2.

use super::*;

const OLD: &str = "0.2.0";

#[test]
#[ignore = "needs version 0.2: run `make upgrades RELEASE=0.2`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded_and_grows() {
    let mut rollout = Rollout::start(assert_executes_new_command);
    let (old, new) = (released("cached"), Path::new(CACHED));
    application::load_lock_script(&rollout.cluster.nodes[0]);
    rollout.cluster.nodes.iter().for_each(application::assert_lock_works);
    let restart = rollout.roll(&old);
    let forward = rollout.roll(new);
    rollout.expect([VERSION; 3], 2);
    for args in ["status", "members", "set a 1", "get a"] {
        cli(released("cachecli"), &rollout.cluster.nodes[0], args, 0);
    }
    let back = rollout.roll(&old);
    rollout.expect([OLD; 3], 2);
    let again = rollout.roll(new);
    rollout.cluster.nodes.iter().for_each(application::assert_lock_works);
    let upgrade = rollout.upgrade_to_collections();
    rollout.cluster.nodes.iter().for_each(application::assert_lock_works);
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
#[ignore = "needs version 0.2: run `make upgrades RELEASE=0.2`"]
fn each_version_rebuilds_a_node_of_the_other_and_old_members_block_the_upgrade() {
    let mut rollout = Rollout::start(assert_executes_new_command);
    rollout.rebuild_from_snapshot(0, 1, CACHED.into());
    rollout.rebuild_from_snapshot(1, 2, released("cached"));
    for node in &rollout.cluster.nodes {
        assert!(cli(CACHECLI, node, "upgrade", 4).contains(&too_old(OLD)));
    }
    rollout.expect([OLD, VERSION, OLD], 2);
    rollout.verify();
}

#[test]
#[ignore = "needs version 0.2: run `make upgrades RELEASE=0.2`"]
fn both_versions_bootstrap_a_cluster_with_a_password_together_and_change_its_node_key() {
    (0..2).for_each(bootstrap_together);
}

#[test]
#[ignore = "needs version 0.2: run `make upgrades RELEASE=0.2`"]
fn a_new_cluster_admits_no_old_node() {
    assert_new_cluster_refuses(OLD);
}
