//! Members join and leave while nodes fail and clients write.

use raftcache::raft::{NodeId, Recovered};
use raftcache::replica::group::{Peer, Ticket};
use raftcache::request::{ErrorKind, Reply, Request};
use raftcache::util::format::Program;

use crate::cluster::{CLUSTER, Cluster, id};
use crate::tiers::few_or_all;
use crate::{error, get, increment, is_stored, members, set, value};

/// A request that was sent: the node, and the ticket on it.
type Asked = (NodeId, Ticket);

pub fn join(number: u128) -> Request {
    Request::Join { name: format!("node{number}"), peer_address: format!("peer{number}") }
}

pub fn leave(node: NodeId) -> Request {
    Request::Leave { name: format!("node{}", node.0) }
}

pub fn is_voter(cluster: &Cluster, node: NodeId) -> bool {
    cluster.leader().is_some_and(|leader| {
        cluster.nodes[&leader].router.group().raft().membership().is_voter(node)
    })
}

/// A cluster whose leader has received replies from all nodes.
pub fn settled(voters: u128) -> Cluster {
    let mut cluster = Cluster::new(voters);
    cluster.run_ms(1000);
    cluster
}

#[track_caller]
pub fn assert_refused(reply: Reply, part: &str) {
    let (kind, reason) = error(&reply);
    assert!(kind == ErrorKind::Refused && reason.contains(part), "no {part:?} in {reply:?}");
}

/// Repeats a request to the current leader until the cluster is as it should be.
fn repeat_until(cluster: &mut Cluster, request: &Request, is_done: impl Fn(&Cluster) -> bool) {
    for _ in 0..20 {
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        if is_done(cluster) {
            return;
        }
        let leader = cluster.leader().unwrap();
        cluster.call(leader, 50, request.clone());
        cluster.run_ms(500);
    }
    panic!("{request:?} has no effect");
}

/// Returns a cluster, a request that adds or removes a member, and that member. The cluster is
/// large enough to lose one node, both with the old members and with the new ones.
fn prepare_change(change: &str) -> (Cluster, Request, NodeId) {
    let mut cluster = Cluster::new(if change == "join" { 3 } else { 4 });
    cluster.run_ms(100);
    match change {
        "join" => {
            cluster.start_newcomer(4);
            (cluster, join(4), id(4))
        }
        "leave" => {
            let follower = cluster.follower();
            (cluster, leave(follower), follower)
        }
        _ => {
            let leader = cluster.leader().unwrap();
            (cluster, leave(leader), leader)
        }
    }
}

/// A change of the members takes several steps. In each run of the test, the leader fails a
/// millisecond later. The remaining nodes must work, either with the old members or with the new
/// ones, and a repeated request must complete the change.
#[test]
fn a_change_of_members_survives_a_failover_at_any_moment() {
    for change in ["join", "leave", "leave of the leader"] {
        for moment in 0..few_or_all(3, 150) {
            let (mut cluster, request, node) = prepare_change(change);
            let leader = cluster.leader().unwrap();
            let through = *cluster.nodes.keys().find(|&&n| n != leader && n != node).unwrap();
            cluster.send(through, 1, request.clone());
            let before = cluster.send(through, 2, set("before", "v"));
            cluster.run_ms(moment);
            let Some(failed) = cluster.leader() else { continue };
            let journal: Recovered = cluster.kill(failed);
            let what = format!("{change}, {moment} ms");
            cluster.run_until(&what, |cluster| cluster.leader().is_some());
            let reply = cluster.wait_for(before);
            let is_known = is_stored(&reply) || error(&reply).0 == ErrorKind::Unknown;
            assert!(is_known, "{what}: {reply:?}");
            assert!(is_stored(&cluster.call(through, 3, set("k", "v"))), "{what}");
            cluster.start(failed.0, journal);
            let joins = change == "join";
            repeat_until(&mut cluster, &request, |cluster| is_voter(cluster, node) == joins);
            let all = if joins { 4 } else { 3 };
            assert_eq!(members(&mut cluster).split(' ').count(), all, "{what}");
            assert!(is_stored(&cluster.call(through, 4, set("k", "w"))), "{what}");
            assert_eq!(value(&cluster.call(through, 4, get("k"))).as_deref(), Some("w"), "{what}");
        }
    }
}

/// Sends increments to one node, one after the other, and measures the slowest.
struct Writer {
    node: NodeId,
    asked: Option<(Asked, u64)>,
    done: i64,
    slowest_ms: u64,
}

impl Writer {
    fn at(node: NodeId) -> Self {
        Self { node, asked: None, done: 0, slowest_ms: 0 }
    }

    /// Runs the cluster and writes during this time.
    fn run(&mut self, cluster: &mut Cluster, millis: u64) {
        for _ in 0..millis {
            let now_ms = cluster.now_ms;
            let (asked, since) = *self
                .asked
                .get_or_insert_with(|| (cluster.send(self.node, 1, increment("n")), now_ms));
            if let Some(reply) = cluster.replies.remove(&asked) {
                assert!(!matches!(reply, Reply::Error(..)), "{reply:?}");
                self.done += 1;
                self.slowest_ms = self.slowest_ms.max(cluster.now_ms - since);
                self.asked = None;
            }
            cluster.run_ms(1);
        }
    }
}

/// Two of three voters run, which is just a majority. If the new node counted as the fourth voter
/// too early, writes would wait for it.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_new_node_does_not_delay_writes_while_a_voter_is_down() {
    for newcomer_dies in [true, false] {
        let mut cluster = Cluster::new(3);
        let dead = cluster.follower();
        let journal = cluster.kill(dead);
        let leader = cluster.leader().unwrap();
        cluster.snapshot_log_bytes = u64::MAX;
        cluster.run_ms(1000);
        let mut writer = Writer::at(leader);
        writer.run(&mut cluster, 200);
        cluster.start_newcomer(4);
        // The new node can't catch up, because nothing becomes durable there.
        cluster.stuck_disks.insert(id(4));
        let joining = cluster.send(leader, 2, join(4));
        writer.run(&mut cluster, 1000);
        assert!(!is_voter(&cluster, id(4)), "a node with nothing on its disk has become a voter");
        assert!(writer.slowest_ms < 100, "a write took {} ms", writer.slowest_ms);
        cluster.stuck_disks.clear();
        if newcomer_dies {
            cluster.kill(id(4));
            writer.run(&mut cluster, 2000);
            assert!(!is_voter(&cluster, id(4)), "a failed node has become a voter");
        } else {
            writer.run(&mut cluster, 1000);
            assert!(is_voter(&cluster, id(4)), "the new node has caught up, but is no voter");
            assert_eq!(cluster.wait_for(joining), Reply::Done);
        }
        assert!(writer.slowest_ms < 100, "a write took {} ms", writer.slowest_ms);
        assert!(writer.done > 100, "{}", writer.done);
        cluster.start(dead.0, journal);
        cluster.run_ms(500);
        let through = *cluster.nodes.keys().find(|&&node| node != leader).unwrap();
        cluster.run_until("the last write", |cluster| {
            writer.asked.is_none_or(|(asked, _)| cluster.replies.contains_key(&asked))
        });
        let total = writer.done + i64::from(writer.asked.is_some());
        assert_eq!(value(&cluster.call(through, 5, get("n"))), Some(total.to_string()));
    }
}

/// The follower may learn of the new leader before the old one's refusal arrives, or instead.
#[test]
fn a_leader_is_removed_through_a_follower_that_gets_no_reply_from_it() {
    let mut cluster = settled(4);
    let leader = cluster.leader().unwrap();
    let through = *cluster.nodes.keys().rfind(|&&node| node != leader).unwrap();
    let leaving = cluster.send(through, 1, leave(leader));
    cluster.run_until("the handover", |cluster| cluster.raft(leader).is_transferring());
    cluster.cut(leader, through);
    assert_eq!(cluster.wait_for(leaving), Reply::Done);
    assert_eq!(members(&mut cluster).split(' ').count(), 3);
}

/// The leader is removed under load, and then the next leader. Each write through the other nodes
/// takes effect exactly once.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn two_leaders_are_removed_one_after_the_other_under_load() {
    let mut cluster = Cluster::new(4);
    cluster.run_ms(100);
    let mut asked = Vec::new();
    for left in [3, 2] {
        let leader = cluster.leader().unwrap();
        let others: Vec<NodeId> =
            cluster.nodes.keys().copied().filter(|&node| node != leader).collect();
        let leaving = cluster.send(others[0], 90, leave(leader));
        for round in 0..500 {
            for &node in &others {
                asked.push(cluster.send(node, node.0 as u64, increment("n")));
            }
            if round % 2 == 0 {
                cluster.run_ms(1);
            }
        }
        assert_eq!(cluster.wait_for(leaving), Reply::Done);
        cluster.run_until("the node to learn of its removal", |cluster| {
            cluster.nodes[&leader].removed
        });
        assert_eq!(members(&mut cluster).split(' ').count(), left);
        for asked in asked.iter().filter(|(node, _)| others.contains(node)) {
            cluster.run_until("an answer", |cluster| cluster.replies.contains_key(asked));
        }
        cluster.kill(leader);
    }
    for asked in &asked {
        let reply = cluster.wait_for(*asked);
        assert!(!matches!(reply, Reply::Error(..)), "{reply:?}");
    }
    let one = *cluster.nodes.keys().next().unwrap();
    let total = asked.len().to_string();
    assert_eq!(value(&cluster.call(one, 91, get("n"))), Some(total));
}

/// A node that was cut off when it was removed doesn't know of its removal. It tries to be elected
/// for ever, but the other nodes keep their leader.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_removed_node_that_does_not_know_it_does_no_harm() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let leader = cluster.leader().unwrap();
    let out = cluster.follower();
    for node in 1..=3 {
        cluster.cut_links.insert((id(node), out));
    }
    // The node's own messages arrive, so the leader counts it as alive and accepts the removal.
    let other = *cluster.nodes.keys().find(|&&node| node != leader && node != out).unwrap();
    assert_eq!(cluster.call(leader, 1, leave(out)), Reply::Done);
    let term = cluster.nodes[&leader].router.group().raft().term();
    let mut writer = Writer::at(other);
    writer.run(&mut cluster, 10_000);
    assert!(writer.slowest_ms < 100, "a write took {} ms", writer.slowest_ms);
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.nodes[&leader].router.group().raft().term(), term);
    assert!(!cluster.nodes[&out].removed, "the node was cut off, but knows of its removal");
    // When the node can receive messages again, it does no harm, either.
    cluster.cut_links.clear();
    writer.run(&mut cluster, 3000);
    assert_eq!(cluster.leader(), Some(leader));
    assert!(writer.slowest_ms < 100, "a write took {} ms", writer.slowest_ms);
}

/// A join request may name the leader itself with a loopback address, which other machines can't
/// use. The leader's known address must stay.
#[test]
fn a_leader_keeps_its_address_if_it_finds_itself_at_a_loopback_address() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    let name = format!("node{}", leader.0);
    let here = "127.0.0.1:4001".to_owned();
    let known = Peer {
        program: Program::current(),
        node: leader,
        cluster: Some(CLUSTER),
        name: name.clone(),
        client_address: "127.0.0.1:3001".to_owned(),
        rebuild: false,
        member: true,
        run: cluster.nodes[&leader].run,
        machine_limit_bytes: None,
        read_replica: false,
    };
    cluster.nodes_by_address.insert(here.clone(), known);
    let address = |cluster: &Cluster| {
        let raft = cluster.nodes[&leader].router.group().raft();
        raft.membership().get(leader).unwrap().peer_address.clone()
    };
    let before = address(&cluster);
    let reply = cluster.call(leader, 1, Request::Join { name, peer_address: here });
    assert_eq!((reply, address(&cluster)), (Reply::Done, before));
}
