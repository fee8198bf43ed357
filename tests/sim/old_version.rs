//! What earlier releases can't decode. Simulated old nodes run today's code, so the network has to
//! keep such messages from them.

use raftcache::raft::{Envelope, Message, Payload};
use raftcache::replica::group::PeerMessage;
use raftcache::request::{Reply, Request};
use raftcache::util::format::{Format, Program};

/// The release that has added a format.
pub fn release(reads: Format) -> Program {
    Program { version: format!("0.{}.0", reads.0), reads }
}

/// Whether the release of a format would close the connection on which this message arrives.
pub fn is_too_new(reads: Format, message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Problems(_) => reads < Format::V3,
        PeerMessage::Applied(_) | PeerMessage::Clients(_) => reads < Format::V4,
        PeerMessage::Sentinel(_) => reads < Format::V5,
        PeerMessage::Withdrawal { .. }
        | PeerMessage::Raft {
            envelope: Envelope { message: Message::Receiving { .. }, .. }, ..
        } => reads < Format::V6,
        _ if reads == Format::V1 => needs_format_2(message),
        PeerMessage::Raft {
            envelope: Envelope { message: Message::Append(append), .. }, ..
        } => append.entries.iter().any(|entry| entry.payload.format() > Some(reads)),
        PeerMessage::Forward(forward) => forward.request.format() > reads,
        _ => false,
    }
}

fn needs_format_2(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft {
            envelope: Envelope { message: Message::Append(append), .. }, ..
        } => append.entries.iter().any(|entry| match &entry.payload {
            Payload::Membership(membership) => membership.has_records(),
            payload => payload.format().is_some(),
        }),
        PeerMessage::Removed
        | PeerMessage::Memory(_)
        | PeerMessage::Report(_)
        | PeerMessage::RunQuestion(_)
        | PeerMessage::ReadKeys(_)
        | PeerMessage::Inquiry(_)
        | PeerMessage::RelayQuestion
        | PeerMessage::RelayOffer { .. }
        | PeerMessage::PassOn(..)
        | PeerMessage::PassedOn(..)
        | PeerMessage::RunAnswer(_) => true,
        PeerMessage::Forward(forward) => {
            forward.author.is_some()
                || matches!(forward.request, Request::Upgrade { .. } | Request::Configure(_))
        }
        PeerMessage::ForwardReply { answer, .. } => matches!(answer.reply, Reply::Upgrade(_)),
        _ => false,
    }
}
