//! Finds the node that executes a request: a read stays on the node that has received it, and all
//! other requests go to the leader.

use crate::raft::{EntryId, NodeId};
use crate::replica::group::group::Group;
use crate::replica::group::requests::listings::is_listing;
use crate::replica::group::requests::pending::{PendingRequest, StageResult, Wait, batch_of};
use crate::request::{Consistency, Request};

/// The facts that only the router knows about a request's way to the leader.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    /// The leader, or the reason why the request can't be sent to it now.
    pub leader: Result<NodeId, Wait>,
    /// Whether the leader is reached only by way of a relay.
    pub is_relayed: bool,
    /// Whether an earlier request of the connection was forwarded, and has no reply yet.
    pub follows_forward: bool,
    /// The entry of the connection's last write, if this node has appended it and it has no reply yet.
    pub pending_write: Option<EntryId>,
    /// Whether earlier reads of the connection wait here, and can't be forwarded ahead of the request.
    pub has_reads_that_stay: bool,
    /// Whether no earlier read of the connection waits, and this node has applied all its writes.
    pub is_next: bool,
    /// Whether an unapplied write of the connection may free memory.
    pub follows_removal: bool,
    /// The older writes of its keys. They matter only if the request has a fast path.
    pub older: Older,
    /// Whether the request is a bundle that this node has made, and so can split.
    pub is_own_bundle: bool,
}

/// The writes of a request's keys that were queued at this node when it arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Older {
    /// There were none, or all have ended without an effect.
    None,
    /// One is still queued. It may yet be answered without an entry.
    Queued,
    /// One has gone on towards the log.
    Proceeded,
}

impl Group {
    /// Returns the node that can execute a batch now.
    #[inline]
    pub(super) fn route_batch(
        &self,
        pending: &PendingRequest,
        position: &Position,
    ) -> StageResult<NodeId> {
        // A read behind a forwarded request follows it, because only the leader has its effect.
        if let Request::Run { batch, consistency, .. } = &pending.request
            && !position.follows_forward
            && !batch.is_write()
            && (self.can_get_read_index() || *consistency == Consistency::Stale)
        {
            return Ok(self.core.raft.id());
        }

        // KEYS may take longer than a node waits for the leader.
        let lists_keys = |batch| is_listing(batch, &pending.auth);
        if position.follows_forward && batch_of(&pending.request).is_some_and(lists_keys) {
            return Err(Wait::OwnForwards.into());
        }

        let leader = self.find_leader(position)?;
        // A new node has checked the login against its flags, and not against the cluster's users.
        if leader != self.core.raft.id() && self.core.users().is_provisional() {
            return Err(Wait::Users.into());
        }
        Ok(leader)
    }

    /// Returns the leader, if it can take the next request of a connection now.
    #[inline]
    pub(super) fn find_leader(&self, position: &Position) -> StageResult<NodeId> {
        let core = &self.core;
        if core.raft.is_transferring() {
            return Err(Wait::Handover.into());
        }
        let leader = position.leader?;
        // Without this, the request would take effect before a write that has to be sent again.
        if position.pending_write.is_some_and(|entry| self.may_be_replaced(entry)) {
            return Err(Wait::OwnWrite.into());
        }

        if leader != core.raft.id() {
            // The reads before the request must not see its effect, so they have to travel ahead of it.
            return if position.has_reads_that_stay {
                Err(Wait::OwnReads.into())
            } else {
                Ok(leader)
            };
        }
        // A new leader may not have applied the last change of permissions yet. And admission looks at
        // the unapplied entries, which may still be on the disk.
        if core.applied.term < core.raft.term() || core.raft.is_replaying() {
            return Err(Wait::NewTerm.into());
        }
        Ok(leader)
    }

    /// Whether this node has appended an entry in a term in which it no longer leads, and doesn't know
    /// yet whether another entry will replace it.
    #[inline]
    fn may_be_replaced(&self, entry: EntryId) -> bool {
        let is_current = self.core.leads && entry.term == self.core.raft.term();
        !is_current && !self.is_committed(entry)
    }
}
