//! What this node does for other nodes, as their leader or their relay.

use super::ids::{ReceivedForwards, Sender};
use super::inquiries::{COMMIT_NOTICE, StoredReplies};
use super::peers::Peers;
use super::relay;
use crate::raft::NodeId;
use crate::replica::group::requests::pending::no_leader;
use crate::replica::group::{Group, Inquiry, LeaderReply, PeerMessage, Ticket};
use crate::replica::router::outbox::Outbox;

/// The other nodes, and the requests that they have forwarded.
#[derive(Debug, Default)]
pub struct Remote {
    pub peers: Peers,
    pub received: ReceivedForwards,
    pub stored_replies: StoredReplies,
}

impl Remote {
    /// Sends the reply to a request to the node that has forwarded it.
    pub fn reply(&mut self, ticket: Ticket, answer: LeaderReply, outbox: &mut Outbox) {
        let Some(sender) = self.received.remove(ticket) else { return };
        self.stored_replies.note_reply(sender, &answer);
        let Sender { node, id, relay, .. } = sender;
        outbox.messages.push(relay::address(node, relay, PeerMessage::ForwardReply { id, answer }));
    }

    /// Tells a node the outcome of its requests, as far as that is known yet. Only the leader of
    /// their term can have a record of each one that has arrived.
    pub fn answer_inquiry(
        &mut self,
        group: &Group,
        from: NodeId,
        relay: Option<NodeId>,
        inquiry: &Inquiry,
        outbox: &mut Outbox,
    ) {
        if !group.serves_as_leader(inquiry.term) || !group.raft().membership().contains(from) {
            return;
        }

        // The replies that are still to come will take the path of this inquiry.
        self.received.redirect(from, relay, inquiry);
        // A request that has arrived gets its stored reply again. One that hasn't gets the refusal.
        let refusal = LeaderReply { reply: no_leader(), applied: group.applied() };
        for (id, answer) in self.stored_replies.answer(from, inquiry, &refusal) {
            let reply = PeerMessage::ForwardReply { id, answer };
            outbox.messages.push(relay::address(from, relay, reply));
        }

        // A notice keeps the node from timing out a write that is committed, but not applied yet.
        for ticket in group.committed_writes() {
            if let Some(id) = self.received.id_in(ticket, from, inquiry) {
                let answer = LeaderReply { reply: COMMIT_NOTICE, applied: group.applied() };
                let notice = PeerMessage::ForwardReply { id, answer };
                outbox.messages.push(relay::address(from, relay, notice));
            }
        }
    }

    /// Passes a forwarded request, an inquiry or a reply on, as a relay.
    pub fn pass_on(
        &mut self,
        group: &Group,
        from: NodeId,
        to: NodeId,
        inner: Box<PeerMessage>,
        outbox: &mut Outbox,
    ) {
        let raft = group.raft();
        if to == raft.id() || !(raft.membership().contains(to) || raft.leader() == Some(to)) {
            return;
        }

        // A second copy could reach a later process of the leader. That one would refuse it, and so
        // claim that it had no effect.
        let is_new = match &*inner {
            PeerMessage::Forward(forward) => self.received.note_if_new(from, Some(to), forward),
            _ => true,
        };
        if is_new {
            outbox.messages.push((to, PeerMessage::PassedOn(from, inner)));
        }
    }
}
