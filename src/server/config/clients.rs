//! The flags about the connections of clients.

use std::time::Duration;

use clap::{Args, value_parser};

use super::addresses::parse_address;
use crate::protocol::plain_lines::PlainLines;
use crate::request::directory::{DEFAULT_NAME, host_and_port};
use crate::server::frontend::ClientLimits;
use crate::util::address;

/// The variable by which a test makes the I/O threads serve even a single socket. Only a build with
/// debug assertions reads it.
const POOL_ALWAYS: &str = "RAFTCACHE_POOL_ALWAYS";

/// The flags for the connections of clients.
#[derive(Debug, Clone, Args)]
pub struct ClientFlags {
    /// Maximum number of connected clients.
    ///
    /// Any further client gets an error.
    #[arg(long, env = "CACHED_MAX_CONNECTIONS", default_value_t = 10_000, value_name = "COUNT",
          value_parser = value_parser!(u32).range(1..))]
    max_connections: u32,

    /// Time until an idle connection is closed.
    ///
    /// 0 means never.
    #[arg(long, env = "CACHED_IDLE_TIMEOUT_S", default_value_t = 0, value_name = "SECONDS")]
    idle_timeout_s: u32,

    /// Idle time until TCP sends keepalive probes.
    ///
    /// 0 means never.
    #[arg(long, env = "CACHED_TCP_KEEPALIVE_S", default_value_t = 300, value_name = "SECONDS",
          value_parser = value_parser!(u16).range(..=32_767))]
    tcp_keepalive_s: u16,

    /// The protocol of plain lines: text or redis.
    ///
    /// It applies to a connection that sends only lines that both the text protocol and Redis know,
    /// such as `SET k v EX 60`. To `text`, the value is `v EX 60`. By default, the first lines decide, and
    /// such a line has Redis' effect or is refused.
    #[arg(long, env = "CACHED_PLAIN_LINES", value_name = "PROTOCOL",
          value_parser = ["text", "redis"])]
    plain_lines: Option<String>,

    /// Number of threads that serve connections.
    ///
    /// They read requests, write replies and do the encryption of TLS. With 1, the default, the main
    /// thread does that alone. More threads help it while many clients are active, if there are free
    /// cores. The main thread still decodes and executes all requests, in the same order.
    #[arg(long, env = "CACHED_IO_THREADS", value_name = "COUNT",
          value_parser = value_parser!(u8).range(1..=64))]
    io_threads: Option<u8>,

    /// The master's name for Sentinel clients.
    ///
    /// Give all nodes the same name.
    #[arg(long, env = "CACHED_SENTINEL_NAME", default_value = DEFAULT_NAME, value_name = "NAME",
          value_parser = one_word)]
    pub(super) sentinel_name: String,

    /// An address that is only a sentinel.
    ///
    /// StackExchange.Redis needs it. Other nodes list this port with the host of --advertise. Give
    /// every node one, such as :26379.
    #[arg(long, env = "CACHED_LISTEN_SENTINEL", value_name = "HOST:PORT",
          value_parser = |text: &str| parse_address("--listen-sentinel", text))]
    pub(super) listen_sentinel: Option<String>,

    /// Whether the sentinel port needs a login.
    ///
    /// With `open`, a client without one can find the master there, and subscribe to the events of
    /// Sentinel. It can do nothing else.
    #[arg(long, env = "CACHED_SENTINEL_ACCESS", value_name = "ACCESS", default_value = "closed",
          value_parser = ["open", "closed"], requires_if("open", "listen_sentinel"))]
    sentinel_access: String,

    /// An address for Redis Cluster clients.
    ///
    /// They are sent to this port at the host of --advertise. Give every node one.
    #[arg(long, env = "CACHED_LISTEN_CLUSTER", value_name = "HOST:PORT",
          value_parser = |text: &str| parse_address("--listen-cluster", text))]
    pub(super) listen_cluster: Option<String>,

    /// The sentinel port that clients are told.
    ///
    /// Behind a port mapping, give the outer port, such as :36379. The host comes from --advertise.
    #[arg(long, env = "CACHED_ADVERTISE_SENTINEL", value_name = ":PORT", requires = "listen_sentinel",
          value_parser = |text: &str| parse_address("--advertise-sentinel", text))]
    pub(super) advertise_sentinel: Option<String>,

    /// The cluster port that clients are told.
    ///
    /// Behind a port mapping, give the outer port, such as :17001. The host comes from --advertise.
    #[arg(long, env = "CACHED_ADVERTISE_CLUSTER", value_name = ":PORT", requires = "listen_cluster",
          value_parser = |text: &str| parse_address("--advertise-cluster", text))]
    pub(super) advertise_cluster: Option<String>,
}

/// Reads the name of a shard or of a Sentinel master.
pub(super) fn one_word(text: &str) -> Result<String, &'static str> {
    let is_word = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    is_word.then(|| text.to_owned()).ok_or("write one word in ASCII, such as mymaster")
}

impl ClientFlags {
    /// Checks the addresses that are announced beside `advertised`. A member has only one host.
    pub(super) fn check_advertised(&self, advertised: &str) -> Result<(), String> {
        let (host, _) = host_and_port(advertised);
        let flags = [
            ("--advertise-sentinel", &self.advertise_sentinel),
            ("--advertise-cluster", &self.advertise_cluster),
        ];
        for (flag, value) in flags {
            let Some(value) = value else { continue };
            let completed = address::with_host_of(value, advertised);
            let (completed_host, _) = host_and_port(&completed);
            if completed_host != host || address::port_of(value) == 0 {
                return Err(format!(
                    "{flag}: {value:?} needs a port other than 0, and the host of --advertise or none"
                ));
            }
        }
        Ok(())
    }

    /// The limits that these flags ask for.
    pub fn limits(&self) -> ClientLimits {
        let usual = ClientLimits::default();
        let pools_always = cfg!(debug_assertions) && std::env::var_os(POOL_ALWAYS).is_some();
        ClientLimits {
            io_threads: self.io_threads.map_or(1, usize::from),
            pool_from_sockets: if pools_always { 1 } else { usual.pool_from_sockets },
            connections: self.max_connections as usize,
            idle_timeout: Duration::from_secs(self.idle_timeout_s.into()),
            keepalive: Duration::from_secs(self.tcp_keepalive_s.into()),
            plain_lines: match self.plain_lines.as_deref() {
                Some("redis") => PlainLines::Redis,
                Some(_) => PlainLines::Text,
                None => PlainLines::Guess,
            },
            is_sentinel_open: self.sentinel_access == "open",
            ..usual
        }
    }
}
