//! The requests by which a connection subscribes to channels, and unsubscribes from them.

use crate::request::{Command, Request};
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

/// The request that removes all subscriptions of a run.
pub(crate) fn request_to_end(run: u64) -> Request {
    Request::run(Command::Call(subscriptions::call_to_end(run)))
}
