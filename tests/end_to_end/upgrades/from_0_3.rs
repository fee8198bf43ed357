//! This version beside version 0.3, which has format 3.

use super::*;

const RELEASE: Release =
    Release { version: "0.3.0", format: Format::V3, assert_works: application::assert_works };

#[test]
#[ignore = "needs version 0.3: run `make upgrades RELEASE=0.3`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded() {
    one_cluster::go_forward_and_back(&RELEASE);
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades RELEASE=0.3`"]
fn each_version_rebuilds_a_node_of_the_other_and_old_members_block_the_upgrade() {
    one_cluster::rebuild_each_other(&RELEASE);
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades RELEASE=0.3`"]
fn both_versions_bootstrap_a_cluster_with_a_password_together_and_change_its_node_key() {
    (0..2).for_each(bootstrap_together);
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades RELEASE=0.3`"]
fn a_new_cluster_admits_no_old_node() {
    assert_new_cluster_refuses(RELEASE.version);
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades RELEASE=0.3`"]
fn slots_move_between_both_versions_under_load_until_all_shards_are_upgraded() {
    shards::move_slots_between_versions(&RELEASE);
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades RELEASE=0.3`"]
fn a_shard_in_the_newest_format_exchanges_slots_with_shards_of_the_release() {
    shards::move_slots_between_formats(&RELEASE);
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades RELEASE=0.3`"]
fn a_shard_that_this_version_has_bootstrapped_is_added_only_after_the_upgrade() {
    shards::add_a_new_shard(&RELEASE);
}

#[test]
#[ignore = "needs version 0.3: run `make upgrades RELEASE=0.3`"]
fn this_version_restores_and_relinks_each_shard_from_a_backup_of_the_release() {
    shards::restore_each_shard(&RELEASE);
}
