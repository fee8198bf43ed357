//! A leaf of the hash table: a few dozen entries, sorted by their tags.
//!
//! Tags are hashes, so they are spread evenly, and a tag tells its position to within a few entries. A
//! lookup therefore reads one or two cache lines of a leaf, and not all eight. Each entry has
//! [bits of use](super::usage), which move with it.

use std::ops::Range;

use crate::fsm::data::heap::{Heap, Location};
use crate::fsm::data::item::Item;
use crate::fsm::data::key_hash::KeyHash;

/// An item's tag (16 bits), then its location (48 bits).
#[derive(Debug, Clone, Copy)]
pub(super) struct LeafEntry(u64);

impl LeafEntry {
    pub fn new(key_hash: KeyHash, item: Location) -> Self {
        Self(item.tagged(key_hash.tag()))
    }

    pub fn item(self) -> Location {
        Location::untagged(self.0)
    }

    pub fn tag(self) -> u16 {
        (self.0 >> Location::BITS) as u16
    }
}

#[derive(Debug, Default)]
pub(super) struct Leaf {
    /// They are sorted by tag. One may be replaced only by another with the same tag.
    pub entries: Vec<LeafEntry>,
    /// The bits of use of each entry. Missing ones are 0, so they take no memory unless a policy of
    /// eviction needs them.
    usage: Box<[u32]>,
    /// The number of the last snapshot that visited this leaf.
    pub last_snapshot: u32,
}

impl Leaf {
    pub fn items<'a>(&'a self, heap: &'a Heap) -> impl ExactSizeIterator<Item = Item<'a>> + Clone {
        self.entries.iter().map(|entry| heap.get(entry.item()))
    }

    /// The position that a tag would have if the tags were spread perfectly; 0 in an empty leaf.
    #[inline]
    pub fn likely_position(&self, tag: u16) -> usize {
        ((u64::from(tag) * self.entries.len() as u64) >> u16::BITS) as usize
    }

    /// The position of the first entry whose tag is at least this one.
    #[inline]
    fn lower_bound(&self, tag: u16) -> usize {
        let likely = self.likely_position(tag);
        let (before, from) = self.entries.split_at(likely);
        let too_high = before.iter().rev().take_while(|entry| entry.tag() >= tag).count();
        if too_high > 0 {
            return likely - too_high;
        }
        likely + from.iter().take_while(|entry| entry.tag() < tag).count()
    }

    /// The positions of the entries with a tag. That is nearly always one, or none.
    #[inline]
    pub fn positions_of(&self, tag: u16) -> Range<usize> {
        let first = self.lower_bound(tag);
        first..first + self.entries[first..].iter().take_while(|entry| entry.tag() == tag).count()
    }

    /// Finds the first item with the tag of `key_hash` that `is_wanted` accepts.
    #[inline]
    pub fn position(
        &self,
        key_hash: KeyHash,
        is_wanted: impl Fn(Location) -> bool,
    ) -> Option<usize> {
        let tag = key_hash.tag();
        let first = self.lower_bound(tag);
        let mut tagged = self.entries[first..].iter().take_while(|entry| entry.tag() == tag);
        Some(first + tagged.position(|entry| is_wanted(entry.item()))?)
    }

    /// Adds an entry behind those with the same tag, and returns its position.
    pub fn insert(&mut self, entry: LeafEntry, usage: u32) -> usize {
        let count = self.entries.len();
        if count == self.entries.capacity() {
            // Doubling the capacity would leave a quarter of the memory unused on average. Smaller
            // steps would leave gaps in the allocator's memory that nothing fits into.
            self.entries.reserve_exact((count / 8).max(16));
        }

        // A split and a snapshot bring their entries in order.
        let is_last = self.entries.last().is_none_or(|last| last.tag() <= entry.tag());
        let position = if is_last { count } else { self.positions_of(entry.tag()).end };
        self.entries.insert(position, entry);
        self.move_usage(position..count, position + 1);
        self.set_usage(position, usage);
        position
    }

    pub fn remove(&mut self, position: usize) -> Location {
        self.move_usage(position + 1..self.entries.len(), position);
        let entry = self.entries.remove(position);
        if self.entries.capacity() > 2 * self.entries.len() + 8 {
            self.entries.shrink_to_fit();
            if !self.usage.is_empty() {
                self.fit_usage();
            }
        }
        entry.item()
    }

    /// Moves some items into a new leaf.
    pub fn split_off(&mut self, moves: impl Fn(Location) -> bool) -> Self {
        let last_snapshot = self.last_snapshot;
        let empty = || Self { last_snapshot, ..Self::default() };
        let old = std::mem::replace(self, empty());

        let mut new = empty();
        for (position, &entry) in old.entries.iter().enumerate() {
            let half = if moves(entry.item()) { &mut new } else { &mut *self };
            half.insert(entry, old.usage(position));
        }
        new
    }

    /// Adds all entries of another leaf.
    pub fn append(&mut self, other: &Self) {
        for (position, &entry) in other.entries.iter().enumerate() {
            self.insert(entry, other.usage(position));
        }
    }

    pub fn usage(&self, position: usize) -> u32 {
        self.usage.get(position).copied().unwrap_or(0)
    }

    pub fn usage_mut(&mut self, position: usize) -> &mut u32 {
        if position >= self.usage.len() {
            self.fit_usage();
        }
        &mut self.usage[position]
    }

    fn set_usage(&mut self, position: usize, usage: u32) {
        if usage != self.usage(position) {
            *self.usage_mut(position) = usage;
        }
    }

    /// Moves the bits of use of some entries, so that they begin at another position.
    fn move_usage(&mut self, from: Range<usize>, to: usize) {
        if self.usage.is_empty() {
            return;
        }
        if self.usage.len() < self.entries.len() {
            self.fit_usage();
        }
        self.usage.copy_within(from, to);
    }

    /// Gives the bits of use as much room as the entries have.
    fn fit_usage(&mut self) {
        self.usage = (0..self.entries.capacity()).map(|position| self.usage(position)).collect();
    }
}
