//! The number of commits that a pipeline waits for, and the replies that it may leave unread. Both
//! depend on the front end and the router together.
//!
//! The links are slow, so the commits of a pipeline are its time divided by that of one SET.

use raftcache::raft::ReadMode;
use raftcache::request::{Call, Command, Request};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::cluster::Cluster;
use crate::front_end::Client;
use crate::set;

const SEEDS: u64 = if cfg!(unoptimized) { 3 } else { 100 };
const REQUESTS: usize = 200;
const MOST_COMMITS: f64 = 1.2;

/// Each collection has this many elements, and takes about 30 kB.
const ELEMENTS: usize = 300;

/// The commands that only read. See [`Mix::fill`] for the placeholders.
const READS: &[&str] = &[
    "GET string<key>",
    "GET absent<key>",
    "MGET string<key> string<key> absent<key>",
    "GETRANGE string<key> 0 9",
    "EXISTS string<key>",
    "HGET hash <element>",
    "HMGET hash <element> <element>",
    "HLEN hash",
    "LRANGE list 0 2",
    "LLEN list",
    "SISMEMBER set <element>",
    "ZSCORE ranks <element>",
    "ZRANGE ranks 0 2",
    "HGET small<key> field",
];

/// The writes whose replies have no elements. Some of them change nothing.
const WRITES: &[&str] = &[
    "SET string<key> <value>",
    "SET string<key> <value> EX 1000",
    "SET string<key> <value> NX",
    "GETSET string<key> <value>",
    "DEL string<key>",
    "DEL absent<key>",
    "INCR number<key>",
    "SETBIT bits 7 1",
    "HSET hash <element> <value>",
    "HSET small<key> field <value>",
    "RPUSH list <value>",
    "SADD set <element>",
    "ZADD ranks 5 <element>",
    "PUBLISH channel <value>",
];

/// The commands whose replies only the connection's earlier ones foretell. No read has the key of
/// a script, because a script may have stored anything there.
const SCRIPTS_AND_POPS: &[&str] = &[
    "EVAL return(redis.call('INCR',KEYS[1])) 1 counter<key>",
    "EVAL return(redis.call('GET',KEYS[1])) 1 counter<key>",
    "LPOP list",
    "SPOP set",
];

/// Makes random pipelines from a few kinds of commands.
struct Mix {
    rng: Xoshiro256PlusPlus,
    /// The commands, each as often as it is likely.
    templates: Vec<&'static str>,
    keys: u32,
    value_bytes: usize,
    transaction_share: f64,
}

impl Mix {
    fn new(seed: u64, kinds: &[&[&'static str]]) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut templates = Vec::new();
        for kind in kinds {
            for _ in 0..rng.random_range(1..=3) {
                let template = kind[rng.random_range(0..kind.len())];
                let weight = [1, 3, 10][rng.random_range(0..3)];
                templates.extend(std::iter::repeat_n(template, weight));
            }
        }

        let keys = [1, 5, 1000][rng.random_range(0..3)];
        let value_bytes = [10, 300, 1000][rng.random_range(0..3)];
        let transaction_share = [0.0, 0.2][rng.random_range(0..2)];
        Self { rng, templates, keys, value_bytes, transaction_share }
    }

    fn pipeline(&mut self) -> Vec<String> {
        let mut commands = Vec::new();
        while commands.len() < REQUESTS {
            if self.rng.random_bool(self.transaction_share) {
                let (first, second) = (self.command(), self.command());
                commands.extend(["MULTI".to_owned(), first, second, "EXEC".to_owned()]);
            } else {
                commands.push(self.command());
            }
        }
        commands
    }

    fn command(&mut self) -> String {
        let template = self.templates[self.rng.random_range(0..self.templates.len())];
        Vec::from_iter(template.split(' ').map(|arg| self.fill(arg))).join(" ")
    }

    /// Replaces `<key>` by a number, `<element>` by one that the collections have, and `<value>`.
    fn fill(&mut self, arg: &str) -> String {
        match arg {
            "<element>" => element(self.rng.random_range(0..ELEMENTS)),
            "<value>" => "v".repeat(self.value_bytes),
            _ => arg.replace("<key>", &self.rng.random_range(0..self.keys).to_string()),
        }
    }
}

fn element(number: usize) -> String {
    format!("{number:090}")
}

fn call(line: &str) -> Request {
    Request::run(Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap()))
}

#[derive(Debug, Clone, Copy)]
enum Place {
    Leader,
    Follower,
}

/// Starts a cluster, executes these writes, and connects a client.
fn connect(place: Place, read_mode: ReadMode, writes: Vec<Request>) -> Client {
    let mut cluster = Cluster::with(3, |cluster| {
        cluster.read_mode = read_mode;
    });
    cluster.run_ms(200);
    let [leader, follower, _] = cluster.roles();
    for write in writes {
        cluster.call(leader, 0, write);
    }

    match place {
        Place::Leader => Client::connect(cluster, leader),
        Place::Follower => Client::connect(cluster, follower),
    }
}

fn collections() -> Vec<Request> {
    let with_elements = |command: &str, argument: fn(String) -> String| {
        let arguments = Vec::from_iter((0..ELEMENTS).map(element).map(argument));
        call(&format!("{command} {}", arguments.join(" ")))
    };
    vec![
        with_elements("HSET hash", |field| format!("{field} 1")),
        with_elements("RPUSH list", |element| element),
        with_elements("SADD set", |member| member),
        with_elements("ZADD ranks", |member| format!("1 {member}")),
    ]
}

/// Returns the commits of a pipeline on a connection that has nothing in flight.
fn commits_of(client: &mut Client, pipeline: &[String]) -> f64 {
    let pipeline_ms = client.time_ms(pipeline);
    client.run_ms(300);
    let commit_ms = client.time_ms(&["SET one write".to_owned()]);
    client.run_ms(300);
    pipeline_ms as f64 / commit_ms as f64
}

#[test]
fn any_pipeline_with_small_replies_takes_one_commit() {
    let seeds = match std::env::var("SEED") {
        Ok(seed) => seed.parse().map(|seed| seed..seed + 1).unwrap(),
        Err(_) => 0..SEEDS,
    };

    let mut failures = Vec::new();
    for seed in seeds {
        for place in [Place::Leader, Place::Follower] {
            for read_mode in [ReadMode::Lease, ReadMode::ReadIndex] {
                let client = &mut connect(place, read_mode, collections());
                let mut check = |client: &mut Client, connection: &str, mut mix: Mix| {
                    let commits = commits_of(client, &mix.pipeline());
                    if commits > MOST_COMMITS {
                        mix.templates.dedup();
                        failures.push(format!(
                            "SEED={seed}: {commits:.1} commits on a {connection} connection, at the \
                             {place:?} with {read_mode:?}, for {:?}",
                            mix.templates
                        ));
                    }
                };
                check(client, "new", Mix::new(seed, &[READS, WRITES]));

                // Scripts and pops start slowly, once per connection. A script without keys would
                // count as a write of all keys, until a follower has applied it.
                client.time_ms(&vec!["EVAL return(1) 1 unread".to_owned(); 100]);
                check(client, "used", Mix::new(!seed, &[READS, WRITES, SCRIPTS_AND_POPS]));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_thousand_requests_take_one_commit_too() {
    let value = "v".repeat(1000);
    let command = |number: usize| match number % 2 {
        0 => format!("SET key{number} {value}"),
        _ => format!("GET key{}", number - 1),
    };
    let pipeline = Vec::from_iter((0..1000).map(command));

    for place in [Place::Leader, Place::Follower] {
        let commits = commits_of(&mut connect(place, ReadMode::Lease, Vec::new()), &pipeline);
        assert!(commits <= MOST_COMMITS, "{commits:.1} commits at the {place:?}");
    }
}

const LARGE_BYTES: usize = 1_000_000;

fn large_values() -> Vec<Request> {
    let value = "x".repeat(LARGE_BYTES);
    vec![set("string", &value), call(&format!("RPUSH list {value}"))]
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_client_that_reads_nothing_gets_few_of_600_large_replies() {
    let set_by_script =
        format!("EVAL redis.call('SET',KEYS[1],ARGV[1]) 1 new {}", "x".repeat(LARGE_BYTES));
    let cases = [
        ["INCR n", "GET string"],
        ["INCR n", "LRANGE list 0 -1"],
        ["RENAME string new", "GET new"],
        ["COPY list new", "LRANGE new 0 -1"],
        ["LMOVE list new LEFT LEFT", "LINDEX new 0"],
        ["EVAL redis.call('RENAME',KEYS[1],KEYS[2]) 2 string new", "GET new"],
        [&set_by_script, "GET new"],
    ];
    for [write, read] in cases {
        for place in [Place::Leader, Place::Follower] {
            let client = &mut connect(place, ReadMode::Lease, large_values());
            client.time_ms(&vec!["GET absent".to_owned(); 100]);
            client.send(&[write.to_owned()]);
            client.send(&vec![read.to_owned(); 600]);
            client.run_ms(5000);

            // A window takes two of them. The socket takes the first window, so a second follows.
            let made = client.reply_bytes / LARGE_BYTES;
            assert!((1..=4).contains(&made), "{made} replies to {read} at the {place:?}");
        }
    }
}

#[test]
fn a_client_that_reads_nothing_gets_one_mebibyte_of_medium_replies() {
    for place in [Place::Leader, Place::Follower] {
        let value = "x".repeat(10_000);
        let client = &mut connect(place, ReadMode::Lease, vec![set("string", &value)]);
        client.send(&["INCR n".to_owned()]);
        client.send(&vec!["GET string".to_owned(); 1000]);
        client.run_ms(1000);

        // The socket takes the first MiB, and the node holds the second.
        let made = client.reply_bytes / value.len();
        assert!((100..=2 * 106).contains(&made), "{made} replies at the {place:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_client_that_reads_late_gets_all_large_replies() {
    let client = &mut connect(Place::Follower, ReadMode::Lease, large_values());
    client.send(&["INCR n".to_owned()]);
    client.send(&vec!["GET string".to_owned(); 600]);
    client.run_ms(5000);
    assert_eq!(client.read_all() / LARGE_BYTES, 600);
}

#[test]
fn reads_wait_behind_many_small_additions_and_behind_a_script_without_keys() {
    let additions = vec![format!("APPEND new {}", "x".repeat(100)); 500];
    let script = vec!["EVAL redis.call('SET','new',string.rep('x',50000)) 0".to_owned()];

    // The socket takes 1 MiB. The node makes a further window of 1 MiB while less than that is unread.
    for (writes, most) in [(additions, 3 * 21), (script, 256)] {
        let client = &mut connect(Place::Follower, ReadMode::Lease, Vec::new());
        client.send(&writes);
        client.send(&vec!["GET new".to_owned(); 500]);
        client.run_ms(1000);

        let made = client.reply_bytes / 50_000;
        assert!((1..=most).contains(&made), "{made} replies behind {}", writes[0]);
    }
}

/// Nothing in the data foretells the reply of a script. So the bound is 4 replies on a new connection
/// and 256 after small ones, besides those that fit into the socket and into 1 MiB of unread replies.
#[test]
fn a_client_that_reads_nothing_gets_a_bounded_number_of_replies_of_scripts() {
    const REPLY_BYTES: usize = 100_000;
    let script = format!("EVAL return(string.rep('x',{REPLY_BYTES})) 0");

    for (small_replies, most) in [(0, 4 + 20), (100, 256 + 20)] {
        let client = &mut connect(Place::Follower, ReadMode::Lease, Vec::new());
        client.time_ms(&vec!["EVAL return(1) 0".to_owned(); small_replies]);
        client.send(&vec![script.clone(); 600]);
        client.run_ms(3000);

        let made = client.reply_bytes / REPLY_BYTES;
        assert!((4..=most).contains(&made), "{made} replies after {small_replies} small ones");
    }
}
