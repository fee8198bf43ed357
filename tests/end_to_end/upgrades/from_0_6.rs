//! This version beside version 0.6, which has format 6.

use super::*;
use crate::support::processes::churn::noise;
use crate::support::processes::disk::is_permitted;

const RELEASE: Release = Release {
    version: "0.6.0",
    format: Format::V6,
    assert_works: application::assert_works_in_format_4,
};

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded() {
    one_cluster::go_forward_and_back(&RELEASE);
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn each_version_rebuilds_a_node_of_the_other() {
    one_cluster::rebuild_each_other(&RELEASE);
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn both_versions_bootstrap_a_cluster_with_a_password_together_and_change_its_node_key() {
    (0..2).for_each(bootstrap_together);
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn a_new_cluster_admits_an_old_node_only_if_that_reads_its_format() {
    one_cluster::join_a_new_cluster(&RELEASE);
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn a_read_replica_of_each_version_follows_a_leader_of_the_other_and_is_promoted() {
    one_cluster::follow_and_promote_read_replicas(&RELEASE);
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn slots_move_between_both_versions_under_load_until_all_shards_are_upgraded() {
    shards::move_slots_between_versions(&RELEASE);
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn a_shard_in_the_newest_format_exchanges_slots_with_shards_of_the_release() {
    shards::move_slots_between_formats(&RELEASE);
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn a_shard_that_this_version_has_bootstrapped_is_added_once_all_have_its_format() {
    shards::add_a_new_shard(&RELEASE);
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn this_version_restores_and_relinks_each_shard_from_a_backup_of_the_release() {
    shards::restore_each_shard(&RELEASE);
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn cachecli_of_both_versions_gives_the_same_verdicts_on_a_cluster_of_either() {
    verdicts::compare_both_tools();
}

/// Lets the release take this many snapshots of 2 MB, and then fill a disk of 16 MB with its log.
fn filled_by_the_release(snapshots: usize) -> Cluster {
    let mut cluster = Cluster::empty(&["--segment-bytes=256kb"]);
    cluster.add();
    let node = &mut cluster.nodes[0];
    node.use_disk_of("16m");
    node.program = released("cached");
    node.start_afresh();
    cluster.wait_serving(0);

    let node = &cluster.nodes[0];
    let mut user = node.user();
    let mut set = |number: u64| user.set(&(number % 20).to_string(), noise(100_000, number % 20));
    for number in 0..snapshots {
        for key in 0..20 {
            set(key).unwrap();
        }
        let file = cluster.dir.path().join(number.to_string());
        cli(released("cachecli"), node, &format!("backup {}", file.display()), 0);
    }

    // While the release waits for room, it may refuse a write as busy first.
    eventually("the disk is full", || {
        let refusal = (0..).find_map(|number| set(number).err()).unwrap().to_string();
        if refusal.contains("disk full") { Ok(()) } else { Err(refusal) }
    });
    let files = node.disk().names();
    assert_eq!(files.iter().filter(|name| name.starts_with("snapshot-")).count(), snapshots);
    cluster
}

#[test]
#[ignore = "needs version 0.6: run `make upgrades RELEASE=0.6`"]
fn a_directory_that_the_release_has_filled_is_freed_and_still_opens_there() {
    if !is_permitted() {
        return;
    }
    for snapshots in 0..=2 {
        let mut cluster = filled_by_the_release(snapshots);
        let node = &mut cluster.nodes[0];
        node.program = CACHED.into();
        node.restart();

        // Without a snapshot there is nothing to give up, so the operator has to help.
        if snapshots == 0 {
            let status = node.wait_warning("the disk is too small");
            let warning = status.warnings.iter().find(|text| text.contains("too small")).unwrap();
            let missing_bytes = warning.split(' ').find_map(|word| word.parse::<u64>().ok());
            node.disk().enlarge((16 << 20) + missing_bytes.unwrap());
        }
        eventually("writes resume", || node.user().set("new", "").map_err(|why| why.to_string()));
        for number in 0..200 {
            node.user().set_patiently("new", noise(100_000, number));
        }
        node.wait_log("keeps only the snapshot");

        node.program = released("cached");
        node.restart();
        cluster.wait_serving(0);
        let mut user = cluster.user();
        for number in 0..20 {
            assert_eq!(user.get(&number.to_string()).unwrap().unwrap(), noise(100_000, number));
        }
        assert_eq!(user.get("new").unwrap().unwrap(), noise(100_000, 199));
    }
}
