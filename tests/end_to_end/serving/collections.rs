//! Collections of each type survive restarts, and large ones cause no election.

use std::sync::atomic::{AtomicBool, Ordering};

use raftcache::request::Value;

use crate::disks::disasters::shell;
use crate::support::processes::{Cluster, Node, eventually};
use crate::support::resp_client::{Reply, RespClient, command};

const READS: [&str; 9] = [
    "HGETALL h",
    "LRANGE l 0 -1",
    "SMEMBERS s",
    "ZRANGE z 0 -1 WITHSCORES",
    "XRANGE x - +",
    "GEOSEARCH g FROMLONLAT 0 0 BYRADIUS 500 km ASC WITHDIST",
    "PFCOUNT p",
    "GET m",
    "DUMP z",
];

fn ask(node: &Node, line: &str) -> Reply {
    let reply = RespClient::to(&node.address).ask(&Vec::from_iter(line.split(' ')));
    assert!(!matches!(reply, Reply::Line(b'-', _)), "{line:.50}: {reply:?}");
    reply
}

fn fill(node: &Node, elements: usize) {
    let mut client = RespClient::to(&node.address);
    for numbers in Vec::from_iter(0..elements).chunks(1000) {
        for (start, words) in [
            ("HSET h", " # #"),
            ("RPUSH l", " #"),
            ("SADD s", " #"),
            ("ZADD z", " # #"),
            ("GEOADD g", " 0.# 1.# #"),
            ("PFADD p", " #"),
            ("BITFIELD m", " SET u8 1#0 7"),
        ] {
            let rest: String = numbers.iter().map(|n| words.replace('#', &n.to_string())).collect();
            ask(node, &format!("{start}{rest}"));
        }
        let add = ["XADD", "x", "*", "f", "v"].map(Vec::from);
        client.send(&command(&add).repeat(numbers.len()));
        numbers.iter().for_each(|_| assert!(matches!(client.receive(), Reply::Bulk(..))));
    }
}

#[test]
fn collections_survive_a_restart_and_a_restore() {
    let mut cluster = Cluster::one(&[]);
    fill(&cluster.nodes[0], 1000);
    let read = |cluster: &Cluster| {
        cluster.wait_serving(0);
        READS.map(|line| ask(&cluster.nodes[0], line))
    };
    let before = read(&cluster);
    cluster.nodes[0].restart();
    assert_eq!(read(&cluster), before);
    shell(&cluster, "cachecli backup f", 0);
    cluster.nodes[0].kill9();
    shell(&cluster, "rm -r node1 && cached restore f --data-dir node1", 0);
    cluster.nodes[0].start();
    assert_eq!(read(&cluster), before);
}

#[test]
fn only_a_change_of_a_collection_fails_a_watch() {
    let cluster = Cluster::one(&[]);
    fill(&cluster.nodes[0], 1000);
    let mut client = RespClient::to(&cluster.nodes[0].address);
    let changes = "HSET h 1 x,LPOP l,SREM s 1,ZINCRBY z 1 1,XTRIM x MAXLEN 1,SETBIT m 0 1";
    let others = "HSETNX h 1 y,LREM l 0 x,SADD s 2,ZADD z 2 2,PFADD p 1,SUNIONSTORE t s";
    for (lines, runs) in [(changes, false), (others, true)] {
        for line in lines.split(',') {
            client.ask(&["WATCH", "h", "l", "s", "z", "x", "m", "p"]);
            ask(&cluster.nodes[0], line);
            let [.., reply] =
                [&["MULTI"][..], &["SET", "k", "v"], &["EXEC"]].map(|it| client.ask(it));
            assert_eq!(reply.text() == "*[+OK]", runs, "{line}");
        }
    }
}

#[test]
fn each_call_takes_effect_once_although_the_leader_is_killed() {
    let (mut cluster, is_killed) = (Cluster::of(3, &[]), &AtomicBool::new(false));
    let leader = cluster.wait_leader();
    std::thread::scope(|scope| {
        for key in ["a", "b", "c", "d", "e", "f"] {
            let mut user = cluster.user_from(leader);
            user.client = user.client.with_session();
            scope.spawn(move || {
                for length in 1..100_000 {
                    let is_last = is_killed.load(Ordering::SeqCst);
                    let reply = user.ask(async |it| it.run_call(0, &["RPUSH", key, "v"]).await);
                    assert_eq!(reply.unwrap(), Value::Integer(length));
                    if is_last {
                        break;
                    }
                }
            });
        }
        let length = || ask(&cluster.nodes[leader], "LLEN f").integer();
        eventually("some pushes", || length().filter(|&it| it > 20).ok_or_else(String::new));
        cluster.nodes[leader].kill9();
        is_killed.store(true, Ordering::SeqCst);
    });
}

#[test]
#[ignore = "takes long, and needs an optimized build"]
fn the_longest_commands_cause_no_election() {
    let elements = std::env::var("ELEMENTS").map_or(1_000_000, |it| it.parse().unwrap());
    let cluster = Cluster::of(3, &[]);
    let leader = cluster.wait_leader();
    fill(&cluster.nodes[leader], elements);
    let terms = || Vec::from_iter(cluster.statuses().iter().map(|(_, status)| status.term));
    let before = terms();
    let others = "SUNIONSTORE t s s,ZUNIONSTORE t 2 z s,ZREMRANGEBYRANK t 1 -2,SORT l DESC STORE t,\
                  LTRIM t 0 0,COPY x t REPLACE,XTRIM t MAXLEN 1,COPY h t REPLACE,DEL t,\
                  SETBIT b 134217727 1,BITOP NOT t b,BITCOUNT t,BITOP XOR t b m,DEL t b,\
                  PFMERGE t p,GEOSEARCHSTORE t g FROMLONLAT 0 0 BYRADIUS 500 km,DEL t";
    for node in [leader, (leader + 1) % 3] {
        for line in READS.into_iter().chain(others.split(',')) {
            ask(&cluster.nodes[node], line);
            assert_eq!(terms(), before, "{line}");
        }
        for key in ["h", "l", "s", "z"] {
            let node = &cluster.nodes[node];
            let Reply::Bulk(_, payload) = ask(node, &format!("DUMP {key}")) else {
                panic!("{key}")
            };
            let mut client = RespClient::to(&node.address);
            client.send(&command(&[
                "RESTORE".into(),
                "t".into(),
                "0".into(),
                payload,
                "REPLACE".into(),
            ]));
            assert_eq!((client.receive().text(), terms()), ("+OK".into(), before.clone()), "{key}");
        }
    }
}
