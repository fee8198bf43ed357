//! What the group knows about a request whose deadline has come.
//!
//! A committed write takes effect in any case. If its client were told that the outcome is unknown,
//! an element that the write pops would reach no client. So such a write waits for its result.
//! That wait ends when this node applies the entry, takes over a snapshot, or stops serving. The
//! write counts among the pending requests until then, so their limits hold.
//!
//! A request that had no effect is told why it has waited: the leader is busy, or there is none.

use crate::raft::{EntryId, Raft, Time};
use crate::replica::group::core::Core;
use crate::request::{ErrorKind, Reply};

/// The error for a request that has waited too long at a leader with a majority.
pub(crate) fn leader_busy() -> Reply {
    let reason = "the leader is busy with earlier commands, not applied: retry later";
    Reply::Error(ErrorKind::Busy, reason.to_owned())
}

/// Whether this node leads, and a majority of the voters responds to it.
pub(super) fn leads_with_majority(core: &Core, now: Time) -> bool {
    core.leads && !core.raft.leads_without_majority(now)
}

/// Whether an entry that is not applied yet is committed. Its index alone doesn't tell, because an
/// entry of another leader may have replaced it.
pub(super) fn is_committed(raft: &Raft, entry: EntryId) -> bool {
    entry.index <= raft.commit()
        && raft.entries_after(entry.index.prev()).next().is_some_and(|found| found.id == entry)
}
