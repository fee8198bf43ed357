//! The free disk space that a node needs for its snapshots.
//!
//! | letter | size in bytes |
//! |---|---|
//! | D | the applied data, uncompressed |
//! | G | the growth of D since the newest snapshot, or 0 |
//! | F | that snapshot's file |
//! | L | the log after it, with its padding |
//! | U | the part of L that isn't applied yet |
//!
//! ```text
//! bound  = min(D + U, F + L + G)
//! needed = max(bound, first + bound − freed)
//! ```
//!
//! `first` is the next snapshot, and `freed` is what that replaces: F, and the whole segments of the log
//! that it covers. So the second term lets the snapshot after the next fit too. A running snapshot
//! keeps the size and the log with which it began. Otherwise `first` is `bound`, and covers all of L.
//!
//! D + U is a true bound. F + L + G relies on the old data compressing as it did, and lets a volume
//! hold more data than it could without compression. Computed values, as of `BITOP`, can exceed it. Once
//! a snapshot has, only D + U counts until one succeeds.

/// The journal pads each batch to a multiple of this.
pub const SECTOR_BYTES: u64 = 4096;

/// A snapshot is worth its work once the log or the change of the data exceeds the newest file divided
/// by this.
const WORTHWHILE_DIVISOR: u64 = 8;

/// What a running snapshot has fixed when it began.
#[derive(Debug, Clone, Copy)]
pub struct Running {
    /// The bound of its file.
    pub bound_bytes: u64,
    /// The log between the newest snapshot and its last entry.
    pub log_bytes: u64,
}

/// The sizes of a node's data and files. See the [module](self).
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskSizes {
    /// D.
    pub data_bytes: u64,
    /// The part of D that sessions take.
    pub sessions_bytes: u64,
    /// D at the newest snapshot; 0 without one.
    pub earlier_data_bytes: u64,
    /// F; 0 without a snapshot.
    pub file_bytes: u64,
    /// L without U.
    pub applied_log_bytes: u64,
    /// U.
    pub unapplied_bytes: u64,
    pub running: Option<Running>,
    /// Whether a snapshot since the newest one has exceeded its bound.
    pub has_exceeded_bound: bool,
}

impl DiskSizes {
    fn log_bytes(&self) -> u64 {
        self.applied_log_bytes + self.unapplied_bytes
    }

    /// The bound of a snapshot of the whole log.
    pub fn bound_bytes(&self) -> u64 {
        let by_data_bytes = self.data_bytes + self.unapplied_bytes;
        if self.has_exceeded_bound {
            return by_data_bytes;
        }

        let growth_bytes = self.data_bytes.saturating_sub(self.earlier_data_bytes);
        let by_file_bytes = self.file_bytes + self.log_bytes() + growth_bytes;
        by_file_bytes.min(by_data_bytes)
    }

    /// What a snapshot fixes if it begins now.
    pub fn begin(&self) -> Running {
        Running {
            bound_bytes: self.bound_bytes().min(self.data_bytes),
            log_bytes: self.applied_log_bytes,
        }
    }

    /// The bound of the running snapshot; 0 without one.
    pub fn running_bytes(&self) -> u64 {
        self.running.map_or(0, |running| running.bound_bytes)
    }

    /// The space that the next two snapshots need, including what a running one has written.
    pub fn needed_bytes(&self, segment_bytes: u64) -> u64 {
        let bound_bytes = self.bound_bytes();
        let first = self.running.unwrap_or(Running { bound_bytes, log_bytes: self.log_bytes() });

        // The last two segments stay, even if a snapshot covers them.
        let freed_bytes = self.file_bytes + first.log_bytes.saturating_sub(2 * segment_bytes);
        let for_both_bytes = (first.bound_bytes + bound_bytes).saturating_sub(freed_bytes);
        bound_bytes.max(first.bound_bytes).max(for_both_bytes)
    }

    /// How far the newest snapshot is from the applied state. Without much log, data can have grown by
    /// `COPY`, or shrunk by `DEL`.
    pub fn changed_bytes(&self) -> u64 {
        self.applied_log_bytes.max(self.data_bytes.abs_diff(self.earlier_data_bytes))
    }

    /// The change below which a snapshot isn't worth its work.
    pub fn worthwhile_bytes(&self, segment_bytes: u64) -> u64 {
        segment_bytes.max(self.file_bytes / WORTHWHILE_DIVISOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Data of 100 bytes that doesn't compress, and is being overwritten.
    fn steady(applied_log_bytes: u64) -> DiskSizes {
        let data_bytes = 100;
        DiskSizes {
            data_bytes,
            earlier_data_bytes: data_bytes,
            file_bytes: data_bytes,
            applied_log_bytes,
            ..DiskSizes::default()
        }
    }

    #[test]
    fn new_log_counts_as_if_it_did_not_compress_up_to_the_size_of_the_data() {
        let bound = |log_bytes| DiskSizes { file_bytes: 10, ..steady(log_bytes) }.bound_bytes();
        assert_eq!([0, 30, 500].map(bound), [10, 40, 100]);
        assert_eq!(DiskSizes { unapplied_bytes: 7, ..steady(50) }.bound_bytes(), 107);
    }

    #[test]
    fn data_that_has_grown_without_log_needs_room_for_two_snapshots() {
        assert_eq!(steady(50).needed_bytes(1), 100);
        let copied = DiskSizes { earlier_data_bytes: 10, file_bytes: 10, ..steady(1) };
        assert_eq!(copied.needed_bytes(1), 190);
    }

    #[test]
    fn a_running_snapshot_frees_no_later_log_and_does_not_shrink_with_the_data() {
        let begun = DiskSizes { earlier_data_bytes: 10, file_bytes: 10, ..steady(12) };
        let running = Some(begun.begin());
        assert_eq!(DiskSizes { running, applied_log_bytes: 500, ..begun }.needed_bytes(1), 180);
        assert_eq!(DiskSizes { running, data_bytes: 0, ..begun }.needed_bytes(1), 100);
    }
}
