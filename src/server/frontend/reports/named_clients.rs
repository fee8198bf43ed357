//! The named connections that nodes report to each other, for CLIENT LIST.
//!
//! Queues such as BullMQ find their workers by the names of their connections. So each node sends its
//! list to the others, and CLIENT LIST shows the lists that are still valid, without asking any node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::acl::Users;
use crate::commands::client_line;
use crate::request::client_list::{ClientList, NamedClient};
use crate::server::frontend::client::Client;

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
    /// Whether a connection has set or lost its name since the last list was made.
    pub has_changed: bool,
    /// The lists by the ids of their nodes.
    others: BTreeMap<u128, Reported>,
}

impl NamedClients {
    /// Replaces the list of another node.
    pub fn set_list_of(&mut self, node: u128, list: Arc<ClientList>, now: Instant) {
        let valid_until = now + Duration::from_millis(list.valid_ms.into());
        self.others.retain(|_, other| now < other.valid_until);
        self.others.insert(node, Reported { list, valid_until });
    }

    pub fn of_others(&self, now: Instant) -> Vec<Arc<ClientList>> {
        let valid = self.others.values().filter(|other| now < other.valid_until);
        valid.map(|other| Arc::clone(&other.list)).collect()
    }
}

/// Describes each of these clients that has a name.
pub fn describe<'a>(
    clients: impl Iterator<Item = (&'a u64, &'a Client)>,
    users: &Users,
    now: Instant,
) -> Vec<NamedClient> {
    let mut named = Vec::new();
    let mut bytes = 0;
    for (&id, client) in clients {
        // A client without a login mustn't take the room that the limit leaves for the others.
        let is_hidden = client.is_killed || client.is_sentinel_guest();
        if client.description.name.is_empty() || is_hidden {
            continue;
        }
        let line = client_line(&client.info(id, users, now));
        bytes += line.len();
        if bytes > MAX_BYTES {
            break;
        }
        named.push(NamedClient { id, is_subscriber: client.description.is_subscriber(), line });
    }
    named
}
