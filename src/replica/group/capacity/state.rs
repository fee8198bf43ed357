//! The state of the capacity, and what it says about the data set.

use super::backlog::Backlog;
use super::copy_on_write::CopyOnWriteBudget;
use super::eviction::Evictions;
use super::hard_limit::HardLimit;
use super::pressure::Pressure;
use crate::fsm::Fsm;
use crate::raft::{EntryId, Index};
use crate::replica::group::config::Config;
use crate::request::warnings::{self, Warning};
use crate::request::{EvictionPolicy, MemoryLimit};
use crate::types::hidden::import::Mode;

/// The room for writes. See the [module](super).
pub struct Capacity {
    /// The memory limit and the policy of the settings. The pressure may lower that limit.
    pub limit: MemoryLimit,
    pub pressure: Pressure,
    /// Whether the last turn has left memory to be freed or compacted.
    pub has_garbage: bool,
    /// The default limit, as long as `limit` may still grow beyond it with the data.
    pub default_limit_bytes: Option<u64>,
    pub backlog: Backlog,
    pub hard_limit: HardLimit,
    pub copy_on_write: CopyOnWriteBudget,
    pub evictions: Evictions,
    /// The size of the largest write that waits for a grant of disk space, or 0.
    pub awaited_grant_bytes: u64,
    /// The size beyond which a write is refused, because this node can't free that much disk space.
    pub reachable_grant_bytes: u64,
}

impl Capacity {
    pub fn new(config: &Config, seed: u64) -> Self {
        Self {
            limit: config.memory,
            pressure: Pressure::new(config.system_bytes),
            has_garbage: false,
            default_limit_bytes: config.default_memory_bytes,
            backlog: Backlog::new(config),
            hard_limit: HardLimit::new(config.memory_reserve_bytes),
            copy_on_write: CopyOnWriteBudget::new(config.copy_on_write_bytes),
            evictions: Evictions::new(config.memory.eviction, seed),
            awaited_grant_bytes: 0,
            reachable_grant_bytes: u64::MAX,
        }
    }

    /// Follows the size of the data set and the cluster's memory settings after entries were applied.
    ///
    /// Without such settings, a default limit grows with the data until the node has caught up.
    /// Otherwise a start in a smaller container would evict keys that the operator never meant to
    /// give up.
    pub fn follow(&mut self, fsm: &Fsm, applied: Index) {
        let used_bytes = fsm.used_bytes();
        if let Some(limit) = fsm.memory_settings().map(|settings| settings.limit()) {
            if limit.eviction != self.limit.eviction {
                self.evictions.set_policy(limit.eviction);
            }
            self.limit = limit;
            self.default_limit_bytes = None;
        } else if let Some(default_bytes) = self.default_limit_bytes {
            // Eviction begins as soon as not one more byte fits.
            self.limit.bytes = default_bytes.max(used_bytes + 1);
        }

        self.backlog.release(applied);
        let limit_bytes = self.limit_in_force_bytes();
        self.hard_limit.follow(limit_bytes, used_bytes, fsm.sessions_bytes());
        if used_bytes <= limit_bytes && self.backlog.wanted_bytes.is_none() {
            self.evictions.forget_spared();
        }
    }

    /// The limit at which keys are evicted, or writes refused.
    #[inline]
    pub fn limit_in_force_bytes(&self) -> u64 {
        self.limit.bytes.min(self.pressure.limit_bytes)
    }

    /// Whether the pressure keeps the limit below its setting.
    pub fn is_limit_lowered(&self) -> bool {
        self.pressure.limit_bytes < self.limit.bytes
    }

    /// Warns if memory is short, and names the limit if it is lowered for that.
    pub fn pressure_warning(&self) -> Option<Warning> {
        let limit_bytes = self.limit_in_force_bytes();
        let effect = if self.is_limit_lowered() {
            format!(", so it has lowered its limit to {limit_bytes} bytes")
        } else if self.pressure.stays_low() {
            String::new()
        } else {
            return None;
        };
        Some(warnings::low_memory(self.pressure.margin_bytes(), effect))
    }

    /// The memory of the data set once the pending writes are applied.
    pub fn held_bytes(&self, fsm: &Fsm) -> u64 {
        fsm.memory_bytes().saturating_add(self.backlog.growth().likely_bytes)
    }

    /// Whether the policy allows eviction. It doesn't during an import, because the imported data has
    /// to arrive whole.
    pub fn allows_eviction(&self, fsm: &Fsm) -> bool {
        self.limit.eviction != EvictionPolicy::NoEviction
            && fsm.import_mode().is_none_or(|mode| mode == Mode::Merge)
    }

    /// Whether eviction is allowed and will free memory, as far as is known.
    pub fn can_evict(&self, fsm: &Fsm, applied: EntryId) -> bool {
        if !self.allows_eviction(fsm) {
            return false;
        }
        let has_keys = fsm.has_evictable_keys(self.limit.eviction.is_volatile());
        // The keys of an entry that is applied in part can be evicted once it is finished.
        let may_find_keys = !self.is_eviction_stuck(applied) || fsm.is_applying();
        self.evictions.victims.weight_bytes > 0 || (has_keys && may_find_keys)
    }

    /// Whether the last search for a victim has failed, and no entry was applied since.
    pub fn is_eviction_stuck(&self, applied: EntryId) -> bool {
        self.evictions.no_victims_at == Some(applied)
    }

    /// Whether the data set can grow by this many bytes within its limit, once the victims are gone.
    pub fn fits(&self, fsm: &Fsm, growth_bytes: u64) -> bool {
        let added_bytes = growth_bytes.saturating_add(self.backlog.wanted_bytes.unwrap_or(0));
        let used_bytes = fsm.used_bytes_without(self.evictions.victims);
        growth_bytes == 0 || used_bytes.saturating_add(added_bytes) <= self.limit_in_force_bytes()
    }

    /// By how much the data set would exceed its limit after the write that waits, if any.
    pub fn lacking_bytes(&self, fsm: &Fsm) -> u64 {
        let wanted_bytes = self.backlog.wanted_bytes.unwrap_or(0);
        fsm.used_bytes().saturating_add(wanted_bytes).saturating_sub(self.limit_in_force_bytes())
    }

    /// Whether the data set is at its limit, or would be after the write that waits.
    pub fn is_full(&self, fsm: &Fsm) -> bool {
        !self.fits(fsm, 1)
    }
}

/// Whether the applied entries have left an expired key, field or idempotent id in the data set.
pub fn has_expired_data(fsm: &Fsm) -> bool {
    fsm.next_removal_ms().is_some_and(|due| due <= fsm.log_time_ms())
}
