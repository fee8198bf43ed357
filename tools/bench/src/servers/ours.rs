//! A cluster of raftcache. Every node is a process with its own directory, and all share the disk
//! of this machine.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::{Promise, Server, Speaks, wait_for};
use crate::Outcome;
use crate::load::binary::Binary;
use crate::load::resp::Resp;
use crate::process::{Process, free_addresses, version_of};

/// The maximum number of nodes.
const MOST: usize = 8;

/// The two programs of raftcache.
#[derive(Debug, Clone)]
pub struct Programs {
    pub cached: PathBuf,
    pub cachecli: PathBuf,
    /// The words before `cached` in the command that starts a node.
    pub launcher: Vec<String>,
}

impl Programs {
    pub fn version(&self) -> Outcome<String> {
        version_of(&self.cached.display().to_string(), "--version")
    }
}

/// A cluster that more nodes can join.
pub struct Cluster {
    pub server: Server,
    programs: Programs,
    dir: PathBuf,
    flags: Vec<String>,
    addresses: [[SocketAddr; 3]; MOST],
}

impl Cluster {
    /// Starts nodes with additional flags, and waits until all have applied every committed entry.
    pub fn start(programs: &Programs, dir: &Path, nodes: usize, flags: &[&str]) -> Outcome<Self> {
        std::fs::create_dir_all(dir)?;
        let addresses = free_addresses::<{ 3 * MOST }>()?;
        let server = Server {
            name: "raftcache",
            promise: Promise { writes: "on most disks", reads: "linearizable" },
            speaks: Speaks::Wire(&Resp { db: 0, stale: false }),
            nodes: Vec::new(),
            addresses: Vec::new(),
            leader: 0,
        };
        let mut cluster = Self {
            server,
            programs: programs.clone(),
            dir: dir.to_owned(),
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            addresses: std::array::from_fn(|node| addresses.as_chunks().0[node]),
        };
        for _ in 0..nodes {
            cluster.add()?;
        }
        cluster.wait_until_ready()?;
        Ok(cluster)
    }

    /// Starts one more node. It joins the others if there are any.
    pub fn add(&mut self) -> Outcome<()> {
        let number = self.server.nodes.len();
        let [client, peer, cluster] = self.addresses[number];
        let dir = self.dir.join(format!("node{}", number + 1));
        // The default assumes that a node has the machine to itself. Unlike a flag, the variable
        // can be overridden, and a release without that setting ignores it.
        let mut command = vec!["env".to_owned(), "CACHED_IO_THREADS=1".to_owned()];
        command.extend(self.programs.launcher.iter().cloned());
        command.push(self.programs.cached.display().to_string());
        command.extend(["--id".to_owned(), format!("node{}", number + 1)]);
        command.extend(["--listen".to_owned(), client.to_string()]);
        command.extend(["--peer-listen".to_owned(), peer.to_string()]);
        command.extend(["--data-dir".to_owned(), dir.display().to_string()]);
        let others = &self.server.addresses;
        command.extend(others.iter().flat_map(|other| ["--join".to_owned(), other.to_string()]));
        for flag in &self.flags {
            command.push(flag.clone());
            command.extend((flag == "--listen-cluster").then(|| cluster.to_string()));
        }
        let log = self.dir.join(format!("log{}", number + 1));
        self.server.nodes.push(Process::start(command, &log)?);
        self.server.addresses.push(client);
        Ok(())
    }

    /// The address that the first node gets after the flag `--listen-cluster`.
    pub fn cluster_address(&self) -> SocketAddr {
        self.addresses[0][2]
    }

    /// Returns the status of every node.
    pub fn status(&self) -> Option<Vec<Value>> {
        let addresses: Vec<_> = self.server.addresses.iter().map(SocketAddr::to_string).collect();
        let output = Command::new(&self.programs.cachecli)
            .args(["--addr", &addresses.join(","), "--output", "json", "status"])
            .stdin(Stdio::null())
            .output()
            .ok()?;
        serde_json::from_slice(&output.stdout).ok()
    }

    /// Returns the highest term of all nodes.
    pub fn term(&self) -> Outcome<u64> {
        let nodes = self.status().unwrap_or_default();
        let terms = nodes.iter().filter_map(|node| node["term"].as_u64());
        Ok(terms.max().ok_or("no node has a term")?)
    }

    /// Waits until every node leads or follows and has applied every committed entry. Updates the
    /// position of the leader.
    pub fn wait_until_ready(&mut self) -> Outcome<()> {
        let count = self.server.nodes.len();
        let leader = wait_for("raftcache to be ready", || {
            let nodes = self.status()?;
            let is_ready = |node: &&Value| {
                node["lag"] == 0 && (node["role"] == "leader" || node["role"] == "follower")
            };
            let leader = nodes.iter().find(|node| node["role"] == "leader")?;
            let address = leader["client_address"].as_str()?.parse().ok()?;
            let all_are = nodes.iter().filter(is_ready).count() == count;
            self.server.addresses.iter().position(|at| all_are && *at == address)
        });
        self.server.leader = leader.map_err(|error| {
            let words: Vec<_> = self.server.nodes.iter().map(Process::last_words).collect();
            format!("{error}\n{}", words.join("\n"))
        })?;
        Ok(())
    }

    /// Selects the protocol of the requests that follow: binary, or Redis'.
    pub fn speak_binary(&mut self, is_binary: bool) {
        self.server.speaks = match is_binary {
            true => Speaks::Wire(&Binary { db: 0, stale: false }),
            false => Speaks::Wire(&Resp { db: 0, stale: false }),
        };
    }
}
