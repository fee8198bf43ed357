//! The requests of a client whose socket has failed.
//!
//! Many programs send a few writes and close without reading. The first reply then fails, and Redis
//! has executed all the writes by that time. Here most of them still wait. So a failed socket ends
//! only the replies: the connection stays, with its login and its watches, and its complete requests
//! run in order.
//!
//! | the requests stop | because |
//! |---|---|
//! | one request timeout after the failure | its client may have moved on, and a late write could undo a newer one |
//! | after BUSY, CLUSTERDOWN, UNKNOWN or MOVED | no client repeats that request, so the later ones would leave a hole |
//! | before a blocking command | its element would reach no client |

use std::time::Instant;

use super::delays::Delayed;
use super::pipeline::Pipeline;
use crate::replica::group::Input;
use crate::server::frontend::context::ConnectionContext;

impl Pipeline {
    /// Tells the router that a client with requests there may be gone. Its socket fails only after the
    /// first reply, which is too late if that is an error.
    pub fn report_hang_up(&mut self, cx: &mut ConnectionContext) {
        if self.replies.unanswered > 0 && !self.has_waiting_read() && !self.is_hang_up_reported {
            self.is_hang_up_reported = true;
            cx.common.inputs.push(Input::HungUp { connection: cx.id });
        }
    }

    /// Notes that no reply can reach the client any more.
    #[cold]
    pub fn lose_client(&mut self, cx: &ConnectionContext) {
        self.gives_up_at.get_or_insert(cx.now + cx.common.request_timeout);
        self.is_closing |= self.fence.is_up();
    }

    #[inline]
    pub fn has_lost_client(&self) -> bool {
        self.gives_up_at.is_some()
    }

    /// The time at which the connection has to end, if it has lost its client.
    #[inline]
    pub fn gives_up_at(&self) -> Option<Instant> {
        self.gives_up_at
    }

    /// Stops at WAIT or DEBUG SLEEP, which block without the router's waiters.
    pub fn stop_if_blocked(&mut self, cx: &ConnectionContext) {
        let is_paused = matches!(self.delayed, Some(Delayed::Request(..)));
        if is_paused || !self.is_stalled() || !cx.common.blocked.contains(&cx.id) {
            return;
        }
        self.is_closing = true;
        if self.replies.unanswered <= 1 {
            self.gives_up_at = Some(cx.now);
        }
    }
}
