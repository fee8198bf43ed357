//! The hard limit: the size beyond which no write takes the data set.
//!
//! It is the memory limit plus a *reserve*, which is an eighth of the limit, or more for a small
//! limit. Only writes that help to empty a full cache may use all of it. If other writes could,
//! they would leave no room to drain a queue.
//!
//! The data set can be far above its limit, because an operator has lowered that, or because an
//! earlier version has let it grow. The reserve then counts from the *base*: the smallest size that
//! the data set has had since. Each node follows the base, so a failover grants no new reserve.
//!
//! The stored replies of sessions have limits of their own, and so does a slot that moves in from
//! another shard.

use crate::fsm::costs::forecast::Reserve;

/// The reserve is at least the base divided by this, and eviction lags by at most as much.
const RESERVE_DIVISOR: u64 = 8;

/// See the [module](self).
#[derive(Debug)]
pub struct HardLimit {
    /// The memory limit, or the size of the data set while that comes down to it.
    base_bytes: u64,
    /// The reserve of a small limit.
    least_reserve_bytes: u64,
}

impl HardLimit {
    pub fn new(least_reserve_bytes: u64) -> Self {
        Self { base_bytes: 0, least_reserve_bytes }
    }

    fn reserve_bytes(&self, base_bytes: u64) -> u64 {
        (base_bytes / RESERVE_DIVISOR).max(self.least_reserve_bytes)
    }

    /// Follows the limit and the size of the data set. The replies that sessions keep have limits
    /// of their own and can pass the hard limit, so they never raise the base.
    pub fn follow(&mut self, limit_bytes: u64, used_bytes: u64, sessions_bytes: u64) {
        self.base_bytes = self.base_bytes.min(used_bytes).max(limit_bytes);
        let is_above = used_bytes.saturating_sub(sessions_bytes) > self.whole_bytes();
        if is_above {
            self.base_bytes = self.base_bytes.max(used_bytes);
        }
    }

    fn whole_bytes(&self) -> u64 {
        self.base_bytes.saturating_add(self.reserve_bytes(self.base_bytes))
    }

    /// The size that the data set may reach by a write that may use this part of the reserve. While keys
    /// can be evicted, all writes count from the base, so that they continue below a lowered limit.
    pub fn bytes_for(&self, limit_bytes: u64, reserve: Reserve, can_evict: bool) -> u64 {
        if reserve == Reserve::Whole {
            return self.whole_bytes();
        }
        let counts_from_base = can_evict || reserve == Reserve::HalfAboveBase;
        let base_bytes = if counts_from_base { self.base_bytes } else { limit_bytes };
        base_bytes.saturating_add(self.reserve_bytes(base_bytes) / 2)
    }

    /// The size above which writes that add data wait for evictions.
    pub fn eviction_bytes(&self, limit_bytes: u64) -> u64 {
        let eighth_bytes = self.base_bytes.saturating_add(self.base_bytes / RESERVE_DIVISOR);
        let can_evict = true;
        eighth_bytes.min(self.bytes_for(limit_bytes, Reserve::None, can_evict))
    }

    /// The most that a script or a transaction may add while it runs on the speculative state: the
    /// room that is left above `used_bytes`, or the reserve, for which keys may still be evicted.
    pub fn room_for_speculation(&self, used_bytes: u64) -> u64 {
        let room_bytes = self.whole_bytes().saturating_sub(used_bytes);
        room_bytes.max(self.reserve_bytes(self.base_bytes))
    }
}
