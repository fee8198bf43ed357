//! This version beside version 0.7, which has format 6.

use raftcache::request::warnings::Kind;

use super::*;
use crate::security::requirepass;

const RELEASE: Release = Release {
    version: "0.7.0",
    format: Format::V6,
    assert_works: application::assert_works_in_format_4,
};

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded() {
    one_cluster::go_forward_and_back(&RELEASE);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn each_version_rebuilds_a_node_of_the_other() {
    one_cluster::rebuild_each_other(&RELEASE);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn both_versions_bootstrap_a_cluster_with_a_password_together_and_change_its_node_key() {
    (0..2).for_each(bootstrap_together);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn a_new_cluster_admits_an_old_node_only_if_that_reads_its_format() {
    one_cluster::join_a_new_cluster(&RELEASE);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn a_read_replica_of_each_version_follows_a_leader_of_the_other_and_is_promoted() {
    one_cluster::follow_and_promote_read_replicas(&RELEASE);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn slots_move_between_both_versions_under_load_until_all_shards_are_upgraded() {
    shards::move_slots_between_versions(&RELEASE);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn a_shard_in_the_newest_format_exchanges_slots_with_shards_of_the_release() {
    shards::move_slots_between_formats(&RELEASE);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn a_shard_that_this_version_has_bootstrapped_is_added_once_all_have_its_format() {
    shards::add_a_new_shard(&RELEASE);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn this_version_restores_and_relinks_each_shard_from_a_backup_of_the_release() {
    shards::restore_each_shard(&RELEASE);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn cachecli_of_both_versions_gives_the_same_verdicts_on_a_cluster_of_either() {
    verdicts::compare_both_tools();
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn a_password_changes_by_the_restarts_of_an_upgrade_and_its_record_survives_a_downgrade() {
    let mut cluster = requirepass::unstarted(3);
    cluster.nodes.iter_mut().for_each(|node| node.program = released("cached"));
    requirepass::start_all(&mut cluster, "old");

    // A leader of the release accepts the requests of a login that it knows nothing of.
    cluster.nodes[2].program = CACHED.into();
    requirepass::roll_out(&mut cluster.nodes[2..], "new");
    requirepass::cli(&cluster.nodes[0], "old", &["transfer", "node1"], 0);
    requirepass::assert_works_in_all_protocols(&cluster.nodes[2], "new");
    assert!(!requirepass::admits(&cluster.nodes[1], "new"));

    // A follower of the release still serves the cluster's password under a leader with a local one.
    requirepass::cli(&cluster.nodes[0], "old", &["transfer", "node3"], 0);
    requirepass::assert_works_in_all_protocols(&cluster.nodes[2], "new");
    requirepass::assert_works_in_all_protocols(&cluster.nodes[1], "old");
    assert!(!requirepass::admits(&cluster.nodes[1], "new"));

    cluster.nodes.iter_mut().for_each(|node| node.program = CACHED.into());
    requirepass::roll_out(&mut cluster.nodes[..2], "new");
    for node in &cluster.nodes {
        requirepass::wait_warnings(node, "old", &[Kind::OldPasswordValid]);
        eventually("the node has recorded both", || {
            if node.log().matches("has recorded").count() == 2 { Ok(()) } else { Err(node.log()) }
        });
    }
    requirepass::cli(&cluster.nodes[0], "new", &["passwd", "--retire"], 0);

    // The release takes a further password for an edit only if it can read the record.
    cluster.nodes[0].program = released("cached");
    requirepass::roll_out(&mut cluster.nodes[..1], "newest");
}
