//! Measures how much memory the process leaves free, for the group and for the budget for buffers.

use std::time::Duration;

use tokio::time::Instant;

use crate::os;
use crate::server::system::memory;

/// The pause between two measurements has a millisecond for each so many free bytes, and at least one.
/// A process can fill only a small part of that memory in such a time.
const BYTES_PER_MILLISECOND: u64 = 64 << 20;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Gauge {
    /// The time of the next measurement; `None` before the first.
    due_at: Option<Instant>,
    swapped_bytes: u64,
}

impl Gauge {
    #[inline]
    pub fn is_due(&self, now: Instant) -> bool {
        self.due_at <= Some(now)
    }

    /// Returns the free memory, or `None` if the system doesn't tell.
    pub fn measure(&mut self, now: Instant) -> Option<u64> {
        let free_bytes = memory::free_bytes().map(|bytes| bytes.saturating_sub(self.swapped_bytes));
        let pause_ms = free_bytes.unwrap_or(u64::MAX) / BYTES_PER_MILLISECOND;
        self.due_at = Some(now + Duration::from_millis(pause_ms.clamp(1, 1000)));
        free_bytes
    }

    /// Reads the swapped size, which takes far longer than a measurement.
    pub fn measure_swap(&mut self) {
        self.swapped_bytes = os::swapped_bytes().unwrap_or(0);
    }
}
