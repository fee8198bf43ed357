//! The rule by which TIME rises, for clients and for scripts.

/// If the wall clock goes back by more than this, the time follows it.
const MAX_AHEAD_US: u64 = 1_000_000;

/// Returns a time in microseconds that is at least `wanted_us`, and later than the last one.
pub fn later_than(last_us: u64, wanted_us: u64) -> u64 {
    let next_us = last_us.saturating_add(1);
    if next_us > wanted_us.saturating_add(MAX_AHEAD_US) {
        wanted_us
    } else {
        wanted_us.max(next_us)
    }
}
