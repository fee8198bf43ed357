//! Requests without a reply: their tickets, their deadlines, and where they go next.

use crate::acl::Claim;
use crate::fsm::costs::forecast::Cost;
use crate::raft::{ReadId, Term, Time};
use crate::request::{Batch, ErrorKind, Reply, Request};

/// The reason for an error after which the client can retry.
pub const NO_LEADER: &str = "no leader, not applied: retry later";

/// The reason for an error after which a retry may have a second effect.
pub const OUTCOME_UNKNOWN: &str = "may or may not have been applied";

/// Identifies a request: the connection that sent it, and its number on that connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    /// The number of the connection on this node. It identifies the stream of the request.
    pub connection: u64,
    /// Counts the requests of the connection upwards.
    pub number: u64,
}

impl Ticket {
    /// The stream of the reads by which a node catches up for its connections.
    pub const CATCH_UP: u64 = 1 << 62;
    /// The stream of the requests that a node makes itself.
    pub const OWN: u64 = Self::CATCH_UP + 1;
}

/// A lower bound for the deadlines of a set of requests.
///
/// Removing a request doesn't raise the bound, so a check may find that no deadline has passed.
/// That is cheaper than keeping the deadlines sorted.
#[derive(Debug, Clone, Copy, Default)]
pub struct EarliestDeadline(Option<Time>);

impl EarliestDeadline {
    /// Includes the deadline of another request.
    pub fn note(&mut self, deadline: Time) {
        self.0 = Some(self.0.map_or(deadline, |due| due.min(deadline)));
    }

    /// Whether a deadline may have passed.
    pub fn is_reached(&self, now: Time) -> bool {
        self.0.is_some_and(|due| due <= now)
    }

    /// The bound; `None` if no request was included.
    pub fn at(&self) -> Option<Time> {
        self.0
    }
}

impl FromIterator<Time> for EarliestDeadline {
    fn from_iter<T: IntoIterator<Item = Time>>(deadlines: T) -> Self {
        Self(deadlines.into_iter().min())
    }
}

/// A request that was not executed yet.
#[derive(Debug, Clone)]
pub struct PendingRequest {
    /// The request to reply to.
    pub ticket: Ticket,
    /// The request itself.
    pub request: Request,
    /// The client and its commands.
    pub claim: Claim,
    /// When the client is told that the request had no effect.
    pub deadline: Time,
    /// The earliest time to dispatch the request. It is in the future if the leader has just
    /// refused the request.
    pub not_before: Time,
    /// When the request reached this node. A busy leader refuses it some time before its deadline,
    /// unless this time is not before the deadline.
    pub(crate) arrived_at: Time,
    /// The cost for which the leader last made this write wait, if it has.
    pub(crate) cost: Option<Cost>,
    /// Present while this write may be answered without an entry.
    pub(crate) shortcut: Option<Shortcut>,
}

impl PendingRequest {
    /// A request that can be dispatched at once.
    pub fn new(ticket: Ticket, request: Request, claim: Claim, deadline: Time) -> Self {
        Self {
            ticket,
            request,
            claim,
            deadline,
            not_before: Time::ZERO,
            arrived_at: deadline,
            cost: None,
            shortcut: None,
        }
    }
}

/// The state of a write that may still be answered [without an entry](super::without_entry).
#[derive(Debug, Clone)]
pub(crate) struct Shortcut {
    /// The id of the reads that have arrived with it.
    pub read_id: ReadId,
    pub kept: Option<Box<KeptReply>>,
}

/// The reply of scripts that have changed nothing, until it is confirmed that this node leads.
#[derive(Debug, Clone)]
pub(crate) struct KeptReply {
    pub reply: Reply,
    /// The term in which the scripts have run.
    pub term: Term,
}

/// A forwarded write whose entry this node is about to apply, and the forwarded reads without a
/// reply that its connection has sent before it. The group answers them instead of the leader.
#[derive(Debug)]
pub struct Reclaimed {
    /// The write.
    pub write: PendingRequest,
    /// The reads, in order.
    pub reads: Vec<PendingRequest>,
}

/// Where a request is handled next.
pub enum Route {
    /// On this node.
    Local,
    /// On the leader, which is another node.
    Leader,
    /// In the request queue, until it can be routed.
    Queue,
    /// Nowhere: it is refused for this reason.
    Refused(String),
    /// Nowhere: it is a write that changes nothing, and has this reply.
    Answered(Reply),
}

/// The result of trying the next step of a request that waits on the leader, such as a join.
pub enum Step {
    /// The step can't be taken yet.
    Wait,
    /// The step is in the log. The next one has to wait until it is committed.
    Proposed,
    /// The step can't be taken, for this reason. That may change.
    Blocked(String),
    /// The goal is reached, or it can't be reached.
    Finished(Reply),
}

/// Finishes a request with an error.
pub fn refused(reason: impl Into<String>) -> Step {
    Step::Finished(Reply::Error(ErrorKind::Refused, reason.into()))
}

/// The batch of a request that only reads.
pub fn reads_of(request: &Request) -> Option<&Batch> {
    match request {
        Request::Run { batch, .. } if !batch.is_write() => Some(batch),
        _ => None,
    }
}

/// Whether a request can be sent twice without harm, because it changes nothing.
pub fn is_retryable(request: &Request) -> bool {
    reads_of(request).is_some()
        || matches!(request, Request::AwaitDurable { .. } | Request::Upgrade { check: true })
}

/// Whether a request has no effect but that of one entry in the log.
pub fn is_one_entry(request: &Request) -> bool {
    match request {
        Request::Run { batch, .. } => batch.is_write(),
        Request::OpenSession | Request::Secure(_) | Request::Configure(_) | Request::Shards(_) => {
            true
        }
        _ => false,
    }
}
