//! A connection during a blocking command. The router waits for the keys, and the codec decodes
//! nothing meanwhile.

use bytes::Bytes;

use super::pipeline::Pipeline;
use super::replies::SlotReply;
use crate::acl::AuthContext;
use crate::protocol::Protocol;
use crate::replica::group::{Input, Ticket};
use crate::request::call::pubsub::changes_of;
use crate::request::{ErrorKind, Reply, Request};
use crate::server::frontend::common::Common;
use crate::server::frontend::context::ConnectionContext;
use crate::types::Unblock;

const HUNG_UP: &str =
    "the client has closed its sending side, not applied: keep it open during a blocking command";

impl Pipeline {
    /// Queues a request for the router, and notes whether messages may pass its reply. A
    /// blocking command of a client that has hung up is refused: it could lose an element.
    #[inline]
    pub(super) fn pass_on(
        &mut self,
        ticket: Ticket,
        request: Request,
        auth: AuthContext,
        cx: &mut ConnectionContext,
    ) {
        // A request keeps its input, and many small commands take more than that.
        self.replies.count_request(self.count.taken_bytes().max(request.size_bytes()));
        if auth.blocking_call(&request).is_some() {
            self.blocking = Some(ticket.number);
            cx.client().blocked_at = cx.now;
            cx.client().is_blocked = true;
            if self.has_hung_up {
                let refusal = Reply::Error(ErrorKind::NoLeader, HUNG_UP.to_owned());
                return self.set_reply(ticket, SlotReply::Reply(refusal), cx.common);
            }
        } else if changes_of(&request).is_some_and(|changes| changes.values().all(|is_on| !is_on)) {
            self.replies.removals.push_back(ticket.number);
        } else if matches!(&request, Request::Run { batch, .. } if batch.is_write()) {
            self.last_write = Some(ticket.number);
        }

        cx.common.inputs.push(Input::Request { ticket, request, auth });
    }

    /// Whether the router has a blocking command of this connection.
    pub fn is_blocked(&self) -> bool {
        self.blocking.is_some()
    }

    /// Whether the request with this number, or an earlier one, has no reply yet.
    pub fn awaits_reply_up_to(&self, number: u64) -> bool {
        self.replies.first_unanswered().is_some_and(|first| first <= number)
    }

    /// Ends the wait of a client that may be gone, or whose connection has to end.
    pub fn unblock_if_ending(&self, cx: &mut ConnectionContext) {
        // A request over HTTP may ask for the end of the connection after its reply.
        let closes = || self.is_closing && !matches!(self.codec, Some((Protocol::Http, _)));
        if self.blocking.is_some() && (self.has_hung_up || cx.common.is_stopping || closes()) {
            cx.common.unblock(cx.id, Unblock::Close);
        }
    }

    /// Notes the reply to a blocking command. If this node can't serve it, a Redis client loses its
    /// connection instead: workers then reconnect, whereas some of them exit after an error.
    #[inline]
    pub(super) fn end_blocking(
        &mut self,
        ticket: Ticket,
        reply: SlotReply,
        common: &mut Common,
    ) -> SlotReply {
        if self.blocking != Some(ticket.number) {
            return reply;
        }
        self.blocking = None;
        if let Some(client) = common.clients.get_mut(&ticket.connection) {
            client.is_blocked = false;
            if std::mem::take(&mut client.was_served_at_once) {
                self.replies.set_requested_at(ticket.number, client.blocked_at);
            }
        }

        let SlotReply::Reply(Reply::Error(ErrorKind::NoLeader | ErrorKind::NotServing, _)) = reply
        else {
            return reply;
        };

        // A client that has hung up may be gone, and its later requests may rely on this one.
        let is_resp = matches!(self.codec, Some((Protocol::Resp, _)));
        self.is_closing |= is_resp || self.has_hung_up;
        if is_resp { SlotReply::Encoded(Bytes::new()) } else { reply }
    }
}
