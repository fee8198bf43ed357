//! Turns outcomes into replies. The client of a request is a connection of this node, or another
//! node that has forwarded it.

use std::sync::Arc;

use super::cluster_port::ClusterClients;
use super::connections::Connections;
use super::unsettled::{Unsettled, Whereabouts};
use crate::format::Feature;
use crate::group::requests::cutoff::Cutoff;
use crate::group::requests::pending::{
    NO_LEADER, OUTCOME_UNKNOWN, PendingRequest, Wait, is_one_entry,
};
use crate::group::{
    Group, Inquiry, LeaderReply, Outcome, Output, PeerMessage, SharedPush, Source, Ticket,
};
use crate::raft::{EntryId, NodeId, Time};
use crate::request::client_list::ClientList;
use crate::request::shards::moved::Moved;
use crate::request::{ErrorKind, Reply, TOO_LARGE_TO_SEND, max_answer_bytes};
use crate::router::blocking::fairness::WaiterOrder;
use crate::router::blocking::waiters::Waiters;
use crate::router::forwarding::ids::{ReceivedForwards, Sender};
use crate::router::forwarding::inquiries::{COMMIT_NOTICE, NOTICE_SPAN, StoredReplies};
use crate::router::forwarding::peers::Peers;
use crate::router::forwarding::relay;
use crate::router::tracking::trackers::Trackers;
use crate::router::tracking::watches::Watches;

/// The requests that wait in the router, and the replies and messages of this turn.
#[derive(Debug, Default)]
pub struct Clients {
    pub connections: Connections,
    pub cluster_clients: ClusterClients,
    pub waiters: Waiters,
    pub waiter_order: WaiterOrder,
    pub trackers: Trackers,
    pub watches: Watches,
    pub unsettled: Unsettled,
    pub received: ReceivedForwards,
    pub stored_replies: StoredReplies,
    pub peers: Peers,
    pub replies: Vec<(Ticket, Reply)>,
    pub pushes: Vec<SharedPush>,
    /// The connections that have to be closed.
    pub closed: Vec<u64>,
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// The named connections that other members have reported.
    pub lists: Vec<(NodeId, Arc<ClientList>)>,
}

impl Clients {
    /// Handles all outputs of the group.
    #[inline]
    pub fn take_outputs(&mut self, group: &mut Group) {
        // This follows every input, and most have none.
        if group.has_output() {
            self.handle_outputs(group);
        }
    }

    fn handle_outputs(&mut self, group: &mut Group) {
        while let Some(output) = group.next_output() {
            match output {
                Output::Ended(ticket, Outcome::Reply(reply), applied)
                    if is_from_peer(ticket) && is_too_large_to_forward(group, &reply) =>
                {
                    // `Unknown`, because the request may have changed data.
                    let error = Reply::Error(ErrorKind::Unknown, TOO_LARGE_TO_SEND.to_owned());
                    self.tell(ticket, Outcome::Reply(error), applied);
                }
                Output::Ended(ticket, outcome, applied) => self.tell(ticket, outcome, applied),
                Output::Message(to, message) => self.messages.push((to, *message)),
                Output::FormerMember(node, address) => self.peers.note_former_member(node, address),
                // A node that has forwarded a request sends it to the next leader itself.
                Output::Returned(pending) if is_from_peer(pending.ticket) => {
                    self.reply(group, pending.ticket, no_leader());
                }
                Output::Returned(pending) => self.requeue(group, *pending),
                Output::Abandoned(ticket, batch, entry) => {
                    self.unsettled.note_unknown(ticket, &batch, Whereabouts::Appended(entry));
                }
                Output::SteppedDown => {
                    self.stored_replies = StoredReplies::default();
                    self.waiter_order.clear();
                    self.refuse_waiting(group, is_from_peer, &no_leader());
                }
                Output::Unavailable(error) => self.refuse_waiting(group, |_| true, &error),
            }
        }
    }

    /// Ends the matching requests that have begun, and wait in their queues.
    pub fn refuse_waiting(&mut self, group: &Group, is_refused: fn(Ticket) -> bool, error: &Reply) {
        for pending in self.connections.take(|pending| is_refused(pending.ticket)) {
            self.reply(group, pending.ticket, error.clone());
        }
    }

    /// Queues a request again that was dispatched, and has had no effect.
    pub fn requeue(&mut self, group: &Group, mut pending: PendingRequest) {
        let ticket = pending.ticket;
        let connection = self.connections.get(ticket.connection);
        // Its client has hung up.
        if connection.is_none() && ticket.source().is_own_client() {
            return;
        }
        let cutoff = connection.and_then(|connection| connection.cutoff.as_ref());
        if let Some(error) = cutoff.and_then(|cutoff| cutoff.refusal_of(&pending)) {
            return self.reply(group, ticket, error);
        }
        if is_one_entry(&pending.request) {
            pending.has_come_back = true;
            self.unsettled.note_resend(self.connections.now);
        }
        self.connections.queue(pending, Some(Wait::NoLeader));
    }

    /// Tells a node the outcome of its requests, as far as that is known yet. Only the leader of
    /// their term can have a record of each one that has arrived.
    pub fn answer_inquiry(
        &mut self,
        group: &Group,
        now: Time,
        from: NodeId,
        relay: Option<NodeId>,
        inquiry: &Inquiry,
    ) {
        if !group.serves_as_leader(inquiry.term) || !group.raft().membership().contains(from) {
            return;
        }
        self.received.redirect(from, relay, inquiry);
        let refusal = LeaderReply { reply: no_leader(), applied: group.applied() };
        for (id, answer) in self.stored_replies.answer(from, inquiry, &refusal) {
            let reply = PeerMessage::ForwardReply { id, answer };
            self.messages.push(relay::address(from, relay, reply));
        }
        if !group.fsm().format().has(Feature::CommitNotices) {
            return;
        }
        for ticket in group.committed_writes_due_by(now + NOTICE_SPAN) {
            if let Some(id) = self.received.id_in(ticket, from, inquiry) {
                let answer = LeaderReply { reply: COMMIT_NOTICE, applied: group.applied() };
                let notice = PeerMessage::ForwardReply { id, answer };
                self.messages.push(relay::address(from, relay, notice));
            }
        }
    }

    /// Passes a forwarded request, an inquiry or a reply on, as a relay.
    pub fn pass_on(&mut self, group: &Group, from: NodeId, to: NodeId, inner: Box<PeerMessage>) {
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
            self.messages.push((to, PeerMessage::PassedOn(from, inner)));
        }
    }

    pub fn reply(&mut self, group: &Group, ticket: Ticket, reply: Reply) {
        self.tell(ticket, Outcome::Reply(reply), group.applied());
    }

    /// Tells a client the outcome of its request, which ended when this entry was `applied`.
    pub fn tell(&mut self, ticket: Ticket, outcome: Outcome, applied: EntryId) {
        let error = |kind, reason| Reply::Error(kind, self.peers.with_cause(reason));
        let reply = match outcome {
            Outcome::Reply(reply) => reply,
            Outcome::Unknown => error(ErrorKind::Unknown, OUTCOME_UNKNOWN),
            // A node that has forwarded the request would retry it out of order.
            Outcome::Overtaken if is_from_peer(ticket) => {
                Reply::Error(ErrorKind::Unknown, OUTCOME_UNKNOWN.to_owned())
            }
            Outcome::Overtaken => error(ErrorKind::NoLeader, NO_LEADER),
        };
        // A failed attempt of a waiter is repeated, so it isn't the failure of a request.
        let is_repeated = || self.waiters.has(ticket) && Moved::of(&reply).is_none();
        if Cutoff::is_caused_by(&reply) && !is_repeated() {
            for (later, error) in self.connections.cut_off(ticket, &reply) {
                self.deliver(later, error, applied);
            }
        }
        self.deliver(ticket, reply, applied);
    }

    /// Passes a reply to whatever has made the request.
    #[inline]
    fn deliver(&mut self, ticket: Ticket, reply: Reply, applied: EntryId) {
        self.waiter_order.on_reply(ticket, &reply);
        match ticket.source() {
            Source::Peer => self.deliver_to_peer(ticket, reply, applied),
            Source::Settling => {
                self.unsettled.on_reply(self.connections.now, ticket.number, &reply, applied);
            }
            _ if self.waiters.has(ticket) => {
                if let Some(reply) = self.waiters.on_reply(ticket.connection, reply, applied) {
                    self.replies.push((ticket, reply));
                }
            }
            _ => {
                self.watches.on_reply(ticket, &reply, applied.index);
                self.replies.push((ticket, reply));
            }
        }
    }

    fn deliver_to_peer(&mut self, ticket: Ticket, reply: Reply, applied: EntryId) {
        if !Cutoff::is_caused_by(&reply) {
            self.connections.note_progress(ticket);
        }
        let Some(sender) = self.received.remove(ticket) else { return };
        let answer = LeaderReply { reply, applied };
        self.stored_replies.note_reply(sender, &answer);
        let Sender { node, id, relay, .. } = sender;
        self.messages.push(relay::address(node, relay, PeerMessage::ForwardReply { id, answer }));
    }
}

fn is_from_peer(ticket: Ticket) -> bool {
    ticket.source() == Source::Peer
}

/// Whether a reply exceeds what the other nodes accept.
fn is_too_large_to_forward(group: &Group, reply: &Reply) -> bool {
    reply.size_bytes() > max_answer_bytes(group.fsm().format())
}

/// The error for a request that had no effect, and that another leader can execute.
pub fn no_leader() -> Reply {
    Reply::Error(ErrorKind::NoLeader, NO_LEADER.to_owned())
}
