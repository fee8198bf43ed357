//! The view that a connection and its codec have of their front end, and of the whole node.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use log::LevelFilter;
use parking_lot::MutexGuard;

use super::buffers::BufferUsage;
use super::client::Client;
use super::host::Host;
use super::logins::gate::Authorizer;
use super::node_state::{Shared, now_ms, now_s};
use super::reports::metrics::{Metrics, NodeState};
use super::reports::statistics::{ErrorCounts, Statistics};
use super::thread_state::Common;
use crate::acl::{Denial, Login, Users};
use crate::protocol::Protocol;
use crate::protocol::denial_log::{DenialCounts, LoggedDenial};
use crate::protocol::node_context::{
    Check, ClientCounts, ClientDescription, ClientInfo, ClientSettings, CommandEvent,
    CommandStatistics, Judgement, LoginScope, NodeContext, NodeInfo, Pause, ProcessUsage, Verdict,
    edit_settings_of,
};
use crate::protocol::slow_log::{LatencySettings, SlowLog};
use crate::replica::group::Counts;
use crate::request::client_command::ClientCommand;
use crate::request::client_list::ClientList;
use crate::request::directory::Directory;
use crate::request::guards::Guards;
use crate::request::tracking::Note;
use crate::request::warnings::Warning;
use crate::request::{Availability, Declaration, Health, Key, Security, Status};
use crate::types::Unblock;
use crate::types::hidden::sources::ScriptCounts;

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
    /// The state of the front end.
    pub common: MutexGuard<'a, Common>,
    /// The position of the front end among all of them.
    pub position: usize,
    /// The state of all front ends.
    pub shared: &'a Shared,
    /// The thread on which the front end runs.
    pub host: &'a mut dyn Host,
}

impl ConnectionContext<'_> {
    /// Calls `visit` for each front end, this one included, and wakes those that have work
    /// afterwards. Meanwhile, other front ends may visit this one.
    ///
    /// An input that the visit adds, such as the end of a blocking command, doesn't wait for the thread
    /// of its front end. Otherwise a request that follows this client's reply could overtake it.
    pub fn visit_all(&mut self, mut visit: impl FnMut(&mut Common)) {
        if self.shared.members.len() < 2 {
            return visit(&mut self.common);
        }

        MutexGuard::unlocked(&mut self.common, || {
            let _only_visitor = self.shared.visit.lock();
            for (position, member) in self.shared.members.iter().enumerate() {
                let mut common = member.common.lock();
                let inputs_before = common.inputs.len();
                visit(&mut common);

                if common.inputs.len() > inputs_before {
                    self.host.hand_over_at_once(position, &mut common.inputs);
                }
                if !common.woken.is_empty() || common.is_unpaused {
                    (member.wake)();
                }
            }
        });
    }

    /// Replaces the memory of one connection in the budget.
    #[inline]
    pub fn replace_usage(&mut self, old: BufferUsage, new: BufferUsage) {
        self.common.usage.remove(old);
        self.common.usage.add(new);
        self.shared.budget.publish(self.position, self.common.usage);
    }

    /// Counts a large value or message for the connection, for as long as the result exists.
    pub fn hold_shared(&self, bytes: Bytes) -> Bytes {
        self.shared.budget.shared_parts.hold(self.id, bytes)
    }

    /// Reads the clock again.
    pub fn read_clock(&mut self) -> Instant {
        self.now = self.host.now();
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
        let has_lease = &|| self.host.is_caught_up();
        decide(&mut Authorizer { id: self.id, now: self.now, gate, logins, inputs, has_lease })
    }

    /// Logs the client's address, unless another failed login was logged a moment ago.
    #[cold]
    fn log_failed_login(&self, name: &[u8]) {
        let Some(unlogged) = self.shared.failed_logins.lock().note(self.now) else { return };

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
            self.shared.denials.lock().add(denial.clone(), name.into_owned(), client, now_ms());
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
    fn node_info(&self) -> NodeInfo {
        let scripts = self.host.script_sources().counts();
        NodeInfo { usage: self.host.usage(), scripts, ..self.node_settings() }
    }

    fn node_settings(&self) -> NodeInfo {
        let common = &*self.common;
        let counts = self.host.counts();
        NodeInfo {
            process_id: std::process::id(),
            format: counts.format,
            notified: counts.notified,
            notifies_all_shards: counts.notifies_all_shards,
            history_since_ms: counts.history_since_ms,
            disk_used_bytes: counts.disk_used_bytes,
            disk_free_bytes: counts.disk_free_bytes,
            is_tls_only: common.tls.as_ref().is_some_and(|tls| tls.is_only()),
            was_reached: counts.was_reached,
            tracked: counts.tracked,
            shards: counts.shards,
            election_timeout: counts.election_timeout,
            uptime_s: (self.now - self.shared.started_at).as_secs(),
            started_s: self.shared.started_s,
            port: common.port,
            io_threads: self.shared.members.len(),
            memory: self.host.memory_limit(),
            clients_limit: common.limits.connections as u64,
            usage: ProcessUsage::default(),
            peak_memory_bytes: counts.peak_memory_bytes,
            weight_bytes: counts.weight_bytes,
            weight_limit_bytes: counts.weight_limit_bytes,
            buffered_bytes: self.shared.budget.usage().buffered_bytes as u64,
            client_settings: ClientSettings {
                idle_timeout_s: common.limits.idle_timeout.as_secs() as u32,
                keepalive_s: common.limits.keepalive.as_secs() as u32,
                output_limit_bytes: common.limits.output_limit_bytes,
                subscriber_limit_bytes: common.raised_subscriber_limit_bytes,
            },
            evicted: counts.evicted.saturating_sub(common.counts_at_reset.evicted),
            subscribers: counts.subscribers,
            expired: counts.expired.saturating_sub(common.counts_at_reset.expired),
            expired_members: counts
                .expired_members
                .saturating_sub(common.counts_at_reset.expired_members),
            evicted_scripts: counts
                .evicted_scripts
                .saturating_sub(common.counts_at_reset.evicted_scripts),
            scripts: ScriptCounts::default(),
            expiring_collections: counts.expiring_collections,
        }
    }

    fn client_counts(&mut self) -> ClientCounts {
        let Counts { waiters: blocked_clients, blocking_keys, hits, misses, .. } =
            self.host.counts();
        let mut counts = ClientCounts { blocked_clients, blocking_keys, ..ClientCounts::default() };
        counts.hits = hits.saturating_sub(self.common.counts_at_reset.hits);
        counts.misses = misses.saturating_sub(self.common.counts_at_reset.misses);
        counts.denials = self.shared.denials.lock().counts;

        let mut watched_keys = HashSet::<u64>::new();
        self.visit_all(|common| {
            counts.add(&common.client_counts());
            for client in common.clients.values() {
                counts.watching_clients += u64::from(client.description.watched > 0);
                watched_keys.extend(&client.watched_keys);
            }
        });
        counts.watched_keys = watched_keys.len() as u64;
        counts
    }

    fn availability(&self) -> Availability {
        self.host.availability()
    }

    fn health(&self) -> Health {
        self.host.health()
    }

    fn directory(&self) -> Arc<Directory> {
        self.host.directory()
    }

    fn wall_time_s(&self) -> Option<u64> {
        Some(now_s())
    }

    fn command_statistics(&mut self) -> Vec<CommandStatistics> {
        let mut all = Statistics::default();
        self.visit_all(|common| all.add_commands(&mut common.statistics));
        all.summaries()
    }

    fn error_counts(&mut self) -> Vec<(String, u64)> {
        let mut all = ErrorCounts::default();
        self.visit_all(|common| all.add(&common.statistics.errors));
        all.iter().map(|(code, count)| (code.to_owned(), count)).collect()
    }

    #[inline]
    fn count_command(&mut self, name: &'static str, event: CommandEvent<'_>) {
        self.count_event(name, event);
    }

    fn log_level(&self) -> LevelFilter {
        log::max_level()
    }

    fn set_log_level(&mut self, level: LevelFilter) {
        log::set_max_level(level);
    }

    fn time_us(&self, unix_ms: u64) -> u64 {
        self.shared.time_us(unix_ms)
    }

    fn clients_of_others(&self) -> Vec<Arc<ClientList>> {
        self.shared.named.of_others(self.now)
    }

    fn has_shards(&self) -> bool {
        self.host.counts().is_sharded
    }

    fn users(&self) -> Arc<Users> {
        Arc::clone(self.common.logins.users())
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
            && self.host.counts().loads_snapshot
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

    fn denials(&self) -> (Vec<LoggedDenial>, u64) {
        (self.shared.denials.lock().entries.clone().into(), now_ms())
    }

    fn clear_denials(&mut self) {
        self.shared.denials.lock().entries.clear();
    }

    fn security(&mut self) -> Security {
        let users = self.users();
        let mut security = Security {
            login: users.login_mode(),
            requires_tls: users.requires_tls,
            certificate_days_left: self.common.tls.as_ref().map(|tls| tls.days_left()),
            ..Security::default()
        };

        // A client may have logged in with the password before the cluster had it.
        let is_anonymous = |Client { gate, .. }: &&Client| {
            gate.is_anonymous
                && users.user_of(gate.login).is_ok_and(|user| !gate.login.is_proved_for(user))
        };
        self.visit_all(|Common { clients, logins, .. }| {
            security.anonymous_clients += clients.values().filter(is_anonymous).count() as u64;
            security.anonymous_requests += logins.anonymous_requests;
            security.failed_logins += logins.failed;
        });
        security
    }

    fn random(&self) -> Option<u64> {
        Some(self.host.seed())
    }

    fn clients(&mut self) -> Vec<ClientInfo> {
        let now = self.now;
        let mut all = Vec::new();
        self.visit_all(|Common { clients, logins, .. }| {
            let listed = clients.iter().filter(|(_, client)| !client.is_killed);
            all.extend(listed.map(|(&id, client)| client.info(id, logins.users(), now)));
        });
        self.spend_commands(all.len() / CLIENTS_PER_COMMAND);
        all.sort_by_cached_key(|client| client.id);
        all
    }

    fn kill(&mut self, clients: &[u64]) {
        self.visit_all(|common| {
            for &id in clients {
                common.kill(id);
            }
        });
    }

    fn unblock(&mut self, client: u64, how: Unblock) -> bool {
        let mut was_blocked = false;
        self.visit_all(|common| was_blocked |= common.unblock(client, how));
        was_blocked
    }

    fn track(&mut self, note: Note) {
        let precedes_reply = !matches!(note, Note::Read(..));
        self.common.inputs.push(crate::replica::group::Input::Track(self.id, note));

        // A write that follows the reply must find the note, or its invalidation would be late or missing.
        if precedes_reply {
            self.host.hand_over_at_once(self.position, &mut self.common.inputs);
        }
    }

    fn fail_over(&mut self, master: u128) {
        self.common.inputs.push(crate::replica::group::Input::Failover(master));
    }

    fn pause(&mut self, pause: Option<Pause>) {
        let now = self.host.now();
        self.visit_all(|common| common.set_pause(pause, now));
    }

    fn send_to_other_nodes(&mut self, command: ClientCommand) {
        self.common.inputs.push(crate::replica::group::Input::ClientCommand(Box::new(command)));
    }

    fn slow_log(&self) -> MutexGuard<'_, SlowLog> {
        self.shared.slow_log.lock()
    }

    fn latency_settings(&self) -> LatencySettings {
        self.common.latency
    }

    fn set_latency_settings(&mut self, settings: LatencySettings) {
        let slow_log = &self.shared.slow_log;
        self.visit_all(|common| {
            common.latency = settings;
            slow_log.lock().set_settings(settings);
        });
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
            self.shared.named.note_change();
        }
        if description.is_subscriber() {
            self.shared.note_need_for_order();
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
        self.shared.monitors.are_any()
    }

    fn set_monitor(&mut self, is_wanted: bool) -> bool {
        if is_wanted != self.client().is_monitor {
            let wake = is_wanted.then_some(&self.shared.members[self.position].wake);
            self.client().is_monitor = self.shared.monitors.set(self.id, wake);
        }
        self.client().is_monitor
    }

    fn show_to_monitors(&mut self, db: u8, args: &mut dyn Iterator<Item = &[u8]>) {
        let address = self.client().address;
        let shown_bytes = self.shared.monitors.show(db, address, args);
        // Quoting a byte takes several times as long as sending it.
        self.spend(1, 4 * shown_bytes);
    }

    fn is_disabled(&self, command: &Declaration) -> bool {
        self.common.disabled_commands.has(command)
    }

    fn has_protected_mode(&self) -> bool {
        self.common.exposure.has_protected_mode
    }

    fn guards(&self) -> Guards {
        self.shared.guards.get().cloned().unwrap_or_default()
    }

    fn notices(&self) -> Vec<Warning> {
        self.shared.notices()
    }

    fn ignored_setting(&self, name: &str) -> Option<String> {
        self.shared.ignored_setting(name)
    }

    fn set_ignored_setting(&mut self, name: &'static str, value: String) {
        self.shared.set_ignored_setting(name, value);
    }

    fn edit_settings(&mut self, edit: &dyn Fn(&mut LatencySettings, &mut ClientSettings)) {
        // The front end that has the lock may be waiting to visit this one.
        let shared = self.shared;
        let _only_editor = MutexGuard::unlocked(&mut self.common, || shared.editing.lock());
        edit_settings_of(self, edit);
    }

    fn set_client_settings(&mut self, settings: ClientSettings) {
        self.visit_all(|common| {
            common.set_subscriber_limit(settings.subscriber_limit_bytes);
            let Common { limits, woken, clients, budget, .. } = common;
            limits.idle_timeout = Duration::from_secs(settings.idle_timeout_s.into());
            limits.set_output_limit(settings.output_limit_bytes);
            // Each connection sets its timer again.
            woken.extend(clients.keys());
            *budget = budget.saturating_sub(clients.len());
        });
    }

    fn metrics(&mut self, status: &Status, is_open_metrics: bool) -> String {
        let mut metrics = Metrics::default();
        self.visit_all(|common| metrics.add(&common.metrics));
        let node = NodeState {
            info: self.node_info(),
            clients: self.client_counts(),
            durations: self.shared.durations.clone(),
            counts: self.host.counts(),
            security: self.security(),
            health: self.health(),
            notices: self.notices(),
            disk: self.shared.disk_space.get().and_then(|disk_space| disk_space()),
        };
        metrics.text(status, &node, is_open_metrics)
    }

    fn purge_memory(&mut self) {
        self.shared.is_purge_due.store(true, Relaxed);
    }

    fn reset_counts(&mut self) {
        self.shared.denials.lock().counts = DenialCounts::default();
        let counts = self.host.counts();
        self.visit_all(|common| {
            common.counts_at_reset = counts;
            common.statistics = Statistics::default();
            common.info = ClientCounts::default();
        });
    }
}
