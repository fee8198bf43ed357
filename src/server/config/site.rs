//! The flags that fit a node to its site: the format of the log, the rules for TLS, and its role.

use std::path::PathBuf;

use clap::builder::FalseyValueParser;
use clap::{Args, ValueEnum};

use crate::tls::TlsMode;

/// The format of the lines of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    /// A line for people.
    Text,
    /// An object with the fields time, level and message.
    Json,
}

/// The flags that fit a node to the rules of its site.
#[derive(Debug, Clone, Args)]
pub struct SiteFlags {
    /// The format of the log: text or json.
    #[arg(long, env = "CACHED_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    #[arg(help_heading = "Logging")]
    log_format: LogFormat,

    /// Whether other nodes have to use TLS.
    ///
    /// With `only`, this node uses TLS on all its links, from its first start on. A cluster that it
    /// bootstraps requires TLS of all nodes, as after `cachecli tls require`.
    #[arg(long, env = "CACHED_PEER_TLS", value_name = "MODE", default_value = "optional")]
    #[arg(help_heading = "Security", requires_if("only", "tls_ca"), hide_possible_values = true)]
    peer_tls: TlsMode,

    /// Require client certificates from this CA (PEM).
    ///
    /// The file may hold several CAs, and is read again when it changes. This implies `--tls only`,
    /// and in a cluster needs a password or `--peer-tls only`. Users still log in by password. Only
    /// /health and the routes of `--monitoring open` need no certificate.
    #[arg(long, env = "CACHED_TLS_CLIENT_CA", value_name = "FILE", requires = "tls_cert")]
    #[arg(help_heading = "Security")]
    pub(super) tls_client_ca: Option<PathBuf>,

    /// Join as a member that never votes.
    ///
    /// A read replica has all data and serves all requests, but doesn't enlarge the majority. It
    /// needs --join. The flag applies only at the first join; `cachecli promote` makes the node a
    /// voter later.
    #[arg(long, env = "CACHED_READ_REPLICA", value_parser = FalseyValueParser::new())]
    #[arg(help_heading = "Cluster")]
    pub(super) read_replica: bool,
}

impl SiteFlags {
    /// Whether each line of the log is JSON.
    pub fn logs_json(&self) -> bool {
        self.log_format == LogFormat::Json
    }

    /// Whether links to other nodes need TLS, whatever the cluster requires.
    pub fn requires_peer_tls(&self) -> bool {
        self.peer_tls == TlsMode::Only
    }

    /// Refuses to demand certificates of clients at a node that has to let other nodes in, and has
    /// nothing by which it could tell them from any other caller.
    pub(super) fn check_client_ca_without_password(&self) -> Result<(), String> {
        if self.tls_client_ca.is_none() || self.requires_peer_tls() {
            return Ok(());
        }
        Err("with --join or --shard, --tls-client-ca also needs a password or --peer-tls only: \
             otherwise anyone without a certificate could join as a node, and would get all data"
            .to_owned())
    }
}
