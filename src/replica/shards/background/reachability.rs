//! Checks that a shard can work with the others, before it gets its first slots.
//!
//! The coordinator's reports show only that the first shard reaches a shard. But every node passes
//! requests on to every shard, and a move needs a tunnel from its source to its target. So each shard
//! is asked what its own probes have found.

use crate::replica::shards::errors::{ShardResult, refused};
use crate::replica::shards::task::TaskContext;
use crate::request::shards::{Order, Overview, Shard, ShardId};

/// Returns true if the shard `new` and all shards with slots reach each other, and fails if two don't.
///
/// It returns false while some probes have no result. It doesn't wait for them, because they may need
/// a corrected address that the coordinator has yet to put into the map.
pub async fn check(cx: &TaskContext, new: &Shard) -> ShardResult<bool> {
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
    if !cx.net().has_answered(from) {
        return Ok(None);
    }

    let overview: Overview = cx.order(from, Order::Overview).await?;
    Ok(overview.reaches(to))
}
