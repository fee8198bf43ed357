//! Only a request that is alone gets an error code which invites a library to repeat it.
//!
//! Libraries decide for a whole pipeline. If its first reply is CLUSTERDOWN or READONLY, go-redis sends
//! all of it again. redis-py does so if any reply is LOADING. Both would repeat the writes that
//! have run. So in a pipeline these codes become BUSY, which they pass on to the application.
//!
//! A request is *alone* if, from its arrival until its reply is encoded, its connection has no other
//! request or input. A transaction is one request.

use bytes::{Buf, Bytes, BytesMut};

use super::pipeline::Pipeline;
use super::replies::Label;
use crate::protocol::resp::needs_no_login;

/// The beginnings of the errors after which libraries repeat a pipeline.
const REPEATED_AFTER: [&[u8]; 5] =
    [b"-CLUSTERDOWN ", b"-LOADING ", b"-MASTERDOWN ", b"-READONLY ", b"-TRYAGAIN "];

/// Counts the requests that have arrived since a connection was last idle.
#[derive(Debug, Default)]
pub struct RequestCount {
    requests: usize,
    /// The bytes of the newest request that have left the input, until that request is passed on or
    /// answered.
    taken_bytes: usize,
    /// The number of requests that were passed on or answered.
    ended: u64,
}

impl RequestCount {
    /// Notes that this many bytes have left the input.
    #[inline]
    pub fn note_decoded(&mut self, bytes: usize) {
        self.requests += usize::from(self.taken_bytes == 0 && bytes > 0);
        self.taken_bytes += bytes;
    }

    /// The bytes of the newest request that have left the input.
    #[inline]
    pub fn taken_bytes(&self) -> usize {
        self.taken_bytes
    }

    /// Notes that the next request begins with the first byte of the input.
    #[inline]
    pub fn end_request(&mut self) {
        self.taken_bytes = 0;
        self.ended += 1;
    }
}

impl Pipeline {
    /// Notes that bytes have arrived at an empty input. If the connection was idle, they begin
    /// a new pipeline.
    #[inline]
    pub fn note_arrival(&mut self) {
        let has_replies = self.replies.count() > 0 || self.output.has_remaining();
        if !has_replies && self.count.taken_bytes == 0 {
            self.count.requests = 0;
        }
    }

    /// A number for the request that is arriving; `None` if the next byte begins a new one.
    #[inline]
    pub fn arriving_request(&self) -> Option<u64> {
        let has_begun = !self.input.is_empty() || self.count.taken_bytes > 0;
        has_begun.then_some(self.count.ended)
    }

    /// Whether each request that has begun to arrive is passed on or answered.
    #[inline]
    pub(super) fn is_drained(&self) -> bool {
        self.input.is_empty()
            && self.count.taken_bytes == 0
            && !self.has_requests
            && self.delayed.is_none()
    }

    /// Whether the connection's request is alone so far.
    #[inline]
    pub(super) fn has_lone_request(&self) -> bool {
        self.count.requests <= 1 && self.is_drained()
    }
}

/// Returns a reply in RESP as it is sent within a pipeline, if that differs.
#[inline]
pub(super) fn within_pipeline(reply: &[u8], label: Label) -> Option<Bytes> {
    // Users' text is never changed, and a pushed message has no label. A library has to repeat a login
    // that a node can't check yet, or it would take the password for wrong.
    if !reply.starts_with(b"-") || label.name.is_empty() || needs_no_login(label.name) {
        return None;
    }
    let text = REPEATED_AFTER.iter().find_map(|code| reply.strip_prefix(*code))?;
    Some([b"-BUSY ", text].concat().into())
}

/// Changes the error that begins at `start` like [`within_pipeline`].
#[cold]
pub(super) fn reword(output: &mut BytesMut, start: usize, label: Label) {
    if let Some(error) = within_pipeline(&output[start..], label) {
        output.truncate(start);
        output.extend_from_slice(&error);
    }
}
