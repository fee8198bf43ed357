//! Forwarding: requests that a follower passes on to the leader, and the replies.
//!
//! A node that doesn't lead forwards its clients' writes to the leader, together with the term in
//! which it believes that node to lead. The receiver executes a request in that term or never, and
//! those of one connection in order. A write is *traced*: its entry names its
//! [`Origin`](crate::replica::group::Origin). Then one of these things happens first:
//!
//! - *The leader replies.* The reply says which entry the leader had applied. Later reads of the
//!   same connection on this node wait for that entry, so they see the client's own writes.
//! - *The other node refuses*, because it doesn't lead in that term. The request had no effect, so
//!   this node queues it until it knows a leader, and forwards it again.
//! - *This node applies the entry of a traced write.* It then has the true reply itself.
//! - *It applies an entry of a later term.* No entry of the earlier term can follow, so a traced
//!   write had no effect. It is sent again, like a read. If this node has taken over a snapshot
//!   meanwhile, it may have skipped the entry, so the write no longer counts as traced.
//! - *Another leader is known*, and the connection has no traced write. A read is sent again. The
//!   client of any other request is told that the outcome is unknown.
//! - *The deadline passes.* It doesn't count for a write whose entry this node has as a committed
//!   one. A node that lacks the entry waits as long as the leader keeps saying that it is committed.
//!   The time behind earlier requests of its connection doesn't count either.
//!
//! A link that breaks may lose requests and replies. When this node has a path to the same leader
//! again, or a reply is overdue, it sends an *inquiry*. The leader then repeats the replies, and
//! refuses the requests that haven't arrived; see [`inquiries`](super::inquiries).
//!
//! All forwarded requests of a connection have the same path. If the path changes or breaks, new
//! requests of that connection wait until the forwarded ones have ended.
//!
//! The receiver never forwards a request further. Otherwise it could circle between nodes, or take
//! effect twice. A write goes out once per term, unless the leader refuses it.
//!
//! A link can lose one request and deliver the next. So each request names the unanswered write that
//! it follows, and the leader refuses it if that write is missing or has failed. A request that a later
//! one has overtaken all the same, as in format 6, isn't sent again. Its client is told that it wasn't
//! applied.

use std::collections::BTreeSet;
use std::time::Duration;

use super::ids::{SentForward, SentForwards};
use super::inquiries::{COMMIT_NOTICE, NOTICE_SPAN};
use super::relay::{self, Path};
use crate::raft::{Index, NodeId, Raft, Term, Time};
use crate::replica::group::requests::pending::{
    OUTCOME_UNKNOWN, PendingRequest, Reclaimed, batch_of, is_logged_write, is_retryable, no_leader,
    reads_of,
};
use crate::replica::group::{
    Author, Forward, Group, Inquiry, LeaderReply, PeerMessage, RequestOutcome, Ticket,
};
use crate::replica::router::requests::connection::Forwarded;
use crate::replica::router::requests::connections::Connections;
use crate::replica::router::requests::indeterminate::Whereabouts;
use crate::replica::router::requests::replies::Clients;
use crate::replica::router::requests::timeouts::TimeoutStart;
use crate::replica::router::tracking::delayed_replies::DelayedReplies;
use crate::request::bytes::LIST_LIMIT;
use crate::request::released::Reason;
use crate::request::{Batch, ErrorKind, Reply, Request};
use crate::util::format::Feature;

/// How long a request waits after the leader has refused it.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The time between two inquiries on a path that seems intact. Each names the requests that were
/// sent before the last one was due. This node doesn't see every loss, such as one behind a relay.
const INQUIRY_INTERVAL: Duration = Duration::from_millis(400);

/// The requests that this node forwards.
#[derive(Debug, Default)]
pub struct Forwarding {
    pub sent: SentForwards,
    pub delayed: DelayedReplies,
    /// The highest index that a leader had applied when it replied.
    pub highest_applied: Index,
    /// The highest id of a write whose deadline has passed.
    expired_id: u64,
    /// The ids of the reads that their leader has given up. They wait for the next leader, or for the
    /// entry of a later write.
    given_up_reads: BTreeSet<u64>,
    /// The path at the last call of [`Self::inquire`].
    last_path: Option<Path>,
    /// When the next inquiry is due.
    next_inquiry_at: Time,
    /// The highest id that the next inquiry may name, if the path stays the same.
    overdue_id: u64,
    /// Number of requests since the start.
    pub total: u64,
}

impl Forwarding {
    /// `seed` has to differ between processes, so that the ids of their requests do.
    pub fn new(seed: u64) -> Self {
        Self { sent: SentForwards::starting_at(seed), ..Self::default() }
    }

    /// The forwarded requests of a connection.
    #[inline]
    pub fn of(&self, connections: &Connections, id: u64) -> Forwarded {
        // A leader has none, so it saves the look-up.
        if self.sent.len() == 0 {
            return Forwarded::default();
        }
        connections.get(id).map(|connection| connection.forwarded).unwrap_or_default()
    }

    /// Sends a request to the leader.
    pub fn send(
        &mut self,
        group: &Group,
        clients: &mut Clients,
        now: Time,
        path: Path,
        pending: PendingRequest,
    ) {
        let request = pending.request.clone();
        let connection = clients.indeterminate.connection_for(pending.ticket);
        let timeout = pending.deadline.since(now);
        let bytes = request.size_bytes();
        let id = self.sent.next_id();

        let first_waiting = self.sent.iter().next().map_or(id, |sent| sent.id);
        let follows = self.unanswered_write_before(group, &clients.connections, pending.ticket);
        let author = Some(Author {
            auth: pending.auth.clone(),
            run: group.config().run,
            // The leader may drop its records up to this id, and must execute none of those
            // requests.
            ended_id: self.expired_id.max(first_waiting - 1),
            follows,
        });

        // A traced write names this process instance in its entry, so the log shows its outcome.
        let is_traced = is_logged_write(&request);
        if is_traced {
            clients.trackers.note_forward(id, pending.ticket);
        }

        self.total += 1;
        let forwarded = clients.connections.forwarded_mut(pending.ticket.connection);
        forwarded.count += 1;
        forwarded.traced += u32::from(is_traced);
        forwarded.path = Some(path);
        if is_traced {
            forwarded.last_write_id = Some(id);
        }
        if !is_traced && !is_retryable(&request) {
            forwarded.forbid_retries_before(&pending);
        }
        self.sent.insert(SentForward { id, pending, path, bytes, is_traced, is_committed: false });

        let forward = Forward { id, term: path.term, timeout, connection, request, author };
        let message = relay::address(path.leader, path.relay, PeerMessage::Forward(forward));
        clients.outbox.messages.push(message);
    }

    /// The id of the write whose loss or failure has to stop this request at the leader.
    fn unanswered_write_before(
        &self,
        group: &Group,
        connections: &Connections,
        ticket: Ticket,
    ) -> Option<u64> {
        // The requests that a node makes itself share a connection, but not a purpose.
        if !ticket.source().is_own_client() || !group.fsm().format().has(Feature::ChainedForwards) {
            return None;
        }
        let id = self.of(connections, ticket.connection).last_write_id?;
        self.sent.get(id).map(|sent| sent.id)
    }

    /// Lets the leader drop the waiting requests of a connection that ends. Each of them would
    /// otherwise get a whole timeout there, after the one before it.
    pub fn withdraw(&self, clients: &mut Clients, connection: u64) {
        // On another path it could overtake a request. There it follows the next inquiry.
        let forwarded = self.of(&clients.connections, connection);
        if let Some(path) = forwarded.path.filter(|_| forwarded.count > 0) {
            send_withdrawal(clients, path, connection);
        }
    }

    /// Asks the leader about all requests of its term if the path is new or is back, and otherwise
    /// about those that are overdue.
    #[inline]
    pub fn inquire(&mut self, group: &Group, clients: &mut Clients, now: Time, path: Option<Path>) {
        let has_changed = self.last_path != path;
        if has_changed || now >= self.next_inquiry_at {
            self.last_path = path;
            self.send_inquiry(group, clients, now, has_changed);
        }
    }

    /// Asks the leader for the outcome of the requests that have waited since the last inquiry, or
    /// of all requests of its term if the path `has_changed`.
    fn send_inquiry(&mut self, group: &Group, clients: &mut Clients, now: Time, has_changed: bool) {
        let Some(path @ Path { leader, term, relay }) = self.last_path else { return };
        let overdue_id = self.overdue_id;
        self.next_inquiry_at = now + INQUIRY_INTERVAL;
        self.overdue_id = self.sent.last_id();

        let asked = self.sent.iter().take_while(|sent| has_changed || sent.id <= overdue_id);
        let asked = asked.filter(|sent| sent.path.term == term);

        let mut ids = Vec::new();
        let mut closed_connections = BTreeSet::new();
        for sent in asked.take(LIST_LIMIT) {
            ids.push(sent.id);
            if let Some(forwarded) = forwarded_of(&mut clients.connections, sent) {
                forwarded.last_inquired = forwarded.last_inquired.max(sent.pending.ticket.number);
                if has_changed {
                    // New requests of this connection now wait until the forwarded ones have ended.
                    forwarded.path = None;
                }
            } else {
                closed_connections.insert(sent.pending.ticket.connection);
            }
        }

        if !ids.is_empty() {
            let inquiry = Inquiry { term, run: group.config().run, was_cut_off: has_changed, ids };
            let message = relay::address(leader, relay, PeerMessage::Inquiry(inquiry));
            clients.outbox.messages.push(message);
        }

        // The link may have lost their withdrawals too.
        for connection in closed_connections {
            send_withdrawal(clients, path, connection);
        }
    }

    /// Handles the reply to a forwarded request. If the node has refused it, the request had no
    /// effect, and it is queued again.
    pub fn on_reply(
        &mut self,
        group: &mut Group,
        clients: &mut Clients,
        now: Time,
        (from, id): (NodeId, u64),
        LeaderReply { mut reply, applied }: LeaderReply,
    ) {
        // This isn't the reply yet. The leader says that the write is committed, so it waits
        // longer.
        if matches!(reply, COMMIT_NOTICE) {
            let span = group.config().request_timeout.max(NOTICE_SPAN);
            let is_its_leader = self.sent.get(id).is_some_and(|sent| sent.path.leader == from);
            if is_its_leader {
                self.sent.postpone(id, now + span);
            }
            return;
        }

        self.highest_applied = self.highest_applied.max(applied.index);
        let ends = |sent: &SentForward| sent.path.leader == from && !may_learn_more(sent, &reply);
        let Some(sent) = self.sent.take_if(id, ends) else {
            let is_given_up = |sent: &SentForward| {
                sent.path.leader == from && reads_of(&sent.pending.request).is_some()
            };
            if self.sent.get(id).is_some_and(is_given_up) {
                self.given_up_reads.insert(id);
            }
            return;
        };
        if !has_all_answers(&sent.pending.request, &reply) {
            reply = Reply::Error(ErrorKind::Unknown, OUTCOME_UNKNOWN.to_owned());
        }

        // Other connections have to follow the write even if its own has closed.
        if matches!(reply, Reply::Error(ErrorKind::Unknown, _)) {
            note_unknown(clients, &sent);
        } else if applied > group.applied() && is_logged_write(&sent.pending.request) {
            clients.indeterminate.note_answered(id, applied);
        }

        let Some(forwarded) = note_ended(&mut clients.connections, &sent) else { return };
        let pending = sent.pending;
        group.note_seen(pending.ticket, applied);
        let is_refused = matches!(reply, Reply::Error(ErrorKind::NoLeader, _));
        if !is_refused {
            forwarded.forbid_retries_before(&pending);
        } else if !group.refuses_writes() {
            let not_before = now + RETRY_AFTER;
            return clients.requeue(group, PendingRequest { not_before, ..pending });
        }

        // A tracking client would read the old value from its cache after this reply.
        let precedes_invalidation = clients.trackers.has(pending.ticket.connection)
            && applied > group.applied()
            && matches!(reply, Reply::Answers(_))
            && reads_of(&pending.request).is_none();
        if precedes_invalidation {
            return self.delayed.add(now, pending.ticket, LeaderReply { reply, applied });
        }
        clients.tell(pending.ticket, RequestOutcome::Reply(reply), applied);
    }

    /// Removes a write whose entry is about to be applied here, and the reads before it.
    pub fn reclaim(&mut self, connections: &mut Connections, id: u64) -> Option<Reclaimed> {
        let write = self.sent.take_if(id, |_| true)?;
        let connection = write.pending.ticket.connection;
        let forwarded = *note_ended(connections, &write)?;

        let is_earlier_read = |SentForward { pending, .. }: &SentForward| {
            pending.ticket.connection == connection
                && reads_of(&pending.request).is_some()
                && !forwarded.is_overtaken(pending)
        };
        let has_reads = forwarded.count > forwarded.traced;
        let reads = if has_reads { self.sent.take_before(id, is_earlier_read) } else { Vec::new() };
        for read in &reads {
            note_ended(connections, read);
        }

        forwarded_of(connections, &write)?.forbid_retries_before(&write.pending);
        let reads = reads.into_iter().map(|read| read.pending).collect();
        Some(Reclaimed { write: write.pending, reads })
    }

    /// Stops relying on the log for the present writes, because a snapshot may hide their entries.
    pub fn stop_tracing(&mut self, connections: &mut Connections) {
        self.sent.restore_deadlines();
        for sent in self.sent.iter_mut() {
            let was_traced = std::mem::take(&mut sent.is_traced);
            if was_traced && let Some(forwarded) = forwarded_of(connections, sent) {
                forwarded.traced = forwarded.traced.saturating_sub(1);
                if !is_retryable(&sent.pending.request) {
                    forwarded.forbid_retries_before(&sent.pending);
                }
            }
        }
    }

    /// Ends the requests that were sent to leaders of earlier terms, as far as that is possible
    /// yet. Those that had no effect are queued again, unless a later request of their connection
    /// may have had one. `led_term` is the term of the present path.
    pub fn settle(&mut self, group: &Group, clients: &mut Clients, led_term: Option<Term>) {
        if !self.given_up_reads.is_empty() {
            self.end_overtaken_reads(group, clients);
        }
        if self.sent.len() == 0 {
            return;
        }

        // A traced write may still be committed, until this node applies an entry of a later term.
        let applied_term = group.applied().term;
        let has_no_traced = |connection| {
            let connection = clients.connections.get(connection);
            connection.is_none_or(|connection| connection.forwarded.traced == 0)
        };
        let term = led_term.map_or(applied_term, |term| term.max(applied_term));
        let outdated = self.sent.take_outdated(term, |sent| {
            sent.path.term < applied_term || has_no_traced(sent.pending.ticket.connection)
        });

        for sent in outdated {
            if !sent.is_traced {
                note_unknown(clients, &sent);
            }
            let Some(&mut forwarded) = note_ended(&mut clients.connections, &sent) else {
                continue;
            };

            let pending = sent.pending;
            match &pending.request {
                // A transfer is done when the right node leads.
                Request::Transfer { to } if is_leader_named(group.raft(), to.as_deref()) => {
                    clients.reply(group, pending.ticket, Reply::Done);
                }
                // A leader never removes itself. It hands over leadership, and leaves that to the
                // next leader.
                Request::Leave { name } if group.is_member_called(sent.path.leader, name) => {
                    clients.requeue(group, pending);
                }
                request if !sent.is_traced && !is_retryable(request) => {
                    clients.tell(pending.ticket, RequestOutcome::Unknown, group.applied());
                }
                _ if forwarded.is_overtaken(&pending) => {
                    clients.reply(group, pending.ticket, no_leader());
                }
                _ => clients.requeue(group, pending),
            }
        }
    }

    /// Ends the reads that were given up, once a later request of their connection has ended. No node
    /// may serve them then, and until their deadline they would hold up all later replies.
    fn end_overtaken_reads(&mut self, group: &Group, clients: &mut Clients) {
        let Self { given_up_reads, sent: all, .. } = self;
        given_up_reads.retain(|&id| {
            let is_overtaken = |sent: &SentForward| {
                let forwarded = forwarded_of(&mut clients.connections, sent);
                forwarded.is_some_and(|forwarded| forwarded.is_overtaken(&sent.pending))
            };
            let Some(read) = all.take_if(id, is_overtaken) else { return all.get(id).is_some() };

            note_ended(&mut clients.connections, &read);
            clients.reply(group, read.pending.ticket, no_leader());
            false
        });
    }

    /// Ends the requests whose deadline has passed.
    pub fn expire(&mut self, group: &Group, clients: &mut Clients, now: Time) {
        if !group.serves() {
            self.sent.restore_deadlines();
        }

        // A write whose entry is committed here doesn't time out, because applying it will give its
        // reply. That doesn't hold on a node that has stopped serving.
        let committed = group.committed_forwards().take_while(|_| group.serves());
        // One by one, because the failure of a request ends the wait of those behind it.
        for id in self.sent.find_late(now, committed) {
            let sent = self.sent.get(id).expect("it has just been found");
            if let Some(deadline) = later_deadline(group, &clients.connections, now, &sent.pending)
            {
                self.sent.postpone(id, deadline);
                continue;
            }

            let sent = self.sent.take_if(id, |_| true).expect("it has just been found");
            let has_no_effect = is_retryable(&sent.pending.request);
            if !has_no_effect {
                self.expired_id = self.expired_id.max(id);
                note_unknown(clients, &sent);
            }

            let Some(forwarded) = note_ended(&mut clients.connections, &sent) else { continue };
            let outcome = if has_no_effect {
                RequestOutcome::Overtaken
            } else {
                forwarded.forbid_retries_before(&sent.pending);
                RequestOutcome::Unknown
            };
            clients.tell(sent.pending.ticket, outcome, group.applied());
        }
    }
}

fn send_withdrawal(clients: &mut Clients, path: Path, connection: u64) {
    let withdrawal = PeerMessage::Withdrawal { connection };
    clients.outbox.messages.push(relay::address(path.leader, path.relay, withdrawal));
}

/// The forwarded requests of a request's connection, if that is open.
fn forwarded_of<'a>(
    connections: &'a mut Connections,
    sent: &SentForward,
) -> Option<&'a mut Forwarded> {
    Some(&mut connections.get_mut(sent.pending.ticket.connection)?.forwarded)
}

/// Notes that a request is no longer at the leader. Returns the others of its connection.
fn note_ended<'a>(
    connections: &'a mut Connections,
    sent: &SentForward,
) -> Option<&'a mut Forwarded> {
    let forwarded = forwarded_of(connections, sent)?;
    forwarded.count = forwarded.count.saturating_sub(1);
    forwarded.traced = forwarded.traced.saturating_sub(sent.is_traced.into());
    Some(forwarded)
}

/// Notes that a request ends with an unknown outcome, if it is a write.
fn note_unknown(clients: &mut Clients, sent: &SentForward) {
    if let Request::Run { batch, .. } = &sent.pending.request
        && !batch.only_reads()
    {
        let whereabouts = Whereabouts::Forwarded { id: sent.id, term: sent.path.term };
        clients.indeterminate.note_unknown(sent.pending.ticket, batch, whereabouts);
    }
}

/// The new deadline of a late request, if it has only waited behind its own connection.
fn later_deadline(
    group: &Group,
    connections: &Connections,
    now: Time,
    pending: &PendingRequest,
) -> Option<Time> {
    let connection = connections.get(pending.ticket.connection)?;
    let timeout = group.config().request_timeout;
    let deadline = match TimeoutStart::of(group, connection, pending) {
        TimeoutStart::Fixed => return None,
        TimeoutStart::At(start) => start + timeout,
        // It is looked at again soon, so that it fails together with the earlier request.
        TimeoutStart::BehindOwn => (connection.progress_at + timeout).max(now + INQUIRY_INTERVAL),
    };
    (deadline > now).then_some(deadline)
}

/// Whether a request keeps waiting after this reply, because the leader doesn't know the outcome.
fn may_learn_more(sent: &SentForward, reply: &Reply) -> bool {
    let Reply::Error(ErrorKind::Unknown, _) = reply else { return false };
    // The leader has lost its majority, so the next one may still serve the read.
    if batch_of(&sent.pending.request).is_some_and(Batch::only_reads) {
        return reply.reason() == Some(Reason::OutcomeUnknown);
    }
    // This node's own log will show the outcome. A node that needs a relay may get no entries.
    sent.is_traced && sent.path.relay.is_none()
}

/// Whether the member with this name leads; without a name, whether any node is known to lead.
fn is_leader_named(raft: &Raft, name: Option<&str>) -> bool {
    let leader = raft.leader().and_then(|leader| raft.membership().get(leader));
    leader.is_some_and(|leader| name.is_none_or(|name| leader.name == name))
}

/// Whether a reply has exactly one answer for each command.
fn has_all_answers(request: &Request, reply: &Reply) -> bool {
    match (request, reply) {
        (Request::Run { batch, .. }, Reply::Answers(answers)) => {
            batch.commands.len() == answers.len()
        }
        _ => true,
    }
}
