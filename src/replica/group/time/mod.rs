//! Log time: the replicated clock by which keys expire, and its offset to the wall clocks.
//!
//! This folder gets the readings of all clocks as values. It changes the cluster's time only by
//! proposing entries.

pub(super) mod clock_note;
pub mod log_clock;
pub(super) mod offset;
pub(super) mod ticks;
