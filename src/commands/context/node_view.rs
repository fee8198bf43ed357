//! What a command sees of its node: the settings and records that belong to this process alone.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use log::LevelFilter;

use super::denial_log::DenialLog;
use super::slow_log::SlowLog;
use crate::acl::Users;
use crate::request::Counts;
use crate::request::directory::Directory;
use crate::request::guards::Guards;
use crate::request::warnings::Warning;

/// The node, as it is lent to one command. Making a view computes nothing, so whatever takes work is
/// a method of [`NodeContext`](super::node_context::NodeContext).
#[derive(Debug, Clone, Copy)]
pub struct NodeView<'a> {
    /// The id of the process.
    pub process_id: u32,
    /// The first port for clients.
    pub port: u16,
    /// The number of threads that read and write the sockets of clients.
    pub io_threads: usize,
    /// The time of the start, in seconds since 1970.
    pub started_s: u64,
    /// The time since the start.
    pub uptime: Duration,
    /// Whether the keys of the cluster are divided by their slots.
    pub has_shards: bool,
    /// Whether the operator has left protected mode on.
    pub has_protected_mode: bool,
    /// The least important messages that the node logs.
    pub log_level: LevelFilter,
    /// The limits for connections.
    pub client_settings: ClientSettings,
    /// The number of connected clients.
    pub connected_clients: usize,
    /// The number of clients that wait for something other than a key, such as the end of a pause.
    pub waiting_clients: usize,
    /// Bytes in the buffers of all connections.
    pub buffered_bytes: usize,
    /// The users of the cluster, as far as the node knows.
    pub users: &'a Arc<Users>,
    /// The cluster as SENTINEL shows it.
    pub directory: &'a Arc<Directory>,
    /// What the node keeps for its operators.
    pub records: &'a Records,
}

/// The view of a codec that no node serves.
impl Default for NodeView<'_> {
    fn default() -> Self {
        static USERS: LazyLock<Arc<Users>> = LazyLock::new(Arc::default);
        static DIRECTORY: LazyLock<Arc<Directory>> = LazyLock::new(Arc::default);
        static RECORDS: LazyLock<Records> = LazyLock::new(Records::default);
        Self {
            process_id: 0,
            port: 0,
            io_threads: 0,
            started_s: 0,
            uptime: Duration::ZERO,
            has_shards: false,
            has_protected_mode: false,
            log_level: LevelFilter::Info,
            client_settings: ClientSettings::default(),
            connected_clients: 0,
            waiting_clients: 0,
            buffered_bytes: 0,
            users: &USERS,
            directory: &DIRECTORY,
            records: &RECORDS,
        }
    }
}

/// What a node keeps for its operators until it restarts. Commands read it, and may change it.
#[derive(Debug, Default)]
pub struct Records {
    /// The slow requests and other long delays.
    pub slow_log: SlowLog,
    /// The entries of ACL LOG.
    pub denials: DenialLog,
    /// The counts about clients.
    pub counts: ClientCounts,
    /// The router's counts at the last CONFIG RESETSTAT.
    pub counts_at_reset: Counts,
    /// The settings of Redis that have no effect here, so that CONFIG GET returns what was set.
    pub ignored_settings: BTreeMap<&'static str, String>,
    /// The settings by which the node keeps callers out.
    pub guards: Guards,
    /// The server's notices about this node. They aren't in its status, so they fire no alert.
    pub notices: Vec<Warning>,
    /// Whether a client has sent MEMORY PURGE, and the node hasn't begun to return memory since.
    pub is_purge_due: bool,
}

/// The counts about clients, since the start or the last CONFIG RESETSTAT.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientCounts {
    /// Number of accepted connections.
    pub connections: u64,
    /// Number of connections that were refused, because there were too many.
    pub refused_connections: u64,
    /// Number of connections that were closed, because their buffers took too much memory.
    pub evicted_clients: u64,
    /// Number of those among them that had too many unread replies or messages.
    pub slow_readers: u64,
    /// Number of received requests.
    pub requests: u64,
    /// Number of requests in the last second.
    pub requests_per_s: u64,
    /// Bytes received from clients.
    pub received_bytes: u64,
    /// Bytes sent to clients.
    pub sent_bytes: u64,
}

/// The limits for connections that Redis has settings for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientSettings {
    /// The largest number of connected clients.
    pub max_clients: usize,
    /// Seconds after which an idle connection is closed; 0 for never.
    pub idle_timeout_s: u32,
    /// Seconds of silence after which the system checks that a client is still there; 0 for never.
    pub keepalive_s: u32,
    /// Bytes of unread replies at which a connection is closed.
    pub output_limit_bytes: usize,
    /// Bytes of unread messages at which a subscriber is closed; `None` for the default.
    pub subscriber_limit_bytes: Option<usize>,
}
