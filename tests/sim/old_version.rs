//! What the previous release can't decode. Simulated old nodes run today's code, so the network has
//! to keep such messages from them.

use raftcache::raft::{Envelope, Message};
use raftcache::replica::group::{Author, PeerMessage};
use raftcache::util::format::{Feature, Format, Program};

/// The last release that reads no more than this format.
pub fn release(reads: Format) -> Program {
    let minor = if reads == Format::V6 { 8 } else { reads.0 };
    Program { version: format!("0.{minor}.0"), reads }
}

/// Whether the release of a format would close the connection on which this message arrives.
pub fn is_too_new(reads: Format, message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft {
            envelope: Envelope { message: Message::Append(append), .. }, ..
        } => append.entries.iter().any(|entry| entry.payload.format() > Some(reads)),
        PeerMessage::Forward(forward) => {
            let is_too_new = |Author { auth, follows, .. }: &Author| {
                (follows.is_some() && !reads.has(Feature::ChainedForwards))
                    || (auth.absent_through.is_some() && !reads.has(Feature::WatchesAtLeader))
                    || (auth.wants_read_keys && !reads.has(Feature::ReportedReads))
            };
            forward.request.format() > reads || forward.author.as_ref().is_some_and(is_too_new)
        }
        PeerMessage::ClientCommand(..) | PeerMessage::ClientAnswer(_) => {
            !reads.has(Feature::ClientCommandsEverywhere)
        }
        _ => false,
    }
}
