//! Remembers which entry a thread applies, so that a panic can name it.
//!
//! A committed entry that makes one node panic does that to all, and again at each start. The
//! operator then needs its index. Neither the router nor the group reads this.

use std::cell::Cell;

use crate::raft::Index;

thread_local! {
    static INDEX: Cell<Option<Index>> = const { Cell::new(None) };
}

/// Says that this thread applies an entry, until it is dropped.
pub struct Applying(());

impl Applying {
    pub fn begin(index: Index) -> Self {
        INDEX.set(Some(index));
        Self(())
    }

    /// The index of the entry that this thread applies now, if there is one.
    pub fn index() -> Option<Index> {
        INDEX.get()
    }
}

impl Drop for Applying {
    fn drop(&mut self) {
        INDEX.set(None);
    }
}
