//! The frames that wait to be written to a link.
//!
//! Most frames are encoded into one buffer. A [`LargeFrame`] isn't copied there. It is checksummed
//! and written in pieces, and the queue pauses after each piece, so that the event loop can run.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

use crate::replica::peer::LargeFrame;

/// An empty buffer keeps this much of its memory, which is what Raft may have in flight. Fresh pages
/// for each turn would cost more than the copy.
const KEPT_BUFFER_BYTES: usize = 4 << 20;

/// Bytes of a large frame that are written or read between two pauses.
pub const PIECE_BYTES: usize = 128 << 10;

/// A checksum is about this many times as fast as a write, so its pieces are that much larger.
const CHECKSUM_SPEEDUP: usize = 4;

enum FramePart {
    /// Bytes that can be written; at least one.
    Ready(Bytes),
    /// A frame that lacks its checksum.
    Large(Box<LargeFrame>),
}

/// Encoded frames, in the order in which they are sent.
#[derive(Default)]
pub struct FrameQueue {
    /// The large frames, and the bytes that were queued before the last of them.
    parts: VecDeque<FramePart>,
    parts_bytes: usize,
    /// The work on `parts` since the last pause, in written bytes; at most a piece.
    worked_bytes: usize,
    /// The frames behind the parts. New frames are encoded at its end.
    pub buffer: Vec<u8>,
    /// Number of bytes of `buffer` that are written.
    written: usize,
}

impl FrameQueue {
    /// Number of bytes that aren't written yet.
    pub fn size_bytes(&self) -> usize {
        self.parts_bytes + self.buffer.len() - self.written
    }

    /// Queues a large frame behind all others.
    pub fn push_large(&mut self, frame: LargeFrame) {
        self.parts_bytes = self.size_bytes() + frame.size_bytes();
        let earlier = Bytes::from(std::mem::take(&mut self.buffer)).slice(self.written..);
        self.written = 0;
        if !earlier.is_empty() {
            self.parts.push_back(FramePart::Ready(earlier));
        }
        self.parts.push_back(FramePart::Large(Box::new(frame)));
    }

    /// Returns the next bytes to write. There are none if the queue is empty or needs a pause.
    pub fn front(&mut self) -> &[u8] {
        if let Some(FramePart::Large(frame)) = self.parts.front_mut() {
            let finished = frame.advance(CHECKSUM_SPEEDUP * (PIECE_BYTES - self.worked_bytes));
            self.worked_bytes = PIECE_BYTES;
            if let Some(parts) = finished {
                self.parts.pop_front();
                for part in parts.into_iter().rev().filter(|part| !part.is_empty()) {
                    self.parts.push_front(FramePart::Ready(part));
                }
            }
        }

        match self.parts.front() {
            Some(FramePart::Ready(bytes)) => {
                &bytes[..bytes.len().min(PIECE_BYTES - self.worked_bytes)]
            }
            Some(FramePart::Large(_)) => &[],
            None => &self.buffer[self.written..],
        }
    }

    /// Removes this many bytes of those that [`Self::front`] has returned.
    pub fn advance(&mut self, count: usize) {
        let Some(FramePart::Ready(bytes)) = self.parts.front_mut() else {
            self.written += count;
            return;
        };

        bytes.advance(count);
        if bytes.is_empty() {
            self.parts.pop_front();
        }
        self.parts_bytes -= count;
        self.worked_bytes += count;
    }

    /// Notes that the caller pauses, and reuses the memory of written frames.
    pub fn pause(&mut self) {
        self.worked_bytes = 0;
        if self.written == self.buffer.len() {
            self.buffer.clear();
            self.buffer.shrink_to(KEPT_BUFFER_BYTES);
            self.written = 0;
        } else if self.written >= self.buffer.len() / 2 {
            self.buffer.drain(..self.written);
            self.written = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::message::Append;
    use crate::raft::{ClusterId, Entry, EntryId, Envelope, Index, Message, NodeId, Payload, Term};
    use crate::replica::group::PeerMessage;
    use crate::replica::peer::{Endpoints, LARGE_FRAME_BYTES, encode_frame};

    fn append(bytes: usize) -> PeerMessage {
        let payload = Payload::Command((0..bytes).map(|i| (i % 251) as u8).collect());
        let entries = vec![Entry { id: EntryId::new(1, 1), payload }];
        let message = Message::Append(Append { prev: EntryId::ZERO, entries, commit: Index(0) });
        let envelope = Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), message };
        PeerMessage::Raft { envelope, clock: None }
    }

    #[test]
    fn large_frames_keep_their_place_and_are_written_in_pieces() {
        let endpoints = Endpoints::new(ClusterId(9), NodeId(1), NodeId(2));
        let sizes = [150_000, LARGE_FRAME_BYTES, LARGE_FRAME_BYTES + 1, 5, LARGE_FRAME_BYTES, 7];
        let mut messages = sizes.into_iter().map(append);
        let mut queue = FrameQueue::default();
        let mut expected = Vec::new();
        let mut sent = Vec::new();
        let mut pauses = 0;
        while messages.len() + queue.size_bytes() > 0 {
            if let Some(message) = messages.next() {
                encode_frame(&endpoints, &message, &mut expected);
                match LargeFrame::of(&endpoints, &message) {
                    Some(frame) => queue.push_large(frame),
                    None => drop(encode_frame(&endpoints, &message, &mut queue.buffer)),
                }
            }

            // The socket takes a part of each write, and at first only one write.
            let before = sent.len();
            let writes = if pauses == 0 { 1 } else { 100 };
            for _ in 0..writes {
                let count = queue.front().len().min(50_000);
                sent.extend_from_slice(&queue.front()[..count]);
                queue.advance(count);
            }
            queue.pause();
            pauses += 1;
            assert!(sent.len() - before <= PIECE_BYTES);
            assert_eq!(queue.size_bytes(), expected.len() - sent.len());
        }

        assert!(sent == expected);
        let pieces = 3 * LARGE_FRAME_BYTES / PIECE_BYTES;
        assert!(pauses >= pieces + pieces / CHECKSUM_SPEEDUP, "checksums need pauses too");
    }
}
