//! Whether the disks and the log have room for a write.
//!
//! A write has to fit into the leader's [grant](crate::replica::group::snapshots::disk_budget), with its
//! entry and with all that it and the backlog may add to the data. If it doesn't, it waits while the
//! leader can still free enough space. Otherwise it is refused, and smaller writes go on.
//!
//! While the leader or a majority is full, it admits only writes that can't enlarge the data, and new
//! sessions. So clients can delete what has outgrown the disks.

use crate::fsm::costs::forecast::{Basis, Cost};
use crate::raft::{ProposeError, Raft};
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::{
    NO_LEADER, NotTaken, PendingRequest, StageResult, Wait,
};
use crate::replica::group::time::log_clock::Now;
use crate::request::{ErrorKind, Reply, Request};

const DISK_FULL: &str =
    "disk full, not applied: free disk space on the nodes, or delete keys (reads still work)";

/// The error for a write that adds no data, but whose entry doesn't fit.
const NO_ROOM_FOR_DELETE: &str =
    "disk full, not applied: free disk space on the nodes, or delete fewer keys at a time";

/// About the size of the largest entry.
pub const MAX_ENTRY_BYTES: u64 = 32 << 20;

/// The error for a write that is not admitted.
type WriteRefusal = (ErrorKind, &'static str);

/// Whether a write may enlarge the data. Sessions don't count, because our clients open one before
/// they delete.
#[inline]
pub fn adds_data(request: &Request, cost: Cost) -> bool {
    cost.growth.max_bytes > 0 && !matches!(request, Request::OpenSession)
}

/// Checks that a majority has disk space for a write.
pub fn check_disks(core: &Core, now: Now, adds_data: bool) -> Result<(), WriteRefusal> {
    let has_space = if adds_data {
        core.raft.majority_has_room(now.time)
    } else {
        core.raft.majority_takes_deletes(now.time)
    };
    if core.leads && !has_space {
        return Err((ErrorKind::DiskFull, DISK_FULL));
    }
    Ok(())
}

/// Whether only the bound of a write exceeds the grant, so that a dry run may show that it fits.
#[inline]
pub fn needs_dry_run(raft: &Raft, Cost { growth, basis, .. }: Cost) -> bool {
    let grant_bytes = raft.grant_bytes();
    let may_fit = growth.likely_bytes <= grant_bytes && grant_bytes > 0;
    growth.max_bytes > grant_bytes && may_fit && basis != Basis::Final
}

/// Checks that a write fits into the grant. `entry_bytes` estimates the size of its entry.
#[inline]
pub fn check_grant(
    core: &mut Core,
    now: Now,
    pending: &PendingRequest,
    cost: Cost,
    entry_bytes: impl FnOnce() -> usize,
) -> StageResult {
    let left_bytes =
        core.raft.grant_bytes().saturating_sub(core.capacity.backlog.growth().max_bytes);
    // On a roomy disk, this saves measuring the entry.
    if cost.growth.max_bytes.max(2 * MAX_ENTRY_BYTES) <= left_bytes {
        return Ok(());
    }
    let entry_bytes = entry_bytes() as u64;
    if cost.growth.max_bytes.max(entry_bytes) <= left_bytes {
        return Ok(());
    }

    // A write that will be refused anyway must not make the leader give up files.
    pending.auth.check(core.users(), &pending.request).map_err(Reply::from)?;
    check_disks(core, now, adds_data(&pending.request, cost))
        .map_err(|(kind, reason)| NotTaken::error(kind, reason))?;

    // A bound may be far too high. The write gets a dry run once its likely growth fits.
    let is_final = cost.basis == Basis::Final;
    let growth_bytes = if is_final { cost.growth.max_bytes } else { cost.growth.likely_bytes };
    let bytes = growth_bytes.max(entry_bytes);
    if bytes > core.capacity.reachable_grant_bytes {
        let reason = if adds_data(&pending.request, cost) { DISK_FULL } else { NO_ROOM_FOR_DELETE };
        return Err(NotTaken::error(ErrorKind::DiskFull, reason));
    }
    core.capacity.awaited_grant_bytes = core.capacity.awaited_grant_bytes.max(bytes);
    Err(Wait::Backlog.into())
}

/// The error that a client gets when its write could not be proposed.
pub fn explain(error: ProposeError) -> WriteRefusal {
    match error {
        ProposeError::NotLeader | ProposeError::Transferring => (ErrorKind::NoLeader, NO_LEADER),
        ProposeError::DiskFull => (ErrorKind::DiskFull, DISK_FULL),
        ProposeError::DiskLags => {
            (ErrorKind::DiskFull, "the leader's disk is too slow, not applied: retry later")
        }
        ProposeError::LogFull => {
            (ErrorKind::Busy, "the followers are too slow, not applied: retry later")
        }
    }
}
