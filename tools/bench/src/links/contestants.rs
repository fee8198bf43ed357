//! The steps in which raftcache and Valkey differ when they send their data over a link.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::delay::Duplex;
use crate::process::{Process, version_of};
use crate::resp_client::Connection;
use crate::servers::Server;
use crate::servers::ours::{Cluster, metric};
use crate::servers::redis::VALKEY;
use crate::{Outcome, Settings};

const VOTERS: usize = 3;
const VALKEY_CLI: &str = "valkey-cli";

/// A counter in Valkey that marks positions in its stream of writes.
const POSITION_KEY: &str = "position";

pub trait Contestant {
    fn server(&self) -> &Server;

    fn is_writing_snapshot(&self) -> bool;

    /// Returns the command that copies all data from `source` into a file.
    fn backup_command(&self, source: SocketAddr, file: &Path) -> Vec<String>;

    /// Starts an empty replica, which gets its data over `link.to_client`.
    fn add_replica(&mut self, link: &Duplex) -> Outcome<()>;

    /// Returns a position that includes all acknowledged writes.
    fn leader_position(&self) -> Outcome<u64>;

    /// Returns the position that the replica has applied. This fails while the replica starts.
    fn replica_position(&self) -> Outcome<u64>;

    fn has_replica_applied(&self, position: u64) -> bool {
        self.replica_position().is_ok_and(|applied| applied >= position)
    }

    fn leader(&self) -> SocketAddr {
        self.server().addresses[self.server().leader]
    }
}

/// Three voters on loopback, and later a read replica.
pub struct Ours {
    cluster: Cluster,
    cachecli: String,
}

impl Ours {
    pub fn start(settings: &Settings, dir: &Path) -> Outcome<Self> {
        // The data set is several times this size, so a new node needs a snapshot.
        let bytes = settings.snapshot_log_bytes.to_string();
        let flags = ["--snapshot-log-bytes", &bytes, "--segment-bytes", &bytes];
        let cluster = Cluster::start(&settings.binaries, dir, VOTERS, &flags)?;
        Ok(Self { cluster, cachecli: settings.binaries.cachecli.display().to_string() })
    }
}

impl Contestant for Ours {
    fn server(&self) -> &Server {
        &self.cluster.server
    }

    fn is_writing_snapshot(&self) -> bool {
        self.cluster.is_any_snapshot_unfinished()
    }

    fn backup_command(&self, source: SocketAddr, file: &Path) -> Vec<String> {
        let file = file.display().to_string();
        [&self.cachecli, "--addr", &source.to_string(), "backup", &file].map(str::to_owned).into()
    }

    fn add_replica(&mut self, link: &Duplex) -> Outcome<()> {
        // The leader opens the connections on which it sends, so the replica is their server.
        let link = Duplex { to_server: link.to_client.clone(), to_client: link.to_server.clone() };
        self.cluster.add_read_replica_behind(&link)
    }

    fn leader_position(&self) -> Outcome<u64> {
        metric(self.leader(), "raftcache_raft_commit_index")
    }

    fn replica_position(&self) -> Outcome<u64> {
        metric(self.server().addresses[VOTERS], "raftcache_raft_applied_index")
    }
}

/// A primary, and later a replica. Both sync each write.
pub struct Valkey {
    server: Server,
    dir: PathBuf,
}

impl Valkey {
    pub fn start(dir: &Path) -> Outcome<Self> {
        version_of(VALKEY_CLI, "--version")?;
        Ok(Self { server: VALKEY.start_primary(dir)?, dir: dir.to_owned() })
    }
}

impl Contestant for Valkey {
    fn server(&self) -> &Server {
        &self.server
    }

    fn is_writing_snapshot(&self) -> bool {
        self.server.nodes.iter().any(Process::has_child)
    }

    fn backup_command(&self, source: SocketAddr, file: &Path) -> Vec<String> {
        let file = file.display().to_string();
        [VALKEY_CLI, "-p", &source.port().to_string(), "--rdb", &file].map(str::to_owned).into()
    }

    fn add_replica(&mut self, link: &Duplex) -> Outcome<()> {
        let port = link.proxy(self.leader())?.port().to_string();
        let replica = VALKEY.start_durable(&self.dir.join("replica"), &[])?;
        Connection::open(replica.addresses[0])?.call(&["REPLICAOF", "127.0.0.1", &port])?;
        self.server.nodes.extend(replica.nodes);
        self.server.addresses.extend(replica.addresses);
        Ok(())
    }

    fn leader_position(&self) -> Outcome<u64> {
        Ok(Connection::open(self.leader())?.call(&["INCR", POSITION_KEY])?.parse()?)
    }

    fn replica_position(&self) -> Outcome<u64> {
        Ok(Connection::open(self.server.addresses[1])?.call(&["GET", POSITION_KEY])?.parse()?)
    }
}
