//! Pipelined writes of a Redis client share an entry, and each has the outcome that it would have alone.

use raftcache::acl::{AuthContext, Calls};
use raftcache::protocol::resp::find_declaration;
use raftcache::raft::NodeId;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::security::{KeyAccess, Rule, SecurityChange};
use raftcache::request::{
    Answer, Batch, Call, Command, Consistency, ErrorKind, EvictionPolicy, Key, Reply, Request,
};

use crate::cluster::{Cluster, id};
use crate::{error, get, increment, is_stored, set, value};

fn start(memory_bytes: u64) -> Cluster {
    let mut cluster = Cluster::with(3, |it| it.memory.bytes = memory_bytes);
    cluster.run_ms(200);
    cluster
}

fn send(cluster: &mut Cluster, node: NodeId, requests: Vec<Request>) -> Vec<(NodeId, Ticket)> {
    let send = |(number, request)| {
        let Request::Run { batch, .. } = &request else { panic!("{request:?}") };
        let name = match &batch.commands[0] {
            Command::Increment { .. } => "incr",
            Command::Delete(_) => "del",
            command => command.name(),
        };
        let calls = Calls::One(find_declaration(name.as_bytes()).unwrap());
        let ticket = Ticket { connection: cluster.now_ms, number };
        let auth = AuthContext { calls, ..AuthContext::default() };
        cluster.input(node, Input::Request { ticket, request, auth });
        (node, ticket)
    };
    (1 << 32..).zip(requests).map(send).collect()
}

pub fn run(cluster: &mut Cluster, node: NodeId, requests: Vec<Request>) -> Vec<Reply> {
    send(cluster, node, requests).into_iter().map(|asked| cluster.wait_for(asked)).collect()
}

fn sets(count: usize) -> Vec<Request> {
    (0..count).map(|number| set("k", &number.to_string())).collect()
}

pub fn call(line: &str) -> Request {
    Request::run(Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap()))
}

pub fn delete(name: &'static str) -> Request {
    Request::run(Command::Delete(Key::new(name)))
}

/// Runs a pipeline, and returns its replies with the number of its entries.
fn run_counted(cluster: &mut Cluster, node: NodeId, requests: Vec<Request>) -> (Vec<Reply>, u64) {
    let last = |cluster: &Cluster| cluster.raft(cluster.leader().unwrap()).last().index.0;
    let before = last(cluster);
    let replies = run(cluster, node, requests);
    (replies, last(cluster) - before)
}

#[test]
fn different_writes_share_an_entry_and_get_the_replies_that_they_would_get_alone() {
    let pipeline = || {
        let calls = ["HSET h f 1", "HINCRBY h f 2", "LPUSH h x", "ZADD z 1 m", "ZREM z m other"];
        [
            vec![set("k", "text"), increment("k"), increment("n"), delete("n")],
            calls.map(call).into(),
        ]
        .concat()
    };
    for role in 0..2 {
        let (mut alone, mut bundled) = (start(1 << 30), start(1 << 30));
        let node = alone.roles()[role];
        let expected = pipeline().into_iter().map(|request| alone.call(node, 1, request));
        let expected = Vec::from_iter(expected);
        assert_eq!(run_counted(&mut bundled, node, pipeline()), (expected, 1));
    }
}

#[test]
fn near_the_limit_a_follower_makes_bundles_only_if_any_key_can_be_evicted() {
    for (eviction, entries) in [(EvictionPolicy::AllKeysLru, 2), (EvictionPolicy::VolatileLru, 40)]
    {
        let mut cluster = Cluster::with(3, |it| {
            it.memory.bytes = 16 << 20;
            it.memory.eviction = eviction;
        });
        cluster.run_ms(200);
        let node = cluster.follower();
        assert_eq!(run_counted(&mut cluster, node, sets(40)).1, entries, "{eviction:?}");
    }
}

#[test]
fn a_blocked_reader_gets_an_entry_that_the_next_command_of_a_pipeline_removes() {
    for remover in [delete("s"), call("XADD s MAXLEN 0 2 f v"), call("XDEL s 1")] {
        let mut cluster = start(1 << 30);
        let [leader, follower, _] = cluster.roles();
        let reader = send(&mut cluster, follower, vec![call("XREAD BLOCK 0 STREAMS s 0")])[0];
        cluster.run_ms(50);
        run(&mut cluster, leader, vec![call("XADD s 1 f v"), remover]);
        let reply = cluster.wait_for(reader);
        assert!(matches!(&reply, Reply::Answers(it) if matches!(it[..], [Answer::Value(_)])));
    }
    let mut cluster = start(1 << 30);
    let adds = vec![call("XADD a * f v"), call("XADD b MAXLEN ~ 1000 * f v"), call("XADD c * f v")];
    assert_eq!(run_counted(&mut cluster, id(1), adds).1, 1);
}

#[test]
fn sets_share_entries_at_the_leader_or_while_memory_is_ample() {
    for (bytes, entries_by_role) in [(1 << 30, [2; 3]), (1 << 20, [2, 40, 40])] {
        let mut cluster = start(bytes);
        for (node, entries) in cluster.roles().into_iter().zip(entries_by_role) {
            let mut replies = run(&mut cluster, node, sets(40));
            assert!(replies.iter().all(is_stored));
            replies.dedup();
            assert_eq!(replies.len(), entries, "the number of versions");
        }
    }
}

#[test]
fn a_client_that_sees_versions_gets_one_for_each_write() {
    let mut cluster = start(1 << 30);
    let [first, second] = ["a", "b"].map(|it| cluster.send(id(1), 1, set("k", it)));
    assert_ne!(cluster.wait_for(first), cluster.wait_for(second));
}

#[test]
fn a_write_without_permission_for_its_key_fails_alone() {
    let mut cluster = start(1 << 30);
    let rules = vec![Rule::ResetKeys, Rule::Keys(KeyAccess::ALL, "k".into())];
    let change = SecurityChange::SetUser { name: "default".to_owned(), rules };
    let leader = cluster.leader().unwrap();
    cluster.call(leader, 1, Request::Secure(change));
    let requests = ["k", "k", "x", "k", "k"].map(|key| set(key, "v")).into();
    let (replies, entries) = run_counted(&mut cluster, leader, requests);
    assert_eq!(Vec::from_iter(replies.iter().map(is_stored)), [true, true, false, true, true]);
    assert_eq!(entries, 2);
}

#[test]
fn bundles_and_reads_keep_their_order_whenever_the_leader_dies() {
    for after_ms in 0..12 {
        let mut cluster = start(1 << 30);
        let [leader, follower, _] = cluster.roles();
        let requests = [sets(40), vec![get("k")], sets(3), vec![get("k")]].concat();
        let asked = send(&mut cluster, follower, requests);
        cluster.run_ms(after_ms);
        cluster.kill(leader);
        let replies = asked.into_iter().map(|asked| cluster.wait_for(asked));
        let reads = replies.filter(|reply| !is_stored(reply)).map(|reply| value(&reply).unwrap());
        assert_eq!(Vec::from_iter(reads), ["39", "2"], "after {after_ms} ms");
    }
}

#[test]
fn every_command_of_a_bundle_reports_an_unknown_outcome() {
    let mut cluster = start(1 << 30);
    let [leader, followers @ ..] = cluster.roles();
    cluster.stuck_disks.extend(followers);
    let replies = run(&mut cluster, leader, sets(5));
    assert!(replies.iter().all(|reply| error(reply).0 == ErrorKind::Unknown), "{replies:?}");
}

const SMALL_LIMIT_BYTES: u64 = 100_000;

/// Returns SETs that exceed the small limit, and then a DEL.
fn overflowing_writes() -> Vec<Request> {
    let key = |number: usize| Key::new(format!("key{number:03}"));
    let mut writes = Vec::new();
    for number in 0..70 {
        writes.push(Request::run(Command::set(key(number), "x".repeat(2000))));
    }
    writes.push(Request::run(Command::Delete(key(0))));
    writes
}

/// Checks that the writes have filled the cache, and that only the SETs beyond that were refused.
#[track_caller]
fn assert_only_surplus_refused(replies: &[Reply]) {
    let mut alone = start(SMALL_LIMIT_BYTES);
    let leader = alone.leader().unwrap();
    let one_by_one = overflowing_writes().into_iter().map(|write| alone.call(leader, 1, write));
    let fitting = one_by_one.filter(is_stored).count();
    assert!((33..64).contains(&fitting), "the limit has to fall into the second bundle: {fitting}");

    let (deleted, sets) = replies.split_last().unwrap();
    assert!(sets[..fitting].iter().all(is_stored), "{sets:?}");
    assert!(sets[fitting..].iter().all(|reply| error(reply).0 == ErrorKind::OutOfMemory));
    assert_eq!(*deleted, Reply::Answers(vec![Answer::Integer(1)]));
}

#[test]
fn a_bundle_that_does_not_fit_is_split_in_its_place() {
    let mut cluster = start(SMALL_LIMIT_BYTES);
    let leader = cluster.leader().unwrap();
    let replies = run(&mut cluster, leader, overflowing_writes());

    assert_eq!(replies[0], replies[29], "the first bundle fits, so it has one version");
    assert_only_surplus_refused(&replies);
}

#[test]
fn a_former_leader_splits_the_bundles_that_its_successor_might_refuse() {
    let mut cluster = start(SMALL_LIMIT_BYTES);
    let [leader, successor, _] = cluster.roles();
    cluster.send(leader, 1, Request::Transfer { to: Some(format!("node{}", successor.0)) });
    cluster.run_until("the handover begins", |it| it.raft(leader).is_transferring());

    let replies = run(&mut cluster, leader, overflowing_writes());
    assert_eq!(cluster.leader(), Some(successor));
    assert_only_surplus_refused(&replies);
}

#[test]
fn many_pipelines_whose_bundles_are_split_stay_within_the_share_of_their_node() {
    let mut cluster = Cluster::with(3, |it| {
        it.memory.bytes = 512 << 10;
        it.max_pending_bytes = 3 * 300 * 512;
    });
    cluster.run_ms(200);
    let [leader, successor, _] = cluster.roles();

    // The handover waits for the successor's disk, so all pipelines are queued and then split.
    cluster.stuck_disks.insert(successor);
    cluster.call(leader, 1, set("k", "first"));
    cluster.send(leader, 1, Request::Transfer { to: Some(format!("node{}", successor.0)) });
    cluster.run_until("the handover begins", |it| it.raft(leader).is_transferring());
    let mut asked = Vec::new();
    for _ in 0..20 {
        asked.extend(send(&mut cluster, leader, sets(32)));
        cluster.run_ms(1);
    }
    assert!(!cluster.held.is_empty(), "each write of a bundle has to count");
    cluster.stuck_disks.clear();

    assert!(asked.into_iter().all(|asked| is_stored(&cluster.wait_for(asked))));
    assert_eq!(cluster.leader(), Some(successor));
}

#[test]
fn a_write_gets_the_memory_that_an_earlier_one_of_its_pipeline_frees() {
    let script = call("EVAL redis.call('SET','new','value') 0");
    for write in [set("new", &"x".repeat(2000)), script] {
        for role in 0..2 {
            let mut cluster = start(SMALL_LIMIT_BYTES);
            let node = cluster.roles()[role];
            // Only a script can go beyond the limit.
            cluster.call(node, 1, call("EVAL redis.call('SET','large',string.rep('x',100000)) 0"));
            cluster.call(node, 1, write.clone());
            assert_eq!(value(&cluster.call(node, 1, get("new"))), None, "the cache has to be full");

            let replies = run(&mut cluster, node, vec![delete("large"), write.clone(), get("new")]);
            assert!(value(&replies[2]).is_some(), "{replies:?}");
        }
    }
}

#[test]
fn refusals_wait_for_no_write_that_frees_nothing() {
    let mut cluster = start(SMALL_LIMIT_BYTES);
    let [leader, followers @ ..] = cluster.roles();
    assert!(is_stored(&cluster.call(leader, 1, set("large", &"x".repeat(99_000)))));

    cluster.stuck_disks.extend(followers);
    let asked =
        send(&mut cluster, leader, vec![call("PUBLISH news text"), set("new", &"x".repeat(2000))]);
    assert_eq!(error(&cluster.wait_for(asked[1])).0, ErrorKind::OutOfMemory);
    assert_eq!(cluster.reply(asked[0]), None);
}

fn eval(source: &str) -> Request {
    Request::run(Command::Call(Call::parse(0, &["EVAL", source, "0"]).unwrap()))
}

const COUNT: &str = "return redis.call('INCR', 'n')";

/// Checks that the scripts of a pipeline at the leader get the replies that they get one by one, and
/// returns the number of their entries.
#[track_caller]
fn count_entries_of_scripts(memory_bytes: u64, sources: &[&str]) -> u64 {
    let mut alone = start(memory_bytes);
    let mut bundled = start(memory_bytes);
    let leader = alone.leader().unwrap();
    let expected = Vec::from_iter(sources.iter().map(|source| alone.call(leader, 1, eval(source))));

    let pipeline = sources.iter().map(|source| eval(source)).collect();
    let (replies, entries) = run_counted(&mut bundled, leader, pipeline);
    assert_eq!(replies, expected);
    let counts = [alone, bundled].map(|mut cluster| value(&cluster.call(leader, 1, get("n"))));
    assert_eq!(counts[0], counts[1]);
    entries
}

#[test]
fn scripts_share_an_entry_and_keep_their_own_errors_and_databases() {
    let fails = "redis.call('INCR', 'n') error('no')";
    let selects = "redis.call('SELECT', 1) return redis.call('INCR', 'n')";
    assert_eq!(count_entries_of_scripts(1 << 30, &[COUNT, fails, selects, "return +", COUNT]), 1);
}

#[test]
fn a_script_that_is_stopped_voids_no_other_script_of_its_pipeline() {
    let stopped = "redis.call('INCR', 'n') local t = {} t[1] = t return t";
    assert_eq!(count_entries_of_scripts(1 << 30, &[COUNT, stopped, COUNT]), 2);
}

#[test]
fn scripts_that_take_long_or_have_large_replies_get_their_own_entries() {
    let slow = "for i = 1, 3e6 do end return redis.call('INCR', 'n')";
    let large = "redis.call('INCR', 'n') return string.rep('x', 600000)";
    for source in [slow, large] {
        assert_eq!(count_entries_of_scripts(1 << 30, &[source, source]), 2, "{source}");
    }
}

#[test]
fn a_script_behind_the_one_that_fills_the_memory_is_refused() {
    let fills = "return redis.call('SET', 'large', string.rep('x', 100000))";
    count_entries_of_scripts(SMALL_LIMIT_BYTES, &[COUNT, fills, COUNT]);
}

#[test]
fn a_blocked_reader_gets_an_entry_that_the_next_script_removes() {
    let mut cluster = start(1 << 30);
    let [leader, follower, _] = cluster.roles();
    let reader = send(&mut cluster, follower, vec![call("XREAD BLOCK 0 STREAMS s 0")])[0];
    cluster.run_ms(50);

    let sources = ["redis.call('XADD', 's', 1, 'f', 'v')", "redis.call('DEL', 's')"];
    run(&mut cluster, leader, sources.map(eval).into());
    let reply = cluster.wait_for(reader);
    assert!(matches!(&reply, Reply::Answers(answers) if matches!(answers[..], [Answer::Value(_)])));

    // A library that writes to streams would run each script twice, so bundles pause.
    assert_eq!(run_counted(&mut cluster, leader, vec![eval(COUNT); 3]).1, 3);
    cluster.run_ms(1000);
    assert_eq!(run_counted(&mut cluster, leader, vec![eval(COUNT); 3]).1, 1);
}

#[test]
fn a_script_that_may_make_a_stream_of_another_key_shares_no_entry() {
    let creates = "redis.call('INCR', 'n') return redis.call('SET', 'a', 1)";
    for copies in ["return redis.call('RENAME', 'a', 'b')", "return redis.call('COPY', 'a', 'b')"] {
        assert_eq!(count_entries_of_scripts(1 << 30, &[creates, copies, COUNT]), 3, "{copies}");
    }
}

/// A split would run it twice, and its library would remember the first run.
#[test]
fn a_function_with_local_variables_runs_once() {
    let mut cluster = start(1 << 30);
    let leader = cluster.leader().unwrap();
    let library = "#!lua name=l\nlocal n = 0 redis.register_function('f', function() \
                   n = n + 1 redis.call('XADD', 's', '*', 'f', 'v') redis.call('SET', 'n', n) end)";
    let load = Call::parse(0, &["FUNCTION", "LOAD", library]).unwrap();
    cluster.call(leader, 1, Request::run(Command::Call(load)));

    run(&mut cluster, leader, vec![call("FCALL f 0"); 2]);
    assert_eq!(value(&cluster.call(leader, 1, get("n"))).as_deref(), Some("2"));
}

#[test]
fn a_former_leader_forwards_the_scripts_of_a_bundle_one_by_one() {
    let mut cluster = start(1 << 30);
    let [leader, successor, _] = cluster.roles();
    cluster.send(leader, 1, Request::Transfer { to: Some(format!("node{}", successor.0)) });
    cluster.run_until("the handover begins", |cluster| cluster.raft(leader).is_transferring());

    let stopped = "local t = {} t[1] = t return t";
    run(&mut cluster, leader, vec![eval(COUNT), eval(stopped), eval(COUNT)]);
    assert_eq!(cluster.leader(), Some(successor));
    assert_eq!(value(&cluster.call(leader, 1, get("n"))).as_deref(), Some("2"));
}

#[test]
fn a_script_sees_that_an_earlier_command_of_its_batch_has_flushed_its_source() {
    let mut cluster = start(1 << 30);
    let leader = cluster.leader().unwrap();
    let by_digest = || call("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0");
    cluster.call(leader, 1, eval("return 1"));
    let known = cluster.call(leader, 1, by_digest());

    let commands = [by_digest(), call("SCRIPT FLUSH"), by_digest()].map(|request| match request {
        Request::Run { mut batch, .. } => batch.commands.remove(0),
        other => panic!("{other:?}"),
    });
    let names = ["evalsha", "script|flush", "evalsha", "exec"];
    let calls = names.map(|name| (find_declaration(name.as_bytes()).unwrap(), 1));
    let auth = AuthContext { calls: Calls::Many(calls.to_vec().into()), ..AuthContext::default() };
    let ticket = Ticket { connection: 7, number: 1 << 32 };
    let batch = Batch::all(commands.into());
    let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
    cluster.input(leader, Input::Request { ticket, request, auth });

    let Reply::Answers(answers) = cluster.wait_for((leader, ticket)) else { panic!() };
    assert_eq!(Reply::Answers(answers[..1].to_vec()), known);
    assert!(format!("{:?}", answers[2]).contains("NOSCRIPT"), "{answers:?}");
}
