//! Gives a front end its view of the router and of the system.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::acl::Claim;
use crate::format::Format;
use crate::frontend::Host;
use crate::group::{Counts, ReadPermit};
use crate::protocol::node_context::ProcessUsage;
use crate::request::directory::Directory;
use crate::request::{Availability, Expected, Health, MemoryLimit, Reply, Request};
use crate::router::Router;
use crate::server::system::{logging, memory, os};
use crate::types::hidden::sources::ScriptSources;

/// The greatest age of a [`View`], unless the event loop is held up.
const VIEW_AGE: Duration = Duration::from_millis(50);

/// If a view is this old, the event loop hangs, and clients should use another node.
const OUTDATED_AFTER: Duration = Duration::from_secs(2);

/// A front end on the thread of the router can read the data between two turns.
impl Host for Router {
    fn seed(&self) -> u64 {
        os::random_u128() as u64
    }

    fn usage(&self) -> ProcessUsage {
        usage()
    }

    fn counts(&self) -> Counts {
        self.counts()
    }

    fn usable_format(&self) -> Format {
        self.format_of_all_shards()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.group().memory_limit()
    }

    fn availability(&self) -> Availability {
        self.availability(os::now().time)
    }

    fn health(&self) -> Health {
        self.health(os::now().time)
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
        claim: &Claim,
    ) -> Option<Reply> {
        self.try_serve_read(permit, id, request, claim, os::now)
    }

    fn is_caught_up(&self) -> bool {
        self.has_read_lease(os::now())
    }

    fn prefetch<'a>(&self, find_keys: &dyn Fn() -> Expected<'a>) {
        self.group().fsm().prefetch(&find_keys());
    }
}

/// The state of the router after its last turn, for front ends on other threads.
#[derive(Clone, Default)]
pub struct View {
    counts: Counts,
    memory: MemoryLimit,
    availability: Availability,
    directory: Arc<Directory>,
    script_sources: Arc<ScriptSources>,
    health: Arc<Health>,
    /// The time at which `health` was found out. `None` before the first turn.
    checked_at: Option<Instant>,
}

impl View {
    /// Takes over the state after a turn, and returns the time by which this has to be repeated.
    /// Finding out the health takes longer, so most turns skip it, unless they report a status.
    pub fn renew(&mut self, router: &Router, has_status: bool) -> Instant {
        let now = Instant::now();
        let availability = Host::availability(router);
        let is_recent = self.checked_at.is_some_and(|at| now < at + VIEW_AGE / 2);
        if has_status || !is_recent || availability != self.availability {
            self.health = Arc::new(Host::health(router));
            self.checked_at = Some(now);
        }

        self.counts = router.counts();
        self.memory = router.memory_limit();
        self.availability = availability;
        self.directory = router.directory();
        self.script_sources = Host::script_sources(router);
        self.checked_at.unwrap_or(now) + VIEW_AGE
    }
}

impl Host for View {
    fn seed(&self) -> u64 {
        os::random_u128() as u64
    }

    fn usage(&self) -> ProcessUsage {
        usage()
    }

    fn counts(&self) -> Counts {
        self.counts
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.memory
    }

    fn availability(&self) -> Availability {
        match self.checked_at {
            None => Availability::Loading,
            Some(at) if at.elapsed() >= OUTDATED_AFTER && self.availability.error().is_none() => {
                Availability::NoLeader
            }
            Some(_) => self.availability,
        }
    }

    fn health(&self) -> Health {
        Health::clone(&self.health)
    }

    fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.directory)
    }

    fn script_sources(&self) -> Arc<ScriptSources> {
        Arc::clone(&self.script_sources)
    }
}

fn usage() -> ProcessUsage {
    let (user_time, system_time) = os::processor_times();
    ProcessUsage {
        resident_bytes: os::resident_bytes().unwrap_or(0),
        system_bytes: memory::system_bytes(),
        user_time,
        system_time,
        dropped_log_lines: logging::dropped_lines(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_threads_send_clients_away_before_the_first_turn_and_if_the_event_loop_hangs() {
        let of_age = |age| View { checked_at: Some(Instant::now() - age), ..View::default() };
        assert_eq!(View::default().availability(), Availability::Loading);
        assert_eq!(of_age(Duration::ZERO).availability(), Availability::Serving);
        assert_eq!(of_age(OUTDATED_AFTER).availability(), Availability::NoLeader);
    }
}
