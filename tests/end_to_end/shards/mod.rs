//! Clusters with several shards.

mod commands;
mod faults;
mod flags;
mod health;
mod lost_disks;
mod mistakes;
mod operating;
mod plans;
mod recovery;
mod relinking;
mod resize_disasters;

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use raftcache::request::Value;
use raftcache::request::shards::{Map, Order, Report};
use raftcache::util::encoding::Wire;

use crate::support::processes::{Cluster, Node, User, cachecli_command, eventually};
use crate::support::resp_client::RespClient;

/// The nodes of all shards, in one directory. The shards after the first are named `b`, `c` and so on.
pub struct Shards {
    pub all: Cluster,
    /// The number of nodes in each shard.
    pub size: usize,
}

impl Shards {
    /// Starts clusters of which none is added yet.
    pub fn start(count: usize, size: usize, flags: &[&str]) -> Self {
        Self::start_prepared(count, size, flags, |_| {})
    }

    /// Like [`Shards::start`], with another build of `cached`.
    pub fn start_with(program: &Path, count: usize, size: usize, flags: &[&str]) -> Self {
        Self::start_prepared(count, size, flags, |node| node.program = program.to_owned())
    }

    /// Like [`Shards::start`], with a change to each node before its first start.
    pub fn start_prepared(
        count: usize,
        size: usize,
        flags: &[&str],
        prepare: impl Fn(&mut Node),
    ) -> Self {
        let mut all = Cluster::empty(flags);
        (0..count * size).for_each(|_| _ = all.add());
        for (nodes, name) in all.nodes.chunks_mut(size).zip('a'..) {
            let list =
                Vec::from_iter(nodes.iter().map(|it| it.address.clone()).filter(|_| size > 1));
            for node in nodes {
                prepare(node);
                node.join.clone_from(&list);
                node.flags.push(format!("--listen-cluster={}", cluster_address(node)));
                node.flags.extend((name > 'a').then(|| format!("--shard={name}")));
                node.start_afresh();
            }
        }
        let shards = Self { all, size };
        (0..count).for_each(|shard| _ = shards.leader(shard));
        shards
    }

    /// The address of a shard's last node.
    pub fn address(&self, shard: usize) -> &str {
        &self.all.nodes[(shard + 1) * self.size - 1].address
    }

    pub fn client(&self, shard: usize) -> RespClient {
        RespClient::to(self.address(shard))
    }

    /// Waits for the leader of a shard, and returns its number among all nodes.
    pub fn leader(&self, shard: usize) -> usize {
        let leads = |&node: &usize| {
            self.all.nodes[node].user().status().is_ok_and(|it| it.leader == Some(it.name.clone()))
        };
        let nodes = shard * self.size..(shard + 1) * self.size;
        eventually("the shard has a leader", || nodes.clone().find(leads).ok_or(String::new()))
    }

    /// Prepares `cachecli` with these arguments, for the first shard.
    pub fn command(&self, line: &str) -> Command {
        let mut command = cachecli_command();
        command.env("CACHECLI_ADDR", self.all.addresses()[..self.size].join(","));
        command.args(line.split(' '));
        command
    }

    /// Runs `cachecli`, which has to exit with this code, and returns all that it has printed.
    #[track_caller]
    pub fn cli(&self, code: i32, line: &str) -> String {
        let Output { status, stdout, stderr } = self.command(line).output().unwrap();
        let text = String::from_utf8([stdout, stderr].concat()).unwrap();
        assert_eq!(status.code(), Some(code), "{line}: {text}");
        text
    }

    /// The linearizable report of a shard without authentication.
    pub fn report(&self, shard: usize) -> Report {
        let order = Order::Report.encoded();
        let mut user = User::new([self.address(shard)]);
        eventually("the shard reports", || {
            let args = [&b"SHARDS"[..], b"ORDER", &order];
            match user.ask(async |client| client.run_call(0, &args).await) {
                Ok(Value::Bytes(bytes)) => Ok(Report::decode_all(bytes).unwrap()),
                other => Err(format!("{other:?}")),
            }
        })
    }

    /// The map of a shard without authentication.
    pub fn map(&self, shard: usize) -> Map {
        self.report(shard).standing.unwrap_or_default().map
    }

    /// Waits until the first shard has no slot left to move.
    pub fn wait_balanced(&self) {
        eventually("the slots are balanced", || {
            let map = self.map(0);
            if map.is_balanced() { Ok(()) } else { Err(format!("{map:?}")) }
        });
    }

    /// Starts `cachecli` in the background.
    pub fn spawn(&self, line: &str) -> Background {
        let mut command = self.command(line);
        Background(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }

    pub fn add(&self, shard: usize) {
        self.cli(0, &format!("shards add --yes {}", self.address(shard)));
    }
}

/// A process that is killed when this is dropped.
pub struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        // It may have exited by itself.
        let _ = self.0.kill();
        self.0.wait().unwrap();
    }
}

pub fn cluster_address(node: &Node) -> String {
    node.address.replace(":3", ":5")
}

pub fn ask(client: &mut RespClient, line: &str) -> String {
    client.ask(&Vec::from_iter(line.split(' '))).text()
}

/// Sends lines of the form `COMMAND => beginning of the reply`.
#[track_caller]
pub fn check(client: &mut RespClient, lines: &str) {
    for (line, expected) in lines.lines().filter_map(|line| line.trim().split_once(" => ")) {
        let reply = ask(client, line);
        assert!(reply.starts_with(expected), "{line:.100}: {reply:.300}");
    }
}
