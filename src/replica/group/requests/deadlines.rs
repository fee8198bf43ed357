//! What the group knows about a request whose deadline has come.
//!
//! A committed write takes effect in any case. If its client were told that the outcome is unknown,
//! an element that the write pops would reach no client. So such a write waits for its result.
//! That wait ends when this node applies the entry, takes over a snapshot, or stops serving.
//!
//! A request that had no effect is told why it has waited: the leader is busy, or there is none.

use super::ticket::Ticket;
use crate::fsm::Origin;
use crate::raft::{EntryId, Payload, Time};
use crate::replica::group::admission::disk::NO_ROOM_FOR_ENTRY;
use crate::replica::group::core::Core;
use crate::replica::group::group::Group;
use crate::request::{ErrorKind, Reply};

/// The error for a request that has waited too long at a leader with a majority.
pub(crate) fn leader_busy() -> Reply {
    let reason = "the leader is busy with earlier commands, not applied: retry later";
    Reply::Error(ErrorKind::Busy, reason.to_owned())
}

impl Group {
    /// The error for a read that has waited too long, if the disks have no room for the tick that it may
    /// need.
    pub(crate) fn lack_of_room_for_ticks(&self, now: Time) -> Option<Reply> {
        let raft = &self.core.raft;
        let is_full = !raft.majority_takes_deletes(now) || raft.awaits_grant();
        let has_no_room = self.leads_with_majority(now) && is_full;
        has_no_room.then(|| Reply::Error(ErrorKind::DiskFull, NO_ROOM_FOR_ENTRY.to_owned()))
    }

    /// Whether this node leads, and a majority of the voters responds to it.
    pub(crate) fn leads_with_majority(&self, now: Time) -> bool {
        self.core.leads && !self.core.raft.leads_without_majority(now)
    }

    /// Whether an entry that is not applied yet is committed. Its index alone doesn't tell, because an
    /// entry of another leader may have replaced it.
    pub(crate) fn is_committed(&self, entry: EntryId) -> bool {
        let raft = &self.core.raft;
        entry.index <= raft.commit()
            && raft.entries_after(entry.index.prev()).next().is_some_and(|found| found.id == entry)
    }

    /// The pending writes that are committed.
    pub(crate) fn committed_writes(&self) -> impl Iterator<Item = Ticket> {
        let writes = self.core.proposals.writes.iter();
        writes.filter(|(entry, _)| self.is_committed(*entry)).map(|(_, write)| write.ticket)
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
