//! The flags of a node. `-h` shows the first paragraph of each comment, and `--help` all of it.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use clap::builder::{FalseyValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Arg, CommandFactory, Parser, ValueEnum};

use super::clients::{ClientFlags, one_word};
use super::credentials::CredentialFlags;
use super::history::HistoryFlags;
use super::redis::LikeRedis;
use super::variables;
use crate::request::{EvictionPolicy, SMALLEST_MEMORY_BYTES};
use crate::tls::{TlsFlags, TlsMode};
use crate::util::format::LONG_VERSION;
use crate::util::{command_line, units};

const ENVIRONMENT: &str = "\
Each flag can also be set by the environment variable that is named beside it. The
flag takes precedence. An empty variable counts as not set.

A node also starts as Redis does, with a redis.conf as its first argument, or with flags such as
--port and --requirepass. Redis' defaults apply then. Flags beat variables, and variables beat the file.

Commas or spaces separate the elements of a list.

BYTES is a number of bytes, or a number with a unit, such as 512mb, 1gb or 4Gi.";

/// The variable that makes the process exit when its standard input is closed; see `main.rs`.
pub const EXIT_WITH_STDIN: &str = "CACHED_EXIT_WITH_STDIN";

/// The variable that turns protected mode off. It has no flag, because `--protected-mode` is Redis'
/// flag, and so selects Redis' port and data directory.
pub(super) const PROTECTED_MODE: &str = "CACHED_PROTECTED_MODE";

/// The variable in which the image `raftcache` sets another default for `--peer-listen`.
const IMAGE_PEER_LISTEN: &str = "RAFTCACHE_IMAGE_PEER_LISTEN";

/// Runs one node of a replicated cache that never loses an acknowledged write.
///
/// Without any flag, the node is a cluster of its own and listens on 127.0.0.1. It
/// replies to a write once the write is on disk. Clients can connect to any node.
///
/// By default there is no authentication, so the node refuses other machines. To serve them, set
/// CACHED_PASSWORD on all nodes of a new cluster, or CACHED_PROTECTED_MODE=no in a trusted network.
#[derive(Debug, Clone, Parser)]
#[command(name = "cached", version = LONG_VERSION, after_long_help = ENVIRONMENT)]
#[command(after_help = "--help explains each flag, with its default and its environment variable.")]
pub struct Flags {
    /// The name of this node.
    ///
    /// Each member of a cluster needs a different one. Default: the name in the data directory. A
    /// new node is named after its address if --join lists it together with other nodes, and is
    /// otherwise called node1.
    #[arg(long, env = "CACHED_ID", value_name = "NAME")]
    #[arg(help_heading = "Node")]
    pub(super) id: Option<String>,

    /// The address for clients.
    ///
    /// Can be given several times. `:3001` listens on all addresses of this machine.
    #[arg(
        long,
        env = "CACHED_LISTEN",
        default_value = "127.0.0.1:3001",
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    #[arg(help_heading = "Node")]
    pub(super) listen: Vec<String>,

    /// The address for the other nodes.
    ///
    /// Can be given several times.
    #[arg(
        long,
        env = "CACHED_PEER_LISTEN",
        default_value = "127.0.0.1:4001",
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    #[arg(help_heading = "Node")]
    pub(super) peer_listen: Vec<String>,

    /// The client addresses of all nodes, as a list.
    ///
    /// Give all nodes the same list: if all are empty, they bootstrap one cluster, and otherwise
    /// the empty ones join the existing cluster. A list that doesn't name this node only joins.
    #[arg(long, env = "CACHED_JOIN", value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(help_heading = "Node")]
    pub(super) join: Vec<String>,

    /// The directory for the data of this node.
    ///
    /// It holds the write-ahead log, the snapshots and the identity, and is created if it doesn't
    /// exist.
    #[arg(long, env = "CACHED_DATA_DIR", value_name = "DIR", default_value = "data")]
    #[arg(help_heading = "Node")]
    pub(super) data_dir: PathBuf,

    /// Maximum size of the data set in memory.
    ///
    /// At this size, keys are evicted as --max-memory-policy says, or writes that need more memory
    /// are refused. The cluster takes over this flag and the policy once all members have the same
    /// new value. Default: half of the memory of the smallest machine or container.
    #[arg(long, env = "CACHED_MAX_MEMORY_BYTES", value_name = "BYTES",
          value_parser = size(SMALLEST_MEMORY_BYTES..=u64::MAX))]
    #[arg(help_heading = "Memory and disk")]
    pub(super) max_memory_bytes: Option<u64>,

    /// Which keys are evicted when memory is full.
    ///
    /// None by default, any key with `allkeys-…`, or keys with a TTL with `volatile-…`. `lru`
    /// evicts the keys that were unused for longest, `lfu` the least used ones, `ttl` those that
    /// expire first.
    #[arg(long, env = "CACHED_MAX_MEMORY_POLICY", value_name = "POLICY",
          default_value = "noeviction", ignore_case = true, value_parser = eviction_policy())]
    #[arg(help_heading = "Memory and disk")]
    pub(super) max_memory_policy: EvictionPolicy,

    /// The size of the log that causes a snapshot.
    ///
    /// The snapshot allows the log to be deleted. The log also has to exceed the size of the last
    /// snapshot, or half of --max-memory-bytes if that is less. Each sync counts as at least 4kb.
    #[arg(long, env = "CACHED_SNAPSHOT_LOG_BYTES", default_value = "64mb",
          value_name = "BYTES", value_parser = size(1..=u64::MAX))]
    #[arg(help_heading = "Memory and disk")]
    pub(super) snapshot_log_bytes: u64,

    /// The size of one file of the write-ahead log.
    ///
    /// The log needs the disk space of at least two such segments. From 64kb to 1gb. On a volume
    /// below 4gb, the default of 64mb shrinks to about a 64th of the volume.
    #[arg(long, env = "CACHED_SEGMENT_BYTES", default_value = "64mb", value_name = "BYTES",
          value_parser = size(64 << 10..=1 << 30))]
    #[arg(help_heading = "Memory and disk")]
    pub(super) segment_bytes: u64,

    /// The limits of the history.
    #[command(flatten)]
    pub(super) history: HistoryFlags,

    /// The user and the password.
    #[command(flatten, next_help_heading = "Security")]
    pub(super) credentials: CredentialFlags,

    /// The certificate, and whether clients have to use TLS.
    #[command(flatten, next_help_heading = "Security")]
    pub(super) tls: TlsFlags,

    /// Whether /metrics and /ready need authentication.
    #[arg(long, env = "CACHED_MONITORING", value_name = "ACCESS", default_value = "closed",
          value_parser = ["open", "closed"])]
    #[arg(help_heading = "Security")]
    pub(super) monitoring: String,

    /// A host name that browsers may use.
    ///
    /// The node checks the name over loopback, and while it requires no login. An example is the name of
    /// a reverse proxy. Can be given several times.
    #[arg(long, env = "CACHED_HTTP_HOST", value_name = "NAME", value_delimiter = ',')]
    #[arg(help_heading = "Security")]
    pub(super) http_host: Vec<String>,

    /// Whether other nodes need a certificate.
    ///
    /// Links are encrypted either way. With `only`, all links of this node need certificates, from
    /// its first start on. A cluster that it bootstraps requires them, as after `cachecli tls require`.
    #[arg(long, env = "CACHED_PEER_TLS", value_name = "MODE", default_value = "optional")]
    #[arg(help_heading = "Security", requires_if("only", "tls_ca"), hide_possible_values = true)]
    pub(super) peer_tls: TlsMode,

    /// Require client certificates from this CA (PEM).
    ///
    /// The file may hold several CAs, and is read again when it changes. This implies `--tls only`,
    /// and in a cluster needs a password or `--peer-tls only`. Users still log in by password. Only
    /// /health and the routes of `--monitoring open` need no certificate.
    #[arg(long, env = "CACHED_TLS_CLIENT_CA", value_name = "FILE", requires = "tls_cert")]
    #[arg(help_heading = "Security")]
    pub(super) tls_client_ca: Option<PathBuf>,

    /// The least important messages that are logged.
    #[arg(long, env = "CACHED_LOG_LEVEL", value_name = "LEVEL", default_value = "info",
          ignore_case = true, value_parser = log_level())]
    #[arg(help_heading = "Logging")]
    pub(super) log_level: log::LevelFilter,

    /// A file for the log, instead of standard error.
    ///
    /// The node appends to it, and reopens it after a rotation and on SIGHUP.
    #[arg(long, env = "CACHED_LOG_FILE", value_name = "FILE")]
    #[arg(help_heading = "Logging")]
    pub(super) log_file: Option<PathBuf>,

    /// The format of the log: text or json.
    #[arg(long, env = "CACHED_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    #[arg(help_heading = "Logging")]
    pub(super) log_format: LogFormat,

    /// The address that clients are told.
    ///
    /// Clients on other machines have to reach this node there. Default: the first --listen.
    #[arg(long, env = "CACHED_ADVERTISE", value_name = "HOST:PORT")]
    #[arg(help_heading = "Cluster")]
    pub(super) advertise: Option<String>,

    /// The address that other nodes are told.
    ///
    /// They have to reach this node there. Default: the first --peer-listen.
    #[arg(long, env = "CACHED_PEER_ADVERTISE", value_name = "HOST:PORT")]
    #[arg(help_heading = "Cluster")]
    pub(super) peer_advertise: Option<String>,

    /// Whether an empty node may create a cluster.
    ///
    /// It bootstraps one alone if it has no --join, or together with the other nodes of its list.
    #[arg(long, env = "CACHED_BOOTSTRAP", value_name = "WHEN", default_value = "auto")]
    #[arg(help_heading = "Cluster")]
    pub(super) bootstrap: BootstrapFlag,

    /// Replace this node's data with a fresh copy.
    ///
    /// The copy comes from the cluster of --join, once its leader agrees. The old data is moved
    /// aside, not deleted. This works once, and then again after a start without the flag.
    #[arg(long, env = "CACHED_REBUILD", value_parser = FalseyValueParser::new())]
    #[arg(help_heading = "Cluster")]
    pub(super) rebuild: bool,

    /// Whether a damaged node rebuilds itself.
    ///
    /// It gets a fresh copy if all other voters work, and moves the old data aside. Otherwise it
    /// refuses to start.
    #[arg(long, env = "CACHED_REPAIR", value_name = "WHEN", default_value = "auto",
          value_parser = ["auto", "never"])]
    #[arg(help_heading = "Cluster")]
    pub(super) repair: String,

    /// How the leader makes reads linearizable.
    ///
    /// `read-index` asks a majority, and relies on no clock. `lease` saves that round trip. But it
    /// serves old values if a clock stops, as on a paused virtual machine, and a failover takes longer.
    #[arg(long, env = "CACHED_READ_MODE", value_name = "MODE", default_value = "read-index")]
    #[arg(help_heading = "Cluster")]
    pub(super) read_mode: ReadModeFlag,

    /// Join as a member that never votes.
    ///
    /// A read replica has all data and serves all requests, but doesn't enlarge the majority. It
    /// needs --join. The flag applies only at the first join; `cachecli promote` makes the node a
    /// voter later.
    #[arg(long, env = "CACHED_READ_REPLICA", value_parser = FalseyValueParser::new())]
    #[arg(help_heading = "Cluster")]
    pub(super) read_replica: bool,

    /// Maximum time until a request is answered.
    ///
    /// If its outcome isn't known after this many milliseconds, the reply says so.
    #[arg(long, env = "CACHED_REQUEST_TIMEOUT_MS", default_value_t = 3000, value_name = "MS",
          value_parser = clap::value_parser!(u64).range(1..=600_000))]
    #[arg(help_heading = "Clients")]
    pub(super) request_timeout_ms: u64,

    /// The limits for the connections of clients.
    #[command(flatten, next_help_heading = "Clients")]
    pub(super) clients: ClientFlags,

    /// The name of a further shard.
    ///
    /// Its nodes have a --join list of their own, and serve no keys before `cachecli shards add`.
    #[arg(long, env = "CACHED_SHARD", value_name = "NAME", value_parser = one_word)]
    #[arg(help_heading = "Clients")]
    pub(super) shard: Option<String>,

    /// An address for the clients of Cashe.
    ///
    /// Their DEL, HAS, JOIN and LEAVE have codes that mean something else at --listen. Can be given
    /// several times.
    #[arg(long, env = "CACHED_LISTEN_CASHE", value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(help_heading = "Clients")]
    pub(super) listen_cashe: Vec<String>,

    /// What a start like Redis' adds to the flags, if this is one.
    #[arg(skip)]
    pub(super) like_redis: Option<Box<LikeRedis>>,

    /// Whether the command line and the variables leave `--data-dir` at its default.
    #[arg(skip)]
    pub(in crate::server) has_default_data_dir: bool,

    /// Whether `--peer-listen` is the default of the image, and not the operator's choice.
    #[arg(skip)]
    pub(super) has_peer_port_of_image: bool,
}

impl Flags {
    /// Replaces the default of `--peer-listen` by the image's. Returns whether there is one.
    pub(in crate::server) fn take_peer_port_of_image(&mut self) -> bool {
        let Some(address) = command_line::variable(IMAGE_PEER_LISTEN) else { return false };
        self.peer_listen = vec![address.to_string_lossy().into_owned()];
        self.has_peer_port_of_image = true;
        true
    }

    /// The value of `--data-dir`.
    #[doc(hidden)]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The value of `--log-file`.
    #[doc(hidden)]
    pub fn log_file(&self) -> Option<&Path> {
        self.log_file.as_deref()
    }

    /// The value of `--log-level`.
    #[doc(hidden)]
    pub fn log_level(&self) -> log::LevelFilter {
        self.log_level
    }

    /// Whether each line of the log is JSON.
    #[doc(hidden)]
    pub fn logs_json(&self) -> bool {
        self.log_format == LogFormat::Json
    }

    /// Returns the variables among `names` that look like flags but aren't, such as `CACHED_LISTN`.
    #[doc(hidden)]
    pub fn unknown_variables(names: impl Iterator<Item = String>) -> Vec<String> {
        variables::unknown_to_node(&names.collect::<Vec<_>>())
    }

    /// Returns the files that the variables of the flags name. A subcommand needs this, because it
    /// doesn't get the node's flags.
    pub(crate) fn files_in_variables() -> Vec<PathBuf> {
        let command = Self::command();
        let is_file = |flag: &&Arg| flag.get_value_names().is_some_and(|names| names == ["FILE"]);
        let names = command.get_arguments().filter(is_file).filter_map(Arg::get_env);
        names.filter_map(command_line::variable).map(PathBuf::from).collect()
    }
}

/// Reads a number of bytes, with or without a unit.
fn size(
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<u64, String> + Clone + Send + Sync + 'static {
    move |text| {
        let bytes = units::bytes(text).map_err(|error| error.to_string())?;
        if bytes < *range.start() {
            return Err(format!("the minimum is {} bytes", range.start()));
        }
        if bytes > *range.end() {
            return Err(format!("the maximum is {} bytes", range.end()));
        }
        Ok(bytes)
    }
}

/// How reads are made linearizable; see [`ReadMode`](crate::raft::ReadMode).
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReadModeFlag {
    /// The leader asks a majority for each read.
    ReadIndex,
    /// The leader relies on the lease that a majority has granted it.
    Lease,
}

/// The format of the lines of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// A line for people.
    Text,
    /// An object with the fields time, level and message.
    Json,
}

/// Whether a node may create a new cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BootstrapFlag {
    /// The node bootstraps a cluster, alone or with the nodes of --join.
    Auto,
    /// The node only joins a cluster, and refuses to start if it has none to join.
    Never,
}

fn log_level() -> impl TypedValueParser<Value = log::LevelFilter> {
    let names = ["off", "error", "warn", "info", "debug", "trace"];
    PossibleValuesParser::new(names).try_map(|name| name.parse::<log::LevelFilter>())
}

fn eviction_policy() -> impl TypedValueParser<Value = EvictionPolicy> {
    let find = |name: String| EvictionPolicy::find(&name).ok_or("no such policy");
    PossibleValuesParser::new(EvictionPolicy::ALL.map(EvictionPolicy::name)).try_map(find)
}
