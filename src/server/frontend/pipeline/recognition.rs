//! Finds out from the first bytes of a connection which protocol it speaks.

use super::codecs::{http_codec, new_codec, port_of};
use super::pipeline::{BYTES_BEFORE_LOGIN, Pipeline};
use super::replies::ReplyQueue;
use crate::acl::exposure::DENIED;
use crate::commands::state::Port;
use crate::protocol::node_context::NodeContext;
use crate::protocol::plain_lines::{Finding, LineScanner};
use crate::protocol::{Protocol, Recognition, recognise};
use crate::replica::peer::JOIN_QUESTION;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::net::refusal::refusal_with_line;
use crate::util::address;

/// Searching this many bytes of plain lines takes at most as long as executing one command.
const SCANNED_BYTES_PER_COMMAND: usize = 64;

/// The answer of the sentinel port to HTTP and to the binary protocol.
const ONLY_A_SENTINEL: &str = "-ERR this port is only a sentinel: use the port of --listen\r\n";

/// Whether protected mode keeps this client out. As in Redis, a client that is served stays so.
fn is_denied(cx: &mut ConnectionContext) -> bool {
    let client = cx.client();
    let is_remote = address::is_remote(client.address.ip(), client.local_address.ip());
    is_remote && cx.common.exposure.is_protected(cx.common.logins.users())
}

impl Pipeline {
    /// Creates the codec for the client's protocol, if enough bytes have arrived to tell. A client
    /// that can't be served gets a refusal instead, and its connection ends.
    pub(super) fn recognise(&mut self, cx: &mut ConnectionContext) {
        // A joining node knows only the client port, and asks there for the address of the peer
        // port.
        if self.input.starts_with(JOIN_QUESTION.as_bytes()) {
            self.is_closing = true;
            let answer = format!("{JOIN_QUESTION}{}\n", cx.common.peer_address);
            return self.output.buffer.extend_from_slice(answer.as_bytes());
        }

        let protocol = match recognise(&self.input) {
            Recognition::NeedMore => return,
            Recognition::Protocol(protocol) => protocol,
            Recognition::Close(reason) => {
                log::info!("closing the connection of {cx}: {reason}");
                self.is_closing = true;
                return self.output.buffer.extend_from_slice(&reason.farewell(cx));
            }
        };
        if let Some(why) = self.certificate_refusal.as_ref().map(ToString::to_string) {
            return self.serve_only_probes(protocol, &why, &format!("ERR {why}"), cx);
        }
        if is_denied(cx) {
            return self.serve_only_probes(protocol, DENIED, DENIED, cx);
        }

        let protocol = match (port_of(cx), protocol) {
            // Plain lines are inline commands of Redis there, such as the PING of a health check.
            (Port::Sentinel, Protocol::Resp | Protocol::Text) => Protocol::Resp,
            (Port::Sentinel, _) => {
                log::info!("closing the connection of {cx}: the sentinel port speaks only RESP");
                self.is_closing = true;
                return self.output.buffer.extend_from_slice(ONLY_A_SENTINEL.as_bytes());
            }
            _ => protocol,
        };

        self.lines = (protocol == Protocol::Text).then(LineScanner::default);
        self.codec = Some((protocol, new_codec(protocol, cx)));
        // Plain lines may still turn out to be RESP, which has the largest replies.
        self.replies = ReplyQueue::new(cx.common.limits.of(Protocol::Resp).reply_bytes);
    }

    /// Refuses a client that lacks the demanded certificate, or that protected mode keeps out. Only HTTP
    /// has requests that any client may make, so there the codec refuses all others. `line` is the
    /// error in RESP.
    #[cold]
    fn serve_only_probes(
        &mut self,
        protocol: Protocol,
        why: &str,
        line: &str,
        cx: &mut ConnectionContext,
    ) {
        if protocol == Protocol::Http && port_of(cx) != Port::Sentinel {
            self.codec = Some((protocol, Box::new(http_codec(cx).only_for_probes(why.to_owned()))));
            self.replies = ReplyQueue::new(cx.common.limits.of(protocol).reply_bytes);
            return;
        }

        log::info!("closing the connection of {cx}: {why}");
        self.is_closing = true;
        self.output.buffer.extend_from_slice(&refusal_with_line(&self.input, 403, why, line));
    }

    /// Changes the codec if the plain lines turn out not to be the text protocol's. Returns whether
    /// the next line can be decoded.
    #[cold]
    pub(super) fn scan_lines(&mut self, cx: &mut ConnectionContext) -> bool {
        let Some(scanner) = &mut self.lines else { return true };
        if self.held.is_some() {
            return true;
        }

        let before = scanner.scanned_bytes;
        let max_bytes = if cx.has_login() { usize::MAX } else { BYTES_BEFORE_LOGIN };
        let finding = scanner.scan(&self.input, cx.common.limits.plain_lines, max_bytes);
        cx.spend_commands((scanner.scanned_bytes - before) / SCANNED_BYTES_PER_COMMAND);

        match finding {
            Finding::Ping => return true,
            Finding::Protocol(Protocol::Text) => {}
            // The text codec still has to encode the reply to a PING.
            Finding::Protocol(_) if self.replies.count() > 0 => return false,
            Finding::Protocol(protocol) => self.codec = Some((protocol, new_codec(protocol, cx))),
            Finding::Shared if cx.common.limits.plain_lines_wait.is_zero() => {}
            Finding::Shared | Finding::Incomplete => {
                self.has_requests = false;
                return false;
            }
        }

        self.lines = None;
        true
    }

    /// Whether complete lines wait, because what follows them may show that they are inline
    /// commands of Redis.
    pub fn is_looking_ahead(&self) -> bool {
        !self.has_requests && self.lines.as_ref().is_some_and(|lines| lines.scanned_bytes > 0)
    }

    /// Gives the waiting lines to the text protocol.
    pub fn stop_looking_ahead(&mut self) {
        self.lines = None;
        self.has_requests = true;
    }
}
