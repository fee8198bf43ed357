//! Finds the shards that have a client's subscriptions, and changes them in several at once.
//!
//! The first shard has all channels, but each shard announces the changes of its own keys.

use std::collections::BTreeMap;

use crate::replica::shards::errors::{ShardResult, may_have_run, unknown};
use crate::replica::shards::net::Net;
use crate::replica::shards::task::{TaskContext, side_by_side};
use crate::request::Reply;
use crate::request::call::pubsub::{
    Changes, Topic, is_for_notifications, is_replicated, may_get_notifications, request_for,
};
use crate::request::shards::{ShardId, Stage};

/// The changes that each shard has to make.
pub type ShardSubscriptions = BTreeMap<ShardId, Changes>;

/// Divides the changes of a connection. `receives_from_all` says that it gets the notifications of
/// all shards.
pub fn divide(
    net: &Net,
    connection_id: u64,
    changes: Changes,
    receives_from_all: bool,
) -> ShardSubscriptions {
    let mut parts = ShardSubscriptions::new();
    for (topic, is_on) in changes {
        parts.entry(home_of(net, &topic)).or_default().insert(topic.clone(), is_on);
        if !may_get_notifications(&topic) {
            continue;
        }

        for shard in &net.shard_state().map.shards {
            // The setting may have changed since the client subscribed.
            let may_have_it = shard.id == net.own.id
                || net.link(shard.id).is_some_and(|link| link.has_subscriber(connection_id));
            let is_affected =
                if is_on { receives_from_all && shard.stage != Stage::Gone } else { may_have_it };
            if is_affected {
                parts.entry(shard.id).or_default().insert(topic.clone(), is_on);
            }
        }
    }
    parts
}

/// The one shard that has a subscription unless `notify-all-shards` is on.
fn home_of(net: &Net, topic: &Topic) -> ShardId {
    if !is_replicated(topic) || is_for_notifications(topic) {
        net.own.id
    } else {
        net.shard_state().first
    }
}

/// Makes the changes in their shards.
///
/// The front end checks the permissions once a subscription is confirmed, and needs current users
/// for that. If another shard confirms it, only `catches_up` gives this node those users.
pub async fn change(cx: &TaskContext, parts: ShardSubscriptions, catches_up: bool) -> ShardResult {
    if catches_up {
        cx.catch_up().await?;
    }

    let cx = &cx.without_deadline();
    let send = |(&shard, changes): (&ShardId, &Changes)| cx.send(shard, request_for(changes));
    let mut replies = side_by_side(parts.iter().map(send)).await;
    if replies.iter().all(|reply| *reply == Ok(Reply::Done)) {
        return Ok(Reply::Done);
    }

    // A shard that has a limit replies with the text of an error, and has changed nothing.
    let has_changed =
        |reply: &ShardResult| may_have_run(reply) && !matches!(reply, Ok(Reply::Answers(_)));
    if replies.iter().any(has_changed) {
        // The client would get some of the messages, after an error that says that it gets none.
        cx.net().traffic.closed.push(cx.connection_id);
        return Err(unknown());
    }
    replies.swap_remove(0)
}
