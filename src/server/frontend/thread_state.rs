//! The state that all connections of a front end have in common: the budget, the queue of inputs,
//! the list of clients and the counters.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::buffers::BufferUsage;
use super::client::Client;
use super::limits::ClientLimits;
use super::logins::gate::Logins;
use super::pipeline::client_pause::ClientPause;
use super::pipeline::read_waiters::ReadWaiters;
use super::reports::metrics::Metrics;
use super::reports::statistics::Statistics;
use crate::acl::DisabledCommands;
use crate::acl::exposure::Exposure;
use crate::protocol::http::HttpSettings;
use crate::protocol::node_context::{ClientCounts, Pause};
use crate::protocol::slow_log::LatencySettings;
use crate::replica::group::{Counts, Input, SharedPush};
use crate::request::Reply;
use crate::request::event::MAX_PUSHED_BYTES;
use crate::tls::Tls;
use crate::types::Unblock;

/// A value for each connection, by its number.
pub type ByConnection<T> = hashbrown::HashMap<u64, T, foldhash::fast::FixedState>;

/// The state of a front end that belongs to no single connection.
#[derive(Default)]
pub struct Common {
    /// Limits for each client, and for all clients together.
    pub limits: ClientLimits,
    /// The queue to the ordering thread.
    pub inputs: Vec<Input>,
    /// The connections whose reads wait in their input.
    pub read_waiters: ReadWaiters,
    /// Work that clients may still cause before the next turn, in commands.
    pub budget: usize,
    /// The memory of all its connections.
    pub usage: BufferUsage,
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
    /// The counts of the router at the last CONFIG RESETSTAT.
    pub counts_at_reset: Counts,
    /// The counts for INFO. The numbers of clients are filled in only when it reads them.
    pub info: ClientCounts,
    /// The first port for clients.
    pub port: u16,
    /// A copy of the slow log's settings, because every request is compared with them.
    pub latency: LatencySettings,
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
        Self { budget: limits.work_per_turn, limits, port, ..Self::default() }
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
        self.info.connections += 1;
    }

    /// Calculates the requests per second again, if a second has passed.
    pub fn sample_rate(&mut self, now: Instant) {
        let (at, requests) = *self.rate_sample.get_or_insert((now, 0));
        if now >= at + Duration::from_secs(1) {
            let count = self.info.requests.saturating_sub(requests);
            self.info.requests_per_s = (count as f64 / (now - at).as_secs_f64()).round() as u64;
            self.rate_sample = Some((now, self.info.requests));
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

        // A blocking command takes no element meanwhile. Even without one, this input makes a visitor
        // hand over the client's last requests, so that no later one of another client passes them.
        self.inputs.push(Input::Unblock(id, Unblock::Close));
    }

    /// The counts for INFO.
    pub fn client_counts(&self) -> ClientCounts {
        let clients = self.clients.len() as u64;
        let blocked_clients = self.blocked.len() as u64;
        ClientCounts { clients, blocked_clients, ..self.info }
    }

    /// Counts why a request was refused, if it was.
    pub fn count_reply(&mut self, reply: &Reply) {
        if let Reply::Error(kind, _) = reply {
            self.metrics.count_refused(*kind);
        }
    }
}
