//! The checks that a request passes once, when it arrives.

use crate::acl::Users;
use crate::replica::group::group::Group;
use crate::replica::group::requests::pending::{TOO_MANY_PENDING, is_retryable};
use crate::request::{ErrorKind, Request};

impl Group {
    /// Checks a new request. Returns an error if it is invalid, or if this node can't handle it at
    /// the moment. A join request may start a probe already here. `is_checked` says that a batch is
    /// known to be within the limits.
    pub(crate) fn admit(
        &mut self,
        request: &Request,
        is_checked: bool,
    ) -> Result<(), (ErrorKind, String)> {
        if let Some(fault) = &self.core.fault {
            return Err((ErrorKind::NotServing, fault.clone()));
        }
        if self.refuses_writes() && !is_retryable(request) {
            let reason = "this node is stopping, not applied: use another node";
            return Err((ErrorKind::NoLeader, reason.to_owned()));
        }

        if self.tasks.is_too_many(request) {
            return Err((ErrorKind::Busy, TOO_MANY_PENDING.to_owned()));
        }

        match request {
            Request::Run { .. } if is_checked => Ok(()),
            Request::Run { batch, .. } => {
                self.core.fsm.check(batch).map_err(|reason| (ErrorKind::Invalid, reason))
            }
            Request::Secure(change) => {
                Users::check_size(change).map_err(|reason| (ErrorKind::Invalid, reason))
            }
            Request::Leave { name } | Request::Replace { old: name, .. } if name.is_empty() => {
                Err((ErrorKind::Invalid, "the name of the member to remove is missing".to_owned()))
            }
            Request::Promote { name } if name.is_empty() => {
                Err((ErrorKind::Invalid, "the name of the member to promote is missing".to_owned()))
            }
            Request::Found { .. } => {
                let reason = "this node isn't waiting to bootstrap a cluster: name a node that is";
                Err((ErrorKind::Refused, reason.to_owned()))
            }
            // Without a leader, a join request may come from a member whose address has changed.
            // This node then connects to the new address at once, because electing a leader may
            // take that member's vote.
            Request::Join { peer_address, .. } if self.core.raft.leader().is_none() => {
                self.core.outputs.probe(peer_address.clone(), None);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
