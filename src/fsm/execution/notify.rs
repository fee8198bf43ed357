//! The keyspace notifications of the commands that aren't calls.
//!
//! Each node makes them for its own subscribers while it applies an entry. An eviction is
//! recognised by its shape: a `Chain` that deletes the key whose version it tests.

use super::execute::Execution;
use crate::fsm::data::item::Item;
use crate::request::Key;
use crate::types::collection::Kind;

impl Execution<'_> {
    /// The type of a live key. It is looked up only if notifications need it.
    #[inline]
    pub(super) fn notified_kind(&self, key: &Key) -> Option<Kind> {
        if !self.store.notifies() {
            return None;
        }
        self.view().find_live(key).map(Item::kind)
    }

    /// Announces that a value of type `old` was replaced, if there was one.
    pub(super) fn notify_replaced(&mut self, old: Option<Kind>, key: &Key) {
        let kinds = [old, self.notified_kind(key)];
        self.store.sent_classes().notify_replaced(&mut self.store.events, kinds, key);
    }

    /// Deletes a key, and announces its deletion or its eviction if it existed.
    pub(super) fn delete_and_notify(&mut self, key: &Key) -> bool {
        let (class, event) = if self.is_evicting { ('e', "evicted") } else { ('g', "del") };
        self.delete_as(class, event, key)
    }

    /// Deletes a key, and announces that by this event if it existed.
    pub(super) fn delete_as(&mut self, class: char, event: &'static str, key: &Key) -> bool {
        let existed = self.delete(key);
        if existed {
            self.store.notify(class, event, key);
        }
        existed
    }
}
