//! What a front end needs from the thread on which it runs.

use std::sync::Arc;
use std::time::Instant;

use crate::acl::AuthContext;
use crate::protocol::node_context::ProcessUsage;
use crate::replica::group::{Counts, Input, ReadId, ReadPermit};
use crate::request::directory::Directory;
use crate::request::{Availability, Expected, Health, MemoryLimit, Reply, Request};
use crate::types::hidden::sources::ScriptSources;

/// The services that a front end borrows from the thread on which it runs.
pub trait Host {
    /// Reads the clock for timeouts and statistics. Leases don't depend on it.
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// Returns a random number that is suitable for secrets.
    fn seed(&self) -> u64;

    /// The resource usage of the process.
    fn usage(&self) -> ProcessUsage {
        ProcessUsage::default()
    }

    /// The counts of the router and the cluster format, for INFO and `/metrics`.
    fn counts(&self) -> Counts {
        Counts::default()
    }

    /// Whether requests may go to other shards, whose data this node doesn't have.
    fn has_shards(&self) -> bool {
        self.counts().shards > 1
    }

    /// The memory limit that is in force.
    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::default()
    }

    /// Whether clients should use the node.
    fn availability(&self) -> Availability {
        Availability::Serving
    }

    /// What the node knows about the other members.
    fn health(&self) -> Health {
        Health::default()
    }

    /// The cluster as SENTINEL shows it.
    fn directory(&self) -> Arc<Directory> {
        Arc::default()
    }

    /// The scripts and functions that the node has stored, as far as it can tell now.
    fn script_sources(&self) -> Arc<ScriptSources> {
        Arc::default()
    }

    /// Serves a read of a connection without a turn, or returns `None` if it has to wait for
    /// one, or for a read index. No other request of the connection is pending. [`ReadPermit`] says
    /// which requests may share a `permit`.
    fn read(
        &mut self,
        _permit: &mut ReadPermit,
        _id: u64,
        _request: &Request,
        _auth: &AuthContext,
    ) -> Option<Reply> {
        None
    }

    /// Requests a read index for a read whose permit needs one, and for all that its connection has
    /// sent so far. A turn has to follow. `None` means that the read has to take a turn anyway.
    fn request_read_index(
        &mut self,
        _id: u64,
        _request: &Request,
        _auth: &AuthContext,
    ) -> Option<ReadId> {
        None
    }

    /// The last read whose read index the node has applied.
    fn confirmed_read(&self) -> Option<ReadId> {
        None
    }

    /// Whether the node is sure that it has applied all committed entries.
    fn is_caught_up(&self) -> bool {
        false
    }

    /// Whether pushes or news about the node have come since this round began. A request that is read
    /// now may have been sent after them, so it waits for the next round.
    fn has_notices(&self) -> bool {
        false
    }

    /// Takes the inputs of the front end at a position, and puts them ahead of all that any front end
    /// hands over later. The only front end of a node has one queue, and so needs none of this.
    fn hand_over_at_once(&self, _front_end: usize, _inputs: &mut Vec<Input>) {}

    /// Loads keys into the CPU caches, because the next requests will use them.
    fn prefetch<'a>(&self, _find_keys: &dyn Fn() -> Expected<'a>) {}
}
