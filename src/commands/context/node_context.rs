//! What codecs can ask of the node that serves them, and tell it.
//!
//! Some requests aren't about the data but about the node and its clients: INFO, CONFIG, CLIENT
//! LIST, `/metrics`. A codec borrows a [`NodeContext`] for each call and gets the answers from it,
//! so it stays pure and shares no state with the node.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use log::LevelFilter;

pub use super::client_info::{Buffers, ClientDescription, ClientInfo, Traffic};
use super::node_view::{ClientSettings, NodeView, Records};
pub use super::statistics::{CommandEvent, CommandStatistics, PERCENTILES};
use crate::acl::{Denial, User};
use crate::request::client_command::ClientCommand;
use crate::request::client_list::ClientList;
use crate::request::security::{PasswordHash, Security};
use crate::request::tracking::Note;
use crate::request::{Availability, Counts, Declaration, Health, Key, Status};
use crate::types::Unblock;

/// The maximum number of connections of a node that have sent MONITOR.
pub(crate) const MAX_MONITORS: usize = 8;

/// The clients that have sent WATCH.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// Number of connected clients that watch keys.
    pub clients: usize,
    /// Number of distinct keys that they watch.
    pub keys: usize,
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
    /// The settings and the records of the node.
    fn view(&self) -> NodeView<'_>;

    /// The records of the node, for a command that changes them.
    fn records(&mut self) -> &mut Records;

    /// Collects the counts of the router.
    fn counts(&self) -> Counts {
        Counts::default()
    }

    /// Counts the watched keys, which visits all clients.
    fn watch_counts(&self) -> WatchCounts {
        WatchCounts::default()
    }

    /// Asks the system what the process uses.
    fn usage(&self) -> ProcessUsage {
        ProcessUsage::default()
    }

    /// Whether clients should use the node.
    fn availability(&self) -> Availability {
        Availability::Serving
    }

    /// What the node knows about the other members.
    fn health(&self) -> Health {
        Health::default()
    }

    /// The node's wall clock in milliseconds since 1970, if it has one.
    fn wall_time_ms(&self) -> Option<u64> {
        None
    }

    /// The node's wall clock in seconds since 1970, if it has one.
    fn wall_time_s(&self) -> Option<u64> {
        self.wall_time_ms().map(|ms| ms / 1000)
    }

    /// The figures about each command that was called since the last reset, ordered by name.
    fn command_statistics(&self) -> Vec<CommandStatistics> {
        Vec::new()
    }

    /// The number of error replies since then for each error code, ordered by that code.
    fn error_counts(&self) -> Vec<(String, u64)> {
        Vec::new()
    }

    /// Counts an event of a command of this client. The name of an unknown command is empty.
    fn count_command(&mut self, _name: &'static str, _event: CommandEvent<'_>) {}

    /// Changes which messages the node logs.
    fn set_log_level(&mut self, _level: LevelFilter) {}

    /// Adds microseconds to the cluster's time, so that it rises with each call at this node.
    fn time_us(&self, unix_ms: u64) -> u64 {
        unix_ms.saturating_mul(1000)
    }

    /// The named connections that the other members have reported.
    fn clients_of_others(&self) -> Vec<Arc<ClientList>> {
        Vec::new()
    }

    /// Waits until the node's users are current, or until it is clear that no leader confirms that.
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
        Poll::Ready(self.view().users.log_in(user, PasswordHash::of(password)).map(drop))
    }

    /// Ends the login of this connection.
    fn log_out(&mut self) {}

    /// The state of the node's security.
    fn security(&self) -> Security {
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

    /// Changes the idle timeout and the output limit of the node's connections.
    fn set_client_settings(&mut self, _settings: ClientSettings) {}

    /// The metrics of the node, in the format of OpenMetrics or in the older one of Prometheus.
    fn metrics(&self, _status: &Status, _is_open_metrics: bool) -> String {
        String::new()
    }

    /// Resets the counters of INFO.
    fn reset_counts(&mut self) {}
}

/// The context of a codec that no node serves, as in scripts and tests. Its records are made on demand.
#[derive(Debug, Default)]
pub struct NoNode(Option<Box<Records>>);

impl NodeContext for NoNode {
    fn view(&self) -> NodeView<'_> {
        let view = NodeView::default();
        NodeView { records: self.0.as_deref().unwrap_or(view.records), ..view }
    }

    fn records(&mut self) -> &mut Records {
        self.0.get_or_insert_default()
    }
}
