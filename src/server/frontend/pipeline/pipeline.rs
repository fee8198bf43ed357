//! The requests and replies of one client, from the bytes that it sent to the bytes that it gets.
//!
//! A pipeline recognises the protocol, decodes requests, and queues them for the router.
//! It answers a read itself if that needs no turn. It keeps the replies in the order of the
//! requests, until they are [encoded](super::encoding). It knows nothing of sockets.

use std::task::Poll;
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};

use super::codecs::authorize_request;
use super::delays::Delayed;
use super::fence::Fence;
use super::lone_requests::RequestCount;
use super::replies::{Label, ReplyQueue, SlotReply, Unforeseen};
use super::waiting_reads::Arrivals;
use super::{pauses, read_only_scripts};
use crate::acl::{AuthContext, Calls};
use crate::protocol::node_context::NodeContext;
use crate::protocol::plain_lines::LineScanner;
use crate::protocol::{Codec, Decoded, Protocol, ProtocolError};
use crate::replica::group::requests::account::ALWAYS_BYTES;
use crate::replica::group::requests::fence::asks_for_retry;
use crate::replica::group::requests::pending::reads_of;
use crate::replica::group::{ReadPermit, SharedPush, Ticket};
use crate::request::shards::Slots;
use crate::request::{Command, Request, expected, spare};
use crate::server::frontend::buffers::SHARED_FROM_BYTES;
use crate::server::frontend::common::Common;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::limits::ClientLimits;
use crate::server::frontend::net::output::OutputQueue;
use crate::tls::ClientRefusal;
use crate::util::address;

/// The size of the input and of the output buffer that an idle client keeps.
pub const BUFFER_BYTES: usize = 16 << 10;

/// The maximum size of an incomplete request of a client that still has to log in.
pub(super) const BYTES_BEFORE_LOGIN: usize = 64 << 10;

/// No request is decoded while the unanswered ones have this size. That is enough to keep the log busy.
const UNANSWERED_BYTES: usize = 4 << 20;

/// A shorter input is probably a single request, whose key would gain nothing by a prefetch.
const PREFETCH_FROM_BYTES: usize = 128;

/// The input, the requests and the replies of a client.
#[derive(Default)]
pub struct Pipeline {
    /// Bytes that were read but not decoded.
    pub input: BytesMut,
    /// Whether the input may contain a complete request.
    pub has_requests: bool,
    /// Encoded replies that aren't written to the socket yet.
    pub output: OutputQueue,
    /// Whether the connection ends once all decoded requests are answered. The rest of the input is
    /// ignored, as if it had not arrived.
    pub is_closing: bool,
    /// Whether the client has closed its sending side. It may be gone.
    pub has_hung_up: bool,
    pub(super) is_hang_up_reported: bool,
    /// Once the socket has failed, the time at which the remaining requests are dropped.
    pub(super) gives_up_at: Option<Instant>,
    /// Whether the client seems to read no reply before it has sent the rest of its pipeline. Its
    /// replies then grow up to their limit.
    pub is_jammed: bool,
    /// Why the client isn't served, if it lacks a certificate that the node demands.
    pub(in crate::server::frontend) certificate_refusal: Option<ClientRefusal>,
    /// The client's protocol and its codec, as soon as the first bytes have shown it.
    pub codec: Option<(Protocol, Box<dyn Codec + Send>)>,
    /// The search of the first plain lines, until it is clear which protocol they belong to.
    pub(super) lines: Option<LineScanner>,
    pub(super) replies: ReplyQueue,
    pub(super) delayed: Option<Delayed>,
    pub(super) arrivals: Arrivals,
    pub(super) pauses: Vec<pauses::Pause>,
    pub fence: Fence,
    pub(super) count: RequestCount,
    /// The number of the blocking command that the router has.
    pub(super) blocking: Option<u64>,
    /// The number of the last write that the router has got, unless it was a blocking command.
    pub last_write: Option<u64>,
    /// The request whose authorisation is pending, unless the codec keeps it.
    pub(super) held: Option<Box<Request>>,
    /// The slots that have left this shard, and whose shard channels the client may still have.
    lost_slots: Slots,
    /// The label of the last decoded request.
    label: Label,
    /// Whether the last request had to wait for a turn. Then the next ones probably will too, so
    /// loading their keys in advance is left to that turn.
    was_passed_on: bool,
    /// How much the budget lets its requests and replies take, beyond what a connection always may.
    pub room_bytes: usize,
    /// An error that ends the connection. The client gets it after all replies.
    pub(super) farewell: Option<ProtocolError>,
    /// Whether the client has sent bytes that aren't RESP, as opposed to a request that is too large.
    pub has_invalid_resp: bool,
}

impl Pipeline {
    /// Whether [`Self::decode`] may have anything to do.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.has_requests || self.has_waiting_read() || !self.lost_slots.is_empty()
    }

    /// Decodes and handles requests, as far as the limits and the budget allow. Returns whether
    /// there was a complete one.
    pub fn decode(&mut self, cx: &mut ConnectionContext) -> bool {
        if self.has_requests && self.codec.is_none() && !self.is_closing {
            self.recognise(cx);
        }
        if !self.lost_slots.is_empty() && self.has_room(&cx.common.limits) {
            self.leave_lost_slots(cx);
        }

        let was_large = self.input.len() > BUFFER_BYTES;
        // Nothing arrives and no turn is taken during this call, so the reads of one arrival can share a permit.
        let mut permit = self.arrivals.permit();
        self.resume_read(&mut permit, cx);

        let mut count = 0;
        while self.has_requests && self.has_room(&cx.common.limits) && cx.has_budget() {
            // The first plain lines wait until it is clear which protocol they belong to.
            if self.lines.is_some() && !self.scan_lines(cx) {
                break;
            }
            // The keys of the next requests are prefetched in groups, unless those requests will
            // probably wait, as the last one did.
            if count % expected::MOST == 0
                && self.input.len() >= PREFETCH_FROM_BYTES
                && !self.was_passed_on
                && !self.arrivals.are_used_up()
                && let Some((_, codec)) = &self.codec
            {
                cx.node.router.group().fsm().prefetch(&codec.peek_keys(&self.input));
            }

            let bytes_before = self.input.len();
            let decoded = self.decode_one(cx);
            let decoded_bytes = bytes_before.saturating_sub(self.input.len());
            self.count.note_decoded(decoded_bytes);
            if self.arrivals.note_decoded(decoded_bytes) {
                permit = self.arrivals.permit();
            }

            // A stalled codec decodes nothing even if the input has a complete request.
            self.has_requests =
                if decoded.is_some() { !self.input.is_empty() } else { self.is_stalled() };
            let Some(decoded) = decoded else {
                self.wait_for_more(cx);
                break;
            };

            self.handle(decoded, &mut permit, cx);
            if !self.has_begun_request() {
                self.count.end_request();
            }
            count += 1;
        }

        if was_large && self.input.len() <= BUFFER_BYTES {
            // An idle connection doesn't keep the memory of a large request, even if the client has
            // begun to send another one.
            self.input = BytesMut::from(&self.input[..]);
        }
        count > 0
    }

    /// Tries the read again that waits for its read index, if there is one.
    #[inline]
    fn resume_read(&mut self, permit: &mut ReadPermit, cx: &mut ConnectionContext) {
        if !self.is_read_due(cx) || !cx.has_budget() {
            return;
        }
        let Some(Delayed::Read(request, auth)) = self.delayed.take() else { return };

        self.serve_read(request, auth, permit, cx);
        if !self.has_begun_request() {
            self.count.end_request();
        }
    }

    /// Whether the last decoded command belongs to a request that the router doesn't have yet.
    #[inline]
    pub fn has_begun_request(&self) -> bool {
        matches!(self.delayed, Some(Delayed::Request(..) | Delayed::Read(..)))
            || self.codec.as_ref().is_some_and(|(_, codec)| codec.is_in_transaction())
    }

    /// Ends the subscriptions to the shard channels of the slots that have left this shard.
    #[cold]
    fn leave_lost_slots(&mut self, cx: &mut ConnectionContext) {
        let slots = std::mem::take(&mut self.lost_slots);
        let Some((_, codec)) = &mut self.codec else { return };
        if let Some(request) = codec.leave_slots(&slots, cx) {
            self.submit(request, Label::default(), &mut ReadPermit::Denied, cx);
        }
    }

    /// Waits for an authorisation, or for the rest of a request.
    fn wait_for_more(&mut self, cx: &mut ConnectionContext) {
        if cx.client().gate.wait.is_some() {
            self.delayed = Some(Delayed::Verdict);
            return;
        }

        let size = self.input.len();
        let limit = BYTES_BEFORE_LOGIN;
        if size > limit && !self.is_closing && !cx.has_login() {
            let what = "unauthenticated request";
            self.farewell = Some(ProtocolError::OverLimit { what, size, limit });
            self.is_closing = true;
        }
    }

    /// Takes one request off the input. Returns `None` if it is incomplete or invalid, or if its
    /// authorisation is pending.
    fn decode_one(&mut self, cx: &mut ConnectionContext) -> Option<Decoded> {
        let (protocol, codec) = self.codec.as_mut()?;
        let before = self.input.len();
        let mut decoded = match self.held.take() {
            Some(request) => Decoded::Request(*request),
            None => {
                // All connections share this field. It may still name the command of another
                // client, which had to wait for its authorisation.
                cx.common.decoded_command = None;
                let decoded = match codec.decode_with(&mut self.input, cx) {
                    Ok(decoded) => decoded?,
                    Err(error) => {
                        self.close_with_error(error, cx);
                        return None;
                    }
                };
                let commands = 1;
                cx.spend(commands, before - self.input.len());
                self.label = cx.count_request(*protocol, &decoded);
                decoded
            }
        };

        // The codec of RESP asks for the authorisation itself, because it executes many commands.
        if *protocol != Protocol::Resp
            && let Decoded::Request(request) = &mut decoded
        {
            match authorize_request(request, &codec.calls(), cx) {
                Poll::Ready(None) => {}
                Poll::Ready(Some(reply)) => decoded = Decoded::Reply(reply),
                Poll::Pending => {
                    // A later call authorises the request again. The PING only fills its place.
                    self.held = Some(Box::new(std::mem::replace(request, Request::Ping)));
                    return None;
                }
            }
        }

        self.is_closing |= codec.ends_connection();
        Some(decoded)
    }

    /// Ends a connection whose input is invalid. The client gets the error after all replies.
    #[cold]
    fn close_with_error(&mut self, error: ProtocolError, cx: &ConnectionContext) {
        log::info!("closing the connection of {cx}: {error}");
        self.has_invalid_resp = matches!(error, ProtocolError::Resp(_) | ProtocolError::NoBulk(_));
        self.farewell = Some(error);
        self.is_closing = true;
    }

    fn handle(&mut self, decoded: Decoded, permit: &mut ReadPermit, cx: &mut ConnectionContext) {
        let reply = match decoded {
            Decoded::Request(request) => return self.submit(request, self.label, permit, cx),
            Decoded::NoReply => return,
            Decoded::Reply(reply) => SlotReply::Reply(reply),
            Decoded::EncodedReply(bytes) => {
                // Listing ten thousand clients is as much work as thousands of commands.
                cx.spend_bytes(bytes.len());
                SlotReply::Encoded(bytes)
            }
            Decoded::DelayedReply(after, bytes) => {
                self.replies.add_slot(Unforeseen::default(), self.label, None);
                self.delayed = Some(Delayed::Reply(bytes, cx.read_clock() + after));
                cx.common.blocked.insert(cx.id);
                return;
            }
        };

        let number = self.replies.add_slot(Unforeseen::default(), self.label, None);
        self.set_reply(Ticket { connection: cx.id, number }, reply, cx.common);
    }

    /// Queues a request for the router, unless CLIENT PAUSE holds it back, or it is a read
    /// that needs no turn. In each case, it gets its slot in the order of replies.
    pub(super) fn submit(
        &mut self,
        mut request: Request,
        label: Label,
        permit: &mut ReadPermit,
        cx: &mut ConnectionContext,
    ) {
        match &mut request {
            Request::Run { batch, .. } => cx.spend_commands(batch.work()),
            // A node that asks to join may not know under which address others reach it, but this
            // connection shows where it comes from.
            Request::Join { peer_address, .. } => {
                *peer_address = address::with_host(peer_address, cx.client().address.ip());
            }
            // The next request has to be checked against the changed permissions, and to show the
            // new settings.
            Request::Secure(_) | Request::Configure(_) => cx.client().gate.is_caught_up = None,
            _ => {}
        }

        let client = cx.client();
        let auth = match &self.codec {
            Some((_, codec)) => codec.auth_context(client.gate.login),
            None => AuthContext::new(client.gate.login, Calls::Implied),
        };
        if auth.calls.is_watch() {
            // EXEC has to catch up with the writes after this WATCH, even if they arrived together.
            client.gate.is_caught_up = None;
        }
        let last_active_at = client.last_active_at;
        read_only_scripts::mark_as_reads(&mut request, &auth, cx);

        let is_paused = cx.common.pause.holds_until(&request, cx.now).is_some();
        let is_blocked = is_paused || is_long_wait(&request, &auth.calls);
        if is_blocked {
            cx.common.blocked.insert(cx.id);
        } else {
            cx.common.blocked.remove(&cx.id);
        }

        // A read may skip the turn only if no earlier request of the connection is unanswered.
        let may_skip_turn = self.replies.unanswered == 0 && reads_of(&request).is_some();
        let is_timed = !is_blocked && request.blocking_call().is_none();
        let requested_at = is_timed.then_some(last_active_at);
        let unforeseen = Unforeseen::of(&request, cx.node.has_shards());
        self.replies.add_slot(unforeseen, label, requested_at);

        if is_paused {
            self.delayed = Some(Delayed::Request(request, auth));
        } else if may_skip_turn {
            self.serve_read(request, auth, permit, cx);
        } else {
            self.queue_for_turn(request, auth, cx);
        }
    }

    /// Answers the last decoded read, lets it wait for its read index, or queues it for a turn.
    #[inline(always)]
    fn serve_read(
        &mut self,
        request: Request,
        auth: AuthContext,
        permit: &mut ReadPermit,
        cx: &mut ConnectionContext,
    ) {
        let follows_read = matches!(permit, ReadPermit::Granted(_));
        let reply = cx.node.router.try_serve_read(permit, cx.id, &request, &auth, cx.node.clock);
        let Some(reply) = reply else {
            let needs_read_index = matches!(permit, ReadPermit::NeedsReadIndex);
            if needs_read_index && self.await_read_index(&request, &auth, cx) {
                self.delayed = Some(Delayed::Read(request, auth));
                return;
            }
            return self.queue_for_turn(request, auth, cx);
        };

        self.was_passed_on = false;
        cx.common.count_reply(&reply);
        self.replies.set(self.replies.last_number(), SlotReply::Reply(reply));
        // A read such as GET takes hardly longer than reading the clock, so several such reads
        // share one reading.
        if !(follows_read && is_one_quick_read(&request)) {
            cx.read_clock();
        }
        spare::keep_request(request);
        // Encoding the reply now frees its memory for the next one. But it isn't known yet whether a
        // fence has to hold it back.
        if !self.fence.is_up() {
            self.encode_since_reading(cx);
        }
    }

    /// Queues the last decoded request for the router.
    #[inline]
    fn queue_for_turn(&mut self, request: Request, auth: AuthContext, cx: &mut ConnectionContext) {
        self.was_passed_on = true;

        let ticket = Ticket { connection: cx.id, number: self.replies.last_number() };
        self.report_wait(ticket, &request, cx);
        self.pass_on(ticket, request, auth, cx);
    }

    /// Stores the reply to a request, without encoding it yet.
    pub fn set_reply(&mut self, ticket: Ticket, reply: SlotReply, common: &mut Common) {
        if let SlotReply::Reply(reply) = &reply {
            self.fence.note_reply(ticket.number, reply);
            self.is_closing |= self.has_lost_client() && asks_for_retry(reply);
        }

        let reply = self.end_blocking(ticket, reply, common);
        self.replies.set(ticket.number, reply);
        if !self.replies.removals.is_empty() {
            self.replies.removals.retain(|&number| number != ticket.number);
        }

        // Only the last request of a client can block it.
        if ticket.number == self.replies.last_number() {
            common.blocked.remove(&ticket.connection);
        }
    }

    /// Sends messages behind the replies to all decoded requests, but not behind a blocked one. An
    /// invalidation names a reply that it has to precede.
    pub fn push(&mut self, push: &SharedPush, cx: &ConnectionContext) {
        let Some((_, codec)) = &self.codec else { return };
        let Some(resp3) = codec.pushes_resp3() else { return };
        if !push.lost_slots.is_empty() {
            self.lost_slots = self.lost_slots.with(&push.lost_slots);
        }

        // The removals that this message confirms have taken effect, so it follows their replies.
        while let Some(&number) = self.replies.removals.front()
            && Some(number) <= push.confirms
        {
            self.replies.removals.pop_front();
        }

        let message = if resp3 { &push.resp3 } else { &push.resp2 };
        if self.is_closing || message.is_empty() {
            return;
        }

        let counted = |part: &Bytes| match part.len() >= SHARED_FROM_BYTES {
            true => cx.hold_shared(part.clone()),
            false => part.clone(),
        };
        let parts = [counted(message), counted(&push.tail)];
        let is_blocked = || cx.common.blocked.contains(&cx.id);
        match push.precedes {
            Some(number) => self.replies.push_before(number, parts),
            None => self.replies.push(parts, || self.blocking.is_some() || is_blocked()),
        }
    }

    /// Bytes of pushed messages for which the output has had no room yet.
    pub fn pushed_bytes(&self) -> usize {
        self.replies.pushed_bytes
    }

    /// The size of unread replies at which no more are made. It grows with the input that waits:
    /// if a client sends many writes before it reads, their replies take less memory than they do.
    pub(super) fn pause_bytes(&self, limits: &ClientLimits) -> usize {
        if self.is_jammed { usize::MAX } else { limits.output_pause_bytes.max(self.input.len()) }
    }

    /// Whether the last request waits for its authorisation.
    pub fn awaits_verdict(&self) -> bool {
        matches!(self.delayed, Some(Delayed::Verdict))
    }

    /// Whether the connection has neither a request nor a reply.
    pub fn is_idle(&self) -> bool {
        self.input.is_empty() && self.replies.count() == 0 && self.delayed.is_none()
    }

    /// Whether the next reply is known, and the output has room for it.
    pub fn can_encode(&self, limits: &ClientLimits) -> bool {
        self.has_ready_reply() && self.output.remaining() < self.pause_bytes(limits)
    }

    /// Whether a reply or a message can be encoded next.
    #[inline]
    fn has_ready_reply(&self) -> bool {
        self.replies.is_ready() && !(self.holds_last_reply() && self.replies.count() == 1)
    }

    /// Whether another request may be decoded.
    pub fn has_room(&self, limits: &ClientLimits) -> bool {
        !self.is_closing
            && self.replies.count() < limits.pipeline_requests
            && self.unsent_bytes() + self.replies.expected_bytes < self.pause_bytes(limits)
            && self.replies.expected_bytes < limits.output_pause_bytes
            && self.replies.request_bytes < UNANSWERED_BYTES
            && self.is_within_budget(self.replies.request_bytes + self.unsent_bytes())
            && self.pauses.is_empty()
            && !self.is_stalled()
    }

    /// Whether a connection may make more requests or replies while it holds this many bytes of them.
    #[inline]
    pub(super) fn is_within_budget(&self, bytes: usize) -> bool {
        bytes < ALWAYS_BYTES + self.room_bytes || self.is_jammed
    }

    /// Bytes of the requests that the router has.
    #[inline]
    pub fn request_bytes(&self) -> usize {
        self.replies.request_bytes
    }

    /// Whether nothing is decoded until an earlier request is finished, such as WAIT or KEYS.
    pub fn is_stalled(&self) -> bool {
        let awaits_reply = || self.codec.as_ref().is_some_and(|(_, codec)| codec.awaits_reply());
        self.delayed.is_some() || (self.replies.count() > 0 && awaits_reply())
    }

    /// Whether there are replies to write, encoded or not.
    pub fn has_unsent(&self) -> bool {
        let has_farewell = self.farewell.is_some() && self.replies.count() == 0;
        self.output.has_remaining() || self.has_ready_reply() || has_farewell
    }

    /// Whether the last reply of the connection is written.
    pub fn is_finished(&self) -> bool {
        self.is_closing && self.replies.count() == 0 && !self.has_unsent()
    }

    /// Bytes of replies and pushed messages that aren't written to the socket yet.
    pub fn unsent_bytes(&self) -> usize {
        self.output.remaining() + self.replies.bytes + self.replies.pushed_bytes
    }

    /// The memory of these replies and messages, without the shared parts.
    #[inline]
    pub fn own_unsent_bytes(&self) -> usize {
        self.output.own_bytes() + self.replies.bytes + self.replies.pushed_own_bytes
    }

    /// The size that the input will have at least when its request is complete, or 0 if that isn't known.
    pub fn announced_bytes(&self) -> usize {
        self.codec.as_ref().map_or(0, |(_, codec)| codec.announced_bytes())
    }

    /// Whether the arriving request has so many arguments that they are packed as they arrive.
    pub fn has_long_list(&self) -> bool {
        self.codec.as_ref().is_some_and(|(_, codec)| codec.has_long_list())
    }

    /// Bytes of all requests and replies that the pipeline holds.
    pub fn buffered_bytes(&self) -> usize {
        self.waiting_bytes() + self.codec.as_ref().map_or(0, |(_, codec)| codec.buffered_bytes())
    }

    /// Bytes of the requests and replies that wait. An open transaction has a limit of its own.
    pub fn waiting_bytes(&self) -> usize {
        let delayed = self.delayed.as_ref().map_or(0, |delayed| match delayed {
            Delayed::Verdict => self.held.as_ref().map_or(0, |request| request.size_bytes()),
            Delayed::Request(request, _) | Delayed::Read(request, _) => request.size_bytes(),
            Delayed::Reply(bytes, _) => bytes.len(),
        });
        self.input.len() + self.unsent_bytes() + delayed
    }
}

fn is_one_quick_read(request: &Request) -> bool {
    match reads_of(request).map(|batch| &batch.commands[..]) {
        Some([Command::Get(_)]) => true,
        Some([Command::Call(call)]) => call.args().len() <= 3 && call.visited_rows() == 0,
        _ => false,
    }
}

/// Whether a request is a step of WAIT or WAITAOF that may be repeated without end. In a transaction,
/// they take one short step, and the reply to EXEC depends on it.
#[inline]
pub(super) fn is_long_wait(request: &Request, calls: &Calls) -> bool {
    matches!(request, Request::AwaitDurable { .. }) && !matches!(calls, Calls::Many(_))
}
