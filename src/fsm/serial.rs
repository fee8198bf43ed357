//! The serial numbers of entries, from which the versions of keys and the ids of sessions are made.
//!
//! Clients keep such numbers, also while their cluster is set up afresh. If the new cluster gave out
//! the same ones, two clients would share a session and get each other's replies, and an old version
//! would pass a compare-and-set. So an entry's serial number is its index plus a *base*, which
//! follows from the time of the cluster's first write.
//!
//! The base is 0 in a cluster that was first written before format 6. It is 0 in a restored cluster
//! too, whose log begins at an index that follows from the time in the same way.
//!
//! A shard that was rolled back would repeat its own numbers, so `relink` raises its base again.

use super::entries::command::to_wall_ms;
use super::state::Fsm;
use crate::util::format::Stored;

/// The numbers that are skipped if the clock is behind them, and so can't tell how many were lost.
pub(crate) const MARGIN: u64 = 1 << 40;

/// More entries than any cluster appends in this time: 2^20 a second. Counted from 1970, that stays
/// below 2^53 until the year 2242, so JSON holds it exactly. This is a part of the log's format.
pub(crate) fn most_entries_in(ms: u64) -> u64 {
    ms.saturating_mul(1 << 20) / 1000
}

impl Fsm {
    /// The serial number of the entry with this index.
    #[inline]
    pub(crate) fn serial_at(&self, index: u64) -> u64 {
        self.serial_base + index
    }

    /// Sets the base, if the entry with this stamp is the first that advances log time.
    #[inline]
    pub(super) fn set_base_at_first_write(&mut self, stamp_ms: u64) {
        if self.log_time_ms == 0 && stamp_ms > 0 && self.format.has(Stored::SerialBase) {
            self.serial_base = most_entries_in(to_wall_ms(stamp_ms, self.wall_offset_ms));
        }
    }

    /// Counts the numbers after the last one that lost entries may have had.
    pub(super) fn count_lost_serials(&self) -> u64 {
        if !self.format.has(Stored::SerialBase) {
            return 0;
        }
        let by_clock = most_entries_in(to_wall_ms(self.log_time_ms, self.wall_offset_ms));
        by_clock.checked_sub(self.serial_at(self.applied)).unwrap_or(MARGIN)
    }
}
