//! The encoded replies of a connection that aren't written to its socket yet.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes, BytesMut};

use super::sockets::Socket;
use crate::request::{Answer, Reply};
use crate::server::frontend::buffers::SHARED_FROM_BYTES;

/// The largest number of parts in one write.
const PARTS_PER_WRITE: usize = 64;

/// The value in a reply that consists of one large value.
pub fn large_value(reply: &Reply) -> Option<&Bytes> {
    let Reply::Answers(answers) = reply else { return None };
    let [Answer::Item(Some(item))] = &answers[..] else { return None };
    (item.value.len() >= SHARED_FROM_BYTES).then_some(&item.value)
}

/// A shared value, or the bytes before one.
struct OutputPart {
    bytes: Bytes,
    /// The size that a shared value had before any of it was sent; 0 for other bytes.
    whole_shared_bytes: usize,
}

/// A queue of bytes, in which large values stay shared with the data set.
#[derive(Default)]
pub struct OutputQueue {
    /// The shared values, and the bytes before the last of them. None is empty.
    parts: VecDeque<OutputPart>,
    parts_bytes: usize,
    /// The size of the shared values among the parts.
    shared_bytes: usize,
    /// The largest size of the other bytes, since there were none. Their memory is freed only when the
    /// last of them is sent.
    peak_own_bytes: usize,
    /// The bytes behind the parts. Codecs append to it.
    pub buffer: BytesMut,
}

impl OutputQueue {
    /// Inserts a value at an offset of the buffer, without copying it.
    pub fn share(&mut self, at: usize, value: Bytes) {
        self.parts_bytes += at + value.len();
        self.shared_bytes += value.len();

        let before = OutputPart { bytes: self.buffer.split_to(at).freeze(), whole_shared_bytes: 0 };
        let parts = [before, OutputPart { whole_shared_bytes: value.len(), bytes: value }];
        self.parts.extend(parts.into_iter().filter(|part| !part.bytes.is_empty()));
    }

    /// The memory of the bytes that aren't shared.
    #[inline]
    pub fn own_bytes(&self) -> usize {
        self.peak_own_bytes.max(self.remaining() - self.shared_bytes)
    }

    /// The memory of the shared values, each of which is held until its last byte is sent.
    pub fn whole_shared_bytes(&self) -> usize {
        let first = self.parts.front().filter(|part| part.whole_shared_bytes > 0);
        self.shared_bytes + first.map_or(0, |part| part.whole_shared_bytes - part.bytes.len())
    }

    /// Appends encoded bytes. Large ones stay shared with the other receivers of their message, and
    /// `hold` counts them.
    pub fn append(&mut self, bytes: Bytes, hold: impl FnOnce(Bytes) -> Bytes) {
        if bytes.len() >= SHARED_FROM_BYTES {
            self.share(self.buffer.len(), hold(bytes));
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
            let parts = self.parts.iter().map(|part| &part.bytes[..]).chain([&self.buffer[..]]);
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
        self.parts.front().map_or(&self.buffer, |part| &part.bytes)
    }

    fn advance(&mut self, mut count: usize) {
        self.peak_own_bytes = self.own_bytes();

        while let Some(part) = self.parts.front_mut().filter(|_| count > 0) {
            let taken = count.min(part.bytes.len());
            part.bytes.advance(taken);
            count -= taken;
            self.parts_bytes -= taken;
            if part.whole_shared_bytes > 0 {
                self.shared_bytes -= taken;
            }
            self.parts.pop_front_if(|part| part.bytes.is_empty());
        }
        self.buffer.advance(count);

        if self.remaining() == self.shared_bytes {
            self.peak_own_bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sent_part_of_a_reply_counts_until_its_memory_is_freed() {
        let mut output = OutputQueue { buffer: BytesMut::zeroed(1000), ..OutputQueue::default() };
        output.share(1000, "value".into());
        output.advance(999);
        assert_eq!((output.own_bytes(), output.remaining()), (1000, 6));
        output.advance(2);
        assert_eq!((output.own_bytes(), output.remaining()), (0, 4));
    }

    #[test]
    fn a_buffer_that_a_reply_has_filled_to_its_end_is_freed() {
        let mut output = OutputQueue { buffer: BytesMut::zeroed(1000), ..OutputQueue::default() };
        output.share(500, "value".into());
        output.advance(1005);
        output.free_if_larger(100);
        assert!(!output.has_remaining() && !output.buffer.try_reclaim(1));
    }
}
