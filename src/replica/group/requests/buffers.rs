//! The memory in the buffers of this node's clients, as the front ends measure it.

/// A request or a reply of this size is *large*. It may have to wait for memory, and smaller ones
/// pass it.
pub const LARGE_BYTES: usize = 64 << 10;

/// The budget that counts until the first measurement arrives.
const DEFAULT_BUDGET_BYTES: usize = 512 << 20;

/// One measurement. Bytes that several clients share count once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientBuffers {
    /// The size that the buffers of all clients may have together.
    pub budget_bytes: usize,
    /// The requests that the router doesn't have yet, such as incomplete ones.
    pub input_bytes: usize,
    /// The unread replies and messages of the clients that keep reading.
    pub draining_bytes: usize,
    /// The unread replies and messages of the clients that have stalled.
    pub stalled_bytes: usize,
}

/// A size if it is large, and otherwise 0.
#[inline]
pub fn if_large(bytes: usize) -> usize {
    if bytes >= LARGE_BYTES { bytes } else { 0 }
}

impl Default for ClientBuffers {
    fn default() -> Self {
        Self {
            budget_bytes: DEFAULT_BUDGET_BYTES,
            input_bytes: 0,
            draining_bytes: 0,
            stalled_bytes: 0,
        }
    }
}

impl ClientBuffers {
    /// Whether the unread replies, and `reserved_bytes` more, take less than a quarter of the budget.
    /// Reads may then skip the turn in which a large one reserves its memory, because those between
    /// two turns are bounded.
    #[inline]
    pub(crate) fn has_ample_room(&self, reserved_bytes: usize) -> bool {
        self.draining_bytes + self.stalled_bytes + reserved_bytes < self.budget_bytes / 4
    }

    /// The part of the budget that is left for large requests which wait. The buffers of stalled
    /// clients don't reduce it, or those could make the node refuse writes.
    pub(crate) fn bytes_for_requests(&self) -> usize {
        self.budget_bytes.saturating_sub(self.input_bytes + self.draining_bytes)
    }
}
