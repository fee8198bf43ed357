//! Checks that a shard can work with the others, before it gets its first slots.
//!
//! The coordinator's reports show only that the first shard reaches a shard. But every node passes
//! requests on to every shard, and a move needs a tunnel from its source to its target. So each shard
//! is asked what its own probes have found.

use crate::replica::shards::errors::{ShardResult, refused};
use crate::replica::shards::task::TaskContext;
use crate::request::shards::{Order, Overview, Shard, ShardId};
use crate::util::format::Feature;

/// Returns true if the shard `new` and all shards with slots reach each other, and fails if two don't.
///
/// It returns false while some probes have no result. It doesn't wait for them, because they may need
/// a corrected address that the coordinator has yet to put into the map.
pub async fn check(cx: &TaskContext, new: &Shard) -> ShardResult<bool> {
    // In an older format, nodes may run a version that doesn't probe.
    let format = cx.look(|group| group.fsm().format()).await;
    if !format.has(Feature::ShardProbes) {
        return Ok(true);
    }

    let shard_state = cx.shard_state();
    let owners = shard_state.map.shards.iter().filter(|shard| !shard.slots.is_empty());
    for (from, to) in owners.flat_map(|owner| [(new, owner), (owner, new)]) {
        let Some(is_reached) = reaches(cx, from.id, to.id).await? else { return Ok(false) };
        if !is_reached {
            return Err(refused(format!(
                "shard {} doesn't reach shard {}: check its nodes, their peer addresses and their \
                 certificates",
                from.name, to.name
            )));
        }
    }
    Ok(true)
}

/// Whether a node of one shard reaches another shard; `None` while that isn't known.
async fn reaches(cx: &TaskContext, from: ShardId, to: ShardId) -> ShardResult<Option<bool>> {
    let Some(format) = cx.net().reported_format(from) else { return Ok(None) };
    // A node of version 0.3 would close the tunnel at the question.
    if !format.has(Feature::ShardProbes) {
        return Ok(Some(true));
    }

    let overview: Overview = cx.order(from, Order::Overview).await?;
    Ok(overview.reaches(to))
}
