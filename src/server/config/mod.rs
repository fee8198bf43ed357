//! Reads the settings of a node from flags and environment variables, and checks them.
//!
//! This folder reads the files that flags name. It opens no socket, and writes nothing.
//!
#![doc = include_str!("../../docs/configuration.md")]

pub(super) mod addresses;
mod clients;
pub mod credentials;
mod peer_limits;

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{FalseyValueParser, PossibleValuesParser, Resettable, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, CommandFactory, FromArgMatches, Parser, ValueEnum};

use super::system::{memory, os};
use crate::format::LONG_VERSION;
use crate::frontend::ClientLimits;
use crate::group::Run;
use crate::protocol::http::HttpSettings;
use crate::raft::{Membership, ReadMode};
use crate::request::{EvictionPolicy, MemoryLimit, SMALLEST_MEMORY_BYTES};
use crate::tls::{Tls, TlsFlags};
use crate::units;
use addresses::{listen_and_advertise, parse_addresses, parse_join_address};
pub use clients::ClientFlags;
use credentials::{CredentialFlags, Credentials, PASSWORD_VARIABLE};
pub use peer_limits::PeerLimits;

const ENVIRONMENT: &str = "\
Each flag can also be set by the environment variable that is named beside it. The
flag takes precedence. An empty variable counts as not set. There is no configuration file.

BYTES is a number of bytes, or a number with a unit, such as 512mb or 1gb.";

/// Shown when an argument isn't a flag, for example `cached start` or `--config FILE`.
const USAGE_TIP: &str = "cached starts a node and takes only flags. There is no configuration \
                         file: each flag is also an environment variable, such as CACHED_LISTEN";

/// Ends the process when its standard input is closed; see `main.rs`.
pub const EXIT_WITH_STDIN: &str = "CACHED_EXIT_WITH_STDIN";

/// Runs one node of a replicated cache that never loses an acknowledged write.
///
/// Without any flag, the node is a cluster of its own and listens on 127.0.0.1. It
/// replies to a write once the write is on disk. Clients can connect to any node.
///
/// Without a password, the cluster is open to every client that reaches it. Set
/// CACHED_PASSWORD on all nodes to close it. `cached reset-password` replaces a lost
/// password, and `cached new-node-key` a node key that no member has any more.
///
/// `cached restore` founds a new cluster from a backup, and `cached recover` from what is
/// left after a majority is lost. Each of these commands has its own --help.
#[derive(Debug, Clone, Parser)]
#[command(name = "cached", version = LONG_VERSION, max_term_width = 100, after_help = ENVIRONMENT)]
pub struct Flags {
    /// The name of this node. Each member of a cluster needs a different one. Default:
    /// the name in the data directory. A new node is called by its address in --join if
    /// that names it and others, and otherwise node1.
    #[arg(long, env = "CACHED_ID", value_name = "NAME")]
    pub id: Option<String>,

    /// The address for clients. Can be given several times. `:3001` listens on all
    /// addresses of this machine.
    #[arg(
        long,
        env = "CACHED_LISTEN",
        default_value = "127.0.0.1:3001",
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    pub listen: Vec<String>,

    /// An address for the clients of Cashe, whose DEL, HAS, JOIN and LEAVE have codes that
    /// mean something else at --listen. Can be given several times.
    #[arg(long, env = "CACHED_LISTEN_CASHE", value_name = "HOST:PORT", value_delimiter = ',')]
    pub listen_cashe: Vec<String>,

    /// The address at which clients on other machines reach this node. Default: the
    /// first --listen.
    #[arg(long, env = "CACHED_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,

    /// The address for the other nodes. Can be given several times.
    #[arg(
        long,
        env = "CACHED_PEER_LISTEN",
        default_value = "127.0.0.1:4001",
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    pub peer_listen: Vec<String>,

    /// The address at which the other nodes reach this one. Default: the first
    /// --peer-listen.
    #[arg(long, env = "CACHED_PEER_ADVERTISE", value_name = "HOST:PORT")]
    pub peer_advertise: Option<String>,

    /// The client addresses of the nodes, separated by commas. Give all nodes the same
    /// list: if all are empty, they found one cluster, and otherwise the empty ones join
    /// the cluster of the others. A list that doesn't name this node only joins.
    #[arg(long, env = "CACHED_JOIN", value_name = "HOST:PORT", value_delimiter = ',')]
    pub join: Vec<String>,

    /// Replaces the data of this node by a fresh copy from the cluster of --join, once its
    /// leader agrees. The old data is moved aside, not deleted. This works once, and then
    /// again after a start without the flag.
    #[arg(long, env = "CACHED_REBUILD", value_parser = FalseyValueParser::new())]
    pub rebuild: bool,

    /// Whether a node that finds its data damaged gets a fresh copy by itself, if all other
    /// voters work. The old data is moved aside. Otherwise the node refuses to start.
    #[arg(long, env = "CACHED_REPAIR", value_name = "WHEN", default_value = "auto",
          value_parser = ["auto", "never"])]
    pub repair: String,

    /// Whether a node with an empty data directory may found a cluster: alone if it
    /// has no --join, or together with the other nodes of its list.
    #[arg(long, env = "CACHED_BOOTSTRAP", value_name = "WHEN", default_value = "auto")]
    pub bootstrap: BootstrapFlag,

    /// The directory for the log, the snapshots and the identity of this node. It is
    /// created if it doesn't exist.
    #[arg(long, env = "CACHED_DATA_DIR", value_name = "DIR", default_value = "data")]
    pub data_dir: PathBuf,

    /// How the leader makes sure that reads are linearizable. `lease` needs no message,
    /// but relies on clocks that run within 10 % of each other and don't stop while a
    /// machine is suspended. `read-index` asks a majority for each read and relies on no
    /// clock, if all nodes use it.
    #[arg(long, env = "CACHED_READ_MODE", value_name = "MODE", default_value = "lease")]
    pub read_mode: ReadModeFlag,

    /// Maximum time in milliseconds until a request is answered. If its outcome isn't
    /// known by then, the reply says so.
    #[arg(long, env = "CACHED_REQUEST_TIMEOUT_MS", default_value_t = 3000, value_name = "MS",
          value_parser = clap::value_parser!(u64).range(1..=600_000))]
    pub request_timeout_ms: u64,

    /// Maximum size of the data set in memory. At this size, keys are evicted as
    /// --max-memory-policy says, or writes that need more memory are refused. The cluster
    /// takes over this flag and the policy once all members have the same new value.
    /// Default: half of the memory of the smallest machine or container.
    #[arg(long, env = "CACHED_MAX_MEMORY_BYTES", value_name = "BYTES",
          value_parser = size(SMALLEST_MEMORY_BYTES..=u64::MAX))]
    pub max_memory_bytes: Option<u64>,

    /// Which keys are evicted when the data set has reached its maximum size: none by
    /// default, any key with `allkeys-…`, or keys with a TTL with `volatile-…`. `lru`
    /// evicts the keys that were unused for longest, `lfu` the least used ones, `ttl`
    /// those that expire first.
    #[arg(long, env = "CACHED_MAX_MEMORY_POLICY", value_name = "POLICY",
          default_value = "noeviction", ignore_case = true, value_parser = eviction_policy())]
    pub max_memory_policy: EvictionPolicy,

    /// The limits for the connections of clients.
    #[command(flatten)]
    pub clients: ClientFlags,

    /// The size that a segment, which is one file of the log, grows to. The log needs the disk
    /// space of at least two segments. From 64kb to 1gb.
    #[arg(long, env = "CACHED_SEGMENT_BYTES", default_value = "64mb", value_name = "BYTES",
          value_parser = size(64 << 10..=1 << 30))]
    pub segment_bytes: u64,

    /// The size of the log at which a new snapshot is taken, so that the log can be deleted.
    /// The log also has to exceed the size of the last snapshot, or half of
    /// --max-memory-bytes if that is less.
    #[arg(long, env = "CACHED_SNAPSHOT_LOG_BYTES", default_value = "64mb",
          value_name = "BYTES", value_parser = size(1..=u64::MAX))]
    pub snapshot_log_bytes: u64,

    /// The certificate, and whether clients have to use TLS.
    #[command(flatten)]
    pub tls: TlsFlags,

    /// The user and the password.
    #[command(flatten)]
    pub credentials: CredentialFlags,

    /// Whether /metrics and /ready are open to all, or need a login like other routes.
    #[arg(long, env = "CACHED_MONITORING", value_name = "ACCESS", default_value = "closed",
          value_parser = ["open", "closed"])]
    pub monitoring: String,

    /// A name under which browsers may reach this node over loopback, such as that of a
    /// reverse proxy. Can be given several times.
    #[arg(long, env = "CACHED_HTTP_HOST", value_name = "NAME", value_delimiter = ',')]
    pub http_host: Vec<String>,

    /// The least important messages that are logged.
    #[arg(long, env = "CACHED_LOG_LEVEL", value_name = "LEVEL", default_value = "info",
          ignore_case = true, value_parser = log_level())]
    pub log_level: log::LevelFilter,

    /// A file to append the log to, instead of standard error. SIGHUP opens it anew.
    #[arg(long, env = "CACHED_LOG_FILE", value_name = "FILE")]
    pub log_file: Option<PathBuf>,
}

impl Flags {
    /// Reads the flags and variables of this process. Ends the process if they ask for help or
    /// can't be understood.
    pub fn of_process() -> Self {
        Self::parse_with_tips(std::env::args_os()).unwrap_or_else(|error| error.exit())
    }

    fn parse_with_tips<T: Into<OsString> + Clone>(
        args: impl IntoIterator<Item = T>,
    ) -> Result<Self, clap::Error> {
        let unless_empty = |flag: Arg| match flag.get_env().and_then(std::env::var_os) {
            Some(value) if value.is_empty() => flag.env(Resettable::Reset),
            _ => flag,
        };
        let matches = Self::command().mut_args(unless_empty).try_get_matches_from(args);
        let mut matches = matches.map_err(|mut error| {
            let has_tip = error.get(ContextKind::SuggestedArg).is_some();
            if error.kind() == ErrorKind::UnknownArgument && !has_tip {
                let tip = ContextValue::StyledStrs(vec![USAGE_TIP.into()]);
                error.insert(ContextKind::Suggested, tip);
            }
            error
        })?;
        Self::from_arg_matches_mut(&mut matches)
    }

    /// Returns the variables among `names` that look like flags but aren't, such as `CACHED_LISTN`.
    pub fn unknown_variables(names: impl Iterator<Item = String>) -> Vec<String> {
        let command = Self::command();
        let known: Vec<_> = command.get_arguments().filter_map(Arg::get_env).collect();
        // Kubernetes sets these in every container if a service is called "cached".
        let is_of_kubernetes =
            |name: &str| name.starts_with("CACHED_SERVICE_") || name.starts_with("CACHED_PORT");
        let is_known = |name: &str| {
            [EXIT_WITH_STDIN, PASSWORD_VARIABLE].contains(&name)
                || is_of_kubernetes(name)
                || known.iter().any(|&env| env == name)
        };
        names.filter(|name| name.starts_with("CACHED_") && !is_known(name)).collect()
    }
}

/// Reads a number of bytes, with or without a unit.
fn size(
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<u64, String> + Clone + Send + Sync + 'static {
    move |text| {
        let bytes = units::bytes(text).map_err(|error| error.to_string())?;
        match range.contains(&bytes) {
            true => Ok(bytes),
            false if bytes < *range.start() => Err(format!("the minimum is {}", range.start())),
            false => Err(format!("the maximum is {}", range.end())),
        }
    }
}

/// How reads are made linearizable; see [`ReadMode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReadModeFlag {
    /// The leader relies on the lease that a majority has granted it.
    Lease,
    /// The leader asks a majority for each read.
    ReadIndex,
}

/// Whether a node may create a new cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BootstrapFlag {
    /// The node founds a cluster, or takes part in a founding.
    Auto,
    /// The node only joins a cluster, and refuses to start if it is to join none.
    Never,
}

/// All settings of a node.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// The name of the node.
    pub name: String,
    /// Whether `--id` gave the name. If not, the start may choose another one.
    pub is_named: bool,
    /// Identifies this process among all that have had the node's identity.
    pub run: Run,
    /// The addresses on which the node accepts clients.
    pub listen: Vec<String>,
    /// The addresses on which it accepts the clients of Cashe.
    pub listen_cashe: Vec<String>,
    /// The address at which clients reach the node.
    pub advertise: String,
    /// The addresses on which the node accepts other nodes.
    pub peer_listen: Vec<String>,
    /// The address at which other nodes reach this one. If its host is unspecified, the others fill
    /// in where this node connects from.
    pub peer_advertise: String,
    /// Client addresses of the nodes to join, or to found a cluster with.
    pub join: Vec<String>,
    /// Whether the node replaces a lost one of the same name.
    pub rebuild: bool,
    /// Whether the node may do so by itself if its data is damaged.
    pub repair: bool,
    /// Whether a node with an empty data directory may create a new cluster.
    pub bootstrap: bool,
    /// The certificate of the node, if it has one.
    pub tls: Option<Arc<Tls>>,
    /// The user and the password, if a password was given.
    pub credentials: Option<Credentials>,
    /// The settings for HTTP.
    pub http: HttpSettings,
    /// The directory for everything that is durable.
    pub data_dir: PathBuf,
    /// How reads are made linearizable.
    pub read_mode: ReadMode,
    /// Maximum time until a request is answered.
    pub request_timeout: Duration,
    /// The limits for clients.
    pub clients: ClientLimits,
    /// The maximum size of the data set, and what is evicted then.
    pub memory: MemoryLimit,
    /// Whether that size is the default, rather than the operator's choice.
    pub is_memory_default: bool,
    /// The largest data set that this machine can hold.
    pub machine_limit_bytes: u64,
    /// The size of a journal segment.
    pub segment_bytes: u64,
    /// The size of the journal at which a snapshot is taken.
    pub snapshot_log_bytes: u64,
}

impl ServerConfig {
    /// Whether a node with an empty data directory would found a cluster of its own.
    pub fn founds_alone(&self) -> bool {
        self.join.is_empty() && !self.rebuild
    }
}

impl TryFrom<Flags> for ServerConfig {
    type Error = String;

    fn try_from(flags: Flags) -> Result<Self, String> {
        flags.id.as_deref().map(check_name).transpose()?;
        let (listen, advertise) =
            listen_and_advertise("--listen", &flags.listen, &flags.advertise)?;
        let (peer_listen, peer_advertise) =
            listen_and_advertise("--peer-listen", &flags.peer_listen, &flags.peer_advertise)?;
        // A list may end with a comma.
        let named = flags.join.iter().filter(|address| !address.trim().is_empty());
        let join =
            named.map(|address| parse_join_address(address)).collect::<Result<Vec<_>, _>>()?;
        if flags.rebuild && join.is_empty() {
            return Err(
                "--rebuild also needs --join: name members of the cluster to rebuild the node from"
                    .into(),
            );
        }
        // A script may have produced an empty list. This node must not create a cluster then.
        if !flags.join.is_empty() && join.is_empty() {
            return Err(
                "--join is empty: name a member, or leave the flag out to create a new cluster"
                    .into(),
            );
        }
        Ok(Self {
            is_named: flags.id.is_some(),
            run: Run((os::random_u128() as u64).max(1)),
            name: flags.id.unwrap_or_else(|| "node1".to_owned()),
            advertise,
            listen,
            listen_cashe: parse_addresses("--listen-cashe", &flags.listen_cashe)?,
            peer_listen,
            peer_advertise,
            join,
            rebuild: flags.rebuild,
            repair: flags.repair == "auto",
            bootstrap: flags.bootstrap == BootstrapFlag::Auto,
            tls: Tls::load(flags.tls).map_err(|error| format!("cannot use TLS: {error}"))?,
            credentials: Credentials::load(&flags.credentials)?,
            http: HttpSettings {
                is_monitoring_open: flags.monitoring == "open",
                hosts: flags.http_host,
            },
            data_dir: flags.data_dir,
            read_mode: match flags.read_mode {
                ReadModeFlag::Lease => ReadMode::Lease,
                ReadModeFlag::ReadIndex => ReadMode::ReadIndex,
            },
            request_timeout: Duration::from_millis(flags.request_timeout_ms),
            clients: flags.clients.limits(),
            is_memory_default: flags.max_memory_bytes.is_none(),
            machine_limit_bytes: memory::machine_limit(
                memory::system_bytes(),
                flags.max_memory_bytes,
            ),
            memory: MemoryLimit {
                bytes: flags.max_memory_bytes.unwrap_or_else(|| memory::system_bytes() / 2),
                eviction: flags.max_memory_policy,
            },
            segment_bytes: flags.segment_bytes,
            snapshot_log_bytes: flags.snapshot_log_bytes,
        })
    }
}

/// Checks the name of a node.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > Membership::TEXT_LIMIT_BYTES {
        return Err("--id: a name needs 1 to 255 bytes".into());
    }
    if name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(format!("--id: {name:?} contains a space; write node-1, for example"));
    }
    Ok(())
}

fn log_level() -> impl TypedValueParser<Value = log::LevelFilter> {
    let names = ["off", "error", "warn", "info", "debug", "trace"];
    PossibleValuesParser::new(names).try_map(|name| name.parse::<log::LevelFilter>())
}

fn eviction_policy() -> impl TypedValueParser<Value = EvictionPolicy> {
    let find = |name: String| EvictionPolicy::find(&name).ok_or("no such policy");
    PossibleValuesParser::new(EvictionPolicy::ALL.map(EvictionPolicy::name)).try_map(find)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<ServerConfig, String> {
        let args = std::iter::once("cached").chain(args.iter().copied());
        Flags::try_parse_from(args).map_err(|error| error.to_string())?.try_into()
    }

    #[test]
    fn the_flags_about_clients_become_their_limits() {
        let times_s = |args| {
            let limits = parse(args).unwrap().clients;
            [limits.idle_timeout, limits.keepalive].map(|time| time.as_secs())
        };
        assert_eq!(times_s(&[]), [0, 300]);
        assert_eq!(times_s(&["--idle-timeout-s=7", "--tcp-keepalive-s=9"]), [7, 9]);
    }

    #[test]
    fn without_flags_a_node_listens_on_loopback() {
        let config = parse(&[]).unwrap();
        assert_eq!(config.listen, ["127.0.0.1:3001"]);
        assert_eq!(config.advertise, "127.0.0.1:3001");
        assert!(config.memory.bytes > 0);
        assert_eq!(config.memory.eviction, EvictionPolicy::NoEviction);
    }

    #[test]
    fn an_address_may_have_no_host_but_needs_a_port() {
        let args = ["--listen", ":3001", "--listen", "[::1]:1,localhost:2,::1:3"];
        let config = parse(&args).unwrap();
        assert_eq!(config.listen, [":3001", "[::1]:1", "localhost:2", "[::1]:3"]);
        assert_eq!(config.advertise, "0.0.0.0:3001");
        for wrong in ["3001", "localhost", "a:b", "a:70000"] {
            let error = parse(&["--listen", wrong]).unwrap_err();
            assert!(error.contains("--listen") && error.contains(wrong), "{error}");
        }
    }

    #[test]
    fn invalid_values_are_refused() {
        let wrong: [&[&str]; 6] = [
            &["--max-connections", "0"],
            &["--max-memory-bytes", "0"],
            &["--snapshot-log-bytes", "0"],
            &["--join", "https://a:1"],
            &["--id", "a b"],
            &["--rebuild", "--join", ""],
        ];
        for args in wrong {
            assert!(parse(args).unwrap_err().contains(args[0]), "{args:?}");
        }
        for empty in ["", ",", " "] {
            assert!(parse(&["--join", empty]).unwrap_err().contains("--join is empty"));
        }
        assert_eq!(parse(&["--join", "a:1,", "--advertise", ""]).unwrap().join, ["a:1"]);
    }

    #[test]
    fn join_addresses_may_be_urls() {
        let join = |value| parse(&["--join", value]).unwrap().join;
        assert_eq!(join("a:1,http://b:2/"), ["a:1", "b:2"]);
        assert_eq!(join(":3001"), ["127.0.0.1:3001"]);
        assert!(parse(&["--join", "a"]).unwrap_err().contains("--join"));
        assert!(parse(&["--rebuild"]).unwrap_err().contains("--join"));
        let config = parse(&["--peer-listen", ":4001", "--bootstrap", "never"]).unwrap();
        assert_eq!(config.peer_advertise, "0.0.0.0:4001");
        assert!(!config.bootstrap);
    }

    #[test]
    fn errors_name_the_flag_and_its_values() {
        assert!(parse(&["--read-mode", "guess"]).unwrap_err().contains("--read-mode"));
        assert!(parse(&["--id", ""]).unwrap_err().contains("--id"));
        let loud = parse(&["--log-level", "loud"]).unwrap_err();
        assert!(loud.contains("--log-level") && loud.contains("warn, info"), "{loud}");
        assert!(parse(&["--log-level", "WARN"]).is_ok());
        let policy = parse(&["--max-memory-policy", "lru"]).unwrap_err();
        assert!(policy.contains("allkeys-lru"), "{policy}");
        let config = parse(&["--max-memory-policy", "AllKeys-LFU"]).unwrap();
        assert_eq!(config.memory.eviction, EvictionPolicy::AllKeysLfu);
        assert!(parse(&["--request-timeout-ms", "0"]).unwrap_err().contains("0"));
    }

    #[test]
    fn an_error_in_an_address_says_what_to_write() {
        for (flag, wrong, advice) in [
            ("--listen", "23790", "write 127.0.0.1:23790"),
            ("--listen", "localhost", "as in localhost:3001"),
            ("--peer-listen", "localhost", "as in localhost:4001"),
            ("--join", "a:99999", "up to 65535"),
        ] {
            let error = parse(&[flag, wrong]).unwrap_err();
            assert!(error.contains(flag) && error.contains(advice), "{error}");
        }
    }

    #[test]
    fn sizes_may_have_units() {
        let args = ["--max-memory-bytes", "1gb", "--segment-bytes", "512KB"];
        let config = parse(&[&args[..], &["--snapshot-log-bytes", "1000"]].concat()).unwrap();
        assert_eq!(config.memory.bytes, 1 << 30);
        assert_eq!((config.segment_bytes, config.snapshot_log_bytes), (512 << 10, 1000));
        let defaults = parse(&[]).unwrap();
        assert_eq!((defaults.segment_bytes, defaults.snapshot_log_bytes), (64 << 20, 64 << 20));
        for (wrong, reason) in [("1tb", "like 512mb or 1gb"), ("5", "the minimum is 1048576")] {
            let error = parse(&["--max-memory-bytes", wrong]).unwrap_err();
            assert!(error.contains(wrong) && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn an_argument_that_is_no_flag_is_explained() {
        for args in [&["start"][..], &["--config", "cached.conf"]] {
            let args = std::iter::once("cached").chain(args.iter().copied());
            let error = Flags::parse_with_tips(args).unwrap_err();
            assert_eq!(error.exit_code(), 2);
            let error = error.to_string();
            assert!(error.contains("There is no configuration file"), "{error}");
        }
        let error = Flags::parse_with_tips(["cached", "--listn", "x"]).unwrap_err().to_string();
        assert!(error.contains("'--listen'") && !error.contains("configuration file"), "{error}");
    }

    #[test]
    fn misspelt_variables_are_found() {
        let names = [
            "PATH",
            "CACHED_LISTEN",
            "CACHED_LISTN",
            "CACHED_PORT_3001_TCP",
            "CACHED_SERVICE_HOST",
            EXIT_WITH_STDIN,
        ];
        let names = names.map(str::to_owned);
        assert_eq!(Flags::unknown_variables(names.into_iter()), ["CACHED_LISTN"]);
    }
}
