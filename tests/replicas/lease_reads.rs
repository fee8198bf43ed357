//! Reads that the leader serves without waiting for a turn, and reads that have to wait.

use raftcache::raft::{NodeId, ReadMode};
use raftcache::replica::group::ReadPermit;
use raftcache::request::{Expiry, Request};

use crate::cluster::{Cluster, id};
use crate::{get, is_stored, set, set_for, value};

/// What a node replies to a GET without waiting for a turn: `None` if the read has to wait, and an
/// empty text if the key doesn't exist.
pub fn read_without_turn(
    cluster: &mut Cluster,
    node: NodeId,
    connection: u64,
    key: &str,
) -> Option<String> {
    let now = cluster.now();
    let router = &mut cluster.nodes.get_mut(&node).unwrap().router;
    let reply = router.try_serve_read(
        &mut ReadPermit::default(),
        connection,
        &get(key),
        &Default::default(),
        || now,
    );
    reply.map(|reply| value(&reply).unwrap_or_default())
}

#[test]
fn only_the_leader_serves_reads_without_a_turn() {
    let mut cluster = Cluster::new(3);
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
    let mut cluster = Cluster::new(3);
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
    let mut cluster = Cluster::new(3);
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
    let mut cluster = Cluster::new(3);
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
