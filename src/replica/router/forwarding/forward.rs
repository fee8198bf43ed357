//! Forwarding: requests that a follower passes on to the leader, and the replies.
//!
//! A node that doesn't lead forwards its clients' writes to the leader, together with the term in
//! which it believes that node to lead. The receiver executes a request in that term or never, and
//! the requests of one connection in order. A write is *traced*: its entry names its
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
//! - *The deadline of its connection passes.* It doesn't count for a write whose entry this node has as
//!   a committed one. A node that lacks the entry waits as long as the leader keeps saying that it is
//!   committed.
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
//! one has overtaken all the same, such as a read, isn't sent again. Its client is told that it wasn't
//! applied.

use std::collections::BTreeSet;
use std::time::Duration;

use super::ids::{SentForward, SentForwards};
use super::inquiries::{COMMIT_NOTICE, NOTICE_SPAN};
use super::relay::{self, Path};
use crate::acl::AuthContext;
use crate::raft::{EntryId, Index, NodeId, Raft, Term, Time};
use crate::replica::group::requests::pending::{
    OUTCOME_UNKNOWN, PendingRequest, batch_of, is_logged_write, is_retryable, no_leader, reads_of,
};
use crate::replica::group::{
    Forward, Group, Inquiry, LeaderReply, Now, PeerMessage, RequestOutcome, Ticket,
};
use crate::replica::router::requests::connection::{Forwarded, RouterConnection};
use crate::replica::router::requests::connections::{Connections, Found};
use crate::replica::router::requests::indeterminate::Whereabouts;
use crate::replica::router::requests::reads;
use crate::replica::router::requests::replies::Clients;
use crate::replica::router::requests::slot::{Executor, Slot, State};
use crate::replica::router::requests::timeouts::restart_timeout;
use crate::replica::router::tracking::delayed_replies::DelayedReplies;
use crate::request::bytes::LIST_LIMIT;
use crate::request::released::Reason;
use crate::request::{Batch, ErrorKind, Reply, Request};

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

    /// Sends the request in a slot to the leader.
    pub fn send(
        &mut self,
        group: &mut Group,
        clients: &mut Clients,
        now: Time,
        path: Path,
        ticket: Ticket,
    ) {
        let mut found = clients.connections.find(ticket).expect("the request has a slot");
        let follows = self.unanswered_write_before(found.connection, ticket);
        let is_behind_own = found.place > 0;
        let progress_at = found.connection.progress_at;
        let pending = &mut found.slot().pending;
        restart_timeout(group, pending, if is_behind_own { now } else { progress_at });
        group.note_forwarded(now, pending);

        let request = pending.request.clone();
        let auth = pending.auth.clone();
        let timeout = pending.deadline.since(now);
        let id = self.sent.next_id();
        let first_waiting = self.sent.iter().next().map_or(id, |sent| sent.id);
        // The leader may drop its records up to this id, and must execute none of those requests.
        let ended_id = self.expired_id.max(first_waiting - 1);

        // A traced write names this process instance in its entry, so the log shows its outcome.
        let is_traced = is_logged_write(&request);
        let precedes_change = ticket.number < found.connection.last_change;
        if is_traced && (precedes_change || clients.trackers.has(ticket.connection)) {
            clients.writers.note_forward(id, ticket);
        }

        self.total += 1;
        found.set_state(State::Forwarded { id, is_given_up: false });
        let forwarded = &mut found.connection.forwarded;
        forwarded.count += 1;
        forwarded.traced += u32::from(is_traced);
        forwarded.path = Some(path);
        if is_traced {
            forwarded.last_write_id = Some(id);
        }
        if !is_traced && !is_retryable(&request) {
            forwarded.forbid_retries_before(ticket);
        }
        self.sent.insert(SentForward { id, ticket, path, is_traced, is_write: is_traced });

        let forward = Forward {
            id,
            term: path.term,
            timeout,
            connection: clients.indeterminate.connection_for(ticket),
            request,
            auth,
            run: group.config().run,
            ended_id,
            follows,
        };
        let message = relay::address(path.leader, path.relay, PeerMessage::Forward(forward));
        clients.outbox.messages.push(message);
    }

    /// The id of the write whose loss or failure has to stop this request at the leader.
    fn unanswered_write_before(
        &self,
        connection: &RouterConnection,
        ticket: Ticket,
    ) -> Option<u64> {
        // The requests that a node makes itself share a connection, but not a purpose.
        if !ticket.source().is_own_client() {
            return None;
        }
        self.sent.get(connection.forwarded.last_write_id?).map(|sent| sent.id)
    }

    /// Whether this node would recognise the entry of the forwarded request with this id.
    pub fn is_traced(&self, id: u64) -> bool {
        self.sent.get(id).is_some_and(|sent| sent.is_traced)
    }

    /// Lets the leader drop the waiting requests of a connection that ends. Each of them would
    /// otherwise get a whole timeout there, after the one before it.
    pub fn withdraw(&self, clients: &mut Clients, connection: u64) {
        // On another path it could overtake a request. There it follows the next inquiry.
        let Some(&RouterConnection { forwarded, .. }) = clients.connections.get(connection) else {
            return;
        };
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
    #[cold]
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
            let Ticket { connection: id, number } = sent.ticket;
            let connection = clients.connections.get_mut(id).expect("the request has a slot");
            connection.forwarded.last_inquired = connection.forwarded.last_inquired.max(number);
            if has_changed {
                // New requests of this connection now wait until the forwarded ones have ended.
                connection.forwarded.path = None;
            }
            if connection.is_closed {
                closed_connections.insert(id);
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
    /// effect, and it waits again.
    pub fn on_reply(
        &mut self,
        group: &Group,
        clients: &mut Clients,
        now: Time,
        (from, id): (NodeId, u64),
        LeaderReply { mut reply, applied }: LeaderReply,
    ) {
        let sent = self.sent.get(id).copied().filter(|sent| sent.path.leader == from);
        // This isn't the reply yet. The leader says that the write is committed, so it waits longer.
        if matches!(reply, COMMIT_NOTICE) {
            if let Some(mut found) = sent.and_then(|sent| clients.connections.find(sent.ticket)) {
                let span = group.config().request_timeout.max(NOTICE_SPAN);
                let pending = &mut found.slot().pending;
                pending.deadline = pending.deadline.max(now + span);
            }
            return;
        }

        self.highest_applied = self.highest_applied.max(applied.index);
        let Some(sent @ SentForward { ticket, .. }) = sent else { return };
        let mut found = slot_of(&mut clients.connections, &sent);
        let PendingRequest { request, auth, .. } = &found.slot().pending;
        let has_all_answers = has_all_answers(request, auth, &reply);
        let is_read = reads_of(request).is_some();
        if may_learn_more(&sent, request, &reply) {
            if is_read {
                found.set_state(State::Forwarded { id, is_given_up: true });
                self.end_overtaken_reads(group, clients, ticket.connection);
            }
            return;
        }
        if !has_all_answers {
            reply = Reply::Error(ErrorKind::Unknown, OUTCOME_UNKNOWN.to_owned());
        }

        // Later reads of the connection wait for the entry that this request has seen.
        self.sent.take_if(id, |_| true);
        note_ended(found.connection, &sent);
        found.connection.last_write = found.connection.last_write.max(applied);
        let is_refused = matches!(reply, Reply::Error(ErrorKind::NoLeader, _));
        if is_refused && !group.refuses_writes() {
            found.slot().pending.not_before = now + RETRY_AFTER;
            return clients.requeue(group, ticket);
        }
        if !is_refused {
            found.connection.forwarded.forbid_retries_before(ticket);
        }
        let has_earlier = found.place > 0;
        found.set_state(State::Executed(Executor::Task));

        // Other connections have to follow the write even if its own has closed.
        if matches!(reply, Reply::Error(ErrorKind::Unknown, _)) {
            note_unknown(clients, &sent);
        } else if applied > group.applied() && sent.is_write {
            clients.indeterminate.note_answered(id, applied);
        }
        if has_earlier {
            self.end_overtaken_reads(group, clients, ticket.connection);
        }

        // A tracking client would read the old value from its cache after this reply.
        let precedes_invalidation = clients.trackers.has(ticket.connection)
            && applied > group.applied()
            && matches!(reply, Reply::Answers(_))
            && !is_read;
        if precedes_invalidation {
            return self.delayed.add(now, ticket, LeaderReply { reply, applied });
        }
        clients.tell(ticket, RequestOutcome::Reply(reply), applied);
    }

    /// Takes over a forwarded write just before its entry is applied, as if this node had appended it.
    /// The forwarded reads before it are served here, as of the entry's stamp.
    pub fn reclaim(
        &mut self,
        group: &mut Group,
        connections: &mut Connections,
        now: Now,
        (id, entry): (u64, EntryId),
        stamp_ms: u64,
    ) {
        let Some(write) = self.sent.take_if(id, |_| true) else { return };
        let mut found = slot_of(connections, &write);
        note_ended(found.connection, &write);
        found.set_state(State::Appended { entry, command: None });
        found.connection.last_write = found.connection.last_write.max(entry);
        found.connection.last_appended = found.connection.last_appended.max(entry);
        group.adopt_write(write.ticket, entry);

        let Found { connection, place: end, .. } = found;
        let mut earlier_reads = Vec::new();
        if connection.forwarded.count > connection.forwarded.traced {
            let is_served = |slot: &&Slot| {
                let pending = &slot.pending;
                reads_of(&pending.request).is_some()
                    && !connection.forwarded.is_overtaken(pending.ticket)
            };
            earlier_reads
                .extend(connection.slots().range(..end).filter(is_served).filter_map(id_of));
        }
        connection.forwarded.forbid_retries_before(write.ticket);

        for id in earlier_reads {
            let read = self.sent.take_if(id, |_| true).expect("a forwarded slot has its id");
            let mut found = slot_of(connections, &read);
            note_ended(found.connection, &read);
            let executed = reads::execute(group, now, found.slot(), stamp_ms);
            found.set_state(executed);
        }
    }

    /// Stops relying on the log for the present writes, because a snapshot may hide their entries.
    pub fn stop_tracing(&mut self, connections: &mut Connections) {
        for sent in self.sent.iter_mut().filter(|sent| sent.is_traced) {
            sent.is_traced = false;
            let mut found = slot_of(connections, sent);
            found.connection.forwarded.traced -= 1;
            if !is_retryable(&found.slot().pending.request) {
                found.connection.forwarded.forbid_retries_before(sent.ticket);
            }
        }
    }

    /// Ends the requests that were sent to leaders of earlier terms, as far as that is possible
    /// yet. Those that had no effect wait again, unless a later request of their connection
    /// may have had one. `led_term` is the term of the present path.
    pub fn settle(&mut self, group: &Group, clients: &mut Clients, led_term: Option<Term>) {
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
            sent.path.term < applied_term || has_no_traced(sent.ticket.connection)
        });

        for sent @ SentForward { ticket, .. } in outdated {
            if !sent.is_traced {
                note_unknown(clients, &sent);
            }
            let mut found = slot_of(&mut clients.connections, &sent);
            note_ended(found.connection, &sent);
            let is_overtaken = found.connection.forwarded.is_overtaken(ticket);

            match &found.slot().pending.request {
                // A transfer is done when the right node leads.
                Request::Transfer { to } if is_leader_named(group.raft(), to.as_deref()) => {
                    clients.reply(group, ticket, Reply::Done);
                }
                // A leader never removes itself. It hands over leadership, and leaves that to the
                // next leader.
                Request::Leave { name } if group.is_member_called(sent.path.leader, name) => {
                    clients.requeue(group, ticket);
                }
                request if !sent.is_traced && !is_retryable(request) => {
                    clients.tell(ticket, RequestOutcome::Unknown, group.applied());
                }
                _ if is_overtaken => clients.reply(group, ticket, no_leader()),
                _ => clients.requeue(group, ticket),
            }
        }
    }

    /// Ends the reads of a connection that were given up, once a later request has ended. No node may
    /// serve them then, and until their deadline they would hold up all later replies.
    fn end_overtaken_reads(&mut self, group: &Group, clients: &mut Clients, connection: u64) {
        let Some(connection) = clients.connections.get(connection) else { return };
        let is_overtaken = |slot: &&Slot| connection.forwarded.is_overtaken(slot.pending.ticket);
        let is_given_up =
            |slot: &&Slot| matches!(slot.state(), State::Forwarded { is_given_up: true, .. });
        let reads = connection.slots().iter().take_while(is_overtaken).filter(is_given_up);

        for id in Vec::from_iter(reads.filter_map(id_of)) {
            let read = self.sent.take_if(id, |_| true).expect("a forwarded slot has its id");
            note_ended(slot_of(&mut clients.connections, &read).connection, &read);
            clients.reply(group, read.ticket, no_leader());
        }
    }

    /// Ends the request with this id, whose deadline has passed.
    pub fn end_late(&mut self, group: &Group, clients: &mut Clients, id: u64) {
        let sent = self.sent.take_if(id, |_| true).expect("a forwarded slot has its id");
        let mut found = slot_of(&mut clients.connections, &sent);
        note_ended(found.connection, &sent);
        if is_retryable(&found.slot().pending.request) {
            return clients.tell(sent.ticket, RequestOutcome::Overtaken, group.applied());
        }

        found.connection.forwarded.forbid_retries_before(sent.ticket);
        self.expired_id = self.expired_id.max(id);
        note_unknown(clients, &sent);
        clients.tell(sent.ticket, RequestOutcome::Unknown, group.applied());
    }
}

fn send_withdrawal(clients: &mut Clients, path: Path, connection: u64) {
    let withdrawal = PeerMessage::Withdrawal { connection };
    clients.outbox.messages.push(relay::address(path.leader, path.relay, withdrawal));
}

/// The slot of a forwarded request. It has one even if its connection has closed.
fn slot_of<'a>(connections: &'a mut Connections, sent: &SentForward) -> Found<'a> {
    connections.find(sent.ticket).expect("a forwarded request has a slot")
}

/// The id under which the request in a slot is at the leader.
fn id_of(slot: &Slot) -> Option<u64> {
    if let &State::Forwarded { id, .. } = slot.state() { Some(id) } else { None }
}

/// Notes that a request is no longer at the leader.
fn note_ended(connection: &mut RouterConnection, sent: &SentForward) {
    let Forwarded { count, traced, .. } = &mut connection.forwarded;
    *count -= 1;
    *traced -= u32::from(sent.is_traced);
}

/// Notes that a request ends with an unknown outcome, if it is a write.
fn note_unknown(clients: &mut Clients, sent: &SentForward) {
    let slot = clients.connections.slot(sent.ticket).expect("a forwarded request has a slot");
    if let Some(batch) = batch_of(&slot.pending.request).filter(|batch| !batch.only_reads()) {
        let whereabouts = Whereabouts::Forwarded { id: sent.id, term: sent.path.term };
        clients.indeterminate.note_unknown(sent.ticket, batch, whereabouts);
    }
}

/// Whether a request keeps waiting after this reply, because the leader doesn't know the outcome.
fn may_learn_more(sent: &SentForward, request: &Request, reply: &Reply) -> bool {
    let Reply::Error(ErrorKind::Unknown, _) = reply else { return false };
    // The leader has lost its majority, so the next one may still serve the read.
    if batch_of(request).is_some_and(Batch::only_reads) {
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

/// Whether a reply has one answer for each command, and at most the report of read keys besides.
fn has_all_answers(request: &Request, auth: &AuthContext, reply: &Reply) -> bool {
    let (Request::Run { batch, .. }, Reply::Answers(answers)) = (request, reply) else {
        return true;
    };
    let count = batch.commands.len();
    (count..=count + usize::from(auth.wants_read_keys)).contains(&answers.len())
}
