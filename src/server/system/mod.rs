//! What the process needs from the operating system: clocks, signals, memory, ports and its log.
//!
//! This folder decides nothing about the cluster. The code for single systems is in [`crate::os`].

pub mod allocator;
pub mod listen;
pub mod logging;
pub mod memory;
pub mod panics;
pub mod platform;
pub(super) mod service_manager;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// The time since the first call.
pub(super) fn uptime() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}
