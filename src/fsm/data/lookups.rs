//! A record of the keys that commands read, from which the group counts hits, misses and uses.
//!
//! Only the execution knows whether a key existed at its place in a transaction, and which keys SORT
//! has reached by a pattern. The record is off unless the group asks for it, and it belongs to no
//! state that nodes share.

use std::cell::{Cell, RefCell};

use crate::request::Key;

/// The memory of a longer record is freed after its request.
const MAX_KEPT_LOOKUPS: usize = 64;

/// A key that a command has read.
#[derive(Debug)]
pub(crate) struct Lookup {
    /// The position of the command in its batch.
    pub position: usize,
    pub key: Key,
    pub is_found: bool,
    /// Whether the command names the key, which a pattern of SORT doesn't.
    pub is_named: bool,
}

/// The record. It has cells, because reads have no mutable access to their store.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    is_on: Cell<bool>,
    /// The position of the running command in its batch.
    position: Cell<usize>,
    recorded: RefCell<Vec<Lookup>>,
}

impl Lookups {
    /// Begins to record.
    pub fn begin(&self) {
        self.is_on.set(true);
    }

    /// Stops recording, and returns the lookups in the order of their commands.
    pub fn end(&self) -> Vec<Lookup> {
        self.is_on.set(false);
        self.recorded.take()
    }

    /// Takes back what [`Self::end`] has returned, so that the next record needs no allocation.
    pub fn reuse(&self, mut lookups: Vec<Lookup>) {
        if lookups.capacity() <= MAX_KEPT_LOOKUPS {
            lookups.clear();
            self.recorded.replace(lookups);
        }
    }

    #[inline]
    pub(in crate::fsm) fn is_on(&self) -> bool {
        self.is_on.get()
    }

    /// Notes that the next lookups belong to the command at this position.
    #[inline]
    pub(in crate::fsm) fn move_to(&self, position: usize) {
        self.position.set(position);
    }

    /// Records a key that the running command names.
    pub(in crate::fsm) fn add_named(&self, key: &Key, is_found: bool) {
        self.add(key.clone(), is_found, true);
    }

    /// Records a key that the running command has reached by a pattern.
    pub(in crate::fsm) fn add_unnamed(&self, key: Key, is_found: bool) {
        self.add(key, is_found, false);
    }

    fn add(&self, key: Key, is_found: bool, is_named: bool) {
        if self.is_on() {
            let position = self.position.get();
            self.recorded.borrow_mut().push(Lookup { position, key, is_found, is_named });
        }
    }
}
