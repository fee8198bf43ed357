//! `AwaitDurable`, the request behind the Redis commands WAIT and WAITAOF. It tells clients on how
//! many disks their writes are.

use std::time::Duration;

use raftcache::raft::NodeId;
use raftcache::replica::group::Input;
use raftcache::request::{Answer, ErrorKind, Reply, Request};

use crate::cluster::{Cluster, id, remaining_node};
use crate::members::settled;
use crate::{error, is_stored, set};

/// A request that waits for the leader's disk and this many others.
fn durable(others: u32, ms: u64) -> Request {
    Request::AwaitDurable { others, own: true, within: Duration::from_millis(ms) }
}

/// The number of followers' disks in the reply, and 1 if the leader's disk counts as well.
fn holders(reply: &Reply) -> (i64, i64) {
    match reply {
        Reply::Answers(answers) => match answers[..] {
            [Answer::Integer(others), Answer::Integer(own)] => (others, own),
            _ => panic!("{answers:?}"),
        },
        other => panic!("{other:?}"),
    }
}

fn cut_off(cluster: &mut Cluster, node: NodeId) {
    for other in (1..=3).map(id).filter(|&other| other != node) {
        cluster.cut_links.extend([(node, other), (other, node)]);
    }
}

#[test]
fn a_node_that_is_cut_off_counts_only_when_it_is_back() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    for through in 1..=3 {
        let away = (1..=3).map(id).find(|&node| node != leader && node != id(through)).unwrap();
        cut_off(&mut cluster, away);
        let write = cluster.send(id(through), 1, set("k", "v"));
        let enough = cluster.send(id(through), 1, durable(1, 1000));
        let asked_at = cluster.now().time;
        let all = cluster.send(id(through), 1, durable(2, 200));
        assert!(is_stored(&cluster.wait_for(write)));
        assert_eq!(holders(&cluster.wait_for(enough)), (1, 1));
        assert!(cluster.now().time.since(asked_at) < Duration::from_millis(200));
        assert_eq!(holders(&cluster.wait_for(all)), (1, 1));
        assert!(cluster.now().time.since(asked_at) >= Duration::from_millis(200));
        let all = cluster.send(id(through), 1, durable(2, 2000));
        cluster.run_ms(50);
        assert_eq!(cluster.reply(all), None);
        cluster.cut_links.clear();
        assert_eq!(holders(&cluster.wait_for(all)), (2, 1));
    }
}

/// The request covers all writes before it in the pipeline, even if they aren't committed yet.
#[test]
fn a_write_that_is_not_committed_yet_is_covered() {
    let mut cluster = settled(3);
    let leader = cluster.leader().unwrap();
    cut_off(&mut cluster, leader);
    cluster.send(leader, 1, set("k", "v"));
    let asked = cluster.send(leader, 1, durable(1, 100));
    assert_eq!(holders(&cluster.wait_for(asked)), (0, 1), "only the leader's disk has it");
}

#[test]
fn the_next_leader_counts_again() {
    let mut cluster = Cluster::new(3);
    let old = cluster.leader().unwrap();
    let follower = cluster.follower();
    assert!(is_stored(&cluster.call(follower, 1, set("k", "v"))));
    let away = remaining_node(old, follower);
    cut_off(&mut cluster, away);
    assert!(is_stored(&cluster.call(follower, 1, set("k", "w"))));
    let [at_old, at_follower] = [old, follower].map(|node| cluster.send(node, 1, durable(2, 3000)));
    cluster.run_ms(50);
    // The leader that counts is cut off, and the third node is back.
    cluster.cut_links.clear();
    cut_off(&mut cluster, old);
    assert_eq!(
        error(&cluster.wait_for(at_old)).0,
        ErrorKind::NoLeader,
        "the old leader finds no other node"
    );
    assert_eq!(holders(&cluster.wait_for(at_follower)), (1, 1), "the new leader and one follower");
}

/// A committed write is on the disks of a majority, but not necessarily on the leader's.
#[test]
fn the_leaders_own_disk_is_counted_separately() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader().unwrap();
    cluster.stuck_disks.insert(leader);
    assert!(is_stored(&cluster.call(leader, 1, set("k", "v"))));
    let [soon, late] = [20, 200].map(|ms| cluster.send(leader, 1, durable(2, ms)));
    assert_eq!(holders(&cluster.wait_for(soon)), (2, 0));
    assert_eq!(cluster.reply(late), None);
    cluster.stuck_disks.clear();
    assert_eq!(holders(&cluster.wait_for(late)), (2, 1));
}

/// Otherwise the node would remember the connection for ever.
#[test]
fn the_request_of_a_closed_connection_is_not_forwarded_to_the_next_leader() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let (old, node) = (cluster.leader().unwrap(), cluster.follower());
    cluster.kill(old);
    let asked = [node, remaining_node(old, node)].map(|node| {
        let asked = cluster.send(node, 1, durable(1, 100));
        cluster.input(node, Input::ConnectionClosed { connection: 1 });
        asked
    });
    cluster.run_ms(4000);
    for asked in asked {
        assert_eq!(cluster.nodes[&asked.0].router.counts().forwarded, 1);
        assert_eq!(cluster.reply(asked), None);
    }
}

#[test]
fn a_leader_that_steps_down_does_not_pass_on_the_wait_of_a_closed_connection() {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(100);
    let old = cluster.leader().unwrap();
    cluster.send(old, 1, durable(5, 1000));
    cluster.input(old, Input::ConnectionClosed { connection: 1 });
    assert_eq!(cluster.call(old, 2, Request::Transfer { to: None }), Reply::Done);
    cluster.run_ms(100);
    assert_eq!(cluster.nodes[&old].router.counts().forwarded, 0);
}
