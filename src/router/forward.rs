//! Forwarding: requests that a follower passes on to the leader, and the replies.
//!
//! A node that doesn't lead forwards its clients' writes to the leader, together with the term in
//! which it believes that node to lead. Then one of three things happens:
//!
//! - *The leader replies.* The reply says which entry the leader had applied. Later reads of the
//!   same connection on this node wait for that entry, so they see the client's own writes.
//! - *The other node refuses*, because it doesn't lead in that term. The request had no effect, so
//!   this node queues it until it knows a leader, and forwards it again.
//! - *No reply comes* until another leader is known or the deadline passes. The write may have had
//!   an effect, so it is not sent again, and the client is told that the outcome is unknown. A read
//!   can be sent again.
//!
//! The receiver of a forwarded request executes it or refuses it, but never forwards it. Requests
//! of one connection travel on one ordered link, and the leader executes them in order, like those
//! of a connection of its own.

use std::time::Duration;

use hashbrown::HashMap;

use super::clients::{Clients, no_leader};
use super::forward_ids::{SentForward, SentForwards};
use crate::group::pending::{OUTCOME_UNKNOWN, PendingRequest, is_retryable};
use crate::group::{Forward, Group, LeaderReply, Outcome};
use crate::mutants::{self, Mutant};
use crate::raft::{NodeId, Raft, Term, Time};
use crate::request::{ErrorKind, Reply, Request};

/// How long a request waits after the leader has refused it.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The forwarded requests of one connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct Forwarded {
    /// Number of requests that have no reply yet.
    count: u32,
    /// The highest number of a forwarded write, or of a forwarded request that has its reply. Reads
    /// with lower numbers must not be forwarded again, because they would be executed out of order.
    no_retry_before: u64,
}

/// The requests that this node forwards.
#[derive(Debug, Default)]
pub struct Forwarding {
    pub sent: SentForwards,
    /// The open connections that have forwarded a request.
    pub connections: HashMap<u64, Forwarded, foldhash::fast::FixedState>,
    /// Number of requests since the start.
    pub total: u64,
}

impl Forwarding {
    /// Whether a request of this connection is at the leader.
    pub fn has(&self, connection: u64) -> bool {
        self.connections.get(&connection).is_some_and(|forwarded| forwarded.count > 0)
    }

    /// Notes that a request is sent to the leader of a term, and returns the message.
    pub fn start(&mut self, now: Time, to: NodeId, term: Term, pending: PendingRequest) -> Forward {
        let (connection, request) = (pending.ticket.connection, pending.request.clone());
        let (timeout, bytes) = (pending.deadline.since(now), request.size_bytes());
        self.total += 1;
        let forwarded = self.connections.entry(connection).or_default();
        forwarded.count += 1;
        if !is_retryable(&request) {
            forwarded.no_retry_before = pending.ticket.number;
        }
        let claim = Some(pending.claim.clone());
        let id = self.sent.insert(SentForward { pending, to, term, bytes });
        Forward { id, term, timeout, connection, request, claim }
    }

    /// Handles the reply to a forwarded request. If the node refused because it doesn't lead, the
    /// request had no effect, and it is queued for the next leader.
    pub fn on_reply(
        &mut self,
        group: &mut Group,
        clients: &mut Clients,
        now: Time,
        pending: PendingRequest,
        LeaderReply { mut reply, applied }: LeaderReply,
    ) {
        let ticket = pending.ticket;
        if !has_all_answers(&pending.request, &reply) {
            reply = Reply::Error(ErrorKind::Unknown, OUTCOME_UNKNOWN.to_owned());
        }
        // If the connection is closed, its queued requests are dropped, so this one is dropped too.
        let Some(forwarded) = self.connections.get_mut(&ticket.connection) else { return };
        forwarded.count = forwarded.count.saturating_sub(1);
        group.note_seen(ticket, applied);
        if !matches!(reply, Reply::Error(ErrorKind::NoLeader, _)) {
            forwarded.no_retry_before = forwarded.no_retry_before.max(ticket.number);
        } else if !group.refuses_writes() {
            let not_before = now + RETRY_AFTER;
            return clients.queue.requeue(PendingRequest { not_before, ..pending });
        }
        clients.reply(group, ticket, reply);
    }

    /// Gives up forwarded requests that will get no reply any more, and tells their clients.
    /// Returns the reads that can be sent again: those without a later write of the same
    /// connection, which may have taken effect.
    pub fn give_up(
        &mut self,
        group: &Group,
        clients: &mut Clients,
        taken: Vec<SentForward>,
    ) -> Vec<PendingRequest> {
        let mut reads = Vec::new();
        for SentForward { pending, .. } in taken {
            let ticket = pending.ticket;
            let Some(forwarded) = self.connections.get_mut(&ticket.connection) else { continue };
            forwarded.count = forwarded.count.saturating_sub(1);
            let would_reorder = forwarded.no_retry_before > ticket.number;
            match &pending.request {
                // A transfer is done when the right node leads.
                Request::Transfer { to } if is_leader_named(group.raft(), to.as_deref()) => {
                    clients.reply(group, ticket, Reply::Done);
                }
                request if is_retryable(request) && would_reorder => {
                    clients.reply(group, ticket, no_leader());
                }
                request if is_retryable(request) || mutants::on(Mutant::ForwardRetriesUnknown) => {
                    reads.push(pending);
                }
                _ => clients.tell(ticket, Outcome::Unknown, group.applied()),
            }
        }
        reads
    }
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
