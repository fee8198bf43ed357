//! Runs this version beside the first release, which `make upgrades` builds from the history of the
//! repository. Without that program, these tests are ignored.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raftcache::format::VERSION;
use raftcache::request::Consistency;
use serde_json::Value;

use crate::support::processes::churn::COMPACTING;
use crate::support::processes::load::{Load, Written};
use crate::support::processes::{CACHED, Cluster, Node, PATIENCE, contents, eventually};

const CACHECLI: &str = env!("CARGO_BIN_EXE_cachecli");

/// The default of `--request-timeout-ms`. A write that has timed out has waited at least this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The words that a leader logs when it steps down, in the first release and in this version.
const STEPPED_DOWN: [&str; 2] = ["leader -> follower", "no longer leads"];

fn released(program: &str) -> PathBuf {
    Path::new(&std::env::var_os("RELEASED").expect("`make upgrades` sets RELEASED")).join(program)
}

/// Runs `cachecli`, checks its exit code, and returns all that it has printed.
#[track_caller]
fn cli(program: impl AsRef<Path>, node: &Node, args: &str, code: i32) -> String {
    let output = Command::new(program.as_ref())
        .args(["--addr", &node.address])
        .args(args.split(' '))
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{args}: {text}");
    text
}

fn http_get(node: &Node, path: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(&node.address).unwrap(), String::new());
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Sends requests in RESP on a new connection, and returns a reader of the replies.
fn send(node: &Node, requests: &[u8]) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(&node.address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(requests).unwrap();
    BufReader::new(stream)
}

/// Deletes the key `k`, sends `INCREX k` by RESP, and returns the reply to that command of format 2.
fn increx(node: &Node) -> Result<String, String> {
    let replies = send(node, b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n*2\r\n$6\r\nINCREX\r\n$1\r\nk\r\n");
    let mut lines = replies.lines().map(Result::unwrap);
    let (deleted, first) = (lines.next().unwrap(), lines.next().unwrap());
    let elements = first.strip_prefix('*').map_or(0, |count| count.parse().unwrap());
    let reply: Vec<_> = [first].into_iter().chain(lines.take(elements)).collect();
    if deleted.starts_with(':') { Ok(reply.join(" ")) } else { Err(deleted) }
}

/// Waits until a node has ended LOADING, which it has to do under a leader of either version.
fn wait_for_pong(node: &Node) {
    eventually(&format!("{} says PONG", node.name), || {
        let mut reply = String::new();
        send(node, b"*1\r\n$4\r\nPING\r\n").read_line(&mut reply).unwrap();
        if reply == "+PONG\r\n" { Ok(()) } else { Err(reply) }
    });
}

/// Other errors are retried, because an election can cause them at any time.
fn assert_refuses_new_command(node: &Node) {
    eventually(&format!("{} refuses INCREX", node.name), || {
        let reply = increx(node)?;
        assert!(reply.starts_with('-'), "{} has executed INCREX in format 1: {reply}", node.name);
        if reply.contains("cachecli upgrade") { Ok(()) } else { Err(reply) }
    });
}

fn assert_executes_new_command(node: &Node) {
    let reply = eventually(&format!("{} executes INCREX", node.name), || {
        let reply = increx(node)?;
        assert!(!reply.contains("cachecli upgrade"), "{}: {reply}", node.name);
        if reply.starts_with('-') { Err(reply) } else { Ok(reply) }
    });
    assert_eq!(reply, "*2 :1 :1", "{}", node.name);
}

/// What a step of a rollout has cost the clients.
#[derive(Debug, Default)]
struct Cost {
    /// Number of new terms, besides the one that a leader needs to hand over when it is stopped.
    extra_terms: u64,
    longest_wait: Duration,
}

/// A cluster, and everything that was written to it.
struct Rollout {
    cluster: Cluster,
    written: Vec<Written>,
}

impl Rollout {
    /// Starts three nodes of the first release, which take snapshots often.
    fn start() -> Self {
        let mut cluster = Cluster::empty(&COMPACTING);
        for _ in 0..3 {
            let node = cluster.add_joining();
            cluster.nodes[node].program = released("cached");
            cluster.nodes[node].start();
            cluster.wait_voter(node);
        }
        Self { cluster, written: Vec::new() }
    }

    fn term(&self) -> u64 {
        self.cluster.statuses().iter().map(|(_, status)| status.term).max().unwrap()
    }

    /// Takes a step while two clients of each node write. Every new term counts as an extra one.
    fn under_load(&mut self, step: impl FnOnce(&mut Cluster, &Load)) -> Cost {
        let term = self.term();
        let load = Load::start(&self.cluster, &self.written.len().to_string(), 6);
        // Nodes compare their state hashes every 1,024 entries.
        load.wait_for(1100);
        step(&mut self.cluster, &load);
        load.wait_for(1100);
        self.written.push(load.stop());
        let longest_wait = self.written.last().unwrap().longest_wait;
        Cost { extra_terms: self.term() - term, longest_wait }
    }

    /// Restarts each node in turn with this program, as the manual says. The cluster has format 1,
    /// so all new nodes have to refuse a command of format 2 after each restart.
    fn roll(&mut self, program: &Path) -> Cost {
        let mut total = Cost::default();
        for node in 0..3 {
            let mut has_handed_over = false;
            let cost = self.under_load(|cluster, load| {
                let logged = cluster.nodes[node].log().len();
                assert!(cluster.nodes[node].sigterm().success());
                let said = cluster.nodes[node].log().split_off(logged);
                has_handed_over = STEPPED_DOWN.iter().any(|words| said.contains(words));
                load.wait_for(200);
                cluster.nodes[node].program = program.to_owned();
                cluster.nodes[node].start();
                cluster.wait_serving(node);
                wait_for_pong(&cluster.nodes[node]);
            });
            total.extra_terms += cost.extra_terms.saturating_sub(has_handed_over.into());
            total.longest_wait = total.longest_wait.max(cost.longest_wait);
            let new = self.cluster.nodes.iter().filter(|node| node.program == Path::new(CACHED));
            new.for_each(assert_refuses_new_command);
        }
        self.verify();
        total
    }

    /// Checks that every node has every acknowledged write, and that no state hash ever differed.
    fn verify(&self) {
        for node in &self.cluster.nodes {
            for written in &self.written {
                written.verify(&mut node.user(), Consistency::Linearizable);
            }
            assert!(!node.log().contains(" ERROR"), "{} has logged an error", node.name);
        }
    }

    /// Waits until `status` and `members` show these versions and this format.
    fn expect(&self, versions: [&str; 3], format: u8) {
        for args in ["status --output json", "members --output json"] {
            eventually(args, || {
                let text = cli(CACHECLI, &self.cluster.nodes[0], args, 0);
                let rows: Value = serde_json::from_str(&text).unwrap();
                let is_right = |i: usize| {
                    rows[i]["version"] == versions[i] && rows[i]["cluster_format"] == format
                };
                if (0..3).all(is_right) { Ok(()) } else { Err(text) }
            });
        }
    }
}

/// Checks that the first release ends with one sentence on a node's directory, and changes nothing.
fn assert_refuses_old_program(node: &mut Node) {
    node.kill9();
    let (files, logged) = (contents(&node.data_dir), node.log().len());
    node.program = released("cached");
    node.start();
    assert_eq!(node.wait_for_end().code(), Some(1));
    let said = node.log().split_off(logged);
    assert!(
        said.contains(" (format 2, needs 0.2 or later)") && !said.contains("rebuild"),
        "{said}"
    );
    assert_eq!(said.lines().count(), 1, "{said}");
    assert!(contents(&node.data_dir) == files, "the old program has changed a file");
    node.program = CACHED.into();
    node.start();
}

#[test]
#[ignore = "needs the first release: run `make upgrades`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded() {
    let (mut rollout, old, new) = (Rollout::start(), released("cached"), Path::new(CACHED));
    let restart = rollout.roll(&old);
    let forward = rollout.roll(new);
    assert!(
        cli(CACHECLI, &rollout.cluster.nodes[0], "upgrade --check", 0)
            .contains("all members read format 2")
    );
    rollout.expect([VERSION; 3], 1);
    let back = rollout.roll(&old);
    rollout.expect(["0.1.0"; 3], 1);
    let again = rollout.roll(new);
    let upgrade = rollout.under_load(|cluster, _| {
        let follower = &cluster.nodes[(cluster.wait_leader() + 1) % 3];
        assert!(cli(CACHECLI, follower, "upgrade", 0).contains("has format 2 now"));
    });
    rollout.expect([VERSION; 3], 2);
    rollout.cluster.nodes.iter().for_each(assert_executes_new_command);
    assert!(http_get(&rollout.cluster.nodes[0], "/status").contains(r#""cluster_format":2"#));
    assert!(http_get(&rollout.cluster.nodes[0], "/metrics").contains("raftcache_cluster_format 2"));
    for node in 0..3 {
        rollout.under_load(|cluster, _| {
            assert_refuses_old_program(&mut cluster.nodes[node]);
            cluster.wait_serving(node);
        });
    }
    rollout.verify();
    for args in ["status", "members", "set a 1", "get a"] {
        cli(released("cachecli"), &rollout.cluster.nodes[0], args, 0);
    }
    println!("restart: {restart:.0?}");
    let steps =
        [("forward", forward), ("back", back), ("forward again", again), ("upgrade", upgrade)];
    for (step, cost) in &steps {
        println!("{step}: {cost:.0?}");
        assert!(cost.longest_wait < REQUEST_TIMEOUT, "a write has timed out in the step {step:?}");
    }
    // A stalled disk can cause an election at any time, but a flaw causes one in each rollout.
    let extra_terms: u64 = steps.iter().map(|(_, cost)| cost.extra_terms).sum();
    assert!(extra_terms <= restart.extra_terms + 1, "a change of version costs elections");
}

#[test]
#[ignore = "needs the first release: run `make upgrades`"]
fn each_version_rebuilds_a_node_of_the_other_and_old_members_block_the_upgrade() {
    let mut rollout = Rollout::start();
    for (leader, rebuilt, program) in [(0, 1, CACHED.into()), (1, 2, released("cached"))] {
        rollout.under_load(|cluster, _| {
            cli(CACHECLI, &cluster.nodes[leader], &format!("transfer node{}", leader + 1), 0);
            // This is more than the leader keeps of its log, in memory or on disk, so it has to send
            // a snapshot.
            let mut user = cluster.user();
            for _ in 0..200 {
                eventually("a write", || {
                    user.set("filler", vec![7; 100_000]).map_err(|error| error.to_string())
                });
            }
            cluster.nodes[rebuilt].kill9();
            cluster.nodes[rebuilt].program = program;
            cluster.rebuild(rebuilt);
            let metrics = http_get(&cluster.nodes[rebuilt], "/metrics");
            assert!(
                metrics.lines().any(|line| line.starts_with("raftcache_snapshots_installed_total")
                    && !line.ends_with(" 0")),
                "{metrics}"
            );
        });
        for node in &rollout.cluster.nodes {
            assert!(cli(CACHECLI, node, "upgrade", 4).contains("runs 0.1.0, which can't read"));
        }
    }
    rollout.expect(["0.1.0", VERSION, "0.1.0"], 1);
    rollout.verify();
}

#[test]
#[ignore = "needs the first release: run `make upgrades`"]
fn an_upgrade_waits_until_every_member_has_stored_the_node_key() {
    let mut cluster = Rollout::start().cluster;
    let password = cluster.dir.path().join("password");
    std::fs::write(&password, "a node with a password can join version 0.1").unwrap();
    cluster.add_joining();
    cluster.nodes[3].flags.push(format!("--password-file={}", password.display()));
    cluster.nodes[3].start();
    cluster.wait_voter(3);
    let run = |cluster: &mut Cluster, node: usize, program: PathBuf| {
        cluster.nodes[node].program = program;
        cluster.nodes[node].restart();
        cluster.wait_serving(node);
    };
    (0..3).for_each(|node| run(&mut cluster, node, CACHED.into()));
    let leader = cluster.wait_leader();
    let blocked = &cluster.nodes[(leader + 1) % 4];
    let obstacle = blocked.data_dir.join("node-key.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    let refusal = cli(CACHECLI, &cluster.nodes[leader], "upgrade", 4);
    assert!(refusal.contains(&format!("node key: {}", blocked.name)), "{refusal}");
    std::fs::remove_dir(obstacle).unwrap();
    // The key doesn't keep a member from going back.
    assert!(cluster.nodes[leader].data_dir.join("node-key").exists());
    cluster.nodes[3].flags.pop();
    run(&mut cluster, leader, released("cached"));
    run(&mut cluster, leader, CACHED.into());
    cli(CACHECLI, &cluster.nodes[leader], "upgrade", 0);
    cluster.nodes.iter_mut().for_each(Node::restart);
    (0..4).for_each(|node| cluster.wait_serving(node));
    cluster.nodes.iter().for_each(assert_executes_new_command);
}

#[test]
#[ignore = "needs the first release: run `make upgrades`"]
fn a_new_cluster_admits_no_old_node_and_its_disks_refuse_the_old_program() {
    let mut cluster = Cluster::one(&COMPACTING);
    let node = cluster.add_joining();
    cluster.nodes[node].program = released("cached");
    cluster.nodes[node].start();
    eventually("the old node is told why", || {
        let log = cluster.nodes[node].log();
        if log.contains("node2 runs 0.1.0, which can't read format 2") { Ok(()) } else { Err(log) }
    });
    assert_eq!(cluster.nodes[0].user().status().unwrap().members.len(), 1);
    cluster.nodes[node].program = CACHED.into();
    cluster.nodes[node].restart();
    cluster.wait_voter(node);
    cluster.nodes.iter_mut().for_each(assert_refuses_old_program);
}

#[test]
#[ignore = "needs the first release: run `make upgrades`"]
fn nodes_whose_list_names_an_old_cluster_join_it() {
    let mut cluster = Cluster::empty(&[]);
    (0..3).for_each(|_| _ = cluster.add());
    cluster.nodes[0].program = released("cached");
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    cluster.user().set("k", "v").unwrap();
    for node in 1..3 {
        cluster.nodes[node].join = cluster.addresses();
        cluster.nodes[node].start();
    }
    (1..3).for_each(|node| cluster.wait_voter(node));
    assert_eq!(cluster.nodes[2].user().get("k").unwrap().unwrap(), "v");
}

#[test]
#[ignore = "needs the first release: run `make upgrades`"]
fn status_warns_of_different_memory_settings_until_the_upgrade_takes_over_the_leaders() {
    let mut cluster = Rollout::start().cluster;
    let restart = |cluster: &mut Cluster, node: usize| {
        cluster.nodes[node].program = CACHED.into();
        cluster.nodes[node].restart();
        cluster.wait_serving(node);
    };
    let status = |cluster: &Cluster| cli(CACHECLI, &cluster.nodes[0], "status", 0);
    restart(&mut cluster, 0);
    assert!(!status(&cluster).contains("maxmemory"));
    for (node, settings) in [(0, "maxmemory 5mb"), (2, "maxmemory-policy allkeys-lru")] {
        let words = format!("CONFIG SET {settings}");
        let bulks: String =
            words.split(' ').map(|it| format!("${}\r\n{it}\r\n", it.len())).collect();
        let mut stream = TcpStream::connect(&cluster.nodes[node].address).unwrap();
        stream.write_all(format!("*4\r\n{bulks}").as_bytes()).unwrap();
        assert_eq!(BufReader::new(stream).lines().next().unwrap().unwrap(), "+OK");
    }
    for part in ["5.0 MiB on node1", "(allkeys-lru on node3; noeviction on node1, node2)"] {
        assert!(status(&cluster).contains(part), "no {part:?} in {}", status(&cluster));
    }
    (1..3).for_each(|node| restart(&mut cluster, node));
    cli(CACHECLI, &cluster.nodes[0], "transfer node1", 0);
    cli(CACHECLI, &cluster.nodes[0], "upgrade", 0);
    eventually("all nodes have the leader's limit", || {
        let limits: Vec<_> = cluster.statuses().iter().map(|it| it.1.memory_limit_bytes).collect();
        if limits == [5 << 20; 3] { Ok(()) } else { Err(format!("{limits:?}")) }
    });
    assert!(!status(&cluster).contains("maxmemory"));
}
