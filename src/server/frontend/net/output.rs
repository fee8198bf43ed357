//! The encoded replies of a connection that aren't written to its socket yet.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes, BytesMut};

use super::sockets::Socket;
use crate::request::{Answer, Reply};

/// A smaller value is copied, which takes less time than sharing it.
const SHARED_FROM_BYTES: usize = 8 << 10;

/// The largest number of parts in one write.
const PARTS_PER_WRITE: usize = 64;

/// The value in a reply that consists of one large value.
pub fn large_value(reply: &Reply) -> Option<&Bytes> {
    let Reply::Answers(answers) = reply else { return None };
    let [Answer::Item(Some(item))] = &answers[..] else { return None };
    (item.value.len() >= SHARED_FROM_BYTES).then_some(&item.value)
}

/// A queue of bytes, in which large values stay shared with the data set.
#[derive(Default)]
pub struct OutputQueue {
    /// The shared values, and the bytes before the last of them. None is empty.
    parts: VecDeque<Bytes>,
    parts_bytes: usize,
    /// The bytes behind the parts. Codecs append to it.
    pub buffer: BytesMut,
}

impl OutputQueue {
    /// Inserts a value at an offset of the buffer, without copying it.
    pub fn share(&mut self, at: usize, value: Bytes) {
        self.parts_bytes += at + value.len();
        let parts = [self.buffer.split_to(at).freeze(), value];
        self.parts.extend(parts.into_iter().filter(|part| !part.is_empty()));
    }

    /// Appends encoded bytes. Large ones stay shared with the other receivers of their message.
    pub fn append(&mut self, bytes: Bytes) {
        if bytes.len() >= SHARED_FROM_BYTES {
            self.share(self.buffer.len(), bytes);
        } else {
            self.buffer.extend_from_slice(&bytes);
        }
    }

    /// Frees an empty buffer whose memory exceeds this size, counting the part that was sent.
    pub fn free_if_larger(&mut self, bytes: usize) {
        if self.buffer.is_empty() && self.buffer.try_reclaim(bytes + 1) {
            self.buffer = BytesMut::new();
        }
    }

    /// Writes up to `max_bytes` bytes, and returns their number.
    pub fn send(&mut self, socket: &mut dyn Socket, mut max_bytes: usize) -> io::Result<usize> {
        let count = if self.parts.is_empty() {
            socket.send(&self.buffer[..self.buffer.len().min(max_bytes)])?
        } else {
            let parts = self.parts.iter().map(|part| &part[..]).chain([&self.buffer[..]]);
            let slices = parts.take(PARTS_PER_WRITE).map(|part| {
                let count = part.len().min(max_bytes);
                max_bytes -= count;
                IoSlice::new(&part[..count])
            });
            socket.send_parts(&Vec::from_iter(slices))?
        };

        self.advance(count);
        Ok(count)
    }
}

impl Buf for OutputQueue {
    fn remaining(&self) -> usize {
        self.parts_bytes + self.buffer.len()
    }

    fn chunk(&self) -> &[u8] {
        self.parts.front().map_or(&self.buffer, |part| part)
    }

    fn advance(&mut self, mut count: usize) {
        self.parts_bytes = self.parts_bytes.saturating_sub(count);
        while let Some(part) = self.parts.pop_front_if(|part| part.len() <= count) {
            count -= part.len();
        }
        match self.parts.front_mut() {
            Some(part) => part.advance(count),
            None => self.buffer.advance(count),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_that_a_reply_has_filled_to_its_end_is_freed() {
        let mut output = OutputQueue { buffer: BytesMut::zeroed(1000), ..OutputQueue::default() };
        output.share(500, "value".into());
        output.advance(1005);
        output.free_if_larger(100);
        assert!(!output.has_remaining() && !output.buffer.try_reclaim(1));
    }
}
