//! Gives a front end its view of the router and of the system.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::acl::AuthContext;
use crate::os;
use crate::protocol::node_context::ProcessUsage;
use crate::raft::ReadId;
use crate::replica::group::{Counts, ReadPermit};
use crate::replica::router::Router;
use crate::request::directory::Directory;
use crate::request::{Availability, Expected, Health, MemoryLimit, Reply, Request};
use crate::server::frontend::Host;
use crate::server::system::{logging, memory, platform};
use crate::types::hidden::sources::ScriptSources;

/// The greatest age of a [`NodeView`], unless the event loop is held up.
const VIEW_AGE: Duration = Duration::from_millis(50);

/// A front end on the thread of the router can read the data between two turns.
impl Host for Router {
    fn seed(&self) -> u64 {
        platform::random_u128() as u64
    }

    fn usage(&self) -> ProcessUsage {
        usage()
    }

    fn counts(&self) -> Counts {
        self.counts()
    }

    fn has_shards(&self) -> bool {
        self.group().fsm().is_sharded()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.group().memory_limit()
    }

    fn availability(&self) -> Availability {
        self.availability(platform::now().time)
    }

    fn health(&self) -> Health {
        self.health(platform::now().time)
    }

    fn directory(&self) -> Arc<Directory> {
        self.directory()
    }

    fn script_sources(&self) -> Arc<ScriptSources> {
        Arc::new(self.group().fsm().script_sources())
    }

    fn read(
        &mut self,
        permit: &mut ReadPermit,
        id: u64,
        request: &Request,
        auth: &AuthContext,
    ) -> Option<Reply> {
        self.try_serve_read(permit, id, request, auth, platform::now)
    }

    fn request_read_index(
        &mut self,
        id: u64,
        request: &Request,
        auth: &AuthContext,
    ) -> Option<ReadId> {
        self.request_read_index(id, request, auth)
    }

    fn confirmed_read(&self) -> Option<ReadId> {
        self.group().confirmed_read()
    }

    fn is_caught_up(&self) -> bool {
        self.has_read_lease(platform::now())
    }

    fn prefetch<'a>(&self, find_keys: &dyn Fn() -> Expected<'a>) {
        self.group().fsm().prefetch(&find_keys());
    }
}

/// The state of the router, for front ends on other threads.
pub struct NodeView {
    state: Mutex<NodeViewState>,
    /// Every request needs this, so it has to be read without a lock.
    has_shards: AtomicBool,
}

/// The contents of a [`NodeView`].
#[derive(Default)]
pub struct NodeViewState {
    pub counts: Counts,
    pub memory: MemoryLimit,
    pub availability: Availability,
    pub directory: Arc<Directory>,
    pub script_sources: Arc<ScriptSources>,
    pub health: Health,
    /// The time at which `health` was found out. `None` before the first turn.
    checked_at: Option<Instant>,
}

impl Default for NodeView {
    fn default() -> Self {
        let state =
            NodeViewState { availability: Availability::Loading, ..NodeViewState::default() };
        Self { state: Mutex::new(state), has_shards: AtomicBool::new(false) }
    }
}

impl NodeView {
    pub fn state(&self) -> MutexGuard<'_, NodeViewState> {
        self.state.lock()
    }

    pub fn has_shards(&self) -> bool {
        self.has_shards.load(SeqCst)
    }

    /// About the time of the last turn. `None` before the first.
    pub fn checked_at(&self) -> Option<Instant> {
        self.state().checked_at
    }

    /// Takes over the state after a turn, and returns the time by which this has to be repeated.
    /// Finding out the health takes longer, so most turns skip it, unless they report a status.
    pub fn renew(&self, router: &Router, has_status: bool) -> Instant {
        let now = Instant::now();
        let availability = Host::availability(router);
        let mut state = self.state();
        let is_recent = state.checked_at.is_some_and(|at| now < at + VIEW_AGE / 2);
        if has_status || !is_recent || availability != state.availability {
            state.health = Host::health(router);
            state.checked_at = Some(now);
        }

        state.counts = router.counts();
        state.memory = router.memory_limit();
        state.availability = availability;
        state.directory = router.directory();
        state.script_sources = Host::script_sources(router);

        // A store would evict the value from the caches of all I/O threads.
        if self.has_shards() != router.has_shards() {
            self.has_shards.store(router.has_shards(), SeqCst);
        }
        state.checked_at.unwrap_or(now) + VIEW_AGE
    }

    /// Takes over the counts, which reads change without a turn.
    pub fn renew_counts(&self, router: &Router) {
        let counts = router.counts();
        self.state().counts = counts;
    }
}

pub fn usage() -> ProcessUsage {
    let (user_time, system_time) = os::processor_times();
    ProcessUsage {
        resident_bytes: os::resident_bytes().unwrap_or(0),
        system_bytes: memory::system_bytes(),
        user_time,
        system_time,
        dropped_log_lines: logging::dropped_lines(),
    }
}
