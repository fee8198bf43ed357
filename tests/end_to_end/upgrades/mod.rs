//! Runs this version beside the previous release, which `make upgrades` builds from the history of
//! the repository. Without that binary, these tests are ignored.
//!
//! The tests of `previous` start in the release's newest format, and have their longer scenarios in
//! `one_cluster`, `shards` and `verdicts`. Those of `never_raised` start in the format before it.

mod application;
mod never_raised;
mod one_cluster;
mod previous;
mod shards;
mod verdicts;

use std::path::{Path, PathBuf};
use std::time::Duration;

use raftcache::raft::NodeId;
use raftcache::request::Consistency;
use raftcache::util::format::{Format, VERSION};
use raftcache::wal::{Identity, StdDisk};
use serde_json::Value;

use crate::support::processes::churn::COMPACTING;
use crate::support::processes::load::{Load, Written};
use crate::support::processes::{CACHED, Cluster, Node, cached, command_for, contents, eventually};
use crate::support::resp_client::RespClient;

const CACHECLI: &str = env!("CARGO_BIN_EXE_cachecli");

/// The default of `--request-timeout-ms`. A write that has timed out has waited at least this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The version of the previous release. Its newest format is [`Format::FLOOR`].
const RELEASE: &str = "0.9.0";

/// The text that describes a node of the release as too old for the newest format.
fn too_old() -> String {
    format!("runs {RELEASE}, which can't read {}", Format::NEWEST)
}

/// The text with which `cachecli upgrade` reports its success.
fn upgraded() -> String {
    format!("has {} now", Format::NEWEST)
}

fn released(binary: &str) -> PathBuf {
    Path::new(&std::env::var_os("RELEASED").expect("`make upgrades` sets RELEASED")).join(binary)
}

/// Runs `cachecli`, checks its exit code, and returns all that it has printed.
#[track_caller]
fn cli(binary: impl AsRef<Path>, node: &Node, args: &str, code: i32) -> String {
    let output = command_for(binary.as_ref())
        .args(["--addr", &node.address])
        .args(args.split(' '))
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{args}: {text}");
    text
}

/// Waits until a node serves and has ended LOADING, which it has to do under a leader of either
/// version.
fn wait_ready(cluster: &Cluster, number: usize) {
    cluster.wait_serving(number);
    let node = &cluster.nodes[number];
    eventually(&format!("{} says PONG", node.name), || {
        let reply = RespClient::to(&node.address).ask(&["PING"]).text();
        if reply == "+PONG" { Ok(()) } else { Err(reply) }
    });
}

/// The format that a node has applied.
fn format_of(node: &Node) -> Result<Format, String> {
    let version = node.user().ask(async |client| client.version().await);
    version.map(|version| version.format).map_err(|error| error.to_string())
}

fn wait_for_format(nodes: &[Node], format: Format) {
    for node in nodes {
        eventually(&format!("{} has {format}", node.name), || {
            let found = format_of(node)?;
            if found == format { Ok(()) } else { Err(found.to_string()) }
        });
    }
}

/// Checks that the release, when started on a node's directory, logs one line, exits, and changes
/// nothing.
fn assert_refuses_old_version(node: &mut Node) {
    node.kill9();
    let (files, logged) = (contents(&node.data_dir), node.log().len());
    node.program = released("cached");
    node.start();
    assert_eq!(node.wait_for_end().code(), Some(1));
    let said = node.log().split_off(logged);
    assert!(said.contains(&Format::NEWEST.to_string()), "{said}");
    assert!(said.contains(" later") && !said.contains("rebuild"), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
    assert!(contents(&node.data_dir) == files, "the old version has changed a file");
    node.program = CACHED.into();
    node.start();
}

/// The first node runs the release. The node `bootstrapper` gets the smallest identity, so it
/// bootstraps the cluster.
fn bootstrap_together(bootstrapper: usize) {
    let mut cluster = Cluster::empty(&[]);
    let password = cluster.dir.path().join("password");
    std::fs::write(&password, "sesame").unwrap();
    let login = format!("--password-file={}", password.display());
    (0..3).for_each(|_| _ = cluster.add());
    cluster.nodes[0].program = released("cached");
    let Node { name, data_dir, .. } = &cluster.nodes[bootstrapper];
    let (node, name, format) = (NodeId(1), name.clone(), Format::V1);
    let identity =
        Identity { node, cluster: None, founder: false, has_journal: false, name, format };
    identity.save(&StdDisk::open(data_dir).unwrap()).unwrap();
    let list = cluster.addresses();
    for node in &mut cluster.nodes {
        (node.join, node.flags) = (list.clone(), vec![login.clone()]);
        node.start();
    }
    let write_at = |node: &Node| {
        let mut user = node.user();
        user.client = user.client.with_login("default", "sesame");
        eventually("a write", || user.set("k", "v").map_err(|error| error.to_string()));
    };
    cluster.nodes.iter().for_each(write_at);
    for leader in &cluster.nodes[..2] {
        cli(CACHECLI, leader, &format!("{login} transfer {}", leader.name), 0);
        cli(CACHECLI, leader, &format!("{login} node-key"), 0);
    }
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.nodes.iter().for_each(write_at);
}

/// What a step of a rollout has cost the clients.
#[derive(Debug, Default)]
struct Cost {
    /// Number of new terms, besides the one that a leader needs to hand over when it is stopped.
    extra_terms: u64,
    longest_wait: Duration,
}

/// Checks that changes of version disturb clients no more than a plain restart of all nodes.
fn assert_cost_no_more(restart: &Cost, steps: &[(&str, Cost)]) {
    println!("restart: {restart:.0?}");
    for (step, cost) in steps {
        println!("{step}: {cost:.0?}");
        assert!(cost.longest_wait < REQUEST_TIMEOUT, "a write has timed out in the step {step:?}");
    }
    // A stalled disk can cause an election at any time, but a flaw causes one in each rollout.
    let extra_terms: u64 = steps.iter().map(|(_, cost)| cost.extra_terms).sum();
    assert!(extra_terms <= restart.extra_terms + 1, "a change of version costs elections");
}

/// A cluster, and everything that was written to it.
struct Rollout {
    cluster: Cluster,
    written: Vec<Written>,
}

impl Rollout {
    /// Adds nodes until the cluster has three, and starts all of them with the release.
    fn start_from(mut cluster: Cluster) -> Self {
        while cluster.nodes.len() < 3 {
            cluster.add_joining();
        }
        for node in 0..3 {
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

    /// Restarts each node in turn with this binary, as the manual says. The nodes of this version
    /// have to serve the [`application`] after each restart.
    fn roll(&mut self, binary: &Path) -> Cost {
        let mut total = Cost::default();
        for node in 0..3 {
            let mut has_handed_over = false;
            let cost = self.under_load(|cluster, load| {
                let logged = cluster.nodes[node].log().len();
                assert!(cluster.nodes[node].sigterm().success());
                let said = cluster.nodes[node].log().split_off(logged);
                has_handed_over = said.contains("no longer leads");
                load.wait_for(200);
                cluster.nodes[node].program = binary.to_owned();
                cluster.nodes[node].start();
                wait_ready(cluster, node);
            });
            total.extra_terms += cost.extra_terms.saturating_sub(has_handed_over.into());
            total.longest_wait = total.longest_wait.max(cost.longest_wait);
            let new = self.cluster.nodes.iter().filter(|node| node.program == Path::new(CACHED));
            new.for_each(application::assert_works);
        }
        self.verify();
        total
    }

    /// Raises the format under load. Then the old `cached` must not start, but its `cachecli` works.
    fn upgrade(&mut self) -> Cost {
        let upgrade = self.under_load(|cluster, _| {
            let follower = &cluster.nodes[(cluster.wait_leader() + 1) % 3];
            assert!(cli(CACHECLI, follower, "upgrade", 0).contains(&upgraded()));
        });
        self.expect([VERSION; 3], Format::NEWEST);
        self.cluster.nodes.iter().for_each(application::assert_works);
        let Format(newest) = Format::NEWEST;
        for (path, expected) in [
            ("/status", format!(r#""cluster_format":{newest}"#)),
            ("/metrics", format!("raftcache_cluster_format {newest}")),
        ] {
            let response = self.cluster.nodes[0].http_get(path);
            assert!(response.contains(&expected), "{response}");
        }
        for node in 0..3 {
            self.under_load(|cluster, _| {
                assert_refuses_old_version(&mut cluster.nodes[node]);
                cluster.wait_serving(node);
            });
        }
        self.verify();
        for args in ["status", "members", "set a 1", "get a"] {
            cli(released("cachecli"), &self.cluster.nodes[0], args, 0);
        }
        upgrade
    }

    /// Rebuilds a node with this binary, from a snapshot that `leader` sends.
    fn rebuild_from_snapshot(&mut self, leader: usize, rebuilt: usize, binary: PathBuf) {
        self.under_load(|cluster, _| {
            cli(CACHECLI, &cluster.nodes[leader], &format!("transfer node{}", leader + 1), 0);
            cluster.outrun_absent_nodes();
            cluster.nodes[rebuilt].kill9();
            cluster.nodes[rebuilt].program = binary;
            cluster.rebuild(rebuilt);
            cluster.wait_restored(rebuilt);
        });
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
    fn expect(&self, versions: [&str; 3], Format(format): Format) {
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
