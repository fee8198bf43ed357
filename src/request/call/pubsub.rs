//! The requests by which a connection subscribes to channels, and unsubscribes from them.

use crate::request::{Batch, Call, Command, Request};
use crate::types::Flags;
use crate::types::base::glob::first_special;
#[cfg(feature = "server")]
pub(crate) use crate::types::hidden::subscriptions::runs;
use crate::types::hidden::subscriptions::{self, changes_in, is_change};
pub use crate::types::hidden::subscriptions::{Changes, Topic, TopicKind};
pub(crate) use crate::types::hidden::subscriptions::{Owner, is_replicated};

impl Owner {
    /// The request that puts changes into the log.
    pub fn request(self, changes: &Changes) -> Request {
        Request::run(Command::Call(self.call(changes)))
    }
}

/// The request by which a connection asks its router for changes. The reply is `Reply::Done`.
pub fn request_for(changes: &Changes) -> Request {
    Owner::default().request(changes)
}

/// Reads the result of [`request_for`]. Returns `None` for any other request.
#[inline]
pub(crate) fn changes_of(request: &Request) -> Option<Changes> {
    let Request::Run { batch, .. } = request else { return None };
    let [Command::Call(call)] = &batch.commands[..] else { return None };
    is_change(call).then(|| changes_in(call))
}

/// About the bytes that the subscriptions of a batch add to a snapshot. Each name is stored twice.
pub(crate) fn subscribed_bytes(batch: &Batch) -> u64 {
    const OVERHEAD_BYTES: u64 = 64;
    let [Command::Call(call)] = &batch.commands[..] else { return 0 };
    if !is_change(call) {
        return 0;
    }

    let added = changes_in(call).into_iter().filter(|&(_, is_on)| is_on);
    added.map(|((_, name), _)| 2 * name.len() as u64 + OVERHEAD_BYTES).sum()
}

/// Whether one of the commands of a batch sends a message.
pub(crate) fn publishes(batch: &Batch) -> bool {
    let publishes = |call: &Call| call.definition().has(Flags::PUBLISHES);
    batch.commands.iter().any(|command| matches!(command, Command::Call(call) if publishes(call)))
}

/// The beginnings of the channels of keyspace notifications.
const NOTIFICATION_PREFIXES: [&str; 2] = ["__keyspace@", "__keyevent@"];

/// Whether a topic is meant for keyspace notifications alone.
pub(crate) fn is_for_notifications((_, name): &Topic) -> bool {
    let patterns = ["__keyspace*", "__keyevent*", "__key*"];
    NOTIFICATION_PREFIXES.iter().chain(&patterns).any(|start| name.starts_with(start.as_bytes()))
}

/// Whether a subscriber to a topic may get keyspace notifications, as one to the pattern `*` does.
pub(crate) fn may_get_notifications((kind, name): &Topic) -> bool {
    let plain_bytes = match kind {
        TopicKind::Shard | TopicKind::SentinelChannel | TopicKind::SentinelPattern => return false,
        TopicKind::Channel => None,
        TopicKind::Pattern => first_special(name),
    };
    NOTIFICATION_PREFIXES.iter().map(|prefix| prefix.as_bytes()).any(|prefix| {
        name.starts_with(prefix) || plain_bytes.is_some_and(|end| prefix.starts_with(&name[..end]))
    })
}

/// The request that removes all subscriptions of a node's process instance.
pub(crate) fn request_to_end(instance: u64) -> Request {
    Request::run(Command::Call(subscriptions::call_to_end(instance)))
}
