//! Gives the router the list of this node's connections that have a name from CLIENT SETNAME. The
//! router passes it on to the other members and shards, so that CLIENT LIST on any node shows them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::replica::group::Group;
use crate::request::client_list::{ClientList, PAUSE_PER_CLIENT};
use crate::server::frontend::Frontend;

/// The time between two looks for a change, if the list is empty.
pub const PAUSE: Duration = Duration::from_millis(200);

/// An unchanged list is sent again after this time, for its `idle` and for nodes that have restarted.
const REFRESH_AFTER: Duration = Duration::from_secs(1);

/// A list is valid for this many refreshes, so that one may be late or lost.
const VALID_REFRESHES: u32 = 3;

/// Decides when the list is sent.
#[derive(Default)]
pub struct NamedClients {
    /// The number of connections in the last list.
    count: usize,
    /// The time at which that list is sent again; `None` if it was empty.
    refresh_at: Option<Instant>,
}

impl NamedClients {
    /// The time until the next look. A longer list is sent less often, so that it takes only a small
    /// part of the node's time.
    pub fn pause(&self) -> Duration {
        PAUSE + PAUSE_PER_CLIENT * self.count as u32
    }

    /// Returns the list if a name has changed. A list expires at its receivers, so it is also
    /// returned regularly while it isn't empty.
    pub fn list_if_due(
        &mut self,
        group: &Group,
        frontend: &mut Frontend,
    ) -> Option<Arc<ClientList>> {
        if !has_receivers(group) {
            return None;
        }
        let now = Instant::now();
        let has_changed = std::mem::take(&mut frontend.common.named.has_changed);
        if !has_changed && self.refresh_at.is_none_or(|at| now < at) {
            return None;
        }

        let clients = frontend.named_clients(now);
        self.count = clients.len();
        let interval = REFRESH_AFTER.max(self.pause());
        self.refresh_at = (!clients.is_empty()).then_some(now + interval);
        let valid_ms = (interval * VALID_REFRESHES).as_millis() as u32;
        Some(Arc::new(ClientList { valid_ms, clients }))
    }
}

/// Whether there is another shard, or another member.
fn has_receivers(group: &Group) -> bool {
    let raft = group.raft();
    let has_other_members = raft.membership().iter().any(|(node, _)| node != raft.id());
    group.fsm().is_sharded() || has_other_members
}
