//! A cluster of raftcache. Every node is a process with its own directory, and all share the disk
//! of this machine.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::{PATIENCE, Promise, Server, Speaks, wait_for};
use crate::delay::Duplex;
use crate::load::binary::Binary;
use crate::load::resp::Resp;
use crate::process::{Process, free_addresses, version_of};
use crate::rows::Cell;
use crate::{Outcome, delay};

const NAME: &str = "raftcache";

/// The name of the last release in the table.
pub const RELEASE_NAME: &str = "raftcache, the last release";

/// The flags for the read mode that relies on clocks, and the name of such nodes in the table.
pub const LEASE: [&str; 2] = ["--read-mode", "lease"];
pub const LEASE_NAME: &str = "raftcache, lease";

/// The maximum number of nodes.
const MOST: usize = 8;

/// The two binaries of raftcache.
#[derive(Debug, Clone)]
pub struct Binaries {
    pub cached: PathBuf,
    pub cachecli: PathBuf,
    /// The arguments before `cached` in the command that starts a node.
    pub launcher: Vec<String>,
    /// The flags that every node gets.
    pub flags: &'static [&'static str],
}

impl Binaries {
    pub fn version(&self) -> Outcome<String> {
        version_of(&self.cached.display().to_string(), "--version")
    }
}

/// A cluster that more nodes can join.
pub struct Cluster {
    pub server: Server,
    binaries: Binaries,
    dir: PathBuf,
    flags: Vec<String>,
    addresses: [[SocketAddr; 4]; MOST],
    /// The delay that proxies add to a round trip between nodes. With zero, there are no proxies.
    delay: Duration,
}

impl Cluster {
    /// Starts nodes with additional flags, and waits until all have applied every committed entry.
    pub fn start(binaries: &Binaries, dir: &Path, nodes: usize, flags: &[&str]) -> Outcome<Self> {
        Self::start_apart(binaries, dir, nodes, flags, Duration::ZERO)
    }

    /// Does the same with nodes whose round trips to each other take this much longer.
    pub fn start_apart(
        binaries: &Binaries,
        dir: &Path,
        nodes: usize,
        flags: &[&str],
        delay: Duration,
    ) -> Outcome<Self> {
        std::fs::create_dir_all(dir)?;
        let addresses = free_addresses::<{ 4 * MOST }>()?;
        let server = Server {
            name: NAME,
            promise: Promise { writes: "on most disks", reads: "linearizable" },
            speaks: Speaks::Wire(&Resp { db: 0, stale: false }),
            nodes: Vec::new(),
            addresses: Vec::new(),
            leader: 0,
        };
        let mut cluster = Self {
            server,
            binaries: binaries.clone(),
            dir: dir.to_owned(),
            flags: binaries.flags.iter().chain(flags).map(|&flag| flag.to_owned()).collect(),
            addresses: std::array::from_fn(|node| addresses.as_chunks().0[node]),
            delay,
        };
        for _ in 0..nodes {
            cluster.add()?;
        }
        cluster.wait_until_ready()?;
        Ok(cluster)
    }

    /// Starts one more node. It joins the others if there are any.
    pub fn add(&mut self) -> Outcome<()> {
        let [_, peer, _, proxy] = self.addresses[self.server.nodes.len()];
        if self.delay.is_zero() {
            return self.add_with(Vec::new());
        }
        delay::serve(TcpListener::bind(proxy)?, peer, self.delay);
        self.add_with(vec!["--peer-advertise".to_owned(), proxy.to_string()])
    }

    /// Starts a read replica, whose round trips to the other nodes take this much longer.
    pub fn add_read_replica(&mut self, delay: Duration) -> Outcome<()> {
        if delay.is_zero() {
            return self.add_with(vec!["--read-replica".to_owned()]);
        }
        // A node answers on a connection of its own, so the way to it has to take all the time.
        self.add_read_replica_behind(&Duplex::with_round_trip(2 * delay))
    }

    /// Starts a read replica, to which the other nodes connect over this link.
    pub fn add_read_replica_behind(&mut self, link: &Duplex) -> Outcome<()> {
        let [_, peer, ..] = self.addresses[self.server.nodes.len()];
        let proxy = link.proxy(peer)?.to_string();
        self.add_with(vec!["--read-replica".to_owned(), "--peer-advertise".to_owned(), proxy])
    }

    /// Removes the node that was added last, with its data.
    pub fn remove_newest(&mut self) -> Outcome<()> {
        let name = format!("node{}", self.server.nodes.len());
        self.server.nodes.pop().ok_or("there is no node")?.kill();
        self.server.addresses.pop();
        let leader = self.server.addresses[self.server.leader].to_string();
        let mut leave = Command::new(&self.binaries.cachecli);
        let output = leave.args(["--addr", &leader, "leave", &name]).output()?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
        }
        Ok(std::fs::remove_dir_all(self.data_dir(self.server.nodes.len()))?)
    }

    fn add_with(&mut self, own_flags: Vec<String>) -> Outcome<()> {
        let number = self.server.nodes.len();
        let [client, peer, cluster, _] = self.addresses[number];
        let dir = self.data_dir(number);
        // The default assumes that a node has the machine to itself. Unlike a flag, the variable
        // can be overridden, and a release without that setting ignores it.
        let mut command = vec!["env".to_owned(), "CACHED_IO_THREADS=1".to_owned()];
        command.extend(self.binaries.launcher.iter().cloned());
        command.push(self.binaries.cached.display().to_string());
        command.extend(["--id".to_owned(), format!("node{}", number + 1)]);
        command.extend(["--listen".to_owned(), client.to_string()]);
        command.extend(["--peer-listen".to_owned(), peer.to_string()]);
        command.extend(own_flags);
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

    /// Returns the data directory of the node at this position.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.join(format!("node{}", node + 1))
    }

    pub fn is_any_snapshot_unfinished(&self) -> bool {
        let nodes = 0..self.server.nodes.len();
        nodes.map(|node| self.data_dir(node)).any(|dir| has_unfinished_snapshot(&dir))
    }

    /// Waits until the node that was added last is a voter.
    pub fn wait_for_newest_voter(&self) -> Outcome<()> {
        let id = format!("node{}", self.server.nodes.len());
        let is_voter = |node: &Value| node["id"] == id && node["role"] == "follower";
        wait_for("the new node to become a voter", || {
            self.status()?.iter().any(is_voter).then_some(())
        })
    }

    /// The address that the first node gets after the flag `--listen-cluster`.
    pub fn cluster_address(&self) -> SocketAddr {
        self.addresses[0][2]
    }

    /// The address that the leader gets after that flag.
    pub fn leader_cluster_address(&self) -> SocketAddr {
        self.addresses[self.server.leader][2]
    }

    /// Returns the status of every node.
    pub fn status(&self) -> Option<Vec<Value>> {
        let addresses: Vec<_> = self.server.addresses.iter().map(SocketAddr::to_string).collect();
        let output = Command::new(&self.binaries.cachecli)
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
            let outputs: Vec<_> = self.server.nodes.iter().map(Process::output_tail).collect();
            format!("{error}\n{}", outputs.join("\n"))
        })?;
        Ok(())
    }

    /// Waits until all nodes are ready and nearly idle, and none writes a snapshot.
    pub fn settle(&mut self) -> Outcome<()> {
        self.server.settle()?;
        // A node that waits for the sync of a snapshot looks idle.
        wait_for("the snapshots", || (!self.is_any_snapshot_unfinished()).then_some(()))?;
        self.wait_until_ready()
    }

    /// Selects the protocol of the requests that follow: binary, or Redis'.
    pub fn speak_binary(&mut self, is_binary: bool) {
        self.server.speaks = match is_binary {
            true => Speaks::Wire(&Binary { db: 0, stale: false }),
            false => Speaks::Wire(&Resp { db: 0, stale: false }),
        };
    }
}

/// Whether a data directory has the temporary file of a snapshot.
pub fn has_unfinished_snapshot(dir: &Path) -> bool {
    std::fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.starts_with("snapshot-") && name.ends_with(".tmp")
    })
}

/// Returns the value of a node's metric that has no labels.
pub fn metric(node: SocketAddr, name: &str) -> Outcome<u64> {
    let mut stream = TcpStream::connect(node)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    Ok(value.ok_or_else(|| format!("the metrics don't have {name}"))?)
}

/// Adds a note to the cell if the server is raftcache and another node leads than at its start. The
/// requests for the leader have then gone to a follower.
pub fn note_new_leader(server: &Server, cell: &mut Cell) -> Outcome<()> {
    if server.name == NAME && metric(server.addresses[server.leader], "raftcache_is_leader")? == 0 {
        cell.note = Some("INVALID: the leader has changed".to_owned());
    }
    Ok(())
}
