//! The requests that were still in the input when an earlier one timed out.
//!
//! The router [cuts a pipeline off](crate::replica::group::requests::cutoff) behind such a failure, but it knows
//! only the requests that were decoded. The client has sent the others without having seen the error
//! too. So the front end names each of them, and the router treats it as if it had arrived before
//! the failure. That includes those in the socket, which the connection reads before it sends the
//! error.
//!
//! A request counts from its first byte until it is handed to the router. So it is also held while it
//! waits for its authorisation or for the end of a pause, and a transaction is held from its MULTI.

use crate::replica::group::requests::cutoff::asks_for_retry;
use crate::replica::group::{Input, Ticket};
use crate::request::Reply;

/// The last failure of a connection.
#[derive(Debug, Default)]
pub struct LastFailure {
    /// The number of the request that has failed.
    number: u64,
    /// The bytes that had been read when the error was sent, from the beginning of the next request.
    held_bytes: usize,
    /// The bytes of the next request that have left the input.
    taken_bytes: usize,
    /// The number after that of the last request which came from these bytes.
    end_of_held: u64,
    /// Whether no reply was written since the failure, so that the client can't have seen it.
    is_unsent: bool,
}

impl LastFailure {
    /// Looks at the reply to a request.
    #[inline]
    pub fn note_reply(&mut self, number: u64, reply: &Reply) {
        // The errors of the held requests extend nothing. Otherwise a client that keeps sending would
        // be refused for ever.
        if asks_for_retry(reply) && number >= self.end_of_held && !self.holds() {
            self.number = number;
            self.is_unsent = true;
        }
    }

    /// Whether everything that the client has sent so far counts as held.
    #[inline]
    pub fn is_unsent(&self) -> bool {
        self.is_unsent
    }

    /// Notes that the client may see the error from now on, while the input has this many bytes.
    pub fn note_sent(&mut self, input_bytes: usize) {
        self.is_unsent = false;
        self.held_bytes = self.taken_bytes + input_bytes;
    }

    /// Whether the next request was sent before the client could see the error.
    #[inline]
    pub fn holds(&self) -> bool {
        self.is_unsent || self.held_bytes > 0
    }

    /// Notes that this many bytes have left the input.
    #[inline]
    pub fn note_decoded(&mut self, bytes: usize) {
        self.taken_bytes += bytes;
    }

    /// Whether a part of the next request has left the input.
    #[inline]
    pub fn has_taken_bytes(&self) -> bool {
        self.taken_bytes > 0
    }

    /// The bytes of the next request that have left the input.
    #[inline]
    pub fn taken_bytes(&self) -> usize {
        self.taken_bytes
    }

    /// Notes that the next request begins with the first byte of the input.
    #[inline]
    pub fn end_request(&mut self) {
        self.held_bytes = self.held_bytes.saturating_sub(self.taken_bytes);
        self.taken_bytes = 0;
    }

    /// The input that has to precede a request which was just decoded, if that was held.
    #[inline]
    pub fn input_before(&mut self, ticket: Ticket) -> Option<Input> {
        if !self.holds() {
            return None;
        }
        self.end_of_held = ticket.number + 1;
        Some(Input::Held { ticket, failed: self.number })
    }
}
