//! Moves the nodes of a tree to new allocations, a few at a time.
//!
//! When most collections are deleted, the nodes of the others remain on nearly every page, so the
//! system gets no page back. An allocator puts copies into the gaps between other blocks, and so
//! the originals leave whole pages free. The tree keeps its rows and its shape.

use std::sync::Arc;

use super::{Child, Node};

/// A larger block stays in place, because it shares few of its pages with other blocks.
const MAX_MOVED_BYTES: usize = 64 << 10;

/// Visiting a block takes about as long as copying this many bytes.
const VISIT_BYTES: usize = 512;

/// A limited amount of moving, which the event loop does at once.
///
/// It keeps the originals until it is dropped. Otherwise the allocator could put each copy where
/// the previous original was. A shared block is never moved, because it would then exist twice.
#[derive(Debug, Default)]
pub struct Relocation {
    budget_bytes: usize,
    old_nodes: Vec<Arc<Node>>,
    old_records: Vec<Arc<[u8]>>,
}

impl Relocation {
    /// Allows as much work as it takes to copy this many bytes.
    pub fn new(budget_bytes: usize) -> Self {
        Self { budget_bytes, ..Self::default() }
    }

    /// Whether the budget is used up.
    pub fn is_spent(&self) -> bool {
        self.budget_bytes == 0
    }

    /// Takes a visit from the budget, and the bytes that it has copied.
    pub fn charge(&mut self, copied_bytes: usize) {
        self.budget_bytes = self.budget_bytes.saturating_sub(VISIT_BYTES + copied_bytes);
    }

    /// Moves the record of a large item.
    pub fn move_record(&mut self, record: &mut Arc<[u8]>) {
        if record.len() > MAX_MOVED_BYTES || Arc::strong_count(record) > 1 {
            return self.charge(0);
        }

        self.charge(record.len());
        let copy = Arc::from(&record[..]);
        self.old_records.push(std::mem::replace(record, copy));
    }

    /// Moves the nodes of a subtree, from the row of rank `start` on. Returns the higher rank at
    /// which to continue, or `None` at the end of the subtree.
    pub(in crate::types::collection) fn move_tree(
        &mut self,
        node: &mut Arc<Node>,
        start: usize,
    ) -> Option<usize> {
        let Some(unshared) = Arc::get_mut(node) else {
            self.charge(0);
            return None;
        };

        // The children come first, because a moved parent shares them with its original.
        if let Node::Inner(inner) = unshared
            && let Some(rank) = self.move_children(&mut inner.children, start)
        {
            return Some(rank);
        }
        self.move_node(node);
        None
    }

    fn move_children(&mut self, children: &mut [Child], start: usize) -> Option<usize> {
        let mut end = 0;
        for child in children {
            let first = end;
            end += child.rows;
            if end <= start {
                continue;
            }

            if first > start && self.is_spent() {
                return Some(first);
            }
            if let Some(rank) = self.move_tree(&mut child.node, start.saturating_sub(first)) {
                return Some(first + rank);
            }
        }
        None
    }

    fn move_node(&mut self, node: &mut Arc<Node>) {
        let size_of_child = |child: &Child| size_of::<Child>() + child.low.name().bytes.len();
        let node_bytes = match &**node {
            Node::Leaf(leaf) => leaf.bytes.capacity(),
            Node::Inner(inner) => inner.children.iter().map(size_of_child).sum(),
        };
        if node_bytes > MAX_MOVED_BYTES {
            return self.charge(0);
        }

        self.charge(node_bytes);
        let copy = match &**node {
            Node::Leaf(leaf) => Node::Leaf(leaf.moved()),
            Node::Inner(inner) => Node::Inner(inner.clone()),
        };
        self.old_nodes.push(std::mem::replace(node, Arc::new(copy)));
    }
}
