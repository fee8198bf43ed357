//! What codecs can ask of the node that serves them, and tell it.
//!
//! Some requests aren't about the data but about the node and its clients: INFO, CONFIG, CLIENT
//! LIST, `/metrics`. A codec borrows a [`NodeContext`] for each call and gets the answers from it,
//! so it stays pure and shares no state with the node.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use log::LevelFilter;
use parking_lot::{Mutex, MutexGuard};

pub use super::client_info::{Buffers, ClientDescription, ClientInfo, Traffic};
use super::denial_log::{DenialCounts, LoggedDenial};
use super::slow_log::{LatencySettings, SlowLog};
pub use super::statistics::{CommandEvent, CommandStatistics, PERCENTILES};
use crate::acl::{Denial, User, Users};
use crate::request::Declaration;
use crate::request::client_command::ClientCommand;
use crate::request::client_list::ClientList;
use crate::request::directory::Directory;
use crate::request::event::SubscriberCounts;
use crate::request::guards::Guards;
use crate::request::notification::Classes;
use crate::request::security::{PasswordHash, Security};
use crate::request::tracking::{Note, Tracked};
use crate::request::warnings::Warning;
use crate::request::{Availability, DATABASES, Health, Key, MemoryLimit, Status};
use crate::types::Unblock;
use crate::types::hidden::sources::ScriptCounts;
use crate::util::format::Format;

/// The maximum number of connections of a node that have sent MONITOR.
pub(crate) const MAX_MONITORS: usize = 8;

/// State of a node that isn't in its [`Status`]: counters and settings, most of them for INFO.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// The process id.
    pub process_id: u32,
    /// The first port for clients.
    pub port: u16,
    /// The number of front ends.
    pub io_threads: usize,
    /// The cluster format at the last applied entry.
    pub format: Format,
    /// The shortest election timeout.
    pub election_timeout: Duration,
    /// The keyspace notifications that the cluster sends.
    pub notified: Classes,
    /// Whether a subscriber gets those of all shards.
    pub notifies_all_shards: bool,
    /// The time since which the history has every state, in milliseconds since 1970, or 0.
    pub history_since_ms: u64,
    /// The size of the node's log, snapshots and history on its disk.
    pub disk_used_bytes: u64,
    /// The space that it may still use there; `None` if that is unknown.
    pub disk_free_bytes: Option<u64>,
    /// Whether the node refuses clients without TLS.
    pub is_tls_only: bool,
    /// Whether the node has been connected with every living voter since its start.
    pub was_reached: bool,
    /// The counts about CLIENT TRACKING.
    pub tracked: Tracked,
    /// The number of shards in the map, or 0 without one.
    pub shards: usize,
    /// Seconds since the start.
    pub uptime_s: u64,
    /// The time of the start, in seconds since 1970.
    pub started_s: u64,
    /// The largest number of connected clients.
    pub clients_limit: u64,
    /// Bytes in the buffers of all connections.
    pub buffered_bytes: u64,
    /// The limits for connections that CONFIG shows.
    pub client_settings: ClientSettings,
    /// What the process uses of its machine.
    pub usage: ProcessUsage,
    /// The largest size that the data set has had since the start, in bytes.
    pub peak_memory_bytes: u64,
    /// The present weight of the data set.
    pub weight_bytes: u64,
    /// The limit for that weight, or 0 if there is none.
    pub weight_limit_bytes: u64,
    /// The memory limit and eviction policy that are in force.
    pub memory: MemoryLimit,
    /// Number of keys that this node evicted.
    pub evicted: u64,
    /// Number of expired keys that were removed.
    pub expired: u64,
    /// Number of expired fields of hashes that were removed.
    pub expired_members: u64,
    /// Number of sources of EVAL that were removed to make room for newer ones.
    pub evicted_scripts: u64,
    /// The numbers of stored scripts, functions and libraries.
    pub scripts: ScriptCounts,
    /// For each database, the number of hashes that have a field with an expiry time.
    pub expiring_collections: [u64; DATABASES as usize],
    /// The counts about the subscribers of this node.
    pub subscribers: SubscriberCounts,
}

/// The counts about clients, most of them for INFO.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientCounts {
    /// Number of connected clients.
    pub clients: u64,
    /// Number of connected clients that wait: for disks, for a pause to end, or because they asked
    /// to.
    pub blocked_clients: u64,
    /// Number of keys on which clients are blocked.
    pub blocking_keys: u64,
    /// Number of connected clients that watch keys.
    pub watching_clients: u64,
    /// Number of distinct keys that they watch.
    pub watched_keys: u64,
    /// Number of connections accepted since the start or the last reset.
    pub connections: u64,
    /// Number of connections that were refused, because there were too many.
    pub refused_connections: u64,
    /// Number of connections that were closed, because their buffers took too much memory.
    pub evicted_clients: u64,
    /// Number of those among them that had too many unread replies or messages.
    pub slow_readers: u64,
    /// Number of requests received since the start or the last reset.
    pub requests: u64,
    /// Number of requests in the last second.
    pub requests_per_s: u64,
    /// Bytes received from clients.
    pub received_bytes: u64,
    /// Bytes sent to clients.
    pub sent_bytes: u64,
    /// Number of reads that found their key.
    pub hits: u64,
    /// Number of reads that found no key.
    pub misses: u64,
    /// The numbers of denied logins and commands.
    pub denials: DenialCounts,
}

impl ClientCounts {
    /// Adds the counts of another front end.
    pub fn add(&mut self, other: &Self) {
        self.clients += other.clients;
        self.blocked_clients += other.blocked_clients;
        self.connections += other.connections;
        self.refused_connections += other.refused_connections;
        self.evicted_clients += other.evicted_clients;
        self.slow_readers += other.slow_readers;
        self.watching_clients += other.watching_clients;
        self.watched_keys += other.watched_keys;
        self.requests += other.requests;
        self.requests_per_s += other.requests_per_s;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
    }
}

/// What a process uses of its machine. Each figure is 0 if the system doesn't tell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProcessUsage {
    /// The memory that it occupies, in bytes.
    pub resident_bytes: u64,
    /// The memory of its machine or container, in bytes.
    pub system_bytes: u64,
    /// CPU time in user mode.
    pub user_time: Duration,
    /// CPU time in the kernel.
    pub system_time: Duration,
    /// Number of log lines that it could not write.
    pub dropped_log_lines: u64,
}

/// The limits for connections that Redis has settings for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientSettings {
    /// Seconds after which an idle connection is closed; 0 for never.
    pub idle_timeout_s: u32,
    /// Seconds of silence after which the system checks that a client is still there; 0 for never.
    pub keepalive_s: u32,
    /// Bytes of unread replies at which a connection is closed.
    pub output_limit_bytes: usize,
    /// Bytes of unread messages at which a subscriber is closed; `None` for the default.
    pub subscriber_limit_bytes: Option<usize>,
}

/// A CLIENT PAUSE: requests of clients wait until it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    /// The time after which it ends by itself.
    pub length: Duration,
    /// Whether reads are served meanwhile.
    pub writes_only: bool,
}

/// Whether a request or a login is accepted. If that is pending, the codec keeps the request, and
/// asks again when it is next called.
pub type Verdict = Poll<Result<(), Denial>>;

/// Checks whether a user has the permissions for a request.
pub type Check<'a> = &'a dyn Fn(&User) -> Result<(), Denial>;

/// The kind of authorisation check that the front end makes, which says whether it is repeated
/// later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Judgement {
    /// The group checks the request again.
    Repeated,
    /// The group checks the request again. It sends a message, which may be denied even to a user
    /// who is permitted all commands and keys.
    Message,
    /// The session checks a subscription again when the log has confirmed it.
    Subscription,
    /// This is the only check.
    Final,
    /// This is the only check of a command for administrators.
    Admin,
}

/// The lifetime of a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginScope {
    /// Until the connection ends or logs in again.
    Connection,
    /// For one request, as in HTTP.
    Request,
    /// For one request of a login form, which has to show whether the password is right.
    Form,
}

/// The node that serves a connection, as its codec sees it. Most methods do nothing by default.
pub trait NodeContext {
    /// State, counters and settings of the node.
    fn node_info(&self) -> NodeInfo {
        NodeInfo::default()
    }

    /// Returns what [`Self::node_info`] returns, but may leave out [`NodeInfo::usage`], which takes
    /// system calls, and [`NodeInfo::scripts`].
    fn node_settings(&self) -> NodeInfo {
        self.node_info()
    }

    /// The counts about all clients of the node.
    fn client_counts(&mut self) -> ClientCounts {
        ClientCounts::default()
    }

    /// Whether clients should use the node.
    fn availability(&self) -> Availability {
        Availability::Serving
    }

    /// What the node knows about the other members.
    fn health(&self) -> Health {
        Health::default()
    }

    /// The cluster as SENTINEL shows it.
    fn directory(&self) -> Arc<Directory> {
        Arc::default()
    }

    /// The node's wall clock in seconds since 1970, if it has one.
    fn wall_time_s(&self) -> Option<u64> {
        None
    }

    /// How often each command was called since the start or the last reset, ordered by name.
    fn command_counts(&mut self) -> Vec<(&'static str, u64)> {
        self.command_statistics().iter().map(|command| (command.name, command.calls)).collect()
    }

    /// The figures about each command that was called since then, ordered by name.
    fn command_statistics(&mut self) -> Vec<CommandStatistics> {
        Vec::new()
    }

    /// The number of error replies since then for each error code, ordered by that code.
    fn error_counts(&mut self) -> Vec<(String, u64)> {
        Vec::new()
    }

    /// Counts an event of a command of this client. The name of an unknown command is empty.
    fn count_command(&mut self, _name: &'static str, _event: CommandEvent<'_>) {}

    /// The least important messages that the node logs.
    fn log_level(&self) -> LevelFilter {
        LevelFilter::Info
    }

    /// Changes which messages the node logs.
    fn set_log_level(&mut self, _level: LevelFilter) {}

    /// The users of the cluster, as far as the node knows.
    fn users(&self) -> Arc<Users> {
        Arc::default()
    }

    /// Adds microseconds to the cluster's time, so that it rises with each call at this node.
    fn time_us(&self, unix_ms: u64) -> u64 {
        unix_ms.saturating_mul(1000)
    }

    /// The named connections that the other members have reported.
    fn clients_of_others(&self) -> Vec<Arc<ClientList>> {
        Vec::new()
    }

    /// Whether the keys of the cluster are divided by their slots.
    fn has_shards(&self) -> bool {
        false
    }

    /// Waits until these users are current, or until it is clear that no leader confirms that.
    fn catch_up(&mut self) -> Poll<()> {
        Poll::Ready(())
    }

    /// Decides whether this connection may make a request.
    fn authorize(&mut self, _judgement: Judgement, _check: Check<'_>) -> Verdict {
        Poll::Ready(Ok(()))
    }

    /// Whether this connection has a valid login, or needs none.
    fn has_login(&self) -> bool {
        true
    }

    /// Whether this connection is a *guest*: it has no login, at the port of `--sentinel-access open`.
    fn is_sentinel_guest(&self) -> bool {
        false
    }

    /// Refuses the request unless [`has_login`](Self::has_login) is true.
    fn check_login(&mut self) -> Verdict {
        Poll::Ready(self.has_login().then_some(()).ok_or(Denial::NoLogin))
    }

    /// Logs this connection in.
    fn log_in(&mut self, user: &[u8], password: &[u8], _scope: LoginScope) -> Verdict {
        Poll::Ready(self.users().log_in(user, PasswordHash::of(password)).map(drop))
    }

    /// Ends the login of this connection.
    fn log_out(&mut self) {}

    /// The entries of ACL LOG, and the current time in milliseconds since 1970.
    fn denials(&self) -> (Vec<LoggedDenial>, u64) {
        (Vec::new(), 0)
    }

    /// Empties ACL LOG.
    fn clear_denials(&mut self) {}

    /// The state of the node's security.
    fn security(&mut self) -> Security {
        Security::default()
    }

    /// A random number that is fit for passwords, if the node has a source of them.
    fn random(&self) -> Option<u64> {
        None
    }

    /// All clients of the node, ordered by connection number.
    fn clients(&mut self) -> Vec<ClientInfo> {
        Vec::new()
    }

    /// Closes the connections with these numbers.
    fn kill(&mut self, _clients: &[u64]) {}

    /// Ends the blocking command of a client. Returns whether it has one.
    fn unblock(&mut self, _client: u64, _how: Unblock) -> bool {
        false
    }

    /// Passes a note of this connection to the router, ahead of its next request.
    fn track(&mut self, _note: Note) {}

    /// Lets the sentinels name the leader in place of this master.
    fn fail_over(&mut self, _master: u128) {}

    /// Begins a CLIENT PAUSE, or ends it with `None`.
    fn pause(&mut self, _pause: Option<Pause>) {}

    /// Has the other nodes execute a command about their clients, without waiting for them.
    fn send_to_other_nodes(&mut self, _command: ClientCommand) {}

    /// The slow requests and other long delays of the node.
    fn slow_log(&self) -> MutexGuard<'_, SlowLog>;

    /// The settings of the slow log. A node knows them without locking it.
    fn latency_settings(&self) -> LatencySettings {
        self.slow_log().settings
    }

    /// Changes the settings of the slow log.
    fn set_latency_settings(&mut self, settings: LatencySettings) {
        self.slow_log().set_settings(settings);
    }

    /// Adds a command that the codec has answered itself to the slow log.
    fn note_slow_command(&mut self, _asked: &[u8]) {}

    /// The client of this connection. `None` if no node serves it.
    fn own_client(&self) -> Option<ClientInfo> {
        None
    }

    /// Updates what CLIENT LIST shows about the client of this connection.
    fn set_description(&mut self, _description: ClientDescription) {}

    /// Notes that this client watches a further key, until its description has no watched keys.
    fn note_watched(&mut self, _key: &Key) {}

    /// Updates the last command of this client, as CLIENT LIST shows it. Returns whether the node
    /// has a monitor.
    fn note_command(&mut self, _name: &'static str) -> bool {
        false
    }

    /// Begins or ends MONITOR on this connection. Returns whether it is a monitor now.
    fn set_monitor(&mut self, _is_wanted: bool) -> bool {
        false
    }

    /// Shows a command of this client to the monitors.
    fn show_to_monitors(&mut self, _db: u8, _words: &mut dyn Iterator<Item = &[u8]>) {}

    /// Whether the node refuses a command, because of a `rename-command`.
    fn is_disabled(&self, _command: &Declaration) -> bool {
        false
    }

    /// Whether the operator has left protected mode on.
    fn has_protected_mode(&self) -> bool {
        false
    }

    /// The settings by which the node keeps callers out.
    fn guards(&self) -> Guards {
        Guards::default()
    }

    /// The notices of the node besides that about SAVE.
    fn notices(&self) -> Vec<Warning> {
        Vec::new()
    }

    /// The value of a Redis setting that has no effect here, if a client has set it.
    fn ignored_setting(&self, _name: &str) -> Option<String> {
        None
    }

    /// Stores a setting that has no effect, so that CONFIG GET returns what was set.
    fn set_ignored_setting(&mut self, _name: &'static str, _value: String) {}

    /// Edits the present settings. No other client changes one meanwhile.
    fn edit_settings(&mut self, edit: &dyn Fn(&mut LatencySettings, &mut ClientSettings)) {
        edit_settings_of(self, edit);
    }

    /// Changes the idle timeout and the output limit of the node's connections.
    fn set_client_settings(&mut self, _settings: ClientSettings) {}

    /// The metrics of the node, in the format of OpenMetrics or in the older one of Prometheus.
    fn metrics(&mut self, _status: &Status, _is_open_metrics: bool) -> String {
        String::new()
    }

    /// Resets the counters of INFO.
    fn reset_counts(&mut self) {}

    /// Asks the node to return its unused memory to the system soon.
    fn purge_memory(&mut self) {}
}

/// Reads the settings of a node, edits them, and stores those that have changed.
pub(crate) fn edit_settings_of(
    node: &mut (impl NodeContext + ?Sized),
    edit: &dyn Fn(&mut LatencySettings, &mut ClientSettings),
) {
    let old_latency = node.latency_settings();
    let old_clients = node.node_settings().client_settings;
    let mut latency = old_latency;
    let mut clients = old_clients;
    edit(&mut latency, &mut clients);

    if clients != old_clients {
        node.set_client_settings(clients);
    }
    if latency != old_latency {
        node.set_latency_settings(latency);
    }
}

/// The context of a codec that no node serves, as in tests.
#[derive(Debug, Default)]
pub struct NoNode(Mutex<SlowLog>);

impl NodeContext for NoNode {
    fn slow_log(&self) -> MutexGuard<'_, SlowLog> {
        self.0.lock()
    }
}
