//! A connection whose requests the router holds back until the client has read earlier replies.

use bytes::Buf;

use super::pipeline::Pipeline;
use crate::replica::group::{Input, Ticket};
use crate::server::frontend::context::ConnectionContext;

/// A request that the router has held back, and that has no reply yet. With shards, each of them
/// may hold back another one.
pub(super) struct Pause {
    number: u64,
    /// Whether the router was told that it may proceed.
    is_resumed: bool,
}

impl Pipeline {
    /// Notes that the request with this number waits for the client.
    pub fn pause(&mut self, number: u64) {
        // Each attempt of a blocking command may be paused.
        self.pauses.retain(|pause| pause.number != number);
        self.pauses.push(Pause { number, is_resumed: false });
    }

    /// Tells the router about each held request before which all replies are encoded, if the output
    /// has room for more.
    #[inline]
    pub fn resume_if_taken(&mut self, cx: &mut ConnectionContext) {
        if self.pauses.is_empty() {
            return;
        }

        self.pauses.retain(|pause| !self.replies.is_answered(pause.number));
        let unread_bytes = self.output.remaining();
        let has_room = unread_bytes < self.pause_bytes(&cx.common.limits)
            && self.is_within_budget(unread_bytes);
        for Pause { number, is_resumed } in &mut self.pauses {
            if !*is_resumed && has_room && self.replies.is_first(*number) {
                *is_resumed = true;
                cx.common.inputs.push(Input::Resume(Ticket { connection: cx.id, number: *number }));
            }
        }
    }
}
