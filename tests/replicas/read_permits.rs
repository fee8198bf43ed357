//! Reads that a node serves between two turns, and reads that have to wait.

use raftcache::acl::AuthContext;
use raftcache::raft::{NodeId, ReadId, ReadMode};
use raftcache::replica::group::{Input, ReadPermit};
use raftcache::request::{Answer, Command, Expiry, Key, Reply, Request};

use crate::cluster::{Cluster, id};
use crate::members::settled;
use crate::{error, get, is_stored, set, set_for, value};

/// What a node replies to a GET without waiting for a turn: `None` if the read has to wait, and an
/// empty text if the key doesn't exist.
pub fn read_without_turn(
    cluster: &mut Cluster,
    node: NodeId,
    connection: u64,
    key: &str,
) -> Option<String> {
    read_with(ReadPermit::default(), cluster, node, connection, key)
}

/// The same, with this permit.
pub fn read_with(
    mut permit: ReadPermit,
    cluster: &mut Cluster,
    node: NodeId,
    connection: u64,
    key: &str,
) -> Option<String> {
    let now = cluster.now_at(node);
    let router = &mut cluster.nodes.get_mut(&node).unwrap().router;
    let auth = AuthContext::default();
    let reply = router.try_serve_read(&mut permit, connection, &get(key), &auth, || now);
    reply.map(|reply| value(&reply).unwrap_or_default())
}

/// Requests a read index for a GET, as a front end does.
pub fn request_read_index(cluster: &mut Cluster, node: NodeId, connection: u64) -> Option<ReadId> {
    cluster.request_turn(node);
    let router = &mut cluster.nodes.get_mut(&node).unwrap().router;
    router.request_read_index(connection, &get("k"), &AuthContext::default())
}

/// Returns the id of a read whose read index the node has applied.
pub fn confirmed_read(cluster: &mut Cluster, node: NodeId, connection: u64) -> ReadId {
    let id = request_read_index(cluster, node, connection).expect("the read needs no turn");
    cluster.run_until("the read index", |it| {
        it.nodes[&node].router.group().confirmed_read() >= Some(id)
    });
    id
}

/// Pauses the machine of the leader, whose clocks stand still, until another leader has stored two
/// keys. Returns the replies to a GET of one and a DEL of the other, which reach the old leader first.
fn ask_paused_leader(read_mode: ReadMode) -> [Reply; 2] {
    let mut cluster = Cluster::with_read_mode(3, read_mode);
    cluster.run_ms(500);
    let [old, one, another] = cluster.roles();
    let paused_at = cluster.now_ms;
    cluster.paused.insert(old);
    [one, another].into_iter().for_each(|follower| cluster.cut(old, follower));
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(old));
    for key in ["k", "session"] {
        assert!(is_stored(&cluster.call(one, 1, set(key, "new"))));
    }

    cluster.stood_still_ms.insert(old, cluster.now_ms - paused_at);
    cluster.paused.clear();
    let delete = Request::run(Command::Delete(Key::new("session")));
    let asked = [cluster.send(old, 1, get("k")), cluster.send(old, 2, delete)];
    cluster.run_ms(10);
    cluster.cut_links.clear();
    asked.map(|asked| cluster.wait_for(asked))
}

#[test]
fn a_leader_whose_clocks_stood_still_serves_nothing_old_unless_it_has_a_lease() {
    let found_nothing = Reply::Answers(vec![Answer::Integer(0)]);
    let [read, deleted] = ask_paused_leader(ReadMode::default());
    assert_eq!(value(&read).as_deref(), Some("new"));
    assert_eq!(deleted, Reply::Answers(vec![Answer::Integer(1)]));

    let [read, deleted] = ask_paused_leader(ReadMode::Lease);
    assert_eq!((value(&read), deleted), (None, found_nothing), "this is the trade of a lease");
}

#[test]
fn the_only_voter_needs_no_read_index() {
    let mut cluster = settled(1);
    cluster.call(id(1), 1, set("k", "v"));
    assert_eq!(read_without_turn(&mut cluster, id(1), 2, "k").as_deref(), Some("v"));
}

#[test]
fn every_node_serves_a_read_between_turns_once_it_has_applied_the_read_index() {
    let mut cluster = settled(3);
    let [leader, ..] = cluster.roles();
    for node in (1..=3).map(id) {
        let written = format!("for {node}");
        assert!(is_stored(&cluster.call(leader, 1, set("k", &written))));

        let id = request_read_index(&mut cluster, node, 2).unwrap();
        assert_eq!(read_with(ReadPermit::After(id), &mut cluster, node, 2, "k"), None);
        cluster.run_ms(4);
        assert_eq!(read_with(ReadPermit::After(id), &mut cluster, node, 2, "k"), Some(written));

        // Logins and scripts take a lease as proof that the node is up to date from now on.
        assert_eq!(read_without_turn(&mut cluster, node, 2, "k"), None);
        assert!(!cluster.nodes[&node].router.has_read_lease(cluster.now()));
    }
}

/// Only a turn answers with MOVED.
#[test]
fn a_follower_serves_no_read_between_turns_at_its_cluster_port() {
    let mut cluster = Cluster::with(3, |cluster| cluster.with_ports.extend((1..=3).map(id)));
    cluster.run_ms(1000);
    let follower = cluster.follower();
    // The router learns of a new connection only in the turn that asks for its first read index.
    cluster.input(follower, Input::ClusterClient(2));
    let id = confirmed_read(&mut cluster, follower, 2);

    assert_eq!(read_with(ReadPermit::After(id), &mut cluster, follower, 2, "k"), None);
    assert_eq!(request_read_index(&mut cluster, follower, 2), None);
    assert!(error(&cluster.call(follower, 2, get("k"))).1.starts_with("MOVED "));
}

#[test]
fn only_a_leader_with_a_lease_serves_reads_at_once() {
    let mut cluster = Cluster::with_read_mode(3, ReadMode::Lease);
    let leader = cluster.leader().unwrap();
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    cluster.run_ms(100);
    for node in (1..=3).map(id) {
        let expected = (node == leader).then(|| "v".to_owned());
        assert_eq!(read_without_turn(&mut cluster, node, 2, "k"), expected, "{node}");
    }
    let now = cluster.now();
    let router = &mut cluster.nodes.get_mut(&leader).unwrap().router;
    let mut is_served = |request: Request| {
        router
            .try_serve_read(&mut ReadPermit::default(), 2, &request, &Default::default(), || now)
            .is_some()
    };
    assert!(
        !is_served(set("k", "w")) && !is_served(Request::Status),
        "a request that reads no key was served without a turn"
    );
}

/// A client that sends a SET and a GET of the same key in one packet must get the new value.
#[test]
fn a_read_does_not_overtake_a_write_of_its_connection() {
    let mut cluster = Cluster::with_read_mode(3, ReadMode::Lease);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set("k", "old"));
    let asked = cluster.send(leader, 1, set("k", "new"));
    cluster.run_until("the write in the log", |cluster| {
        let raft = cluster.nodes[&leader].router.group().raft();
        raft.last() > raft.applied()
    });
    assert_eq!(read_without_turn(&mut cluster, leader, 1, "k"), None);
    assert_eq!(read_without_turn(&mut cluster, leader, 2, "k").as_deref(), Some("old"));
    assert!(is_stored(&cluster.wait_for(asked)));
    assert_eq!(read_without_turn(&mut cluster, leader, 1, "k").as_deref(), Some("new"));
}

/// A key is gone only when the log says so, because an entry that isn't applied yet may give it a
/// later expiry time.
#[test]
fn a_read_waits_for_log_time() {
    let mut cluster = Cluster::with_read_mode(3, ReadMode::Lease);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set_for("k", "v", Expiry::AfterMs(50)));
    assert_eq!(read_without_turn(&mut cluster, leader, 1, "k").as_deref(), Some("v"));
    // Nothing is applied while the leader is paused.
    cluster.paused.insert(leader);
    cluster.run_ms(60);
    assert_eq!(
        read_without_turn(&mut cluster, leader, 1, "k"),
        None,
        "the log has not decided yet whether the key has expired"
    );
    assert_eq!(
        read_without_turn(&mut cluster, leader, 1, "other").as_deref(),
        Some(""),
        "a key that doesn't exist"
    );
    cluster.paused.clear();
    cluster.run_ms(100);
    assert_eq!(read_without_turn(&mut cluster, leader, 1, "k").as_deref(), Some(""));
}

#[test]
fn without_a_lease_reads_wait_for_a_turn() {
    let mut cluster = Cluster::with_read_mode(3, ReadMode::Lease);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set("k", "old"));
    cluster.paused.insert(leader);
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    let other = cluster.leader().unwrap();
    assert_eq!(read_without_turn(&mut cluster, leader, 1, "k"), None, "the lease has expired");
    assert_eq!(
        read_without_turn(&mut cluster, other, 1, "k"),
        None,
        "no entry of the new term is committed"
    );
    cluster.run_ms(100);
    assert_eq!(read_without_turn(&mut cluster, other, 1, "k").as_deref(), Some("old"));

    let mut cluster = Cluster::with_read_mode(3, ReadMode::ReadIndex);
    let leader = cluster.leader().unwrap();
    cluster.run_ms(100);
    assert_eq!(
        read_without_turn(&mut cluster, leader, 1, "k"),
        None,
        "the leader has to ask its followers"
    );
}
