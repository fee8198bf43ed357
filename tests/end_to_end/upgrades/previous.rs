//! This version beside the previous release, in clusters that have the release's newest format.

use super::*;
use crate::faults::network::Network;
use crate::security::{requirepass, sealing};
use crate::support::processes::churn::noise;
use crate::support::processes::disk::is_permitted;

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded() {
    one_cluster::go_forward_and_back();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn each_version_rebuilds_a_node_of_the_other() {
    one_cluster::rebuild_each_other();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn both_versions_keep_the_same_collections_and_stored_replies() {
    one_cluster::change_small_collections();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn both_versions_bootstrap_a_cluster_with_a_password_together_and_change_its_node_key() {
    (0..2).for_each(bootstrap_together);
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn links_between_both_versions_are_encrypted() {
    let mut cluster = Cluster::empty(&[]);
    let mut network = Network::empty();
    for _ in 0..2 {
        let number = cluster.add_joining();
        cluster.nodes[number].program = released("cached");
        network.put_before(&mut cluster.nodes[number]);
        cluster.nodes[number].start();
        cluster.wait_voter(number);
    }

    cluster.nodes[0].program = CACHED.into();
    cluster.nodes[0].restart();
    wait_ready(&cluster, 0);

    // Each version dials the link that carries the value, and each accepts it.
    for leader in &cluster.nodes {
        cli(CACHECLI, leader, &format!("transfer {}", leader.name), 0);
        let write = |value| _ = leader.user().set_patiently("k", value);
        assert!(!sealing::shows_value(&network, write));
    }
    wait_for_format(&cluster.nodes, Format::FLOOR);
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn an_upgrade_and_its_check_name_the_older_members() {
    one_cluster::refuse_the_upgrade();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn a_node_of_the_release_takes_writes_while_it_joins_a_leader_of_this_version() {
    one_cluster::join_a_newer_leader();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn a_new_cluster_admits_no_node_of_the_release() {
    one_cluster::join_a_new_cluster();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn a_read_replica_of_each_version_follows_a_leader_of_the_other_and_is_promoted() {
    one_cluster::follow_and_promote_read_replicas();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn slots_move_between_both_versions_under_load_until_all_shards_are_upgraded() {
    shards::move_slots_between_versions();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn client_kill_reaches_the_nodes_of_the_other_version() {
    let mut cluster = Rollout::start_from(Cluster::empty(&[])).cluster;
    cluster.nodes[0].program = CACHED.into();
    cluster.nodes[0].restart();
    wait_ready(&cluster, 0);

    for (asked, other) in [(0, 1), (1, 0)] {
        let mut victim = RespClient::to(&cluster.nodes[other].address);
        let id = victim.ask(&["CLIENT", "ID"]).integer().unwrap().to_string();
        let mut killer = RespClient::to(&cluster.nodes[asked].address);
        assert_eq!(killer.ask(&["CLIENT", "KILL", "ID", &id]).text(), ":1");
    }
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn a_shard_in_the_newest_format_exchanges_slots_with_shards_of_the_release() {
    shards::move_slots_between_formats();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn a_shard_that_this_version_has_bootstrapped_is_added_once_all_have_its_format() {
    shards::add_a_new_shard();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn this_version_restores_and_relinks_each_shard_from_a_backup_of_the_release() {
    shards::restore_each_shard();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn cachecli_of_both_versions_gives_the_same_verdicts_on_a_cluster_of_either() {
    verdicts::compare_both_tools();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn a_password_changes_by_the_restarts_of_an_upgrade_and_its_record_survives_a_downgrade() {
    let mut cluster = requirepass::unstarted(3);
    cluster.nodes.iter_mut().for_each(|node| node.program = released("cached"));
    requirepass::start_all(&mut cluster, "old");

    // A leader of the release accepts the requests of a login that only this node admits.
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
        eventually("the node has recorded both", || {
            if node.log().matches("has recorded").count() == 2 { Ok(()) } else { Err(node.log()) }
        });
    }
    assert!(cluster.nodes.iter().all(|node| !requirepass::admits(node, "old")));

    // The release takes a further password for an edit only if it can read the record.
    cluster.nodes[0].program = released("cached");
    requirepass::roll_out(&mut cluster.nodes[..1], "newest");
}

/// Starts a node with this program on a volume of 16 MiB, and adds keys until it refuses one. Returns
/// the number of keys too.
fn filled_by(program: &Path) -> (Cluster, u64) {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let node = &mut cluster.nodes[0];
    node.use_disk_of("16m");
    // The release bootstraps the cluster, so that both versions read its format.
    node.program = released("cached");
    node.start_afresh();
    cluster.wait_serving(0);
    restart_and_read(&mut cluster, program, 0);

    // While a node waits for room, it may refuse a write as busy first.
    let mut user = cluster.user();
    let mut keys = 0;
    eventually("the disk is full", || {
        loop {
            match user.set(&keys.to_string(), noise(100_000, keys)) {
                Ok(_) => keys += 1,
                Err(error) if error.to_string().contains("disk full") => return Ok(()),
                Err(error) => return Err(error.to_string()),
            }
        }
    });
    (cluster, keys)
}

#[track_caller]
fn restart_and_read(cluster: &mut Cluster, program: &Path, keys: u64) {
    cluster.nodes[0].program = program.to_owned();
    cluster.nodes[0].restart();
    cluster.wait_serving(0);

    let mut user = cluster.user();
    for number in 0..keys {
        assert_eq!(user.get(&number.to_string()).unwrap().unwrap(), noise(100_000, number));
    }
}

/// Deletes all keys but the first ten, and overwrites those until the log has exceeded the volume.
fn delete_and_write(cluster: &Cluster, keys: u64) {
    let mut client = RespClient::to(&cluster.nodes[0].address);
    for number in 10..keys {
        eventually("a key is deleted", || {
            let reply = client.ask(&["DEL", &number.to_string()]).text();
            if reply.starts_with(':') { Ok(()) } else { Err(reply) }
        });
    }

    let mut user = cluster.user();
    eventually("writes resume", || user.set("new", "").map_err(|error| error.to_string()));
    for number in (0..10).cycle().take(200) {
        user.set_patiently(&number.to_string(), noise(100_000, number));
    }
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn each_version_opens_a_volume_that_the_other_has_filled_or_emptied() {
    if !is_permitted() {
        return;
    }
    let (old, new) = (released("cached"), PathBuf::from(CACHED));
    for (writer, reader) in [(&old, &new), (&new, &old)] {
        let (mut cluster, keys) = filled_by(writer);
        restart_and_read(&mut cluster, reader, keys);

        restart_and_read(&mut cluster, writer, keys);
        delete_and_write(&cluster, keys);
        restart_and_read(&mut cluster, reader, 10);
    }
}
