//! The writes to the disk, and how much of the log is durable.
//!
//! The disk lags behind the log in memory. A node may acknowledge only the part of its log that is
//! on the disk; see the table in the [module's documentation](super).

use std::collections::VecDeque;

use super::entry::{Entry, HardState, Index, SnapshotMeta};
use super::replay::EntriesOnDisk;
use super::time::Time;

/// The number of a write. Writes are counted from 1 in the order in which they were issued.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteSeq(pub u64);

/// Data that the journal has to make durable, as a whole or not at all.
///
/// The journal handles writes in order. If one is durable, all earlier ones are durable, too. On a
/// full disk, a term and a vote may become durable ahead of the entries before them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskWrite {
    /// The number of this write. The journal returns it when the write is durable.
    pub seq: WriteSeq,
    /// The term, vote and commit index at the time of this write.
    pub hard_state: HardState,
    /// An installed snapshot, whose file is already durable. It replaces all entries up to its last
    /// one. If the journal has that very entry, later entries stay; otherwise the whole log is
    /// deleted.
    pub base: Option<SnapshotMeta>,
    /// Consecutive entries. The first one replaces what the journal has at its index and after it.
    pub entries: Vec<Entry>,
}

/// The data that the journal held when the node started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The term, the vote, and a commit index that may be out of date.
    pub hard_state: HardState,
    /// The snapshot before the first entry. `None` if the log starts at index 1.
    pub snapshot: Option<SnapshotMeta>,
    /// The first entries after the snapshot, if they were too many for memory.
    pub on_disk: Option<EntriesOnDisk>,
    /// All further entries. They are consecutive and durable.
    pub entries: Vec<Entry>,
}

/// The part of the log and the hard state that was issued to the disk, and the part that is
/// durable.
///
/// Invariants: `durable <= issued`. Writes in flight are in the order in which they were issued.
/// None of them confirms an entry that was deleted from the log after the write was issued.
#[derive(Debug, Clone, Default)]
pub struct Durability {
    last_seq: WriteSeq,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    issued: Index,
    durable: Index,
    issued_state: HardState,
    durable_state: HardState,
}

#[derive(Debug, Clone)]
struct InFlight {
    seq: WriteSeq,
    hard_state: HardState,
    /// The last entry that this write makes durable. Entries that were deleted since don't count.
    valid_up_to: Index,
    bytes: usize,
    issued_at: Time,
}

impl Durability {
    /// Starts with a disk that has the log up to `last`.
    pub fn new(hard_state: HardState, last: Index) -> Self {
        Self {
            issued: last,
            durable: last,
            issued_state: hard_state,
            durable_state: hard_state,
            ..Self::default()
        }
    }

    /// The log was issued to the disk up to here.
    pub fn issued_index(&self) -> Index {
        self.issued
    }

    /// The log is durable up to here.
    pub fn durable_index(&self) -> Index {
        self.durable
    }

    /// Whether the term and the vote of this state are durable.
    pub fn has_synced(&self, state: &HardState) -> bool {
        (self.durable_state.term, self.durable_state.vote) == (state.term, state.vote)
    }

    /// Whether the term and the vote of this state were issued to the disk.
    pub fn has_issued(&self, state: &HardState) -> bool {
        (self.issued_state.term, self.issued_state.vote) == (state.term, state.vote)
    }

    /// Number of bytes of entries in writes that aren't durable yet.
    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// The time at which the oldest write in flight was issued. `None` if none is in flight.
    pub fn oldest_write_issued_at(&self) -> Option<Time> {
        self.in_flight.front().map(|write| write.issued_at)
    }

    /// Notes a new write, which brings the log on the disk up to `last`. Returns its number.
    pub fn issue(&mut self, state: HardState, last: Index, bytes: usize, now: Time) -> WriteSeq {
        self.last_seq.0 += 1;
        self.issued = last;
        self.issued_state = state;
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(InFlight {
            seq: self.last_seq,
            hard_state: state,
            valid_up_to: last,
            bytes,
            issued_at: now,
        });
        self.last_seq
    }

    /// Notes that a write and all earlier ones are durable.
    pub fn complete(&mut self, seq: WriteSeq) {
        while let Some(write) = self.in_flight.front()
            && write.seq <= seq
        {
            self.durable = self.durable.max(write.valid_up_to);
            self.durable_state = write.hard_state;
            self.in_flight_bytes -= write.bytes;
            self.in_flight.pop_front();
        }
    }

    /// Notes that the term and the vote of a write are durable. This confirms no entry.
    pub fn complete_vote(&mut self, seq: WriteSeq) {
        let Some(position) = self.in_flight.iter().position(|write| write.seq == seq) else {
            return;
        };
        let HardState { term, vote, .. } = self.in_flight[position].hard_state;
        self.durable_state = HardState { term, vote, ..self.durable_state };

        // The journal stores the earlier writes with this term and vote too.
        for write in self.in_flight.range_mut(..position) {
            write.hard_state = HardState { term, vote, ..write.hard_state };
        }
    }

    /// Notes that the log was truncated after `index`. A write in flight that contains deleted
    /// entries must not confirm those that replace them.
    pub fn truncate_after(&mut self, index: Index) {
        self.issued = self.issued.min(index);
        self.durable = self.durable.min(index);
        for write in &mut self.in_flight {
            write.valid_up_to = write.valid_up_to.min(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issue(durability: &mut Durability, last: u64) -> WriteSeq {
        durability.issue(HardState::default(), Index(last), 0, Time::ZERO)
    }

    #[test]
    fn a_durable_write_makes_earlier_ones_durable() {
        let mut durability = Durability::default();
        issue(&mut durability, 3);
        let second = issue(&mut durability, 5);
        durability.complete(second);
        assert_eq!(durability.durable_index(), Index(5));
        assert_eq!(durability.oldest_write_issued_at(), None);
    }

    #[test]
    fn a_late_completion_does_not_confirm_replaced_entries() {
        let mut durability = Durability::default();
        let old = issue(&mut durability, 9);
        durability.truncate_after(Index(4));
        let new = issue(&mut durability, 8);
        durability.complete(old);
        assert_eq!(durability.durable_index(), Index(4), "5 to 9 were replaced");
        durability.complete(new);
        assert_eq!(durability.durable_index(), Index(8));
    }

    #[test]
    fn a_vote_ahead_of_entries_confirms_none_and_stays_durable_when_they_follow() {
        let mut durability = Durability::default();
        let entries = issue(&mut durability, 5);
        let [voted, later] =
            [2, 3].map(|term| HardState { term: crate::raft::Term(term), ..HardState::default() });
        let seq = durability.issue(voted, Index(5), 0, Time::ZERO);
        durability.issue(later, Index(5), 0, Time::ZERO);

        durability.complete_vote(seq);
        assert!(durability.has_synced(&voted) && !durability.has_synced(&later));
        assert_eq!(durability.durable_index(), Index(0));

        durability.complete(entries);
        assert!(durability.has_synced(&voted));
        assert_eq!(durability.durable_index(), Index(5));
    }

    #[test]
    fn a_vote_is_durable_once_its_write_is() {
        let mut durability = Durability::default();
        let state = HardState { term: crate::raft::Term(2), ..HardState::default() };
        let seq = durability.issue(state, Index(0), 0, Time::ZERO);
        assert!(durability.has_issued(&state) && !durability.has_synced(&state));
        durability.complete(seq);
        assert!(durability.has_synced(&state));
    }
}
