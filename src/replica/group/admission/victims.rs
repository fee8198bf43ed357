//! When the leader evicts keys. [`eviction`](crate::replica::group::capacity::eviction) says which ones.
//!
//! Victims are chosen until the data set would be within its limit without them, with room for the
//! next write and for one that waits. The pending writes count only once they are applied, because
//! they may all overwrite one key. A write chooses a few victims itself, and each turn chooses more.
//! The entries that delete them, up to some hundred keys each, are proposed at the end of the turn at
//! the latest.

use crate::fsm::Action;
use crate::raft::Role;
use crate::replica::group::capacity::eviction::MAX_VICTIMS_PER_ENTRY;
use crate::replica::group::capacity::state::has_expired_data;
use crate::replica::group::core::Core;
use crate::replica::group::time::log_clock::Now;

/// The largest number of victims that a write can choose for itself.
const MAX_VICTIMS_PER_WRITE: usize = 32;

/// Whether this node can choose victims now.
fn may_choose(core: &Core) -> bool {
    let Role::Leader(leader) = core.raft.role() else { return false };
    // The entries of earlier leaders may delete the same keys.
    let is_current = leader.noop() <= core.applied.index;
    let can_propose = core.capacity.evictions.can_propose()
        && !core.raft.is_transferring()
        && !core.proposals.is_write_locked();
    // Ticks are about to free the memory of the expired keys, so live ones need not go for it.
    let awaits_expiry = has_expired_data(&core.fsm);
    // Sessions can't be evicted. If they fill the memory alone, it helps nothing to evict keys.
    let may_fit = core.fsm.sessions_bytes() < core.capacity.limit_in_force_bytes();

    is_current
        && can_propose
        && may_fit
        && !awaits_expiry
        && !core.capacity.is_eviction_stuck(core.applied)
        && core.fault.is_none()
}

/// Chooses up to `max_victims` keys, until the data set can grow by this many bytes.
fn choose(core: &mut Core, now: Now, growth_bytes: u64, max_victims: usize) {
    for _ in 0..max_victims {
        let Core { capacity, fsm, .. } = &*core;
        if !capacity.allows_eviction(fsm) || capacity.fits(fsm, growth_bytes) || !may_choose(core) {
            return;
        }

        let evictions = &mut core.capacity.evictions;
        if !evictions.choose_victim(&mut core.fsm, now.time) {
            // The next search has to wait until another entry is applied.
            evictions.no_victims_at = Some(core.applied);
        } else if evictions.is_full() {
            propose(core, now);
        }
    }
}

/// Chooses victims for a write that is about to be proposed.
pub fn choose_for_write(core: &mut Core, now: Now, growth_bytes: u64) {
    choose(core, now, growth_bytes, MAX_VICTIMS_PER_WRITE);
}

/// Whether [`evict`] has something to do, so that a turn is due.
pub fn is_due(core: &Core, now: Now) -> bool {
    let needs_more = core.capacity.allows_eviction(&core.fsm)
        && core.capacity.is_full(&core.fsm)
        && may_choose(core)
        && core.raft.writable_bytes() > 0
        && core.raft.majority_takes_deletes(now.time);
    needs_more || (core.capacity.evictions.has_chosen() && !core.proposals.is_write_locked())
}

/// After the inputs of a turn, chooses victims if memory is short, and proposes all victims that
/// were chosen.
pub fn evict(core: &mut Core, now: Now) {
    if is_due(core, now) {
        choose(core, now, 1, MAX_VICTIMS_PER_ENTRY);
        propose(core, now);
    }
}

/// Proposes an entry that deletes the chosen victims, if there are any.
fn propose(core: &mut Core, now: Now) {
    let Some(batch) = core.capacity.evictions.batch() else { return };
    // The write for which they were chosen may have taken the rest of the grant.
    let proposed = core.propose_admitted(now, Action::Run { batch, session: None });
    if proposed.is_none() {
        core.capacity.evictions.no_victims_at = Some(core.applied);
    }
    core.capacity.evictions.on_proposed(proposed);
}
