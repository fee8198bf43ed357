//! Carries the lists of named connections from shard to shard, for CLIENT LIST.
//!
//! The nodes of a shard send their lists to each other, so any of them has all. Its answer to a probe
//! names the nodes that have a list, and the asking node then fetches those.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::raft::{NodeId, Time};
use crate::request::client_list::ClientList;
use crate::request::shards::ShardId;

/// The list of a node of this shard.
#[derive(Debug)]
struct Held {
    list: Arc<ClientList>,
    valid_until: Time,
}

/// The lists that this node offers to other shards, and those that it gets from them.
#[derive(Debug, Default)]
pub struct ClientLists {
    held: BTreeMap<NodeId, Held>,
    /// The other shards whose last answer to a probe has named a list.
    pub offered_by: BTreeSet<ShardId>,
    /// The fetched lists that the front end doesn't have yet.
    pub fetched: Vec<(NodeId, Arc<ClientList>)>,
}

impl ClientLists {
    /// Replaces the list of a node of this shard.
    pub fn hold(&mut self, node: NodeId, list: Arc<ClientList>, now: Time) {
        let valid_until = now + Duration::from_millis(list.valid_ms.into());
        self.held.retain(|_, held| now < held.valid_until);
        self.held.insert(node, Held { list, valid_until });
    }

    /// The ids of the nodes that have a valid list. An empty one counts, since it replaces an older.
    pub fn listing_nodes(&self, now: Time) -> Vec<u128> {
        let valid = self.held.iter().filter(|(_, held)| now < held.valid_until);
        valid.map(|(node, _)| node.0).collect()
    }

    /// The list of a node, which is valid for the time that it has left here.
    pub fn list_of(&self, node: NodeId, now: Time) -> ClientList {
        let Some(held) = self.held.get(&node) else { return ClientList::default() };
        let valid_ms = held.valid_until.since(now).as_millis() as u32;
        ClientList { valid_ms, clients: held.list.clients.clone() }
    }
}
