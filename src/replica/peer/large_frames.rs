//! Frames that are too large to be copied or checksummed at once.
//!
//! On the wire they are like all other frames. The sender shares the memory of the large byte
//! string in the message, and computes the checksum piece by piece before it sends the first byte.

use bytes::{BufMut, Bytes};

use super::frames::{Endpoints, FRAME_HEAD_BYTES, encode_frame};
use crate::raft::{Envelope, Message, Payload};
use crate::replica::group::PeerMessage;
use crate::request::{Command, Request};
use crate::util::encoding::encode_around;

/// Frames of this size or more are sent in pieces. An append of several entries is smaller.
pub const LARGE_FRAME_BYTES: usize = 2 << 20;

/// A large frame whose checksum isn't complete yet.
#[derive(Debug)]
pub struct LargeFrame {
    before: Vec<u8>,
    large: Bytes,
    after: Vec<u8>,
    hasher: crc32fast::Hasher,
    /// The number of bytes of `large` that the hasher has seen.
    hashed_bytes: usize,
}

impl LargeFrame {
    /// Begins the frame of an append that ends with a large entry, or of a forwarded command on
    /// many keys. Returns `None` for all other messages.
    pub fn of(endpoints: &Endpoints, message: &PeerMessage) -> Option<Self> {
        let large = large_part(message)?;
        if large.len() < LARGE_FRAME_BYTES {
            return None;
        }

        let (before, after) = encode_around(large.len(), |stand_in| {
            let mut frame = Vec::new();
            encode_frame(endpoints, &with_stand_in(message.clone(), stand_in), &mut frame);
            frame.split_off(FRAME_HEAD_BYTES)
        });
        let hasher = crc32fast::Hasher::new_with_initial(endpoints.checksum(&before));
        Some(Self { before, large: large.clone(), after, hasher, hashed_bytes: 0 })
    }

    /// The size of the whole frame.
    pub fn size_bytes(&self) -> usize {
        FRAME_HEAD_BYTES + self.before.len() + self.large.len() + self.after.len()
    }

    /// Adds up to `max_bytes` to the checksum. Once that is complete, returns the bytes of the
    /// frame.
    pub fn advance(&mut self, max_bytes: usize) -> Option<[Bytes; 3]> {
        let end = self.large.len().min(self.hashed_bytes + max_bytes);
        self.hasher.update(&self.large[self.hashed_bytes..end]);
        self.hashed_bytes = end;
        if end < self.large.len() {
            return None;
        }

        let mut hasher = self.hasher.clone();
        hasher.update(&self.after);

        let mut head = Vec::new();
        head.put_u32_le((self.size_bytes() - FRAME_HEAD_BYTES) as u32);
        head.put_u32_le(hasher.finalize());
        head.put_slice(&self.before);
        Some([head.into(), self.large.clone(), self.after.clone().into()])
    }
}

/// The byte string that may make the frame of a message large.
fn large_part(message: &PeerMessage) -> Option<&Bytes> {
    match message.content() {
        PeerMessage::Raft {
            envelope: Envelope { message: Message::Append(append), .. }, ..
        } => {
            let Payload::Command(command) = &append.entries.last()?.payload else { return None };
            Some(command)
        }
        PeerMessage::Forward(forward) => {
            let Request::Run { batch, .. } = &forward.request else { return None };
            Some(batch.many()?.list())
        }
        _ => None,
    }
}

/// Replaces the [`large_part`] of a message.
fn with_stand_in(mut message: PeerMessage, stand_in: Bytes) -> PeerMessage {
    if let PeerMessage::Raft { envelope, .. } = message.content_mut()
        && let Message::Append(append) = &mut envelope.message
        && let Some(entry) = append.entries.last_mut()
    {
        entry.payload = Payload::Command(stand_in);
    } else if let PeerMessage::Forward(forward) = message.content_mut()
        && let Request::Run { batch, .. } = &mut forward.request
        && let [Command::Many(many)] = &mut batch.commands[..]
    {
        *many = many.with_stand_in(stand_in);
    }
    message
}
