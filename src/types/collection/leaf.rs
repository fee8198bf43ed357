//! A leaf of the tree: a few sorted rows in one byte string. Equal rows give equal bytes.
//!
//! ```text
//! leaf | offset of each row u16 … | row …
//! ```
//!
//! The first offset also tells the number of rows. An empty leaf has no bytes.

use std::cmp::Ordering;
use std::ops::Range;

use super::row::{Name, Row, split_head};

/// A leaf has at most this size, or else a single row. It has room for two chunks of a string.
pub const LEAF_BYTES: usize = 2176;

/// The size of a line of the CPU cache.
pub const CACHE_LINE_BYTES: usize = 64;

const OFFSET_BYTES: usize = 2;

/// A leaf grows in steps of this size. With few sizes, the allocator can reuse what others free.
const STEP_BYTES: usize = 128;

#[derive(Debug, Clone, Default)]
pub struct Leaf(pub Vec<u8>);

/// The bytes that a row takes in a leaf.
pub fn size_of_row(row: Row) -> usize {
    OFFSET_BYTES + row.encoded_len()
}

impl Leaf {
    /// Makes a leaf of sorted rows.
    pub fn of(rows: &[Row]) -> Self {
        let size: usize = rows.iter().copied().map(size_of_row).sum();
        let mut bytes = Vec::with_capacity(size.next_multiple_of(STEP_BYTES));
        let mut offset = rows.len() * OFFSET_BYTES;
        for row in rows {
            bytes.extend((offset as u16).to_le_bytes());
            offset += row.encoded_len();
        }

        for row in rows {
            row.encode(&mut bytes);
        }
        Self(bytes)
    }

    /// Copies the bytes of a leaf, with room for a small row.
    pub fn copy_of(bytes: &[u8]) -> Self {
        let mut copy = Vec::with_capacity(bytes.len() + STEP_BYTES);
        copy.extend_from_slice(bytes);
        Self(copy)
    }

    /// Whether bytes that come from outside are a valid leaf.
    pub fn is_valid(&self) -> bool {
        let rows: Option<Vec<Row>> = (0..self.len()).map(|at| self.try_row(at)).collect();
        let Some(rows) = rows else { return false };
        rows.is_sorted_by(|a, b| a.name < b.name) && Self::of(&rows).0 == self.0
    }

    pub fn len(&self) -> usize {
        Self::count_rows(&self.0)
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
        let offset = self.0.as_chunks().0.get(at).filter(|_| at < self.len());
        offset.map_or(self.0.len(), |&offset| u16::from_le_bytes(offset).into())
    }

    #[inline]
    fn try_row(&self, at: usize) -> Option<Row<'_>> {
        Row::decode(self.0.get(self.offset(at)..self.offset(at + 1))?)
    }

    #[inline]
    pub fn row(&self, at: usize) -> Row<'_> {
        self.try_row(at).expect("a leaf was written or checked here, and has this row")
    }

    pub fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        self.rows_at(0..self.len())
    }

    /// The rows at these positions, all of which exist.
    #[inline]
    pub fn rows_at(&self, positions: Range<usize>) -> impl Iterator<Item = Row<'_>> {
        let offsets = &self.0.as_chunks().0[..self.len()];
        let decode = |offset: &[u8; OFFSET_BYTES]| usize::from(u16::from_le_bytes(*offset));
        positions.map(move |at| {
            let end = offsets.get(at + 1).map_or(self.0.len(), decode);
            let encoded = &self.0[decode(&offsets[at])..end];
            Row::decode(encoded).expect("a leaf was written or checked here")
        })
    }

    /// Loads the leaf into the CPU cache. Unlike the steps of a search, these loads don't wait for
    /// each other.
    #[inline]
    pub fn prefetch(&self) {
        let lines = self.0.iter().take(LEAF_BYTES).step_by(CACHE_LINE_BYTES);
        std::hint::black_box(lines.fold(0, |sum, byte| sum ^ byte));
    }

    /// The positions of the rows with this name: one, or none at the place where it belongs.
    pub fn find(&self, name: Name) -> Range<usize> {
        let offsets = &self.0.as_chunks().0[..self.len()];
        let mut low = 0;
        let mut high = offsets.len();
        while low < high {
            let middle = low.midpoint(high);
            let encoded = &self.0[u16::from_le_bytes(offsets[middle]).into()..];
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
    pub fn splice(&mut self, old: Range<usize>, new: Option<Row>) -> bool {
        let start = self.offset(old.start);
        let end = self.offset(old.end);
        let size = self.0.len();
        let added = usize::from(new.is_some());
        let count = self.len() + added - old.len();

        // The offsets come first, so even the earlier rows move if the number of rows changes.
        let new_start = start + added * OFFSET_BYTES - old.len() * OFFSET_BYTES;
        let new_end = new_start + new.map_or(0, Row::encoded_len);
        let new_size = new_end + size - end;
        if new_size > LEAF_BYTES && count > 1 {
            return false;
        }

        let bytes = &mut self.0;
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
}

/// Adds a distance to offsets, modulo 2^16.
fn shift(offsets: &mut [[u8; OFFSET_BYTES]], by: usize) {
    for offset in offsets {
        *offset = u16::from_le_bytes(*offset).wrapping_add(by as u16).to_le_bytes();
    }
}
