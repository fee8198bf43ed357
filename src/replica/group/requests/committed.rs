//! Tells the router which writes are committed, so that it can follow the rules of
//! [`deadlines`](super::deadlines) for the requests that it has forwarded or received.

use super::deadlines::{is_committed, leads_with_majority};
use super::ticket::Ticket;
use crate::fsm::Origin;
use crate::raft::{Payload, Time};
use crate::replica::group::core::Core;
use crate::replica::group::group::Group;

impl Group {
    /// Whether this node leads, and a majority of the voters responds to it.
    pub(crate) fn leads_with_majority(&self, now: Time) -> bool {
        leads_with_majority(&self.core, now)
    }

    /// A recent time at which this node or its leader surely had a majority. A leader notices a loss
    /// only after the longest election timeout, so it is that much before now.
    pub(crate) fn had_majority_at(&self, now: Time) -> Option<Time> {
        let raft = &self.core.raft;
        let has_majority = self.leads_with_majority(now) || raft.hears_leader(now);
        let since_start = now.since(Time::ZERO).saturating_sub(2 * raft.election_timeout());
        has_majority.then(|| Time::ZERO + since_start)
    }

    /// The pending writes that are committed, and whose deadline is at this time or before it.
    pub(crate) fn committed_writes_due_by(&self, time: Time) -> impl Iterator<Item = Ticket> {
        let due =
            self.core.proposals.writes.iter().filter(move |(_, write)| write.deadline <= time);
        let committed = due.filter(|(entry, _)| is_committed(&self.core.raft, *entry));
        committed.map(|(_, write)| write.ticket)
    }

    /// The ids of the writes that this process has forwarded, as far as its own log shows that
    /// they are committed. Those that it has applied are left out.
    pub(crate) fn committed_forwards(&self) -> impl Iterator<Item = u64> {
        let Core { raft, config, .. } = &self.core;
        let origins = raft.peek_committed().filter_map(|entry| match &entry.payload {
            Payload::Command(command) => Origin::of(command),
            _ => None,
        });
        let own = origins.filter(|origin| origin.node == raft.id().0 && origin.run == config.run.0);
        own.map(|origin| origin.number)
    }
}
