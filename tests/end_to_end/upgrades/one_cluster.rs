//! One cluster whose nodes run different versions.

use super::*;
use crate::support::processes::churn::SMALL_FILES;

/// Starts three nodes of the release, with the application's data.
fn start(release: &Release) -> Rollout {
    let rollout = Rollout::start(release.assert_works);
    application::install(&rollout.cluster.nodes[0]);
    rollout.cluster.nodes.iter().for_each(release.assert_works);
    rollout
}

/// Replaces the binaries under load, in both directions, and then raises the format.
pub(super) fn go_forward_and_back(release: &Release) {
    let mut rollout = start(release);
    let (old, new) = (released("cached"), Path::new(CACHED));
    let restart = rollout.roll(&old);
    let forward = rollout.roll(new);
    rollout.expect([VERSION; 3], release.format.0);
    // Until the upgrade, the release can read the backups of this version.
    let backup = rollout.cluster.dir.path().join("backup");
    let [take, check] = ["backup", "backup --check"].map(|it| format!("{it} {}", backup.display()));
    for args in
        ["status", "members", "can-stop node1 --wait 60s", "set a 1", "get a", &take, &check]
    {
        cli(released("cachecli"), &rollout.cluster.nodes[0], args, 0);
    }
    let back = rollout.roll(&old);
    rollout.expect([release.version; 3], release.format.0);
    rollout.cluster.nodes.iter().for_each(release.assert_works);

    let mut steps =
        vec![("forward", forward), ("back", back), ("forward again", rollout.roll(new))];
    if release.has_older_format() {
        steps.push(("upgrade", rollout.upgrade()));
    }
    rollout.cluster.nodes.iter().for_each(release.assert_works);
    rollout.cluster.nodes.iter().for_each(Node::wait_clean_status);
    assert_cost_no_more(&restart, &steps);
}

/// Lets each version send its snapshot to the other, and checks that the upgrade is refused.
pub(super) fn rebuild_each_other(release: &Release) {
    let mut rollout = start(release);
    for (leader, rebuilt, binary) in [(0, 1, CACHED.into()), (1, 2, released("cached"))] {
        rollout.rebuild_from_snapshot(leader, rebuilt, binary);
        // Only the leader runs scripts, and it runs them from its own copy of their sources.
        cli(CACHECLI, &rollout.cluster.nodes[0], &format!("transfer node{}", rebuilt + 1), 0);
        for node in &rollout.cluster.nodes {
            (release.assert_works)(node);
            if release.has_older_format() {
                let refusal = cli(CACHECLI, node, "upgrade", 4);
                assert!(refusal.contains(&too_old(release.version)), "{refusal}");
            }
        }
    }
    rollout.expect([release.version, VERSION, release.version], release.format.0);
    rollout.verify();
}

/// Checks that a new cluster admits a node of the release only if that reads its format.
pub(super) fn join_a_new_cluster(release: &Release) {
    if release.has_older_format() {
        return assert_new_cluster_refuses(release.version);
    }

    let mut cluster = Cluster::one(&[]);
    let node = cluster.add_joining();
    cluster.nodes[node].program = released("cached");
    cluster.nodes[node].start();
    cluster.wait_voter(node);
}

/// Lets a read replica of each version follow a leader of the other, and promotes it.
pub(super) fn follow_and_promote_read_replicas(release: &Release) {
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
        (release.assert_works)(&cluster.nodes[replica]);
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
