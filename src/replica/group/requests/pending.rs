//! Requests without a reply: their deadlines, where they go next, and why they wait.

use std::time::Duration;

use bytes::Bytes;

use super::ticket::Ticket;
use crate::acl::AuthContext;
use crate::fsm::costs::forecast::Cost;
use crate::raft::{EntryId, ReadId, Term, Time};
pub use crate::request::released::{NO_LEADER, OUTCOME_UNKNOWN};
use crate::request::{Batch, Consistency, ErrorKind, Reply, Request};

/// The reason for refusing a request because the node holds too many.
pub const TOO_MANY_PENDING: &str = "too many pending requests, not applied: retry later";

/// The error for a request for which the node has had no memory.
pub fn too_many_pending() -> Reply {
    Reply::Error(ErrorKind::Busy, TOO_MANY_PENDING.to_owned())
}

/// The error for a request that had no effect, and that another leader can execute.
pub fn no_leader() -> Reply {
    Reply::Error(ErrorKind::NoLeader, NO_LEADER.to_owned())
}

/// A lower bound for the deadlines of a set of requests.
///
/// Removing a request doesn't raise the bound, so a check may find that no deadline has passed.
/// That is cheaper than keeping the deadlines sorted.
#[derive(Debug, Clone, Copy, Default)]
pub struct EarliestDeadline(Option<Time>);

impl EarliestDeadline {
    /// Includes the deadline of another request.
    pub fn include(&mut self, deadline: Time) {
        self.0 = Some(self.0.map_or(deadline, |due| due.min(deadline)));
    }

    /// Includes another deadline, if there is one.
    pub fn include_any(&mut self, deadline: Option<Time>) {
        if let Some(deadline) = deadline {
            self.include(deadline);
        }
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

/// A request that was not executed yet. It is moved several times, so what few requests have is boxed.
#[derive(Debug, Clone)]
pub struct PendingRequest {
    /// The request to reply to.
    pub ticket: Ticket,
    /// The request itself.
    pub request: Request,
    /// The client and its commands.
    pub auth: AuthContext,
    /// When the client is told that the request had no effect.
    pub deadline: Time,
    /// The earliest time to dispatch the request. It is in the future if the leader has just
    /// refused the request.
    pub not_before: Time,
    /// When its timeout began, which is usually when it reached this node. A busy leader refuses it
    /// some time before its deadline, unless this time is not before the deadline.
    pub(crate) arrived_at: Time,
    /// The read index that was requested for this read before it reached the router, if any.
    pub(crate) read_id: Option<ReadId>,
    /// The cost for which the leader last made this write wait, if it has.
    pub(crate) cost: Option<Box<Cost>>,
    /// Present while this write may be answered without an entry.
    pub(crate) fast_path: Option<Box<FastPath>>,
    /// Whether this write was appended or forwarded before, and was returned to its queue because
    /// it had no effect.
    pub(crate) has_come_back: bool,
    /// Whether this write has lacked memory, and waits for earlier removals of its connection.
    pub(crate) awaits_removals: bool,
    /// The size with which the sharding layer counts it in its share; 0 if it doesn't.
    pub(crate) share_bytes: u32,
}

impl PendingRequest {
    /// A request that can be dispatched at once.
    pub fn new(ticket: Ticket, request: Request, auth: AuthContext, deadline: Time) -> Self {
        Self {
            ticket,
            request,
            auth,
            deadline,
            not_before: Time::ZERO,
            arrived_at: deadline,
            read_id: None,
            cost: None,
            fast_path: None,
            has_come_back: false,
            awaits_removals: false,
            share_bytes: 0,
        }
    }

    /// A request whose timeout begins now.
    pub fn arriving(
        ticket: Ticket,
        request: Request,
        auth: AuthContext,
        now: Time,
        timeout: Duration,
    ) -> Self {
        Self { arrived_at: now, ..Self::new(ticket, request, auth, now + timeout) }
    }

    /// Lets the timeout begin at a later time. This never shortens it.
    pub fn restart_timeout(&mut self, at: Time, timeout: Duration) {
        if at + timeout > self.deadline {
            self.arrived_at = at;
            self.deadline = at + timeout;
        }
    }
}

/// The state of a write that may still be answered without an entry.
#[derive(Debug, Clone)]
pub(crate) struct FastPath {
    /// The id of the reads that have arrived with it.
    pub read_id: ReadId,
    /// The term in which it has arrived.
    pub term: Term,
    /// The last write that this node had appended when it arrived.
    pub last_appended: EntryId,
    /// The id of the last request that this node had forwarded by then.
    pub last_forward: u64,
    /// The time at which it stops waiting, and is appended to the log.
    pub until: Time,
    pub kept: Option<KeptReply>,
}

/// The reply of scripts that have changed nothing, until it is confirmed that this node leads.
#[derive(Debug, Clone)]
pub(crate) struct KeptReply {
    pub reply: Reply,
    /// The term in which the scripts have run.
    pub term: Term,
}

/// The way in which the group has taken a request.
#[derive(Debug)]
pub enum Taken {
    /// It is a read that this node serves. The router has the group execute it when it is due.
    Read,
    /// It is in the log, and ends with an output.
    Appended(Appended),
    /// It has become a task with a deadline of its own, and ends with an output.
    Task,
}

/// A write that is in the log.
#[derive(Debug)]
pub struct Appended {
    pub entry: EntryId,
    /// The command of the entry, if the request has moved into it. A request with scripts stays.
    pub command: Option<Bytes>,
    /// Whether the entry may free memory.
    pub is_removal: bool,
}

/// The result of a stage of admission.
pub type StageResult<T = ()> = Result<T, NotTaken>;

/// The reason why the group hasn't taken a request. The request has had no effect.
#[derive(Debug)]
pub enum NotTaken {
    /// It has to be offered again in each turn. Later requests of its connection wait too.
    Wait(Wait),
    /// It gets this reply.
    Answered(Reply),
    /// It has to go to the leader, which is another node.
    Forward,
    /// It is a bundle, whose writes have to be offered one by one.
    Split,
}

impl NotTaken {
    /// Ends a request with an error.
    pub fn error(kind: ErrorKind, reason: impl Into<String>) -> Self {
        Self::Answered(Reply::Error(kind, reason.into()))
    }
}

impl From<Wait> for NotTaken {
    fn from(reason: Wait) -> Self {
        Self::Wait(reason)
    }
}

impl From<Reply> for NotTaken {
    fn from(reply: Reply) -> Self {
        Self::Answered(reply)
    }
}

/// The reason why the first request in the queue of a connection can't proceed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Wait {
    /// This node may have lost its disk, and waits to see whether its old cluster contacts it.
    Bootstrap,
    /// No leader can be reached.
    #[default]
    NoLeader,
    /// The leader hands leadership to another node.
    Handover,
    /// This node has just been elected, and hasn't applied the entries of earlier terms.
    NewTerm,
    /// The leader has just refused the request.
    Retry,
    /// Its connection was just redirected, and further requests may be on their way from the client.
    Redirection,
    /// This node hasn't applied the format or the settings that the request needs.
    Format,
    /// This node is new, and doesn't know the cluster's users yet.
    Users,
    /// A change of security needs the result of the leader's visit to a member: its certificate, or
    /// that it has a secret node key.
    Visits,
    /// It changes the users, and an earlier change isn't applied yet.
    ChangeOfUsers,
    /// Earlier requests of the connection were forwarded, and may have to be sent again.
    OwnForwards,
    /// An earlier write of the connection has to end first, as one in the log of a former term.
    OwnWrite,
    /// Earlier reads of the connection wait on this node, and can't be forwarded ahead of it.
    OwnReads,
    /// An earlier change of the connection's subscriptions hasn't taken effect.
    OwnSubscriptions,
    /// A write of one of its keys has an unknown outcome.
    UnknownWrite,
    /// It is a write that seems to change nothing, and earlier writes of this node aren't settled.
    EarlierWrites,
    /// It is a write that seems to change nothing, and its read index isn't applied.
    ReadIndex,
    /// It is a blocking pop, and the element is due to an older waiter.
    OlderWaiter,
    /// It has come from another shard, and a pending entry may seal its deduplication table.
    Seal,
    /// The leader has too much work that it hasn't applied.
    Backlog,
    /// The leader has to evict keys, or to learn the true size of pending writes.
    Memory,
    /// A script or a dry run, its own or that of another request, holds back all writes.
    Script,
    /// Its entry is so large that it is encoded over several turns.
    LargeEntry,
    /// It inspects a key, and an entry is applied in part.
    LongEntry,
}

/// The result of trying the next step of a request that waits on the leader, such as a join.
pub enum TaskStep {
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
pub fn refused(reason: impl Into<String>) -> TaskStep {
    TaskStep::Finished(Reply::Error(ErrorKind::Refused, reason.into()))
}

/// The batch of a request, if it has one.
pub fn batch_of(request: &Request) -> Option<&Batch> {
    match request {
        Request::Run { batch, .. } => Some(batch),
        _ => None,
    }
}

/// The batch of a request that only reads.
pub fn reads_of(request: &Request) -> Option<&Batch> {
    match request {
        Request::Run { batch, .. } if !batch.is_write() => Some(batch),
        _ => None,
    }
}

/// The batch of a request that only reads, and accepts no stale data.
pub fn linearizable_reads_of(request: &Request) -> Option<&Batch> {
    let is_stale = matches!(request, Request::Run { consistency: Consistency::Stale, .. });
    reads_of(request).filter(|_| !is_stale)
}

/// Whether a request can be sent twice without harm, because it changes nothing.
pub fn is_retryable(request: &Request) -> bool {
    batch_of(request).is_some_and(Batch::only_reads)
        || matches!(request, Request::AwaitDurable { .. } | Request::Upgrade { check: true })
}

/// Whether a request has no effect but that of one entry in the log.
pub fn is_logged_write(request: &Request) -> bool {
    match request {
        Request::Run { batch, .. } => batch.is_write(),
        Request::OpenSession | Request::Secure(_) | Request::Configure(_) | Request::Shards(_) => {
            true
        }
        _ => false,
    }
}
