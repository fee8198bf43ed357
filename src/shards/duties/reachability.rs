//! Checks that a shard can work with the others, before it gets its first slots.
//!
//! The coordinator's reports show only that the first shard reaches a shard. But every node passes
//! requests on to every shard, and a move needs a tunnel from its source to its target. So each shard
//! is asked what its own probes have found.

use std::time::Duration;

use crate::format::Feature;
use crate::raft::Time;
use crate::request::shards::{Order, Overview, Shard, ShardId};
use crate::shards::errors::{Outcome, refused};
use crate::shards::task::TaskContext;

/// The time between two questions to a shard whose probes have no result yet.
const INTERVAL: Duration = Duration::from_millis(50);

/// Fails unless the shard `new` and all shards with slots reach each other.
pub async fn check(cx: &TaskContext, new: &Shard) -> Outcome<()> {
    // In an older format, nodes may run a version that doesn't probe.
    let format = cx.look(|group| group.fsm().format()).await;
    if !format.has(Feature::ShardProbes) {
        return Ok(());
    }

    let end = cx.deadline();
    let standing = cx.standing();
    for owner in standing.map.shards.iter().filter(|shard| !shard.slots.is_empty()) {
        check_direction(cx, new, owner, end).await?;
        check_direction(cx, owner, new, end).await?;
    }
    Ok(())
}

async fn check_direction(cx: &TaskContext, from: &Shard, to: &Shard, end: Time) -> Outcome<()> {
    loop {
        match reaches(cx, from.id, to.id).await? {
            Some(true) => return Ok(()),
            None if cx.now() < end => cx.sleep(INTERVAL).await,
            Some(false) | None => {
                return Err(refused(format!(
                    "shard {} doesn't reach shard {}: check its nodes, their peer addresses and their \
                     certificates",
                    from.name, to.name
                )));
            }
        }
    }
}

/// Whether a node of one shard reaches another shard; `None` while that isn't known.
async fn reaches(cx: &TaskContext, from: ShardId, to: ShardId) -> Outcome<Option<bool>> {
    let Some(format) = cx.net().reported_format(from) else { return Ok(None) };
    // A node of version 0.3 would close the tunnel at the question.
    if !format.has(Feature::ShardProbes) {
        return Ok(Some(true));
    }

    let overview: Overview = cx.order(from, Order::Overview).await?;
    Ok(overview.reaches(to))
}
