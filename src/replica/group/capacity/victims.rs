//! When the leader evicts keys. [`eviction`](super::eviction) says which ones.
//!
//! Victims are chosen until the data set would be within its limit without them, with room for the
//! next write and for one that waits. The pending writes count only once they are applied, because
//! they may all overwrite one key. A write chooses a few victims itself, and each turn chooses more.
//! The entries that delete them, up to some hundred keys each, are proposed at the end of the turn at
//! the latest.

use super::eviction::MAX_VICTIMS_PER_ENTRY;
use crate::fsm::Action;
use crate::raft::Role;
use crate::replica::group::core::Core;
use crate::replica::group::time::log_clock::Now;
use crate::request::EvictionPolicy;
use crate::types::hidden::import::Mode;

/// The largest number of victims that a write can choose for itself.
const MAX_VICTIMS_PER_WRITE: usize = 32;

/// Whether the policy allows eviction. It doesn't during an import, because the imported data has
/// to arrive whole.
pub fn is_allowed(core: &Core) -> bool {
    core.config.memory.eviction != EvictionPolicy::NoEviction
        && core.fsm.import_mode().is_none_or(|mode| mode == Mode::Merge)
}

/// Whether eviction is allowed and will free memory, as far as is known.
pub fn can_evict(core: &Core) -> bool {
    if !is_allowed(core) {
        return false;
    }
    let has_keys = core.fsm.has_evictable_keys(core.config.memory.eviction.is_volatile());
    // The keys of an entry that is applied in part can be evicted once it is finished.
    core.evictions().victim_bytes > 0 || (has_keys && (!is_stuck(core) || core.fsm.is_applying()))
}

/// Whether the last search for a victim has failed, and no entry was applied since.
fn is_stuck(core: &Core) -> bool {
    core.evictions().no_victims_at == Some(core.applied)
}

/// Whether the applied entries have left an expired key or field in the data set.
pub fn is_any_due(core: &Core) -> bool {
    core.fsm.next_deadline_ms().is_some_and(|due| due <= core.fsm.log_time_ms())
}

/// Whether the data set can grow by this many bytes within its limit, once the victims are gone.
fn fits(core: &Core, growth_bytes: u64) -> bool {
    let limit_bytes = core.config.memory.bytes.saturating_add(core.evictions().victim_bytes);
    core.fsm.fits(growth_bytes, core.backlog().wanted_bytes.unwrap_or(0), limit_bytes)
}

/// Whether the data set is at its limit, or would be after the write that waits.
pub fn is_short_of_memory(core: &Core) -> bool {
    !fits(core, 1)
}

/// Whether this node can choose victims now.
fn may_choose(core: &Core) -> bool {
    let Role::Leader(leader) = core.raft.role() else { return false };
    // The entries of earlier leaders may delete the same keys.
    let is_current = leader.noop() <= core.applied.index;
    let can_propose =
        core.evictions().can_propose() && !core.raft.is_transferring() && !core.is_log_held();
    // Ticks are about to free the memory of the expired keys, so live ones need not go for it.
    let awaits_expiry = is_any_due(core);
    // Sessions can't be evicted. If they fill the memory alone, it helps nothing to evict keys.
    let may_fit = core.fsm.sessions_bytes() < core.config.memory.bytes;

    is_current
        && can_propose
        && may_fit
        && !awaits_expiry
        && !is_stuck(core)
        && core.fault.is_none()
}

/// Chooses up to `max_victims` keys, until the data set can grow by this many bytes.
fn choose(core: &mut Core, now: Now, growth_bytes: u64, max_victims: usize) {
    for _ in 0..max_victims {
        if !is_allowed(core) || fits(core, growth_bytes) || !may_choose(core) {
            return;
        }

        let is_found = core.choose_victim(now.time);
        if is_found && core.evictions().is_full() {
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
    let needs_more = is_allowed(core)
        && is_short_of_memory(core)
        && may_choose(core)
        && !core.raft.awaits_grant()
        && core.raft.majority_takes_deletes(now.time);
    needs_more || (core.evictions().has_chosen() && !core.is_log_held())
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
    let Some(batch) = core.evictions().batch() else { return };
    let proposed = core.propose(now, Action::Run { batch, session: None });
    core.on_victims_proposed(proposed);
}
