//! The command line: options, commands and their help. The prompt takes the same commands.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::{FalseyValueParser, OsStringValueParser, StyledStr, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args as Group, CommandFactory, Parser, Subcommand, ValueEnum};
use raftcache::client::Trust;
use raftcache::request::operation;
use raftcache::server::config::variables;
use raftcache::util::command_line;
use raftcache::util::format::LONG_VERSION;
use raftcache::util::units::{self, duration};

use crate::addresses::{self, Endpoint, List, list, node};
use crate::backup::Backup;
use crate::cert::Cert;
use crate::export::Export;
use crate::import::Import;
use crate::login::{Login, LoginFlags};
use crate::passwd::Passwd;
use crate::{data_words, import, login, shards};

/// The variables that are read by name.
const VARIABLES_WITHOUT_FLAG: [&str; 5] = [
    login::PASSWORD,
    import::SOURCE_PASSWORD,
    login::NODE_PASSWORD,
    login::NODE_PASSWORD_FILE,
    login::NODE_USER,
];

/// Talk to a raftcache cluster.
#[derive(Debug, Parser)]
#[command(name = "cachecli", version = LONG_VERSION)]
pub struct Args {
    /// The port, before the command as in redis-cli
    ///
    /// It replaces the port of each address.
    // After the command, `-p` may be data, so this option isn't global.
    #[arg(short)]
    port: Option<u16>,
    #[command(flatten)]
    pub options: Options,
    /// Whether the command's data looks like a login of `redis-cli`.
    #[arg(skip)]
    pub may_have_password: bool,
    #[command(subcommand)]
    pub command: Option<Command>,
}

impl Args {
    /// Reads the command line and the variables.
    pub fn read() -> Result<Self, clap::Error> {
        let program = Self::command();
        for warning in variables::warnings_of_client(&program, &VARIABLES_WITHOUT_FLAG) {
            eprintln!("cachecli: warning: {warning}");
        }

        let arranged = data_words::arrange(&program, std::env::args_os().collect())?;
        let mut args: Self = command_line::parse(crate::help::arrange(program), &arranged.args)?;
        args.may_have_password = arranged.may_have_password;

        let endpoints = args.options.address_lists.concat();
        addresses::apply(&endpoints, args.port, &mut args.options)
            .map_err(|reason| clap::Error::raw(ErrorKind::ArgumentConflict, reason + "\n"))?;
        Ok(args)
    }
}

/// Keys and values may be any bytes that the shell can pass, not only UTF-8.
fn raw_bytes() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(|text| text.into_encoded_bytes().into())
}

/// Options that every command has.
#[derive(Debug, Clone, Group)]
pub struct Options {
    /// Client addresses of nodes, with commas or spaces
    ///
    /// Any node serves any command; if one fails, the next is tried. Without a port it is 3001; a
    /// port alone is on this machine. A URL such as redis://HOST:PORT/2 also chooses the database.
    #[arg(
        long = "addr",
        global = true,
        env = "CACHECLI_ADDR",
        value_name = "ADDR",
        value_parser = |text: &str| list(text, Endpoint::parse),
        default_value = "127.0.0.1:3001"
    )]
    address_lists: Vec<List<Endpoint>>,
    /// The addresses of all those lists.
    #[arg(skip)]
    pub addr: Vec<String>,
    /// The form of results: table, json or raw
    #[arg(long, global = true, value_enum, default_value_t = Output::Table)]
    pub output: Output,
    /// How long to wait for a connection or a reply
    #[arg(long, global = true, value_name = "MS", default_value_t = 5000,
          value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout_ms: u64,
    /// The database, 0 to 15
    ///
    /// By default it is 0, and import and export take all.
    #[arg(long = "db", global = true, value_name = "DB")]
    #[arg(value_parser = clap::value_parser!(u8).range(0..16))]
    pub chosen_db: Option<u8>,
    /// That database, or 0.
    #[arg(skip)]
    pub db: u8,
    /// Keys are given in hexadecimal digits, such as ff00
    #[arg(long, global = true)]
    pub key_hex: bool,
    /// Use TLS, and trust the CAs of this system
    ///
    /// An address with rediss:// or https:// implies it.
    #[arg(long, global = true, env = "CACHECLI_TLS", value_parser = FalseyValueParser::new())]
    pub tls: bool,
    /// Use TLS, and trust only the CAs in this PEM file
    #[arg(long, global = true, env = "CACHECLI_TLS_CA", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Use TLS, and show this client certificate (PEM)
    ///
    /// Without it, a connection with TLS shows CACHED_TLS_CERT if CACHED_TLS_CLIENT_CA is set. These
    /// are the variables of a node.
    #[arg(long, global = true, env = "CACHECLI_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert (PEM)
    #[arg(long, global = true, env = "CACHECLI_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// The CAs and the certificate that the options above name. `None` without TLS.
    #[arg(skip)]
    pub trust: Option<Trust>,
    #[command(flatten)]
    pub login_flags: LoginFlags,
    /// The login that the flags and variables ask for. `None` without one.
    #[arg(skip)]
    pub login: Option<Login>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people
    Table,
    /// One JSON value
    Json,
    /// Only the value, byte by byte. Several results have a line each, with tabs and no header
    Raw,
}

/// A line of the prompt.
#[derive(Debug, Parser)]
#[command(name = "", no_binary_name = true, disable_version_flag = true)]
pub struct Line {
    /// Keys are given in hexadecimal digits, such as ff00
    #[arg(long, global = true, help_heading = crate::help::GLOBAL_OPTIONS)]
    pub key_hex: bool,
    /// Whether a word is `-` without quotes, which as a value means standard input.
    #[arg(skip)]
    pub has_bare_dash: bool,
    /// Whether the command's data looks like a login of `redis-cli`.
    #[arg(skip)]
    pub may_have_password: bool,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Store a value
    Set {
        /// The key to write
        #[arg(value_parser = raw_bytes())]
        key: Bytes,
        /// The value, or - to read it from standard input
        #[arg(allow_hyphen_values = true, value_parser = raw_bytes())]
        value: Bytes,
        /// Delete the key after this time, for example 500ms, 10s, 1h30m or 1d; a number alone is
        /// seconds
        #[arg(long, value_parser = duration, conflicts_with = "keep_ttl", allow_hyphen_values = true)]
        ttl: Option<Duration>,
        /// Keep the expiry (TTL) that the key has now
        #[arg(long)]
        keep_ttl: bool,
        /// Only if the key is absent
        #[arg(long, conflicts_with = "xx")]
        nx: bool,
        /// Only if the key is present
        #[arg(long)]
        xx: bool,
    },
    /// Print a value
    Get {
        /// The key to read
        #[arg(value_parser = raw_bytes())]
        key: Bytes,
        /// Read what the node has, without asking the leader whether it is the latest
        #[arg(long)]
        stale: bool,
    },
    /// Print several values, all read at the same moment
    ///
    /// Raw output has one line for each key that exists: the key, a tab, and the value. If a key
    /// is missing, the exit code is 1. Use JSON for values that may contain line ends.
    Mget {
        /// The keys to read
        #[arg(required = true, value_parser = raw_bytes())]
        keys: Vec<Bytes>,
        /// Read what the node has, without asking the leader whether it is the latest
        #[arg(long)]
        stale: bool,
    },
    /// Delete keys
    Del {
        /// The keys to delete
        #[arg(required = true, value_parser = raw_bytes())]
        keys: Vec<Bytes>,
    },
    /// Say whether a key exists
    Exists {
        /// The key to look for
        #[arg(value_parser = raw_bytes())]
        key: Bytes,
    },
    /// Print the time until a key expires
    Ttl {
        /// The key whose remaining time is printed
        #[arg(value_parser = raw_bytes())]
        key: Bytes,
    },
    /// Delete a key after some time
    Expire {
        /// The key that should expire
        #[arg(value_parser = raw_bytes())]
        key: Bytes,
        /// The time until it expires, such as 500ms, 10s, 1h30m or 1d; a number alone is seconds
        #[arg(value_parser = duration, allow_hyphen_values = true)]
        after: Duration,
    },
    /// Keep a key for ever: remove its expiry
    Persist {
        /// The key that should no longer expire
        #[arg(value_parser = raw_bytes())]
        key: Bytes,
    },
    /// Add to a number
    Incr {
        /// The key that holds the number; an absent key counts as 0
        #[arg(value_parser = raw_bytes())]
        key: Bytes,
        /// The amount to add, which may be negative
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Replace a value if the present one is as expected
    Cas {
        /// The key to compare and write
        #[arg(value_parser = raw_bytes())]
        key: Bytes,
        /// The new value, or - to read it from standard input
        #[arg(allow_hyphen_values = true, value_parser = raw_bytes())]
        value: Bytes,
        /// The value that the key must have now
        #[arg(
            long,
            allow_hyphen_values = true,
            required_unless_present = "version",
            conflicts_with = "version",
            value_parser = raw_bytes()
        )]
        old: Option<Bytes>,
        /// The version that the key must have now; 0 if it must be absent
        #[arg(long)]
        version: Option<u64>,
    },
    /// Adds to a number within bounds, and sets its TTL
    #[command(after_help = "Put -- before a key that begins with a dash.")]
    Increx {
        #[arg(help = operation::USAGE, allow_negative_numbers = true, value_parser = raw_bytes())]
        args: Vec<Bytes>,
    },
    /// Run any command of Redis; `call` is optional: hset user:1 name Ada
    ///
    /// `command list` names the commands. After the first argument, a word with one dash is data,
    /// such as -inf or -h. Put -- before any other word that looks like an option. `scan` without a
    /// cursor lists all keys. A script is never sent twice: if its reply is lost, the exit code is 5.
    Call {
        /// The command and its arguments
        #[arg(required = true, allow_negative_numbers = true, value_parser = raw_bytes())]
        words: Vec<Bytes>,
        /// Read what the node has, without asking the leader whether it is the latest
        #[arg(long)]
        stale: bool,
    },
    /// Print the messages of channels; `publish CHANNEL TEXT` sends one
    Subscribe(Channels),
    /// Print the messages of all channels that match patterns
    Psubscribe(Channels),
    /// Print the messages of shard channels
    Ssubscribe(Channels),
    /// Show the state of every node
    Status,
    /// List the members
    Members,
    /// Tell whether the cluster stays available without a node
    ///
    /// It does if the remaining voters that store entries and can connect to each other are a
    /// majority. Then the exit code is 0, and otherwise 4. Nothing is stopped.
    CanStop {
        /// The member's name, one of its addresses, or its identity
        #[arg(value_parser = node)]
        node: String,
        /// Wait up to this time, such as 30s, until the node can be stopped; 5m without a value
        #[arg(long, value_name = "TIME", value_parser = duration)]
        #[arg(num_args = 0..=1, default_missing_value = "5m")]
        wait: Option<Duration>,
    },
    /// Copy all data into a file while writes continue, or check a backup
    ///
    /// The backup holds every write that was acknowledged before the command began. `cached
    /// restore` creates a new cluster from it.
    Backup(Backup),
    /// Copy the data of a Redis, an RDB file or a backup
    ///
    /// It takes all databases, expiry times and functions. What it can't take is named, and then
    /// the exit code is 4.
    Import(Import),
    /// Write all data as an RDB file, which Redis and Valkey load
    ///
    /// The file holds the keys and function libraries of one moment, but no users or settings.
    Export(Export),
    /// Show the shards, add, remove or relink them, or pause their moves
    Shards {
        #[command(subcommand)]
        change: Option<shards::Plan>,
    },
    /// Hand leadership to another node
    Transfer {
        /// The next leader. By default it is the voter whose log is most complete
        #[arg(value_parser = node)]
        to: Option<String>,
    },
    /// Add a node to the cluster
    Join {
        /// The node's name
        #[arg(value_parser = node)]
        name: String,
        /// The address at which the other nodes reach it
        #[arg(value_parser = node)]
        peer_address: String,
    },
    /// Make a read replica a voter
    ///
    /// It has to run, keep up with the leader, and have room for the data. The way back is `leave`
    /// and a new join.
    Promote {
        /// The member's name, or one of its addresses
        #[arg(value_parser = node)]
        name: String,
    },
    /// Remove a member
    ///
    /// The node can join again. To keep its machine out, retire each password that it knew, and
    /// then run `cachecli node-key`. From format 8 on, retiring does that last step.
    Leave {
        /// The member's name, or one of its addresses
        #[arg(value_parser = node)]
        name: String,
    },
    /// Replace a member by a waiting node, at once
    ///
    /// A member that still runs stays until the new node has caught up.
    Replace {
        /// The member's name, or one of its addresses
        #[arg(value_parser = node)]
        old: String,
        /// The address at which the other nodes reach the new node
        #[arg(value_parser = node)]
        peer_address: String,
    },
    /// Bootstrap a cluster without the nodes that don't answer
    ///
    /// This is for a node that waits for the other nodes of its --join list.
    Bootstrap {
        /// Addresses of that list, with commas or spaces. Their nodes must never have held data
        #[arg(long, required = true, value_name = "HOST:PORT")]
        #[arg(value_parser = |text: &str| list(text, node))]
        without: Vec<List<String>>,
        /// Don't ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Raise the cluster format permanently, once all nodes are new
    ///
    /// The cluster gets the newest format that all members read. This can't be undone.
    Upgrade {
        /// Tell whether the upgrade is possible, and change nothing
        #[arg(long)]
        check: bool,
    },
    /// Turn on authentication, or change a password without downtime
    ///
    /// On a cluster without authentication, this sets a password that is still optional, and shows
    /// the clients that lack it. Run it again to see them again. Then --require refuses such
    /// clients. On a cluster with authentication, this adds a password to your user, and --retire
    /// removes the older ones.
    Passwd(Passwd),
    /// Make or renew TLS certificates for nodes and clients, and their CA
    Cert(Cert),
    /// Set whether nodes must show each other certificates
    Tls {
        /// Whether nodes refuse peers without a certificate
        policy: TlsPolicy,
    },
    /// Rotate the key by which the members recognise each other
    NodeKey,
    /// Measure throughput and latency, and verify the values that are read
    Bench(Bench),
    /// Write many generated keys
    Seed(Many),
    /// Read generated keys back and verify them
    Read(Many),
    /// Write K_0 to K_9 through the leader
    Runset,
    /// Read K_0 to K_9 from a follower
    Runget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TlsPolicy {
    /// Refuse nodes without a certificate. All members need one first
    Require,
    /// Accept nodes with and without a certificate
    Allow,
}

#[derive(Debug, Clone, Group)]
pub struct Channels {
    /// The names of the channels; for psubscribe, patterns such as 'news.*'
    #[arg(required = true, value_parser = raw_bytes())]
    pub names: Vec<Bytes>,
    /// Exit after this number of messages
    #[arg(long)]
    pub count: Option<u64>,
}

#[derive(Debug, Clone, Group)]
pub struct Many {
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,
    /// Size of each value, for example 100 or 64kb
    #[arg(long, default_value = "100", value_parser = value_size)]
    pub value_bytes: u32,
}

/// The protocol that `bench` uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    /// raftcache's binary protocol
    Binary,
    /// Redis' protocol
    Resp,
}

#[derive(Debug, Clone, Group)]
pub struct Bench {
    /// The protocol to use. With resp, this measures Redis servers too
    #[arg(long, value_enum, default_value_t = Protocol::Binary)]
    pub protocol: Protocol,
    /// Number of connections. Each sends its next request when a reply arrives
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Number of requests in flight on each connection
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub pipeline: u32,
    /// Size of each value, for example 256 or 64kb
    #[arg(long, default_value = "256", value_parser = value_size)]
    pub value_bytes: u32,
    /// Number of keys. Each request picks one at random
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,
    /// Share of the requests that read, from 0 to 1
    #[arg(long, default_value_t = 0.5, value_parser = share)]
    pub read_share: f64,
    /// Read what the node has, without asking the leader whether it is the latest
    #[arg(long)]
    pub stale: bool,
    /// How long to measure
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub duration: Duration,
    /// Do not write every key once before measuring reads
    #[arg(long)]
    pub no_prepare: bool,
    /// Do not remove the keys afterwards. Their names are bench: and twelve digits
    #[arg(long)]
    pub keep_keys: bool,
}

/// Reads the size of generated values. The smallest has room for its checksum, the largest is
/// what a node accepts by default.
fn value_size(text: &str) -> Result<u32, String> {
    let bytes = units::bytes(text).map_err(|error| error.to_string())?;
    let size = u32::try_from(bytes).ok().filter(|size| (4..=16 << 20).contains(size));
    size.ok_or_else(|| "write a size from 4 bytes to 16mb".to_owned())
}

fn share(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        _ => Err("write a number between 0 and 1".to_owned()),
    }
}

/// The advice for a command of Redis that this tool doesn't run.
fn advice_for(name: &str) -> Option<&'static str> {
    use raftcache::protocol::{calls, resp};

    if resp::find_declaration(name.as_bytes()).is_some_and(calls::needs_resp) {
        return Some("this command changes its connection: use a Redis client, such as redis-cli");
    }
    calls::advice_for_command(name.as_bytes())
}

/// Adds a tip to some errors. Most surplus arguments come from values with spaces, or are options
/// in the syntax of Redis.
pub fn with_tip(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand)
        && let Some(advice) = advice_for(name)
    {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
        return error;
    }

    let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };
    let tip = match argument.to_ascii_lowercase().as_str() {
        option if error.kind() == ErrorKind::ValueValidation && option.starts_with("--ttl") => {
            "a key without --ttl never expires".to_owned()
        }
        _ if error.kind() != ErrorKind::UnknownArgument => return error,
        "-p" | "--port" => "for a port, put -p before the command".to_owned(),
        "ex" | "px" => "to let the key expire, add --ttl 10s".to_owned(),
        "nx" | "xx" | "keepttl" => {
            format!("the option is --{}", argument.to_ascii_lowercase().replace("keep", "keep-"))
        }
        option if option.starts_with('-') => return error,
        _ => "put a key or value with spaces in quotes: 'hello world'".to_owned(),
    };

    let tips = ContextValue::StyledStrs(vec![StyledStr::from(tip)]);
    error.insert(ContextKind::Suggested, tips);
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        Args::command().debug_assert();
        Line::command().debug_assert();
    }

    #[test]
    fn an_argument_too_many_is_explained() {
        let tip = |line: &[&str]| with_tip(Line::try_parse_from(line).unwrap_err()).to_string();
        assert!(tip(&["set", "k", "hello", "world"]).contains("in quotes: 'hello world'"));
        assert!(tip(&["multi"]).contains("use a Redis client"));
        assert!(tip(&["monitor"]).contains("use a Redis client"));
        assert!(tip(&["set", "k", "v", "EX", "10"]).contains("add --ttl 10s"));
        assert!(tip(&["set", "k", "v", "KEEPTTL"]).contains("the option is --keep-ttl"));
        assert!(!tip(&["set", "k", "v", "--frobnicate"]).contains("quotes"));
        assert!(tip(&["set", "k", "v", "--ttl", "-1"]).contains("write a whole number"));
        assert!(tip(&["set", "k", "v", "--ttl", "0"]).contains("without --ttl never expires"));
    }
}
