//! What the group knows about a request whose deadline has come.
//!
//! A committed write takes effect in any case. If its client were told that the outcome is unknown,
//! an element that the write pops would reach no client. So such a write waits for its result.
//! That wait ends when this node applies the entry, takes over a snapshot, or stops serving. The
//! write counts among the pending requests until then, so their limits hold.
//!
//! A request that had no effect is told why it has waited: the leader is busy, or there is none.

use super::pending::Ticket;
use crate::fsm::Origin;
use crate::group::core::Core;
use crate::group::group::Group;
use crate::mutants::{self, Mutant};
use crate::raft::{EntryId, Payload, Raft, Time};
use crate::request::{ErrorKind, Reply};

/// The error for a request that has waited too long at a leader with a majority.
pub(crate) fn leader_busy() -> Reply {
    let reason = "the leader is busy with earlier commands, not applied: retry later";
    Reply::Error(ErrorKind::Busy, reason.to_owned())
}

/// Whether this node leads, and hears from a majority of the voters.
pub(super) fn leads_with_majority(core: &Core, now: Time) -> bool {
    core.leads && !core.raft.leads_without_majority(now)
}

/// Whether an entry that is not applied yet is committed. Its index alone doesn't tell, because an
/// entry of another leader may have replaced it.
pub(super) fn is_committed(raft: &Raft, entry: EntryId) -> bool {
    if mutants::on(Mutant::CommittedWriteExpires) {
        return false;
    }
    entry.index <= raft.commit()
        && raft.entries_after(entry.index.prev()).next().is_some_and(|found| found.id == entry)
}

impl Group {
    /// Whether this node leads, and hears from a majority of the voters.
    pub(crate) fn leads_with_majority(&self, now: Time) -> bool {
        leads_with_majority(&self.core, now)
    }

    /// The pending writes that are committed, and whose deadline is at this time or before it.
    pub(crate) fn committed_writes_due_by(&self, time: Time) -> impl Iterator<Item = Ticket> {
        let due = self.core.writes.iter().filter(move |(_, write)| write.deadline <= time);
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
