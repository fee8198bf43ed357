//! An index of the journal: which entries it holds, with which terms, and where they are.
//!
//! Writing and recovery both add every record to a [`Contents`], in the same order. So both always
//! agree on what a sequence of records means. The term of an entry is found in `terms`, which lists
//! only the places where the term changes. Its position is found in `runs`, which cover about 64
//! KiB each:
//!
//! ```text
//!  runs      first 1            first 40      first 90
//!  index     1 ───────────────▶ 40 ─────────▶ 90 ────────▶ 120 = last
//!  records   [1 … 39]           [40 … 100]    [90 … 120]
//!                                      └─ 90 … 100 of this run were replaced
//! ```
//!
//! Invariants: runs ascend, and the first one starts at or before `first`. The journal holds all
//! entries `first ..= last.index`. The records of a run are consecutive, and are valid up to where
//! the next run starts.

use std::collections::VecDeque;

use bytes::BufMut;

use crate::raft::entry::{decode_id, encode_id};
use crate::raft::{EntryId, HardState, Index, Term};
use crate::util::encoding::{Malformed, Reader};

/// The snapshots that are kept, identified by their last entries.
///
/// The log has no gap since the older one. So if the newest snapshot turns out to be damaged, the
/// node can start from the older one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeptSnapshots {
    /// The snapshot before the newest one. `None` if there is none, or if the newest one was
    /// installed.
    pub previous: Option<EntryId>,
    /// The snapshot that the node starts from.
    pub newest: Option<EntryId>,
}

impl KeptSnapshots {
    /// The list after a snapshot was installed. It has no previous snapshot, because the node's earlier
    /// snapshots may hold a state that turned out to be wrong.
    pub fn only(newest: EntryId) -> Self {
        Self { previous: None, newest: Some(newest) }
    }

    /// The list after the node has taken one more snapshot of the same log.
    pub fn with(self, newest: EntryId) -> Self {
        // A snapshot with a higher index can't serve as the previous one.
        let previous = self.newest.filter(|before| before.index < newest.index);
        Self { previous, newest: Some(newest) }
    }

    /// The listed snapshots, the newest one first.
    pub fn iter(self) -> impl Iterator<Item = EntryId> {
        self.newest.into_iter().chain(self.previous)
    }

    /// Appends `previous` and `newest`, each as: present u8, term u64, index u64.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        for id in [self.previous, self.newest] {
            buffer.put_u8(u8::from(id.is_some()));
            encode_id(id.unwrap_or(EntryId::ZERO), buffer);
        }
    }

    /// Reads what [`KeptSnapshots::encode`] wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let mut id = || -> Result<Option<EntryId>, Malformed> {
            let present = reader.bool()?;
            let id = decode_id(reader)?;
            Ok(present.then_some(id))
        };
        Ok(Self { previous: id()?, newest: id()? })
    }
}

/// Consecutive entries that are stored as consecutive records of one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntrySpan {
    /// The index of its first entry.
    pub first: Index,
    /// The number of the segment.
    pub segment: u64,
    /// The offset in the segment at which its first record starts.
    pub start: u64,
    /// The offset in the segment at which its last record ends.
    pub end: u64,
    /// The size of all entries that were added before this run, since the journal was opened.
    before: u64,
    /// The size of all batches that were complete by then, with their padding.
    padded_before: u64,
}

/// What the journal holds, without the entries themselves. See the module.
#[derive(Debug, Clone, Default)]
pub struct Contents {
    /// The hard state of the last seal.
    pub hard_state: HardState,
    /// The snapshots that must exist.
    pub kept: KeptSnapshots,
    /// The index of the last snapshot that has replaced the whole log, if a segment still shows it.
    pub replaced_until: Option<Index>,
    first: Index,
    last: EntryId,
    terms: VecDeque<EntryId>,
    runs: VecDeque<EntrySpan>,
    bytes: u64,
    padded_bytes: u64,
}

impl Contents {
    /// The size of a run. To read one entry, the run is read from its start, so it should be short.
    const RUN_BYTES: u64 = 64 << 10;

    /// The contents at the start of a segment, as its header says.
    pub fn new(hard_state: HardState, kept: KeptSnapshots, last: EntryId) -> Self {
        Self { hard_state, kept, first: last.index.next(), last, ..Self::default() }
    }

    /// The index of the first entry in the journal. If it holds none, this is the next index.
    pub fn first(&self) -> Index {
        self.first
    }

    /// The last entry of the log.
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// The term of an entry. `None` if the journal doesn't hold it.
    pub fn term(&self, index: Index) -> Option<Term> {
        if index < self.first || index > self.last.index {
            return None;
        }
        let after = self.terms.partition_point(|id| id.index <= index);
        Some(self.terms[after.checked_sub(1)?].term)
    }

    /// Whether the log holds this entry, or begins right after it.
    pub fn holds(&self, id: EntryId) -> bool {
        let follows = id.index.next() == self.first && self.kept.newest == Some(id);
        id == self.last || follows || self.term(id.index) == Some(id.term)
    }

    /// Whether the log reaches the index of this entry, and has no other term there. That is also true
    /// of any entry before the first one, so it doesn't show that the log continues it without a gap.
    pub fn reaches_without_conflict(&self, id: EntryId) -> bool {
        id.index <= self.last.index && self.term(id.index).is_none_or(|term| term == id.term)
    }

    /// Adds an entry, which replaces all entries at its index and behind. `span` is its place in
    /// the segment.
    ///
    /// Fails if entries are missing before it.
    pub fn add_entry(
        &mut self,
        id: EntryId,
        segment: u64,
        span: std::ops::Range<u64>,
    ) -> Result<(), Malformed> {
        if id.index == Index(0) || id.index > self.last.index.next() {
            return Err(Malformed("an entry is missing before this one"));
        }

        let follows = id.index == self.last.index.next();
        self.truncate(id.index);
        if self.terms.back().is_none_or(|last| last.term != id.term) {
            self.terms.push_back(id);
        }
        self.last = id;

        // An entry that replaces others begins a new run, because a run has consecutive indexes.
        match self.runs.back_mut() {
            Some(run)
                if follows
                    && run.segment == segment
                    && span.start - run.start < Self::RUN_BYTES =>
            {
                run.end = span.end;
            }
            _ => self.runs.push_back(EntrySpan {
                first: id.index,
                segment,
                start: span.start,
                end: span.end,
                before: self.bytes,
                padded_before: self.padded_bytes,
            }),
        }
        self.bytes += span.end - span.start;
        Ok(())
    }

    /// Adds the size of a batch, with its padding, after its entries were added.
    pub fn add_batch(&mut self, bytes: u64) {
        self.padded_bytes += bytes;
    }

    fn truncate(&mut self, from: Index) {
        while self.terms.back().is_some_and(|id| id.index >= from) {
            self.terms.pop_back();
        }
        while self.runs.back().is_some_and(|run| run.first >= from) {
            self.runs.pop_back();
        }
        self.first = self.first.min(from);
    }

    /// Replaces the whole log with a snapshot that ends with `last`.
    pub fn restart_after(&mut self, last: EntryId) {
        let empty = Self::new(self.hard_state, KeptSnapshots::only(last), last);
        let Self { bytes, padded_bytes, .. } = *self;
        *self = Self { bytes, padded_bytes, replaced_until: Some(last.index), ..empty };
    }

    /// The last index that may be deleted. Without an older snapshot the node may have to fall back
    /// on the log from its beginning, so nothing may be deleted.
    pub fn deletable_index(&self) -> Index {
        self.kept.previous.map_or(self.first.prev(), |previous| previous.index)
    }

    /// Drops entries before `first`, because their segment was deleted.
    pub fn forget_before(&mut self, first: Index) {
        self.first = self.first.max(first);
        while self.runs.get(1).is_some_and(|run| run.first <= self.first) {
            self.runs.pop_front();
        }
        while self.terms.get(1).is_some_and(|id| id.index <= self.first) {
            self.terms.pop_front();
        }
    }

    /// The run that holds an entry, and the index up to which (exclusive) the run is valid.
    pub fn find_run(&self, index: Index) -> Option<(EntrySpan, Index)> {
        let after = self.runs.partition_point(|run| run.first <= index);
        let run = *self.runs.get(after.checked_sub(1)?)?;
        let end = self.runs.get(after).map_or(self.last.index.next(), |next| next.first);
        (index < end).then_some((run, end))
    }

    /// The approximate size of all entries behind an index.
    pub fn bytes_after(&self, index: Index) -> u64 {
        self.find_run(index.next().max(self.first)).map_or(0, |(run, _)| self.bytes - run.before)
    }

    /// The approximate size of the batches with these entries, with their padding.
    pub fn padded_bytes_after(&self, index: Index) -> u64 {
        let run = self.find_run(index.next().max(self.first));
        run.map_or(0, |(run, _)| self.padded_bytes - run.padded_before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents() -> Contents {
        let mut contents =
            Contents::new(HardState::default(), KeptSnapshots::default(), EntryId::ZERO);
        for index in 1..=6 {
            let term = if index < 4 { 1 } else { 2 };
            contents
                .add_entry(EntryId::new(term, index), 1, index * 100..index * 100 + 100)
                .unwrap();
        }
        contents
    }

    #[test]
    fn an_entry_replaces_those_at_its_index_and_behind() {
        let mut contents = contents();
        assert!(contents.holds(EntryId::new(2, 4)));
        contents.add_entry(EntryId::new(3, 3), 1, 700..800).unwrap();
        assert_eq!(contents.last(), EntryId::new(3, 3));
        assert!(!contents.holds(EntryId::new(2, 4)) && contents.holds(EntryId::new(1, 2)));

        let (run, end) = contents.find_run(Index(2)).unwrap();
        assert_eq!((run.start, end), (100, Index(3)), "the old run is valid up to the new one");
        assert_eq!(contents.find_run(Index(3)).unwrap().0.start, 700);
        assert_eq!(contents.find_run(Index(4)), None);
    }

    #[test]
    fn an_entry_behind_a_gap_is_refused() {
        assert!(contents().add_entry(EntryId::new(2, 8), 1, 0..1).is_err());
        assert!(contents().add_entry(EntryId::new(2, 0), 1, 0..1).is_err());
    }

    #[test]
    fn a_log_holds_the_last_entry_of_its_snapshot() {
        let mut contents = contents();
        contents.restart_after(EntryId::new(5, 90));
        assert_eq!((contents.first(), contents.last()), (Index(91), EntryId::new(5, 90)));
        assert!(contents.holds(EntryId::new(5, 90)) && !contents.holds(EntryId::new(4, 90)));

        contents.add_entry(EntryId::new(5, 91), 2, 0..10).unwrap();
        assert_eq!(contents.term(Index(91)), Some(Term(5)));
        assert_eq!(contents.bytes_after(Index(90)), 10);
        // The same snapshot can be installed again, to replace a state that turned out to be wrong.
        assert!(contents.holds(EntryId::new(5, 90)) && !contents.holds(EntryId::new(4, 90)));
    }

    /// A wrong state may be replaced by an older snapshot. The snapshots of the wrong state must
    /// not serve as the previous one then.
    #[test]
    fn only_an_older_snapshot_of_the_same_log_is_a_previous_snapshot() {
        let id = |index| EntryId::new(1, index);
        let kept = KeptSnapshots { previous: Some(id(3)), newest: Some(id(5)) };
        assert_eq!(kept.with(id(9)), KeptSnapshots { previous: Some(id(5)), newest: Some(id(9)) });
        for index in [4, 5] {
            assert_eq!(
                kept.with(id(index)),
                KeptSnapshots { previous: None, newest: Some(id(index)) }
            );
        }

        let mut contents = Contents { kept, ..contents() };
        contents.restart_after(id(9));
        assert_eq!(contents.kept, KeptSnapshots { previous: None, newest: Some(id(9)) });
    }

    #[test]
    fn compaction_keeps_the_run_of_the_first_entry() {
        let mut contents = contents();
        contents.add_entry(EntryId::new(2, 7), 2, 100..200).unwrap();
        contents.forget_before(Index(5));
        assert_eq!(contents.term(Index(4)), None);
        assert_eq!(contents.term(Index(5)), Some(Term(2)));
        assert!(contents.find_run(Index(5)).is_some());

        contents.forget_before(Index(7));
        assert_eq!(contents.find_run(Index(7)).unwrap().0.segment, 2);
        assert!(contents.find_run(Index(6)).is_none());
    }
}
