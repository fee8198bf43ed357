//! EXEC fails if a watched key that was absent has existed in between.

use crate::shards::{Shards, ask, check};
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::{RespClient, command};

/// Ends a watch with a transaction of one command, and returns whether that has run.
#[track_caller]
fn executes(watcher: &mut RespClient, line: &str) -> bool {
    check(watcher, &format!("MULTI => +OK\n{line} => +QUEUED"));
    let reply = ask(watcher, "EXEC");
    assert!(reply.starts_with('*'), "{reply}");
    reply != "*-1"
}

fn wait_until_absent(client: &mut RespClient, mut step: impl FnMut(&mut RespClient)) {
    eventually("the key is gone", || {
        step(client);
        if ask(client, "EXISTS lock") == ":0" { Ok(()) } else { Err("it exists".to_owned()) }
    });
}

#[test]
fn every_way_in_which_a_key_comes_and_goes_makes_exec_fail_at_every_node() {
    let cluster = Cluster::of(3, &["--request-timeout-ms", "30000"]);
    let other = &mut RespClient::to(&cluster.nodes[cluster.wait_leader()].address);
    for node in &cluster.nodes {
        let watcher = &mut RespClient::to(&node.address);
        for (lines, is_change) in [
            ("SET lock v, DEL lock", true),
            ("RPUSH lock v, LPOP lock", true),
            ("SET old v, RENAME old lock, RENAME lock new", true),
            ("MULTI, HSET lock f v, HDEL lock f, EXEC", true),
            ("EVAL redis.call('incr','lock')redis.call('del','lock') 0", true),
            ("SET lock v, FLUSHALL", true),
            ("SET lock v PX 1", true),
            ("SET unwatched v, FLUSHALL, DEL lock, SET lock v XX", false),
            ("SELECT 1, SET lock v, DEL lock, SELECT 0", false),
        ] {
            // A transaction that only reads takes another way than one that writes.
            for line in ["SET result v", "GET result"] {
                check(watcher, "WATCH lock => +OK");
                for line in lines.split(", ") {
                    assert!(!ask(other, line).starts_with('-'), "{line}");
                }
                wait_until_absent(other, |_| {});
                assert_eq!(executes(watcher, line), !is_change, "{}: {lines}", node.name);
            }
        }
    }
}

#[test]
fn an_evicted_key_makes_exec_fail() {
    let cluster = Cluster::one(&["--max-memory-bytes=2mb", "--max-memory-policy=volatile-ttl"]);
    let [watcher, other] = &mut [(); 2].map(|()| RespClient::to(&cluster.nodes[0].address));
    check(watcher, "WATCH lock => +OK");
    check(other, "SET lock v EX 10000 => +OK");
    let mut count = 0;
    wait_until_absent(other, |client| {
        count += 1;
        check(client, &format!("SET filler{count} {} EX 20000 => +OK", "x".repeat(200_000)));
    });
    assert!(!executes(watcher, "DEL result"));
}

#[test]
fn in_a_pipeline_only_the_own_writes_between_watch_and_exec_count() {
    let cluster = Cluster::of(3, &["--request-timeout-ms", "30000"]);
    let lines = [
        ("SET lock v, DEL lock, WATCH lock", "*[+OK]"),
        ("WATCH lock, SET lock v, DEL lock", "*-1"),
        ("WATCH lock, SET lock v, DEL lock, WATCH lock", "*-1"),
        ("WATCH lock, SET lock v, DEL lock, UNWATCH, WATCH lock", "*[+OK]"),
        ("WATCH lock, SET lock v, DEL lock, MULTI, DISCARD, WATCH free", "*[+OK]"),
    ];
    let all = lines.map(|(before, _)| format!("{before}, MULTI, SET result v, EXEC")).join(", ");
    let encode = |line: &str| command(&Vec::from_iter(line.split(' ').map(Vec::from)));
    for node in &cluster.nodes {
        let mut client = RespClient::to(&node.address);
        client.send(&Vec::from_iter(all.split(", ").flat_map(encode)));
        let replies = all.split(", ").map(|line| (line, client.receive().text()));
        let of_exec = replies.filter(|(line, _)| *line == "EXEC").map(|(_, reply)| reply);
        assert_eq!(Vec::from_iter(of_exec), lines.map(|(_, reply)| reply), "{}", node.name);
    }
}

#[test]
fn a_key_is_watched_in_the_own_shard_and_in_another() {
    let shards = Shards::start(2, 1, &[]);
    let [watcher, mover] = &mut [(); 2].map(|()| shards.client(0));
    check(mover, "WATCH a => +OK");
    shards.add(1);
    let other = &mut shards.client(1);
    // The first shard has the key `b`, and the second `a`.
    for key in ["a", "b"] {
        check(watcher, &format!("WATCH {key} => +OK"));
        check(other, &format!("SET {key} v => +OK\nDEL {key} => :1"));
        assert!(!executes(watcher, &format!("DEL {key}")), "{key}");
        check(watcher, &format!("WATCH {key} => +OK"));
        assert!(executes(watcher, &format!("DEL {key}")), "{key}");
    }
    // The node that has served this WATCH doesn't see the key's entries any more.
    assert!(!executes(mover, "DEL a"));
}

/// `juicefs clone` watches 2,001 keys.
#[test]
fn watched_keys_share_the_limit_of_a_transaction_with_its_commands() {
    let shards = Shards::start(2, 1, &["--request-timeout-ms", "30000"]);
    shards.add(1);
    let [watcher, other] = &mut [0, 1].map(|shard| shards.client(shard));
    let watch = |watcher: &mut RespClient, numbers: std::ops::Range<usize>| {
        let keys: String = numbers.map(|number| format!(" {{a}}{number}")).collect();
        assert_eq!(ask(watcher, &format!("WATCH{keys}")), "+OK");
    };

    for changed in [0, 1500, 2000, 2001] {
        [0..1500, 1500..2000, 2000..2001, 0..1].into_iter().for_each(|keys| watch(watcher, keys));
        check(other, &format!("SET {{a}}{changed} v => +OK\nDEL {{a}}{changed} => :1"));
        assert_eq!(executes(watcher, "SET a 1"), changed == 2001, "{changed}");
    }

    watch(watcher, 0..109_999);
    assert!(executes(watcher, "SET a 2"));
    watch(watcher, 0..110_000);
    check(watcher, "MULTI => +OK\nSET a 3 => +QUEUED");
    let reply = ask(watcher, "EXEC");
    assert!(reply.starts_with('-') && reply.contains("110000"), "{reply}");
}
