//! Scripts and transactions near their limits on size, as job queues send them.

use crate::shards::Shards;
use crate::support::processes::Cluster;
use crate::support::resp_client::{Reply, RespClient, command};

/// With this flag, the speed of the machine plays no part.
const PATIENT: &str = "--request-timeout-ms=60000";

/// Moves all due jobs, notes each in a second list, and returns them, as Laravel's queue does.
const MOVE_DUE: &str = "local due = redis.call('zrangebyscore', 'later', '-inf', '+inf') \
    redis.call('del', 'later') \
    for _, job in ipairs(due) do \
        redis.call('rpush', 'ready', job) redis.call('rpush', 'notes', 1) \
    end \
    return due";

/// Runs a transaction of `count` commands that each append `element` to the key `list`. Returns the
/// reply to EXEC.
fn push_in_transaction(client: &mut RespClient, element: &str, count: usize) -> Reply {
    const PIPELINE: usize = 1000;

    assert_eq!(client.ask(&["MULTI"]).text(), "+OK");
    let push = command(&[b"RPUSH".to_vec(), b"list".to_vec(), element.into()]);
    for _ in 0..count / PIPELINE {
        client.send(&push.repeat(PIPELINE));
        for _ in 0..PIPELINE {
            assert_eq!(client.receive().text(), "+QUEUED");
        }
    }
    client.ask(&["EXEC"])
}

#[track_caller]
fn elements(reply: Reply) -> Vec<Reply> {
    let Reply::Many(_, elements) = reply else { panic!("{reply:?}") };
    elements
}

#[test]
fn a_client_of_the_leader_moves_30_000_jobs_of_1_kb_and_the_status_names_a_stuck_script() {
    const JOBS: usize = 30_000;

    let cluster = Cluster::of(2, &[PATIENT]);
    let leader = cluster.hold_leader();
    let mut at_leader = RespClient::to(&cluster.nodes[leader].address);
    let mut at_follower = RespClient::to(&cluster.nodes[1 - leader].address);

    // Lua hashes only a sample of a long string, so the jobs differ all along.
    let job = |number: usize| format!("{number:05}").repeat(200);
    for first in (0..JOBS).step_by(1000) {
        let pairs = (first..first + 1000).flat_map(|number| [number.to_string(), job(number)]);
        let pairs = Vec::from_iter(pairs);
        let args = ["ZADD", "later"].into_iter().chain(pairs.iter().map(String::as_str));
        assert_eq!(at_leader.ask(&Vec::from_iter(args)).integer(), Some(1000));
    }

    // A follower needs the reply in the entry, which has no room for it.
    let digest = at_follower.ask(&["SCRIPT", "LOAD", MOVE_DUE]).text().split_off(1);
    for _ in 0..3 {
        let reply = at_follower.ask(&["EVAL", MOVE_DUE, "0"]).text();
        assert!(reply.contains("writes and reply exceed 31 MiB"), "{reply}");
    }
    cluster.nodes[leader].wait_warning(&format!("the script {digest} is refused again and again"));

    let moved = elements(at_leader.ask(&["EVAL", MOVE_DUE, "0"]));
    assert!(moved.into_iter().eq((0..JOBS).map(|number| Reply::Bulk(b'$', job(number).into()))));
    assert_eq!(at_follower.ask(&["LLEN", "ready"]).integer(), Some(JOBS as i64));
}

/// Its deduplication table would keep the empty reply, and return it after a broken tunnel.
#[test]
fn the_entry_of_a_script_from_another_shard_keeps_its_reply() {
    let shards = Shards::start(2, 1, &[PATIENT]);
    shards.add(1);
    let script = "local s = ('x'):rep(2^24) redis.call('set', KEYS[1], s) return s";

    let is_refused = |shard| match shards.client(shard).ask(&["EVAL", script, "1", "a"]) {
        Reply::Bulk(_, value) => value.len() != 1 << 24,
        other => other.text().contains("writes and reply exceed 31 MiB") || panic!("{other:?}"),
    };
    assert_ne!(is_refused(0), is_refused(1));
}

#[test]
fn a_script_and_a_transaction_have_more_than_100_000_writes() {
    let cluster = Cluster::one(&[PATIENT]);
    let mut client = RespClient::to(&cluster.nodes[0].address);
    assert_eq!(elements(push_in_transaction(&mut client, "x", 102_000)).len(), 102_000);

    let script = "for i = 1, ARGV[1] do redis.call('rpush', 'list', i) end";
    assert_eq!(client.ask(&["EVAL", script, "0", "102000"]).text(), "$-1");
    let too_many = (raftcache::request::MAX_PARTS + 1).to_string();
    let reply = client.ask(&["EVAL", script, "0", &too_many]).text();
    assert!(reply.starts_with("-ERR the script has more than"), "{reply}");
    assert_eq!(client.ask(&["LLEN", "list"]).integer(), Some(204_000));
}

#[test]
fn lua_gets_a_quarter_of_the_headroom_and_no_value_outgrows_its_limit() {
    let cluster = Cluster::one(&[PATIENT]);
    let mut client = RespClient::to(&cluster.nodes[0].address);

    // The default limit of the data set is as large as the headroom.
    let setting = elements(client.ask(&["CONFIG", "GET", "maxmemory"])).remove(1);
    let headroom_mib = setting.text()[1..].parse::<usize>().unwrap() >> 20;
    let limit_mib = (headroom_mib / 4).clamp(64, 256);
    let script = "local t = {} for i = 1, 300 do t[i] = ('x'):rep(2^20 + i) end";
    let reply = client.ask(&["EVAL", script, "0"]).text();
    assert!(reply.contains(&format!("more than {limit_mib} MiB of memory")), "{reply}");

    // A string of Lua can be longer than a value.
    for write in ["'set', 'long'", "'rpush', 'long'"] {
        let script = format!("redis.call('incr', 'n') redis.pcall({write}, ('x'):rep(2^24 + 1))");
        let reply = client.ask(&["EVAL", &script, "0"]).text();
        assert!(reply.contains("not applied"), "{reply}");
    }
    assert_eq!(client.ask(&["EXISTS", "n", "long"]).integer(), Some(0));
}
