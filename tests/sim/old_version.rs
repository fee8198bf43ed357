//! What the previous release can't decode. Simulated old nodes run today's code, so the network has
//! to keep such messages from them.

use raftcache::raft::{Envelope, Message};
use raftcache::replica::group::PeerMessage;
use raftcache::util::format::{Format, Program};

/// The last release that reads no more than this format.
pub fn release(reads: Format) -> Program {
    let minor = if reads >= Format::V6 { reads.0 + 2 } else { reads.0 };
    Program { version: format!("0.{minor}.0"), reads }
}

/// Whether the release of a format would close the connection on which this message arrives.
pub fn is_too_new(reads: Format, message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft {
            envelope: Envelope { message: Message::Append(append), .. }, ..
        } => append.entries.iter().any(|entry| entry.payload.format() > Some(reads)),
        PeerMessage::Forward(forward) => forward.request.format() > reads,
        _ => false,
    }
}
