//! Clusters that the previous release runs in a format below the floor, because their operator has
//! never run `cachecli upgrade`, and stopped clusters of format 1, which have no node key.

use raftcache::raft::{
    ClusterId, DiskWrite, Entry, EntryId, HardState, Index, Member, Membership, Payload, Term,
    WriteSeq,
};
use raftcache::replica::group::{KeyRing, NodeKey};
use raftcache::server::disk::key_file::KeyFile;
use raftcache::util::format::{Secret, Stored};
use raftcache::wal::{self, Wal};

use super::*;

const CLUSTER: ClusterId = ClusterId(1);

/// The floor of the previous release.
const OLD_FLOOR: Format = Format(Format::FLOOR.0 - 1);

/// Fills the directories of nodes as the release with this format would have bootstrapped them.
fn bootstrap(nodes: &[Node], format: Format) {
    let ids = || (1..).map(NodeId);
    let mut members = Membership::default();
    for (id, node) in ids().zip(nodes) {
        let member = Member {
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            client_address: node.address.clone(),
            voter: true,
        };
        members.insert(id, member);
    }

    for (id, node) in ids().zip(nodes) {
        write_first_entries(node, id, members.clone(), format);
    }
}

fn write_first_entries(node: &Node, id: NodeId, members: Membership, format: Format) {
    let mut entries = vec![Entry { id: EntryId::new(1, 1), payload: Payload::Membership(members) }];
    if format.has(Stored::FormatEntries) {
        let payload = Payload::Format { format, secret: Some(Secret(5)) };
        entries.push(Entry { id: EntryId::new(1, 2), payload });
    }

    let disk = StdDisk::open(&node.data_dir).unwrap();
    let config =
        wal::Config { create: true, segment_bytes: 1 << 20, ..wal::Config::new(id, CLUSTER) };
    let (mut wal, _) = Wal::open(disk.clone(), config).unwrap();
    let hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
    wal.write_and_sync(&[DiskWrite { seq: WriteSeq(0), hard_state, base: None, entries }]).unwrap();

    let identity = Identity {
        node: id,
        cluster: Some(CLUSTER),
        founder: true,
        has_journal: true,
        name: node.name.clone(),
        format,
    };
    identity.save(&disk).unwrap();
}

/// Starts three nodes of the release in its floor, with the application's data.
fn start() -> Rollout {
    let mut cluster = Cluster::empty(&COMPACTING);
    cluster.add();
    bootstrap(&cluster.nodes, OLD_FLOOR);

    let rollout = Rollout::start_from(cluster);
    rollout.expect([RELEASE; 3], OLD_FLOOR);
    application::install(&rollout.cluster.nodes[0]);
    rollout
}

/// The key that this version derives for a cluster of format 1.
fn provisional_key() -> NodeKey {
    let mut ring = KeyRing::without_keys(CLUSTER.0, Format::V1);
    assert!(ring.add_provisional_key(Format::V1));
    ring.keys.remove(0)
}

fn keys(node: &Node) -> Vec<NodeKey> {
    KeyFile::load(&node.data_dir).unwrap().unwrap_or_default().ring.keys
}

fn wait_until_provisional_key_is_replaced(cluster: &Cluster) {
    eventually("all nodes have one key, which isn't the provisional one", || {
        let rings = Vec::from_iter(cluster.nodes.iter().map(keys));
        let is_shared = rings.iter().all(|ring| ring.len() == 1 && *ring == rings[0]);
        if is_shared && rings[0] != [provisional_key()] {
            return Ok(());
        }
        let has_it = Vec::from_iter(rings.iter().map(|ring| ring.contains(&provisional_key())));
        Err(format!("which nodes have the provisional key: {has_it:?}"))
    });
}

fn is_ready(node: &Node) -> bool {
    let response = node.http_get("/ready");
    match response.split(' ').nth(1) {
        Some("200") => true,
        Some("503") => false,
        _ => panic!("{response}"),
    }
}

/// Stops a node as the manual says, and starts it with this binary.
fn replace(node: &mut Node, binary: &Path) {
    assert!(node.sigterm().success());
    node.program = binary.to_owned();
    node.start();
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn a_cluster_follows_the_changelog_without_an_outage() {
    let mut rollout = start();
    let restart = rollout.roll(&released("cached"));

    // The changelog's first step is `cachecli upgrade`, while all nodes run the release.
    let raise = rollout.under_load(|cluster, _| {
        let said = cli(released("cachecli"), &cluster.nodes[0], "upgrade", 0);
        assert!(said.contains(&format!("has {} now", Format::FLOOR)), "{said}");
    });
    rollout.expect([RELEASE; 3], Format::FLOOR);

    let forward = rollout.roll(Path::new(CACHED));
    let upgrade = rollout.upgrade();
    rollout.cluster.nodes.iter().for_each(Node::wait_clean_status);
    assert_cost_no_more(&restart, &[("raise", raise), ("forward", forward), ("upgrade", upgrade)]);
}

/// Checks that a node does all but take writes, and advises the raise.
fn assert_waits_for_raise(node: &Node, cluster: &Cluster, written: &Written) {
    let advice = format!("`cachecli transfer {}`", node.name);
    node.wait_warning(&advice);
    assert!(!is_ready(node));

    let refusal = node.user().set("refused", "v").unwrap_err().to_string();
    assert!(refusal.contains(&advice), "{refusal}");
    let mut client = RespClient::to(&node.address);
    let refusal = client.ask(&["SET", "refused", "v"]).text();
    assert!(refusal.starts_with('-') && refusal.contains(&advice), "{refusal}");

    cluster.nodes[0].user().set_patiently("replicated", "v");
    cluster.wait_caught_up();
    assert_eq!(client.ask(&["MGET", "replicated", "refused"]).text(), "*[$v $-1]");
    written.verify(&mut node.user(), Consistency::Linearizable);

    let backup = cluster.dir.path().join("backup");
    cli(CACHECLI, node, &format!("backup {}", backup.display()), 0);
    cli(CACHECLI, node, &format!("backup --check {}", backup.display()), 0);
}

#[test]
#[ignore = "needs the previous release: run `make upgrades`"]
fn without_the_first_step_an_upgrade_or_a_transfer_raises_the_format_and_the_rollout_goes_on() {
    for remedy in ["upgrade", "transfer node3"] {
        let mut rollout = start();
        let load = Load::start(&rollout.cluster, "earlier", 6);
        load.wait_for(200);
        let earlier = load.stop();

        rollout.under_load(|cluster, load| {
            replace(&mut cluster.nodes[2], Path::new(CACHED));
            assert_waits_for_raise(&cluster.nodes[2], cluster, &earlier);
            load.wait_for(200);
            wait_for_format(&cluster.nodes, OLD_FLOOR);

            cli(CACHECLI, &cluster.nodes[2], remedy, 0);
            wait_for_format(&cluster.nodes, Format::FLOOR);
            wait_ready(cluster, 2);
            assert!(is_ready(&cluster.nodes[2]));
            cluster.nodes.iter().for_each(application::assert_works);

            for node in 0..2 {
                replace(&mut cluster.nodes[node], Path::new(CACHED));
                wait_ready(cluster, node);
                load.wait_for(200);
            }
        });

        rollout.written.push(earlier);
        rollout.expect([VERSION; 3], Format::FLOOR);
        rollout.verify();
        rollout.cluster.nodes.iter().for_each(application::assert_works);
        rollout.cluster.nodes.iter().for_each(Node::wait_clean_status);
    }
}

/// Starts two of the three nodes of a stopped cluster in format 1, and waits for their raise.
fn start_most_in_format_1() -> Cluster {
    let mut cluster = Cluster::empty(&COMPACTING);
    (0..3).for_each(|_| _ = cluster.add());
    bootstrap(&cluster.nodes, Format::V1);
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    wait_for_format(&cluster.nodes[..2], Format::FLOOR);
    cluster
}

#[test]
fn a_stopped_cluster_in_format_1_starts_without_one_member_which_returns_later() {
    for needs_snapshot in [false, true] {
        let mut cluster = start_most_in_format_1();
        cluster.nodes[0].user().set_patiently("k", "v");

        // The absent member will connect with the provisional key.
        assert!(cluster.nodes[..2].iter().all(|node| keys(node).contains(&provisional_key())));
        cluster.nodes[cluster.wait_leader()].wait_warning("the old node key stays valid");
        if needs_snapshot {
            cluster.outrun_absent_nodes();
        }

        cluster.nodes[2].start();
        wait_ready(&cluster, 2);
        if needs_snapshot {
            cluster.wait_restored(2);
        }
        wait_until_provisional_key_is_replaced(&cluster);
        assert_eq!(cluster.nodes[2].user().get("k").unwrap().unwrap(), "v");

        // No node derives the key again at its next start.
        for node in 0..3 {
            replace(&mut cluster.nodes[node], Path::new(CACHED));
            wait_ready(&cluster, node);
        }
        wait_until_provisional_key_is_replaced(&cluster);
        cluster.nodes.iter().for_each(Node::wait_clean_status);
    }
}

/// Any caller that knows the cluster's id could prove that key, and get past the password.
#[test]
fn a_cluster_takes_no_password_until_the_provisional_key_is_replaced() {
    let mut cluster = start_most_in_format_1();
    let mut client = RespClient::to(&cluster.nodes[0].address);
    let mut add_user = || client.ask(&["ACL", "SETUSER", "shop", "on", ">secret"]).text();
    eventually("the change is refused for the missing member", || {
        let reply = add_user();
        assert!(reply.starts_with('-'), "{reply}");
        if reply.contains("remove these members first: node3") { Ok(()) } else { Err(reply) }
    });

    cluster.nodes[2].start();
    wait_until_provisional_key_is_replaced(&cluster);
    eventually("the change is made", || {
        let reply = add_user();
        if reply == "+OK" { Ok(()) } else { Err(reply) }
    });
}
