//! Counts how much of the disk the log takes between the newest snapshot and the applied entry.
//!
//! That is what the next snapshot would free. It can be forty times the size of the entries, because
//! each synced batch is padded to whole sectors, however few entries it has.

use std::collections::VecDeque;

use crate::raft::Index;

/// A place in the journal.
#[derive(Debug, Clone, Copy)]
struct BatchEnd {
    /// The last entry before it.
    last: Index,
    /// The bytes that the journal had written up to there.
    written_bytes: u64,
}

/// See the [module](self). All sizes are the journal's written bytes at some time.
#[derive(Debug, Default)]
pub struct LogGrowth {
    /// The size now.
    written_bytes: u64,
    /// The size up to the applied entry.
    applied_bytes: u64,
    /// The size up to the newest snapshot.
    covered_bytes: u64,
    /// The ends of the batches whose entries aren't applied yet, in order.
    unapplied: VecDeque<BatchEnd>,
}

impl LogGrowth {
    /// Notes that the journal ends with the entry `last`.
    pub fn on_written(&mut self, last: Index, written_bytes: u64) {
        // Entries that were replaced are freed together with those that replace them.
        while self.unapplied.pop_back_if(|place| place.last >= last).is_some() {}
        self.unapplied.push_back(BatchEnd { last, written_bytes });
        self.written_bytes = written_bytes;
    }

    /// Follows the applied entry.
    pub fn on_applied(&mut self, applied: Index) {
        while let Some(place) = self.unapplied.pop_front_if(|place| place.last <= applied) {
            self.applied_bytes = place.written_bytes;
        }
    }

    /// Notes a new snapshot, which was begun when [`Self::applied_bytes`] had this value.
    pub fn on_covered(&mut self, applied_bytes: u64) {
        self.covered_bytes = applied_bytes;
    }

    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    pub fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }

    /// The size of the batches between the newest snapshot and the applied entry.
    pub fn uncovered_bytes(&self) -> u64 {
        self.applied_bytes - self.covered_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_batches_between_the_snapshot_and_the_applied_entry_count() {
        let mut log = LogGrowth::default();
        for index in 1..=10 {
            log.on_written(Index(index), index * 4096);
        }
        log.on_applied(Index(3));
        assert_eq!(log.uncovered_bytes(), 3 * 4096);

        let at_snapshot = log.applied_bytes();
        log.on_applied(Index(5));
        log.on_covered(at_snapshot);
        assert_eq!(log.uncovered_bytes(), 2 * 4096);

        // A new leader replaces the entries from 7 on.
        log.on_written(Index(7), 11 * 4096);
        log.on_applied(Index(7));
        assert_eq!(log.uncovered_bytes(), 8 * 4096);
    }
}
