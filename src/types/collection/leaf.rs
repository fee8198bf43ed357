//! A leaf of the tree: a few sorted rows in one byte string. Equal rows give equal bytes.
//!
//! ```text
//! leaf | offset of each row u16 … | row …
//! ```
//!
//! The first offset also tells the number of rows. An empty leaf has no bytes.
//!
//! In a tree, a row may share the bytes of its name with another row. They are then empty in the leaf.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use super::row::{Name, Row, split_head};

/// A leaf that would grow beyond this size is split, unless it has a single row.
pub const LEAF_BYTES: usize = 2176;

/// The same for a leaf that grows at one of its ends, as those of a queue do.
const QUEUE_LEAF_BYTES: usize = 4096;

/// A member of a sorted set is shared from this length on.
pub const SHARED_NAME_BYTES: usize = 65;

/// The size of a line of the CPU cache.
pub const CACHE_LINE_BYTES: usize = 64;

const OFFSET_BYTES: usize = 2;

/// A leaf grows in steps of this size. With few sizes, the allocator can reuse what others free.
const STEP_BYTES: usize = 128;

/// The bytes of a name that two rows have.
pub type SharedName = Arc<[u8]>;

#[derive(Debug, Clone, Default)]
pub struct Leaf {
    pub bytes: Vec<u8>,
    /// An element for each row, if a row has ever shared its name.
    #[expect(clippy::box_collection, reason = "few leaves have this, and all would be larger")]
    shared: Option<Box<Vec<Option<SharedName>>>>,
}

/// A row, and the copy of its name that it shares.
#[derive(Debug, Clone, Copy)]
pub struct StoredRow<'a> {
    pub row: Row<'a>,
    pub shared: Option<&'a SharedName>,
}

impl<'a> From<Row<'a>> for StoredRow<'a> {
    fn from(row: Row<'a>) -> Self {
        Self { row, shared: None }
    }
}

impl<'a> StoredRow<'a> {
    /// The row as the bytes of a leaf have it.
    #[inline]
    pub fn in_leaf(mut self) -> Row<'a> {
        if self.shared.is_some() {
            self.row.name.bytes = &[];
        }
        self.row
    }
}

/// The bytes that a row takes in a leaf.
pub fn size_of_row(row: Row) -> usize {
    OFFSET_BYTES + row.encoded_len()
}

/// Makes a leaf of a known number of sorted rows.
pub struct LeafWriter {
    bytes: Vec<u8>,
    rows: usize,
}

impl LeafWriter {
    pub fn new(count: usize, likely_bytes: usize) -> Self {
        let mut bytes = Vec::with_capacity(likely_bytes.next_multiple_of(STEP_BYTES));
        bytes.resize(count * OFFSET_BYTES, 0);
        Self { bytes, rows: 0 }
    }

    #[inline(always)]
    pub fn push(&mut self, row: Row) {
        let offset = (self.bytes.len() as u16).to_le_bytes();
        self.bytes[self.rows * OFFSET_BYTES..][..OFFSET_BYTES].copy_from_slice(&offset);
        self.rows += 1;
        row.encode(&mut self.bytes);
    }

    pub fn finish(self) -> Leaf {
        Leaf::from_bytes(self.bytes)
    }
}

/// The rows in the bytes of a valid leaf that shares no names, from a position on.
#[inline]
pub fn rows_in(bytes: &[u8], start: usize) -> impl Iterator<Item = Row<'_>> {
    rows_between(bytes, start..Leaf::count_rows(bytes))
}

#[inline]
fn rows_between(bytes: &[u8], positions: Range<usize>) -> impl Iterator<Item = Row<'_>> {
    let offsets = &bytes.as_chunks().0[..Leaf::count_rows(bytes)];
    let decode = |offset: &[u8; OFFSET_BYTES]| usize::from(u16::from_le_bytes(*offset));
    positions.map(move |at| {
        let end = offsets.get(at + 1).map_or(bytes.len(), decode);
        let encoded = &bytes[decode(&offsets[at])..end];
        Row::decode(encoded).expect("a leaf was written or checked here")
    })
}

impl Leaf {
    pub const fn from_bytes(bytes: Vec<u8>) -> Self {
        Self { bytes, shared: None }
    }

    /// Makes a leaf of sorted rows.
    pub fn of<'a>(rows: &[impl Into<StoredRow<'a>> + Copy]) -> Self {
        let stored = || rows.iter().map(|&row| row.into());
        let size = stored().map(|row| size_of_row(row.in_leaf())).sum();
        let mut writer = LeafWriter::new(rows.len(), size);
        for row in stored() {
            writer.push(row.in_leaf());
        }

        let mut leaf = writer.finish();
        if stored().any(|row| row.shared.is_some()) {
            leaf.shared = Some(Box::new(stored().map(|row| row.shared.cloned()).collect()));
        }
        leaf
    }

    /// Copies the bytes of a leaf, with room for a small row.
    pub fn copy_of(bytes: &[u8]) -> Self {
        let mut copy = Vec::with_capacity(bytes.len() + STEP_BYTES);
        copy.extend_from_slice(bytes);
        Self::from_bytes(copy)
    }

    /// A clone with the same spare capacity, so that the next write doesn't move it again.
    #[cfg(feature = "server")]
    pub fn moved(&self) -> Self {
        let mut bytes = Vec::with_capacity(self.bytes.capacity());
        bytes.extend_from_slice(&self.bytes);
        Self { bytes, shared: self.shared.clone() }
    }

    /// Whether bytes that come from outside are a valid leaf.
    pub fn is_valid(&self) -> bool {
        let rows: Option<Vec<Row>> = (0..self.len()).map(|at| self.try_row(at)).collect();
        let Some(rows) = rows else { return false };
        rows.is_sorted_by(|a, b| a.name < b.name) && Self::of(&rows).bytes == self.bytes
    }

    pub fn len(&self) -> usize {
        Self::count_rows(&self.bytes)
    }

    #[inline]
    pub fn count_rows(bytes: &[u8]) -> usize {
        bytes
            .first_chunk()
            .map_or(0, |&offset| usize::from(u16::from_le_bytes(offset)) / OFFSET_BYTES)
    }

    /// The offset of a row, or the end of the leaf.
    #[inline]
    fn offset(&self, at: usize) -> usize {
        let offset = self.bytes.as_chunks().0.get(at).filter(|_| at < self.len());
        offset.map_or(self.bytes.len(), |&offset| u16::from_le_bytes(offset).into())
    }

    #[inline(always)]
    fn try_row(&self, at: usize) -> Option<Row<'_>> {
        Row::decode(self.bytes.get(self.offset(at)..self.offset(at + 1))?)
    }

    #[inline(always)]
    pub fn row(&self, at: usize) -> Row<'_> {
        let row = self.try_row(at).expect("a leaf was written or checked here, and has this row");
        self.with_name(at, row)
    }

    /// The name that the row at this position shares.
    #[inline]
    pub fn shared_name(&self, at: usize) -> Option<&SharedName> {
        self.shared.as_ref()?[at].as_ref()
    }

    #[inline]
    fn with_name<'a>(&'a self, at: usize, mut row: Row<'a>) -> Row<'a> {
        if let Some(name) = self.shared_name(at) {
            row.name.bytes = name;
        }
        row
    }

    pub fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        self.rows_at(0..self.len())
    }

    /// All rows, for another leaf.
    pub fn stored_rows(&self) -> impl Iterator<Item = StoredRow<'_>> {
        self.rows().enumerate().map(|(at, row)| StoredRow { row, shared: self.shared_name(at) })
    }

    /// The rows at these positions, all of which exist.
    #[inline]
    pub fn rows_at(&self, positions: Range<usize>) -> impl Iterator<Item = Row<'_>> {
        let rows = rows_between(&self.bytes, positions.clone());
        rows.zip(positions).map(|(row, at)| self.with_name(at, row))
    }

    /// Loads the leaf into the CPU cache. Unlike the steps of a search, these loads don't wait for
    /// each other.
    #[inline]
    pub fn prefetch(&self) {
        let lines = self.bytes.iter().take(LEAF_BYTES).step_by(CACHE_LINE_BYTES);
        std::hint::black_box(lines.fold(0, |sum, byte| sum ^ byte));
    }

    /// The positions of the rows with this name: one, or none at the place where it belongs.
    pub fn find(&self, name: Name) -> Range<usize> {
        let offsets = &self.bytes.as_chunks().0[..self.len()];
        let mut low = 0;
        let mut high = offsets.len();
        while low < high {
            let middle = low.midpoint(high);
            let encoded = &self.bytes[u16::from_le_bytes(offsets[middle]).into()..];
            let (head, _) = split_head(encoded).expect("a leaf was written or checked here");
            let by_bytes = || self.row(middle).name.bytes.cmp(name.bytes);
            match head.cmp(&(name.section, name.number)).then_with(by_bytes) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return middle..middle + 1,
                Ordering::Greater => high = middle,
            }
        }
        low..low
    }

    /// Replaces the rows at these positions with at most one. Returns false, and changes nothing,
    /// if the new row doesn't fit.
    pub fn splice(&mut self, old: Range<usize>, stored: Option<StoredRow>) -> bool {
        let new = stored.map(StoredRow::in_leaf);
        let start = self.offset(old.start);
        let end = self.offset(old.end);
        let size = self.bytes.len();
        let added = usize::from(new.is_some());
        let count = self.len() + added - old.len();

        // The offsets come first, so even the earlier rows move if the number of rows changes.
        let new_start = start + added * OFFSET_BYTES - old.len() * OFFSET_BYTES;
        let new_end = new_start + new.map_or(0, Row::encoded_len);
        let new_size = new_end + size - end;
        let is_at_end = old.end == 0 || old.start == self.len();
        let most_bytes = if is_at_end { QUEUE_LEAF_BYTES } else { LEAF_BYTES };
        if new_size > most_bytes.max(size) && count > 1 {
            return false;
        }

        if self.shared.is_some() || stored.is_some_and(|row| row.shared.is_some()) {
            self.splice_names(old.clone(), stored);
        }

        let bytes = &mut self.bytes;
        if new_size > bytes.capacity() {
            bytes.reserve_exact(new_size.next_multiple_of(STEP_BYTES) - size);
        }
        bytes.resize(new_size.max(size), 0);

        // Two blocks of bytes move, each given as its old range and its new start. `front` has the
        // offsets of the later rows, followed by the earlier rows. `back` has the later rows.
        let front = (old.end * OFFSET_BYTES..start, (old.start + added) * OFFSET_BYTES);
        let back = (end..size, new_end);
        // In this order, neither part overwrites the other before that has moved.
        for (from, to) in if new_size > size { [back, front] } else { [front, back] } {
            bytes.copy_within(from, to);
        }

        // Each offset moves as far as its row has. A move towards the front wraps around.
        let (offsets, _) = bytes.as_chunks_mut::<OFFSET_BYTES>();
        let (before, after) = offsets[..count].split_at_mut(old.start);
        shift(before, new_start.wrapping_sub(start));
        shift(after, new_end.wrapping_sub(end));
        if let Some(row) = new {
            after[0] = (new_start as u16).to_le_bytes();
            row.encode(&mut &mut bytes[new_start..new_end]);
        }

        bytes.truncate(new_size);
        let max_spare_bytes = new_size / 4 + STEP_BYTES;
        if bytes.capacity() > new_size + max_spare_bytes {
            bytes.shrink_to_fit();
        }
        true
    }

    fn splice_names(&mut self, old: Range<usize>, new: Option<StoredRow>) {
        const SPARE_NAMES: usize = 8;
        let count = self.len();
        let names = self.shared.get_or_insert_with(|| Box::new(vec![None; count]));
        if names.len() == names.capacity() {
            names.reserve_exact(SPARE_NAMES);
        }

        names.splice(old, new.map(|row| row.shared.cloned()));
        if names.capacity() > names.len() + 2 * SPARE_NAMES {
            names.shrink_to_fit();
        }
    }
}

/// Adds a distance to offsets, modulo 2^16.
fn shift(offsets: &mut [[u8; OFFSET_BYTES]], by: usize) {
    for offset in offsets {
        *offset = u16::from_le_bytes(*offset).wrapping_add(by as u16).to_le_bytes();
    }
}
