//! The view that a connection and its codec have of the front end and of the node.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use log::LevelFilter;

use super::client::Client;
use super::common::{Common, now_ms};
use super::logins::gate::Authorizer;
use super::node::Node;
use super::reports::metrics::NodeState;
use super::reports::statistics::Statistics;
use crate::acl::{Denial, Login};
use crate::os;
use crate::protocol::Protocol;
use crate::protocol::denial_log::DenialCounts;
use crate::protocol::node_context::{
    Check, ClientDescription, ClientInfo, CommandEvent, CommandStatistics, Judgement, LoginScope,
    NodeContext, Pause, ProcessUsage, Verdict, WatchCounts,
};
use crate::protocol::node_view::{ClientCounts, ClientSettings, NodeView, Records};
use crate::replica::group::Input;
use crate::request::client_command::ClientCommand;
use crate::request::client_list::ClientList;
use crate::request::tracking::Note;
use crate::request::{Availability, Counts, Declaration, Health, Key, Security, Status};
use crate::types::Unblock;

/// Reading or writing this many bytes takes about as long as executing one command.
pub const BYTES_PER_COMMAND: usize = 1 << 10;

/// Listing this many clients (CLIENT LIST) takes about as long as executing one command.
const CLIENTS_PER_COMMAND: usize = 8;

/// Everything outside a connection that the connection and its codec can use.
pub struct ConnectionContext<'a> {
    /// The number of the connection that is being served. The process never uses a number twice.
    pub id: u64,
    /// The last reading of the clock.
    pub now: Instant,
    /// The time at which the front end has started.
    pub started_at: Instant,
    /// Whether the pool reads and writes the sockets in this round.
    pub uses_pool: bool,
    /// The state of the front end.
    pub common: &'a mut Common,
    /// The rest of the node.
    pub node: Node<'a>,
}

impl ConnectionContext<'_> {
    /// Counts a large value or message for the connection, for as long as the result exists.
    pub fn hold_shared(&self, bytes: Bytes) -> Bytes {
        self.common.buffers.shared_parts.hold(self.id, bytes)
    }

    /// Reads the clock again.
    pub fn read_clock(&mut self) -> Instant {
        self.now = (self.node.instant)();
        self.now
    }

    /// The client of the connection.
    pub fn client(&mut self) -> &mut Client {
        self.common.clients.get_mut(&self.id).expect("the connection is open")
    }

    /// Whether clients may cause more work before the next turn.
    pub fn has_budget(&self) -> bool {
        self.common.budget > 0
    }

    /// Deducts work from the budget: decoded commands, and bytes read or written.
    pub fn spend(&mut self, commands: usize, bytes: usize) {
        let work = commands + bytes / BYTES_PER_COMMAND;
        self.common.budget = self.common.budget.saturating_sub(work);
    }

    /// Deducts as much work from the budget as this many commands take.
    #[inline]
    pub(super) fn spend_commands(&mut self, commands: usize) {
        self.spend(commands, 0);
    }

    /// Deducts the work of reading or writing this many bytes from the budget.
    #[inline]
    pub(super) fn spend_bytes(&mut self, bytes: usize) {
        self.spend(0, bytes);
    }

    fn with_authorizer<T>(&mut self, decide: impl FnOnce(&mut Authorizer) -> T) -> T {
        let Common { clients, logins, inputs, .. } = &mut *self.common;
        let gate = &mut clients.get_mut(&self.id).expect("the connection is open").gate;
        let has_lease = &|| self.node.is_caught_up();
        decide(&mut Authorizer { id: self.id, now: self.now, gate, logins, inputs, has_lease })
    }

    /// Logs the client's address, unless another failed login was logged a moment ago.
    #[cold]
    fn log_failed_login(&mut self, name: &[u8]) {
        let Some(unlogged) = self.common.failed_logins.note(self.now) else { return };

        // An unknown name may be a password that was typed in the wrong place.
        let user = match self.common.logins.users().find(name) {
            Some(user) => format!("the user {:?}", user.name),
            None => "an unknown user".to_owned(),
        };
        let others = match unlogged {
            0 => String::new(),
            _ => format!("; {unlogged} failed logins before this one weren't logged"),
        };
        log::warn!("{self} has failed to log in as {user}{others}");
    }

    /// Counts a denial, and adds it to ACL LOG. `name` is the user of a login.
    fn note_verdict(&mut self, verdict: Verdict, name: Option<&[u8]>) -> Verdict {
        const SHOWN_NAME_BYTES: usize = 256;
        let Poll::Ready(Err(denial)) = &verdict else { return verdict };
        self.common.metrics.count_refused(denial.kind());
        if matches!(denial, Denial::Loading | Denial::BeingReplaced) {
            return verdict;
        }

        self.client().gate.was_refused = true;
        if *denial != Denial::NoLogin
            && let Some(client) = self.own_client()
        {
            let name = name.unwrap_or(client.user.as_bytes());
            let name = String::from_utf8_lossy(&name[..name.len().min(SHOWN_NAME_BYTES)]);
            self.common.records.denials.add(denial.clone(), name.into_owned(), client, now_ms());
        }
        verdict
    }
}

/// Names the client in log lines. CLIENT LIST shows the same address and number.
impl fmt::Display for ConnectionContext<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} (id={})", self.common.clients[&self.id].address, self.id)
    }
}

impl NodeContext for ConnectionContext<'_> {
    fn view(&self) -> NodeView<'_> {
        let common = &*self.common;
        let limits = &common.limits;
        NodeView {
            process_id: common.process_id,
            port: common.port,
            io_threads: limits.io_threads,
            started_s: common.started_s,
            uptime: self.now - self.started_at,
            has_shards: self.node.has_shards(),
            has_protected_mode: common.exposure.has_protected_mode,
            log_level: log::max_level(),
            client_settings: ClientSettings {
                max_clients: limits.connections,
                idle_timeout_s: limits.idle_timeout.as_secs() as u32,
                keepalive_s: limits.keepalive.as_secs() as u32,
                output_limit_bytes: limits.output_limit_bytes,
                subscriber_limit_bytes: common.raised_subscriber_limit_bytes,
            },
            connected_clients: common.clients.len(),
            waiting_clients: common.blocked.len(),
            buffered_bytes: common.buffers.usage().buffered_bytes,
            users: common.logins.users(),
            directory: self.node.router.directory(),
            records: &common.records,
        }
    }

    fn records(&mut self) -> &mut Records {
        &mut self.common.records
    }

    fn counts(&self) -> Counts {
        self.node.router.counts()
    }

    fn watch_counts(&self) -> WatchCounts {
        let mut clients = 0;
        let mut keys = HashSet::<u64>::new();
        for client in self.common.clients.values() {
            clients += usize::from(client.description.watched > 0);
            keys.extend(&client.watched_keys);
        }
        WatchCounts { clients, keys: keys.len() }
    }

    fn usage(&self) -> ProcessUsage {
        (self.node.usage)()
    }

    fn availability(&self) -> Availability {
        self.node.router.availability((self.node.clock)().time)
    }

    fn health(&self) -> Health {
        self.node.router.health((self.node.clock)().time)
    }

    fn wall_time_ms(&self) -> Option<u64> {
        Some(now_ms())
    }

    fn command_statistics(&self) -> Vec<CommandStatistics> {
        self.common.statistics.summaries()
    }

    fn error_counts(&self) -> Vec<(String, u64)> {
        self.common.statistics.errors.iter().map(|(code, count)| (code.to_owned(), count)).collect()
    }

    #[inline]
    fn count_command(&mut self, name: &'static str, event: CommandEvent<'_>) {
        self.count_event(name, event);
    }

    fn set_log_level(&mut self, level: LevelFilter) {
        log::set_max_level(level);
    }

    fn time_us(&self, unix_ms: u64) -> u64 {
        self.common.time_us(unix_ms)
    }

    fn clients_of_others(&self) -> Vec<Arc<ClientList>> {
        self.common.named.of_others(self.now)
    }

    fn catch_up(&mut self) -> Poll<()> {
        self.with_authorizer(|authorizer| authorizer.catch_up()).map(drop)
    }

    fn authorize(&mut self, judgement: Judgement, check: Check<'_>) -> Verdict {
        let Common { clients, logins, .. } = &mut *self.common;
        if clients[&self.id].gate.admits_at_once(logins, judgement) {
            return Poll::Ready(Ok(()));
        }

        let verdict = self.with_authorizer(|authorizer| authorizer.authorize(judgement, check));
        self.note_verdict(verdict, None)
    }

    fn has_login(&self) -> bool {
        let login = self.common.clients[&self.id].gate.login;
        self.common.logins.users().user_of(login).is_ok()
    }

    fn is_sentinel_guest(&self) -> bool {
        self.common.clients[&self.id].is_sentinel_guest()
    }

    fn check_login(&mut self) -> Verdict {
        if self.has_login() {
            return Poll::Ready(Ok(()));
        }
        ready!(self.catch_up());
        let denial = self.common.logins.unless_loading(Denial::NoLogin);
        self.note_verdict(Poll::Ready(Err(denial)), None)
    }

    fn log_in(&mut self, user: &[u8], password: &[u8], scope: LoginScope) -> Verdict {
        let mut verdict =
            self.with_authorizer(|authorizer| authorizer.log_in(user, password, scope));
        // The password may be newer than the snapshot that the node is loading.
        if let Poll::Ready(Err(denial)) = &mut verdict
            && self.client().gate.is_caught_up == Some(false)
            && self.counts().loads_snapshot
        {
            *denial = Denial::Loading;
        }
        if verdict == Poll::Ready(Err(Denial::WrongPassword)) {
            self.log_failed_login(user);
        }
        self.note_verdict(verdict, Some(user))
    }

    fn log_out(&mut self) {
        self.client().gate.set_login(Login::ANONYMOUS);
    }

    fn security(&self) -> Security {
        let Common { clients, logins, tls, .. } = &*self.common;
        let users = logins.users();
        // A client may have logged in with the password before the cluster had it.
        let is_anonymous = |Client { gate, .. }: &&Client| {
            gate.is_anonymous
                && users.user_of(gate.login).is_ok_and(|user| !gate.login.is_proved_for(user))
        };

        Security {
            login: users.login_mode(),
            requires_tls: users.requires_tls,
            certificate_days_left: tls.as_ref().map(|tls| tls.days_left()),
            anonymous_clients: clients.values().filter(is_anonymous).count() as u64,
            anonymous_requests: logins.anonymous_requests,
            failed_logins: logins.failed,
            ..Security::default()
        }
    }

    fn random(&self) -> Option<u64> {
        Some((self.node.random)())
    }

    fn clients(&mut self) -> Vec<ClientInfo> {
        let users = self.common.logins.users();
        let listed = self.common.clients.iter().filter(|(_, client)| !client.is_killed);
        let mut all = Vec::from_iter(listed.map(|(&id, client)| client.info(id, users, self.now)));
        self.spend_commands(all.len() / CLIENTS_PER_COMMAND);
        all.sort_by_cached_key(|client| client.id);
        all
    }

    fn kill(&mut self, clients: &[u64]) {
        for &id in clients {
            self.common.kill(id);
        }
    }

    fn unblock(&mut self, client: u64, how: Unblock) -> bool {
        self.common.unblock(client, how)
    }

    fn track(&mut self, note: Note) {
        self.common.inputs.push(Input::Track(self.id, note));
    }

    fn fail_over(&mut self, master: u128) {
        self.common.inputs.push(Input::Failover(master));
    }

    fn pause(&mut self, pause: Option<Pause>) {
        let now = self.read_clock();
        self.common.set_pause(pause, now);
    }

    fn send_to_other_nodes(&mut self, command: ClientCommand) {
        self.common.inputs.push(Input::ClientCommand(Box::new(command)));
    }

    fn note_slow_command(&mut self, asked: &[u8]) {
        self.note_slow(Protocol::Resp, Duration::ZERO, asked.into());
    }

    fn own_client(&self) -> Option<ClientInfo> {
        let Common { clients, logins, .. } = &*self.common;
        Some(clients.get(&self.id)?.info(self.id, logins.users(), self.now))
    }

    fn set_description(&mut self, description: ClientDescription) {
        if self.client().description.name != description.name {
            self.common.named.has_changed = true;
        }
        if description.watched == 0 {
            self.client().watched_keys = Vec::new();
        }
        self.client().description = description;
    }

    fn note_watched(&mut self, key: &Key) {
        self.client().watched_keys.push(key.fingerprint());
    }

    fn note_command(&mut self, name: &'static str) -> bool {
        self.client().command = name;
        self.common.decoded_command = Some(name);
        self.common.monitors.are_any()
    }

    fn set_monitor(&mut self, is_wanted: bool) -> bool {
        if is_wanted != self.client().is_monitor {
            self.client().is_monitor = self.common.monitors.set(self.id, is_wanted);
        }
        self.client().is_monitor
    }

    fn show_to_monitors(&mut self, db: u8, args: &mut dyn Iterator<Item = &[u8]>) {
        let address = self.client().address;
        let shown_bytes = self.common.monitors.show(db, address, args);
        // Quoting a byte takes several times as long as sending it.
        self.spend(1, 4 * shown_bytes);
    }

    fn is_disabled(&self, command: &Declaration) -> bool {
        self.common.disabled_commands.has(command)
    }

    fn set_client_settings(&mut self, settings: ClientSettings) {
        self.common.set_subscriber_limit(settings.subscriber_limit_bytes);
        let Common { limits, woken, clients, budget, .. } = &mut *self.common;
        limits.idle_timeout = Duration::from_secs(settings.idle_timeout_s.into());
        limits.set_output_limit(settings.output_limit_bytes);

        // Each connection sets its timer again.
        woken.extend(clients.keys());
        *budget = budget.saturating_sub(clients.len());
    }

    fn metrics(&self, status: &Status, is_open_metrics: bool) -> String {
        let node = NodeState {
            view: self.view(),
            usage: self.usage(),
            counts: self.counts(),
            security: self.security(),
            health: self.health(),
            disk: self.common.data_dir.as_deref().and_then(os::disk_space),
        };
        self.common.metrics.text(status, &node, is_open_metrics)
    }

    fn reset_counts(&mut self) {
        self.common.statistics = Statistics::default();
        self.common.records.counts_at_reset = self.counts();
        self.common.records.counts = ClientCounts::default();
        self.common.records.denials.counts = DenialCounts::default();
    }
}
