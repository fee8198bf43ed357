//! The rows of one collection: finding them by name or rank, and writing them.

mod packing;

use std::ops::Range;
use std::sync::Arc;

use super::Kind;
use super::leaf::{Leaf, SHARED_NAME_BYTES, SharedName};
use super::row::{DEADLINES, Name, Row};
use super::sums::{Sums, Totals};
#[cfg(feature = "server")]
use super::tree::Relocation;
use super::tree::{Edit, Garbage, Node, Root, cut};

/// Rows whose leaf has ever been larger than this are a tree. A part of the format.
pub const FLAT_BYTES: usize = 1024;

/// A tree up to this size is freed at once.
const SMALL_TREE_BYTES: u64 = 1 << 20;

/// The root of an empty range.
static NO_ROWS: Node = Node::Leaf(Leaf::from_bytes(Vec::new()));

/// Rows that are sorted by name. The *rank* of a row is the number of rows before it.
#[derive(Debug, Clone)]
pub struct Rows {
    root: Root,
    len: usize,
    /// `None` while the rows are flat.
    sums: Option<Sums>,
    /// While the rows are packed, this is exactly [`Rows::size_bytes`].
    longest_row_bytes: usize,
}

impl Default for Rows {
    fn default() -> Self {
        Self { root: Root::of(Leaf::default()), len: 0, sums: None, longest_row_bytes: 0 }
    }
}

impl Rows {
    /// Reads the result of [`Rows::flat`].
    pub fn from_flat(bytes: &[u8]) -> Self {
        let leaf = Leaf::copy_of(bytes);
        let longest_row_bytes = bytes.len();
        Self { len: leaf.len(), root: Root::of(leaf), sums: None, longest_row_bytes }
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
        bytes.len() <= FLAT_BYTES && Leaf::from_bytes(bytes.to_vec()).is_valid()
    }

    /// A tree without rows.
    pub fn empty_tree() -> Self {
        Self { sums: Some(Sums::default()), ..Self::default() }
    }

    /// A tree of rows that are sorted by their names, which are distinct.
    pub(super) fn tree_of(rows: &[Row]) -> Self {
        debug_assert!(rows.is_sorted_by(|a, b| a.name < b.name));
        let mut sums = Sums::default();
        let root = Root::Shared(super::tree::build(rows, |row| sums.add(row)));
        let sizes = rows.iter().map(|row| row.name.bytes.len() + row.value.len());
        let longest_row_bytes = sizes.max().unwrap_or(0);
        Self { root, len: rows.len(), sums: Some(sums), longest_row_bytes }
    }

    /// The rows as one byte string, or `None` for a tree.
    pub fn flat(&self) -> Option<&[u8]> {
        if self.is_tree() {
            return None;
        }
        match &*self.root {
            Node::Leaf(leaf) => Some(&leaf.bytes),
            Node::Inner(_) => None,
        }
    }

    pub(crate) fn is_tree(&self) -> bool {
        self.sums.is_some()
    }

    /// The length of the flat form, or the weight of a tree. This unpacks nothing.
    pub(crate) fn size_bytes(&self) -> usize {
        match (self.sums, &self.root) {
            (Some(sums), _) => sums.totals.weight_bytes as usize,
            (None, Root::Packed(_)) => self.longest_row_bytes,
            (None, _) => self.flat().map_or(0, <[u8]>::len),
        }
    }

    /// The sums over all rows.
    pub fn totals(&self) -> Totals {
        self.sums.unwrap_or_else(|| self.add_up()).totals
    }

    fn add_up(&self) -> Sums {
        let mut sums = Sums::default();
        self.iter().for_each(|row| sums.add(row));
        sums
    }

    /// The part of a tree's weight that it doesn't take in memory, unless it is packed.
    pub fn saved_bytes(&self, kind: Kind) -> u64 {
        self.sums.map_or(0, |sums| sums.saved_bytes(kind))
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
        if let Some(found) = self.packed().and_then(|packed| packed.get(name)) {
            return found;
        }
        let leaf = self.root.leaf_for(name, |_| ());
        leaf.find(name).next().map(|at| leaf.row(at).value)
    }

    /// The number of rows with a lower name.
    pub fn rank(&self, name: Name) -> usize {
        if let Some(rank) = self.packed().and_then(|packed| packed.rank(name)) {
            return rank;
        }
        let mut before = 0;
        let leaf = self.root.leaf_for(name, |rows| before += rows);
        before + leaf.find(name).start
    }

    /// The ranks of the rows of a section.
    pub fn section(&self, section: u8) -> Range<usize> {
        // Every write to a hash asks for the expiry times of its fields, and few hashes have any.
        let has_none = || {
            self.is_packed() || self.root.last_row().is_none_or(|row| row.name.section < DEADLINES)
        };
        if section == DEADLINES && has_none() {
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
        self.range(rank..rank.saturating_add(1)).next()
    }

    /// The rows of these ranks, as far as they exist.
    pub fn range(&self, ranks: Range<usize>) -> Iter<'_> {
        let (root, ranks) = self.locate(ranks);
        Iter { root, ranks, leaf: None }
    }

    /// A node with the rows of these ranks, as far as they exist, and their ranks in that node.
    #[inline]
    fn locate(&self, ranks: Range<usize>) -> (&Node, Range<usize>) {
        let ranks = ranks.start..ranks.end.min(self.len);
        match self.packed() {
            Some(_) if ranks.is_empty() => (&NO_ROWS, 0..0),
            Some(packed) if let Some(part) = packed.part(ranks.clone()) => (part, 0..ranks.len()),
            _ => (&self.root, ranks),
        }
    }

    /// Iterates over the same rows as [`Rows::range`]. This iterator can't skip or go backwards,
    /// but is faster over many rows, above all with `try_for_each`.
    #[inline]
    pub(crate) fn forward(&self, ranks: Range<usize>) -> impl Iterator<Item = Row<'_>> {
        let (root, ranks) = self.locate(ranks);
        root.rows(ranks)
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
        self.put_with_name(name, value, None)
    }

    /// Does the same for a row that may share the bytes of its name.
    #[inline]
    pub(super) fn put_with_name(
        &mut self,
        name: Name,
        value: &[u8],
        shared: Option<&SharedName>,
    ) -> bool {
        let existed = self.write(name, Some(value), shared);
        self.longest_row_bytes = self.longest_row_bytes.max(name.bytes.len() + value.len());
        !existed
    }

    /// The copy of a long member that its rows in a tree share, or a new one.
    #[inline]
    pub(super) fn shared_name(&mut self, member: Name) -> Option<SharedName> {
        let will_be_tree = self.is_tree() || member.bytes.len() > FLAT_BYTES;
        if member.bytes.len() < SHARED_NAME_BYTES || !will_be_tree {
            return None;
        }

        self.unpack();
        self.sums = Some(self.sums.unwrap_or_else(|| self.add_up()));
        let leaf = self.root.leaf_for(member, |_| ());
        let existing = leaf.find(member).next().and_then(|at| leaf.shared_name(at));
        Some(existing.cloned().unwrap_or_else(|| member.bytes.into()))
    }

    /// Removes a row. Returns whether it existed.
    pub fn remove(&mut self, name: Name) -> bool {
        self.write(name, None, None)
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
        let ranks = ranks.start..ranks.end.min(self.len);
        if ranks.is_empty() {
            return;
        }
        if ranks.len() == self.len {
            *self = if self.is_tree() { Self::empty_tree() } else { Self::default() };
            return;
        }
        if self.cut_packed(Kind::List, ranks.clone()).is_some() {
            return;
        }

        self.unpack();
        if let Some(mut sums) = self.sums {
            let mut removed = Sums::default();
            self.range(ranks.clone()).for_each(|row| removed.add(row));
            sums.subtract(removed);
            self.sums = Some(sums);
        }
        self.len -= ranks.len();
        cut(&mut self.root, ranks);
    }

    /// Returns whether the row existed.
    fn write(&mut self, name: Name, value: Option<&[u8]>, shared: Option<&SharedName>) -> bool {
        debug_assert!(name.section <= DEADLINES, "a section has four bits");
        if let Some(packed) = self.packed() {
            // The rows of a sorted set are packed in pairs.
            if packed.shape.kind != Kind::SortedSet
                && let Some(existed) = self.write_packed(name, value)
            {
                return existed;
            }
            self.unpack();
        }

        let mut edit = Edit { name, value, shared, sums: self.sums.as_mut(), existed: false };
        edit.apply(&mut self.root);
        let existed = edit.existed;
        self.len = self.len + usize::from(value.is_some()) - usize::from(existed);

        if let Some(sums) = &mut self.sums {
            if let Some(value) = value {
                sums.add(Row { name, value });
            }
        } else if self.flat().is_none_or(|bytes| bytes.len() > FLAT_BYTES) {
            // The rows have outgrown the flat form, and count as a tree from now on.
            self.sums = Some(self.add_up());
        }

        // A tree is cloned for every command on it, and its only row can be large.
        if self.is_tree() && matches!(self.root, Root::Owned(_)) {
            self.root.share();
        }
        existed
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
        let is_large = self.sums.is_some_and(|sums| sums.totals.weight_bytes > SMALL_TREE_BYTES);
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
