//! The parts of the expiry index: chunks of entries, and levels above them.
//!
//! Each part is small enough that a search loads few lines of the CPU cache, and that an insertion
//! moves few bytes.

use super::{CHUNK_ENTRIES, ExpiryEntry};

/// The maximum number of chunks in a group.
const GROUP_CHUNKS: usize = 128;

const ENTRIES_PER_CACHE_LINE: usize = 64 / size_of::<ExpiryEntry>();

/// Some neighbouring entries, in order. A part is never empty while a level has it.
pub trait ExpiryPart: Default {
    /// A part of this width is split before it gets another entry.
    const MAX_WIDTH: usize;

    /// The number of its own elements, which are entries or lower parts.
    fn width(&self) -> usize;

    /// The number of entries.
    fn count(&self) -> usize;

    /// The number of entries whose expiry time is not after `now_ms`.
    fn count_due(&self, now_ms: u64) -> usize;

    fn first(&self) -> ExpiryEntry;

    /// Takes the entry that the lowest digits of a random number select, if its position is occupied.
    /// So a part that is half full gives an entry half as often.
    fn try_choose(&self, number: usize) -> Option<ExpiryEntry>;

    fn insert(&mut self, entry: ExpiryEntry);

    /// Removes an entry, which has to exist.
    fn remove(&mut self, entry: ExpiryEntry);

    /// Keeps this width, and returns the rest.
    fn split_off(&mut self, width: usize) -> Self;

    /// Adds the entries of the next part.
    fn append(&mut self, next: Self);
}

/// The lowest part.
#[derive(Debug, Default)]
pub struct Chunk(pub Vec<ExpiryEntry>);

impl Chunk {
    /// The position of the first entry that isn't lower.
    fn position(&self, entry: ExpiryEntry) -> usize {
        // Unlike the steps of a binary search, these loads don't wait for each other.
        let firsts_of_lines = self.0.iter().step_by(ENTRIES_PER_CACHE_LINE);
        let lines = firsts_of_lines.filter(|other| other.order() < entry.order()).count();
        let start = lines.saturating_sub(1) * ENTRIES_PER_CACHE_LINE;
        start + self.0[start..].iter().take_while(|other| other.order() < entry.order()).count()
    }
}

impl ExpiryPart for Chunk {
    const MAX_WIDTH: usize = CHUNK_ENTRIES;

    fn width(&self) -> usize {
        self.0.len()
    }

    fn count(&self) -> usize {
        self.0.len()
    }

    fn count_due(&self, now_ms: u64) -> usize {
        self.0.partition_point(|entry| entry.deadline_ms <= now_ms)
    }

    fn first(&self) -> ExpiryEntry {
        self.0[0]
    }

    fn try_choose(&self, number: usize) -> Option<ExpiryEntry> {
        self.0.get(number % Self::MAX_WIDTH).copied()
    }

    fn insert(&mut self, entry: ExpiryEntry) {
        // Doubling the capacity would leave a quarter of the memory unused.
        if self.0.len() == self.0.capacity() {
            self.0.reserve_exact((CHUNK_ENTRIES / 4).min(CHUNK_ENTRIES - self.0.len()));
        }
        self.0.insert(self.position(entry), entry);
    }

    fn remove(&mut self, entry: ExpiryEntry) {
        let position = self.position(entry);
        assert_eq!(
            self.0.get(position),
            Some(&entry),
            "every key with an expiry time has an entry"
        );
        self.0.remove(position);
    }

    fn split_off(&mut self, width: usize) -> Self {
        let later = self.0.split_off(width);
        self.0.shrink_to_fit();
        Self(later)
    }

    fn append(&mut self, next: Self) {
        self.0.reserve_exact(next.0.len());
        self.0.extend(next.0);
    }
}

/// A sequence of lower parts.
///
/// Invariants: `firsts` has the first entry of each part, and `count` is the number of all entries.
#[derive(Debug, Default)]
pub struct Level<P> {
    /// A search reads only these, and so touches just one of the parts.
    firsts: Vec<ExpiryEntry>,
    pub parts: Vec<P>,
    count: usize,
}

impl<P: ExpiryPart> Level<P> {
    /// Removes the last part.
    pub fn pop(&mut self) -> Option<P> {
        self.firsts.pop();
        let last = self.parts.pop()?;
        self.count -= last.count();
        Some(last)
    }

    /// The last part that begins with `entry` or an earlier one, or else the first part.
    fn find(&self, entry: ExpiryEntry) -> usize {
        self.firsts.partition_point(|first| first.order() <= entry.order()).saturating_sub(1)
    }

    /// Splits a full part. Expiry times often arrive in rising order, because many keys get the
    /// same TTL. They fill the last part, so that one is split near its end, which leaves the rest
    /// almost full.
    fn split(&mut self, at: usize) {
        let is_last = at + 1 == self.parts.len();
        let kept = if is_last { P::MAX_WIDTH * 7 / 8 } else { P::MAX_WIDTH / 2 };
        let next = self.parts[at].split_off(kept);
        self.firsts.insert(at + 1, next.first());
        self.parts.insert(at + 1, next);
    }

    /// Merges a part that has become narrow with the next one, if both together are at most half full.
    fn merge(&mut self, at: usize) {
        let Some(next) = self.parts.get(at + 1) else { return };
        if self.parts[at].width() + next.width() <= P::MAX_WIDTH / 2 {
            self.firsts.remove(at + 1);
            let next = self.parts.remove(at + 1);
            self.parts[at].append(next);
        }
    }
}

impl<P: ExpiryPart> ExpiryPart for Level<P> {
    const MAX_WIDTH: usize = GROUP_CHUNKS;

    fn width(&self) -> usize {
        self.parts.len()
    }

    fn count(&self) -> usize {
        self.count
    }

    fn count_due(&self, now_ms: u64) -> usize {
        let begun = self.firsts.partition_point(|first| first.deadline_ms <= now_ms);
        let Some((last, whole)) = self.parts[..begun].split_last() else { return 0 };
        whole.iter().map(P::count).sum::<usize>() + last.count_due(now_ms)
    }

    fn first(&self) -> ExpiryEntry {
        self.firsts[0]
    }

    fn try_choose(&self, number: usize) -> Option<ExpiryEntry> {
        self.parts.get(number % Self::MAX_WIDTH)?.try_choose(number / Self::MAX_WIDTH)
    }

    fn insert(&mut self, entry: ExpiryEntry) {
        if self.parts.is_empty() {
            self.firsts.push(entry);
            self.parts.push(P::default());
        }

        let mut at = self.find(entry);
        if self.parts[at].width() >= P::MAX_WIDTH {
            self.split(at);
            at = self.find(entry);
        }

        self.parts[at].insert(entry);
        self.firsts[at] = self.firsts[at].min(entry);
        self.count += 1;
    }

    fn remove(&mut self, entry: ExpiryEntry) {
        let at = self.find(entry);
        self.parts[at].remove(entry);
        self.count -= 1;

        if self.parts[at].width() == 0 {
            self.firsts.remove(at);
            self.parts.remove(at);
            return;
        }

        self.firsts[at] = self.parts[at].first();
        if self.parts[at].width() < P::MAX_WIDTH / 4 {
            self.merge(at);
        }
    }

    fn split_off(&mut self, width: usize) -> Self {
        let parts = self.parts.split_off(width);
        let count = parts.iter().map(P::count).sum();
        self.count -= count;
        Self { firsts: self.firsts.split_off(width), parts, count }
    }

    fn append(&mut self, next: Self) {
        self.firsts.extend(next.firsts);
        self.parts.extend(next.parts);
        self.count += next.count;
    }
}
