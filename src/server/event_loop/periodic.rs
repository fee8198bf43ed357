//! The work of the [timers](super::timers), which the event loop does just before a turn.
//!
//! It reads the group, and changes no state of it: a measurement reaches the router as an input of
//! that turn. I/O that may block runs as a [`Job`], which gets the values that it needs.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::data_directory::{self, Findings};
use super::free_memory;
use super::like_redis::Watch;
use super::named_clients::NamedClients;
use super::process_memory::Gauge;
use super::risks::Risks;
use super::timers::{Timer, TimerTable};
use super::unused_memory::{Cause, UnusedMemory};
use crate::os;
use crate::replica::group::{Group, Input, ProcessMemory};
use crate::replica::router::Router;
use crate::server::config::Settings;
use crate::server::disk::clock_file;
use crate::server::disk::history::Keeper;
use crate::server::frontend::Frontend;
use crate::server::peers::Peers;
use crate::server::peers::checks::Checks;
use crate::server::queues::job::Job;
use crate::server::system::{memory, platform};

/// The interval of [`Timer::WallClock`] while the node knows log time, and so depends less on that clock.
const SETTLED_CLOCK_INTERVAL: Duration = Duration::from_secs(5);

/// The timers, and what their work remembers from one time to the next.
pub(super) struct Periodic {
    timers: TimerTable,
    pub(super) settings: Settings,
    pub(super) peers: Rc<Peers>,
    free_memory: Job<()>,
    gauge: Gauge,
    checks: Checks,
    named_clients: NamedClients,
    pub(super) history: Option<Arc<Keeper>>,
    /// What the group was last told about the wall clock.
    is_clock_synchronised: bool,
    inspection: Job<Findings>,
    /// The result of the last inspection of the data directory.
    pub(super) directory: Findings,
    pub(super) risks: Risks,
    /// `None` unless the node is started like Redis.
    pub(super) like_redis: Option<Watch>,
    unused_memory: UnusedMemory,
}

impl Periodic {
    /// All timers expire before the first turn.
    pub fn new(
        settings: &Settings,
        peers: Rc<Peers>,
        history: Option<Arc<Keeper>>,
        mut like_redis: Option<Watch>,
    ) -> Self {
        if let Some(watch) = &mut like_redis {
            watch.start(Rc::clone(&peers.access.requests));
        }
        Self {
            timers: TimerTable::new(Instant::now()),
            settings: settings.clone(),
            peers,
            free_memory: Job::default(),
            gauge: Gauge::default(),
            checks: Checks::new(settings.tls.clone(), settings.data_dir.join(clock_file::NAME)),
            named_clients: NamedClients::default(),
            history,
            is_clock_synchronised: true,
            inspection: Job::default(),
            directory: Findings::default(),
            risks: Risks::default(),
            like_redis,
            unused_memory: UnusedMemory::default(),
        }
    }

    /// The time at which a turn is needed for a timer.
    pub fn wake_at(&self) -> Instant {
        self.timers.wake_at()
    }

    /// Does the work of the timers that are due.
    pub fn run_timers(&mut self, group: &Group, frontend: &mut Frontend) {
        let now = Instant::now();
        while let Some(timer) = self.timers.next_expired(now) {
            self.on_timer(timer, group, frontend);
        }

        // This needs no timer, because a process grows only while it takes turns.
        if self.gauge.is_due(now) {
            let is_after_return = false;
            self.measure_process(now, frontend, is_after_return);
        }
    }

    /// Returns unused memory to the system, because the group has asked for that.
    pub fn return_memory(&mut self, group: &Group) {
        self.unused_memory.demand(group.fsm());
    }

    /// Tells the front end and the group how much memory is free.
    fn measure_process(&mut self, now: Instant, frontend: &mut Frontend, is_after_return: bool) {
        let budget = &mut frontend.common.buffers;
        let usage = budget.usage();
        let Some(free_bytes) = self.gauge.measure(now) else {
            // Only Linux measures. Elsewhere, the buffers are taken to share the headroom.
            let headroom = memory::headroom(self.settings.machine_limit_bytes);
            let free_bytes = headroom.bytes().saturating_sub(usage.buffered_bytes as u64);
            return budget.follow_free_memory(free_bytes);
        };
        budget.follow_free_memory(free_bytes);

        let client_bytes = usage.buffered_bytes.max(usage.counted_bytes);
        let buffer_bytes = (client_bytes + self.peers.buffered_bytes()) as u64;
        let memory = ProcessMemory { free_bytes, buffer_bytes, is_after_return };
        self.peers.inbox.submit(Input::ProcessMemory(memory));
    }

    /// Tells the jobs what they need to know of the group, before tasks run.
    pub fn observe(&self, group: &Group) {
        self.unused_memory.observe(group.fsm());
    }

    /// Serves the jobs after tasks have run, and takes the results of those that have finished.
    pub fn serve_jobs(&mut self, router: &mut Router, frontend: &mut Frontend) {
        self.unused_memory.move_slice(router);
        if let Some(cause) = self.unused_memory.take_outcome() {
            self.timers.restart(Timer::UnusedMemory, Instant::now());
            self.measure_process(Instant::now(), frontend, cause == Cause::Demand);
        }

        let group = router.group();
        let mut has_news = false;
        if let Some(findings) = self.inspection.take_result() {
            self.directory = findings;
            has_news = true;
        }
        if let Some(watch) = &mut self.like_redis {
            has_news |= watch.take_results(group.fsm());
        }

        if has_news {
            frontend.common.set_warnings(self.warnings(group));
        }
    }

    fn on_timer(&mut self, timer: Timer, group: &Group, frontend: &mut Frontend) {
        match timer {
            Timer::FreeMemory => self.measure_free_memory(group),
            Timer::Checks => self.checks.report(group.raft(), &self.peers),
            Timer::NamedClients => self.send_named_clients(group, frontend),
            Timer::History => self.follow_history(group),
            Timer::WallClock => self.check_wall_clock(group),
            Timer::DataDirectory => self.inspect_directory(group),
            Timer::Warnings => frontend.common.set_warnings(self.warnings(group)),
            Timer::RedisFiles => self.compare_redis_files(group),
            Timer::UnusedMemory => {
                self.unused_memory.look(group.fsm(), &mut frontend.common.records.is_purge_due)
            }
        }
    }

    /// Measures the swapped size, and the machine's free memory if a snapshot may need some.
    fn measure_free_memory(&mut self, group: &Group) {
        self.gauge.measure_swap();

        // Reading the statistics of all control groups is a third of an idle node's system calls.
        if free_memory::may_be_needed(group.fsm()) {
            self.free_memory.start(free_memory::report(Rc::clone(&self.peers.inbox)));
        }
    }

    fn send_named_clients(&mut self, group: &Group, frontend: &mut Frontend) {
        if let Some(list) = self.named_clients.list_if_due(group, frontend) {
            self.peers.inbox.submit(Input::OwnClients(list));
        }
        self.timers.set(Timer::NamedClients, Instant::now() + self.named_clients.pause());
    }

    fn follow_history(&self, group: &Group) {
        let Some(history) = &self.history else { return };
        history.observe(group);
        self.peers.inbox.submit(Input::HistorySince(history.since_ms()));
    }

    fn check_wall_clock(&mut self, group: &Group) {
        let is_synchronised = os::is_clock_synchronised();
        if is_synchronised != self.is_clock_synchronised {
            self.is_clock_synchronised = is_synchronised;
            self.peers.inbox.submit(Input::ClockSynchronised(is_synchronised));
        }

        let knows_log_time = group.clock_note(platform::now()).is_some();
        if knows_log_time {
            self.timers.set(Timer::WallClock, Instant::now() + SETTLED_CLOCK_INTERVAL);
        }
    }

    fn inspect_directory(&mut self, group: &Group) {
        if self.settings.repair {
            self.inspection.start(data_directory::inspect(&self.settings, group));
        }
    }

    fn compare_redis_files(&mut self, group: &Group) {
        if let Some(watch) = &mut self.like_redis {
            watch.compare_files(group.fsm());
        }
    }
}
