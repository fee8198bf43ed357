//! Keeps the order between messages, subscriptions and reads that go to different shards.
//!
//! All subscriptions are in the first shard. A script or transaction of another shard leaves its
//! messages in an outbox, which is relayed a moment after the reply.

use super::net::Net;
use super::script_sources::may_publish;
use crate::replica::group::requests::pending::PendingRequest;
use crate::request::shards::ShardId;
use crate::request::{Batch, Command};

/// The shard whose messages have to be published before a connection may send a batch to the shard
/// `to`.
///
/// Without this, a later message of the client could overtake one that is still on its way. If either
/// that shard or the first is down, that message is stuck, and must not stop the client.
pub fn shard_to_await(
    net: &Net,
    connection_id: u64,
    batch: &Batch,
    to: ShardId,
) -> Option<ShardId> {
    let &earlier = net.published.get(&connection_id)?;
    if earlier == to {
        return None;
    }
    if net.is_down(earlier) || net.is_down(net.shard_state().first) {
        return None;
    }
    // A shard is dropped from the map only with an empty outbox.
    net.shard_state().map.get(earlier)?;
    may_publish(&net.own.script_sources, batch).then_some(earlier)
}

/// Whether a read has to wait for an earlier SUBSCRIBE to the channel with the name of its key.
///
/// Celery subscribes, doesn't wait, and reads on another connection whether it is too late for the
/// message. If that read could end before the first shard has the subscription, the message could
/// come between the two.
pub fn awaits_subscription(net: &Net, pending: &PendingRequest, batch: &Batch) -> bool {
    if net.subscribing.is_empty() || batch.is_write() {
        return false;
    }

    let is_awaited = |name: &[u8]| {
        let mut subscriptions = net.subscribing.get(name).into_iter().flatten();
        // The client's own requests keep their order anyway.
        subscriptions.any(|(ticket, &arrived_at)| {
            ticket.connection != pending.ticket.connection && arrived_at <= pending.arrived_at
        })
    };

    let mut awaits = false;
    for command in &batch.commands {
        command.each_key(&mut |key| awaits |= is_awaited(&key.name));
        if let Command::Many(many) = command {
            let mut place = 0;
            while let Some((name, _)) = many.next_key(&mut place) {
                awaits |= is_awaited(name);
            }
        }
    }
    awaits
}
