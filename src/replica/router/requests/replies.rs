//! Turns outcomes into replies. The client of a request is a connection of this node, or another
//! node that has forwarded it.

use super::cluster_port::ClusterClients;
use super::connections::Connections;
use super::indeterminate::{Indeterminate, Whereabouts};
use crate::raft::EntryId;
use crate::replica::group::requests::fence::Fence;
use crate::replica::group::requests::pending::{
    OUTCOME_UNKNOWN, PendingRequest, Wait, is_logged_write, no_leader,
};
use crate::replica::group::{
    Group, GroupOutput, LeaderReply, RequestOutcome, RequestSource, Ticket,
};
use crate::replica::router::blocking::fairness::WaiterOrder;
use crate::replica::router::blocking::waiters::Waiters;
use crate::replica::router::forwarding::inquiries::StoredReplies;
use crate::replica::router::forwarding::remote::Remote;
use crate::replica::router::outbox::Outbox;
use crate::replica::router::tracking::trackers::Trackers;
use crate::replica::router::tracking::watches::Watches;
use crate::request::shards::moved::Moved;
use crate::request::{ErrorKind, Reply, TOO_LARGE_TO_SEND, max_answer_bytes};

/// The requests that wait in the router, and the replies and messages of this turn.
#[derive(Debug, Default)]
pub struct Clients {
    pub connections: Connections,
    pub cluster_clients: ClusterClients,
    pub waiters: Waiters,
    pub waiter_order: WaiterOrder,
    pub trackers: Trackers,
    pub watches: Watches,
    pub indeterminate: Indeterminate,
    pub remote: Remote,
    pub outbox: Outbox,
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
                GroupOutput::Ended(ticket, RequestOutcome::Reply(reply), applied)
                    if is_from_peer(ticket) && is_too_large_to_forward(group, &reply) =>
                {
                    // `Unknown`, because the request may have changed data.
                    let error = Reply::Error(ErrorKind::Unknown, TOO_LARGE_TO_SEND.to_owned());
                    self.tell(ticket, RequestOutcome::Reply(error), applied);
                }
                GroupOutput::Ended(ticket, outcome, applied) => self.tell(ticket, outcome, applied),
                GroupOutput::Message(to, message) => self.outbox.messages.push((to, *message)),
                GroupOutput::FormerMember(node, address) => {
                    self.remote.peers.note_former_member(node, address)
                }
                // A node that has forwarded a request sends it to the next leader itself.
                GroupOutput::Returned(pending) if is_from_peer(pending.ticket) => {
                    self.reply(group, pending.ticket, no_leader());
                }
                GroupOutput::Returned(pending) => self.requeue(group, *pending),
                GroupOutput::Abandoned(ticket, batch, entry) => {
                    self.indeterminate.note_unknown(ticket, &batch, Whereabouts::Appended(entry));
                }
                GroupOutput::SteppedDown => {
                    self.remote.stored_replies = StoredReplies::default();
                    self.waiter_order.clear();
                    self.refuse_waiting(group, is_from_peer, &no_leader());
                }
                GroupOutput::Unavailable(error) => self.refuse_waiting(group, |_| true, &error),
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

        let fence = connection.and_then(|connection| connection.fence.as_ref());
        if let Some(error) = fence.and_then(|fence| fence.refusal_of(&pending)) {
            return self.reply(group, ticket, error);
        }

        if is_logged_write(&pending.request) {
            pending.has_come_back = true;
            self.indeterminate.note_resend(self.connections.now);
        }
        self.connections.queue(pending, Some(Wait::NoLeader));
    }

    pub fn reply(&mut self, group: &Group, ticket: Ticket, reply: Reply) {
        self.tell(ticket, RequestOutcome::Reply(reply), group.applied());
    }

    /// Tells a client the outcome of its request, which ended when this entry was `applied`.
    pub fn tell(&mut self, ticket: Ticket, outcome: RequestOutcome, applied: EntryId) {
        let reply = match outcome {
            RequestOutcome::Reply(reply) => reply,
            RequestOutcome::Unknown => self.remote.peers.outcome_unknown(),
            // A node that has forwarded the request would retry it out of order.
            RequestOutcome::Overtaken if is_from_peer(ticket) => {
                Reply::Error(ErrorKind::Unknown, OUTCOME_UNKNOWN.to_owned())
            }
            RequestOutcome::Overtaken => self.remote.peers.no_leader(),
        };

        // A failed attempt of a waiter is repeated, so it isn't the failure of a request.
        let is_repeated = || self.waiters.has(ticket) && Moved::of(&reply).is_none();
        if Fence::is_caused_by(&reply) && !is_repeated() {
            for (later, error) in self.connections.raise_fence(ticket, &reply) {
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
            RequestSource::Peer => self.deliver_to_peer(ticket, reply, applied),
            RequestSource::Settling => {
                self.indeterminate.on_reply(self.connections.now, ticket.number, &reply, applied);
            }
            _ if self.waiters.has(ticket) => {
                if let Some(reply) = self.waiters.on_reply(ticket.connection, reply, applied) {
                    self.outbox.replies.push((ticket, reply));
                }
            }
            _ => {
                self.watches.on_reply(ticket, &reply, applied.index);
                self.outbox.replies.push((ticket, reply));
            }
        }
    }

    fn deliver_to_peer(&mut self, ticket: Ticket, reply: Reply, applied: EntryId) {
        if !Fence::is_caused_by(&reply) {
            self.connections.note_progress(ticket);
        }
        self.remote.reply(ticket, LeaderReply { reply, applied }, &mut self.outbox);
    }
}

fn is_from_peer(ticket: Ticket) -> bool {
    ticket.source() == RequestSource::Peer
}

/// Whether a reply exceeds what the other nodes accept.
fn is_too_large_to_forward(group: &Group, reply: &Reply) -> bool {
    reply.size_bytes() > max_answer_bytes(group.fsm().format())
}
