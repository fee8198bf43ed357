//! What the event loop lends to the front end for one round.

use std::time::Instant;

use crate::protocol::node_context::ProcessUsage;
use crate::replica::group::Now;
use crate::replica::router::Router;

/// The router between two of its turns, with the clocks and the other services of the system. Tests
/// supply simulated ones.
pub struct Node<'a> {
    /// The router, which serves the reads that need no turn.
    pub router: &'a mut Router,
    /// Reads the router's clocks, on which leases depend.
    pub clock: &'a dyn Fn() -> Now,
    /// Reads the clock for timeouts and statistics.
    pub instant: &'a dyn Fn() -> Instant,
    /// Returns a random number that is suitable for secrets.
    pub random: fn() -> u64,
    /// Measures what the process uses of its machine.
    pub usage: fn() -> ProcessUsage,
}

impl Node<'_> {
    /// Whether the node is sure that it has applied all committed entries.
    pub(super) fn is_caught_up(&self) -> bool {
        self.router.has_read_lease((self.clock)())
    }

    /// Whether requests may go to other shards, whose data this node doesn't have.
    #[inline]
    pub(super) fn has_shards(&self) -> bool {
        self.router.group().fsm().is_sharded()
    }
}
