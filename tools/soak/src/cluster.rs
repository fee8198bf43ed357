//! The nodes of a run with their ports, flags, certificates and logins.

use std::ffi::OsString;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use crate::network::Interface;
use crate::node::{Node, without_settings};
use crate::plan::{Plan, REQUEST_TIMEOUT, VOTERS_PER_SHARD};
use crate::{Result, control};

/// The name of the shard that comes and goes.
pub const VISITOR: &str = "visitor";

/// A user's name and password.
#[derive(Clone)]
pub struct Login {
    pub user: String,
    pub password: String,
}

pub struct Cluster {
    /// The nodes of the first shard come first, and the visitor last.
    pub nodes: Vec<Node>,
    /// Their number without the visitor, to which no client connects.
    pub lasting_nodes: usize,
    nodes_per_shard: usize,
    /// The interface of each node. The control has none.
    pub interfaces: Vec<Interface>,
    /// The logins and the CA's certificate are absent in a cluster without authentication.
    pub admin: Option<Login>,
    pub application: Option<Login>,
    ca: Option<Vec<u8>>,
}

impl Cluster {
    /// Prepares the folder of the run. No node is started yet.
    pub fn new(plan: &Plan) -> Result<Self> {
        let in_folder = |error| format!("cannot use {}: {error}", plan.folder.display());
        fs::create_dir_all(&plan.folder).map_err(in_folder)?;
        if plan.is_control {
            let nodes = vec![control::node(plan, free_ports(1)?[0])];
            return Ok(Self {
                nodes,
                lasting_nodes: 1,
                nodes_per_shard: 1,
                interfaces: Vec::new(),
                admin: None,
                application: None,
                ca: None,
            });
        }
        let lasting_nodes = plan.shards * plan.nodes_per_shard();
        let count = lasting_nodes + usize::from(plan.has_visitor);
        let ports = free_ports(3 * count)?;
        let (client_ports, other_ports) = ports.split_at(count);
        let (peer_ports, relay_ports) = other_ports.split_at(count);
        let interfaces: Vec<Interface> = (0..count)
            .map(|number| Interface::new(peer_ports[number], relay_ports[number]))
            .collect();
        let nodes = (0..count).map(|number| node(plan, number, client_ports, &interfaces[number]));
        let mut cluster = Self {
            nodes: nodes.collect(),
            lasting_nodes,
            nodes_per_shard: plan.nodes_per_shard(),
            interfaces,
            admin: None,
            application: None,
            ca: None,
        };
        if !plan.is_secure {
            return Ok(cluster);
        }

        let login = |user: &str| Login {
            user: user.to_owned(),
            password: format!("{:032x}", fastrand::u128(..)),
        };
        let admin = login("default");
        fs::write(plan.folder.join("password"), &admin.password).map_err(in_folder)?;
        let mut command = cachecli(plan)?;
        finish(command.arg("cert").args(cluster.nodes.iter().map(|node| &node.name)))?;
        cluster.ca = Some(fs::read(plan.folder.join("certs/ca.crt")).map_err(in_folder)?);
        cluster.admin = Some(admin);
        cluster.application = Some(login("application"));
        Ok(cluster)
    }

    /// Returns the numbers of a shard's nodes.
    pub fn members(&self, shard: usize) -> std::ops::Range<usize> {
        shard * self.nodes_per_shard..self.nodes.len().min((shard + 1) * self.nodes_per_shard)
    }

    /// Returns the number of shards, with the visitor.
    pub fn shard_count(&self) -> usize {
        self.nodes.len().div_ceil(self.nodes_per_shard)
    }

    /// Runs `cachecli` as the administrator, at the first node.
    pub fn administer(&self, plan: &Plan, arguments: &[&str]) -> Result<()> {
        let mut command = cachecli(plan)?;
        command.args(["--addr", &address(self.nodes[0].port), "--timeout-ms", "20000"]);
        if plan.is_secure {
            command.args(["--tls-ca", "certs/ca.crt", "--password-file", "password"]);
        }
        finish(command.args(arguments))
    }

    /// Opens a connection to a node, and logs in.
    pub fn connect(
        &self,
        node: usize,
        login: Option<&Login>,
        timeout: Duration,
    ) -> redis::RedisResult<redis::Connection> {
        let address = address(self.nodes[node].port);
        let login = login.map(|Login { user, password }| format!("{user}:{password}@"));
        let login = login.unwrap_or_default();
        let client = match &self.ca {
            None => redis::Client::open(format!("redis://{login}{address}"))?,
            Some(ca) => redis::Client::build_with_tls(
                format!("rediss://{login}{address}"),
                redis::TlsCertificates { client_tls: None, root_cert: Some(ca.clone()) },
            )?,
        };
        client.get_connection_with_timeout(timeout)
    }
}

pub fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn node(plan: &Plan, number: usize, client_ports: &[u16], interface: &Interface) -> Node {
    let name = format!("node{}", number + 1);
    let size = plan.nodes_per_shard();
    let shard = number / size;
    let members = client_ports[shard * size..].iter().take(size);
    let members: Vec<String> = members.copied().map(address).collect();
    let data = plan.folder.join(&name);

    let mut flags: Vec<OsString> = Vec::new();
    let mut flag = |name: &str, value: OsString| flags.extend([name.into(), value]);
    flag("--id", name.clone().into());
    flag("--data-dir", data.clone().into());
    flag("--listen", address(client_ports[number]).into());
    flag("--peer-listen", address(interface.peer_port).into());
    flag("--peer-advertise", address(interface.relay_port).into());
    if members.len() > 1 {
        flag("--join", members.join(",").into());
    }
    flag("--request-timeout-ms", REQUEST_TIMEOUT.as_millis().to_string().into());
    flag("--io-threads", plan.io_threads.to_string().into());
    flag("--max-memory-bytes", plan.memory_limit().to_string().into());
    // A node that repaired itself would hide that a kill has damaged its data.
    flag("--repair", "never".into());
    if plan.is_full {
        // The keys whose histories are checked have no TTL, so this policy never evicts them.
        flag("--max-memory-policy", "volatile-lru".into());
    }
    if shard > 0 {
        flag("--shard", if shard < plan.shards { "second" } else { VISITOR }.into());
    }
    if plan.is_secure {
        let certs = plan.folder.join("certs");
        flag("--password-file", plan.folder.join("password").into());
        flag("--tls", "only".into());
        flag("--tls-ca", certs.join("ca.crt").into());
        flag("--tls-cert", certs.join(format!("{name}.crt")).into());
        flag("--tls-key", certs.join(format!("{name}.key")).into());
    }
    if number % size >= VOTERS_PER_SHARD {
        flags.push("--read-replica".into());
    }
    Node {
        log: plan.folder.join(format!("{name}.log")),
        name,
        shard,
        port: client_ports[number],
        data,
        program: plan.cached.clone(),
        flags,
        process: Mutex::default(),
    }
}

/// Finds free ports below those that the system gives to outgoing connections. One of those could
/// take the port of a node while the node is down.
fn free_ports(count: usize) -> Result<Vec<u16>> {
    let is_free = |port: &u16| TcpListener::bind(address(*port)).is_ok();
    let ports: Vec<u16> =
        (fastrand::u16(10_000..30_000)..32_000).filter(is_free).take(count).collect();
    if ports.len() < count {
        return Err(format!("cannot find {count} free ports on 127.0.0.1"));
    }
    Ok(ports)
}

/// Returns a command that runs `cachecli` in the folder of the run.
fn cachecli(plan: &Plan) -> Result<Command> {
    let missing = |error| format!("cannot find {}: {error}", plan.cachecli.display());
    let mut command = without_settings(&Path::canonicalize(&plan.cachecli).map_err(missing)?);
    command.current_dir(&plan.folder).stdin(Stdio::null());
    Ok(command)
}

fn finish(command: &mut Command) -> Result<()> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{command:?} has failed: {}", text.trim()));
    }
    Ok(())
}
