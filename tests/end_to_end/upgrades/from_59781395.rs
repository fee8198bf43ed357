//! This version beside version 0.5, which has format 5.

use super::*;
use crate::members::lost_first_node::call_from_other_cluster;
use crate::support::processes::churn::SMALL_FILES;

const RELEASE: Release = Release {
    version: "0.5.0",
    format: Format::V5,
    assert_works: application::assert_works_in_format_4,
};

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded() {
    one_cluster::go_forward_and_back(&RELEASE);
}

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn each_version_rebuilds_a_node_of_the_other() {
    one_cluster::rebuild_each_other(&RELEASE);
}

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn both_versions_bootstrap_a_cluster_with_a_password_together_and_change_its_node_key() {
    (0..2).for_each(bootstrap_together);
}

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn a_new_cluster_admits_an_old_node_only_if_that_reads_its_format() {
    if RELEASE.has_older_format() {
        return assert_new_cluster_refuses(RELEASE.version);
    }

    let mut cluster = Cluster::one(&[]);
    let node = cluster.add_joining();
    cluster.nodes[node].program = released("cached");
    cluster.nodes[node].start();
    cluster.wait_voter(node);
}

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn a_read_replica_of_each_version_follows_a_leader_of_the_other_and_is_promoted() {
    let (old, new) = (released("cached"), PathBuf::from(CACHED));
    for (of_leader, of_replica) in [(&old, &new), (&new, &old)] {
        // The release bootstraps the cluster, so that both versions read its format.
        let mut cluster = Cluster::empty(&SMALL_FILES);
        cluster.add();
        cluster.nodes[0].program.clone_from(&old);
        cluster.nodes[0].start();
        cluster.wait_serving(0);
        application::install(&cluster.nodes[0]);
        cluster.nodes[0].program.clone_from(of_leader);
        cluster.nodes[0].restart();
        cluster.outrun_absent_nodes();

        let replica = cluster.add_joining();
        cluster.nodes[replica].program.clone_from(of_replica);
        cluster.nodes[replica].flags.push("--read-replica".to_owned());
        cluster.nodes[replica].start();
        cluster.wait_restored(replica);

        // Nodes compare their state hashes every 1,024 entries.
        let load = Load::start(&cluster, "load", 4);
        load.wait_for(1100);
        (RELEASE.assert_works)(&cluster.nodes[replica]);
        let listed = cluster.user().ask(async |client| client.read_replicas().await);
        assert_eq!(listed.unwrap().len(), 1);

        eventually("the read replica is promoted", || {
            let promoted = cluster.user().ask(async |client| client.promote("node2".into()).await);
            promoted.map_err(|error| error.to_string())
        });
        cluster.wait_voter(replica);
        let written = load.stop();
        for node in &cluster.nodes {
            written.verify(&mut node.user(), Consistency::Linearizable);
            assert!(!node.log().contains(" ERROR"), "{} has logged an error", node.name);
        }
    }
}

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn slots_move_between_both_versions_under_load_until_all_shards_are_upgraded() {
    shards::move_slots_between_versions(&RELEASE);
}

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn a_shard_in_the_newest_format_exchanges_slots_with_shards_of_the_release() {
    shards::move_slots_between_formats(&RELEASE);
}

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn a_shard_that_this_version_has_bootstrapped_is_added_once_all_have_its_format() {
    shards::add_a_new_shard(&RELEASE);
}

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn this_version_restores_and_relinks_each_shard_from_a_backup_of_the_release() {
    shards::restore_each_shard(&RELEASE);
}

/// Waits until `cachecli` of both versions exits with this code, and prints this text.
fn expect_verdict(node: &Node, args: &str, code: i32, text: &str) {
    eventually(&format!("`{args}` of both versions exits with {code} and says {text:?}"), || {
        check_verdict(node, args, code, text)
    });
}

fn check_verdict(node: &Node, args: &str, code: i32, text: &str) -> Result<(), String> {
    for tool in [released("cachecli"), CACHECLI.into()] {
        let mut command = command_for(&tool);
        command.args(["--addr", &node.address]).args(args.split(' '));
        let output = command.output().unwrap();

        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.code() != Some(code) || !printed.contains(text) {
            return Err(format!("{}: {}: {printed}", tool.display(), output.status));
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs version 0.5: run `make upgrades`"]
fn cachecli_of_both_versions_gives_the_same_verdicts_on_a_cluster_of_either() {
    for program in [released("cached"), CACHED.into()] {
        let mut cluster = Cluster::empty(&[]);
        for _ in 0..3 {
            let node = cluster.add_joining();
            cluster.nodes[node].program.clone_from(&program);
            cluster.nodes[node].start();
            cluster.wait_voter(node);
        }
        cluster.user().set_patiently("k", "v");
        let [first, second, third] = &mut cluster.nodes[..] else { unreachable!() };

        // A notice changes no verdict.
        assert_eq!(RespClient::to(&first.address).ask(&["SAVE"]).text(), "+OK");
        expect_verdict(first, "status", 0, "leader");
        expect_verdict(first, "can-stop node2", 0, "");

        // A node forgets a call after a few seconds, so each attempt makes its own.
        eventually("both versions report the call", || {
            call_from_other_cluster(first, Some(5));
            check_verdict(first, "status", 4, "calls this node")
        });

        third.kill9();
        expect_verdict(first, "status", 0, "the leader doesn't hear node3");
        expect_verdict(first, "can-stop node2", 4, "would stop without node2");
        expect_verdict(first, "can-stop node3", 0, "");

        second.kill9();
        first.kill9();
        first.start();
        expect_verdict(first, "status", 4, "no leader");
        expect_verdict(first, "can-stop node3", 4, "node1: this node doesn't vote");
    }
}
