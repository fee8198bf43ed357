//! This version beside version 0.3, which has format 3.

mod shards;

use super::*;

const OLD: &str = "0.3.0";

/// Starts three nodes of the release, with the application's data.
fn start() -> Rollout {
    let rollout = Rollout::start(application::assert_works);
    application::install(&rollout.cluster.nodes[0]);
    rollout.cluster.nodes.iter().for_each(application::assert_works);
    rollout
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded() {
    let mut rollout = start();
    let (old, new) = (released("cached"), Path::new(CACHED));
    let restart = rollout.roll(&old);
    let forward = rollout.roll(new);
    rollout.expect([VERSION; 3], 3);
    // Until the upgrade, the release can read the backups of this version.
    let backup = rollout.cluster.dir.path().join("backup");
    let [take, check] = ["backup", "backup --check"].map(|it| format!("{it} {}", backup.display()));
    for args in
        ["status", "members", "can-stop node1 --wait 60s", "set a 1", "get a", &take, &check]
    {
        cli(released("cachecli"), &rollout.cluster.nodes[0], args, 0);
    }
    let back = rollout.roll(&old);
    rollout.expect([OLD; 3], 3);
    rollout.cluster.nodes.iter().for_each(application::assert_works);
    let (again, upgrade) = (rollout.roll(new), rollout.upgrade());
    rollout.cluster.nodes.iter().for_each(application::assert_works);
    assert_cost_no_more(
        &restart,
        &[("forward", forward), ("back", back), ("forward again", again), ("upgrade", upgrade)],
    );
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades`"]
fn each_version_rebuilds_a_node_of_the_other_and_old_members_block_the_upgrade() {
    let mut rollout = start();
    for (leader, rebuilt, program) in [(0, 1, CACHED.into()), (1, 2, released("cached"))] {
        rollout.rebuild_from_snapshot(leader, rebuilt, program);
        // Only the leader runs scripts, and it runs them from its own copy of the texts.
        cli(CACHECLI, &rollout.cluster.nodes[0], &format!("transfer node{}", rebuilt + 1), 0);
        for node in &rollout.cluster.nodes {
            application::assert_works(node);
            let refusal = cli(CACHECLI, node, "upgrade", 4);
            assert!(refusal.contains("runs 0.3.0, which can't read format 4"), "{refusal}");
        }
    }
    rollout.expect([OLD, VERSION, OLD], 3);
    rollout.verify();
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades`"]
fn both_versions_found_a_closed_cluster_together_and_change_its_node_key() {
    (0..2).for_each(found_together);
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades`"]
fn a_new_cluster_admits_no_old_node() {
    assert_new_cluster_refuses(OLD);
}
