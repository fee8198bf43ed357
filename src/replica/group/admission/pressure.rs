//! Tells the [pressure](crate::replica::group::capacity::pressure) what the group holds for a moment, and
//! lets writes wait while very little memory is free.

use crate::fsm::costs::forecast::{Cost, Reserve};
use crate::replica::group::capacity::pressure::{DataSet, Passing, ProcessMemory};
use crate::replica::group::capacity::settings::explain_much_too_small;
use crate::replica::group::core::Core;
use crate::replica::group::group::Group;
use crate::replica::group::time::log_clock::Now;

/// Writes wait while the unapplied entries exceed the free memory divided by this.
const UNAPPLIED_DIVISOR: u64 = 16;

impl Group {
    /// Takes a measurement of the process.
    pub(in crate::replica::group) fn on_process_memory(&mut self, now: Now, memory: ProcessMemory) {
        let passing = self.passing_memory(memory);
        let core = &mut self.core;
        let data = may_lower_limit(core).then(|| DataSet {
            used_bytes: core.fsm.used_bytes(),
            limit_bytes: core.capacity.limit.bytes,
        });

        let limit_before_bytes = core.capacity.limit_in_force_bytes();
        core.outputs.effects.returns_memory |=
            core.capacity.pressure.follow(now.time, memory, passing, data);
        let limit_bytes = core.capacity.limit_in_force_bytes();
        if limit_bytes != limit_before_bytes {
            core.capacity.follow(&core.fsm, core.applied.index);
        }
        if limit_bytes < limit_before_bytes {
            let warning = core.capacity.pressure_warning().expect("the limit is lowered");
            log::warn!("{warning}");
        }
    }

    fn passing_memory(&self, memory: ProcessMemory) -> Passing {
        let core = &self.core;
        let script_bytes = if core.proposals.is_write_locked() { u64::MAX } else { 0 };
        let bytes = memory.buffer_bytes + core.proposals.writes.entry_bytes() as u64;
        Passing {
            bytes: bytes.max(script_bytes),
            has_snapshot: core.fsm.is_taking_snapshot()
                || self.snapshots.own.has_pieces_in_flight(),
            has_garbage: core.capacity.has_garbage,
        }
    }
}

/// Whether this node leads, on a machine that is large enough. A smaller machine must evict no key.
fn may_lower_limit(core: &Core) -> bool {
    let Core { fsm, capacity, config, .. } = core;
    core.leads
        && core.is_current()
        && explain_much_too_small(fsm, capacity, &config.name, config.machine_limit_bytes).is_none()
}

/// Whether a write adds data, and is neither needed to drain a queue nor to open a session.
#[inline]
pub(super) fn adds_data(cost: Cost) -> bool {
    cost.growth.max_bytes > 0 && cost.reserve < Reserve::HalfAboveBase
}

/// Whether a write waits for free memory. It never waits for buffers, because it holds some itself.
#[inline]
pub(super) fn holds_write(core: &Core, cost: Cost) -> bool {
    let Core { fsm, capacity, .. } = core;
    if !capacity.pressure.is_critical() || !adds_data(cost) {
        return false;
    }

    let unapplied_bytes = core.proposals.writes.entry_bytes() as u64;
    let is_above_limit = fsm.used_bytes() > capacity.limit_in_force_bytes();
    capacity.pressure.expects_relief()
        || unapplied_bytes > capacity.pressure.free_bytes / UNAPPLIED_DIVISOR
        || (is_above_limit && capacity.can_evict(fsm, core.applied))
}
