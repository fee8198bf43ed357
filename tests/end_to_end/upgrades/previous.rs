//! This version beside version 0.7, which has format 6.

use raftcache::request::MAX_PARTS;
use raftcache::request::warnings::Kind;

use super::*;
use crate::security::requirepass;
use crate::serving::large_scripts::{PATIENT, elements, push_in_transaction};
use crate::support::processes::churn::noise;
use crate::support::processes::disk::is_permitted;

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

/// Starts a node with this program on a volume of 16 MiB, and adds keys until it refuses one. Returns
/// the number of keys too.
fn filled_by(program: PathBuf) -> (Cluster, u64) {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let node = &mut cluster.nodes[0];
    node.use_disk_of("16m");
    node.program = program;
    node.start_afresh();
    cluster.wait_serving(0);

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
fn restart_and_read(cluster: &mut Cluster, program: PathBuf, keys: u64) {
    cluster.nodes[0].program = program;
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
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn a_volume_that_the_release_has_filled_opens_and_takes_deletes_with_a_little_more_space() {
    if !is_permitted() {
        return;
    }
    let (mut cluster, keys) = filled_by(released("cached"));
    assert!(keys > 90, "two snapshots of {keys} keys would fit");
    restart_and_read(&mut cluster, CACHED.into(), keys);
    cluster.nodes[0].wait_warning("the disk is too small");

    // The release has left no free byte. This is far less than a snapshot of all keys.
    cluster.nodes[0].disk().enlarge(19 << 20);
    delete_and_write(&cluster, keys);
    restart_and_read(&mut cluster, released("cached"), 10);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn the_release_opens_a_volume_that_this_version_has_filled_and_one_that_it_has_emptied() {
    if !is_permitted() {
        return;
    }
    let (mut cluster, keys) = filled_by(CACHED.into());
    restart_and_read(&mut cluster, released("cached"), keys);

    restart_and_read(&mut cluster, CACHED.into(), keys);
    delete_and_write(&cluster, keys);
    restart_and_read(&mut cluster, released("cached"), 10);
}

#[test]
#[ignore = "needs version 0.7: run `make upgrades RELEASE=0.7`"]
fn the_release_applies_and_replays_the_largest_entries_of_this_version() {
    // The script has the most writes, nearly the most bytes, and a reply that its entry lacks.
    let script = "local s = ('x'):rep(ARGV[2]) \
                  for i = 1, ARGV[1] do redis.call('rpush', 'list', s) end \
                  return ('x'):rep(2^24)";
    // EVAL stores its source by a write too. An RPUSH takes 28 bytes besides its element.
    let writes = MAX_PARTS - 1;
    let element_bytes = ((31 << 20) - 1000) / writes - 28;
    let by_script = |client: &mut RespClient| {
        let reply =
            client.ask(&["EVAL", script, "0", &writes.to_string(), &element_bytes.to_string()]);
        assert_eq!(reply.text().len(), 1 + (1 << 24), "{:.200}", reply.text());
        writes
    };
    // In a transaction, such an RPUSH counts 57 bytes besides its element.
    let element = "x".repeat((32 << 20) / MAX_PARTS - 57);
    let by_transaction =
        |client: &mut RespClient| elements(push_in_transaction(client, &element, MAX_PARTS)).len();

    assert_release_follows(by_script);
    assert_release_follows(by_transaction);
}

/// Lets a leader of this version fill `list` with one entry. `fill` returns the list's length.
fn assert_release_follows(fill: impl Fn(&mut RespClient) -> usize) {
    let mut cluster = Cluster::one(&[PATIENT]);
    let old = cluster.add_joining();
    cluster.nodes[old].program = released("cached");
    cluster.nodes[old].start();
    cluster.wait_voter(old);
    assert_eq!(cluster.hold_leader(), 0);

    let length = fill(&mut RespClient::to(&cluster.nodes[0].address));
    let assert_has_list = |node: &Node| {
        eventually("the release has the list", || {
            let mut client = RespClient::to(&node.address);
            client.ask(&["READONLY"]);
            let reply = client.ask(&["LLEN", "list"]);
            if reply.integer() == Some(length as i64) { Ok(()) } else { Err(reply.text()) }
        });
    };
    assert_has_list(&cluster.nodes[old]);

    cluster.nodes[old].kill9();
    let files = contents(&cluster.nodes[old].data_dir);
    let is_snapshot = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().contains("snap");
    assert!(!files.iter().any(|(path, _)| is_snapshot(path)), "the entry wouldn't be replayed");
    cluster.nodes[old].start();
    cluster.wait_serving(old);
    assert_has_list(&cluster.nodes[old]);

    // As a leader, the release refuses such a transaction as a whole.
    cli(CACHECLI, &cluster.nodes[0], "transfer node2", 0);
    let mut client = RespClient::to(&cluster.nodes[0].address);
    let reply = push_in_transaction(&mut client, "x", 101_000).text();
    assert!(reply.starts_with('-') && reply.contains("limit of 100000"), "{reply:.200}");
    assert_has_list(&cluster.nodes[old]);
}
