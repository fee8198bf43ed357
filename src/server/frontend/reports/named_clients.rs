//! The named connections that nodes report to each other, for CLIENT LIST.
//!
//! Queues such as BullMQ find their workers by the names of their connections. So each node sends its
//! list to the others, and CLIENT LIST shows the lists that are still valid, without asking any node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::commands::client_line;
use crate::request::client_list::{ClientList, NamedClient};
use crate::server::frontend::thread_state::Common;

/// The limit on the lines that a node reports. Further connections show only on their own node.
const MAX_BYTES: usize = 4 << 20;

/// The list of another node.
struct Reported {
    list: Arc<ClientList>,
    valid_until: Instant,
}

/// The lists of the other nodes, and whether this node's own has changed.
#[derive(Default)]
pub struct NamedClients {
    has_changed: AtomicBool,
    /// The lists by the ids of their nodes.
    others: Mutex<BTreeMap<u128, Reported>>,
}

impl NamedClients {
    /// Notes that a connection has set or lost its name.
    pub(in crate::server::frontend) fn note_change(&self) {
        self.has_changed.store(true, Relaxed);
    }

    /// Returns whether that has happened since the last call.
    pub fn take_change(&self) -> bool {
        self.has_changed.swap(false, Relaxed)
    }

    /// Replaces the list of another node.
    pub fn set_list_of(&self, node: u128, list: Arc<ClientList>, now: Instant) {
        let valid_until = now + Duration::from_millis(list.valid_ms.into());
        let mut others = self.others.lock();
        others.retain(|_, other| now < other.valid_until);
        others.insert(node, Reported { list, valid_until });
    }

    pub(in crate::server::frontend) fn of_others(&self, now: Instant) -> Vec<Arc<ClientList>> {
        let others = self.others.lock();
        let valid = others.values().filter(|other| now < other.valid_until);
        valid.map(|other| Arc::clone(&other.list)).collect()
    }
}

/// Describes the named connections of a node's front ends. It locks one at a time.
pub(in crate::server::frontend) fn describe<'a>(
    front_ends: impl Iterator<Item = &'a Mutex<Common>>,
    now: Instant,
) -> Vec<NamedClient> {
    let mut named = Vec::new();
    let mut bytes = 0;
    for front_end in front_ends {
        let common = front_end.lock();
        for (&id, client) in &common.clients {
            // A client without a login mustn't take the room that the limit leaves for the others.
            let is_hidden = client.is_killed || client.is_sentinel_guest();
            if client.description.name.is_empty() || is_hidden {
                continue;
            }
            let line = client_line(&client.info(id, common.logins.users(), now));
            bytes += line.len();
            if bytes > MAX_BYTES {
                return named;
            }
            named.push(NamedClient { id, is_subscriber: client.description.is_subscriber(), line });
        }
    }
    named
}
