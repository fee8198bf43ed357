//! The requests of one connection and their replies, in order.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::delayed::Delayed;
use crate::protocol::{Codec, ProtocolError};
use crate::request::{Expected, Reply, Request};
use crate::server::client_registry::ClientContext;
use crate::server::config::ClientLimits;

/// The size that is expected of the first value that a client reads.
const FIRST_VALUE_BYTES: usize = 256 << 10;

/// The smallest size that is expected of a value.
const MIN_VALUE_BYTES: usize = 4 << 10;

/// An idle connection keeps memory for this many slots.
const KEPT_SLOTS: usize = 64;

/// The input, the requests and the replies of a connection.
#[derive(Default)]
pub struct State {
    /// The codec, as soon as the client's protocol is known.
    pub codec: Option<Box<dyn Codec>>,
    /// One slot for each request whose reply isn't encoded yet, the oldest first.
    pub slots: VecDeque<Slot>,
    /// The number of the request in the first slot.
    pub first_number: u64,
    /// Number of slots without a reply.
    pub unanswered: usize,
    /// Bytes that were read but not decoded.
    pub input: BytesMut,
    /// Encoded replies that aren't written to the socket yet.
    pub output: BytesMut,
    /// A request that the codec needs to have executed before it can encode the next reply.
    pub follow_up: Option<Request>,
    /// The last decoded request or its reply, with its number, if it has to wait.
    pub delayed: Option<(u64, Delayed)>,
    /// Bytes of the replies in the slots.
    pub unencoded_bytes: usize,
    /// Bytes that the missing replies are expected to have.
    pub expected_bytes: usize,
    /// The expected size of the next value, which follows the largest of the last values.
    pub value_bytes: usize,
    /// An error that ends the connection. The client gets it after all replies.
    pub farewell: Option<ProtocolError>,
    /// Whether the connection ends once all requests are answered and all replies are written.
    /// Nothing more is read.
    pub closing: bool,
    /// Whether it then closes at once, instead of waiting for the client to close.
    closes_at_once: bool,
    /// Whether the node is stopping, so that a client has little time to read its replies.
    pub is_shutting_down: bool,
    /// Whether the connection has to end now, without further replies.
    pub broken: bool,
}

/// The reply to a request, as it waits in its slot.
pub enum SlotReply {
    /// A reply that the codec has to encode.
    Reply(Reply),
    /// A reply that is encoded already.
    Encoded(Bytes),
}

/// The place of a request's reply in the order of replies.
pub struct Slot {
    /// The reply, as soon as it is known.
    pub reply: Option<SlotReply>,
    /// Maximum number of values in the reply.
    pub values: usize,
    /// The size of the reply, or its expected size.
    pub bytes: usize,
    /// When the request arrived. `None` if its duration doesn't count, because the codec answered
    /// it, or because it waits on purpose, for replicas or for the end of a pause.
    pub requested_at: Option<Instant>,
}

impl State {
    /// Creates the state of a new connection.
    pub fn new() -> Self {
        Self { value_bytes: FIRST_VALUE_BYTES, ..Self::default() }
    }

    /// Reads no more, and closes the connection as soon as all replies are written.
    pub fn close_without_waiting(&mut self) {
        (self.closing, self.closes_at_once) = (true, true);
    }

    /// Does the same for a node that is stopping, which also gives the client less time to read.
    pub fn close_for_shutdown(&mut self) {
        self.close_without_waiting();
        self.is_shutting_down = true;
    }

    /// Whether the connection closes without waiting for the client to close.
    pub fn closes_without_waiting(&self) -> bool {
        self.closes_at_once || self.broken
    }

    /// Frees all buffers, after everything was written.
    pub fn free_buffers(&mut self) {
        *self = Self { closing: true, ..Self::new() };
    }

    /// Encodes the replies at the front of the slots, until the output is so large that reading
    /// pauses. Calls `note_reply` with the duration of each request, and with the request itself if
    /// `is_slow` returns true.
    pub fn encode_answered<'a>(
        &mut self,
        limits: &ClientLimits,
        now: Instant,
        context: impl Fn() -> ClientContext<'a>,
        is_slow: impl Fn(Duration) -> bool,
        note_reply: impl Fn(Duration, Option<Box<[u8]>>),
    ) {
        let Some(codec) = &mut self.codec else { return };
        while self.output.len() < limits.output_pause_bytes
            && self.follow_up.is_none()
            && let Some(slot) = self.slots.pop_front_if(|slot| slot.reply.is_some())
        {
            self.first_number += 1;
            self.unencoded_bytes -= slot.bytes;
            match slot.reply.expect("the slot has a reply") {
                SlotReply::Reply(reply) => {
                    let took = slot.requested_at.map(|at| now.saturating_duration_since(at));
                    let slow = took.filter(|&took| is_slow(took));
                    let request = slow.map(|_| codec.oldest_request());
                    self.follow_up = codec.encode_with(&reply, &mut self.output, &mut context());
                    if let (None, Some(took)) = (&self.follow_up, took) {
                        note_reply(took, request);
                    }
                }
                SlotReply::Encoded(bytes) => self.output.extend_from_slice(&bytes),
            }
            // A transaction executes local commands only now, and one may end this connection,
            // such as CLIENT KILL.
            self.closing |= codec.ends_connection();
        }
        if self.slots.is_empty() && self.slots.capacity() > KEPT_SLOTS {
            self.slots.shrink_to(KEPT_SLOTS);
        }
        if self.slots.is_empty()
            && self.follow_up.is_none()
            && let Some(error) = self.farewell.take()
        {
            codec.farewell(&error, &mut self.output);
        }
    }

    /// Adds a slot for a request and returns the number of that request.
    pub fn add_slot(&mut self, requested_at: Option<Instant>, values: usize, bytes: usize) -> u64 {
        self.unanswered += 1;
        self.slots.push_back(Slot { reply: None, values, bytes, requested_at });
        self.last_number()
    }

    /// The number of the last decoded request. Only this one may be blocked.
    pub fn last_number(&self) -> u64 {
        self.first_number + self.slots.len() as u64 - 1
    }

    /// Keys that the next requests will probably read.
    pub fn expected_keys(&self) -> Expected<'_> {
        match &self.codec {
            Some(codec) if !self.input.is_empty() => codec.peek_keys(&self.input),
            _ => Expected::default(),
        }
    }

    /// Whether another request may be decoded.
    pub fn has_room(&self, limits: &ClientLimits) -> bool {
        self.slots.len() < limits.pipeline_requests
            && self.unsent_bytes() + self.expected_bytes < limits.output_pause_bytes
            && !self.is_stalled()
    }

    /// Whether nothing is read until an earlier request is finished.
    pub fn is_stalled(&self) -> bool {
        let awaits_reply = || self.codec.as_ref().is_some_and(|codec| codec.awaits_reply());
        self.delayed.is_some() || (!self.slots.is_empty() && awaits_reply())
    }

    /// Bytes of replies that aren't written to the socket yet.
    pub fn unsent_bytes(&self) -> usize {
        self.output.len() + self.unencoded_bytes
    }

    /// Stores the reply to a request, which has this many bytes.
    pub fn set_reply(&mut self, number: u64, reply: SlotReply, bytes: usize) {
        let index = usize::try_from(number - self.first_number).expect("slots are in memory");
        let slot = &mut self.slots[index];
        self.expected_bytes -= std::mem::replace(&mut slot.bytes, bytes);
        self.unencoded_bytes += bytes;
        slot.reply = Some(reply);
        self.unanswered -= 1;
        if let Some(each) = bytes.checked_div(slot.values) {
            let decayed = self.value_bytes - self.value_bytes / 16;
            self.value_bytes = each.max(decayed).max(MIN_VALUE_BYTES);
        }
    }

    /// Whether there are replies to write, encoded or not.
    pub fn has_unwritten(&self) -> bool {
        let has_farewell = self.farewell.is_some() && self.slots.is_empty();
        let is_answered = self.slots.front().is_some_and(|slot| slot.reply.is_some());
        !self.output.is_empty() || is_answered || has_farewell
    }
}
