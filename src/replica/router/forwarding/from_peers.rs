//! Handles the messages of other nodes, and the requests that they forward.

use std::sync::Arc;

use super::ids::{Sender, connection_of_peer};
use crate::raft::NodeId;
use crate::replica::group::requests::deadlines::leader_busy;
use crate::replica::group::requests::pending::{PendingRequest, no_leader};
use crate::replica::group::{
    AskedCommand, Forward, GroupMessage, Inquiry, LeaderReply, MemberReport, Now, PeerMessage,
};
use crate::replica::router::requests::slot::Slot;
use crate::replica::router::router::Router;
use crate::request::{ErrorKind, Reply, Request};

impl Router {
    /// Hands a message of another node to the part of this node that it concerns.
    pub(in crate::replica::router) fn on_peer(
        &mut self,
        now: Now,
        from: NodeId,
        message: PeerMessage,
    ) {
        let Self { group, clients, pathfinder, monitor, shards, .. } = self;
        clients.remote.peers.set_reachable(group.raft(), from, true);
        monitor.on_message(group.raft(), now.time, from, &message);

        match message {
            PeerMessage::Forward(forward) => self.on_forward(now, from, None, forward),
            PeerMessage::ForwardReply { id, answer } => {
                self.on_forward_reply(now, from, id, answer)
            }
            PeerMessage::Inquiry(inquiry) => self.on_inquiry(from, None, &inquiry),
            PeerMessage::Withdrawal { connection } => self.on_withdrawal(from, connection),
            // `from` has relayed this message for `sender`, which has no link to this node.
            PeerMessage::PassedOn(sender, inner) => self.on_passed_on(now, sender, from, *inner),
            PeerMessage::PassOn(to, inner) => {
                clients.remote.pass_on(group, from, to, inner, &mut clients.outbox)
            }
            PeerMessage::Clients(list) => {
                if group.raft().membership().contains(from) {
                    shards.hold_clients(from, Arc::clone(&list));
                    clients.outbox.lists.push((from, list));
                }
            }
            PeerMessage::ClientCommand(number, command) => {
                if group.raft().membership().contains(from) {
                    let asked = AskedCommand { asker: from, number, command: *command };
                    clients.outbox.client_commands.push(asked);
                }
            }
            PeerMessage::ClientAnswer(answer) => shards.on_client_answer(from, answer),
            PeerMessage::RelayQuestion => {
                if let Some(offer) = pathfinder.offer(group, now.time, from) {
                    clients.outbox.messages.push((from, offer));
                }
            }
            PeerMessage::RelayOffer { leader, term } => {
                pathfinder.on_offer(group, from, leader, term);
            }
            // The link has checked the proofs already.
            PeerMessage::KeyProofs(_) => {}

            PeerMessage::Report(report) => {
                if report.silent.contains(&group.raft().id()) {
                    pathfinder.note_link_failure(group, from);
                }
                self.tell_group(now, from, GroupMessage::Report(report));
            }
            PeerMessage::Member(report) => {
                if let MemberReport::Sentinel(report) = report {
                    self.sentinel.on_report(group, from, report);
                }
                self.tell_group(now, from, GroupMessage::Member(report));
            }

            // The rest concerns only the group.
            PeerMessage::Raft { envelope, clock } => {
                self.tell_group(now, from, GroupMessage::Raft { envelope, clock })
            }
            PeerMessage::Snapshot(message) => {
                self.tell_group(now, from, GroupMessage::Snapshot(message))
            }
            PeerMessage::State(message) => self.tell_group(now, from, GroupMessage::State(message)),
            PeerMessage::Removed => self.tell_group(now, from, GroupMessage::Removed),
            PeerMessage::RunQuestion(number) => {
                self.tell_group(now, from, GroupMessage::RunQuestion(number))
            }
            PeerMessage::RunAnswer(number) => {
                self.tell_group(now, from, GroupMessage::RunAnswer(number))
            }
            PeerMessage::ReadKeys(hashes) => {
                self.tell_group(now, from, GroupMessage::ReadKeys(hashes))
            }
        }
    }

    /// Passes a message on to the group, and follows a change of the leader at once.
    fn tell_group(&mut self, now: Now, from: NodeId, message: GroupMessage) {
        let group = &mut self.group;
        let old_leader = (group.raft().term(), group.raft().leader());
        group.on_message(now, from, message);

        // The other inputs of this turn depend on the role: a new leader must set its log time
        // before it proposes, and requests that the last leader left unanswered have to be queued
        // before new ones.
        if (group.raft().term(), group.raft().leader()) != old_leader {
            self.follow_leader(now);
            if self.forwarding.sent.len() > 0 {
                // These requests wait for the first entry of the new term.
                self.group.read_index();
            }
        }
    }

    /// Handles a message that a relay has passed on from another node.
    fn on_passed_on(&mut self, now: Now, from: NodeId, relay: NodeId, message: PeerMessage) {
        let relay = Some(relay);
        match message {
            PeerMessage::Forward(forward) => self.on_forward(now, from, relay, forward),
            PeerMessage::ForwardReply { id, answer } => {
                self.on_forward_reply(now, from, id, answer)
            }
            PeerMessage::Inquiry(inquiry) => self.on_inquiry(from, relay, &inquiry),
            PeerMessage::Withdrawal { connection } => self.on_withdrawal(from, connection),
            // The decoder refuses a frame in which a relay passes on any other message.
            _ => {}
        }
    }

    /// Handles the reply to a request that this node has forwarded.
    fn on_forward_reply(&mut self, now: Now, from: NodeId, id: u64, answer: LeaderReply) {
        let Self { group, clients, forwarding, .. } = self;
        forwarding.on_reply(group, clients, now.time, (from, id), answer);
    }

    /// Tells another node what has become of the requests that it has forwarded.
    fn on_inquiry(&mut self, from: NodeId, relay: Option<NodeId>, inquiry: &Inquiry) {
        let Self { group, clients, .. } = self;
        clients.remote.answer_inquiry(group, from, relay, inquiry, &mut clients.outbox);
    }

    /// Refuses the queued requests of another node's connection, which has ended.
    fn on_withdrawal(&mut self, from: NodeId, connection: u64) {
        let Self { group, clients, .. } = self;
        let connection = connection_of_peer(from, connection);
        for ticket in clients.connections.tickets_of(connection, Slot::is_waiting) {
            clients.reply(group, ticket, leader_busy());
        }
    }

    /// Handles a request that another node has forwarded: executes it or refuses it.
    fn on_forward(&mut self, now: Now, from: NodeId, relay: Option<NodeId>, forward: Forward) {
        use Request::{Members, Ping, Status, Usage, Version};

        let remote = &mut self.clients.remote;
        // A relay may pass on only the requests of members.
        if relay.is_some() && !self.group.raft().membership().contains(from) {
            return;
        }
        let is_new = remote.received.note_if_new(from, relay, &forward);
        if !is_new {
            return;
        }

        let leads = self.group.serves_as_leader(forward.term);
        if leads {
            // An inquiry may have overtaken the request, which has then been refused already.
            let is_admitted = remote.stored_replies.admit(from, &forward);
            if !is_admitted {
                return;
            }
        }

        let refusal = match leads {
            true => remote.stored_replies.refusal_of(from, &forward),
            false => Some(no_leader()),
        };
        let Forward { id, timeout, connection, request, auth, run, .. } = forward;
        let ticket = remote.received.insert(Sender { node: from, run, id, relay }, connection);
        let refusal = refusal.or_else(|| {
            let reason = "this request can't be forwarded: every node answers it itself";
            let is_local = matches!(request, Ping | Status | Members | Version | Usage(_));
            is_local.then(|| Reply::Error(ErrorKind::Invalid, reason.to_owned()))
        });

        // The sender says how long it still waits.
        let timeout = timeout.min(self.group.config().request_timeout);
        let pending = PendingRequest::arriving(ticket, request, auth, now.time, timeout);
        self.clients.connections.add(pending);
        match refusal {
            Some(error) => self.clients.reply(&self.group, ticket, error),
            None => self.accept(now, ticket),
        }
    }
}
