//! WATCH on an absent key: which entries make EXEC fail, and which don't.

use raftcache::acl::{AuthContext, Calls};
use raftcache::protocol::resp::find_declaration;
use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{
    Answer, Batch, Command, Condition, Consistency, Expiry, Guard, Key, Reply, Request,
};

use crate::cluster::Cluster;
use crate::members::settled;
use crate::{all_agree, set, together, with_small_journals};

/// The connection that watches.
const WATCHER: u64 = 9;

fn key(name: &str) -> Key {
    Key::new(name.to_owned())
}

fn delete(name: &str) -> Request {
    Request::run(Command::Delete(key(name)))
}

/// Sends a request of the watcher, as the session of a Redis client makes it.
fn send(cluster: &mut Cluster, node: NodeId, batch: Batch, calls: Calls) -> (NodeId, Ticket) {
    // This number is above those of the connection's earlier requests.
    let ticket = Ticket { connection: WATCHER, number: (1 << 32) + cluster.now_ms };
    let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
    let auth = AuthContext { calls, ..AuthContext::default() };
    cluster.input(node, Input::Request { ticket, request, auth });
    (node, ticket)
}

fn send_watch(cluster: &mut Cluster, node: NodeId, name: &str) -> (NodeId, Ticket) {
    let calls = Calls::One(find_declaration(b"watch").unwrap());
    send(cluster, node, Batch::of(Command::Get(key(name))), calls)
}

fn watch(cluster: &mut Cluster, node: NodeId, name: &str) {
    let asked = send_watch(cluster, node, name);
    assert_eq!(cluster.wait_for(asked), Reply::Answers(vec![Answer::Item(None)]));
}

/// Waits until all nodes have applied the log, and returns whether an EXEC then succeeds.
fn executes(cluster: &mut Cluster, node: NodeId, name: &str) -> bool {
    all_agree(cluster);
    let guards = vec![Guard { key: key(name), version: 0 }];
    let batch = Batch { guards, commands: vec![Command::set(key("result"), "v")] };
    let calls = Calls::Many(vec![(find_declaration(b"set").unwrap(), 1)].into());
    let asked = send(cluster, node, batch, calls);
    match cluster.wait_for(asked) {
        Reply::Answers(_) => true,
        Reply::GuardFailed => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_snapshot_that_hides_the_life_of_a_key_makes_exec_fail() {
    let mut cluster = with_small_journals(3);
    let [leader, away, other] = cluster.roles();
    watch(&mut cluster, away, "lock");
    cluster.cut(away, leader);
    cluster.cut(away, other);
    cluster.call(leader, 1, set("lock", "taken"));
    cluster.call(leader, 1, delete("lock"));
    for number in 0..300 {
        cluster.call(leader, 1, set("other", &format!("value {number}")));
    }
    cluster.cut_links.clear();
    cluster.run_until("the snapshot", |cluster| cluster.nodes[&away].files.received > 0);
    assert!(!executes(&mut cluster, away, "lock"));

    watch(&mut cluster, away, "lock");
    assert!(executes(&mut cluster, away, "lock"));
}

#[test]
fn entries_from_before_watch_do_not_count_at_a_follower_that_applies_them_later() {
    let mut cluster = settled(3);
    let [leader, behind, _] = cluster.roles();
    cluster.cut(behind, leader);
    cluster.call(leader, 1, set("lock", "taken"));
    cluster.call(leader, 1, delete("lock"));
    let asked = send_watch(&mut cluster, behind, "lock");
    cluster.run_ms(1);
    cluster.cut_links.clear();
    assert!(matches!(cluster.wait_for(asked), Reply::Answers(_)));
    assert!(executes(&mut cluster, behind, "lock"));
}

/// Behind a write of its connection, the leader serves a WATCH.
#[test]
fn a_forwarded_watch_counts_the_entries_after_the_leaders_reply() {
    for is_created_later in [false, true] {
        let mut cluster = settled(3);
        let [leader, follower, _] = cluster.roles();
        cluster.send(follower, WATCHER, set("lock", "own"));
        cluster.send(follower, WATCHER, delete("lock"));
        watch(&mut cluster, follower, "lock");
        if is_created_later {
            cluster.call(leader, 1, set("lock", "taken"));
            cluster.call(leader, 1, delete("lock"));
        }
        assert_eq!(executes(&mut cluster, follower, "lock"), !is_created_later);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_removal_of_a_key_that_had_expired_before_watch_is_no_change() {
    let mut cluster = settled(3);
    let leader = cluster.leader().unwrap();
    let expiring = |name: &str, after_ms| Command::Set {
        key: key(name),
        value: "v".into(),
        expiry: Expiry::AfterMs(after_ms),
        condition: Condition::Always,
    };
    // An entry removes only a few keys, and the watched one is the last.
    let due_at_ms = cluster.now_ms + 500;
    for first in (0..40_000).step_by(10_000) {
        let ttl_ms = due_at_ms - cluster.now_ms;
        let commands = (first..first + 10_000).map(|number| expiring(&number.to_string(), ttl_ms));
        cluster.call(leader, 1, together(commands.collect()));
    }
    let ttl_ms = due_at_ms + 2 - cluster.now_ms;
    cluster.call(leader, 1, together(vec![expiring("lock", ttl_ms)]));
    let keys = |cluster: &Cluster| cluster.nodes[&leader].router.group().fsm().keys();
    cluster.run_until("the first removals", |cluster| keys(cluster) < 25_000);
    watch(&mut cluster, leader, "lock");
    assert!(keys(&cluster) > 0, "the key was removed before WATCH");
    cluster.run_until("all removals", |cluster| keys(cluster) == 0);
    assert!(executes(&mut cluster, leader, "lock"));
}

#[test]
fn a_node_that_has_not_served_the_watch_makes_exec_fail() {
    let mut cluster = settled(3);
    let [leader, follower, _] = cluster.roles();
    watch(&mut cluster, leader, "lock");
    assert!(!executes(&mut cluster, follower, "lock"));
    assert!(executes(&mut cluster, leader, "lock"));
}
