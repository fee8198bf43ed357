//! A copy-on-write B+ tree of rows. Each inner node knows the number of rows below each child.

#[cfg(feature = "server")]
mod relocation;
mod root;

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use super::leaf::{LEAF_BYTES, Leaf, SharedName, StoredRow, size_of_row};
use super::row::{Name, Row};
use super::sums::Sums;
#[cfg(feature = "server")]
pub use relocation::Relocation;
pub use root::Root;

/// The maximum number of children of an inner node.
const FANOUT: usize = 64;

const PREFIXES_PER_CACHE_LINE: usize = 8;

/// Invariants: all leaves have the same depth, and only a root can be empty.
#[derive(Debug, Clone)]
pub enum Node {
    Leaf(Leaf),
    Inner(Inner),
}

#[derive(Debug, Clone)]
pub struct Inner {
    children: Vec<Child>,
    /// The [`prefix_of`] the separator of each child but the first. A search mostly needs only these,
    /// which take a sixth of the memory of the children.
    prefixes: Box<[u64]>,
}

/// The first 64 bits of a name. A higher name has no lower prefix.
fn prefix_of(name: Name) -> u64 {
    u64::from(name.section) << 60 | name.number >> 4
}

impl Inner {
    fn new(children: Vec<Child>) -> Self {
        let mut inner = Self { children, prefixes: Box::default() };
        inner.update_prefixes();
        inner
    }

    /// This has to follow each change of the list of children.
    fn update_prefixes(&mut self) {
        let later = self.children.iter().skip(1);
        self.prefixes = later.map(|child| prefix_of(child.low.name())).collect();
    }

    /// The child in which a name belongs.
    fn child_for(&self, name: Name) -> usize {
        debug_assert_eq!(self.prefixes.len() + 1, self.children.len());
        let prefix = prefix_of(name);

        // The loads of the first count don't wait for each other, as those of a binary search would.
        let lines = self.prefixes.iter().step_by(PREFIXES_PER_CACHE_LINE);
        let lower_lines = lines.filter(|&&other| other < prefix).count();
        let start = lower_lines.saturating_sub(1) * PREFIXES_PER_CACHE_LINE;
        let line = self.prefixes[start..].iter().take(PREFIXES_PER_CACHE_LINE);
        let lower = start + line.filter(|&&other| other < prefix).count();

        // Only the separators with an equal prefix have to be compared in full.
        let tied = self.prefixes[lower..].iter().take_while(|&&other| other == prefix).count();
        let tied_children = &self.children[lower + 1..][..tied];
        lower + tied_children.partition_point(|child| child.low.name() <= name)
    }
}

#[derive(Debug, Clone)]
pub struct Child {
    /// No row of this child is lower, and all rows of earlier children are. That of a first child
    /// has no meaning.
    low: Separator,
    rows: usize,
    node: Arc<Node>,
}

/// The fields of a [`Name`].
#[derive(Debug, Clone, Default)]
struct Separator {
    section: u8,
    number: u64,
    bytes: Box<[u8]>,
}

impl Separator {
    fn name(&self) -> Name<'_> {
        Name::new(self.section, self.number, &self.bytes)
    }

    /// The shortest name above `before` that isn't above `after`.
    fn between(before: Name, after: Name) -> Self {
        let common = before.bytes.iter().zip(after.bytes).take_while(|(a, b)| a == b).count();
        let is_tied = (before.section, before.number) == (after.section, after.number);
        let length = if is_tied { common + 1 } else { 0 };
        let bytes = after.bytes[..length.min(after.bytes.len())].into();
        Self { section: after.section, number: after.number, bytes }
    }
}

impl Child {
    fn new(low: Separator, node: Arc<Node>) -> Self {
        Self { low, rows: node.len(), node }
    }

    /// Returns the node for a search. If it is a leaf, it is first loaded into the CPU cache.
    #[inline]
    fn load(&self) -> &Node {
        if let Node::Leaf(leaf) = &*self.node {
            leaf.prefetch();
        }
        &self.node
    }
}

/// A write of one row, and what it has found.
pub struct Edit<'a> {
    pub name: Name<'a>,
    /// The new value, or `None` to remove the row.
    pub value: Option<&'a [u8]>,
    /// The copy of the name's bytes that the row shares with another.
    pub shared: Option<&'a SharedName>,
    /// The sums of a tree, from which the old row is taken. A flat collection has none.
    pub sums: Option<&'a mut Sums>,
    /// Whether a row had this name.
    pub existed: bool,
}

impl Node {
    pub fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.len(),
            Self::Inner(inner) => inner.children.iter().map(|child| child.rows).sum(),
        }
    }

    /// The leaf in which a name belongs. `skip` gets the sizes of the subtrees before it.
    pub fn leaf_for(&self, name: Name, mut skip: impl FnMut(usize)) -> &Leaf {
        let mut node = self;
        loop {
            let inner = match node {
                Self::Leaf(leaf) => return leaf,
                Self::Inner(inner) => inner,
            };

            let at = inner.child_for(name);
            for child in &inner.children[..at] {
                skip(child.rows);
            }
            node = inner.children[at].load();
        }
    }

    /// The row with the highest name.
    pub fn last_row(&self) -> Option<Row<'_>> {
        match self {
            Self::Leaf(leaf) => leaf.len().checked_sub(1).map(|at| leaf.row(at)),
            Self::Inner(inner) => inner.children.last()?.node.last_row(),
        }
    }

    /// The leaf with the row of this rank, and the rank of its first row.
    pub fn leaf_at(&self, rank: usize) -> (&Leaf, usize) {
        let mut node = self;
        let mut first = 0;
        loop {
            let mut children = match node {
                Self::Leaf(leaf) => return (leaf, first),
                Self::Inner(inner) => &inner.children[..],
            };
            while first + children[0].rows <= rank {
                first += children[0].rows;
                children = &children[1..];
            }
            node = &children[0].node;
        }
    }

    /// The rows of these ranks, all of which exist, leaf by leaf.
    #[inline]
    pub fn rows(&self, ranks: Range<usize>) -> impl Iterator<Item = Row<'_>> {
        let leaves = Leaves {
            root: Some(self),
            later_children: SmallVec::new(),
            skipped_rows: ranks.start,
            wanted_rows: ranks.len(),
        };
        leaves.flat_map(|(leaf, positions)| leaf.rows_at(positions))
    }

    /// How full the node is. A full one gives [`LEAF_BYTES`].
    fn fill(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.bytes.len(),
            Self::Inner(inner) => inner.children.len() * (LEAF_BYTES / FANOUT),
        }
    }
}

/// An iterator over the leaves of a range of ranks, each with the positions of its wanted rows.
struct Leaves<'a> {
    /// The root, until the first leaf has been found.
    root: Option<&'a Node>,
    /// For each inner node above the last leaf, the children that haven't been visited.
    later_children: SmallVec<std::slice::Iter<'a, Child>, 4>,
    /// The number of rows that still lie before the range.
    skipped_rows: usize,
    /// The number of rows of the range that haven't been returned.
    wanted_rows: usize,
}

impl<'a> Leaves<'a> {
    /// The next subtree that reaches into the range.
    fn next_subtree(&mut self) -> Option<&'a Node> {
        while let Some(children) = self.later_children.last_mut() {
            match children.next() {
                Some(child) if child.rows <= self.skipped_rows => self.skipped_rows -= child.rows,
                Some(child) => return Some(&child.node),
                None => _ = self.later_children.pop(),
            }
        }
        self.root.take()
    }
}

impl<'a> Iterator for Leaves<'a> {
    type Item = (&'a Leaf, Range<usize>);

    fn next(&mut self) -> Option<Self::Item> {
        while self.wanted_rows > 0 {
            match self.next_subtree()? {
                Node::Inner(inner) => self.later_children.push(inner.children.iter()),
                Node::Leaf(leaf) => {
                    let start = std::mem::take(&mut self.skipped_rows);
                    let positions = start..leaf.len().min(start + self.wanted_rows);
                    self.wanted_rows -= positions.len();
                    return Some((leaf, positions));
                }
            }
        }
        None
    }
}

/// Builds a tree of sorted rows from its leaves up. `visit` gets each row just after it was copied,
/// while its bytes are in the CPU cache.
pub fn build(rows: &[Row], mut visit: impl FnMut(Row)) -> Arc<Node> {
    let mut level = Vec::new();
    let mut start = 0;
    while start < rows.len() {
        let own = &rows[start..][..fitting_rows(&rows[start..], LEAF_BYTES)];
        let low = match start {
            0 => Separator::default(),
            _ => Separator::between(rows[start - 1].name, own[0].name),
        };
        level.push(Child::new(low, Arc::new(Node::Leaf(Leaf::of(own)))));
        for &row in own {
            visit(row);
        }
        start += own.len();
    }

    while level.len() > 1 {
        let parent_of = |children: &[Child]| {
            let inner = Inner::new(children.to_vec());
            Child::new(children[0].low.clone(), Arc::new(Node::Inner(inner)))
        };
        level = level.chunks(FANOUT).map(parent_of).collect();
    }
    level.pop().map_or_else(|| Arc::new(Node::Leaf(Leaf::default())), |root| root.node)
}

impl Edit<'_> {
    /// Writes the row, and lets the tree grow or shrink at its root.
    pub fn apply(&mut self, root: &mut Root) {
        let mut children = self.descend(root.make_mut());
        if !children.is_empty() {
            children.insert(0, Child::new(Separator::default(), root.take()));
            *root = Root::Shared(Arc::new(Node::Inner(Inner::new(children))));
        }
        shorten(root);
    }

    /// Writes the row below a node. Returns the siblings that were split off, if any.
    fn descend(&mut self, node: &mut Node) -> Vec<Child> {
        let inner = match node {
            Node::Leaf(leaf) => return self.write(leaf),
            Node::Inner(inner) => inner,
        };

        let at = inner.child_for(self.name);
        let children = &mut inner.children;
        let count_before = children.len();
        // This only prefetches a leaf into the CPU cache.
        children[at].load();
        let siblings = self.descend(Arc::make_mut(&mut children[at].node));

        // The descent has set `self.existed`. An overwrite adds one and removes one.
        let moved_rows: usize = siblings.iter().map(|sibling| sibling.rows).sum();
        children[at].rows += usize::from(self.value.is_some());
        children[at].rows -= usize::from(self.existed) + moved_rows;
        if moved_rows > 0 {
            let last = at + siblings.len();
            children.splice(at + 1..at + 1, siblings);
            // The last sibling has the remainder of the split, which may be small enough to merge.
            rebalance(children, last);
        } else if self.existed {
            rebalance(children, at);
        }

        // With the same children, this node needs neither a split nor new prefixes.
        if moved_rows == 0 && children.len() == count_before {
            return Vec::new();
        }

        let mut split_off = Vec::new();
        if children.len() > FANOUT {
            let upper = children.split_off(FANOUT / 2);
            children.shrink_to_fit();
            let low = upper[0].low.clone();
            split_off.push(Child::new(low, Arc::new(Node::Inner(Inner::new(upper)))));
        }
        inner.update_prefixes();
        split_off
    }

    /// Writes the row into a leaf. Returns the siblings that were split off, if any.
    fn write(&mut self, leaf: &mut Leaf) -> Vec<Child> {
        let found = leaf.find(self.name);
        self.existed = !found.is_empty();
        if self.existed
            && let Some(sums) = &mut self.sums
        {
            let mut old = Sums::default();
            old.add(leaf.row(found.start));
            sums.subtract(old);
        }

        let row = self.value.map(|value| Row { name: self.name, value });
        let new = row.map(|row| StoredRow { row, shared: self.shared });
        let has_fitted = leaf.splice(found.clone(), new);
        let Some(new) = new.filter(|_| !has_fitted) else { return Vec::new() };

        let mut leaves = split(std::mem::take(leaf), found, new);
        let between = |pair: &[Leaf]| {
            let last_of_left = pair[0].row(pair[0].len() - 1);
            let first_of_right = pair[1].row(0);
            Separator::between(last_of_left.name, first_of_right.name)
        };
        let lows: Vec<_> = leaves.windows(2).map(between).collect();
        *leaf = leaves.remove(0);
        let nodes = leaves.into_iter().map(|leaf| Arc::new(Node::Leaf(leaf)));
        lows.into_iter().zip(nodes).map(|(low, node)| Child::new(low, node)).collect()
    }
}

/// Removes the levels at the root that have only one child.
fn shorten(root: &mut Root) {
    while let Node::Inner(inner) = &**root
        && let [only] = &inner.children[..]
    {
        *root = Root::Shared(Arc::clone(&only.node));
    }
}

/// Removes the rows of these ranks from a tree. There is at least one, all of them exist, and
/// another row stays.
pub fn cut(root: &mut Root, ranks: Range<usize>) {
    cut_below(root.make_mut(), ranks);
    shorten(root);
}

/// Removes the rows of these ranks below a node that keeps some of its rows.
fn cut_below(node: &mut Node, ranks: Range<usize>) {
    let inner = match node {
        Node::Inner(inner) => inner,
        Node::Leaf(leaf) => {
            let has_fitted = leaf.splice(ranks, None);
            debug_assert!(has_fitted, "a leaf that shrinks has room");
            return;
        }
    };

    // The positions of the children that lose only some of their rows. There are at most two.
    let mut thinned = Vec::new();
    let mut next_rank = 0;
    let mut kept = 0;
    inner.children.retain_mut(|child| {
        let child_ranks = next_rank..next_rank + child.rows;
        next_rank = child_ranks.end;
        let lost = ranks.start.max(child_ranks.start)..ranks.end.min(child_ranks.end);
        if lost == child_ranks {
            return false;
        }

        if !lost.is_empty() {
            child.rows -= lost.len();
            let node = Arc::make_mut(&mut child.node);
            cut_below(node, lost.start - child_ranks.start..lost.end - child_ranks.start);
            thinned.push(kept);
        }
        kept += 1;
        true
    });

    // A merge moves only the later children, so the positions of the earlier ones stay valid.
    for at in thinned.into_iter().rev() {
        rebalance(&mut inner.children, at);
    }
    inner.update_prefixes();
}

/// Spreads the rows of a full leaf and a new row over several leaves.
fn split(leaf: Leaf, old: Range<usize>, new: StoredRow) -> Vec<Leaf> {
    // A queue grows at its ends, and so leaves full leaves behind.
    if old.end == 0 {
        return vec![Leaf::of(&[new]), trimmed(leaf)];
    }
    if old.start == leaf.len() {
        return vec![trimmed(leaf), Leaf::of(&[new])];
    }

    let mut rows: Vec<StoredRow> = leaf.stored_rows().collect();
    rows.splice(old, [new]);

    let mut rest = &rows[..];
    let mut leaves = Vec::new();
    while !rest.is_empty() {
        let room = if leaves.is_empty() { LEAF_BYTES / 2 } else { LEAF_BYTES };
        let (taken, later) = rest.split_at(fitting_rows(rest, room));
        leaves.push(Leaf::of(taken));
        rest = later;
    }
    leaves
}

/// The number of first rows that fit into `room` bytes of a leaf, and at least 1.
fn fitting_rows<'a>(rows: &[impl Into<StoredRow<'a>> + Copy], mut room: usize) -> usize {
    let mut count: usize = 0;
    for &row in rows {
        let Some(left) = room.checked_sub(size_of_row(row.into().in_leaf())) else { break };
        room = left;
        count += 1;
    }
    count.max(1)
}

fn trimmed(mut leaf: Leaf) -> Leaf {
    leaf.bytes.shrink_to_fit();
    leaf
}

/// Removes the child at `at` if it is empty. If it is under a quarter full, it is merged with its
/// left neighbour or else its right one, provided that an eighth of the merged node stays free.
/// Otherwise it stays as it is: no rows are borrowed from a neighbour.
fn rebalance(children: &mut Vec<Child>, at: usize) {
    if children[at].rows == 0 {
        children.remove(at);
        return;
    }
    if children[at].node.fill() >= LEAF_BYTES / 4 {
        return;
    }

    let fits_into_left = |&right: &usize| {
        (1..children.len()).contains(&right)
            && children[right - 1].node.fill() + children[right].node.fill() <= LEAF_BYTES * 7 / 8
    };
    let Some(right_at) = [at, at + 1].into_iter().find(fits_into_left) else { return };

    let right = children.remove(right_at);
    let left = &mut children[right_at - 1];
    left.rows += right.rows;
    left.node = Arc::new(match (&*left.node, &*right.node) {
        (Node::Leaf(a), Node::Leaf(b)) => {
            Node::Leaf(Leaf::of(&a.stored_rows().chain(b.stored_rows()).collect::<Vec<_>>()))
        }
        (Node::Inner(a), Node::Inner(b)) => {
            let mut both = [&a.children[..], &b.children].concat();
            // The separator of a first child has no meaning, so this one takes that of its parent.
            both[a.children.len()].low = right.low;
            Node::Inner(Inner::new(both))
        }
        _ => unreachable!("all leaves have the same depth"),
    });
}

/// Trees that are freed node by node, because freeing a large one at once would stall its thread.
#[derive(Debug, Default)]
pub struct Garbage(pub(super) Vec<Arc<Node>>);

impl Garbage {
    /// Frees up to this many nodes. Returns whether any are left.
    pub fn free_some(&mut self, nodes: usize) -> bool {
        for _ in 0..nodes {
            let Some(node) = self.0.pop() else { break };
            if let Some(Node::Inner(inner)) = Arc::into_inner(node) {
                self.0.extend(inner.children.into_iter().map(|child| child.node));
            }
        }
        !self.0.is_empty()
    }
}
