//! Counts the memory of a connection, and notices when its client has stalled.

use std::time::{Duration, Instant};

use super::Connection;
use crate::protocol::node_context::Buffers;
use crate::replica::group::requests::buffers::LARGE_BYTES;
use crate::request::event::MAX_PUSHED_BYTES;
use crate::server::frontend::buffers::BufferUsage;
use crate::server::frontend::context::ConnectionContext;

/// A client that has neither read nor sent for this long has stalled. One with large buffers is
/// checked again after each further such time.
const STALL_TIME: Duration = Duration::from_secs(1);

impl Connection {
    /// Notes whether the client has stalled. Returns the time of the next check, if there is one.
    #[inline]
    pub(super) fn check_stall(&mut self, cx: &mut ConnectionContext) -> Option<Instant> {
        let silent_since = self.waits.silent_since().filter(|_| self.buffered_bytes >= LARGE_BYTES);
        self.set_stalled(silent_since.is_some_and(|since| since + STALL_TIME <= cx.now), cx);

        let silent_since = silent_since?;
        let past_checks = (cx.now - silent_since).div_duration_f64(STALL_TIME) as u32;
        Some(silent_since + STALL_TIME * (past_checks + 1))
    }

    #[inline]
    fn set_stalled(&mut self, has_stalled: bool, cx: &mut ConnectionContext) {
        if has_stalled != self.has_stalled {
            self.has_stalled = has_stalled;
            cx.client().has_stalled = has_stalled;
            cx.shared.shared_parts.set_stalled(cx.id, has_stalled);
        }
    }

    /// Updates this connection's share of the memory in all buffers.
    #[inline]
    pub(super) fn count_usage(&mut self, cx: &mut ConnectionContext) {
        let mut usage = BufferUsage::default();
        if self.buffered_bytes > 0 {
            usage.input_bytes = self.buffered_bytes - self.pipeline.unsent_bytes();
            match self.has_stalled {
                true => usage.stalled_bytes = self.pipeline.own_unsent_bytes(),
                false => usage.draining_bytes = self.pipeline.own_unsent_bytes(),
            }
        }
        self.set_usage(usage, cx);
    }

    #[inline]
    fn set_usage(&mut self, usage: BufferUsage, cx: &mut ConnectionContext) {
        if usage != self.usage {
            cx.common.usage.remove(self.usage);
            cx.common.usage.add(usage);
            cx.client().own_bytes = usage.total_bytes();
            self.usage = usage;
        }
    }

    /// Takes a connection that ends out of the counts of all buffers.
    pub fn forget_usage(&mut self, cx: &mut ConnectionContext) {
        self.set_stalled(false, cx);
        self.set_usage(BufferUsage::default(), cx);
    }

    /// Updates the size of this connection's buffers. Ends the connection if its unread replies exceed
    /// their limit.
    pub(super) fn count_buffers(&mut self, cx: &mut ConnectionContext) {
        let in_tls = self.tls.as_ref().map_or(0, |tls| tls.buffered_bytes());
        let total_bytes = self.pipeline.buffered_bytes() + in_tls;
        let before = std::mem::replace(&mut self.buffered_bytes, total_bytes);
        let input_bytes = self.pipeline.input.len();
        let output_bytes = self.pipeline.unsent_bytes();
        if total_bytes != before {
            cx.client().buffers = Buffers { input_bytes, output_bytes, total_bytes };
        }

        // A raised limit for subscribers is the only one that counts for their messages.
        let pushed_bytes = self.pipeline.pushed_bytes();
        let raised_limit = cx.common.raised_subscriber_limit_bytes;
        let reply_bytes = output_bytes - raised_limit.map_or(0, |_| pushed_bytes);
        let limit = cx.common.limits.output_limit_bytes;
        if reply_bytes > limit {
            log::warn!(
                "closing the connection of {cx}: it has more than {limit} bytes of unread replies; \
                 it should send fewer requests"
            );
        } else if pushed_bytes > raised_limit.unwrap_or(MAX_PUSHED_BYTES) {
            log::warn!("closing the connection of {cx}: it reads its messages too slowly");
        } else {
            return;
        }
        cx.common.info.evicted_clients += 1;
        cx.common.info.slow_readers += 1;
        self.has_ended = true;
    }
}
