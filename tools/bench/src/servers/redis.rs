//! A redis or valkey, either with an append-only file that is synced before each
//! write is acknowledged, or without files.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::wait_aof::WaitAof;
use super::{Promise, Server, Speaks, wait_for};
use crate::Outcome;
use crate::delay::delayed;
use crate::load::resp::Resp;
use crate::process::{Process, free_addresses, version_of};
use crate::resp_client::Connection;
use crate::tls::Certificate;

/// A server with the flags and the protocol of redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flavour {
    program: &'static str,
    /// Its name in the table with an append-only file, and without.
    pub durable_name: &'static str,
    pub volatile_name: &'static str,
}

pub const REDIS: Flavour = Flavour {
    program: "redis-server",
    durable_name: "redis, fsync always",
    volatile_name: "redis, no persistence",
};

pub const VALKEY: Flavour = Flavour {
    program: "valkey-server",
    durable_name: "valkey, fsync always",
    volatile_name: "valkey, no persistence",
};

const DURABLE: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// How replicas reach their primary.
#[derive(Clone, Copy)]
pub enum Links<'a> {
    Plain,
    /// A proxy adds this time to each round trip.
    Delayed(Duration),
    /// They use TLS. Clients can use it too, at [`tls_address`].
    Tls(&'a Certificate),
}

impl Flavour {
    /// Returns the version if the server is installed.
    pub fn version(self) -> Outcome<String> {
        version_of(self.program, "--version")
    }

    /// Starts a server that syncs its append-only file before it acknowledges a write. In its
    /// command line, the arguments in `launcher` precede the server's binary.
    pub fn start_durable(self, dir: &Path, launcher: &[String]) -> Outcome<Server> {
        let promise = Promise { writes: "on 1 disk", reads: "1 copy" };
        start(self, self.durable_name, promise, dir, launcher, &DURABLE)
    }

    /// Starts such a server that rewrites its file only on request, also after a restart.
    pub fn start_without_rewrites(self, dir: &Path) -> Outcome<Server> {
        let promise = Promise { writes: "on 1 disk", reads: "1 copy" };
        let flags = [&DURABLE[..], &["--auto-aof-rewrite-percentage", "0"]].concat();
        start(self, self.durable_name, promise, dir, &[], &flags)
    }

    /// Starts such a server with the settings for serving replicas.
    pub fn start_primary(self, dir: &Path) -> Outcome<Server> {
        self.launch_primary(dir, &[])
    }

    fn launch_primary(self, dir: &Path, launcher: &[String]) -> Outcome<Server> {
        let server = self.start_durable(dir, launcher)?;
        let mut primary = Connection::open(server.addresses[0])?;
        // A replica that lags must not be dropped, which would spare the machine its work.
        primary.call(&["CONFIG", "SET", "client-output-buffer-limit", "replica 0 0 0"])?;
        primary.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
        // The backlog counts towards `maxmemory`, so its usual 10 MB would displace keys.
        primary.call(&["CONFIG", "SET", "repl-backlog-size", "1mb"])?;
        Ok(server)
    }

    /// Starts such a server with two replicas that sync as well. It doesn't wait for them.
    pub fn start_replicated(self, dir: &Path, links: Links) -> Outcome<Server> {
        self.launch_replicated(dir, links, &[])
    }

    /// Does the same, and begins the command line of each of the three servers with `launcher`.
    pub fn launch_replicated(
        self,
        dir: &Path,
        links: Links,
        launcher: &[String],
    ) -> Outcome<Server> {
        let mut server = self.launch_primary(dir, launcher)?;
        let mut primary = Connection::open(server.addresses[0])?;
        let source = match links {
            Links::Plain => server.addresses[0],
            Links::Delayed(delay) => delayed(server.addresses[0], delay)?,
            Links::Tls(certificate) => {
                let [address] = free_addresses()?;
                use_certificate(&mut primary, certificate)?;
                primary.call(&["CONFIG", "SET", "tls-port", &address.port().to_string()])?;
                address
            }
        };
        for name in ["replica1", "replica2"] {
            let replica = self.start_durable(&dir.join(name), launcher)?;
            let mut connection = Connection::open(replica.addresses[0])?;
            if let Links::Tls(certificate) = links {
                use_certificate(&mut connection, certificate)?;
            }
            connection.call(&["REPLICAOF", "127.0.0.1", &source.port().to_string()])?;
            server.nodes.extend(replica.nodes);
            server.addresses.extend(replica.addresses);
        }
        wait_for("the replicas", || {
            let info = primary.call(&["INFO", "replication"]).ok()?;
            (info.matches("state=online").count() == 2).then_some(())
        })?;
        Ok(server)
    }

    /// Does the same for clients that wait until a replica has synced each write.
    pub fn start_with_wait_aof(self, dir: &Path, links: Links) -> Outcome<Server> {
        let server = self.start_replicated(dir, links)?;
        let promise = Promise { writes: "on most disks", ..server.promise };
        Ok(Server { promise, speaks: Speaks::Wire(&WaitAof), ..server })
    }

    /// Starts a server that keeps everything in memory, unless it is told to `SAVE`.
    pub fn start_volatile(self, dir: &Path) -> Outcome<Server> {
        let promise = Promise { writes: "in 1 memory", reads: "1 copy" };
        start(self, self.volatile_name, promise, dir, &[], &["--appendonly", "no"])
    }
}

/// Returns the address at which a primary takes TLS.
pub fn tls_address(server: &Server) -> Outcome<SocketAddr> {
    let address = server.addresses[0];
    let reply = Connection::open(address)?.call(&["CONFIG", "GET", "tls-port"])?;
    Ok(SocketAddr::new(address.ip(), reply.trim_start_matches("tls-port ").parse()?))
}

/// Gives a server its certificate. This fails if the server was built without TLS.
fn use_certificate(server: &mut Connection, certificate: &Certificate) -> Outcome<()> {
    let settings = [
        ["tls-cert-file", &certificate.cert],
        ["tls-key-file", &certificate.key],
        ["tls-ca-cert-file", &certificate.ca],
        ["tls-auth-clients", "no"],
        ["tls-replication", "yes"],
    ];
    server.call(&[&["CONFIG", "SET"], settings.as_flattened()].concat())?;
    Ok(())
}

fn start(
    flavour: Flavour,
    name: &'static str,
    promise: Promise,
    dir: &Path,
    launcher: &[String],
    flags: &[&str],
) -> Outcome<Server> {
    flavour.version()?;
    std::fs::create_dir_all(dir)?;
    let [address] = free_addresses()?;
    let mut command = [launcher, &[flavour.program.to_owned()]].concat();
    let port = address.port().to_string();
    let dir_text = dir.display().to_string();
    let common = ["--bind", "127.0.0.1", "--port", &port, "--dir", &dir_text, "--save", ""];
    let common = common.iter().chain(&["--maxclients", "15000", "--tcp-backlog", "511"]);
    command.extend(common.chain(flags).map(|&flag| flag.to_owned()));
    let node = Process::start(command, &dir.join("log"))?;
    let is_up = || Connection::open(address).ok()?.call(&["PING"]).ok();
    wait_for(name, is_up).map_err(|error| format!("{error}\n{}", node.output_tail()))?;
    let speaks = Speaks::Wire(&Resp { db: 0, stale: false });
    Ok(Server { name, promise, speaks, nodes: vec![node], addresses: vec![address], leader: 0 })
}
