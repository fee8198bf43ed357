//! One cluster whose nodes run different versions.

use raftcache::client::Client;
use raftcache::request::{Batch, Call, Command, Key, Reply, Request};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::support::processes::churn::{Data, SMALL_FILES};
use crate::templates;

/// Starts three nodes of the release, with the application's data.
fn start() -> Rollout {
    let rollout = Rollout::start_from(Cluster::empty(&COMPACTING));
    application::install(&rollout.cluster.nodes[0]);
    rollout.cluster.nodes.iter().for_each(application::assert_works);
    rollout
}

/// Replaces the binaries under load, in both directions, and then raises the format.
pub(super) fn go_forward_and_back() {
    let mut rollout = start();
    let (old, new) = (released("cached"), Path::new(CACHED));
    let restart = rollout.roll(&old);
    let forward = rollout.roll(new);
    rollout.expect([VERSION; 3], Format::FLOOR);
    // Until the upgrade, the release can read the backups of this version.
    let backup = rollout.cluster.dir.path().join("backup");
    let [take, check] = ["backup", "backup --check"].map(|it| format!("{it} {}", backup.display()));
    for args in
        ["status", "members", "can-stop node1 --wait 60s", "set a 1", "get a", &take, &check]
    {
        cli(released("cachecli"), &rollout.cluster.nodes[0], args, 0);
    }
    let back = rollout.roll(&old);
    rollout.expect([RELEASE; 3], Format::FLOOR);
    rollout.cluster.nodes.iter().for_each(application::assert_works);

    let again = rollout.roll(new);
    let upgrade = rollout.upgrade();
    let steps =
        [("forward", forward), ("back", back), ("forward again", again), ("upgrade", upgrade)];
    rollout.cluster.nodes.iter().for_each(application::assert_works);
    rollout.cluster.nodes.iter().for_each(Node::wait_clean_status);
    assert_cost_no_more(&restart, &steps);
}

/// Lets each version send its snapshot to the other.
pub(super) fn rebuild_each_other() {
    let mut rollout = start();
    for (leader, rebuilt, binary) in [(0, 1, CACHED.into()), (1, 2, released("cached"))] {
        rollout.rebuild_from_snapshot(leader, rebuilt, binary);
        // Only the leader runs scripts, and it runs them from its own copy of their sources.
        cli(CACHECLI, &rollout.cluster.nodes[0], &format!("transfer node{}", rebuilt + 1), 0);
        rollout.cluster.nodes.iter().for_each(application::assert_works);
    }
    rollout.expect([RELEASE, VERSION, RELEASE], Format::FLOOR);
    rollout.verify();
}

/// Sends random writes in a session, whose stored replies are a part of the state hash. A GET of a
/// collection answers with the size that MEMORY USAGE shows.
pub(super) fn change_small_collections() {
    let mut rollout = start();
    rollout.cluster.nodes[1].program = CACHED.into();
    let rng = &mut SmallRng::seed_from_u64(1);
    let keys = Vec::from_iter(templates::keys().map(Key::new));
    let call =
        |words: &[String]| Call::parse(0, words).ok().filter(Call::is_write).map(Command::Call);

    for leader in ["node1", "node2", "node1"] {
        // After its restart, the node has packed what it found in its snapshot.
        rollout.cluster.nodes[1].restart();
        wait_ready(&rollout.cluster, 1);
        cli(CACHECLI, &rollout.cluster.nodes[0], &format!("transfer {leader}"), 0);

        let mut user = rollout.cluster.user();
        user.client = Client::new([&rollout.cluster.nodes[0].address]).with_session();
        let mut stored_count = 0;
        for _ in 0..1500 {
            let [from, to] = [(); 2].map(|()| keys.choose(rng).unwrap().clone());
            let (start, pattern) = *FILLINGS.choose(rng).unwrap();
            let added =
                (0..rng.random_range(1..140)).map(|at| pattern.replace('#', &at.to_string()));
            let filling = start.to_owned() + &String::from_iter(added);
            let write = match rng.random_range(0..20) {
                0 => call(&Vec::from_iter(filling.split(' ').map(String::from))),
                1 => call(&["SPOP", "set:0", "3"].map(String::from)),
                2 => Some(Command::Copy { from: from.clone(), to, replace: true }),
                _ => call(&templates::ALL.choose(rng).unwrap().draw(rng, 0.0)),
            };

            let batch = Batch::all(write.into_iter().chain([Command::Get(from)]).collect());
            let run = async |client: &mut Client| {
                client.run_batch(batch.clone(), Consistency::Linearizable).await
            };
            stored_count += usize::from(batch.is_write() && user.ask(run).is_ok());
        }
        assert!(stored_count > 500, "{stored_count}");
        rollout.cluster.assert_equal_state_hashes();
    }
    rollout.expect([RELEASE, VERSION, RELEASE], Format::FLOOR);
    rollout.verify();
}

/// The beginning of a command that fills a collection, and its arguments for each element.
const FILLINGS: [(&str, &str); 5] = [
    ("SADD set:0", " # 00#"),
    ("HSET hash:0", " # -# field# #"),
    ("ZADD zset:0", " # member#"),
    ("ZADD zset:1", " -#.5 a-member-that-has-more-than-sixty-four-bytes-and-is-therefore-shared-#"),
    ("RPUSH list:0", " 100000000#"),
];

/// Asks each node of a mixed cluster for the upgrade, under a leader of each version.
pub(super) fn refuse_the_upgrade() {
    let mut rollout = start();
    rollout.under_load(|cluster, _| {
        cluster.nodes[1].program = CACHED.into();
        cluster.nodes[1].restart();
        wait_ready(cluster, 1);

        let older =
            format!("node1 {0}: start it with {1}; node3 {0}", too_old(), Format::NEWEST.readers());
        cli(CACHECLI, &cluster.nodes[0], "transfer node2", 0);
        for node in &cluster.nodes {
            for args in ["upgrade", "upgrade --check"] {
                let refusal = cli(CACHECLI, node, args, 4);
                assert!(refusal.contains(&older), "{refusal}");
            }
        }

        // The release can't name the versions that read the newest format.
        cli(CACHECLI, &cluster.nodes[0], "transfer node1", 0);
        for args in ["upgrade", "upgrade --check"] {
            let refusal = cli(CACHECLI, &cluster.nodes[1], args, 4);
            for name in ["node1", "node3"] {
                assert!(refusal.contains(&format!("{name} {}", too_old())), "{refusal}");
            }
        }
    });
    rollout.expect([RELEASE, VERSION, RELEASE], Format::FLOOR);
    rollout.verify();
}

/// Adds nodes of the release to a cluster of this version, while clients write at them. Such a node
/// is in format 1 until it has applied the cluster's format, and holds back writes until then.
pub(super) fn join_a_newer_leader() {
    let mut rollout = start();
    for node in 0..3 {
        rollout.cluster.nodes[node].program = CACHED.into();
        rollout.cluster.nodes[node].restart();
        wait_ready(&rollout.cluster, node);
    }
    let leader = rollout.cluster.hold_leader();
    join_under_load(&mut rollout);

    // A newcomer stays in format 1 for as long as it receives the snapshot with this data.
    let data = Data { name: "ballast", keys: 200, value_bytes: 100_000 };
    data.write(&mut rollout.cluster.user(), 0);
    rollout.cluster.outrun_absent_nodes();

    let had_clients_in_format_1 = (0..4).any(|_| join_under_load(&mut rollout));
    assert!(had_clients_in_format_1, "no newcomer has had clients before its snapshot");
    assert_eq!(rollout.cluster.wait_leader(), leader);
    rollout.verify();
    rollout.cluster.nodes.iter().for_each(application::assert_works);
    rollout.cluster.assert_equal_state_hashes();
}

/// Adds a node of the release, whose clients write from its first moment. Returns whether it has
/// answered a client before it has applied the cluster's format.
fn join_under_load(rollout: &mut Rollout) -> bool {
    let cluster = &mut rollout.cluster;
    let number = cluster.add_joining();
    let node = &mut cluster.nodes[number];
    let load = Load::start_at(node, &node.name, 4);
    node.program = released("cached");
    node.start();

    let first_format = eventually("the newcomer answers", || format_of(node));
    let mut user = node.user();
    eventually("the newcomer opens a session", || {
        match user.ask(async |client| client.call(Request::OpenSession).await) {
            Ok(Reply::SessionOpened { .. }) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    cluster.wait_voter(number);

    // Nodes compare their state hashes every 1,024 entries.
    load.wait_for(1100);
    rollout.written.push(load.stop());
    first_format == Format::V1
}

/// Checks that a node of the release can join a new cluster only with this version.
pub(super) fn join_a_new_cluster() {
    let mut cluster = Cluster::one(&[]);
    let node = cluster.add_joining();
    cluster.nodes[node].program = released("cached");
    cluster.nodes[node].start();
    cluster.nodes[node].wait_log(&format!("node2 {}", too_old()));

    cluster.nodes[node].program = CACHED.into();
    cluster.nodes[node].restart();
    cluster.wait_voter(node);
}

/// Lets a read replica of each version follow a leader of the other, and promotes it.
pub(super) fn follow_and_promote_read_replicas() {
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
        application::assert_works(&cluster.nodes[replica]);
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
