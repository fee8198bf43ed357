//! A running source: its address, its login, and the sentinels that know where it is.
//!
//! A node of a Redis Cluster is known by its id. An address such as that of a Kubernetes service can
//! lead to another node each time, so every connection to such a node checks who answers.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use percent_encoding::percent_decode_str;
use raftcache::client::{Error, Trust, dialled};
use raftcache::util::address::{Scheme, Url};
use raftcache::util::command_line;

use super::link::{Link, Reply, joined};
use super::nodes::Node;
use super::{Import, PATIENCE, SOURCE_PASSWORD};
use crate::args::Options;
use crate::commands::Failure;

/// The time to wait for an answer that is asked for again and again, and that may be done without.
pub const SHORT_PATIENCE: Duration = Duration::from_secs(2);

/// The time to wait for the first answer. A Redis without TLS never answers a handshake.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);

/// The attempts to reach one node through a shared address, for each node of the cluster. A balancer
/// that chooses at random misses it in fewer than one of 400 million searches.
const ATTEMPTS_PER_NODE: usize = 20;

/// The fields of a reply to INFO.
#[derive(Debug, Default)]
pub struct Info(BTreeMap<String, String>);

impl Info {
    /// Reads the reply. There is none if the user lacks the permission, or if the server lacks the
    /// command.
    pub fn of(reply: &Reply) -> Option<Self> {
        let Reply::Text(bytes) = reply else { return None };
        let text = String::from_utf8_lossy(bytes);
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Some(Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
    }

    /// The value of a field, which is empty if it is absent.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.text(name).parse().ok()
    }

    /// The databases that have keys.
    pub fn used_dbs(&self) -> BTreeSet<u64> {
        self.0.keys().filter_map(|name| name.strip_prefix("db")?.parse().ok()).collect()
    }

    /// Whether the server is a replica that doesn't get its master's writes.
    pub fn is_cut_off(&self) -> bool {
        self.text("role") == "slave" && self.text("master_link_status") != "up"
    }
}

/// The sentinels that watch a master.
#[derive(Clone)]
struct Sentinels {
    addresses: Vec<String>,
    master_name: String,
}

/// The node of a Redis Cluster that each connection has to reach.
#[derive(Clone)]
struct WantedNode {
    id: String,
    /// The address that the user has typed, and the number of attempts to make there.
    typed_address: String,
    attempts: usize,
    /// Whether only that address has led to it, so that the announced one isn't waited for again.
    needs_typed_address: Cell<bool>,
}

/// A Redis or Valkey.
#[derive(Clone)]
pub struct Server {
    pub address: String,
    /// The database that the URL names, if it names one.
    pub db: Option<u64>,
    trust: Option<Trust>,
    /// The arguments of AUTH, if there are any.
    login: Vec<Vec<u8>>,
    sentinels: Option<Sentinels>,
    wanted: Option<WantedNode>,
}

impl Server {
    /// Reads `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]`. Returns `None` for the name of a file.
    pub fn parse(text: &str, plan: &Import) -> Result<Option<Self>, Failure> {
        const REDIS_PORT: u16 = 6379;
        if !text.contains("://") {
            return Ok(None);
        }

        let wrong = || Failure::Usage("write the source as redis://USER:PASSWORD@HOST:PORT".into());
        let url = Url::parse(text).map_err(|_| wrong())?;
        if url.scheme != Some(Scheme::Redis) || url.host.is_empty() {
            return Err(wrong());
        }
        let address = url.address(REDIS_PORT);

        let is_tls = url.is_tls || plan.source_ca.is_some() || plan.source_cert.is_some();
        let trust = if is_tls { Some(trust_of(plan)?) } else { None };

        let login = url.login.as_deref().unwrap_or_default();
        let decode = |text| percent_decode_str(text).collect::<Vec<u8>>();
        let variable = command_line::variable(SOURCE_PASSWORD);
        let login = match (login.split_once(':'), variable) {
            (Some((user, password)), _) => [decode(user), decode(password)],
            (None, Some(password)) => [decode(login), password.into_encoded_bytes()],
            (None, None) => [Vec::new(), decode(login)],
        };
        let login = login.into_iter().skip_while(Vec::is_empty).collect();
        Ok(Some(Self { address, db: url.db, trust, login, sentinels: None, wanted: None }))
    }

    /// A node of the cluster itself, whose keys are read for a comparison.
    pub fn of_node(options: &Options, address: &str) -> Self {
        let login = match &options.login {
            Some(login) => vec![login.user.clone().into_bytes(), login.password.0.to_vec()],
            None => Vec::new(),
        };
        let address = dialled(address).to_string();
        let trust = options.trust.clone();
        Self { address, db: None, trust, login, sentinels: None, wanted: None }
    }

    /// A node of the Redis Cluster to which this address leads, and which has `node_count` nodes.
    pub fn cluster_node(&self, node: &Node, node_count: usize) -> Self {
        let wanted = WantedNode {
            id: node.id.clone(),
            typed_address: self.address.clone(),
            attempts: ATTEMPTS_PER_NODE * node_count,
            needs_typed_address: Cell::new(false),
        };
        Self { address: node.address(self.has_tls()), wanted: Some(wanted), ..self.clone() }
    }

    fn has_tls(&self) -> bool {
        self.trust.is_some()
    }

    /// Connects to an address, and returns the reply to the login too.
    fn open(&self, address: &str, timeout: Duration) -> io::Result<(Link, Reply)> {
        let mut link = Link::open(address, self.trust.as_ref(), timeout)?;
        if self.login.is_empty() {
            return Ok((link, Reply::Nil));
        }

        let mut args = vec![&b"AUTH"[..]];
        args.extend(self.login.iter().map(Vec::as_slice));
        let reply = link.ask(&args)?;
        Ok((link, reply))
    }

    pub fn connect(&self, timeout: Duration) -> io::Result<Link> {
        let Some(wanted) = &self.wanted else { return self.log_in(&self.address, timeout) };
        let mut link = self.find(wanted)?;
        link.set_timeout(timeout);
        Ok(link)
    }

    fn log_in(&self, address: &str, timeout: Duration) -> io::Result<Link> {
        let (link, login) = self.open(address, timeout)?;
        login.ok()?;
        Ok(link)
    }

    /// Connects to a node at its announced address, or else through the typed one.
    fn find(&self, wanted: &WantedNode) -> io::Result<Link> {
        let mut reason = "this address hasn't led to it before".to_owned();
        if !wanted.needs_typed_address.get() {
            match self.reach(&self.address, &wanted.id) {
                Ok(link) => return Ok(link),
                Err(error) => reason = error.to_string(),
            }
        }

        // The announced address may be valid only inside the cluster's network.
        let start = Instant::now();
        for _ in (0..wanted.attempts).take_while(|_| start.elapsed() < PATIENCE) {
            if let Ok(link) = self.reach(&wanted.typed_address, &wanted.id) {
                wanted.needs_typed_address.set(true);
                return Ok(link);
            }
        }

        let WantedNode { id, typed_address, .. } = wanted;
        Err(io::Error::other(format!(
            "{reason}, and {typed_address} doesn't lead to the node {id} either"
        )))
    }

    /// Connects to an address, and fails unless the node with this id answers there.
    fn reach(&self, address: &str, id: &str) -> io::Result<Link> {
        let mut link = self.log_in(address, FIRST_PATIENCE)?;
        // CLUSTER MYID would need a further permission.
        let answering = Node::answering(&mut link)?;
        if answering.id != id {
            return Err(io::Error::other(format!("the node {} answers there", answering.id)));
        }
        Ok(link)
    }

    /// Connects as a replica. A server that doesn't know one of these settings does without it.
    pub fn connect_as_replica(&self) -> io::Result<Link> {
        let mut link = self.connect(PATIENCE)?;
        link.ask(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        // Valkey sends the TTLs of fields only to a replica that is new enough.
        link.ask(&[b"REPLCONF", b"version", b"9.0.0"])?;
        Ok(link)
    }

    /// Turns the address of a sentinel into that of its master. Any other address stays.
    pub fn resolve_sentinel(&mut self, master_name: Option<&str>) -> io::Result<()> {
        // A sentinel often has no password, although its master has one.
        let (mut link, _) = self.open(&self.address, FIRST_PATIENCE)?;
        let info = Info::of(&link.ask(&[b"INFO", b"server"])?).unwrap_or_default();
        let is_sentinel = [info.text("redis_mode"), info.text("server_mode")].contains(&"sentinel");
        if !is_sentinel && master_name.is_none() {
            return Ok(());
        }

        let masters = link.ask(&[b"SENTINEL", b"MASTERS"])?.ok()?;
        let names =
            Vec::from_iter(masters.elements().iter().map(|master| master.field("name").text()));
        let master_name = match (master_name, &names[..]) {
            (Some(name), _) if names.contains(&name) => name.to_owned(),
            (None, [only]) => (*only).to_owned(),
            _ => {
                let reason = format!(
                    "this sentinel has the masters {names:?}: name one with --source-master"
                );
                return Err(io::Error::other(reason));
            }
        };

        let others = link.ask(&[b"SENTINEL", b"SENTINELS", master_name.as_bytes()])?;
        let address_of = |peer: &Reply| joined(peer.field("ip").text(), peer.field("port").text());
        let others = others.elements().iter().map(address_of);
        let addresses = [self.address.clone()].into_iter().chain(others).collect();
        self.sentinels = Some(Sentinels { addresses, master_name });
        self.address =
            self.ask_sentinels().ok_or_else(|| io::Error::other("it names no master"))?;
        Ok(())
    }

    /// The error for a server that can't be examined, with advice on the usual mistakes.
    pub fn unreachable(&self, error: &io::Error) -> Failure {
        let mut reason = format!("{}: {error}", self.address).replace("--tls-ca", "--source-ca");
        match (error.kind(), self.has_tls()) {
            (io::ErrorKind::TimedOut, true) => {
                reason += ": if that port has no TLS, write redis://, without --source-ca and --source-cert";
            }
            (io::ErrorKind::ConnectionReset, false) => {
                reason += ": if that port has TLS, write rediss://"
            }
            _ => {}
        }
        if reason.contains("CertificateRequired") {
            reason += ": it asks for a client certificate, so add --source-cert and --source-key";
        }
        Error::Unreachable(reason).into()
    }

    /// Whether sentinels say where the server is.
    pub fn has_sentinels(&self) -> bool {
        self.sentinels.is_some()
    }

    /// Goes to the present master, if there are sentinels. Returns whether that is another server.
    pub fn follow_failover(&mut self) -> bool {
        let Some(master) = self.ask_sentinels().filter(|master| *master != self.address) else {
            return false;
        };
        self.address = master;
        true
    }

    /// The address of the master, from the first sentinel that answers. That one is asked first again.
    fn ask_sentinels(&mut self) -> Option<String> {
        let Sentinels { addresses, master_name } = self.sentinels.as_ref()?;
        let ask = |address: &str| {
            let (mut link, _) = self.open(address, SHORT_PATIENCE).ok()?;
            let args = [b"SENTINEL", &b"GET-MASTER-ADDR-BY-NAME"[..], master_name.as_bytes()];
            let reply = link.ask(&args).ok()?;
            let [host, port] = reply.elements() else { return None };
            Some(joined(host.text(), port.text()))
        };

        let mut answers = addresses.iter().enumerate();
        let (place, master) = answers.find_map(|(place, address)| Some((place, ask(address)?)))?;
        self.sentinels.as_mut()?.addresses.rotate_left(place);
        Some(master)
    }
}

fn trust_of(plan: &Import) -> Result<Trust, Failure> {
    let trust = plan.source_ca.as_ref().map_or_else(Trust::system, Trust::authority)?;
    match (&plan.source_cert, &plan.source_key) {
        (Some(certificate), Some(key)) => Ok(trust.with_certificate(certificate, key)?),
        _ => Ok(trust),
    }
}
