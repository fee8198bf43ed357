//! A virtual disk: the content of a journal as plain values.
//!
//! It stores each write completely or not at all, and in order, as consensus expects. The tests of
//! the real journal check what it does with partial writes.

use raftcache::raft::{
    DiskWrite, Entry, EntryId, Fetch, HardState, Index, Recovered, SnapshotMeta, Term,
};

/// The content of a disk.
///
/// A node has two: what the disk would have after a crash, and what it will have once all pending
/// writes are complete.
#[derive(Debug, Clone)]
pub struct Disk {
    /// The term, the vote and the commit index.
    pub hard_state: HardState,
    /// The snapshot before the first entry.
    pub snapshot: SnapshotMeta,
    /// Consecutive entries after the snapshot.
    pub entries: Vec<Entry>,
}

impl Disk {
    /// Creates the disk of a new node.
    pub fn new(snapshot: SnapshotMeta) -> Self {
        Self { hard_state: HardState::default(), snapshot, entries: Vec::new() }
    }

    /// Stores a write.
    pub fn store(&mut self, write: &DiskWrite) {
        assert!(write.hard_state.term >= self.hard_state.term, "the term has decreased: {write:?}");
        self.hard_state = write.hard_state;
        if let Some(base) = &write.base {
            self.install_base(base);
        }
        if let Some(first) = write.entries.first() {
            let first = first.id.index;
            assert!(
                first > self.snapshot.last.index,
                "a write changes entries of the snapshot: {write:?}"
            );
            assert!(
                first <= self.last().index.next(),
                "a write leaves a gap in the log: {write:?}"
            );
            self.entries.retain(|entry| entry.id.index < first);
            self.entries.extend(write.entries.iter().cloned());
        }
        assert!(
            self.hard_state.commit <= self.last().index,
            "the commit index is beyond the log: {write:?}"
        );
    }

    fn install_base(&mut self, base: &SnapshotMeta) {
        if self.id_at(base.last.index) == Some(base.last) {
            self.compact(base);
        } else {
            self.entries.clear();
            self.snapshot = base.clone();
        }
    }

    /// Replaces the entries up to a snapshot of this node by that snapshot.
    pub fn compact(&mut self, meta: &SnapshotMeta) {
        if meta.last.index > self.snapshot.last.index {
            assert_eq!(
                self.id_at(meta.last.index),
                Some(meta.last),
                "a snapshot must end with an entry of the log"
            );
            self.entries.retain(|entry| entry.id.index > meta.last.index);
            self.snapshot = meta.clone();
        }
    }

    /// The last entry.
    pub fn last(&self) -> EntryId {
        self.entries.last().map_or(self.snapshot.last, |entry| entry.id)
    }

    /// The entry at an index, unless the snapshot has replaced it.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.snapshot.last.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// The id of the entry at an index, if it is the snapshot's last or after it.
    pub fn id_at(&self, index: Index) -> Option<EntryId> {
        if index == self.snapshot.last.index {
            return Some(self.snapshot.last);
        }
        self.entry(index).map(|entry| entry.id)
    }

    /// Whether the disk has this committed entry, in the log or in the snapshot.
    pub fn has(&self, id: EntryId) -> bool {
        id.index <= self.snapshot.last.index || self.id_at(id.index) == Some(id)
    }

    /// Reads entries, and the id of the one before them. `None` if the snapshot has replaced the
    /// first one.
    pub fn read(&self, fetch: &Fetch) -> Option<(EntryId, Vec<Entry>)> {
        let prev = self.id_at(fetch.from.prev())?;
        let wanted = |entry: &&Entry| fetch.from <= entry.id.index && entry.id.index <= fetch.to;
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in self.entries.iter().filter(wanted) {
            bytes += entry.size();
            if bytes > fetch.limit_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Some((prev, entries))
    }

    /// What a process finds when it starts.
    pub fn recovered(&self) -> Recovered {
        Recovered {
            hard_state: self.hard_state,
            snapshot: Some(self.snapshot.clone()),
            on_disk: None,
            entries: self.entries.clone(),
        }
    }

    /// The terms of the entries, as in the figures of the paper.
    pub fn terms(&self) -> Vec<Term> {
        self.entries.iter().map(|entry| entry.id.term).collect()
    }
}
