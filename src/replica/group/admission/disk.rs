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
    NO_LEADER, NotTaken, PendingRequest, StageResult, Wait, batch_of,
};
use crate::replica::group::time::log_clock::Now;
use crate::request::call::pubsub::{publishes, subscribed_bytes};
use crate::request::{Batch, ErrorKind, Reply, Request};

const DISK_FULL: &str =
    "disk full, not applied: free disk space on the nodes, or delete keys (reads still work)";

/// The errors for a request that adds no data, but whose entry doesn't fit.
pub const NO_ROOM_FOR_ENTRY: &str = "disk full, not applied: free disk space on the nodes";
const NO_ROOM_FOR_KEYS: &str =
    "disk full, not applied: free disk space on the nodes, or delete fewer keys at a time";

/// About the size of the largest entry.
pub const MAX_ENTRY_BYTES: u64 = 32 << 20;

/// The error for a write that is not admitted.
type WriteRefusal = (ErrorKind, &'static str);

/// Whether a write may enlarge the data. Sessions don't count, because our clients open one before
/// they delete.
#[inline]
pub fn adds_data(core: &Core, request: &Request, cost: Cost) -> bool {
    match request {
        Request::OpenSession => false,
        Request::Run { batch, .. } if cost.growth.max_bytes == 0 => adds_hidden_data(core, batch),
        _ => cost.growth.max_bytes > 0,
    }
}

/// Whether a batch stores subscriptions, or messages for another shard. No memory limit counts them.
fn adds_hidden_data(core: &Core, batch: &Batch) -> bool {
    let has_outbox = || core.fsm.shard_state().is_some_and(|own| !own.is_first());
    subscribed_bytes(batch) > 0 || (publishes(batch) && has_outbox())
}

/// Checks that a majority has disk space for a write.
pub fn check_disks(core: &Core, now: Now, adds_data: bool) -> Result<(), WriteRefusal> {
    let (has_space, reason) = if adds_data {
        (core.raft.majority_has_room(now.time), DISK_FULL)
    } else {
        (core.raft.majority_takes_deletes(now.time), NO_ROOM_FOR_ENTRY)
    };
    if core.leads && !has_space {
        return Err((ErrorKind::DiskFull, reason));
    }
    Ok(())
}

/// Whether only the bound of a write exceeds the grant, so that a dry run may show that it fits.
#[inline]
pub fn needs_dry_run(raft: &Raft, Cost { growth, basis, .. }: Cost) -> bool {
    let grant_bytes = raft.writable_bytes();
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
        core.raft.writable_bytes().saturating_sub(core.capacity.backlog.growth().max_bytes);
    // On a roomy disk, this saves measuring the entry.
    if cost.growth.max_bytes.max(2 * MAX_ENTRY_BYTES) <= left_bytes {
        return Ok(());
    }
    // Subscriptions take more of a snapshot than of the log.
    let stored_bytes = batch_of(&pending.request).map_or(0, subscribed_bytes);
    let entry_bytes = stored_bytes.max(entry_bytes() as u64);
    if cost.growth.max_bytes.max(entry_bytes) <= left_bytes {
        return Ok(());
    }

    // A write that will be refused anyway must not make the leader give up files.
    pending.auth.check(core.users(), &pending.request).map_err(Reply::from)?;
    let adds_data = adds_data(core, &pending.request, cost);
    check_disks(core, now, adds_data).map_err(|(kind, reason)| NotTaken::error(kind, reason))?;

    // A bound may be far too high. The write gets a dry run once its likely growth fits.
    let is_final = cost.basis == Basis::Final;
    let growth_bytes = if is_final { cost.growth.max_bytes } else { cost.growth.likely_bytes };
    let bytes = growth_bytes.max(entry_bytes);
    if bytes > core.capacity.reachable_grant_bytes {
        let key_count = batch_of(&pending.request).map_or(0, Batch::work) as u64;
        let one_key_fits =
            key_count > 1 && bytes / key_count <= core.capacity.reachable_grant_bytes;
        let reason = match (adds_data, one_key_fits) {
            (true, _) => DISK_FULL,
            (false, true) => NO_ROOM_FOR_KEYS,
            (false, false) => NO_ROOM_FOR_ENTRY,
        };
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
