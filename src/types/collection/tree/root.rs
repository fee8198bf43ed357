//! The root of a tree, which its rows either own or share with their clones.

use std::ops::Deref;
use std::sync::Arc;

use super::Node;
use crate::types::collection::leaf::Leaf;
use crate::types::collection::packed::Packed;

/// The root of a tree. Most collections are one small leaf, which lives only as long as a command. It
/// is cheaper to copy that for a rare clone than to allocate a shared node for each command.
#[derive(Debug, Clone)]
pub enum Root {
    Owned(Node),
    Shared(Arc<Node>),
    /// It is unpacked when its node is first needed.
    Packed(Box<Packed>),
}

impl Deref for Root {
    type Target = Node;

    #[inline]
    fn deref(&self) -> &Node {
        match self {
            Self::Owned(node) => node,
            Self::Shared(node) => node,
            Self::Packed(packed) => packed.unpacked(),
        }
    }
}

impl Root {
    /// A root that is this leaf.
    pub fn of(leaf: Leaf) -> Self {
        Self::Owned(Node::Leaf(leaf))
    }

    /// Returns the node for a write, after copying it if a clone shares it.
    pub fn make_mut(&mut self) -> &mut Node {
        match self {
            Self::Owned(node) => node,
            Self::Shared(node) => Arc::make_mut(node),
            Self::Packed(_) => unreachable!("the rows were unpacked for the write"),
        }
    }

    /// Lets clones share the node from now on.
    pub fn share(&mut self) {
        *self = Self::Shared(self.take());
    }

    /// Takes the node, and leaves an empty tree.
    pub fn take(&mut self) -> Arc<Node> {
        match std::mem::replace(self, Self::of(Leaf::default())) {
            Self::Owned(node) => Arc::new(node),
            Self::Shared(node) => node,
            Self::Packed(packed) => Arc::new(Node::Leaf(packed.into_leaf())),
        }
    }
}
