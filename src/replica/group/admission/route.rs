//! Finds the node that executes a request: a read stays on the node that has received it, and all
//! other requests go to the leader.

use crate::acl::Calls;
use crate::raft::NodeId;
use crate::replica::group::auth::{administrators, key_rotation};
use crate::replica::group::group::Group;
use crate::replica::group::members::{own_machine, upgrade};
use crate::replica::group::requests::pending::{PendingRequest, StageResult, Wait};
use crate::request::{Consistency, Request, SecurityChange};

/// The facts that only the router knows about a request's way to the leader.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    /// The leader, or the reason why the request can't be sent to it now.
    pub leader: Result<NodeId, Wait>,
    /// Whether the leader is reached only by way of a relay.
    pub is_relayed: bool,
    /// Whether an earlier request of the connection was forwarded, and has no reply yet.
    pub follows_forward: bool,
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
    /// Returns the node that can execute a request now.
    #[inline]
    pub(super) fn route(
        &self,
        pending: &PendingRequest,
        position: &Position,
    ) -> StageResult<NodeId> {
        let raft = &self.core.raft;
        upgrade::check_format(&self.core, &pending.request)?;
        if matches!(pending.request, Request::Usage(_)) && self.core.fsm.is_applying() {
            return Err(Wait::LongEntry.into());
        }
        if self.needs_no_leader(&pending.request, position) {
            return Ok(raft.id());
        }

        if raft.is_transferring() {
            return Err(Wait::Handover.into());
        }
        let leader = position.leader?;
        // Without this, the request would take effect before a write that has to be sent again.
        if self.has_write_of_former_term(pending.ticket) {
            return Err(Wait::OwnWrite.into());
        }

        if leader == raft.id() {
            self.check_at_leader(pending)?;
            own_machine::check_new_shards(&self.core, &pending.request)?;
        } else {
            self.check_forwarding(pending)?;
        }
        Ok(leader)
    }

    /// Whether this node executes a request whatever its role is.
    #[inline]
    fn needs_no_leader(&self, request: &Request, position: &Position) -> bool {
        let core = &self.core;
        match request {
            Request::Backup(_) | Request::Usage(_) => true,
            // A read behind a forwarded request follows it, because only the leader has its effect.
            Request::Run { batch, .. } if position.follows_forward || batch.is_write() => false,
            Request::Run { consistency, .. } => {
                core.leads || core.can_reach_read_index() || *consistency == Consistency::Stale
            }
            _ => false,
        }
    }

    /// Checks that this node can execute a request as the leader.
    fn check_at_leader(&self, pending: &PendingRequest) -> StageResult {
        let core = &self.core;
        // A new leader may not have applied the last change of permissions yet.
        if core.applied.term < core.raft.term() {
            return Err(Wait::NewTerm.into());
        }
        // Admission looks at the unapplied entries, and these are still on the disk.
        if core.raft.is_replaying() {
            return Err(Wait::NewTerm.into());
        }

        // Only a user who may make a change learns which members are in its way.
        let Request::Secure(change) = &pending.request else { return Ok(()) };
        if pending.auth.check(core.users(), &pending.request).is_err() {
            return Ok(());
        }
        if pending.auth.calls != Calls::Exempt {
            administrators::check_one_remains(core, change)?;
        }
        match change {
            SecurityChange::RequireTls(true) => key_rotation::check_certificates(core),
            SecurityChange::RequireTls(false) | SecurityChange::NewNodeKey => Ok(()),
            _ => key_rotation::check_key_is_secret(core),
        }
    }

    /// Checks that a request can be forwarded.
    fn check_forwarding(&self, pending: &PendingRequest) -> StageResult {
        let users = self.core.users();
        // A new node has checked the login against its flags, and not against the cluster's users.
        if users.is_provisional() && matches!(pending.request, Request::Run { .. }) {
            return Err(Wait::Users.into());
        }
        // The reads before the request must not see its effect, so they have to travel ahead of it.
        if !self.can_take_back_reads(pending.ticket) {
            return Err(Wait::OwnReads.into());
        }
        Ok(())
    }
}
