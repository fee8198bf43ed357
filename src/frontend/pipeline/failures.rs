//! The requests that were still in the input when an earlier one failed for lack of time.
//!
//! The router [cuts a pipeline off](crate::group::requests::cutoff) behind such a failure, but it knows
//! only the requests that were decoded. The client has sent the others without having seen the error
//! too. So the front end names each of them, and the router treats it as if it had arrived before.

use crate::group::requests::cutoff::Cutoff;
use crate::group::{Input, Ticket};
use crate::request::Reply;

/// The last failure of a connection.
#[derive(Debug, Default)]
pub(super) struct Failure {
    /// The number of the request that has failed.
    number: u64,
    /// The bytes that were in the input then, and aren't decoded yet.
    held_bytes: usize,
    /// The number after that of the last request which came from these bytes.
    end_of_held: u64,
}

impl Failure {
    /// Looks at the reply to a request, while the input has this many bytes.
    #[inline]
    pub fn note_reply(&mut self, number: u64, reply: &Reply, input_bytes: usize) {
        // The errors of the held requests extend nothing. Otherwise a client that keeps sending would
        // be refused for ever.
        if Cutoff::is_caused_by(reply) && number >= self.end_of_held && self.held_bytes == 0 {
            self.number = number;
            self.held_bytes = input_bytes;
        }
    }

    /// Notes that this many bytes have left the input.
    #[inline]
    pub fn note_decoded(&mut self, bytes: usize) {
        self.held_bytes = self.held_bytes.saturating_sub(bytes);
    }

    /// The input that has to precede a request which was just decoded, if that was held.
    #[inline]
    pub fn input_before(&mut self, ticket: Ticket) -> Option<Input> {
        if self.held_bytes == 0 {
            return None;
        }
        self.end_of_held = ticket.number + 1;
        Some(Input::Held { ticket, failed: self.number })
    }
}
