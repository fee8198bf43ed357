//! The state that all connections of a front end have in common: the budget, the queue of inputs,
//! the list of clients and the counters. A connection and its codec borrow it as a [`Context`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant, UNIX_EPOCH};

use super::client::Client;
use super::gate::{Judge, Logins};
use super::host::Host;
use super::limits::ClientLimits;
use super::metrics::{Metrics, NodeState};
use super::pause::ClientPause;
use crate::acl::{Denial, Login, Users};
use crate::group::{Counts, Input};
use crate::protocol::denial_log::{DenialLog, LoggedDenial};
use crate::protocol::http::HttpSettings;
use crate::protocol::node_context::{
    Check, ClientDescription, ClientInfo, ClientSettings, Judgement, LoginScope, NodeContext,
    NodeInfo, Pause, Verdict,
};
use crate::protocol::slow_log::{SlowLog, SlowRequest};
use crate::protocol::{Decoded, Protocol};
use crate::request::{Answer, Availability, Health, MemoryLimit, Reply, Security, Status};
use crate::tls::Tls;

/// Reading or writing this many bytes takes about as long as executing one command.
pub const BYTES_PER_COMMAND: usize = 1 << 10;

/// Listing this many clients (CLIENT LIST) takes about as long as executing one command.
const CLIENTS_PER_COMMAND: usize = 8;

/// The setting by which a Redis client asks for events about keys.
const EVENTS_SETTING: &str = "notify-keyspace-events";

const NO_EVENTS: &str = "a client has set notify-keyspace-events, but raftcache sends no events";

/// A value for each connection, by its number.
pub type ByConnection<T> = hashbrown::HashMap<u64, T, foldhash::fast::FixedState>;

/// The state of a front end that belongs to no single connection.
#[derive(Default)]
pub struct Common {
    /// Limits for each client, and for all clients together.
    pub limits: ClientLimits,
    /// The queue to the ordering thread.
    pub inputs: Vec<Input>,
    /// Work that clients may still cause before the next turn, in commands.
    pub budget: usize,
    /// Bytes in the buffers of all connections.
    pub buffered_bytes: usize,
    /// The connection that isn't read or decoded, because it holds most while the buffers are full.
    pub paused: Option<u64>,
    /// Connections for which something has happened since the last round.
    pub woken: Vec<u64>,
    /// The clients. CLIENT KILL removes a client here, which makes its connection close.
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
    /// The latest counts of the replica.
    pub counts: Counts,
    /// The counts of the replica at the last CONFIG RESETSTAT.
    counts_at_reset: Counts,
    /// Settings and counts for INFO. Some counts are filled in only when INFO reads them.
    pub info: NodeInfo,
    /// The time and the number of requests from which the next rate is calculated.
    rate_sample: Option<(Instant, u64)>,
    /// The calls of each command at the last CONFIG RESETSTAT.
    calls_at_reset: BTreeMap<&'static str, u64>,
    /// The addresses at which clients speak the dialect of Cashe.
    pub cashe_addresses: Vec<SocketAddr>,
    /// The users, and the counts of logins.
    pub logins: Logins,
    /// The settings for HTTP.
    pub http: Arc<HttpSettings>,
    /// The certificate of the node, if it has one.
    pub tls: Option<Arc<Tls>>,
    /// The address for nodes, which a joining node asks for.
    pub peer_address: String,
    /// The random number from which codecs get their seeds. It is drawn for the first of them.
    pub seed: Option<u64>,
    denials: DenialLog,
    slow_log: SlowLog,
    ignored_settings: BTreeMap<&'static str, String>,
}

impl Common {
    /// Starts without clients. INFO and CONFIG GET show `port` and `memory`.
    pub fn new(limits: ClientLimits, port: u16, memory: MemoryLimit) -> Self {
        let info = NodeInfo { port, memory, ..NodeInfo::default() };
        Self { budget: limits.work_per_turn, limits, info, ..Self::default() }
    }

    /// Adds a client that has just connected.
    pub fn add_client(&mut self, id: u64, client: Client) {
        self.clients.insert(id, client);
        self.info.connections += 1;
    }

    /// Calculates the requests per second anew, if a second has passed.
    pub fn sample_rate(&mut self, now: Instant) {
        let (at, requests) = *self.rate_sample.get_or_insert((now, 0));
        if now >= at + Duration::from_secs(1) {
            let count = self.info.requests.saturating_sub(requests);
            self.info.requests_per_s = (count as f64 / (now - at).as_secs_f64()).round() as u64;
            self.rate_sample = Some((now, self.info.requests));
        }
    }

    /// The warning that the front end adds to the node's status, if it has one.
    pub fn warning(&self) -> Option<&'static str> {
        self.ignored_settings.get(EVENTS_SETTING).filter(|it| !it.is_empty()).map(|_| NO_EVENTS)
    }

    /// Removes a client from all lists.
    pub fn remove_client(&mut self, id: u64) {
        self.clients.remove(&id);
        self.blocked.remove(&id);
    }

    /// Makes the next round close the connection of a client.
    pub fn kill(&mut self, id: u64) {
        self.remove_client(id);
        self.woken.push(id);
    }

    /// Records an event for LATENCY, if it took long enough.
    pub fn note_event(&mut self, event: &'static str, took: Duration) {
        self.slow_log.note_event(event, took, now_s);
    }

    /// Counts keys that a request has found or missed, or why it was refused.
    pub fn count_reply(&mut self, reply: &Reply) {
        match reply {
            Reply::Answers(answers) => answers.iter().for_each(|answer| {
                self.info.hits += u64::from(matches!(answer, Answer::Item(Some(_))));
                self.info.misses += u64::from(matches!(answer, Answer::Item(None)));
            }),
            Reply::Error(kind, _) => self.metrics.count_refused(*kind),
            _ => {}
        }
    }
}

/// Seconds since 1970.
fn now_s() -> u64 {
    now_ms() / 1000
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Everything outside a connection that the connection and its codec can use.
pub struct Context<'a> {
    /// The number of the connection that is being served. The process never uses a number twice.
    pub id: u64,
    /// The last reading of the clock.
    pub now: Instant,
    /// The state of the front end.
    pub common: &'a mut Common,
    /// The thread on which the front end runs.
    pub host: &'a mut dyn Host,
}

impl Context<'_> {
    /// Reads the clock anew.
    pub fn read_clock(&mut self) -> Instant {
        self.now = self.host.now();
        self.now
    }

    /// The client of the connection.
    pub fn client(&mut self) -> &mut Client {
        self.common.clients.get_mut(&self.id).expect("a killed client isn't served")
    }

    /// Whether clients may cause more work before the next turn.
    pub fn has_budget(&self) -> bool {
        self.common.budget > 0
    }

    /// Whether this connection is paused, because it holds most of the buffers.
    pub fn is_paused(&self) -> bool {
        self.common.paused == Some(self.id)
    }

    /// Deducts work from the budget: decoded commands, and bytes read or written.
    pub fn spend(&mut self, commands: usize, bytes: usize) {
        let work = commands + bytes / BYTES_PER_COMMAND;
        self.common.budget = self.common.budget.saturating_sub(work);
    }

    /// Counts a decoded request.
    pub fn count_request(&mut self, protocol: Protocol, decoded: &Decoded) {
        let command = match (protocol, decoded, self.client().command) {
            // The RESP codec has noted the name of a known command.
            (Protocol::Resp, _, "") => "unknown",
            (Protocol::Resp, _, name) => name,
            (_, Decoded::Request(request), _) => request.name(),
            _ => "other",
        };
        self.common.info.requests += 1;
        self.common.metrics.count_request(protocol, command);
    }

    /// Records how long a request took. `request` is given only if it was slow.
    pub fn note_reply(&mut self, protocol: Protocol, took: Duration, request: Option<Box<[u8]>>) {
        self.common.metrics.note_reply(protocol, took);
        self.common.note_event("command", took);
        if let Some(asked) = request {
            self.note_slow(protocol, took, asked);
        }
    }

    fn note_slow(&mut self, protocol: Protocol, took: Duration, asked: Box<[u8]>) {
        let (address, name) = (self.client().address, self.client().description.name.clone());
        let slow = SlowRequest { id: 0, at_s: now_s(), took, protocol, asked, address, name };
        self.common.slow_log.add_request(slow);
    }

    /// Whether the client has logged in, or needn't, by the users that the node has now.
    pub fn has_login(&self) -> bool {
        let login = self.common.clients[&self.id].gate.login;
        self.common.logins.users().user_of(login).is_ok()
    }

    fn judge<T>(&mut self, decide: impl FnOnce(&mut Judge) -> T) -> T {
        let Common { clients, logins, inputs, .. } = &mut *self.common;
        let gate = &mut clients.get_mut(&self.id).expect("a killed client isn't served").gate;
        let has_lease = &|| self.host.is_caught_up();
        decide(&mut Judge { id: self.id, now: self.now, gate, logins, inputs, has_lease })
    }

    /// Counts a denial, and adds it to ACL LOG. `name` is the user of a login.
    fn note_verdict(&mut self, verdict: Verdict, name: Option<&[u8]>) -> Verdict {
        const SHOWN_NAME_BYTES: usize = 256;
        let Poll::Ready(Err(denial)) = &verdict else { return verdict };
        self.common.metrics.count_refused(denial.kind());
        if *denial != Denial::NoLogin
            && let Some(client) = self.own_client()
        {
            let name = name.unwrap_or(client.user.as_bytes());
            let name = String::from_utf8_lossy(&name[..name.len().min(SHOWN_NAME_BYTES)]);
            self.common.denials.add(denial.clone(), name.into_owned(), client, now_ms());
        }
        verdict
    }

    fn client_info(&self, id: u64) -> Option<ClientInfo> {
        Some(self.common.clients.get(&id)?.info(id, self.common.logins.users(), self.now))
    }
}

/// Names the client in log lines. CLIENT LIST shows the same address and number.
impl fmt::Display for Context<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} (id={})", self.common.clients[&self.id].address, self.id)
    }
}

impl NodeContext for Context<'_> {
    fn node_info(&self) -> NodeInfo {
        let common = &*self.common;
        NodeInfo {
            process_id: std::process::id(),
            format: common.counts.format,
            election_timeout: common.counts.election_timeout,
            uptime_s: (self.now - common.metrics.started_at).as_secs(),
            clients: common.clients.len() as u64,
            blocked_clients: common.blocked.len() as u64,
            clients_limit: common.limits.connections as u64,
            usage: self.host.usage(),
            peak_memory_bytes: common.counts.peak_memory_bytes,
            buffered_bytes: common.buffered_bytes as u64,
            client_settings: ClientSettings {
                idle_timeout_s: common.limits.idle_timeout.as_secs() as u32,
                keepalive_s: common.limits.keepalive.as_secs() as u32,
                output_limit_bytes: common.limits.output_limit_bytes,
            },
            evicted: common.counts.evicted.saturating_sub(common.counts_at_reset.evicted),
            expired: common.counts.expired.saturating_sub(common.counts_at_reset.expired),
            ..common.info
        }
    }

    fn availability(&self) -> Availability {
        self.host.availability()
    }

    fn health(&self) -> Health {
        self.host.health()
    }

    fn wall_time_s(&self) -> Option<u64> {
        Some(now_s())
    }

    fn command_counts(&self) -> Vec<(&'static str, u64)> {
        let before = |name| self.common.calls_at_reset.get(name).unwrap_or(&0);
        let calls = self.common.metrics.calls().into_iter();
        calls.map(|(name, count)| (name, count - before(name))).filter(|it| it.1 > 0).collect()
    }

    fn users(&self) -> Arc<Users> {
        Arc::clone(self.common.logins.users())
    }

    fn catch_up(&mut self) -> Poll<()> {
        self.judge(|judge| judge.catch_up()).map(drop)
    }

    fn authorize(&mut self, judgement: Judgement, check: Check<'_>) -> Verdict {
        if self.common.clients[&self.id].gate.admits_at_once(&mut self.common.logins, judgement) {
            return Poll::Ready(Ok(()));
        }
        let verdict = self.judge(|judge| judge.authorize(judgement, check));
        self.note_verdict(verdict, None)
    }

    fn check_login(&mut self) -> Verdict {
        if self.has_login() {
            return Poll::Ready(Ok(()));
        }
        ready!(self.catch_up());
        self.note_verdict(Poll::Ready(Err(Denial::NoLogin)), None)
    }

    fn log_in(&mut self, user: &[u8], password: &[u8], scope: LoginScope) -> Verdict {
        let verdict = self.judge(|judge| judge.log_in(user, password, scope));
        self.note_verdict(verdict, Some(user))
    }

    fn log_out(&mut self) {
        self.client().gate.set_login(Login::ANONYMOUS);
    }

    fn denials(&self) -> (Vec<LoggedDenial>, u64) {
        (self.common.denials.entries.clone().into(), now_ms())
    }

    fn clear_denials(&mut self) {
        self.common.denials.entries.clear();
    }

    fn security(&self) -> Security {
        let Common { logins, clients, tls, .. } = &*self.common;
        let users = logins.users();
        // A client may have logged in with the password before the cluster had it.
        let is_anonymous = |Client { gate, .. }: &&Client| {
            gate.is_anonymous
                && users.user_of(gate.login).is_ok_and(|user| !gate.login.is_proved_for(user))
        };
        Security {
            login: users.login_mode(),
            anonymous_clients: clients.values().filter(is_anonymous).count() as u64,
            anonymous_requests: logins.anonymous_requests,
            failed_logins: logins.failed,
            requires_tls: users.requires_tls,
            certificate_days_left: tls.as_ref().map(|tls| tls.days_left()),
        }
    }

    fn random(&self) -> Option<u64> {
        Some(self.host.seed())
    }

    fn clients(&mut self) -> Vec<ClientInfo> {
        self.spend(self.common.clients.len() / CLIENTS_PER_COMMAND, 0);
        let ids: BTreeSet<u64> = self.common.clients.keys().copied().collect();
        ids.into_iter().filter_map(|id| self.client_info(id)).collect()
    }

    fn kill(&mut self, client: u64) {
        self.common.kill(client);
    }

    fn pause(&mut self, pause: Option<Pause>) {
        self.common.is_unpaused |= pause.is_none();
        self.common.pause.set(pause.filter(|_| !self.common.is_stopping), self.host.now());
    }

    fn slow_log(&self) -> &SlowLog {
        &self.common.slow_log
    }

    fn slow_log_mut(&mut self) -> &mut SlowLog {
        &mut self.common.slow_log
    }

    fn note_slow_command(&mut self, asked: &[u8]) {
        self.note_slow(Protocol::Resp, Duration::ZERO, asked.into());
    }

    fn own_client(&self) -> Option<ClientInfo> {
        self.client_info(self.id)
    }

    fn set_description(&mut self, description: ClientDescription) {
        self.client().description = description;
    }

    fn note_command(&mut self, name: &'static str) {
        self.client().command = name;
    }

    fn ignored_setting(&self, name: &str) -> Option<String> {
        self.common.ignored_settings.get(name).cloned()
    }

    fn set_ignored_setting(&mut self, name: &'static str, value: String) {
        if name == EVENTS_SETTING && !value.is_empty() {
            log::warn!("{NO_EVENTS}");
        }
        self.common.ignored_settings.insert(name, value);
    }

    fn set_client_settings(&mut self, settings: ClientSettings) {
        let Common { limits, woken, clients, .. } = &mut *self.common;
        let most_bytes = ClientLimits::default().output_limit_bytes;
        limits.idle_timeout = Duration::from_secs(settings.idle_timeout_s.into());
        limits.output_limit_bytes = match settings.output_limit_bytes {
            0 => most_bytes,
            bytes => bytes.min(most_bytes),
        };
        // Each connection sets its timer anew.
        woken.extend(clients.keys());
        self.spend(self.common.clients.len(), 0);
    }

    fn metrics(&self, status: &Status, is_open_metrics: bool) -> String {
        let (info, security, health) = (self.node_info(), self.security(), self.health());
        let node = NodeState { info, counts: self.common.counts, security, health };
        self.common.metrics.text(status, &node, is_open_metrics)
    }

    fn reset_counts(&mut self) {
        self.common.counts_at_reset = self.common.counts;
        self.common.calls_at_reset = self.common.metrics.calls();
        let NodeInfo { port, memory, .. } = self.common.info;
        self.common.info = NodeInfo { port, memory, ..NodeInfo::default() };
    }
}
