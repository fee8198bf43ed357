//! Decides when a pipeline has ended in which a request has failed.
//!
//! The router [refuses the later writes](crate::replica::group::requests::fence) of such a connection,
//! until the front end lifts that fence. No protocol marks the end of a pipeline, so the front end
//! waits until it has decoded all that has arrived, and then goes by this table:
//!
//! | it lifts the fence | because |
//! |---|---|
//! | at once, if the request was [alone](super::lone_requests) | no other request can belong to it |
//! | at once after a MOVED | a node that doesn't lead redirects the later requests anyway |
//! | when the client has paused for 200 ms | a client that still sends a pipeline refills its socket sooner |
//! | a second after the error was written | a connection that many threads share may never pause |
//!
//! Meanwhile the last reply is held back. So a client that waits for its replies does pause, and its
//! retry is never refused. In a transaction, the client may wait for `QUEUED`, so nothing is held back.

use std::time::{Duration, Instant};

use super::pipeline::Pipeline;
use crate::replica::group::requests::fence::asks_for_retry;
use crate::replica::group::{Input, Ticket};
use crate::request::Reply;
use crate::request::shards::moved::Moved;
use crate::server::frontend::context::ConnectionContext;

/// A client that sends nothing for this long after a failure has sent its whole pipeline.
pub const PIPELINE_PAUSE: Duration = Duration::from_millis(200);

/// A client that still sends this long after the error was written has seen that error.
pub const LONGEST_FENCE: Duration = Duration::from_secs(1);

/// The front end's view of the fence of one connection.
#[derive(Debug, Default)]
pub struct Fence {
    /// The failure in the present pipeline, if there is one.
    failure: Option<Failure>,
    /// The number of the first request of the present pipeline.
    first_number: u64,
}

#[derive(Debug)]
struct Failure {
    /// The number of the request that has failed.
    number: u64,
    /// Whether all errors of the pipeline are MOVED.
    is_redirection: bool,
    /// The time of the first round after the failure.
    noticed_at: Option<Instant>,
    /// The time of the first round after its error was encoded.
    written_at: Option<Instant>,
}

impl Fence {
    /// Whether the router may refuse the connection's next write.
    #[inline]
    pub fn is_up(&self) -> bool {
        self.failure.is_some()
    }

    /// Looks at the reply to a request. The refusals behind a failure don't prolong its fence, or a
    /// client that keeps sending would be refused for ever.
    #[inline]
    pub fn note_reply(&mut self, number: u64, reply: &Reply) {
        if !asks_for_retry(reply) || number < self.first_number {
            return;
        }

        let first = Failure { number, is_redirection: true, noticed_at: None, written_at: None };
        let failure = self.failure.get_or_insert(first);
        failure.is_redirection &= Moved::of(reply).is_some();
    }
}

impl Pipeline {
    /// Whether the last reply has to wait until the fence is lifted.
    #[inline]
    pub(super) fn holds_last_reply(&self) -> bool {
        self.fence.is_up() && !self.is_closing && !self.has_hung_up && self.is_drained()
    }

    /// The time at which the fence is lifted, unless more bytes arrive. `None` if there is no fence,
    /// or if the pipeline is known to go on.
    #[inline]
    pub fn fence_ends_at(&mut self, cx: &mut ConnectionContext) -> Option<Instant> {
        let failure = self.fence.failure.as_mut()?;
        let noticed_at = *failure.noticed_at.get_or_insert(cx.now);
        if self.replies.is_encoded(failure.number) {
            failure.written_at.get_or_insert(cx.now);
        }
        let Failure { is_redirection, written_at, .. } = *failure;

        if !self.is_drained() {
            return None;
        }
        if is_redirection || self.has_lone_request() {
            return Some(cx.now);
        }

        let after_pause = noticed_at.max(cx.client().last_active_at) + PIPELINE_PAUSE;
        Some(written_at.map_or(after_pause, |at| after_pause.min(at + LONGEST_FENCE)))
    }

    /// Tells the router that the next request begins a new pipeline.
    pub fn lift_fence(&mut self, cx: &mut ConnectionContext) {
        let number = self.replies.next_number();
        self.fence = Fence { failure: None, first_number: number };
        cx.common.inputs.push(Input::LiftFence(Ticket { connection: cx.id, number }));
    }
}
