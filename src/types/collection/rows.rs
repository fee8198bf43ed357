//! The rows of one collection: finding them by name or rank, and writing them.

use std::ops::Range;
use std::sync::Arc;

use super::leaf::Leaf;
use super::row::{DEADLINES, Name, Row};
#[cfg(feature = "server")]
use super::tree::Relocation;
use super::tree::{Edit, Garbage, Node, Root, cut};

/// Rows whose leaf has ever been larger than this are a tree. A part of the format.
pub const FLAT_BYTES: usize = 1024;

/// A tree up to this size is freed at once.
const SMALL_TREE_BYTES: u64 = 1 << 20;

/// The sums over the rows of a tree. They don't depend on its shape.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The sum of [`Row::hash`], modulo 2^64.
    pub hash: u64,
    /// The sum of [`Row::memory_bytes`].
    pub memory_bytes: u64,
}

impl Totals {
    /// Adds a row.
    pub fn add(&mut self, row: Row) {
        self.hash = self.hash.wrapping_add(row.hash());
        self.memory_bytes += row.memory_bytes();
    }
}

/// Rows that are sorted by name. The *rank* of a row is the number of rows before it.
#[derive(Debug, Clone)]
pub struct Rows {
    root: Root,
    len: usize,
    /// `None` while the rows are flat.
    totals: Option<Totals>,
    longest_row_bytes: usize,
}

impl Default for Rows {
    fn default() -> Self {
        Self { root: Root::of(Leaf::default()), len: 0, totals: None, longest_row_bytes: 0 }
    }
}

impl Rows {
    /// Reads the result of [`Rows::flat`].
    pub fn from_flat(bytes: &[u8]) -> Self {
        let leaf = Leaf::copy_of(bytes);
        let longest_row_bytes = bytes.len();
        Self { len: leaf.len(), root: Root::of(leaf), totals: None, longest_row_bytes }
    }

    /// The number of rows in the result of [`Rows::flat`].
    pub(crate) fn count_flat(bytes: &[u8]) -> usize {
        Leaf::count_rows(bytes)
    }

    /// An upper bound on the bytes in the name and the value of any row. It doesn't fall when rows are
    /// removed, so it differs between nodes and no result may depend on it.
    pub(crate) fn longest_row_bytes(&self) -> usize {
        self.longest_row_bytes
    }

    /// Whether bytes that come from outside are valid input for [`Rows::from_flat`].
    pub fn is_flat(bytes: &[u8]) -> bool {
        bytes.len() <= FLAT_BYTES && Leaf(bytes.to_vec()).is_valid()
    }

    /// A tree without rows.
    pub fn empty_tree() -> Self {
        Self { totals: Some(Totals::default()), ..Self::default() }
    }

    /// A tree of rows that are sorted by their names, which are distinct.
    pub(super) fn tree_of(rows: &[Row]) -> Self {
        debug_assert!(rows.is_sorted_by(|a, b| a.name < b.name));
        let mut totals = Totals::default();
        let root = Root::Shared(super::tree::build(rows, |row| totals.add(row)));
        let sizes = rows.iter().map(|row| row.name.bytes.len() + row.value.len());
        let longest_row_bytes = sizes.max().unwrap_or(0);
        Self { root, len: rows.len(), totals: Some(totals), longest_row_bytes }
    }

    /// The rows as one byte string, or `None` for a tree.
    pub fn flat(&self) -> Option<&[u8]> {
        match (&*self.root, self.totals) {
            (Node::Leaf(leaf), None) => Some(&leaf.0),
            _ => None,
        }
    }

    /// The sums over all rows.
    pub fn totals(&self) -> Totals {
        self.totals.unwrap_or_else(|| {
            let mut totals = Totals::default();
            self.iter().for_each(|row| totals.add(row));
            totals
        })
    }

    /// The number of rows in all sections.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no row.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of the row with this name.
    pub fn get(&self, name: Name) -> Option<&[u8]> {
        let leaf = self.root.leaf_for(name, |_| ());
        leaf.find(name).next().map(|at| leaf.row(at).value)
    }

    /// The number of rows with a lower name.
    pub fn rank(&self, name: Name) -> usize {
        let mut before = 0;
        let leaf = self.root.leaf_for(name, |rows| before += rows);
        before + leaf.find(name).start
    }

    /// The ranks of the rows of a section.
    pub fn section(&self, section: u8) -> Range<usize> {
        // Every write to a hash asks for the expiry times of its fields, and few hashes have any.
        if section == DEADLINES && self.root.last_row().is_none_or(|row| row.name.section < section)
        {
            return self.len..self.len;
        }

        let start = |section| match section {
            0 => 0,
            1..=DEADLINES => self.rank(Name::new(section, 0, &[])),
            _ => self.len,
        };
        start(section)..start(section + 1)
    }

    /// The ranks of the rows in [`DEADLINES`] that are not after a log time.
    pub fn due(&self, now_ms: u64) -> Range<usize> {
        let all = self.section(DEADLINES);
        let later = Name::new(DEADLINES, now_ms.saturating_add(1), &[]);
        if all.is_empty() { all } else { all.start..self.rank(later) }
    }

    /// The row of a rank.
    pub fn at(&self, rank: usize) -> Option<Row<'_>> {
        self.range(rank..self.len).next()
    }

    /// The rows of these ranks, as far as they exist.
    pub fn range(&self, ranks: Range<usize>) -> Iter<'_> {
        Iter { root: &self.root, ranks: ranks.start..ranks.end.min(self.len), leaf: None }
    }

    /// Iterates over the same rows as [`Rows::range`]. This iterator can't skip or go backwards,
    /// but is faster over many rows, above all with `try_for_each`.
    #[inline]
    pub(crate) fn forward(&self, ranks: Range<usize>) -> impl Iterator<Item = Row<'_>> {
        self.root.rows(ranks.start..ranks.end.min(self.len))
    }

    /// The rows of a section.
    pub(crate) fn in_section(&self, section: u8) -> Iter<'_> {
        self.range(self.section(section))
    }

    /// All rows.
    pub fn iter(&self) -> Iter<'_> {
        self.range(0..self.len)
    }

    /// Adds a row or replaces its value. Returns whether it is new.
    pub fn put(&mut self, name: Name, value: &[u8]) -> bool {
        self.longest_row_bytes = self.longest_row_bytes.max(name.bytes.len() + value.len());
        !self.write(name, Some(value))
    }

    /// Removes a row. Returns whether it existed.
    pub fn remove(&mut self, name: Name) -> bool {
        self.write(name, None)
    }

    /// Removes the rows of these ranks. `also` gets each name, and may remove rows that belong to
    /// it, as long as they lie outside of the range.
    pub fn remove_range(&mut self, ranks: Range<usize>, mut also: impl FnMut(&mut Self, Name)) {
        // The names are copied, because they borrow from the rows that are about to be removed.
        let mut heads = Vec::new();
        let mut bytes = Vec::new();
        for Row { name, .. } in self.range(ranks.clone()) {
            heads.push((name.section, name.number, bytes.len()..bytes.len() + name.bytes.len()));
            bytes.extend_from_slice(name.bytes);
        }

        self.cut(ranks);
        for (section, number, place) in heads {
            also(self, Name::new(section, number, &bytes[place]));
        }
    }

    /// Removes the rows of these ranks, as far as they exist. It drops whole subtrees, and only reads
    /// their rows for the totals.
    pub fn cut(&mut self, ranks: Range<usize>) {
        let rows = self.range(ranks.clone());
        let count = rows.len();
        if count == 0 {
            return;
        }

        let mut removed = Totals::default();
        match self.totals {
            Some(totals) if count == self.len => removed = totals,
            Some(_) => rows.for_each(|row| removed.add(row)),
            None => {}
        }

        cut(&mut self.root, ranks.start..ranks.start + count);
        self.len -= count;
        if let Some(totals) = &mut self.totals {
            totals.hash = totals.hash.wrapping_sub(removed.hash);
            totals.memory_bytes -= removed.memory_bytes;
        }
    }

    /// Returns whether the row existed.
    fn write(&mut self, name: Name, value: Option<&[u8]>) -> bool {
        debug_assert!(name.section <= DEADLINES, "a section has four bits");
        let mut edit = Edit { name, value, has_totals: self.totals.is_some(), old: None };
        edit.apply(&mut self.root);
        self.len = self.len + usize::from(value.is_some()) - usize::from(edit.old.is_some());

        if let Some(totals) = &mut self.totals {
            let (hash, memory_bytes) = edit.old.unwrap_or_default();
            totals.hash = totals.hash.wrapping_sub(hash);
            totals.memory_bytes -= memory_bytes;
            if let Some(value) = value {
                totals.add(Row { name, value });
            }
        } else if self.flat().is_none_or(|bytes| bytes.len() > FLAT_BYTES) {
            // The rows have outgrown the flat form, and count as a tree from now on.
            self.totals = Some(self.totals());
        }

        // A tree is cloned for every command on it, and its only row can be large.
        if self.totals.is_some() && matches!(self.root, Root::Owned(_)) {
            self.root.share();
        }
        edit.old.is_some()
    }

    /// Moves a tree to new allocations, from the row of rank `start` on. Returns the rank at which to
    /// continue, or `None` at the end.
    #[cfg(feature = "server")]
    pub(crate) fn relocate(&mut self, start: usize, relocation: &mut Relocation) -> Option<usize> {
        let Root::Shared(root) = &mut self.root else { return None };
        relocation.move_tree(root, start)
    }

    /// Frees the rows, or leaves that to `garbage` if it would take long.
    pub fn discard(self, garbage: &mut Garbage) {
        let is_large = self.totals.is_some_and(|totals| totals.memory_bytes > SMALL_TREE_BYTES);
        if is_large
            && let Root::Shared(root) = self.root
            && Arc::strong_count(&root) == 1
        {
            garbage.0.push(root);
        }
    }
}

/// An iterator over rows. Skipping rows takes no time.
#[derive(Debug, Clone)]
pub struct Iter<'a> {
    root: &'a Node,
    ranks: Range<usize>,
    /// The leaf of the last row that was returned, with the rank of its first row.
    leaf: Option<(&'a Leaf, usize)>,
}

impl<'a> Iter<'a> {
    fn row(&mut self, rank: usize) -> Row<'a> {
        if let Some((leaf, first)) = self.leaf
            && !(first..first + leaf.len()).contains(&rank)
        {
            self.leaf = None;
        }
        let (leaf, first) = *self.leaf.get_or_insert_with(|| self.root.leaf_at(rank));
        leaf.row(rank - first)
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = Row<'a>;

    fn next(&mut self) -> Option<Row<'a>> {
        self.ranks.next().map(|rank| self.row(rank))
    }

    fn nth(&mut self, skipped: usize) -> Option<Row<'a>> {
        self.ranks.nth(skipped).map(|rank| self.row(rank))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }

    /// `for_each` and `sum` come here. Going leaf by leaf saves them a check for each row.
    #[inline]
    fn fold<T, F: FnMut(T, Row<'a>) -> T>(self, initial: T, step: F) -> T {
        self.root.rows(self.ranks).fold(initial, step)
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.nth_back(0)
    }

    fn nth_back(&mut self, skipped: usize) -> Option<Self::Item> {
        self.ranks.nth_back(skipped).map(|rank| self.row(rank))
    }
}

impl ExactSizeIterator for Iter<'_> {}
