//! The part of the log that is in memory.
//!
//! Entries stay here until they are applied and durable. After that, a tail of them stays for
//! followers that lag a little. Older entries are in the journal or in a snapshot; of those, only
//! the id of the last one is known here. After a start, some of them may not be applied yet; see
//! `replay`.

use std::collections::VecDeque;

use super::entry::{Entry, EntryId, Index, Term, count_fitting};
use crate::util::format::Format;

/// The queue of entries never shrinks below room for twice this many.
const SHORT_LOG: usize = 1 << 10;

/// Consecutive entries after a base.
///
/// Invariants:
/// - Indexes have no gaps, starting at the base's index plus one.
/// - Terms never decrease, starting at the base's term.
/// - The base and everything before it are committed.
#[derive(Debug, Clone, Default)]
pub struct Log {
    base: EntryId,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The entries that set the cluster format, including those that have left memory.
    formats: Vec<(Index, Format)>,
}

impl Log {
    /// Creates an empty log that continues from `base`, which is committed.
    pub fn new(base: EntryId) -> Self {
        Self { base, ..Self::default() }
    }

    /// Notes the cluster format that an entry sets, if any. The entry needn't be in memory.
    pub(super) fn note_format(&mut self, entry: &Entry) {
        if let Some(format) = entry.payload.format() {
            self.formats.push((entry.id.index, format));
        }
    }

    /// The entry before the first one in memory.
    pub fn base(&self) -> EntryId {
        self.base
    }

    /// The last entry.
    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base, |entry| entry.id)
    }

    /// Number of bytes of the entries in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The cluster format that was last set by an entry, committed or not.
    pub fn format(&self) -> Option<Format> {
        self.formats.last().map(|&(_, format)| format)
    }

    fn offset(&self, index: Index) -> Option<usize> {
        let offset = usize::try_from(index.0.checked_sub(self.base.index.0 + 1)?).ok()?;
        (offset < self.entries.len()).then_some(offset)
    }

    /// The entry at an index, if it is in memory.
    pub fn get(&self, index: Index) -> Option<&Entry> {
        self.offset(index).map(|offset| &self.entries[offset])
    }

    /// The id of the entry at an index, if it is the base or in memory.
    pub fn id_at(&self, index: Index) -> Option<EntryId> {
        if index == self.base.index {
            Some(self.base)
        } else {
            self.get(index).map(|entry| entry.id)
        }
    }

    /// Whether the base or an entry in memory has exactly this id.
    pub fn holds(&self, id: EntryId) -> bool {
        self.id_at(id.index) == Some(id)
    }

    /// The last entry with at most this index and at most this term, or the base if no entry
    /// in memory qualifies. Another log whose entry at `index` has `term` can agree with this one
    /// only up to there.
    pub fn last_possible_match(&self, index: Index, term: Term) -> EntryId {
        let mut index = index.min(self.last().index);
        while let Some(entry) = self.get(index) {
            if entry.id.term <= term {
                return entry.id;
            }
            index = index.prev();
        }
        self.base
    }

    /// Entries in memory, starting at `from`, as long as they fit in `limit_bytes`; at least one
    /// if there is any. Payloads are shared, not copied.
    pub fn slice(&self, from: Index, limit_bytes: usize) -> Vec<Entry> {
        let Some(offset) = self.offset(from) else { return Vec::new() };
        let count = count_fitting(self.entries.range(offset..), limit_bytes);
        self.entries.range(offset..offset + count).cloned().collect()
    }

    /// All entries in memory from index `from` on, by reference.
    pub fn iter_from(&self, from: Index) -> impl Iterator<Item = &Entry> {
        let offset = from.0.saturating_sub(self.base.index.0 + 1);
        let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(self.entries.len());
        self.entries.range(offset..)
    }

    /// Appends the next entry.
    pub fn append(&mut self, entry: Entry) {
        let last = self.last();
        assert_eq!(entry.id.index, last.index.next(), "the log has no gaps");
        assert!(entry.id.term >= last.term, "terms never decrease");

        self.bytes += entry.size();
        self.note_format(&entry);
        self.entries.push_back(entry);
    }

    /// Deletes all entries after `index`.
    pub fn truncate_after(&mut self, index: Index) {
        assert!(index >= self.base.index, "entries up to the base are committed");
        self.formats.retain(|&(at, _)| at <= index);
        while self.last().index > index {
            let entry = self.entries.pop_back().expect("the last entry is after the base");
            self.bytes -= entry.size();
        }
    }

    /// Removes the oldest entries from memory, up to `upto` at most, until no more than
    /// `keep_bytes` are left.
    pub fn trim(&mut self, upto: Index, keep_bytes: usize) {
        while self.bytes > keep_bytes
            && let Some(entry) = self.entries.front()
            && entry.id.index <= upto
        {
            self.bytes -= entry.size();
            self.base = entry.id;
            self.entries.pop_front();
        }

        // The queue may have been much longer. It keeps twice the room that it needs now, so that
        // it is rarely reallocated.
        let length = self.entries.len().max(SHORT_LOG);
        if self.entries.capacity() > 4 * length {
            self.entries.shrink_to(2 * length);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::entry::Payload;

    /// A log whose entries have these terms, starting at index 1.
    fn log(terms: &[u64]) -> Log {
        let mut log = Log::default();
        for (i, &term) in terms.iter().enumerate() {
            let id = EntryId::new(term, i as u64 + 1);
            log.append(Entry { id, payload: Payload::Command(vec![0; 10].into()) });
        }
        log
    }

    #[test]
    fn the_last_possible_match_skips_whole_terms() {
        let log = log(&[1, 1, 2, 2, 4]);
        assert_eq!(log.last_possible_match(Index(9), Term(9)), EntryId::new(4, 5));
        assert_eq!(log.last_possible_match(Index(9), Term(3)), EntryId::new(2, 4));
        assert_eq!(log.last_possible_match(Index(3), Term(1)), EntryId::new(1, 2));
        assert_eq!(log.last_possible_match(Index(9), Term(0)), EntryId::ZERO);
    }

    #[test]
    fn a_slice_has_the_entries_that_fit_and_at_least_one() {
        let log = log(&[1, 1, 1]);
        let size = log.get(Index(1)).unwrap().size();
        assert_eq!(log.slice(Index(1), 0).len(), 1);
        assert_eq!(log.slice(Index(1), 2 * size).len(), 2);
        assert_eq!(log.slice(Index(3), usize::MAX).len(), 1);
        assert_eq!(log.slice(Index(4), usize::MAX).len(), 0);
    }

    #[test]
    fn trimming_keeps_a_tail_and_entries_that_are_still_needed() {
        let mut log = log(&[1, 1, 2, 2]);
        let size = log.get(Index(1)).unwrap().size();
        log.trim(Index(2), 0);
        assert_eq!(log.base(), EntryId::new(1, 2), "3 and 4 are still needed");
        log.trim(Index(4), size);
        assert_eq!(log.base(), EntryId::new(2, 3), "4 is the tail");
        assert!(log.holds(EntryId::new(2, 3)) && !log.holds(EntryId::new(1, 3)));
        log.truncate_after(Index(3));
        assert_eq!((log.last(), log.bytes()), (EntryId::new(2, 3), 0));
    }

    /// Without this, a node that once had a million small entries in memory would keep 14 MB for
    /// them for good.
    #[test]
    fn a_log_that_was_long_gives_its_memory_back() {
        let mut log = log(&vec![1; 100 * SHORT_LOG]);
        let last = log.last().index;
        let size = log.bytes() / (100 * SHORT_LOG);
        log.trim(last, 50 * SHORT_LOG * size);
        assert_eq!(log.entries.len(), 50 * SHORT_LOG);
        log.trim(last, size);
        assert_eq!((log.entries.len(), log.last().index), (1, last));
        assert!(log.entries.capacity() <= 4 * SHORT_LOG, "{}", log.entries.capacity());
    }
}
