//! WATCH on an absent key: which entries make EXEC fail, and which don't.

use raftcache::acl::{AuthContext, Calls};
use raftcache::protocol::resp::find_declaration;
use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{
    Answer, Batch, Call, Command, Condition, Consistency, Expiry, Guard, Key, Reply, Request,
};

use crate::cluster::Cluster;
use crate::members::settled;
use crate::{all_agree, is_stored, set, together, with_small_journals};

/// The connection that watches.
const WATCHER: u64 = 9;

fn key(name: &str) -> Key {
    Key::new(name.to_owned())
}

fn delete(name: &str) -> Request {
    Request::run(Command::Delete(key(name)))
}

/// Sends a request of the watcher, as the session of a Redis client makes it.
fn send(
    cluster: &mut Cluster,
    (node, connection): (NodeId, u64),
    batch: Batch,
    calls: Calls,
) -> (NodeId, Ticket) {
    // This number is above those of the connection's earlier requests.
    let ticket = Ticket { connection, number: (1 << 32) + cluster.now_ms };
    let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
    let auth = AuthContext { calls, ..AuthContext::default() };
    cluster.input(node, Input::Request { ticket, request, auth });
    (node, ticket)
}

fn send_watch(cluster: &mut Cluster, client: (NodeId, u64), name: &str) -> (NodeId, Ticket) {
    let calls = Calls::One(find_declaration(b"watch").unwrap());
    send(cluster, client, Batch::of(Command::Get(key(name))), calls)
}

fn watch(cluster: &mut Cluster, node: NodeId, name: &str) {
    let asked = send_watch(cluster, (node, WATCHER), name);
    assert_eq!(cluster.wait_for(asked), Reply::Answers(vec![Answer::Item(None)]));
}

fn pop(name: &str) -> Command {
    Command::Call(Call::parse(0, &["LPOP", name]).unwrap())
}

/// Sends the EXEC of a connection that has watched an absent key.
fn send_exec(
    cluster: &mut Cluster,
    (node, connection): (NodeId, u64),
    name: &str,
    command: Command,
) -> (NodeId, Ticket) {
    let batch =
        Batch { guards: vec![Guard { key: key(name), version: 0 }], commands: vec![command] };
    let calls = Calls::Many(vec![(find_declaration(b"set").unwrap(), 1)].into());
    send(cluster, (node, connection), batch, calls)
}

fn has_passed(cluster: &mut Cluster, exec: (NodeId, Ticket)) -> bool {
    match cluster.wait_for(exec) {
        Reply::Answers(_) => true,
        Reply::GuardFailed => false,
        other => panic!("{other:?}"),
    }
}

/// Waits until all nodes have applied the log, and returns whether an EXEC then succeeds.
fn executes(cluster: &mut Cluster, node: NodeId, name: &str) -> bool {
    all_agree(cluster);
    let exec = send_exec(cluster, (node, WATCHER), name, Command::set(key("result"), "v"));
    has_passed(cluster, exec)
}

/// A cluster in which a commit takes long enough for other requests to arrive meanwhile.
fn with_slow_commits() -> Cluster {
    let mut cluster = settled(3);
    cluster.fsync_ms = 20;
    cluster
}

#[test]
fn a_key_that_unapplied_entries_create_and_delete_makes_exec_fail_at_every_node() {
    for role in [0, 1] {
        let mut cluster = with_slow_commits();
        let roles = cluster.roles();
        watch(&mut cluster, roles[role], "lock");
        cluster.send(roles[0], 1, set("lock", "taken"));
        let deletion = cluster.send(roles[0], 1, delete("lock"));
        cluster.run_ms(2);
        assert_eq!(cluster.reply(deletion), None);

        let write = Command::set(key("result"), "v");
        let exec = send_exec(&mut cluster, (roles[role], WATCHER), "lock", write);
        assert!(!has_passed(&mut cluster, exec));
    }
}

/// The first write sets the base of all versions, so the versions predicted before it are too low.
#[test]
fn a_key_that_is_created_and_deleted_right_behind_the_clusters_first_write_makes_exec_fail() {
    let mut cluster = with_slow_commits();
    let leader = cluster.leader().unwrap();
    let log_time_ms = |cluster: &Cluster| cluster.nodes[&leader].router.group().fsm().log_time_ms();
    watch(&mut cluster, leader, "lock");
    let other_watch = send_watch(&mut cluster, (leader, 2), "other");
    cluster.wait_for(other_watch);

    // The first write is synced alone, and the next entries arrive before its commit.
    cluster.send(leader, 1, set("first", "v"));
    cluster.run_ms(5);
    cluster.run_until("a sync", |cluster| cluster.now_ms.is_multiple_of(cluster.fsync_ms));
    assert_eq!(log_time_ms(&cluster), 0);
    cluster.send(leader, 1, set("lock", "taken"));
    let deletion = cluster.send(leader, 1, delete("lock"));
    // This EXEC makes the leader predict the entries before it.
    send_exec(&mut cluster, (leader, 2), "other", Command::set(key("other"), "v"));

    cluster.run_until("the first write", |cluster| log_time_ms(cluster) > 0);
    assert_eq!(cluster.reply(deletion), None);
    let exec = send_exec(&mut cluster, (leader, WATCHER), "lock", Command::set(key("result"), "v"));
    assert!(!has_passed(&mut cluster, exec));
}

#[test]
fn an_exec_that_only_reads_sees_the_life_of_a_key_in_its_own_pipeline() {
    for role in [0, 1] {
        let mut cluster = with_slow_commits();
        let node = cluster.roles()[role];
        watch(&mut cluster, node, "lock");
        for command in [Command::set(key("lock"), "own"), Command::Delete(key("lock"))] {
            send(&mut cluster, (node, WATCHER), Batch::of(command), Calls::Implied);
            cluster.run_ms(1);
        }
        let exec = send_exec(&mut cluster, (node, WATCHER), "lock", Command::Get(key("other")));
        assert!(!has_passed(&mut cluster, exec));
    }
}

#[test]
fn many_watched_pops_of_an_empty_queue_pass_and_share_their_commits() {
    let mut cluster = with_slow_commits();
    let [leader, follower, _] = cluster.roles();
    let workers = Vec::from_iter((100..200).map(|id| ([leader, follower][id as usize % 2], id)));
    for &worker in &workers {
        let asked = send_watch(&mut cluster, worker, "queue");
        cluster.wait_for(asked);
    }

    let start_ms = cluster.now_ms;
    let mut execs = Vec::new();
    for &worker in &workers {
        cluster.send(leader, 1, set("other", "v"));
        execs.push(send_exec(&mut cluster, worker, "queue", pop("queue")));
    }
    assert!(execs.into_iter().all(|exec| has_passed(&mut cluster, exec)));
    assert!(cluster.now_ms - start_ms < 4 * cluster.fsync_ms, "{} ms", cluster.now_ms - start_ms);
}

#[test]
fn the_flush_of_another_large_database_makes_no_exec_fail() {
    let mut cluster = with_slow_commits();
    let [leader, follower, _] = cluster.roles();
    let set_in_other = |number: u32| Command::set(Key { db: 1, ..key(&number.to_string()) }, "v");
    cluster.call(leader, 1, together((0..5000).map(set_in_other).collect()));
    watch(&mut cluster, follower, "lock");

    cluster.send(leader, 1, Request::run(Command::Clear { db: Some(1) }));
    cluster.run_ms(2);
    let exec = send_exec(&mut cluster, (follower, WATCHER), "lock", pop("lock"));
    assert!(has_passed(&mut cluster, exec));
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
    let asked = send_watch(&mut cluster, (behind, WATCHER), "lock");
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

#[test]
fn a_key_that_a_long_entry_creates_and_a_later_one_deletes_makes_exec_fail() {
    for role in [0, 1] {
        let mut cluster = Cluster::with(3, |cluster| cluster.applied_bytes_per_turn = 1);
        cluster.run_ms(500);
        let roles = cluster.roles();
        assert!(is_stored(&cluster.call(roles[0], 1, set("started", "v"))));
        all_agree(&mut cluster);
        watch(&mut cluster, roles[role], "lock");

        let names = ["a", "b", "lock", "c", "d"];
        let writes = Vec::from(names.map(|name| Command::set(key(name), "v")));
        let long = cluster.send(roles[0], 1, together(writes));
        cluster.run_until("an entry that takes several turns", |cluster| {
            cluster.nodes[&roles[role]].router.group().fsm().is_applying()
        });
        cluster.wait_for(long);
        cluster.call(roles[0], 1, delete("lock"));
        assert!(!executes(&mut cluster, roles[role], "lock"), "role {role}");
    }
}
