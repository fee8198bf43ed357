//! Decides when a connection that makes no progress is closed.
//!
//! A client may pause in the middle of a request, or with unread replies. If it speaks RESP and has
//! logged in, it is closed for that only when its memory is needed, or by the setting `timeout`.

use std::time::Instant;

use super::{
    Connection, FAREWELL_TIMEOUT, FIRST_LINE_TIMEOUT, HANG_UP_TIMEOUT, LOGIN_TIMEOUT, earlier,
};
use crate::protocol::Protocol;
use crate::protocol::node_context::NodeContext;
use crate::server::frontend::context::ConnectionContext;

/// The times since which a connection has been waiting. `None` if it doesn't wait.
#[derive(Default)]
pub(super) struct Waits {
    /// For more of a request, or for any byte while it lingers.
    pub input: Option<Instant>,
    /// For the client to read its replies. Each write and each read resets it.
    pub output: Option<Instant>,
    /// For room in a full socket. Only a write resets it.
    pub room: Option<Instant>,
    /// For a stalled request of a client that has hung up.
    pub stalled: Option<Instant>,
    /// For room for the input behind a blocking command.
    pub unread: Option<Instant>,
    /// For the next request.
    pub idle: Option<Instant>,
    /// For a line that shows which protocol the first plain lines belong to.
    pub lines: Option<Instant>,
    /// For the first login.
    pub login: Option<Instant>,
}

impl Waits {
    /// The time since which the client has neither sent nor read, if the node waits for either.
    #[inline]
    pub fn silent_since(&self) -> Option<Instant> {
        self.input.max(self.output)
    }
}

impl Connection {
    /// Starts and stops the timeouts in [`Waits`]. Returns the time at which the connection is
    /// closed unless it makes progress.
    pub(super) fn close_deadline(&mut self, cx: &ConnectionContext) -> Option<Instant> {
        let pipeline = &self.pipeline;
        let limits = &cx.common.limits;
        let has_input = !pipeline.input.is_empty()
            || self.tls.as_ref().is_some_and(|tls| tls.has_partial_record());
        // If the pipeline has room, the input that is left in it is an incomplete request.
        let is_partial = (has_input && pipeline.has_room(limits) && !self.memory.awaits_input)
            || self.tls.as_ref().is_some_and(|tls| tls.is_handshaking());
        let has_unsent = self.has_unsent();
        let is_abandoned = self.ready.has_hung_up && pipeline.is_stalled();
        let is_idle = has_idle_timeout(cx) && pipeline.is_idle() && !has_unsent;

        // While the connection waits for a new budget, the delay isn't the client's fault.
        let is_served = cx.has_budget() || !self.has_work(cx);
        // Each wait keeps its start for as long as its condition holds.
        let update_wait = |since: &mut Option<Instant>, is_waiting: bool| {
            *since = (is_waiting && is_served).then(|| since.unwrap_or(cx.now));
        };
        update_wait(&mut self.waits.input, is_partial || self.lingering.is_some());
        update_wait(&mut self.waits.output, has_unsent);
        update_wait(&mut self.waits.stalled, is_abandoned);
        update_wait(&mut self.waits.idle, is_idle);
        let needs_login =
            !cx.has_login() && !cx.common.clients[&cx.id].gate.had_login && !cx.is_sentinel_guest();
        self.waits.login = needs_login.then(|| self.waits.login.unwrap_or(cx.now));

        let deadlines = [
            self.lingering.map(|lingering| lingering.until),
            pipeline.gives_up_at(),
            self.drops_unread_at(),
            self.silence_deadline(cx),
            self.waits.stalled.map(|since| since + HANG_UP_TIMEOUT),
            self.waits.idle.map(|since| since + limits.idle_timeout),
            self.waits.login.map(|since| since + LOGIN_TIMEOUT),
        ];
        deadlines.into_iter().fold(None, earlier)
    }

    /// The time at which a client is closed that doesn't finish its request, or read its replies.
    #[inline]
    fn silence_deadline(&self, cx: &ConnectionContext) -> Option<Instant> {
        let silent_since = self.waits.silent_since()?;
        let limits = &cx.common.limits;
        let input_timeout = match (self.lingering, &self.pipeline.codec) {
            (Some(_), _) => FAREWELL_TIMEOUT,
            (None, None) => FIRST_LINE_TIMEOUT,
            (None, Some(_)) => limits.partial_request_timeout,
        };
        let output_timeout =
            if cx.common.is_stopping { FAREWELL_TIMEOUT } else { limits.slow_reader_timeout };
        let by_limits = earlier(
            self.waits.input.map(|since| since + input_timeout),
            self.waits.output.map(|since| since + output_timeout),
        );

        let may_pause = matches!(self.pipeline.codec, Some((Protocol::Resp, _)))
            && !self.pipeline.is_closing
            && cx.has_login();
        if !may_pause {
            return by_limits;
        }

        // The checks for a stall repeat this test for a client with large buffers.
        let is_memory_needed = self.takes_budget()
            && cx.common.buffers.usage().counted_bytes > 2 * limits.buffers_per_client_bytes();
        let by_setting = has_idle_timeout(cx).then(|| silent_since + limits.idle_timeout);
        earlier(by_limits.filter(|_| is_memory_needed), by_setting)
    }
}

/// Whether the setting `timeout` is on, and applies to the client.
#[inline]
fn has_idle_timeout(cx: &ConnectionContext) -> bool {
    if cx.common.limits.idle_timeout.is_zero() {
        return false;
    }
    let client = &cx.common.clients[&cx.id];
    !client.is_monitor && !client.description.is_subscriber()
}
