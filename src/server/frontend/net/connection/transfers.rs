//! Reading and writing the socket of a connection, in three steps.
//!
//! The event loop *grants* a transfer, which takes memory and work from the budgets. Any thread then
//! *runs* it, which needs nothing but the connection. At last, the event loop *notes* its result.
//! Without the [pool](crate::server::frontend::net::pool), these steps follow each other at once.

use std::io;

use bytes::Buf;

use super::Connection;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::net::encryption::PIECE_BYTES;
use crate::server::frontend::net::sockets::{Readiness, is_still_readable, unless_blocked};
use crate::server::frontend::pipeline::pipeline::BUFFER_BYTES;

/// Bytes that are read from one client before the next client is served.
const READ_CHUNK_BYTES: usize = 256 << 10;

/// Bytes that are written to one client before the next client is served. Each further write of a
/// large value takes a round of its own, and wakes the client once more.
const WRITE_CHUNK_BYTES: usize = 1 << 20;

/// Bytes that are read at a time while a request with a long list arrives. Parsing and packing
/// them takes several times as long as reading them, and almost three times as much new memory.
const PACKING_CHUNK_BYTES: usize = READ_CHUNK_BYTES / 16;

/// The size that a request announces reserves at most this many times the bytes that have arrived.
const MAX_GROWTH: usize = 64;

/// Maximum number of bytes that are discarded. The largest request has 32 MiB. A client may send as
/// much again, if it looks for a reply only after it has sent a file that is too large.
const MAX_DISCARDED_BYTES: usize = 64 << 20;

/// A transfer for the pool, before or after it has run.
pub enum Transfer {
    /// The socket is to be read, up to this many bytes.
    Receive(usize),
    Received(Received),
    /// The replies are to be encrypted and written.
    Send,
    /// The write has run, unless encrypting the replies has failed.
    Sent(io::Result<Sent>),
}

/// The result of one read.
pub struct Received {
    /// The number of bytes that it could have taken.
    room: usize,
    /// The number of bytes. It is `None` if nothing has arrived, and 0 at the end of the input.
    count: io::Result<Option<usize>>,
    /// Whether these bytes were the beginning of the input.
    begins_input: bool,
    decryption: io::Result<()>,
}

/// The number of bytes that a write has sent; `None` if there was no need or no room to try one.
type Sent = Option<io::Result<usize>>;

/// The steps that the event loop takes if it serves the socket itself.
impl Connection {
    /// Reads from the socket once. Returns whether there may be new requests to decode.
    pub(super) fn receive(&mut self, cx: &mut ConnectionContext) -> io::Result<bool> {
        let Some(room) = self.grant_input(cx) else { return Ok(false) };
        let received = self.read_socket(room);
        self.note_received(received, cx)
    }

    /// Encodes and writes replies, as far as the socket and the budget allow. In a round with the pool,
    /// the write is only granted.
    pub fn write(&mut self, cx: &mut ConnectionContext) -> io::Result<()> {
        // The router has to learn of this before the retry of a client that has all its replies.
        if self.pipeline.fence.is_up() {
            self.lift_fence_if_due(cx)?;
        }
        if !self.has_unsent() || !cx.has_budget() {
            return Ok(());
        }

        self.pipeline.encode(cx);
        if cx.uses_pool {
            self.grant_send(cx);
            return Ok(());
        }
        self.encrypt()?;
        self.send(cx);
        Ok(())
    }

    /// Writes to the socket once, if there are bytes that are ready for it.
    #[inline]
    pub(super) fn send(&mut self, cx: &mut ConnectionContext) {
        let sent = self.write_socket();
        if let Some(Ok(count)) = sent {
            cx.spend_bytes(count);
        }
        self.note_sent(sent, cx);
    }
}

/// The steps for the pool.
impl Connection {
    /// Grants a read ahead of the connection's turn in the round, and returns its size. The requests
    /// that have arrived earlier have to be decoded first. A connection that discards its input would be
    /// read in every round, and use up the budget of all others.
    pub fn grant_early_read(&mut self, cx: &mut ConnectionContext) -> Option<usize> {
        if !self.ready.is_readable || self.pipeline.has_work() || self.pipeline.is_closing {
            return None;
        }
        self.renew_room(cx);
        if self.wants_input(cx) { self.grant_input(cx) } else { None }
    }

    /// Lets the pool write the replies at the end of the round, and takes that work from the budget.
    fn grant_send(&mut self, cx: &mut ConnectionContext) {
        if !self.is_send_granted && self.ready.is_writable {
            let chunk_bytes = if self.tls.is_some() { PIECE_BYTES } else { WRITE_CHUNK_BYTES };
            cx.spend_bytes(self.pipeline.output.remaining().min(chunk_bytes));
        }
        self.is_send_granted = true;
    }

    /// Runs a granted transfer, and replaces it by its result.
    pub fn run_transfer(&mut self, transfer: &mut Transfer) {
        *transfer = match *transfer {
            Transfer::Receive(room) => Transfer::Received(self.read_socket(room)),
            Transfer::Send => Transfer::Sent(self.encrypt().map(|()| self.write_socket())),
            Transfer::Received(_) | Transfer::Sent(_) => unreachable!("a transfer runs once"),
        };
    }

    /// Takes the result of a transfer.
    pub fn end_transfer(&mut self, result: Transfer, cx: &mut ConnectionContext) -> io::Result<()> {
        match result {
            Transfer::Received(received) => {
                self.note_received(received, cx)?;
                self.has_read_its_share = self.ready.is_readable;
                // The budget of work may be used up before this connection's turn.
                self.count_memory(cx);
            }
            Transfer::Sent(sent) => self.note_sent(sent?, cx),
            Transfer::Receive(_) | Transfer::Send => unreachable!("the pool runs each transfer"),
        }
        Ok(())
    }
}

/// The steps of a read.
impl Connection {
    /// Makes room in the input buffer, and returns the number of bytes that the next read may take.
    /// Returns `None` if the input has to wait in the socket.
    #[inline]
    fn grant_input(&mut self, cx: &mut ConnectionContext) -> Option<usize> {
        let most_bytes = self.claim_input(cx)?;

        let input = &mut self.pipeline.input;
        // Waiting requests share the buffer. If each of them had a new one, they would keep far more
        // memory than is counted for them.
        let fills_shared_buffer = input.is_empty()
            && input.capacity() >= BUFFER_BYTES / 4
            && !input.try_reclaim(BUFFER_BYTES);
        if input.capacity() - input.len() < BUFFER_BYTES && !fills_shared_buffer {
            // A buffer that grows may be copied, so it grows in large steps.
            let claimed = self.memory.input_claim_bytes.min(MAX_GROWTH * input.len());
            let missing = claimed.saturating_sub(input.len());
            input.reserve((missing + BUFFER_BYTES).max(input.len() / 2));
        }

        let input = &self.pipeline.input;
        let is_long_list = input.len() >= BUFFER_BYTES && self.pipeline.has_long_list();
        let chunk_bytes = if is_long_list { PACKING_CHUNK_BYTES } else { READ_CHUNK_BYTES };
        Some((input.capacity() - input.len()).min(chunk_bytes).min(most_bytes))
    }

    /// Appends up to `room` bytes to the input. After the handshake of TLS, it decrypts them too.
    #[inline]
    fn read_socket(&mut self, room: usize) -> Received {
        let input = &mut self.pipeline.input;
        let begins_input = input.is_empty();
        let count = match &self.tls {
            Some(tls) if tls.has_client_closed() => Ok(Some(0)),
            _ => unless_blocked(self.socket.receive(input, room)),
        };

        let mut decryption = Ok(());
        if let Some(tls) = &mut self.tls
            && let Ok(Some(count @ 1..)) = count
            && !self.pipeline.is_closing
        {
            decryption = tls.decrypt(input, count);
        }
        Received { room, count, begins_input, decryption }
    }

    /// Counts what a read has found. Returns whether there may be new requests to decode.
    #[inline]
    fn note_received(
        &mut self,
        received: Received,
        cx: &mut ConnectionContext,
    ) -> io::Result<bool> {
        let Received { room, count, begins_input, decryption } = received;
        let count = count.unwrap_or_else(|error| {
            self.give_up_replies(&error, cx);
            None
        });
        // A socket that has failed may still have bytes, but gets no more.
        let count = if self.ready.has_failed { count.or(Some(0)) } else { count };
        self.ready.is_readable = is_still_readable(count, room, self.ready.has_hung_up);
        let Some(count) = count else {
            self.found_silent_at = Some(cx.now);
            return Ok(false);
        };

        cx.spend_bytes(count);
        cx.common.records.counts.received_bytes += count as u64;
        let now = cx.read_clock();
        let client = cx.client();
        client.last_active_at = now;
        client.traffic.received_bytes += count as u64;
        // An earlier catch-up doesn't cover the requests that have just arrived.
        client.gate.is_caught_up = None;

        if count == 0 {
            self.is_input_over = true;
            return Ok(false);
        }
        self.check_unread_request(cx)?;
        decryption?;

        // No more requests will run. The input is still read and discarded, because the client may
        // read its replies only after it has sent its whole pipeline.
        if self.pipeline.is_closing {
            self.discard_input(count);
            return Ok(false);
        }
        if begins_input {
            self.pipeline.note_arrival();
        }
        self.take_input(count, cx)?;
        Ok(!self.pipeline.is_closing)
    }

    /// Empties the input, to which a read has added `count` bytes.
    #[cold]
    fn discard_input(&mut self, count: usize) {
        self.pipeline.input.clear();
        if let Some(lingering) = &mut self.lingering {
            lingering.discarded_bytes += count;
            self.is_input_over = lingering.discarded_bytes >= MAX_DISCARDED_BYTES;
            self.waits.input = None;
        }
    }

    /// Makes the input ready for decoding, after a read of `count` bytes.
    #[inline]
    fn take_input(&mut self, count: usize, cx: &mut ConnectionContext) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            let uses_tls = tls.continue_handshake(&mut self.pipeline, count, cx)?;
            if uses_tls {
                self.note_tls_end();
            } else {
                self.tls = None;
            }
        }
        self.pipeline.has_requests = !self.pipeline.input.is_empty();

        // A client that still sends is neither a slow reader nor idle, so these timeouts start
        // again.
        self.waits.output = None;
        self.waits.idle = None;
        // Until the protocol is known, the timeout counts from the first byte.
        if self.pipeline.codec.is_some() {
            self.waits.input = None;
        }
        Ok(())
    }

    /// Handles a failed call on the socket. That ends only the replies.
    #[cold]
    fn give_up_replies(&mut self, error: &io::Error, cx: &ConnectionContext) {
        log::debug!("lost the socket of {cx}: {error}");
        self.note_readiness(Readiness { has_failed: true, ..Readiness::default() });
        self.pipeline.lose_client(cx);
    }
}

/// The steps of a write.
impl Connection {
    /// Encrypts the next piece of the replies, if the client uses TLS.
    #[inline]
    fn encrypt(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.encrypt(&mut self.pipeline.output)?;
            self.pipeline.output.free_if_larger(BUFFER_BYTES);
        }
        Ok(())
    }

    #[inline]
    fn write_socket(&mut self) -> Sent {
        let output = match &mut self.tls {
            Some(tls) => &mut tls.output,
            None => &mut self.pipeline.output,
        };

        let mut sent = None;
        if self.ready.has_failed {
            // The replies can't reach the client any more, so they are discarded.
            output.advance(output.remaining());
            self.waits.output = None;
        } else if self.ready.is_writable && output.has_remaining() {
            sent = Some(output.send(&mut *self.socket, WRITE_CHUNK_BYTES));
        }
        output.free_if_larger(BUFFER_BYTES);
        sent
    }

    #[inline]
    fn note_sent(&mut self, sent: Sent, cx: &mut ConnectionContext) {
        let Some(result) = sent else { return };
        match unless_blocked(result) {
            Ok(Some(count)) => {
                self.waits.room = None;
                self.waits.output = None;
                cx.common.records.counts.sent_bytes += count as u64;
                cx.client().traffic.sent_bytes += count as u64;
            }
            Ok(None) => {
                self.ready.is_writable = false;
                self.waits.room.get_or_insert(cx.now);
            }
            Err(error) => self.give_up_replies(&error, cx),
        }
    }
}
