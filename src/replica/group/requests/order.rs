//! What the router needs from the group to keep the requests of a connection in order.

use super::deadlines::is_committed;
use super::pending::PendingRequest;
use super::reads::Read;
use super::ticket::Ticket;
use crate::acl::AuthContext;
use crate::raft::{EntryId, Time};
use crate::replica::group::group::Group;
use crate::request::{Batch, Consistency, Request};

impl Group {
    /// Whether a connection's last write is in the log, but has no reply yet.
    pub(crate) fn has_pending_write(&self, connection: u64) -> bool {
        self.pending_write_of(connection).is_some()
    }

    fn pending_write_of(&self, connection: u64) -> Option<EntryId> {
        let entry = self.queues.active.get(&connection)?.last_write;
        let write = self.core.proposals.writes.get(entry)?;
        (write.ticket.connection == connection).then_some(entry)
    }

    /// Whether this node has appended a connection's last write in a term in which it no longer
    /// leads, and doesn't know yet whether another entry will replace it.
    pub(in crate::replica::group) fn has_write_of_former_term(&self, ticket: Ticket) -> bool {
        let core = &self.core;
        // Applying the first entry of a term settles the writes of all earlier ones.
        if !core.proposals.writes.has_own() || (core.leads && core.applied.term == core.raft.term())
        {
            return false;
        }
        self.pending_write_of(ticket.connection).is_some_and(|entry| {
            let is_current = core.leads && entry.term == core.raft.term();
            !is_current && !is_committed(&core.raft, entry)
        })
    }

    /// Whether a connection's pending reads can be forwarded ahead of its next request. No write
    /// may be pending, because a former leader can still have one here that was sent after the
    /// reads. Stale reads stay, because this node serves them without the leader.
    pub(in crate::replica::group) fn can_take_back_reads(&self, ticket: Ticket) -> bool {
        // The reads behind a linearizable one have a read index too.
        let first = self.queues.reads.of(ticket.connection).next();
        first.is_none_or(|read| read.read_id.is_some() && self.core.proposals.writes.is_empty())
    }

    /// Removes the pending reads before a request that has to be forwarded.
    pub(crate) fn take_back_reads(&mut self, ticket: Ticket) -> Vec<PendingRequest> {
        let reads = self.queues.reads.take_all_of(ticket.connection);
        reads.into_iter().map(Read::into_forward).collect()
    }

    /// Removes the waiting reads of this node's own clients, in order.
    pub(crate) fn take_back_all_reads(&mut self) -> Vec<PendingRequest> {
        // A former leader can still have a write that was sent after the reads.
        if !self.core.proposals.writes.is_empty() {
            return Vec::new();
        }

        let reads = self.queues.reads.take(|read| read.ticket.source().is_own_client());
        reads.into_iter().map(Read::into_forward).collect()
    }

    /// Makes this node learn of the leader's first commit at once, not with the next heartbeat.
    pub(crate) fn ask_for_commit_index(&mut self) {
        self.core.raft.read();
    }

    /// Notes that a request has seen this entry on the leader. Later reads of its connection wait
    /// for the entry.
    pub(crate) fn note_seen(&mut self, ticket: Ticket, entry: EntryId) {
        if entry > self.core.applied {
            let queue = self.queues.open(ticket);
            queue.last_write = queue.last_write.max(entry);
        }
    }

    /// Starts an empty linearizable read, which is never forwarded. It ends with an output.
    pub(crate) fn catch_up(&mut self, ticket: Ticket, deadline: Time) {
        let batch = Batch::default();
        let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
        let pending = PendingRequest::new(ticket, request, AuthContext::OF_NODE, deadline);
        self.queues.start_read(&mut self.core.raft, pending);
    }
}
