//! Encodes the replies of a pipeline in the order of its requests, as fast as the client reads them.

use std::time::Duration;

use bytes::Buf;

use super::lone_requests;
use super::pipeline::{Pipeline, is_long_wait};
use super::replies::{Label, SlotReply};
use crate::commands::native;
use crate::protocol::{Codec, Protocol};
use crate::replica::group::ReadPermit;
use crate::request::{Reply, Request, spare};
use crate::server::frontend::context::{BYTES_PER_COMMAND, ConnectionContext};
use crate::server::frontend::net::output::{OutputQueue, large_value};

impl Pipeline {
    /// Encodes the replies that are next, until the output is so large that decoding pauses.
    pub fn encode(&mut self, cx: &mut ConnectionContext) {
        if self.replies.is_ready() {
            cx.read_clock();
        }
        self.encode_since_reading(cx);
    }

    /// Encodes replies, and uses the last reading of the clock as the time at which their requests
    /// ended. If the codec needs a further request to finish a command, as for KEYS, this submits
    /// that follow-up. After the last reply, it encodes the error that ends the connection, if
    /// there is one.
    pub(super) fn encode_since_reading(&mut self, cx: &mut ConnectionContext) {
        // One call encodes only a part, because it doesn't look at the budget.
        let part_end = self.output.remaining() + cx.common.limits.output_pause_bytes;
        let pause_bytes = self.pause_bytes(&cx.common.limits).min(part_end);
        let is_alone = self.has_lone_request();
        let holds_last_reply = self.holds_last_reply();
        let Some((protocol, codec)) = &mut self.codec else { return };
        let begun = cx.now;
        // A transaction that asks about the use of keys first sends those questions, and is itself
        // their follow-up. So it reaches the router here and not in `decode`, and `count` is told
        // below.
        let had_transaction = self.count.taken_bytes() > 0 && codec.is_in_transaction();
        let rewords = *protocol == Protocol::Resp && !is_alone;

        let before = self.output.remaining();
        let mut follow_up = None;
        let mut may_be_slow = false;
        while self.output.remaining() < pause_bytes
            && follow_up.is_none()
            && !(holds_last_reply && self.replies.count() == 1)
            && let Some(slot) = self.replies.pop()
        {
            match slot.reply.expect("the slot has a reply") {
                SlotReply::Encoded(mut bytes) => {
                    if rewords
                        && let Some(error) = lone_requests::within_pipeline(&bytes, slot.label)
                    {
                        bytes = error;
                    }
                    self.output.append(bytes, |bytes| cx.hold_shared(bytes))
                }
                SlotReply::Reply(reply) => {
                    let is_single = matches!(&reply, Reply::Answers(answers) if answers.len() == 1);
                    may_be_slow |= !is_single || slot.bytes > BYTES_PER_COMMAND;
                    let took = slot.requested_at.map(|at| begun - at);
                    let output = &mut self.output;
                    let start = output.buffer.len();
                    follow_up =
                        encode_reply(&reply, slot.label, took, *protocol, &mut **codec, output, cx);
                    if rewords && matches!(reply, Reply::Error(..)) {
                        lone_requests::reword(&mut output.buffer, start, slot.label);
                    }
                    spare::keep_reply(reply);

                    // A transaction executes local commands only now, and one may end this
                    // connection, such as CLIENT KILL. A held request has to be answered first.
                    self.is_closing |= self.held.is_none() && codec.ends_connection();
                }
            }
        }

        // The time counts as work as well, a microsecond as much as a command. A HEAD request
        // encodes a whole document only to learn its length, and a thousand of them would keep the
        // event loop busy for seconds. One small answer isn't worth reading the clock.
        let took_us = if may_be_slow { (cx.read_clock() - begun).as_micros() as usize } else { 0 };
        cx.spend(took_us, self.output.remaining() - before);

        match follow_up {
            // The wait could take forever, and the connection has to end.
            Some((_, request)) if self.is_closing && is_long_wait(&request, &codec.calls()) => {}
            // Each step waits in the queue again. KEYS may need thousands, and other clients
            // and nodes would have to wait for all of them.
            Some((label, request)) => {
                self.arrivals.forget();
                self.replies.postpone_pushed();
                self.submit(request, label, &mut ReadPermit::Denied, cx);
            }
            None if self.replies.count() > 0 || self.replies.is_ready() => {}
            None => {
                if let Some(error) = self.farewell.take() {
                    codec.farewell(&error, &mut self.output.buffer);
                }
            }
        }
        if had_transaction && !self.has_begun_request() {
            self.count.end_request();
        }
    }
}

/// Encodes and counts the reply to a request, or returns the next step of that request. `took` is
/// `None` if the request isn't timed.
#[inline(always)]
fn encode_reply(
    reply: &Reply,
    label: Label,
    took: Option<Duration>,
    protocol: Protocol,
    codec: &mut (dyn Codec + Send),
    output: &mut OutputQueue,
    cx: &mut ConnectionContext,
) -> Option<(Label, Request)> {
    // The codec forgets a request when it encodes the reply, so the slow log's copy comes first.
    let is_slow = took.is_some_and(|took| cx.common.records.slow_log.settings.is_slow(took));
    let slow_request = is_slow.then(|| match label.is_native {
        true => native::shown(label.name, protocol),
        false => codec.oldest_request(),
    });

    // A large value isn't copied: the codec encodes only the bytes around it.
    if let Some(value) = large_value(reply)
        && let Some(at) = codec.encode_around(value.len(), &mut output.buffer)
    {
        output.share(at, cx.hold_shared(value.clone()));
    } else {
        let next = codec.encode_with(reply, &mut output.buffer, cx);
        if let Some(request) = next {
            return Some((cx.label_of_next(label, &request), request));
        }
    }

    if label.is_native {
        native::count_error(label.name, reply, cx);
    }
    if let Some(took) = took {
        cx.note_reply(protocol, label, took, slow_request);
    }
    None
}
