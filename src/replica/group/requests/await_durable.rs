//! The request `AwaitDurable`: it waits until a given number of disks hold all writes of its
//! connection.
//!
//! An acknowledged write is on the disks of a majority. A client that wants it on more disks can
//! wait for that. The leader notes the last index of its log, and replies once enough members have
//! synced their logs up to it. Up to that index, the leader's log holds every write that was
//! acknowledged to the connection before, by this leader or an earlier one.

use super::pending::TaskStep;
use crate::raft::{Index, Raft, Time};
use crate::request::{Answer, Reply};

/// An `AwaitDurable` request that waits on the leader.
#[derive(Debug, Clone)]
pub struct Wait {
    /// Number of members besides the leader whose disks have to hold the log up to `upto`.
    pub others: u32,
    /// Whether the leader's disk has to hold it too.
    pub own: bool,
    /// The last index of the log when the request arrived.
    pub upto: Index,
    /// When the client gets its reply, even if fewer disks hold the log.
    pub until: Time,
}

impl Wait {
    /// Finishes the request if enough disks hold the log, its time is over, or the node `stops`.
    pub fn check(&self, raft: &Raft, now: Time, stops: bool) -> TaskStep {
        let holds = |node| node != raft.id() && raft.durable_at(node) >= Some(self.upto);
        let others: u32 = raft.membership().iter().map(|(node, _)| u32::from(holds(node))).sum();
        let own = raft.durable_index() >= self.upto;

        let is_durable = others >= self.others && (own || !self.own);
        if !is_durable && now < self.until && !stops {
            return TaskStep::Wait;
        }
        TaskStep::Finished(Reply::Answers([others.into(), own.into()].map(Answer::Integer).into()))
    }
}
