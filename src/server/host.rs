//! Gives the front end its view of the replica, the clock and the system.

use super::{logging, memory, os};
use crate::acl::Claim;
use crate::frontend::Host;
use crate::group::ReadPermit;
use crate::protocol::node_context::ProcessUsage;
use crate::request::{Availability, Expected, Health, Reply, Request};
use crate::router::Router;

/// The front end runs on the thread of the replica, so it can read the data between two turns.
impl Host for Router {
    fn now(&self) -> std::time::Instant {
        std::time::Instant::now()
    }

    fn seed(&self) -> u64 {
        os::random_u128() as u64
    }

    fn usage(&self) -> ProcessUsage {
        let (user_time, system_time) = os::processor_times();
        ProcessUsage {
            resident_bytes: os::resident_bytes().unwrap_or(0),
            system_bytes: memory::system_bytes(),
            user_time,
            system_time,
            dropped_log_lines: logging::dropped_lines(),
        }
    }

    fn availability(&self) -> Availability {
        self.availability(os::now().time)
    }

    fn health(&self) -> Health {
        self.health(os::now().time)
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

    fn prefetch(&self, keys: &Expected) {
        self.group().fsm().prefetch(keys);
    }
}
