//! Turns outcomes into replies. The client of a request is a connection of this node, or another
//! node that has forwarded it.

use super::catch_ups::CatchUps;
use super::cluster_port::ClusterClients;
use super::connections::Connections;
use super::indeterminate::{Indeterminate, Whereabouts};
use super::slot::{Slot, State};
use crate::raft::{EntryId, Time};
use crate::replica::group::requests::fence::Fence;
use crate::replica::group::requests::pending::{
    OUTCOME_UNKNOWN, batch_of, is_logged_write, no_leader,
};
use crate::replica::group::requests::writes::request_in;
use crate::replica::group::{
    Group, GroupOutput, LeaderReply, RequestOutcome, RequestSource, Ticket,
};
use crate::replica::router::blocking::fairness::WaiterOrder;
use crate::replica::router::blocking::waiters::Waiters;
use crate::replica::router::forwarding::inquiries::StoredReplies;
use crate::replica::router::forwarding::remote::Remote;
use crate::replica::router::outbox::Outbox;
use crate::replica::router::tracking::scripts;
use crate::replica::router::tracking::trackers::Trackers;
use crate::replica::router::tracking::watches::Watches;
use crate::replica::router::tracking::writers::Writers;
use crate::request::shards::moved::Moved;
use crate::request::{ErrorKind, Reply, TOO_LARGE_TO_SEND, max_answer_bytes};

/// The requests that wait in the router, and the replies and messages of this turn.
#[derive(Debug, Default)]
pub struct Clients {
    pub connections: Connections,
    pub catch_ups: CatchUps,
    pub cluster_clients: ClusterClients,
    pub waiters: Waiters,
    pub waiter_order: WaiterOrder,
    pub trackers: Trackers,
    pub watches: Watches,
    pub writers: Writers,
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
                GroupOutput::NotExecuted(ticket) => self.give_back(group, ticket),
                GroupOutput::OutcomeLost(ticket) => self.abandon(group, ticket),
                GroupOutput::SteppedDown => {
                    self.remote.stored_replies = StoredReplies::default();
                    self.waiter_order.clear();
                    self.refuse_waiting(group, is_from_peer, &no_leader());
                }
                // Reads that have begun go on. A later write of their connection may be in the log.
                GroupOutput::Unavailable(error) => self.refuse_waiting(group, |_| true, &error),
                GroupOutput::Faulted(error) => {
                    self.catch_ups.fail_by(Time::MAX, &error, &mut self.outbox.replies);
                    self.refuse_reads(group, &error);
                    self.refuse_waiting(group, |_| true, &error);
                }
            }
        }
    }

    /// Ends the matching requests that have begun, and wait. A change of subscriptions never fails here.
    pub fn refuse_waiting(&mut self, group: &Group, is_refused: fn(Ticket) -> bool, error: &Reply) {
        for id in self.connections.waiting().to_vec() {
            let Some(connection) = self.connections.get(id) else { continue };
            let begun = connection.slots().iter().take(connection.begun_count());
            let waiting = begun.filter(|slot| slot.is_waiting() && !slot.is_change);
            let tickets =
                waiting.map(|slot| slot.pending.ticket).filter(|&ticket| is_refused(ticket));
            for ticket in Vec::from_iter(tickets) {
                self.reply(group, ticket, error.clone());
            }
        }
    }

    /// Ends all reads that wait at this node.
    fn refuse_reads(&mut self, group: &Group, error: &Reply) {
        for id in self.connections.read_lists.connections() {
            for ticket in self.connections.tickets_of(id, |slot| slot.read().is_some()) {
                self.reply(group, ticket, error.clone());
            }
        }
    }

    /// Handles a write whose entry another leader has replaced, or a task that a former leader hasn't
    /// begun. No later write of its connection has left this node meanwhile.
    fn give_back(&mut self, group: &Group, ticket: Ticket) {
        let reads = self.connections.tickets_of(ticket.connection, |slot| slot.read().is_some());
        let Some(mut found) = self.connections.find(ticket) else { return };
        let slot = found.slot();
        let is_write = matches!(slot.state(), State::Appended { .. });
        restore_request(slot);

        // A node that has forwarded a request sends it to the next leader itself.
        let is_own = if is_write { ticket.source().is_own_client() } else { !is_from_peer(ticket) };
        if is_own && (!is_write || batch_of(&slot.pending.request).is_some()) {
            // The reads of the connection have to keep their places before and behind the write.
            self.requeue(group, ticket);
            for read in reads.into_iter().filter(|_| is_write) {
                self.requeue(group, read);
            }
        } else if is_write && !reads.is_empty() {
            // Later reads of the connection don't wait for this write any more, so they may be served
            // before a retry of it.
            self.tell(ticket, RequestOutcome::Overtaken, group.applied());
        } else {
            self.reply(group, ticket, no_leader());
        }
    }

    /// Ends an appended write with an unknown outcome. Its entry may still be applied, and nothing would
    /// serve the earlier reads of its connection before that, so they end first.
    pub fn abandon(&mut self, group: &Group, ticket: Ticket) {
        let is_earlier_read = |slot: &Slot| slot.read().is_some() && slot.number() < ticket.number;
        for read in self.connections.tickets_of(ticket.connection, is_earlier_read) {
            self.tell(read, RequestOutcome::Overtaken, group.applied());
        }

        let Some(mut found) = self.connections.find(ticket) else { return };
        let &State::Appended { entry, .. } = found.slot().state() else { return };
        // New reads of the connection don't wait for the entry.
        if found.connection.last_write == entry {
            found.connection.last_write = EntryId::ZERO;
            found.connection.last_removal = EntryId::ZERO;
        }

        let mut outcome = RequestOutcome::Unknown;
        let slot = found.slot();
        if ticket.source().is_own_client() {
            restore_request(slot);
            match batch_of(&slot.pending.request) {
                Some(batch) if batch.only_reads() => outcome = RequestOutcome::Overtaken,
                Some(batch) => {
                    self.indeterminate.note_unknown(ticket, batch, Whereabouts::Appended(entry));
                }
                None => {}
            }
        }
        self.tell(ticket, outcome, group.applied());
    }

    /// Lets a request wait again that was in flight, and has had no effect.
    pub fn requeue(&mut self, group: &Group, ticket: Ticket) {
        let Some(mut found) = self.connections.find(ticket) else { return };
        if found.connection.is_closed {
            self.connections.end(ticket, &no_leader());
            return;
        }

        let pending = &found.connection.slots()[found.place].pending;
        let fence = found.connection.fence.as_ref();
        if let Some(error) = fence.and_then(|fence| fence.refusal_of(pending)) {
            return self.reply(group, ticket, error);
        }

        let pending = &mut found.slot().pending;
        pending.cost = None;
        pending.fast_path = None;
        pending.awaits_removals = false;
        if is_logged_write(&pending.request) {
            pending.has_come_back = true;
            self.indeterminate.note_resend(self.connections.now);
        }
        self.connections.take_back(ticket);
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
        if Fence::is_caused_by(&reply) && !is_repeated() && self.connections.slot(ticket).is_some()
        {
            for (later, error) in self.connections.raise_fence(ticket, &reply) {
                self.deliver(later, error, applied);
            }
        }
        self.deliver(ticket, reply, applied);
    }

    /// Passes a reply to whatever has made the request, unless that has had one.
    #[inline]
    fn deliver(&mut self, ticket: Ticket, mut reply: Reply, applied: EntryId) {
        // The report of a forwarded script is for the node of its client.
        if self.trackers.listens()
            && !is_from_peer(ticket)
            && let Some(slot) = self.connections.slot(ticket)
            && slot.pending.auth.wants_read_keys
        {
            scripts::take_report(&mut self.trackers, &slot.pending, &mut reply);
        }

        self.waiter_order.on_reply(ticket, &reply);
        if self.waiters.has(ticket) {
            // Requests begin in order. Whatever refuses this attempt now does so when it begins.
            if self.connections.is_behind_paused(ticket) {
                return;
            }
            return match self.waiters.on_reply(ticket.connection, reply, applied) {
                Some(reply) => self.answer(ticket, reply),
                None => self.connections.end_attempt(ticket),
            };
        }
        if !self.connections.end(ticket, &reply) {
            return;
        }

        match ticket.source() {
            RequestSource::Peer => {
                self.remote.reply(ticket, LeaderReply { reply, applied }, &mut self.outbox);
            }
            RequestSource::Settling => {
                self.indeterminate.on_reply(self.connections.now, ticket.number, &reply, applied);
            }
            _ => {
                self.watches.on_reply(ticket, &reply, applied.index);
                self.outbox.replies.push((ticket, reply));
            }
        }
    }

    /// Ends a blocking command or a change of subscriptions.
    pub fn answer(&mut self, ticket: Ticket, reply: Reply) {
        if self.connections.end(ticket, &reply) {
            self.outbox.replies.push((ticket, reply));
        }
    }
}

/// Puts the batch of an appended write back into its slot, if it has moved into its entry.
fn restore_request(slot: &mut Slot) {
    if let State::Appended { command: Some(command), .. } = slot.state()
        && let Some(request) = request_in(command.clone())
    {
        slot.pending.request = request;
    }
}

fn is_from_peer(ticket: Ticket) -> bool {
    ticket.source() == RequestSource::Peer
}

/// Whether a reply exceeds what the other nodes accept.
fn is_too_large_to_forward(group: &Group, reply: &Reply) -> bool {
    reply.size_bytes() > max_answer_bytes(group.fsm().format())
}
