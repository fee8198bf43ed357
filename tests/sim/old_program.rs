//! What version 0.1 can't decode. Simulated old nodes run today's code, so the network has to keep
//! such messages from them.

use raftcache::group::PeerMessage;
use raftcache::raft::{Envelope, Message, Payload};
use raftcache::request::{Reply, Request};

/// Whether version 0.1 would close the connection on which this message arrives.
pub fn needs_format_2(message: &PeerMessage) -> bool {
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
