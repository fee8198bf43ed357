//! Whether there is room for a write: in memory, and in the leader's backlog.
//!
//! The leader checks the [`Cost`] of the write together with its backlog. A write waits only for
//! what will happen without it: entries are applied, keys expire, or keys are evicted.
//!
//! The memory of a victim counts as free only when its eviction is applied, because a victim that
//! is written meanwhile stays.
//!
//! | rule | reason |
//! |---|---|
//! | A write's likely growth is checked against the limit, and its true upper bound against the hard limit. | The bound is often far too high to refuse a write or to evict keys for it. |
//! | What a write copies, or pads with zeros, counts only in its bound. | Its source may be gone by then, and the string may be long already. |
//! | A write whose bound doesn't fit gets a dry run. | Its true growth is then known. |
//! | Behind a write that waits for memory, all writes that add data wait too. | They would take the memory that is freed for it. |

use super::disk::{MAX_ENTRY_BYTES, needs_dry_run};
use super::pressure;
use crate::fsm::Growth;
use crate::fsm::costs::forecast::{Basis, Cost, Reserve};
use crate::replica::group::capacity::state::has_expired_data;
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;
use crate::replica::group::requests::proposals::Proposals;
use crate::replica::group::time::log_clock::Now;

/// The reason for refusing a write for which there is no memory.
pub const OUT_OF_MEMORY: &str = "out of memory, not applied: delete keys or raise --max-memory-bytes, \
    unless cachecli status names a lower limit";

/// The leader's decision on a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryDecision {
    /// It may be proposed.
    Admit,
    /// It waits until the backlog is smaller, or until a snapshot has freed memory.
    WaitForWork,
    /// It fits, but waits because the process leaves very little memory free.
    WaitForRelief,
    /// It waits until memory is freed, or until the pending writes have shown their true size.
    WaitForMemory,
    /// Its bounds don't fit into memory, the disk or the limits, but it may fit. It needs a dry run first.
    DryRun,
    /// There is no memory for it.
    Refuse,
}

/// Decides whether the next write is admitted.
pub fn check_write(core: &Core, now: Now, cost: Cost) -> MemoryDecision {
    let is_busy = cost.work_bytes > 0
        && (core.capacity.backlog.is_full_for(cost.work_bytes)
            || is_log_full_for(&core.config, &core.proposals, cost)
            || core.capacity.copy_on_write.holds_write(&core.fsm, core.proposals.writes.len())
            || core.capacity.backlog.is_overdue(&core.config, core.raft.commit(), now.time));
    if is_busy {
        return MemoryDecision::WaitForWork;
    }

    match check_memory(core, cost) {
        MemoryDecision::Admit if cost.may_exceed_limit || needs_dry_run(&core.raft, cost) => {
            MemoryDecision::DryRun
        }
        verdict => verdict,
    }
}

/// Whether the entries that aren't applied leave too little memory for the entry of a write.
fn is_log_full_for(config: &Config, proposals: &Proposals, cost: Cost) -> bool {
    // A write takes about as many bytes in the log as it adds to the data set, but no more than a
    // batch may have.
    let entry_bytes = cost.growth.likely_bytes.min(MAX_ENTRY_BYTES) as usize;
    let writes = &proposals.writes;
    !writes.is_empty() && writes.entry_bytes() + entry_bytes > config.max_pending_bytes
}

/// Checks whether there is enough memory for the next write.
///
/// `basis` says what the estimate of its growth was derived from, and so whether a dry run
/// ([`MemoryDecision::DryRun`]) could improve it. `reserve` says how far above the limit the write
/// may go.
pub fn check_memory(core: &Core, cost: Cost) -> MemoryDecision {
    match check_limit(core, cost) {
        MemoryDecision::Admit if pressure::holds_write(core, cost) => MemoryDecision::WaitForRelief,
        verdict => verdict,
    }
}

fn check_limit(core: &Core, Cost { growth, basis, reserve, .. }: Cost) -> MemoryDecision {
    let Growth { likely_bytes, max_bytes } = growth;
    if max_bytes == 0 {
        return MemoryDecision::Admit;
    }
    // Without this rule, small writes would take the memory that is freed for a large one.
    if core.capacity.backlog.wanted_bytes.is_some() && reserve < Reserve::Whole {
        return MemoryDecision::WaitForMemory;
    }

    let limit_bytes = core.capacity.limit_in_force_bytes();
    let used_bytes = core.fsm.used_bytes();
    let pending = core.capacity.backlog.growth();
    let worst_total_bytes = used_bytes + pending.max_bytes + max_bytes;
    if worst_total_bytes <= limit_bytes {
        return MemoryDecision::Admit;
    }

    // Eviction takes time, so with it the data set may be somewhat above the limit before writes
    // have to wait.
    let can_evict = core.capacity.can_evict(&core.fsm, core.applied);
    let soft_limit_bytes =
        if can_evict { core.capacity.hard_limit.eviction_bytes(limit_bytes) } else { limit_bytes };
    // No key is evicted for a write that wouldn't fit even into an empty data set.
    let is_too_large = core.fsm.sessions_bytes() + likely_bytes > limit_bytes;

    // First the likely growth has to fit, unless the write may use the reserve.
    if reserve == Reserve::None && likely_bytes > 0 {
        if is_too_large {
            return MemoryDecision::Refuse;
        }
        if can_evict && used_bytes + pending.max_bytes > soft_limit_bytes {
            return MemoryDecision::WaitForMemory;
        }
        let likely_total_bytes = used_bytes + pending.likely_bytes + likely_bytes;
        if !can_evict && likely_total_bytes > limit_bytes {
            // Waiting may help: the pending writes might turn out to overwrite keys, or to store keys
            // that the policy can evict.
            let may_help = used_bytes + likely_bytes <= limit_bytes
                || core.capacity.allows_eviction(&core.fsm);
            let awaits_writes = may_help && core.capacity.backlog.adds_data();
            return wait_or_refuse(awaits_writes || has_expired_data(&core.fsm));
        }
        // The likely total leaves out the results that pending writes will store. Their true size
        // is known once they are applied.
        if !can_evict && likely_total_bytes + core.capacity.backlog.result_bytes() > limit_bytes {
            return MemoryDecision::WaitForMemory;
        }
    }

    // A write that stores a result computed from other keys has only an upper bound, so the checks
    // above say nothing about it.
    if basis == Basis::Sources && worst_total_bytes > soft_limit_bytes {
        return MemoryDecision::DryRun;
    }

    // Then the upper bound has to fit below the hard limit. If it wouldn't even without the pending
    // writes, a dry run may find a lower one.
    let hard_limit_bytes = core.capacity.hard_limit.bytes_for(limit_bytes, reserve, can_evict);
    if worst_total_bytes <= hard_limit_bytes {
        return MemoryDecision::Admit;
    }
    let can_improve_estimate = basis != Basis::Final;
    if can_improve_estimate && used_bytes + max_bytes > hard_limit_bytes {
        return MemoryDecision::DryRun;
    }

    // Keys are evicted for the likely growth only, so the rest has to fit above the limit.
    let unsure_bytes = max_bytes.saturating_sub(likely_bytes);
    let fits_after_evictions =
        can_evict && !is_too_large && unsure_bytes <= hard_limit_bytes - limit_bytes;
    let fits_after_backlog = used_bytes + max_bytes <= hard_limit_bytes;
    wait_or_refuse(fits_after_evictions || fits_after_backlog || has_expired_data(&core.fsm))
}

fn wait_or_refuse(may_fit_later: bool) -> MemoryDecision {
    if may_fit_later { MemoryDecision::WaitForMemory } else { MemoryDecision::Refuse }
}
