//! The rule that a pipeline doesn't continue after one of its requests has failed for lack of time.
//!
//! Applications store something and then announce it, and rely on Redis to execute only a beginning
//! of their pipeline. So after BUSY, CLUSTERDOWN or UNKNOWN, a *fence* refuses the later writes of that
//! connection. Only the front end can tell where the pipeline ends, so the fence covers every new
//! request until the front end *lifts* it.
//!
//! The connections of other nodes have no front end here, so their fence is lifted at the end of the
//! turn. A forwarded request that is still on its way names the write that it follows; see
//! `router/forwarding/inquiries.rs`.
//!
//! The reads behind a fence are served if there is a leader. Otherwise they fail at once, or each part
//! of a pipeline would wait a whole timeout.
//!
//! A MOVED ends a pipeline too. The client repeats that request at another node, so a later one
//! that ran here would overtake it. Therefore the writes and the reads of keys behind it get MOVED
//! as well, and the client repeats them in their order.

use super::pending::{NO_LEADER, PendingRequest, is_logged_write, linearizable_reads_of};
use crate::acl::Calls;
use crate::request::call::pubsub::changes_of;
use crate::request::released::Reason;
use crate::request::shards::moved::{Moved, first_slot};
use crate::request::{Category, ErrorKind, Reply, Request};

/// The end of a fence that isn't lifted yet.
const NO_END: u64 = u64::MAX;

/// The number of the first request of a connection's present pipeline.
#[derive(Debug, Clone, Copy, Default)]
pub struct PipelineStart(pub u64);

impl PipelineStart {
    /// The end of the fence behind the request with this number. If that belongs to an earlier
    /// pipeline, the front end won't lift the fence again.
    pub fn end_of_fence(self, failed: u64) -> u64 {
        if failed < self.0 { self.0 } else { NO_END }
    }
}

/// The requests of a connection that belong to the pipeline of one that has failed.
#[derive(Debug, Clone)]
pub struct Fence {
    /// The number of the request that has failed.
    failed: u64,
    /// The number of the first request that isn't covered any more.
    end: u64,
    /// The reply to those among them that are refused.
    error: Reply,
}

impl Fence {
    /// The fence behind the request `failed`, whatever its error is.
    pub fn behind(reply: &Reply, failed: u64, end: u64) -> Self {
        let error = match reply {
            // The later writes have had no effect, so they must not share an unknown outcome.
            Reply::Error(ErrorKind::Unknown, _) => {
                Reply::Error(ErrorKind::NoLeader, NO_LEADER.to_owned())
            }
            _ => reply.clone(),
        };
        Self { failed, end, error }
    }

    /// Whether a reply says that the cluster couldn't serve a request in time, or that the client has
    /// to repeat it at another node.
    #[inline]
    pub fn is_caused_by(reply: &Reply) -> bool {
        let Reply::Error(kind, _) = reply else { return false };
        match (kind, reply.reason()) {
            // The sharding layer repeats a request that has met the wrong shard.
            (ErrorKind::Busy, Some(Reason::Elsewhere)) => false,
            (ErrorKind::Busy | ErrorKind::NoLeader, _) => true,
            // The other reason is a reply that was too large, whose request has been executed.
            (ErrorKind::Unknown, Some(Reason::OutcomeUnknown)) => true,
            (ErrorKind::Refused, _) => Moved::of(reply).is_some(),
            _ => false,
        }
    }

    /// Whether the requests get MOVED.
    pub fn is_redirection(&self) -> bool {
        Moved::of(&self.error).is_some()
    }

    /// Adds the requests of an earlier fence, if that still covers the request `oldest` or a later one.
    pub fn joined(mut self, earlier: Option<Self>, oldest: u64) -> Self {
        let Some(earlier) = earlier.filter(|earlier| oldest < earlier.end) else { return self };
        self.failed = self.failed.min(earlier.failed);
        self.end = self.end.max(earlier.end);
        // A client would repeat a write after MOVED, although an earlier one has failed.
        if self.is_redirection() {
            self.error = earlier.error;
        }
        self
    }

    /// Ends the fence where the next pipeline begins, unless it has an end.
    pub fn lift(&mut self, next: PipelineStart) {
        if self.end == NO_END {
            self.end = next.0;
        }
    }

    /// Whether the request with this number belongs to the rest of the failed pipeline.
    pub fn covers(&self, number: u64) -> bool {
        self.failed < number && number < self.end
    }

    /// The error for a request that has had no effect yet, if it must not have one here any more.
    pub fn refusal_of(&self, pending: &PendingRequest) -> Option<Reply> {
        if let Some(moved) = Moved::of(&self.error) {
            return self.redirection_of(pending, moved);
        }
        (self.fails(pending) && is_logged_write(&pending.request)).then(|| self.error.clone())
    }

    /// The error for a write or a read that is about to begin, if it must not.
    pub fn refusal_at_start(&self, pending: &PendingRequest, has_leader: bool) -> Option<Reply> {
        let needs_leader = linearizable_reads_of(&pending.request).is_some();
        if !needs_leader || self.is_redirection() {
            return self.refusal_of(pending);
        }
        (self.fails(pending) && !has_leader).then(|| self.error.clone())
    }

    /// The MOVED for a request, if that is behind the request that has received `first`.
    fn redirection_of(&self, pending: &PendingRequest, first: Moved<'_>) -> Option<Reply> {
        let Request::Run { batch, .. } = &pending.request else { return None };
        if !self.applies_to(pending) {
            return None;
        }

        // A client that repeated the transaction at another node would lose the protection of its WATCH.
        if !batch.guards.is_empty() {
            return Some(Reply::GuardFailed);
        }
        if let Some(slot) = first_slot(batch) {
            return Some(Moved { slot, ..first }.reply());
        }

        // A blocking command may begin with empty reads, which wait for the earlier requests.
        let blocks =
            matches!(pending.auth.calls, Calls::One(command) if command.is_in(Category::Blocking));
        // A write without a key, such as PUBLISH, may announce the writes before it.
        (batch.is_write() || blocks).then(|| first.reply())
    }

    /// Whether a failure for lack of time concerns a request. A blocking command survives every
    /// failed attempt.
    fn fails(&self, pending: &PendingRequest) -> bool {
        self.applies_to(pending) && pending.auth.blocking_call(&pending.request).is_none()
    }

    fn applies_to(&self, PendingRequest { ticket, request, auth, .. }: &PendingRequest) -> bool {
        self.covers(ticket.number)
            // The requests that a node makes itself share a connection, but not a purpose.
            && auth.calls != Calls::Exempt
            // UNSUBSCRIBE never fails, and subscribers stay with their node.
            && changes_of(request).is_none()
    }
}

/// Whether a reply is BUSY, CLUSTERDOWN, UNKNOWN or MOVED, for any reason. A client that is gone can't
/// repeat that request, so its later ones would leave a hole.
#[inline]
pub fn asks_for_retry(reply: &Reply) -> bool {
    use ErrorKind::{Busy, NoLeader, NotServing, Unknown};
    matches!(reply, Reply::Error(Busy | NoLeader | NotServing | Unknown, _))
        || Moved::of(reply).is_some()
}
