//! Admission: whether there is disk space and memory for a write, and when keys are evicted for it.
//!
//! Victims are chosen when a write needs memory, and their memory counts as free at once. The
//! entries that delete them, up to some hundred keys each, are proposed at the end of the turn at
//! the latest. If a write needs more victims than it can choose for itself, it is accepted all the
//! same, and the next turns choose the rest. So the data set can be over its limit for a moment, by
//! an eighth of the limit and one write.

use super::eviction::MAX_VICTIMS_PER_ENTRY;
use crate::fsm::{Action, Growth};
use crate::group::core::Core;
use crate::group::requests::pending::NO_LEADER;
use crate::group::time::log_clock::Now;
use crate::raft::{ProposeError, Role};
use crate::request::{ErrorKind, EvictionPolicy, MemoryLimit};

const DISK_FULL: &str = "disk full, not applied: free disk space on the nodes (reads still work)";

/// The largest number of victims that a write can choose for itself.
const MAX_VICTIMS_PER_WRITE: usize = 32;

/// While keys are evicted, the data set can be over its limit by the limit divided by this.
const SLACK_DIVISOR: u64 = 8;

/// About the size of the largest entry.
const MAX_ENTRY_BYTES: u64 = 32 << 20;

/// The error for a write that is not admitted.
type Refusal = (ErrorKind, &'static str);

/// Checks that the cluster has disk space and memory for a write, and evicts keys if the
/// eviction policy allows that.
pub fn reserve_space(core: &mut Core, now: Now, growth: Growth) -> Result<(), Refusal> {
    if core.leads && !core.raft.majority_has_room(now.time) {
        return Err((ErrorKind::DiskFull, DISK_FULL));
    }
    // A write takes about as many bytes in the log as it adds to the data set, but no more than a
    // batch may have.
    let entry_bytes = growth.likely_bytes.min(MAX_ENTRY_BYTES) as usize;
    let unapplied_bytes = core.writes.entry_bytes() + entry_bytes;
    if unapplied_bytes > core.config.max_pending_bytes && !core.writes.is_empty() {
        return Err((ErrorKind::Busy, "too many pending writes, not applied: retry later"));
    }
    if !reserve_memory(core, now, growth) {
        let reason = "out of memory, not applied: delete keys or raise --max-memory-bytes";
        return Err((ErrorKind::OutOfMemory, reason));
    }
    Ok(())
}

/// The memory limit, without eviction during an import.
fn limit(core: &Core) -> MemoryLimit {
    let may_evict = !core.fsm.is_importing();
    let eviction = if may_evict { core.config.memory.eviction } else { EvictionPolicy::NoEviction };
    MemoryLimit { eviction, ..core.config.memory }
}

/// Whether there is memory for a write, if need be by evicting other keys.
fn reserve_memory(core: &mut Core, now: Now, growth: Growth) -> bool {
    let MemoryLimit { bytes: limit_bytes, eviction } = limit(core);
    let (max_bytes, in_flight) = (growth.max_bytes, core.writes.growth());
    if eviction == EvictionPolicy::NoEviction {
        return core.fsm.fits(max_bytes, in_flight.max_bytes, limit_bytes);
    }
    // If the write can't fit even into an empty data set, no key is evicted for it.
    let least_bytes = core.fsm.sessions_bytes().saturating_add(growth.likely_bytes);
    if least_bytes > limit_bytes {
        // A write that adds nothing may be the one that raises the limit.
        return max_bytes == 0;
    }
    let victim_bytes = core.evictions.victim_bytes;
    if !choose_victims(core, now, growth.likely_bytes, MAX_VICTIMS_PER_WRITE) {
        return false;
    }
    // A write is accepted if its own victims free as much as it takes. It is also accepted as
    // long as the data set stays within its limit and the slack, and the next turns evict the
    // rest. No key is evicted for the uncertain part of the estimate.
    let unsure_bytes = max_bytes.saturating_sub(growth.likely_bytes);
    let chosen_bytes = core.evictions.victim_bytes.saturating_sub(victim_bytes);
    let frees_enough = chosen_bytes >= growth.likely_bytes;
    let slack_bytes = limit_bytes / SLACK_DIVISOR + core.evictions.victim_bytes;
    let slack_limit_bytes = limit_bytes.saturating_add(slack_bytes);
    (frees_enough && unsure_bytes == 0)
        || core.fsm.fits(1 + unsure_bytes, in_flight.max_bytes, slack_limit_bytes)
}

/// Chooses up to `max_victims` keys, until the data set can grow by this many bytes. Returns
/// false if no key is left that can be evicted.
fn choose_victims(core: &mut Core, now: Now, growth_bytes: u64, max_victims: usize) -> bool {
    if fits(core, growth_bytes) || !may_evict(core) {
        return true;
    }
    for _ in 0..max_victims {
        let is_stuck = core.evictions.no_victims_at == Some(core.applied);
        if is_stuck || !core.evictions.choose_victim(&core.fsm, now.time) {
            core.evictions.no_victims_at = Some(core.applied);
            // The keys of an entry that is applied in part can be evicted once it is finished.
            let is_volatile = core.config.memory.eviction.is_volatile();
            let has_more =
                core.fsm.is_applying() && (!is_volatile || core.fsm.next_deadline_ms().is_some());
            return core.evictions.victim_bytes > 0 || is_any_due(core) || has_more;
        }
        if core.evictions.is_full() {
            propose_victims(core, now);
        }
        if fits(core, growth_bytes) {
            break;
        }
    }
    true
}

/// Whether the applied entries have left an expired key in the data set.
pub fn is_any_due(core: &Core) -> bool {
    core.fsm.next_deadline_ms().is_some_and(|due| due <= core.fsm.log_time_ms())
}

/// Whether this node can choose victims. It has to lead, and to have applied the entries of
/// earlier leaders, because those may delete the same keys.
fn may_evict(core: &Core) -> bool {
    let Role::Leader(leader) = core.raft.role() else { return false };
    let is_current = leader.noop() <= core.applied.index;
    let can_propose = core.evictions.can_propose() && !core.raft.is_transferring();
    is_current && can_propose && core.fault.is_none()
}

/// Whether the data set can grow by this many bytes within its limit, by the likely estimates.
fn fits(core: &Core, growth_bytes: u64) -> bool {
    let limit_bytes = core.config.memory.bytes.saturating_add(core.evictions.victim_bytes);
    core.fsm.fits(growth_bytes, core.writes.growth().likely_bytes, limit_bytes)
}

/// Whether the data set is over its limit, and the policy allows eviction.
pub fn is_short_of_memory(core: &Core) -> bool {
    limit(core).eviction != EvictionPolicy::NoEviction && !fits(core, 1)
}

/// Whether the data set is beyond its limit and the slack, and keys can still be evicted. A script
/// then waits, because it can't choose victims for what it will write.
pub fn eviction_lags(core: &Core) -> bool {
    let MemoryLimit { bytes, eviction } = limit(core);
    let limit_bytes = bytes.saturating_add(bytes / SLACK_DIVISOR + core.evictions.victim_bytes);
    eviction != EvictionPolicy::NoEviction
        && core.evictions.no_victims_at != Some(core.applied)
        && !core.fsm.fits(1, core.writes.growth().likely_bytes, limit_bytes)
}

/// After the inputs of a turn, chooses victims if the data set is over its limit, and proposes all
/// that were chosen. Returns whether the next turn has to continue.
pub fn evict(core: &mut Core, now: Now) -> bool {
    core.writes.forecast.end_turn();
    // Sessions can't be evicted. If they fill the memory alone, it helps nothing to evict keys.
    let may_fit = core.fsm.sessions_bytes() < core.config.memory.bytes;
    if may_fit && is_short_of_memory(core) && core.raft.majority_has_room(now.time) {
        choose_victims(core, now, 1, MAX_VICTIMS_PER_ENTRY);
    }
    propose_victims(core, now) && is_short_of_memory(core)
}

/// Proposes an entry that deletes the chosen victims. Returns whether it did.
fn propose_victims(core: &mut Core, now: Now) -> bool {
    let Some(batch) = core.evictions.batch() else { return false };
    let proposed = core.propose(now, Action::Run { batch, session: None });
    if proposed.is_err() {
        core.evictions.no_victims_at = Some(core.applied);
    }
    core.evictions.on_proposed(proposed.ok().map(|(entry, _)| entry));
    proposed.is_ok()
}

/// The error that a client gets when its write could not be proposed.
pub fn explain(error: ProposeError) -> Refusal {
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
