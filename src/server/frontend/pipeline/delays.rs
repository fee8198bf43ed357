//! A request or a reply that waits in its pipeline, and holds back the later ones.

use std::time::Instant;

use bytes::Bytes;

use super::pipeline::Pipeline;
use super::replies::SlotReply;
use crate::acl::AuthContext;
use crate::replica::group::Ticket;
use crate::request::Request;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::logins::gate::Wait;

/// The last decoded request, if it can't be executed or answered yet.
pub(super) enum Delayed {
    /// A request that waits for the end of a CLIENT PAUSE.
    Request(Request, AuthContext),
    /// A read that [waits for its read index](super::waiting_reads).
    Read(Request, AuthContext),
    /// A request whose authorisation is pending. It has no slot yet.
    Verdict,
    /// The reply to DEBUG SLEEP, which is sent at this time.
    Reply(Bytes, Instant),
}

impl Pipeline {
    /// Executes the delayed request or releases the delayed reply, if it is due. If it isn't,
    /// returns when it will be.
    pub fn release_delayed(&mut self, cx: &mut ConnectionContext) -> Option<Instant> {
        let until = match self.delayed.as_ref()? {
            Delayed::Verdict => return self.await_verdict(cx),
            // The front end has one timer for all such reads, and decoding resumes them.
            Delayed::Read(..) => return None,
            Delayed::Request(request, _) => cx.common.pause.holds_until(request, cx.now),
            // If the node stops, the reply is due at once.
            Delayed::Reply(_, at) => (cx.now < *at && !self.is_closing).then_some(*at),
        };
        if until.is_some() {
            return until;
        }

        let ticket = Ticket { connection: cx.id, number: self.replies.last_number() };
        match self.delayed.take()? {
            Delayed::Verdict | Delayed::Read(..) => {}
            Delayed::Request(request, auth) => {
                if !matches!(request, Request::AwaitDurable { .. }) {
                    cx.common.blocked.remove(&cx.id);
                }
                self.pass_on(ticket, request, auth, cx);
                self.count.end_request();
            }
            Delayed::Reply(bytes, _) => {
                self.set_reply(ticket, SlotReply::Encoded(bytes), cx.common)
            }
        }
        None
    }

    /// Lets decoding proceed once the gate has stopped waiting. Returns the end of a delay.
    fn await_verdict(&mut self, cx: &mut ConnectionContext) -> Option<Instant> {
        let now = cx.now;
        let gate = &mut cx.client().gate;
        gate.update_wait(now);
        if gate.wait.is_none() {
            self.delayed = None;
            self.has_requests = true;
        }
        if let Some(Wait::Delay(until)) = gate.wait { Some(until) } else { None }
    }
}
