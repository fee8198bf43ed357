//! Writes that change nothing get no entry, and are linearizable all the same.

use raftcache::raft::{NodeId, ReadMode};
use raftcache::request::call::pubsub::{TopicKind, request_for};
use raftcache::request::{
    Answer, Call, Command, Condition, ErrorKind, Expiry, Key, Reply, Request, Value,
};

use crate::cluster::Cluster;
use crate::{error, get, is_stored, set, set_for, value};

const MODES: [ReadMode; 2] = [ReadMode::Lease, ReadMode::ReadIndex];

const READ: &str = "return redis.call('GET', 'k')";

fn start(read_mode: ReadMode) -> Cluster {
    let mut cluster = Cluster::with(3, |it| it.read_mode = read_mode);
    cluster.run_ms(200);
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, set("k", "old"));
    // The first run of a script stores its source.
    cluster.call(leader, 1, eval(READ));
    cluster.run_ms(200);
    cluster
}

fn call(args: &[&str]) -> Request {
    Request::run(Command::Call(Call::parse(0, args).unwrap()))
}

fn eval(text: &str) -> Request {
    call(&["EVAL", text, "0"])
}

fn lock(key: &'static str) -> Request {
    let (key, value, condition) = (Key::new(key), "mine".into(), Condition::IfAbsent);
    Request::run(Command::Set { key, value, expiry: Expiry::Never, condition })
}

fn delete(key: &'static str) -> Request {
    Request::run(Command::Delete(Key::new(key)))
}

fn returned(reply: Reply) -> Value {
    let Reply::Answers(mut answers) = reply else { panic!("{reply:?}") };
    let Answer::Value(value) = answers.remove(0) else { panic!("{answers:?}") };
    value.unpacked().unwrap()
}

fn last_index(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.raft(node).last().index.0
}

/// Cuts the leader off while it is paused, and lets the next one run a request.
fn depose(cluster: &mut Cluster, request: Request) -> NodeId {
    let [old, followers @ ..] = cluster.roles();
    cluster.paused.insert(old);
    followers.iter().for_each(|&follower| cluster.cut(old, follower));
    cluster.run_ms(3000);
    cluster.call(followers[0], 9, request);
    cluster.paused.clear();
    old
}

#[test]
fn they_need_no_disk_on_any_node() {
    for read_mode in MODES {
        let mut cluster = start(read_mode);
        let nodes @ [leader, ..] = cluster.roles();
        cluster.call(leader, 1, call(&["RPUSH", "list", "2", "1"]));
        cluster.run_ms(200);
        let before = last_index(&cluster, leader);
        cluster.stuck_disks.extend(nodes);
        for node in nodes {
            assert!(!is_stored(&cluster.call(node, 1, lock("k"))));
            assert_eq!(
                cluster.call(node, 1, delete("x")),
                Reply::Answers(vec![Answer::Integer(0)])
            );
            assert_eq!(returned(cluster.call(node, 1, call(&["RPOP", "x"]))), Value::Null);
            let sorted = ["1", "2"].map(|it| Value::Bytes(it.into())).into();
            assert_eq!(
                returned(cluster.call(node, 1, call(&["SORT", "list"]))),
                Value::List(sorted)
            );
        }
        assert_eq!(returned(cluster.call(leader, 1, eval(READ))), Value::Bytes("old".into()));
        assert_eq!(last_index(&cluster, leader), before, "{read_mode:?}");
    }
}

#[test]
fn a_pipeline_of_them_waits_for_one_read_index() {
    let mut cluster = start(ReadMode::ReadIndex);
    let (leader, began_ms) = (cluster.leader().unwrap(), cluster.now_ms);
    let asked = [(); 20].map(|()| cluster.send(leader, 1, lock("k")));
    asked.into_iter().for_each(|asked| assert!(!is_stored(&cluster.wait_for(asked))));
    assert!(cluster.now_ms - began_ms < 5, "{} ms", cluster.now_ms - began_ms);
}

#[test]
fn they_join_the_commit_of_a_later_write_instead_of_delaying_it() {
    for rest in [vec![set("other", "v")], vec![delete("k")], vec![get("k"), lock("k")]] {
        let mut cluster = start(ReadMode::ReadIndex);
        let leader = cluster.leader().unwrap();
        let index_before = last_index(&cluster, leader);
        let first = cluster.send(leader, 1, lock("k"));
        for request in rest {
            cluster.send(leader, 1, request);
        }

        cluster.run_ms(1);
        assert_eq!(last_index(&cluster, leader), index_before + 2);
        assert!(!is_stored(&cluster.wait_for(first)));
    }
}

#[test]
fn a_follower_takes_a_lock_whose_release_it_has_not_applied_yet() {
    for read_mode in MODES {
        let mut cluster = start(read_mode);
        let [leader, follower, _] = cluster.roles();
        cluster.call(leader, 1, delete("k"));
        assert!(is_stored(&cluster.call(follower, 1, lock("k"))), "{read_mode:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_deposed_leader_gives_no_old_answer() {
    for read_mode in MODES {
        for request in [lock("k"), eval(READ)] {
            let mut cluster = start(read_mode);
            let old = depose(&mut cluster, delete("k"));
            let reply = cluster.call(old, 1, request);
            assert!(matches!(error(&reply).0, ErrorKind::NoLeader | ErrorKind::Unknown));
        }
    }
}

#[test]
fn a_script_runs_again_if_the_term_ends_before_its_reply_is_confirmed() {
    let mut cluster = start(ReadMode::ReadIndex);
    let old = depose(&mut cluster, set("k", "new"));
    // The script is the first input after the pause, so the node still takes itself for the leader.
    let asked = cluster.send(old, 1, eval(READ));
    cluster.run_ms(1);
    cluster.cut_links.clear();
    assert_eq!(returned(cluster.wait_for(asked)), Value::Bytes("new".into()));
}

#[test]
fn they_keep_their_place_in_a_pipeline() {
    for read_mode in MODES {
        let mut cluster = start(read_mode);
        for node in cluster.roles() {
            let requests =
                [lock("k"), delete("k"), lock("k"), get("k"), set("k", "old"), eval(READ)];
            let asked = requests.map(|request| cluster.send(node, 1, request));
            let [taken, _, free, read, _, script] = asked.map(|asked| cluster.wait_for(asked));
            assert!(!is_stored(&taken) && is_stored(&free), "{read_mode:?}");
            assert_eq!(value(&read).unwrap(), "mine");
            assert_eq!(returned(script), Value::Bytes("old".into()));
            cluster.run_ms(200);
        }
    }
}

#[test]
fn they_stay_behind_a_script_of_their_pipeline_that_declares_no_key() {
    let mut cluster = start(ReadMode::ReadIndex);
    let leader = cluster.leader().unwrap();
    let requests = [lock("k"), eval("return redis.call('DEL', 'k')"), lock("k")];
    let [.., free] = requests.map(|request| cluster.send(leader, 1, request));
    assert!(is_stored(&cluster.wait_for(free)));
}

#[test]
fn a_script_that_has_read_an_uncommitted_write_waits_for_it() {
    let mut cluster = start(ReadMode::Lease);
    let [leader, followers @ ..] = cluster.roles();
    let other_key = "return redis.call('GET', 'other')";
    cluster.call(leader, 1, eval(other_key));
    cluster.call(leader, 1, eval(READ));
    cluster.stuck_disks.extend(followers);
    cluster.send(leader, 1, set("k", "new"));
    let asked = cluster.send(leader, 2, eval(READ));
    cluster.run_ms(20);
    assert_eq!(cluster.reply(asked), None);
    cluster.stuck_disks.clear();
    assert_eq!(returned(cluster.wait_for(asked)), Value::Bytes("new".into()));

    cluster.stuck_disks.extend(followers);
    cluster.send(leader, 1, set("k", "newer"));
    assert_eq!(returned(cluster.call(leader, 2, eval(other_key))), Value::Null);
}

/// Clients that kept trying a taken lock with a script appended an entry each, once one of them had.
#[test]
fn a_script_waits_for_no_entry_that_has_changed_nothing() {
    let mut cluster = start(ReadMode::Lease);
    let [leader, followers @ ..] = cluster.roles();
    let try_lock = || eval("return redis.call('SET', 'k', 'mine', 'NX')");
    cluster.call(leader, 1, try_lock());
    cluster.stuck_disks.extend(followers);
    // This try needs an entry, because it follows a write of its connection.
    cluster.send(leader, 1, set("other", "v"));
    cluster.send(leader, 1, try_lock());
    cluster.run_ms(5);
    let last = cluster.raft(leader).last();
    for _ in 0..2 {
        assert_eq!(returned(cluster.call(leader, 2, try_lock())), Value::Null);
    }
    assert_eq!(cluster.raft(leader).last(), last);

    // An empty entry must not hide an earlier one that does change the key.
    cluster.send(leader, 1, set("k", "new"));
    cluster.send(leader, 1, try_lock());
    let asked = cluster.send(leader, 2, eval(READ));
    cluster.run_ms(20);
    assert_eq!(cluster.reply(asked), None);
    cluster.stuck_disks.clear();
    assert_eq!(returned(cluster.wait_for(asked)), Value::Bytes("new".into()));
}

#[test]
fn whatever_sees_an_expiry_or_reads_the_time_waits_for_an_entry() {
    let time = "return redis.call('TIME')";
    for request in [delete("k"), eval(READ), eval(time)] {
        let mut cluster = start(ReadMode::Lease);
        let nodes @ [leader, ..] = cluster.roles();
        cluster.call(leader, 1, eval(time));
        cluster.call(leader, 1, eval(READ));
        cluster.call(leader, 1, set_for("k", "old", Expiry::AfterMs(20)));
        cluster.stuck_disks.extend(nodes);
        cluster.run_ms(30);
        let asked = cluster.send(leader, 2, request.clone());
        cluster.run_ms(20);
        assert_eq!(cluster.reply(asked), None, "{request:?}");
    }
}

#[test]
fn a_full_cache_refuses_a_lock_that_is_taken_as_redis_does() {
    let mut cluster = Cluster::with(3, |it| it.memory.bytes = 100);
    cluster.run_ms(200);
    let leader = cluster.leader().unwrap();
    assert!(is_stored(&cluster.call(leader, 1, lock("k"))));
    assert_eq!(error(&cluster.call(leader, 1, lock("k"))).0, ErrorKind::OutOfMemory);
}

#[test]
fn a_release_follows_a_lock_whose_outcome_is_unknown() {
    // The script declares no key, so no request waits for it by name.
    let script = eval("return redis.call('SET', 'lock', 'mine')");
    for (role, take) in [(0, lock("lock")), (1, lock("lock")), (0, script.clone()), (1, script)] {
        let mut cluster = start(ReadMode::Lease);
        let nodes @ [leader, ..] = cluster.roles();
        // The leader keeps its lease, and commits nothing.
        cluster.stuck_disks.extend(&nodes[1..]);
        assert_eq!(error(&cluster.call(nodes[role], 1, take)).0, ErrorKind::Unknown);
        let release = cluster.send(nodes[role], 1, delete("lock"));
        cluster.run_ms(20);
        cluster.stuck_disks.clear();
        assert_eq!(cluster.wait_for(release), Reply::Answers(vec![Answer::Integer(1)]));

        cluster.run_ms(200);
        let before = last_index(&cluster, leader);
        cluster.call(nodes[role], 1, delete("lock"));
        assert_eq!(last_index(&cluster, leader), before, "the connection is settled again");
    }
}

#[test]
fn a_message_behind_one_of_them_precedes_a_later_unsubscribe() {
    let mut cluster = start(ReadMode::Lease);
    let follower = cluster.follower();
    let subscription = |is_on| request_for(&[((TopicKind::Channel, "news".into()), is_on)].into());
    cluster.call(follower, 1, subscription(true));
    cluster.run_ms(200);
    let requests = [delete("absent"), call(&["PUBLISH", "news", "text"]), subscription(false)];
    let [_, published, _] = requests.map(|request| cluster.send(follower, 1, request));
    assert_eq!(returned(cluster.wait_for(published)), Value::Integer(1));
}

#[test]
fn a_release_follows_a_lock_that_waits_behind_a_script() {
    let mut cluster = start(ReadMode::Lease);
    let leader = cluster.leader().unwrap();
    let script = cluster.send(leader, 1, eval("for i = 1, 30000000 do end"));
    let taken = cluster.send(leader, 2, lock("lock"));
    cluster.run_ms(2);
    let released = cluster.send(leader, 3, delete("lock"));
    let unrelated = cluster.send(leader, 4, delete("absent"));
    cluster.run_ms(1);
    assert!(cluster.reply(script).is_none() && cluster.reply(unrelated).is_some());

    assert!(is_stored(&cluster.wait_for(taken)));
    assert_eq!(cluster.wait_for(released), Reply::Answers(vec![Answer::Integer(1)]));
}

#[test]
fn a_script_takes_an_entry_while_an_older_write_of_its_key_is_queued() {
    let mut cluster = start(ReadMode::ReadIndex);
    let leader = cluster.leader().unwrap();
    let release = call(&["EVAL", "return redis.call('GET', KEYS[1])", "1", "lock"]);
    cluster.call(leader, 2, release.clone());
    let before = last_index(&cluster, leader);
    cluster.call(leader, 2, release.clone());
    assert_eq!(last_index(&cluster, leader), before);

    cluster.send(leader, 1, delete("absent"));
    cluster.send(leader, 1, lock("lock"));
    cluster.send(leader, 2, release);
    cluster.run_ms(200);
    assert_eq!(last_index(&cluster, leader), before + 3, "all three have an entry");
}

/// The lock is forwarded while the releases wait for their read index.
#[test]
fn releases_follow_a_lock_that_leaves_the_queue_before_they_are_due() {
    let mut cluster = start(ReadMode::Lease);
    let follower = cluster.follower();
    cluster.send(follower, 1, delete("absent"));
    cluster.send(follower, 1, lock("lock"));
    let released = cluster.send(follower, 2, delete("lock"));
    assert_eq!(cluster.wait_for(released), Reply::Answers(vec![Answer::Integer(1)]));
}

#[test]
fn many_attempts_on_a_taken_lock_need_no_entry_for_each_other() {
    let mut cluster = start(ReadMode::Lease);
    let [leader, follower, _] = cluster.roles();
    let before = last_index(&cluster, leader);
    for connection in 10..50 {
        cluster.send(follower, connection, lock("k"));
        cluster.run_ms(connection % 2);
    }
    cluster.run_ms(20);
    assert_eq!((cluster.replies.len(), last_index(&cluster, leader)), (40, before));
}
