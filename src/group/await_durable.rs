//! The request `AwaitDurable`: it waits until a given number of disks hold all writes of its
//! connection.
//!
//! An acknowledged write is on the disks of a majority. A client that wants it on more disks can
//! wait for that. The leader notes the last index of its log, and replies once enough members have
//! synced their logs up to it. Up to that index, the leader's log holds every write that was
//! acknowledged to the connection before, by this leader or an earlier one.

use super::core::Core;
use super::pending::PendingRequest;
use super::turn::Output;
use crate::raft::{Index, Time};
use crate::request::{Answer, Reply, Request};

/// The members whose disks hold the log up to some index.
#[derive(Debug, Clone, Copy)]
struct Holders {
    /// Number of members besides the leader.
    others: usize,
    /// Whether the leader is one of them.
    own: bool,
}

/// An `AwaitDurable` request that waits on the leader.
#[derive(Debug, Clone)]
struct Wait {
    /// The request, to be sent to the next leader if this one steps down.
    pending: PendingRequest,
    /// The disks that have to hold the log up to `upto`.
    need: Holders,
    /// The last index of the log when the request arrived.
    upto: Index,
    /// When the client gets its reply, even if fewer disks hold the log.
    until: Time,
}

/// The `AwaitDurable` requests that wait on this leader.
#[derive(Debug, Default)]
pub struct Waits(Vec<Wait>);

impl Waits {
    /// The time at which each request gets its reply at the latest.
    pub fn deadlines(&self) -> impl ExactSizeIterator<Item = Time> {
        self.0.iter().map(|wait| wait.until)
    }

    /// Starts to wait, on the leader.
    pub fn start(&mut self, core: &Core, now: Time, pending: PendingRequest) {
        let Request::AwaitDurable { others, own, within } = pending.request else {
            unreachable!("only AwaitDurable requests get here")
        };
        let need = Holders { others: others as usize, own };
        // A node that forwarded the request gives up at the deadline. Half of the time is left for
        // the reply to get there.
        let until = now + within.min(pending.deadline.since(now) / 2);
        let upto = core.raft.last().index;
        self.0.push(Wait { pending, need, upto, until });
    }

    /// Replies to the requests for which enough disks hold the log, or whose time is over. A node
    /// that `stops` without a successor replies to all.
    pub fn complete(&mut self, core: &mut Core, now: Time, stops: bool) {
        if !core.leads || self.0.is_empty() {
            return;
        }
        // How far the log is synced on each member's disk, as the leader knows.
        let own = core.raft.durable_index();
        let others = core.raft.membership().iter().filter(|&(node, _)| node != core.raft.id());
        let others: Vec<Index> =
            others.filter_map(|(node, _)| core.raft.durable_at(node)).collect();
        let holders = |upto: Index| Holders {
            others: others.iter().filter(|&&durable| durable >= upto).count(),
            own: own >= upto,
        };
        let is_finished = |wait: &mut Wait| {
            let holders = holders(wait.upto);
            let is_durable = holders.others >= wait.need.others && (holders.own || !wait.need.own);
            is_durable || wait.until <= now || stops
        };
        let finished: Vec<Wait> = self.0.extract_if(.., is_finished).collect();
        for wait in finished {
            let Holders { others, own } = holders(wait.upto);
            let others = i64::try_from(others).unwrap_or(i64::MAX);
            let answers = vec![Answer::Integer(others), Answer::Integer(own.into())];
            core.reply(wait.pending.ticket, Reply::Answers(answers));
        }
    }

    /// Passes the requests on to the next leader, because this node doesn't lead any more.
    pub fn release(&mut self, core: &mut Core) {
        for wait in std::mem::take(&mut self.0) {
            core.outputs.push_back(Output::Returned(wait.pending));
        }
    }
}
