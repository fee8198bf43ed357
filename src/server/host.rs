//! Gives the front end its view of the replica, the clock and the system.

use super::os;
use crate::acl::Claim;
use crate::frontend::Host;
use crate::group::ReadPermit;
use crate::request::{Expected, Reply, Request};
use crate::router::Router;

/// The front end runs on the thread of the replica, so it can read the data between two turns.
impl Host for Router {
    fn now(&self) -> std::time::Instant {
        std::time::Instant::now()
    }

    fn seed(&self) -> u64 {
        os::random_u128() as u64
    }

    fn resident_bytes(&self) -> u64 {
        os::resident_bytes().unwrap_or(0)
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
