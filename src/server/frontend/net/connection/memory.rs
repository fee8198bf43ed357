//! The part of one connection in the [budget](crate::server::frontend::budget).
//!
//! A connection waits for memory in two places. Its input stays in the socket until the budget has room
//! for the announced size. And the router asks for the memory of a reply that it can't claim by itself.
//!
//! An exemption covers one request from its input to its reply. It ends when the connection's memory
//! fits the rule again, or when the connection can free nothing more by itself.

use std::io;
use std::time::{Duration, Instant};

use super::{Connection, HANG_UP_TIMEOUT};
use crate::protocol::node_context::{Buffers, NodeContext};
use crate::replica::group::requests::account::{ALWAYS_BYTES, most_bytes, needed_bytes};
use crate::replica::group::{Claim, Input};
use crate::request::event::MAX_PUSHED_BYTES;
use crate::server::frontend::buffers::BufferUsage;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::pipeline::pipeline::BUFFER_BYTES;

/// A client that has neither read nor sent for this long has stalled. One that takes a part of the
/// budget is checked again after each further such time.
pub const STALL_TIME: Duration = Duration::from_secs(1);

/// The memory that a connection holds and wants.
#[derive(Default)]
pub(super) struct Memory {
    /// Bytes of its input and replies, with those that it shares.
    buffered_bytes: usize,
    /// That size as CLIENT LIST shows it.
    shown_bytes: usize,
    /// Its part in the sums of all connections.
    usage: BufferUsage,
    /// The size up to which its input may grow, until the next request is decoded.
    pub input_claim_bytes: usize,
    /// Whether its socket isn't read, because the budget has no room for more input.
    pub awaits_input: bool,
    /// The time at which the request that is arriving first had to wait.
    unread_since: Option<Instant>,
    /// The router's claim that isn't granted yet.
    wanted_reply: Option<Claim>,
    /// The size of the router's claim that is granted.
    reply_claim_bytes: usize,
    is_in_waitlist: bool,
    exemption: Option<Exemption>,
    has_stalled: bool,
}

/// The request of a connection that doesn't count.
#[derive(Clone, Copy, Default)]
struct Exemption {
    /// The memory that was granted to the connection. It counts for whatever it holds beyond.
    bytes: usize,
    /// The request whose input may grow, if the exemption was given for input.
    request: Option<u64>,
    /// Whether it has covered a reply.
    has_reply: bool,
}

impl Connection {
    /// The memory that the connection holds or has claimed, without the parts that it shares.
    #[inline]
    fn own_bytes(&self) -> usize {
        let Memory { buffered_bytes, input_claim_bytes, reply_claim_bytes, .. } = self.memory;
        let pipeline = &self.pipeline;
        let missing_input_bytes = input_claim_bytes.saturating_sub(pipeline.input.len());
        let claimed_bytes = missing_input_bytes + reply_claim_bytes + pipeline.request_bytes();
        claimed_bytes + buffered_bytes - pipeline.unsent_bytes() + pipeline.own_unsent_bytes()
    }

    /// The same with the parts that it shares.
    fn held_bytes(&self) -> usize {
        self.own_bytes() + self.pipeline.output.whole_shared_bytes()
    }

    /// Its part in the sums of all connections.
    pub fn usage(&self) -> BufferUsage {
        self.memory.usage
    }

    pub fn has_stalled(&self) -> bool {
        self.memory.has_stalled
    }

    /// Whether the connection holds more than it always may.
    #[inline]
    pub(super) fn takes_budget(&self) -> bool {
        self.memory.usage.counted_bytes > 0 || self.memory.buffered_bytes > ALWAYS_BYTES
    }

    /// Tells the pipeline how much the budget lets it hold in this round.
    #[inline]
    pub(super) fn renew_room(&mut self, cx: &ConnectionContext) {
        let free_bytes = cx.common.buffers.free_bytes();
        self.pipeline.room_bytes = most_bytes(self.memory.usage.counted_bytes, free_bytes);
    }

    /// The free bytes that the connection needs in order to hold this many more.
    fn needed_for(&self, bytes: usize) -> usize {
        let counted_bytes = self.memory.usage.counted_bytes;
        match (self.own_bytes() + bytes).saturating_sub(ALWAYS_BYTES) {
            0 => 0,
            after_bytes => needed_bytes(counted_bytes, after_bytes - counted_bytes),
        }
    }

    /// The size that the input has to reach, with at least `more_bytes` than it has.
    fn wanted_input_bytes(&self, more_bytes: usize, cx: &ConnectionContext) -> usize {
        // A client without a login is closed before it has sent a large request.
        let announced_bytes = if cx.has_login() { self.pipeline.announced_bytes() } else { 0 };
        announced_bytes.max(self.pipeline.input.len() + more_bytes)
    }

    /// The size of a claim for that input. The options behind a large value need no second claim.
    fn input_claim_bytes(&self, more_bytes: usize, cx: &ConnectionContext) -> usize {
        let wanted_bytes = self.wanted_input_bytes(more_bytes, cx);
        let is_large_value = wanted_bytes > self.pipeline.input.len() + BUFFER_BYTES;
        if is_large_value { wanted_bytes + BUFFER_BYTES } else { wanted_bytes }
    }

    /// Whether the arriving request is large, and has outgrown its claim. So it has no known end.
    fn has_unknown_size(&self) -> bool {
        self.memory.input_claim_bytes > ALWAYS_BYTES
            || (self.takes_budget() && self.pipeline.has_long_list())
    }

    /// The free bytes that the connection needs in order to claim this much more input. A request of
    /// unknown size leaves half of the budget to others.
    fn needed_for_input(&self, bytes: usize, cx: &ConnectionContext) -> usize {
        let needed_bytes = self.needed_for(bytes);
        if !self.has_unknown_size() {
            return needed_bytes;
        }
        needed_bytes.max(cx.common.buffers.total_bytes / 2 + bytes)
    }

    /// Claims the memory for the rest of the request that is arriving. Returns the number of bytes
    /// that the next read may take, or `None` if the input has to wait in the socket.
    #[inline]
    pub(super) fn claim_input(&mut self, cx: &mut ConnectionContext) -> Option<usize> {
        // The first bytes of a request tell its size, and a connection that closes discards its input.
        if self.pipeline.arriving_request().is_none() || self.pipeline.is_closing {
            return Some(BUFFER_BYTES.max(self.pipeline.room_bytes));
        }
        self.count_memory(cx);

        let input_bytes = self.pipeline.input.len();
        let present_bytes = self.memory.input_claim_bytes.max(input_bytes);
        if self.wanted_input_bytes(1, cx) > present_bytes {
            let wanted_bytes = self.input_claim_bytes(1, cx);
            let needed_bytes = self.needed_for_input(wanted_bytes - present_bytes, cx);
            let fits = needed_bytes <= cx.common.buffers.free_bytes();
            if !fits && !self.is_exempt_for_input() {
                self.memory.awaits_input = true;
                self.memory.unread_since.get_or_insert(cx.now);
                return None;
            }
            self.memory.input_claim_bytes = wanted_bytes;
            self.note_claim(cx);
        }

        let missing_bytes = self.memory.input_claim_bytes - input_bytes;
        let mut spare_bytes =
            self.pipeline.room_bytes.saturating_sub(self.memory.usage.counted_bytes);
        if self.has_unknown_size() {
            spare_bytes = spare_bytes.min(cx.common.buffers.spare_bytes());
        }
        Some(BUFFER_BYTES.max(missing_bytes + spare_bytes))
    }

    fn is_exempt_for_input(&self) -> bool {
        let request = self.memory.exemption.and_then(|exemption| exemption.request);
        request.is_some() && request == self.pipeline.arriving_request()
    }

    /// Counts a new claim at once, so that no other connection takes the same memory.
    fn note_claim(&mut self, cx: &mut ConnectionContext) {
        let held_bytes = self.held_bytes();
        if let Some(exemption) = &mut self.memory.exemption {
            exemption.bytes = exemption.bytes.max(held_bytes);
        }
        self.count_memory(cx);
    }

    /// Ends the claim for input, because a request has left it.
    #[inline]
    pub(super) fn end_input_claim(&mut self) {
        self.memory.input_claim_bytes = 0;
        self.memory.awaits_input = false;
        self.memory.unread_since = None;
    }

    /// The time at which a connection ends whose client has hung up behind a request that had to wait.
    /// That write must not overwrite a newer value much later.
    #[inline]
    pub(super) fn drops_unread_at(&self) -> Option<Instant> {
        let since = self.memory.unread_since.filter(|_| self.ready.has_hung_up)?;
        Some(since + HANG_UP_TIMEOUT)
    }

    /// Fails if that time has come. The end of the input may have arrived only with the last read, so
    /// the socket is asked for it.
    #[inline]
    pub(super) fn check_unread_request(&mut self, cx: &ConnectionContext) -> io::Result<()> {
        let is_old =
            self.memory.unread_since.is_some_and(|since| since + HANG_UP_TIMEOUT <= cx.now);
        if is_old && (self.ready.has_hung_up || self.socket.is_at_end()) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }

    /// Takes the router's claim for a reply, or its end.
    pub fn set_reply_claim(&mut self, claim: Claim) {
        self.memory.reply_claim_bytes = 0;
        self.memory.wanted_reply = (claim.bytes > 0).then_some(claim);
    }

    /// Gives the connection the memory for which it waits. The caller has taken it off the waitlist.
    pub fn grant_memory(&mut self, is_exempt: bool, cx: &mut ConnectionContext) {
        self.memory.is_in_waitlist = false;
        if is_exempt {
            self.memory.exemption = Some(Exemption::default());
        }
        self.measure_buffers();

        if self.memory.wanted_reply.is_some() {
            return self.grant_reply(cx);
        }
        self.memory.awaits_input = false;
        self.memory.input_claim_bytes = self.input_claim_bytes(BUFFER_BYTES, cx);
        if let Some(exemption) = self.memory.exemption.as_mut().filter(|_| is_exempt) {
            exemption.request = self.pipeline.arriving_request();
        }
        self.note_claim(cx);
    }

    fn grant_reply(&mut self, cx: &mut ConnectionContext) {
        let Some(Claim { ticket, bytes }) = self.memory.wanted_reply.take() else { return };
        self.memory.reply_claim_bytes = bytes;
        if let Some(exemption) = &mut self.memory.exemption {
            exemption.has_reply = true;
        }
        self.note_claim(cx);
        cx.common.inputs.push(Input::Granted(ticket));
    }

    /// Counts the connection's memory at the end of its round, and lets it wait for what it lacks.
    #[inline]
    pub(super) fn settle_memory(&mut self, cx: &mut ConnectionContext) {
        self.count_usage(cx);
        let Memory { awaits_input, wanted_reply, is_in_waitlist, exemption, .. } = self.memory;
        if awaits_input || wanted_reply.is_some() || is_in_waitlist || exemption.is_some() {
            self.settle_exemption(cx);
            self.settle_wait(cx);
        }
    }

    #[cold]
    fn settle_exemption(&mut self, cx: &mut ConnectionContext) {
        let Some(Exemption { has_reply, .. }) = self.memory.exemption else { return };
        // The earlier requests of the connection need their replies before the exempt one can begin.
        if !has_reply || self.is_exempt_for_input() {
            self.grant_reply(cx);
        }

        let budget = &cx.common.buffers;
        let counted_bytes = self.held_bytes().saturating_sub(ALWAYS_BYTES);
        let fits = counted_bytes + budget.exempt_bytes <= budget.free_bytes();
        if fits || !self.frees_memory_by_itself(cx) {
            self.end_exemption(cx);
        }
    }

    /// Whether the exempt request arrives or runs, or its client takes a reply.
    fn frees_memory_by_itself(&self, cx: &ConnectionContext) -> bool {
        let is_blocked = cx.common.blocked.contains(&cx.id) || cx.common.clients[&cx.id].is_blocked;
        if self.is_exempt_for_input() && !is_blocked {
            return true;
        }

        let is_running =
            self.pipeline.request_bytes() > 0 && self.memory.wanted_reply.is_none() && !is_blocked;
        let has_work = is_running || self.memory.reply_claim_bytes > 0 || self.has_unsent();
        has_work && !self.pipeline.is_jammed
    }

    fn end_exemption(&mut self, cx: &mut ConnectionContext) {
        if self.memory.exemption.take().is_some() {
            cx.common.buffers.exempt_bytes = 0;
            cx.common.buffers.waitlist.exempt = None;
        }
    }

    /// Enters the connection into the waitlist with what it needs now, or takes it off.
    #[cold]
    fn settle_wait(&mut self, cx: &mut ConnectionContext) {
        let present_bytes = self.memory.input_claim_bytes.max(self.pipeline.input.len());
        // Its replies may have left it with so little that it needs no part of the budget.
        let least_bytes = self.wanted_input_bytes(1, cx).saturating_sub(present_bytes);
        self.memory.awaits_input &= !self.pipeline.is_closing && self.needed_for(least_bytes) > 0;
        let needed_bytes = match self.memory.wanted_reply {
            Some(claim) => Some(self.needed_for(claim.bytes)),
            None if self.memory.awaits_input => {
                let bytes = self.input_claim_bytes(BUFFER_BYTES, cx).saturating_sub(present_bytes);
                Some(self.needed_for_input(bytes, cx))
            }
            None => None,
        };

        self.memory.is_in_waitlist = needed_bytes.is_some();
        let waitlist = &mut cx.common.buffers.waitlist;
        match needed_bytes {
            Some(bytes) => waitlist.wait(cx.id, bytes, cx.now),
            None => waitlist.leave(cx.id),
        }
    }

    /// Notes whether the client has stalled. Returns the time of the next check, if there is one.
    #[inline]
    pub(super) fn check_stall(&mut self, cx: &mut ConnectionContext) -> Option<Instant> {
        let silent_since =
            if self.takes_budget() { self.silent_with_memory_since(cx) } else { None };
        self.set_stalled(silent_since.is_some_and(|since| since + STALL_TIME <= cx.now), cx);

        let silent_since = silent_since?;
        let past_checks = (cx.now - silent_since).div_duration_f64(STALL_TIME) as u32;
        Some(silent_since + STALL_TIME * (past_checks + 1))
    }

    /// The time since which the node waits for the client, also for the rest of a transaction.
    fn silent_with_memory_since(&self, cx: &mut ConnectionContext) -> Option<Instant> {
        // Such a client may read nothing before it has sent its whole pipeline.
        if self.memory.awaits_input && !self.ready.has_hung_up {
            return None;
        }

        let awaits_exec = self.pipeline.is_idle() && self.pipeline.has_begun_request();
        let last_active_at = cx.client().last_active_at;
        self.waits.silent_since().or(awaits_exec.then_some(last_active_at))
    }

    #[inline]
    fn set_stalled(&mut self, has_stalled: bool, cx: &mut ConnectionContext) {
        if has_stalled == self.memory.has_stalled {
            return;
        }
        self.memory.has_stalled = has_stalled;

        match has_stalled {
            true => cx.common.buffers.stalled_clients += 1,
            false => cx.common.buffers.stalled_clients -= 1,
        }
    }

    /// Updates this connection's part in the budget, before the end of its round.
    pub fn count_memory(&mut self, cx: &mut ConnectionContext) {
        self.measure_buffers();
        self.count_usage(cx);
    }

    #[inline]
    fn measure_buffers(&mut self) {
        let in_tls = self.tls.as_ref().map_or(0, |tls| tls.buffered_bytes());
        self.memory.buffered_bytes = self.pipeline.buffered_bytes() + in_tls;
    }

    /// Updates this connection's part in the budget. Its buffers have to be measured.
    #[inline]
    fn count_usage(&mut self, cx: &mut ConnectionContext) {
        let pipeline = &self.pipeline;
        let buffered_bytes =
            self.memory.buffered_bytes - pipeline.unsent_bytes() + pipeline.own_unsent_bytes();
        let counted_bytes = self.own_bytes().saturating_sub(ALWAYS_BYTES);
        let unsent_bytes = pipeline.own_unsent_bytes().min(counted_bytes);
        self.set_usage(BufferUsage { buffered_bytes, counted_bytes, unsent_bytes }, cx);

        if let Some(exemption) = self.memory.exemption {
            let exempt_bytes = exemption.bytes.min(self.held_bytes()).saturating_sub(ALWAYS_BYTES);
            cx.common.buffers.exempt_bytes = exempt_bytes;
        }
    }

    #[inline]
    fn set_usage(&mut self, usage: BufferUsage, cx: &mut ConnectionContext) {
        if usage != self.memory.usage {
            cx.common.buffers.own_usage.remove(self.memory.usage);
            cx.common.buffers.own_usage.add(usage);
            self.memory.usage = usage;
        }
    }

    /// Takes a connection that ends out of the budget.
    pub fn forget_usage(&mut self, cx: &mut ConnectionContext) {
        self.set_stalled(false, cx);
        self.set_usage(BufferUsage::default(), cx);
        self.end_exemption(cx);
        if self.memory.is_in_waitlist {
            cx.common.buffers.waitlist.leave(cx.id);
        }
    }

    /// Updates the size of this connection's buffers. Ends the connection if its unread replies exceed
    /// their limit.
    pub(super) fn count_buffers(&mut self, cx: &mut ConnectionContext) {
        self.measure_buffers();
        let total_bytes = self.memory.buffered_bytes;
        let input_bytes = self.pipeline.input.len();
        let output_bytes = self.pipeline.unsent_bytes();
        if total_bytes != std::mem::replace(&mut self.memory.shown_bytes, total_bytes) {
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
        cx.common.records.counts.evicted_clients += 1;
        cx.common.records.counts.slow_readers += 1;
        self.has_ended = true;
    }
}
