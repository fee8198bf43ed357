//! The place of a request in the queue of its connection, from its arrival until its reply.
//!
//! ```text
//!            +--> Reading ----> Executed      a read, once all earlier slots have taken effect
//!  Waiting --+--> Appended                    a write, at the leader
//!     ^      +--> Forwarded --> Appended      at a follower, if it applies the entry before the reply comes
//!     |      +--> Executed                    a task, or a change of subscriptions
//!     +---------- any of them, if it has had no effect and needs another route
//! ```

use bytes::Bytes;

use super::backpressure::InFlightSizes;
use super::queued_writes::QueuedWrite;
use crate::raft::{EntryId, ReadId};
use crate::replica::group::RequestSource;
use crate::replica::group::requests::pending::{PendingRequest, is_logged_write};

/// What the first read of a connection waits for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Awaited {
    /// The connection has no read.
    #[default]
    Nothing,
    ReadIndex(ReadId),
    Entry(EntryId),
    /// This log time, in milliseconds.
    LogTime(u64),
    /// The connection is ready.
    Turn,
}

/// The stage of a request between its arrival and its reply.
#[derive(Debug, Clone)]
pub enum State {
    /// It has had no effect, and hasn't left the router.
    Waiting,
    /// It is a read that this node serves.
    Reading(Read),
    /// It is a write in this node's log. A batch without scripts has moved into that `command`.
    Appended { entry: EntryId, command: Option<Bytes> },
    /// It is at the leader under this id. If the leader has given up a read, the next leader may serve it.
    Forwarded { id: u64, is_given_up: bool },
    /// Another part of this node has it, and will reply.
    Executed(Executor),
}

/// The conditions that have to hold before this node serves a read.
#[derive(Debug, Clone, Copy)]
pub struct Read {
    /// The id under which Raft confirms the read index; `None` if the read may be stale.
    pub read_id: Option<ReadId>,
    /// The last write of the read's connection. This entry, or a later one, has to be applied first.
    pub after: EntryId,
    /// The log time that the read waits for, in milliseconds; 0 if it doesn't wait for log time.
    /// The read will be executed as of this time.
    pub stamp_ms: u64,
}

/// The part of a node that has an [executed](State::Executed) request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Executor {
    /// The group has taken its keys, and may have left the work to the worker.
    Query,
    /// It has a deadline of its own there, as a task of the group or a delayed reply.
    Task,
    /// It is a blocking command between two attempts.
    Waiters,
    /// It is a change of subscriptions.
    Subscribers,
}

/// The record of a request that has had to wait, in the sums of all queues.
#[derive(Debug)]
pub struct Listing {
    pub record: QueuedWrite,
    /// Whether the request has begun, and isn't paused.
    pub has_begun: bool,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Slot {
    pub pending: PendingRequest,
    /// Only the [connection](super::connection::RouterConnection) changes it, because it counts the states.
    pub(super) state: State,
    /// Its charge in the window and the accounts.
    pub sizes: InFlightSizes,
    /// Its size if it has come from no front end of this node, and so is in no budget; otherwise 0.
    pub foreign_bytes: usize,
    /// Whether it is a change of subscriptions. That is known once it has begun.
    pub is_change: bool,
    pub(super) listing: Option<Listing>,
}

impl Slot {
    #[inline]
    pub fn new(pending: PendingRequest) -> Self {
        let foreign_bytes = match pending.ticket.source() {
            RequestSource::Client => 0,
            _ => pending.request.size_bytes().max(1),
        };
        let sizes = InFlightSizes::default();
        Self {
            pending,
            state: State::Waiting,
            sizes,
            foreign_bytes,
            is_change: false,
            listing: None,
        }
    }

    #[inline]
    pub fn number(&self) -> u64 {
        self.pending.ticket.number
    }

    #[inline]
    pub fn state(&self) -> &State {
        &self.state
    }

    #[inline]
    pub fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting)
    }

    /// Whether it has had to wait, and is in the sums of all queues.
    #[inline]
    pub fn is_listed(&self) -> bool {
        self.listing.is_some()
    }

    #[inline]
    pub fn read(&self) -> Option<Read> {
        if let State::Reading(read) = self.state { Some(read) } else { None }
    }

    /// Whether it is a write of data or settings that may still take effect.
    pub fn is_unfinished_write(&self) -> bool {
        match self.state {
            State::Appended { .. } => true,
            State::Waiting | State::Forwarded { .. } => {
                !self.is_change && is_logged_write(&self.pending.request)
            }
            State::Reading(_) | State::Executed(_) => false,
        }
    }
}
