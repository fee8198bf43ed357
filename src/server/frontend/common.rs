//! The state that all connections have in common: the budget, the queue of inputs,
//! the list of clients and the counters.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;

use super::budget::Budget;
use super::client::Client;
use super::limits::ClientLimits;
use super::logins::failures::FailedLogins;
use super::logins::gate::Logins;
use super::pipeline::client_pause::ClientPause;
use super::pipeline::read_waiters::ReadWaiters;
use super::reports::metrics::Metrics;
use super::reports::monitors::{MonitorStep, Monitors};
use super::reports::named_clients::NamedClients;
use super::reports::statistics::Statistics;
use crate::acl::DisabledCommands;
use crate::acl::exposure::Exposure;
use crate::commands::context::time::later_than;
use crate::protocol::http::HttpSettings;
use crate::protocol::node_context::Pause;
use crate::protocol::node_view::Records;
use crate::replica::group::{Input, SharedPush};
use crate::request::Reply;
use crate::request::event::MAX_PUSHED_BYTES;
use crate::request::warnings::{Level, Warning};
use crate::tls::Tls;
use crate::types::Unblock;

/// A value for each connection, by its number.
pub type ByConnection<T> = hashbrown::HashMap<u64, T, foldhash::fast::FixedState>;

/// The state of the front end that belongs to no single connection.
#[derive(Default)]
pub struct Common {
    /// Limits for each client, and for all clients together.
    pub limits: ClientLimits,
    /// The queue to the router.
    pub inputs: Vec<Input>,
    /// The connections whose reads wait in their input.
    pub read_waiters: ReadWaiters,
    /// Work that clients may still cause before the next turn, in commands.
    pub budget: usize,
    /// The memory of all connections.
    pub buffers: Budget,
    /// Bytes of unread messages at which a subscriber is closed, if that is more than by default.
    pub raised_subscriber_limit_bytes: Option<usize>,
    /// Connections for which something has happened since the last round.
    pub woken: Vec<u64>,
    /// Messages of other connections, which the next round delivers.
    pub pushes: Vec<SharedPush>,
    /// The clients.
    pub clients: ByConnection<Client>,
    /// Clients that wait for something that may take long, such as WAIT or the end of a pause.
    pub blocked: BTreeSet<u64>,
    /// The pause that CLIENT PAUSE has begun, if any.
    pub pause: ClientPause,
    /// Whether a pause was ended early, so that the blocked clients have to be woken.
    pub is_unpaused: bool,
    /// Whether the node is stopping.
    pub is_stopping: bool,
    /// Counts and durations for `/metrics`.
    pub metrics: Metrics,
    /// What commands show and change.
    pub records: Records,
    /// The server's warnings about this node's own settings and files, which each status gets.
    warnings: Vec<Warning>,
    /// The clients that have sent MONITOR.
    pub monitors: Monitors,
    /// The named connections of other nodes.
    pub named: NamedClients,
    /// The first port for clients.
    pub port: u16,
    /// The id of the process.
    pub process_id: u32,
    /// The time of the start, in seconds since 1970.
    pub started_s: u64,
    /// The folder whose free space `/metrics` shows.
    pub data_dir: Option<PathBuf>,
    /// The last reply to TIME, in microseconds.
    last_time_us: Cell<u64>,
    /// The time and the number of requests from which the next rate is calculated.
    rate_sample: Option<(Instant, u64)>,
    /// The figures about each command, for INFO.
    pub statistics: Statistics,
    /// The command of Redis that a session has found in the request that is being decoded.
    pub decoded_command: Option<&'static str>,
    /// The time for which the requests of a failed socket may still begin.
    pub request_timeout: Duration,
    /// The addresses at which clients speak the dialect of Cashe.
    pub cashe_addresses: Vec<SocketAddr>,
    /// The addresses at which they speak Redis Cluster.
    pub cluster_addresses: Vec<SocketAddr>,
    /// The addresses at which the node is only a sentinel.
    pub sentinel_addresses: Vec<SocketAddr>,
    /// The users, and the counts of logins.
    pub logins: Logins,
    /// The failed logins that haven't been logged.
    pub failed_logins: FailedLogins,
    /// The time of the last warning about a client whose TLS has failed.
    pub tls_warned_at: Option<Instant>,
    /// The commands that the node refuses.
    pub disabled_commands: DisabledCommands,
    /// The facts for protected mode.
    pub(crate) exposure: Exposure,
    /// The settings for HTTP.
    pub http: Arc<HttpSettings>,
    /// The certificate of the node, if it has one.
    pub tls: Option<Arc<Tls>>,
    /// The address for nodes, which a joining node asks for.
    pub peer_address: String,
    /// The random number from which codecs get their seeds. It is generated for the first codec.
    pub seed: Option<u64>,
}

impl Common {
    /// Starts without clients. INFO and CONFIG GET show `port`.
    pub fn new(limits: ClientLimits, port: u16) -> Self {
        Self {
            budget: limits.work_per_turn,
            buffers: Budget::new(limits.buffers_total_bytes),
            limits,
            port,
            process_id: std::process::id(),
            started_s: now_s(),
            ..Self::default()
        }
    }

    /// Takes the hard limit of `client-output-buffer-limit` for `pubsub`. It can only raise the
    /// default, up to the budget of all buffers, which 0 stands for.
    pub fn set_subscriber_limit(&mut self, bytes: Option<usize>) {
        let most_bytes = self.limits.buffers_total_bytes;
        let bytes = bytes.map(|bytes| if bytes == 0 { most_bytes } else { bytes.min(most_bytes) });
        self.raised_subscriber_limit_bytes = bytes.filter(|&bytes| bytes > MAX_PUSHED_BYTES);
    }

    /// Adds a client that has just connected.
    pub fn add_client(&mut self, id: u64, client: Client) {
        self.clients.insert(id, client);
        self.records.counts.connections += 1;
    }

    /// Calculates the requests per second again, if a second has passed.
    pub fn sample_rate(&mut self, now: Instant) {
        let (at, requests) = *self.rate_sample.get_or_insert((now, 0));
        if now >= at + Duration::from_secs(1) {
            let count = self.records.counts.requests.saturating_sub(requests);
            self.records.counts.requests_per_s =
                (count as f64 / (now - at).as_secs_f64()).round() as u64;
            self.rate_sample = Some((now, self.records.counts.requests));
        }
    }

    /// Removes a client from all lists.
    pub fn remove_client(&mut self, id: u64) {
        let removed = self.clients.remove(&id);
        // This causes a turn, so that PUBLISH soon stops counting the client.
        if removed.is_some_and(|client| client.description.is_subscriber()) {
            self.woken.push(id);
        }
        self.blocked.remove(&id);
    }

    /// Makes the next round send a client an encoded message.
    pub fn push(&mut self, id: u64, message: Bytes) {
        self.pushes.push(SharedPush {
            to: [id].into(),
            resp2: message.clone(),
            resp3: message,
            ..SharedPush::default()
        });
        self.woken.push(id);
    }

    /// Begins a CLIENT PAUSE, or ends it with `None`.
    pub fn set_pause(&mut self, pause: Option<Pause>, now: Instant) {
        self.is_unpaused |= pause.is_none();
        self.pause.set(pause.filter(|_| !self.is_stopping), now);
    }

    /// Has the router end the blocking command of a client. Returns whether there is one.
    pub fn unblock(&mut self, id: u64, how: Unblock) -> bool {
        let Some(client) = self.clients.get_mut(&id) else { return false };
        if !client.is_blocked {
            return false;
        }

        client.is_blocked = false;
        self.inputs.push(Input::Unblock(id, how));
        self.woken.push(id);
        true
    }

    /// Notes that the blocking command of a client has ended without waiting for a key.
    pub fn note_served_at_once(&mut self, id: u64) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.was_served_at_once = true;
        }
    }

    /// Makes the next round close the connection of a client.
    pub fn kill(&mut self, id: u64) {
        let Some(client) = self.clients.get_mut(&id).filter(|client| !client.is_killed) else {
            return;
        };
        client.is_killed = true;
        self.woken.push(id);

        // A blocking command takes no element meanwhile.
        self.inputs.push(Input::Unblock(id, Unblock::Close));
    }

    /// Passes on the lines that the monitors may get now.
    #[cold]
    pub fn feed_monitors(&mut self, is_caught_up: bool) {
        for (id, step) in self.monitors.take_steps(is_caught_up) {
            match step {
                MonitorStep::Push(lines) => self.push(id, lines.into()),
                MonitorStep::CatchUp => self.inputs.push(Input::CatchUp { connection: id }),
                MonitorStep::Close => self.kill(id),
            }
        }
    }

    /// Adds microseconds to the cluster's time. They come from this machine's clock, so that two nodes
    /// rarely name the same time.
    pub fn time_us(&self, unix_ms: u64) -> u64 {
        let own_us = u64::from(UNIX_EPOCH.elapsed().unwrap_or_default().subsec_micros());
        let wanted_us = unix_ms.saturating_mul(1000).saturating_add(own_us % 1000);
        self.last_time_us.update(|last_us| later_than(last_us, wanted_us));
        self.last_time_us.get()
    }

    /// Replaces the server's warnings and notices.
    pub fn set_warnings(&mut self, all: Vec<Warning>) {
        let is_notice = |warning: &Warning| warning.row().level == Level::Notice;
        (self.records.notices, self.warnings) = all.into_iter().partition(is_notice);
    }

    /// The server's warnings, without its notices.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Records the duration and the CPU time of a turn of the event loop.
    pub fn note_turn(&mut self, took: Duration, on_cpu: Duration) {
        self.metrics.longest_turn = self.metrics.longest_turn.max(took);
        self.note_event("event-loop", took);
        self.note_event("event-loop-cpu", on_cpu);
    }

    /// Records the time from the proposal of an entry to its application.
    pub fn note_commit(&mut self, took: Duration) {
        self.metrics.durations.commit.observe(took.as_secs_f64());
        self.note_event("commit", took);
    }

    /// Records an event for LATENCY, if it took long enough.
    #[inline]
    pub fn note_event(&mut self, event: &'static str, took: Duration) {
        let slow_log = &mut self.records.slow_log;
        if slow_log.settings.is_event(took) {
            slow_log.add_event(event, took, now_s());
        }
    }

    /// Counts why a request was refused, if it was.
    pub fn count_reply(&mut self, reply: &Reply) {
        if let Reply::Error(kind, _) = reply {
            self.metrics.count_refused(*kind);
        }
    }
}

/// Seconds since 1970.
pub fn now_s() -> u64 {
    now_ms() / 1000
}

/// Milliseconds since 1970.
pub fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}
