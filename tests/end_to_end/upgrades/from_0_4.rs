//! This version beside version 0.4, which has format 4.

use super::*;

const RELEASE: Release = Release {
    version: "0.4.0",
    format: Format::V4,
    assert_works: application::assert_works_in_format_4,
};

#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded() {
    one_cluster::go_forward_and_back(&RELEASE);
}

#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn each_version_rebuilds_a_node_of_the_other_and_old_members_block_the_upgrade() {
    one_cluster::rebuild_each_other(&RELEASE);
}

#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn both_versions_bootstrap_a_cluster_with_a_password_together_and_change_its_node_key() {
    (0..2).for_each(bootstrap_together);
}

#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn a_new_cluster_admits_no_old_node() {
    assert_new_cluster_refuses(RELEASE.version);
}

/// The old leader would promote it like any learner.
#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn a_read_replica_refuses_an_old_leader_and_joins_after_the_upgrade() {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    cluster.nodes[0].program = released("cached");
    cluster.nodes[0].start();
    let replica = cluster.add_joining();
    cluster.nodes[replica].flags.push("--read-replica".to_owned());
    cluster.nodes[replica].start();
    cluster.nodes[replica].wait_log("can't join yet, trying again");
    cluster.nodes[replica].wait_log("a read replica needs format 5");
    assert_eq!(cluster.nodes[0].user().status().unwrap().members.len(), 1);

    cluster.nodes[0].program = CACHED.into();
    cluster.nodes[0].restart();
    cluster.wait_serving(0);
    cli(env!("CARGO_BIN_EXE_cachecli"), &cluster.nodes[0], "upgrade", 0);
    cluster.wait_serving(replica);
    // The old tool shows it as a learner.
    assert!(cli(released("cachecli"), &cluster.nodes[0], "status", 0).contains("learner"));
}

#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn slots_move_between_both_versions_under_load_until_all_shards_are_upgraded() {
    shards::move_slots_between_versions(&RELEASE);
}

#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn a_shard_in_the_newest_format_exchanges_slots_with_shards_of_the_release() {
    shards::move_slots_between_formats(&RELEASE);
}

#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn a_shard_that_this_version_has_bootstrapped_is_added_only_after_the_upgrade() {
    shards::add_a_new_shard(&RELEASE);
}

#[test]
#[ignore = "needs version 0.4: run `make upgrades RELEASE=0.4`"]
fn this_version_restores_and_relinks_each_shard_from_a_backup_of_the_release() {
    shards::restore_each_shard(&RELEASE);
}
