//! What the front ends of a node share: the limits on all clients together, the logs that
//! operators read, and a way to reach each other.
//!
//! A front end locks its own [`Common`] for each round. A command about the whole node, such as
//! INFO or CLIENT KILL, *visits* all front ends: it releases that lock, and takes theirs one at a
//! time. So no thread waits for one front end while it holds another, and ordinary requests take no
//! further lock. No thread waits for a lock while it holds one of the logs.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant, UNIX_EPOCH};

use parking_lot::Mutex;

use super::budget::Budget;
use super::logins::failures::FailedLogins;
use super::net::sockets::Wake;
use super::reports::metrics::Durations;
use super::reports::monitors::Monitors;
use super::reports::named_clients::{self, NamedClients};
use super::thread_state::Common;
use crate::commands::context::time::later_than;
use crate::os::DiskSpace;
use crate::protocol::denial_log::DenialLog;
use crate::protocol::slow_log::SlowLog;
use crate::request::client_list::NamedClient;
use crate::request::guards::Guards;
use crate::request::warnings::{self, Level, Warning};

/// One front end, as the others reach it.
pub(super) struct Member {
    pub common: Mutex<Common>,
    /// Makes its thread run a round.
    pub wake: Wake,
}

/// The state of all front ends of a node.
pub struct Shared {
    pub(super) members: Vec<Member>,
    /// Held during a visit, so that all front ends see two changes in the same order.
    pub(super) visit: Mutex<()>,
    /// Held while a CONFIG SET reads and changes the settings.
    pub(super) editing: Mutex<()>,
    pub(crate) budget: Budget,
    pub(super) started_at: Instant,
    /// The same time in seconds since 1970.
    pub(super) started_s: u64,
    pub(super) monitors: Monitors,
    pub(crate) named: NamedClients,
    /// The durations that `/metrics` shows.
    pub durations: Durations,
    /// Asks the system for the free disk space.
    pub(crate) disk_space: OnceLock<Box<dyn Fn() -> Option<DiskSpace> + Send + Sync>>,
    /// The settings by which the node keeps callers out, for INFO.
    pub(crate) guards: OnceLock<Guards>,
    /// Whether a client has sent MEMORY PURGE, and the node hasn't begun to return memory since.
    pub(crate) is_purge_due: AtomicBool,
    pub(super) slow_log: Mutex<SlowLog>,
    pub(super) denials: Mutex<DenialLog>,
    pub(super) failed_logins: Mutex<FailedLogins>,
    ignored_settings: Mutex<BTreeMap<&'static str, String>>,
    /// The server's warnings about this node's own settings and files.
    lasting_warnings: Mutex<Vec<Warning>>,
    /// Whether a client has blocked or subscribed, although the node has I/O threads.
    lacks_needed_order: AtomicBool,
    /// The last reply to TIME, in microseconds.
    last_time_us: AtomicU64,
    accepted: AtomicU64,
    open: AtomicUsize,
}

impl Shared {
    pub(super) fn new(members: impl Iterator<Item = (Common, Wake)>, budget_bytes: usize) -> Self {
        let member = |(common, wake)| Member { common: Mutex::new(common), wake };
        let members = Vec::from_iter(members.map(member));
        Self {
            budget: Budget::new(budget_bytes, members.len()),
            members,
            visit: Mutex::default(),
            editing: Mutex::default(),
            started_at: Instant::now(),
            started_s: now_s(),
            monitors: Monitors::default(),
            named: NamedClients::default(),
            durations: Durations::default(),
            disk_space: OnceLock::new(),
            guards: OnceLock::new(),
            is_purge_due: false.into(),
            slow_log: Mutex::default(),
            denials: Mutex::default(),
            failed_logins: Mutex::default(),
            ignored_settings: Mutex::default(),
            lasting_warnings: Mutex::default(),
            lacks_needed_order: false.into(),
            last_time_us: 0.into(),
            accepted: 0.into(),
            open: 0.into(),
        }
    }

    /// Lets the numbers of connections begin at a random point. Behind a balancer, CLIENT KILL,
    /// CLIENT UNBLOCK and REDIRECT may name a connection of another node, which then must not be
    /// taken for one of this node. The numbers stay far below 2^53, for clients in JavaScript.
    pub(crate) fn spread_ids(&self, random: u64) {
        let first = (1 + random % 9_999_999) * 100_000;
        self.accepted.store(first / self.members.len() as u64, Relaxed);
    }

    /// Allocates the number of a new connection of a front end. The numbers increase, as in Redis.
    pub(super) fn next_connection(&self, front_end: usize) -> u64 {
        (self.accepted.fetch_add(1, Relaxed) + 1) * self.members.len() as u64 + front_end as u64
    }

    /// The position of the front end that serves a connection.
    pub fn front_end_of(&self, connection: u64) -> usize {
        (connection % self.members.len() as u64) as usize
    }

    /// Counts a new connection, unless `limit` connections are open. Returns whether it has.
    pub(super) fn admit(&self, limit: usize) -> bool {
        self.open.try_update(Relaxed, Relaxed, |open| (open < limit).then_some(open + 1)).is_ok()
    }

    pub(super) fn note_closed(&self, count: usize) {
        if count > 0 {
            self.open.fetch_sub(count, Relaxed);
        }
    }

    /// Adds microseconds to the cluster's time. They come from this machine's clock, so that two nodes
    /// rarely name the same time.
    pub(super) fn time_us(&self, unix_ms: u64) -> u64 {
        let own_us = u64::from(UNIX_EPOCH.elapsed().unwrap_or_default().subsec_micros());
        let wanted_us = unix_ms.saturating_mul(1000).saturating_add(own_us % 1000);
        let next = |last_us| later_than(last_us, wanted_us);
        let last_us = self.last_time_us.update(Relaxed, Relaxed, next);
        next(last_us)
    }

    /// Describes the named connections. The caller must not be in a round of a front end.
    pub(crate) fn named_clients(&self, now: Instant) -> Vec<NamedClient> {
        named_clients::describe(self.members.iter().map(|member| &member.common), now)
    }

    /// Takes the sum of the router's claims for replies, after a turn. The replies of that turn have to
    /// be in the mail already, or to be delivered next.
    pub fn note_claimed(&self, bytes: usize) {
        let has_fallen = self.budget.set_claimed(bytes);
        // The only front end runs a round after each turn.
        if has_fallen && self.members.len() > 1 {
            self.wake_for_waitlist();
        }
    }

    /// Notes that a round has taken replies of this size from its mail.
    pub(crate) fn note_delivered(&self, bytes: usize) {
        if bytes > 0 {
            self.budget.note_delivered(bytes);
            self.wake_for_waitlist();
        }
    }

    /// Has a round look at the waiters, because memory has become free outside of any round.
    fn wake_for_waitlist(&self) {
        let next = self.budget.waitlist.lock().next(self.budget.free_bytes());
        if let Some(connection) = next {
            (self.members[self.front_end_of(connection)].wake)();
        }
    }

    /// Number of open connections.
    pub fn connection_count(&self) -> usize {
        self.open.load(Relaxed)
    }

    /// Records the duration and the CPU time of a turn of the event loop.
    pub fn note_turn(&self, took: Duration, on_cpu: Duration) {
        self.durations.longest_turn_ns.fetch_max(took.as_nanos() as u64, Relaxed);
        self.note_event("event-loop", took);
        self.note_event("event-loop-cpu", on_cpu);
    }

    /// Records the time from the proposal of an entry to its application.
    pub fn note_commit(&self, took: Duration) {
        self.durations.commit.observe(took.as_secs_f64());
        self.note_event("commit", took);
    }

    /// Records an event for LATENCY, if it took long enough.
    pub(super) fn note_event(&self, event: &'static str, took: Duration) {
        // The lowest threshold is a millisecond, so most events need no lock.
        if took >= Duration::from_millis(1) {
            self.slow_log.lock().note_event(event, took, now_s);
        }
    }

    pub(super) fn ignored_setting(&self, name: &str) -> Option<String> {
        self.ignored_settings.lock().get(name).cloned()
    }

    pub(super) fn set_ignored_setting(&self, name: &'static str, value: String) {
        self.ignored_settings.lock().insert(name, value);
    }

    /// Notes that a client blocks or subscribes. It may then rely on an order between connections,
    /// which I/O threads don't keep.
    pub(super) fn note_need_for_order(&self) {
        // A store would evict the value from the caches of the other threads.
        if self.members.len() > 1 && !self.lacks_needed_order.load(Relaxed) {
            self.lacks_needed_order.store(true, Relaxed);
        }
    }

    /// Replaces the server's warnings and notices, which the status shows until the next call.
    pub(crate) fn set_warnings(&self, warnings: Vec<Warning>) {
        *self.lasting_warnings.lock() = warnings;
    }

    /// The warnings that the front ends add to the node's status.
    pub(super) fn warnings(&self) -> Vec<Warning> {
        self.lasting(|level| level != Level::Notice)
    }

    /// The notices about this node. They aren't in the status, so they fire no alert.
    pub(super) fn notices(&self) -> Vec<Warning> {
        let mut notices = self.lasting(|level| level == Level::Notice);
        if self.lacks_needed_order.load(Relaxed) {
            notices.push(warnings::io_threads_reorder(self.members.len()));
        }
        notices
    }

    fn lasting(&self, is_wanted: fn(Level) -> bool) -> Vec<Warning> {
        let all = self.lasting_warnings.lock();
        all.iter().filter(|warning| is_wanted(warning.row().level)).cloned().collect()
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
