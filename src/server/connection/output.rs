//! The output side of a connection: encodes replies in the order of the requests and writes them
//! to the socket.

use std::io;

use bytes::{Buf, BytesMut};
use tokio::time::Instant;

use super::state::{SlotReply, State};
use super::{Connection, READ_BYTES};
use crate::group::ReadPermit;
use crate::request::{Reply, Request};

/// Bytes that are written to one client before other tasks run.
const WRITE_BYTES: usize = 256 << 10;

impl Connection {
    /// Stores the reply to a request, without writing it yet.
    pub fn add_reply(&self, number: u64, reply: Reply) {
        self.set_reply(&mut self.state.borrow_mut(), number, SlotReply::Reply(reply));
    }

    pub(super) fn set_reply(&self, state: &mut State, number: u64, reply: SlotReply) {
        let bytes = match &reply {
            // The client gets an error instead of a reply that exceeds the limit.
            SlotReply::Reply(reply) => reply.size_bytes().min(self.hub.protocol.reply_bytes),
            SlotReply::Encoded(bytes) => bytes.len(),
        };
        state.set_reply(number, reply, bytes);
        if number == state.last_number() {
            self.hub.registry.set_blocked(&self.client_entry, false);
        }
    }

    /// Writes the replies that are ready, outside the connection's task. If the socket is full, the
    /// task writes the rest.
    pub fn write_replies(&self) {
        let flushed = self.flush();
        let mut state = self.state.borrow_mut();
        state.broken |= flushed.is_err();
        if state.broken || state.closing || state.has_unwritten() || self.paused.get() {
            self.wake.notify_one();
        }
    }

    /// Writes replies as far as the socket and the budget allow, then decodes requests that had to
    /// wait for that.
    pub(super) fn flush(&self) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        self.write(&mut state)?;
        if state.output.is_empty() && state.output.capacity() > READ_BYTES {
            state.output = BytesMut::new();
        }
        // A complete request may have waited until there was room for its reply.
        if !state.input.is_empty() && !state.closing {
            self.decode(&mut state);
        }
        self.update_buffered_bytes(&mut state);
        Ok(())
    }

    fn write(&self, state: &mut State) -> io::Result<()> {
        let mut written_bytes = 0;
        while state.has_unwritten() && written_bytes < WRITE_BYTES {
            if !self.hub.has_budget() {
                self.defer();
                break;
            }
            self.encode(state);
            let some = state.output.len().min(WRITE_BYTES);
            match self.stream.try_write(&state.output[..some]) {
                Ok(count) => {
                    self.hub.spend(0, count);
                    state.output.advance(count);
                    written_bytes += count;
                    self.unsent_since.set(None);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Encodes replies into the output. Passes on the request that the codec needs for the next
    /// reply, if any.
    pub(super) fn encode(&self, state: &mut State) {
        let (before, now) = (state.output.len(), Instant::now());
        let is_slow = |took| self.hub.registry.slow_log.borrow().is_slow(took);
        state.encode_answered(
            &self.hub.limits,
            now,
            || self.context(),
            is_slow,
            |took, request| {
                self.hub.registry.note_reply(&self.client_entry, took, request);
            },
        );
        // The time counts as work as well, a microsecond as much as a command. A HEAD request
        // encodes a whole document only to learn its length, and a thousand of them would keep the
        // event loop busy for seconds.
        self.hub.spend(now.elapsed().as_micros() as usize, state.output.len() - before);
        match state.follow_up.take() {
            // The wait could take forever, and the connection has to end.
            Some(Request::AwaitDurable { .. }) if state.closing => {}
            // Each step takes a turn of its own. KEYS may need thousands, and other clients and
            // nodes would have to wait for all of them.
            Some(request) => self.handle_request(state, request, &mut ReadPermit::Denied),
            None => {}
        }
    }

    /// Updates this connection's share of the bytes in all buffers. Closes the connection if its
    /// unread replies exceed their limit, or if its share has grown while all buffers together
    /// exceed theirs.
    pub(super) fn update_buffered_bytes(&self, state: &mut State) {
        let in_codec = state.codec.as_ref().map_or(0, |codec| codec.buffered_bytes());
        let delayed = state.delayed.as_ref().map_or(0, |(_, delayed)| delayed.size_bytes());
        let now = state.input.len() + state.unsent_bytes() + in_codec + delayed;
        let before = self.buffered_bytes.replace(now);
        let has_room = self.hub.update_buffered_bytes(before, now);
        let reason = if !has_room && now > before && now > READ_BYTES {
            let limit = self.hub.limits.buffers_total_bytes >> 20;
            format!("the requests and replies of all clients together exceed {limit} MiB")
        } else if state.unsent_bytes() > self.hub.limits.output_limit_bytes {
            let limit = self.hub.limits.output_limit_bytes >> 20;
            format!("it has more than {limit} MiB of unread replies; it should send fewer requests")
        } else {
            return;
        };
        log::warn!("closing the connection of {}: {reason}", self.client_entry);
        state.broken = true;
        self.wake.notify_one();
    }
}
