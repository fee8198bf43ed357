//! Keeps the cluster of a *self-starting* node on that node's machine.
//!
//! A self-starting node creates a cluster whenever its data directory is empty. After the loss of its
//! disk, it would do so beside the other machines of its old cluster, unless those reach it in time. So
//! while it is the only member, it takes no node and no shard of another machine.
//!
//! Repairs and rebuilds are exempt from this rule.

use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::{NotTaken, StageResult};
use crate::request::shards::{Change, Order};
use crate::request::{ErrorKind, Request};
use crate::util::address::{host_of, is_loopback};

/// Returns the reason why this leader doesn't take the node at a peer address, if there is one.
pub fn refusal(core: &Core, address: &str) -> Option<String> {
    let members = core.raft.membership();
    let own = members.get(core.raft.id())?;
    let is_alone = members.iter().count() == 1 && !has_other_shards(core);
    if !core.config.is_self_starting || !is_alone {
        return None;
    }

    let own_hosts = [host_of(&own.peer_address), host_of(&own.client_address)];
    if is_loopback(address) || own_hosts.contains(&host_of(address)) {
        return None;
    }
    Some(format!(
        "{address} is on another machine, and {:?} would bootstrap a second cluster after the loss of \
         its disk: restart {0:?} with --join and the client addresses of all nodes, or with \
         --bootstrap never",
        own.name
    ))
}

/// Refuses a map that adds a shard of another machine. A shard that has slots is being relinked.
pub fn check_new_shards(core: &Core, request: &Request) -> StageResult {
    let Request::Shards(order) = request else { return Ok(()) };
    let Order::Change(Change::Map(_, map)) = &**order else { return Ok(()) };

    let new_shards = map.shards.iter().filter(|shard| shard.slots.is_empty());
    let mut nodes = new_shards.flat_map(|shard| &shard.nodes);
    match nodes.find_map(|node| refusal(core, &node.peer_address)) {
        Some(reason) => Err(NotTaken::error(ErrorKind::Refused, reason)),
        None => Ok(()),
    }
}

fn has_other_shards(core: &Core) -> bool {
    core.fsm.shard_state().is_some_and(|own| own.map.shards.len() > 1)
}
