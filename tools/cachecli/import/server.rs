//! A running source: its address, its login, and the sentinels that know where it is.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use raftcache::client::{Trust, dialled};
use raftcache::command_line;

use super::link::{Link, Reply};
use super::{Import, PATIENCE, SOURCE_PASSWORD};
use crate::args::Options;
use crate::commands::Failure;

/// The time to wait for an answer that is asked for again and again, and that may be done without.
pub const SHORT_PATIENCE: Duration = Duration::from_secs(2);

/// The time to wait for the first answer. A Redis without TLS never answers a handshake.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);

/// The fields of a reply to INFO.
#[derive(Debug, Default)]
pub struct Info(BTreeMap<String, String>);

impl Info {
    /// Reads the reply. There is none if the user lacks the right, or the server the command.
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
}

impl Server {
    /// Reads `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]`. Returns `None` for the name of a file.
    pub fn parse(url: &str, plan: &Import) -> Result<Option<Self>, Failure> {
        let wrong = || Failure::Usage("write the source as redis://USER:PASSWORD@HOST:PORT".into());
        let asks_for_tls = plan.source_ca.is_some() || plan.source_cert.is_some();
        let (trust, rest) = match url.split_once("://") {
            None => return Ok(None),
            Some(("redis" | "valkey", rest)) if !asks_for_tls => (None, rest),
            Some(("redis" | "rediss" | "valkey" | "valkeys", rest)) => {
                (Some(trust_of(plan)?), rest)
            }
            Some(_) => return Err(wrong()),
        };
        let (login, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (host, db) = match host.split_once('/') {
            None => (host, None),
            Some((host, "")) => (host, None),
            Some((host, db)) => (host, Some(db.parse().map_err(|_| wrong())?)),
        };
        let address = match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
            _ if host.is_empty() || host.contains('?') => return Err(wrong()),
            Some((_, port)) => port.parse::<u16>().map(|_| host.to_owned()).map_err(|_| wrong())?,
            None => format!("{host}:6379"),
        };
        let decode = |text| percent_decode_str(text).collect::<Vec<u8>>();
        let variable = command_line::variable(SOURCE_PASSWORD);
        let login = match (login.split_once(':'), variable) {
            (Some((user, password)), _) => [decode(user), decode(password)],
            (None, Some(password)) => [decode(login), password.into_encoded_bytes()],
            (None, None) => [Vec::new(), decode(login)],
        };
        let login = login.into_iter().skip_while(Vec::is_empty).collect();
        Ok(Some(Self { address, db, trust, login, sentinels: None }))
    }

    /// A node of the cluster itself, whose keys are read for a comparison.
    pub fn of_node(options: &Options, address: &str) -> Self {
        let login = options.login.iter();
        let login = login.flat_map(|it| [it.user.clone().into_bytes(), it.password.0.to_vec()]);
        let (address, trust) = (dialled(address).to_string(), options.trust.clone());
        Self { address, db: None, trust, login: login.collect(), sentinels: None }
    }

    /// Another server with the same login.
    pub fn at(&self, address: String) -> Self {
        Self { address, ..self.clone() }
    }

    pub fn has_tls(&self) -> bool {
        self.trust.is_some()
    }

    /// Connects to an address, and returns the reply to the login too.
    fn open(&self, address: &str, timeout: Duration) -> io::Result<(Link, Reply)> {
        let mut link = Link::open(address, self.trust.as_ref(), timeout)?;
        if self.login.is_empty() {
            return Ok((link, Reply::Nil));
        }
        let login = self.login.iter().map(Vec::as_slice);
        let reply = link.ask(&[&b"AUTH"[..]].into_iter().chain(login).collect::<Vec<_>>())?;
        Ok((link, reply))
    }

    pub fn connect(&self, timeout: Duration) -> io::Result<Link> {
        let (link, login) = self.open(&self.address, timeout)?;
        login.ok().map(|_| link)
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
    pub fn pass_sentinel(&mut self, master_name: Option<&str>) -> io::Result<()> {
        // A sentinel often has no password, although its master has one.
        let (mut link, _) = self.open(&self.address, FIRST_PATIENCE)?;
        let info = Info::of(&link.ask(&[b"INFO", b"server"])?).unwrap_or_default();
        let is_sentinel = [info.text("redis_mode"), info.text("server_mode")].contains(&"sentinel");
        if !is_sentinel && master_name.is_none() {
            return Ok(());
        }
        let masters = link.ask(&[b"SENTINEL", b"MASTERS"])?.ok()?;
        let names = Vec::from_iter(masters.elements().iter().map(|master| field(master, "name")));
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
        let others = others.elements().iter().map(|it| joined(field(it, "ip"), field(it, "port")));
        let addresses = [self.address.clone()].into_iter().chain(others).collect();
        self.sentinels = Some(Sentinels { addresses, master_name });
        self.address =
            self.ask_sentinels().ok_or_else(|| io::Error::other("it names no master"))?;
        Ok(())
    }

    /// Whether sentinels say where the server is.
    pub fn has_sentinels(&self) -> bool {
        self.sentinels.is_some()
    }

    /// Goes to the present master, if there are sentinels. Returns whether that is another server.
    pub fn follow_failover(&mut self) -> bool {
        let Some(master) = self.ask_sentinels().filter(|it| *it != self.address) else {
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
            let words = [b"SENTINEL", &b"GET-MASTER-ADDR-BY-NAME"[..], master_name.as_bytes()];
            let reply = link.ask(&words).ok()?;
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

/// The value of a field in a list of names and values.
fn field<'a>(fields: &'a Reply, name: &str) -> &'a str {
    let pair = fields.elements().chunks_exact(2).find(|pair| pair[0].text() == name);
    pair.map_or("", |pair| pair[1].text())
}

/// Makes an address, with brackets around a host of IPv6.
pub fn joined(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
