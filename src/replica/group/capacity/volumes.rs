//! The limit for the weight of the data set, which follows the volumes of the members.
//!
//! Snapshots go by the weight, which can be many times the memory. So the weight may exceed the memory limit
//! only as far as the smallest volume holds it. A volume that is too small for the present weight only keeps
//! that limit from rising, because neither a joiner nor a foreign file may evict keys.

use crate::fsm::{Fsm, MemorySettings};
use crate::replica::group::effects::DiskUsage;

/// A volume holds a weight of its space divided by this: two snapshots, and the log between them.
const SPACE_DIVISOR: u64 = 3;

/// The free space changes all the time. The limit ignores changes up to itself divided by this.
const TOLERANCE_DIVISOR: u64 = 16;

/// The limit binds once the weight is within itself divided by this.
const NEAR_DIVISOR: u64 = 10;

/// The weight that a node's volume holds: 0 until it is measured, and any if the system doesn't tell.
pub fn limit_of(usage: &DiskUsage) -> u64 {
    if usage.segment_bytes == 0 {
        return 0;
    }

    let own_bytes = usage.journal_bytes + usage.history_bytes + usage.unlisted_bytes;
    let share_of = |free_bytes: u64| (free_bytes.saturating_add(own_bytes) / SPACE_DIVISOR).max(1);
    usage.free_bytes.map_or(u64::MAX, share_of)
}

fn is_about(volume_bytes: u64, settings: &MemorySettings) -> bool {
    volume_bytes.abs_diff(settings.volume_bytes) <= settings.volume_bytes / TOLERANCE_DIVISOR
}

/// Whether the limit of a volume would evict or refuse at once.
pub fn is_too_small(settings: &MemorySettings, volume_bytes: u64, weight_bytes: u64) -> bool {
    let limit_bytes = MemorySettings { volume_bytes, ..*settings }.weight_limit_bytes();
    let is_lower = limit_bytes < settings.weight_limit_bytes() && !is_about(volume_bytes, settings);
    volume_bytes != 0 && is_lower && limit_bytes <= weight_bytes
}

/// The new limit, given those of all members. The first limit doesn't wait for a member that is down.
pub fn smallest(
    settings: &MemorySettings,
    members: impl Iterator<Item = u64>,
    weight_bytes: u64,
) -> u64 {
    let members = members.filter(|&volume_bytes| volume_bytes != 0 || settings.volume_bytes != 0);
    let counted = members.map(|volume_bytes| {
        let keeps_limit = volume_bytes == 0
            || is_about(volume_bytes, settings)
            || is_too_small(settings, volume_bytes, weight_bytes);
        if keeps_limit { settings.volume_bytes } else { volume_bytes }
    });
    counted.min().unwrap_or(settings.volume_bytes)
}

/// The limit for the weight, if the weight is near it, and nearer than the charge is to the memory limit.
pub fn binding_limit(fsm: &Fsm) -> Option<u64> {
    let settings = fsm.memory_settings()?;
    let size = fsm.size();
    let limit_bytes = settings.weight_limit_bytes();
    let is_near = size.weight_bytes >= limit_bytes - limit_bytes / NEAR_DIVISOR;

    let weight_share = size.weight_bytes as f64 / limit_bytes as f64;
    let charge_share = size.charge_bytes as f64 / settings.limit().bytes as f64;
    let binds = settings.volume_bytes != 0 && is_near && weight_share > charge_share;
    binds.then_some(limit_bytes)
}
