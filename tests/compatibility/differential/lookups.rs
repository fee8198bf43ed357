//! Each command counts as a use of the same keys as in Redis, and as the same hits and misses.
//!
//! Under an LFU policy, a key that was just created has the frequency 5, and its next use certainly
//! raises that. So no test has to wait for an idle time.

use std::collections::{BTreeMap, BTreeSet};

use super::{REDIS_8, Redis, ask, elements};
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::{Reply, RespClient, command};

const EXAMPLES: &str = include_str!("lookups.txt");

/// The commands that make one key of each type. Each example gets two copies of them.
const ORIGINALS: &str = "SET string 1, RPUSH list 1 2, HSET hash a 1 b 2, SADD set a b, \
    ZADD zset 1 a 2 b, PFADD hll a, XADD stream 1-0 a 1, XADD stream 2-0 a 1, \
    XGROUP CREATE stream group 0, XREADGROUP GROUP group reader COUNT 1 STREAMS stream >";

const KEYS: [&str; 14] = [
    "string", "string2", "list", "list2", "hash", "hash2", "set", "set2", "zset", "zset2", "hll",
    "hll2", "stream", "stream2",
];

const NEW_KEY_FREQUENCY: i64 = 5;

/// What an example has counted as.
#[derive(Debug, PartialEq)]
struct Counted {
    used: Vec<&'static str>,
    hits: u64,
    misses: u64,
}

/// A connection to the node under test, and one to each node of its cluster.
struct Server {
    client: RespClient,
    nodes: Vec<RespClient>,
}

impl Server {
    fn new(address: &str, all: &[String]) -> Self {
        let nodes = all.iter().map(|address| RespClient::to(address)).collect();
        let mut server = Self { client: RespClient::to(address), nodes };
        server.pipeline(["CONFIG SET maxmemory-policy allkeys-lfu", "SELECT 2"]);
        server.pipeline(ORIGINALS.split(", "));
        eventually("the node has the policy", || {
            let reply = ask(&mut server.client, "OBJECT FREQ string");
            reply.integer().ok_or(reply.text())
        });
        server
    }

    fn pipeline(&mut self, lines: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Reply> {
        let encode = |line: &str| command(&Vec::from_iter(line.split(' ').map(Vec::from)));
        let commands = Vec::from_iter(lines.into_iter().map(|line| encode(line.as_ref())));
        self.client.send(&commands.concat());
        commands.iter().map(|_| self.client.receive()).collect()
    }

    /// The hits and the misses of all nodes.
    fn lookups(&mut self) -> [u64; 2] {
        // A follower may answer a write before the leader has applied and counted it. A read waits
        // for that, and this one counts as nothing.
        for node in &mut self.nodes {
            ask(node, "DBSIZE");
        }

        let infos =
            Vec::from_iter(self.nodes.iter_mut().map(|node| ask(node, "INFO stats").text()));
        ["keyspace_hits:", "keyspace_misses:"].map(|name| {
            let number_in = |info: &String| {
                let (_, rest) = info.split_once(name).unwrap();
                rest.split('\\').next().unwrap().parse::<u64>().unwrap()
            };
            infos.iter().map(number_in).sum()
        })
    }

    /// Runs commands on new keys. Returns `None` if frequencies have fallen meanwhile, as they do once
    /// a minute.
    fn try_count(&mut self, lines: &[String]) -> Option<Counted> {
        let clear = "SELECT 0, FLUSHDB, SELECT 1, FLUSHDB, SET unused 1, SELECT 2".split(", ");
        let copies = KEYS.map(|key| format!("COPY {} {key} DB 0", key.trim_end_matches('2')));
        self.pipeline(clear.chain(copies.iter().map(String::as_str)).chain(["SELECT 0"]));

        let before = self.lookups();
        self.pipeline(lines);
        let after = self.lookups();

        let questions = KEYS.map(|key| format!("OBJECT FREQ {key}"));
        let last = ["EXEC", "SELECT 1", "OBJECT FREQ unused"];
        let replies = self.pipeline(
            ["MULTI"].into_iter().chain(questions.iter().map(String::as_str)).chain(last),
        );
        let [.., frequencies, _, of_unused] = &replies[..] else { unreachable!() };
        assert_eq!(elements(frequencies).len(), KEYS.len(), "{frequencies:?}");
        if of_unused.integer().unwrap() != NEW_KEY_FREQUENCY {
            return None;
        }

        let frequencies = KEYS.into_iter().zip(elements(frequencies));
        let used =
            frequencies.filter(|(_, frequency)| frequency.integer() > Some(NEW_KEY_FREQUENCY));
        let used = used.map(|(key, _)| key).collect();
        Some(Counted { used, hits: after[0] - before[0], misses: after[1] - before[1] })
    }

    fn count(&mut self, lines: &[String]) -> Counted {
        eventually("no minute ends during the example", || {
            self.try_count(lines).ok_or_else(String::new)
        })
    }

    /// The reply of COMMAND for each command and subcommand, by its name in upper case.
    fn rows(&mut self) -> BTreeMap<String, String> {
        let all = ask(&mut self.client, "COMMAND");
        let subcommands = elements(&all).iter().flat_map(|info| elements(&elements(info)[9]));
        let commands = elements(&all).iter().filter(|info| elements(&elements(info)[9]).is_empty());
        let name_of = |info| elements(info)[0].text()[1..].to_uppercase().replace('|', " ");
        commands.chain(subcommands).map(|info| (name_of(info), info.text())).collect()
    }
}

fn examples() -> impl Iterator<Item = &'static str> {
    EXAMPLES.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn is_example_of(example: &str, name: &str) -> bool {
    example == name || example.starts_with(&format!("{name} "))
}

/// Compares all examples. `wrap` gets each with its command's row, and returns the commands to send,
/// separated by commas, or `None` to leave it out.
fn compare(node_count: usize, wrap: impl Fn(&str, &str) -> Option<String>) {
    let Some(redis) = Redis::with_flags(REDIS_8, &["--lfu-decay-time", "0"]) else { return };
    let cluster = Cluster::of(node_count, &["--request-timeout-ms=60000"]);
    let node = &cluster.nodes[(cluster.hold_leader() + 1) % node_count];
    let mut ours = Server::new(&node.address, &cluster.addresses());
    let mut theirs = Server::new(&redis.address, std::slice::from_ref(&redis.address));
    let rows = ours.rows();

    let mut differences = Vec::new();
    let mut hits = 0;
    for example in examples() {
        let (_, row) = rows.iter().find(|(name, _)| is_example_of(example, name)).unwrap();
        let Some(lines) = wrap(example, row) else { continue };
        let lines = Vec::from_iter(lines.split(", ").map(str::to_owned));
        let found = ours.count(&lines);
        let mut expected = theirs.count(&lines);

        // Redis looks each of these streams up twice.
        if example.starts_with("XREAD") {
            expected.hits /= 2;
            expected.misses /= 2;
        }
        // If the leader executes a SORT, the follower doesn't learn which keys its patterns find.
        if node_count > 1 && example.starts_with("SORT") && found.used == ["list"] {
            expected.used.retain(|&key| key == "list");
        }
        hits += expected.hits;
        if found != expected {
            differences.push(format!("{example}: {found:?}, not {expected:?}"));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
    assert!(hits > 90, "the examples have had only {hits} hits");
}

#[test]
fn every_command_with_keys_has_an_example() {
    let cluster = Cluster::one(&[]);
    let mut rows = Server::new(&cluster.nodes[0].address, &[]).rows();
    rows.retain(|_, row| row.contains("$begin_search") && !row.contains("+not_key"));
    assert!(rows.len() > 180, "only {} commands have keys", rows.len());

    let lacks_example = |name: &&String| !examples().any(|example| is_example_of(example, name));
    // Only Valkey has the first. The examples run under an LFU policy, which refuses the second.
    let expected = BTreeSet::from(["DELIFEQ", "OBJECT IDLETIME"]);
    assert_eq!(
        BTreeSet::from_iter(rows.keys().filter(lacks_example).map(String::as_str)),
        expected
    );
}

#[test]
fn commands_count_at_the_leader_as_in_redis() {
    compare(1, |example, _| Some(format!("{example}, UNWATCH")));
}

#[test]
fn commands_count_at_a_follower_as_in_redis() {
    compare(3, |example, _| Some(format!("{example}, UNWATCH")));
}

#[test]
fn commands_count_as_in_redis_in_a_transaction_that_writes() {
    compare(3, |example, _| {
        let is_queued = !example.starts_with("WATCH");
        is_queued.then(|| format!("MULTI, SET other 1, {example}, EXEC"))
    });
}

#[test]
fn commands_count_as_in_redis_in_a_script() {
    compare(1, |example, row| {
        let is_allowed = !row.contains("+noscript");
        is_allowed.then(|| format!("EVAL return(redis.call(unpack(ARGV))) 0 {example}"))
    });
}

/// The write makes the follower forward the read. Writes count as uses here, unlike in Redis.
#[test]
fn reads_count_as_in_redis_after_client_no_touch() {
    compare(3, |example, row| {
        let lines = format!("CLIENT NO-TOUCH ON, SET other 1, {example}, CLIENT NO-TOUCH OFF");
        row.contains("+readonly").then_some(lines)
    });
}
