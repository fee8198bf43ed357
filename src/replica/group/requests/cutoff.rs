//! The rule that a pipeline doesn't continue after one of its requests has failed for lack of time.
//!
//! Applications store something and then announce it, and rely on Redis to execute only a beginning
//! of their pipeline. So after BUSY, CLUSTERDOWN or UNKNOWN, the writes that the node still holds
//! for that connection are refused too, also those that its front end hasn't decoded yet. Requests
//! that arrive later aren't affected, because their client may have seen the error.
//!
//! The reads among them are served if there is a leader. Otherwise they fail at once, or each part of
//! a pipeline would wait a whole timeout.
//!
//! A MOVED cuts a pipeline off too. The client repeats that request at another node, so a later one
//! that ran here would overtake it. Therefore the writes and the reads of keys behind it get MOVED
//! as well, and the client repeats them in their order.

use super::pending::{NO_LEADER, PendingRequest, is_logged_write, linearizable_reads_of};
use crate::acl::Calls;
use crate::request::call::pubsub::changes_of;
use crate::request::released::Reason;
use crate::request::shards::moved::{Moved, first_slot};
use crate::request::{Category, ErrorKind, Reply, Request};

/// The requests of a connection that had arrived behind one that has failed.
#[derive(Debug, Clone)]
pub struct Cutoff {
    /// The number of the request that has failed.
    failed: u64,
    /// The number of the last request that had arrived by then.
    last: u64,
    /// The reply to those among them that are refused.
    error: Reply,
}

impl Cutoff {
    /// The cutoff that follows from the reply to the request `failed`, if it causes one.
    pub fn after(reply: &Reply, failed: u64, last: u64) -> Option<Self> {
        Self::is_caused_by(reply).then(|| Self::behind(reply, failed, last))
    }

    /// The cutoff behind the request `failed`, whatever its error is.
    pub fn behind(reply: &Reply, failed: u64, last: u64) -> Self {
        let error = match reply {
            // The later writes have had no effect, so they must not share an unknown outcome.
            Reply::Error(ErrorKind::Unknown, _) => {
                Reply::Error(ErrorKind::NoLeader, NO_LEADER.to_owned())
            }
            _ => reply.clone(),
        };
        Self { failed, last, error }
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

    /// Adds the requests of an earlier cutoff, if both overlap.
    pub fn joined(mut self, earlier: Option<Self>) -> Self {
        if let Some(earlier) = earlier.filter(|earlier| self.failed <= earlier.last) {
            self.failed = self.failed.min(earlier.failed);
            // A client would repeat a write after MOVED, although an earlier one has failed.
            if self.is_redirection() {
                self.error = earlier.error;
            }
        }
        self
    }

    /// Takes in a request that the front end held when the request `failed` ended. That changes nothing
    /// if this cutoff is older than that request.
    pub fn extend(&mut self, failed: u64, held: u64) {
        if failed <= self.last {
            self.extend_to(held);
        }
    }

    /// Takes in the requests up to this number.
    pub fn extend_to(&mut self, number: u64) {
        self.last = self.last.max(number);
    }

    /// Whether the request with this number was behind the one that has failed.
    pub fn covers(&self, number: u64) -> bool {
        self.failed < number && number <= self.last
    }

    /// Whether it covers the request with this number, or a later one.
    pub fn reaches(&self, number: u64) -> bool {
        number <= self.last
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
