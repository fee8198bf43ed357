//! Turns rows into their [packed](crate::types::collection::packed) form and back, and keeps their sums
//! while the packed bytes are edited.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::{FLAT_BYTES, Rows};
use crate::types::collection::leaf::{Leaf, rows_in, size_of_row};
use crate::types::collection::packed::{Packed, Shape};
use crate::types::collection::scores::with_both_rows;
use crate::types::collection::sums::{Sums, Totals};
use crate::types::collection::tree::Root;
use crate::types::collection::{Kind, MEMBERS, Name, Row, take_varint};

/// The numbers of rows with which a flat collection is packed. Fewer would save less than the packed form needs
/// for its hash. With more, unpacking them for that hash would double the time of a write.
const PACKED_FLAT_ROWS: RangeInclusive<usize> = 3..=32;

/// Unpacking a collection takes about as long as this many lookups in its packed form.
const LOOKUPS_PER_UNPACKING: usize = 128;

impl Rows {
    /// Opens what [`Rows::pack_flat`] made of a leaf of this length.
    pub fn from_packed_flat(kind: Kind, packed: Bytes, leaf_bytes: usize) -> Self {
        Self::from_packed(Packed::new(Shape { kind, is_tree: false }, packed), None, leaf_bytes)
    }

    /// Opens what [`Rows::pack_tree`] made of a tree with these totals.
    pub fn from_packed_tree(kind: Kind, packed: Bytes, totals: Totals) -> Self {
        let packed = Packed::new(Shape { kind, is_tree: true }, packed);
        Self::from_packed(packed, Some(Sums::of_packed(totals)), totals.weight_bytes as usize)
    }

    fn from_packed(packed: Packed, sums: Option<Sums>, longest_row_bytes: usize) -> Self {
        Self { len: packed.len(), root: Root::Packed(Box::new(packed)), sums, longest_row_bytes }
    }

    /// Whether [`Rows::pack_flat`] may save memory.
    pub fn is_worth_packing(kind: Kind, leaf: &[u8]) -> bool {
        let count = Leaf::count_rows(leaf);
        PACKED_FLAT_ROWS.contains(&count) && Shape { kind, is_tree: false }.admits(count, 0)
    }

    /// Appends the packed form of the result of [`Rows::flat`], if it has one.
    pub fn pack_flat(kind: Kind, leaf: &[u8], packed: &mut Vec<u8>) -> Option<()> {
        let shape = Shape { kind, is_tree: false };
        shape.pack(Leaf::count_rows(leaf), |start| rows_in(leaf, start), packed)
    }

    /// Whether a tree is small enough for [`Rows::pack_tree`].
    pub fn is_small_tree(&self, kind: Kind) -> bool {
        Shape { kind, is_tree: true }.admits(self.len, self.size_bytes() as u64)
    }

    /// Appends the packed form of a small tree, if it has one.
    pub fn pack_tree(&self, kind: Kind, packed: &mut Vec<u8>) -> Option<()> {
        Shape { kind, is_tree: true }.pack(self.len, |start| self.forward(start..self.len), packed)
    }

    /// The packed bytes, if the rows are still packed.
    pub fn packed_bytes(&self) -> Option<&[u8]> {
        self.packed().map(Packed::bytes)
    }

    /// Whether reading all rows unpacks them. They then take memory until this value is dropped, so a
    /// command on many keys reads clones.
    pub(crate) fn is_packed(&self) -> bool {
        self.packed().is_some()
    }

    #[inline]
    pub(in crate::types::collection) fn packed(&self) -> Option<&Packed> {
        if let Root::Packed(packed) = &self.root { Some(packed) } else { None }
    }

    /// The highest varint with which the value of a row in [`MEMBERS`] begins.
    pub(crate) fn highest_leading_number(&self) -> Option<u64> {
        let known = self.packed().and_then(Packed::highest_serial);
        known.or_else(|| self.in_section(MEMBERS).map(|row| take_varint(&mut { row.value })).max())
    }

    /// Prepares for this many calls of [`Self::get`]. For many, unpacking is faster than searching.
    pub(crate) fn expect_lookups(&self, count: usize) {
        if let Some(packed) = self.packed().filter(|_| count > LOOKUPS_PER_UNPACKING) {
            packed.unpacked();
        }
    }

    /// Prepares the rows for a write to their leaves.
    pub(super) fn unpack(&mut self) {
        let Some(Shape { kind, is_tree }) = self.packed().map(|packed| packed.shape) else {
            return;
        };
        if !is_tree {
            if let Root::Packed(packed) =
                std::mem::replace(&mut self.root, Root::of(Leaf::default()))
            {
                self.root = Root::of(packed.into_leaf());
            }
            return;
        }

        if kind != Kind::SortedSet {
            *self = Self::tree_of(&Vec::from_iter(self.iter()));
            return;
        }
        let mut tree = Self::empty_tree();
        for row in self.iter() {
            tree.put_of_sorted_set(row);
        }
        *self = tree;
    }

    /// Whether the rows are packed, and stay so with the entry for this row. A flat collection also stays
    /// flat then, in whichever order its rows would be written.
    #[inline]
    pub(in crate::types::collection) fn has_packed_room(&self, row: Row) -> bool {
        let Some(Packed { shape, .. }) = self.packed() else { return false };
        let mut added = Change::default();
        added.add_sizes(*shape, row);

        let size_bytes = self.size_bytes() + added.size_bytes;
        let keeps_form = shape.is_tree || size_bytes <= FLAT_BYTES;
        keeps_form && shape.admits(self.len + added.rows, size_bytes as u64)
    }

    /// Writes or removes an entry, and returns whether it existed. Returns `None`, and changes nothing, if
    /// the rows aren't packed or have no [room](Self::has_packed_room).
    #[inline]
    pub(in crate::types::collection) fn write_packed(
        &mut self,
        name: Name,
        value: Option<&[u8]>,
    ) -> Option<bool> {
        let shape = self.packed()?.shape;
        let new = value.map(|value| Row { name, value });
        let is_other_section =
            matches!(shape.kind, Kind::Set | Kind::Hash) && name.section != MEMBERS;
        if is_other_section || new.is_some_and(|row| !self.has_packed_room(row)) {
            return None;
        }

        let mut added = Change::default();
        if let Some(row) = new {
            added.add(shape, row);
        }
        let mut removed = Change::default();
        self.packed_mut()?.write(name, value, |row| removed.add(shape, row))?;
        self.note_packed_edit(added, removed);
        Some(removed.rows > 0)
    }

    /// Removes the entries of these ranks, if the rows are packed and of this type.
    #[inline]
    pub(in crate::types::collection) fn cut_packed(
        &mut self,
        kind: Kind,
        ranks: Range<usize>,
    ) -> Option<()> {
        let packed = self.packed_mut().filter(|packed| packed.shape.kind == kind)?;
        let shape = packed.shape;
        let mut removed = Change::default();
        packed.cut(ranks, |row| removed.add(shape, row));
        self.note_packed_edit(Change::default(), removed);
        Some(())
    }

    fn packed_mut(&mut self) -> Option<&mut Packed> {
        if let Root::Packed(packed) = &mut self.root { Some(packed) } else { None }
    }

    fn note_packed_edit(&mut self, added: Change, removed: Change) {
        self.len = self.len + added.rows - removed.rows;
        self.longest_row_bytes = self.size_bytes() + added.size_bytes - removed.size_bytes;
        if let Some(Sums { totals, .. }) = &mut self.sums {
            totals.weight_bytes = self.longest_row_bytes as u64;
            totals.hash = totals.hash.wrapping_add(added.hash).wrapping_sub(removed.hash);
        }
    }
}

/// The sums over the rows that an edit of a packed collection adds or removes.
#[derive(Clone, Copy, Default)]
struct Change {
    rows: usize,
    /// Their part of [`Rows::size_bytes`].
    size_bytes: usize,
    /// Their part of the hash of a tree.
    hash: u64,
}

impl Change {
    /// Counts the rows for which the entry of this row stands.
    fn add(&mut self, shape: Shape, row: Row) {
        self.add_sizes(shape, row);
        if shape.is_tree {
            with_rows_of(shape.kind, row, |row| self.hash = self.hash.wrapping_add(row.hash()));
        }
    }

    fn add_sizes(&mut self, shape: Shape, row: Row) {
        with_rows_of(shape.kind, row, |row| {
            self.rows += 1;
            self.size_bytes +=
                if shape.is_tree { row.weight_bytes() as usize } else { size_of_row(row) };
        });
    }
}

#[inline]
fn with_rows_of(kind: Kind, row: Row, mut see: impl FnMut(Row)) {
    if kind == Kind::SortedSet { with_both_rows(row, see) } else { see(row) }
}
