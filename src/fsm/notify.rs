//! The keyspace notifications of the store, and of the commands that are no calls.

use bytes::Bytes;

use super::Fsm;
use super::execute::Execution;
use super::item::Item;
use super::store::Store;
use crate::collection::Kind;
use crate::request::Key;
use crate::request::event::Event;
use crate::request::notification::Classes;
use crate::request::tracking::Writer;

impl Fsm {
    /// The keyspace notifications that the cluster sends.
    pub fn notified_classes(&self) -> Classes {
        self.store.classes
    }

    /// Names the client of the next entry in the events.
    pub fn set_writer(&mut self, writer: Option<Writer>) {
        if std::mem::replace(&mut self.store.writer, writer).is_some() {
            self.store.events.emit(|| Event::Writer(None));
        }
    }
}

impl Store {
    #[inline]
    pub(super) fn notifies(&self) -> bool {
        self.classes.are_wanted(&self.events)
    }

    #[inline]
    pub(super) fn notify(&mut self, class: char, event: &'static str, key: &Key) {
        if self.notifies() {
            self.classes.notify(&mut self.events, class, event, key);
        }
    }

    /// Announces the end of a key that is about to be removed or replaced, if it has expired.
    #[cold]
    pub(super) fn notify_if_due(&mut self, db: u8, name: &[u8]) {
        let key = &Key { db, name: Bytes::copy_from_slice(name) };
        let Some(item) = self.find(key).filter(|item| !item.is_live(self.due_ms)) else { return };
        if item.end_ms() == item.deadline_ms() {
            self.notify('x', "expired", key);
        } else {
            self.notify('h', "hexpired", key);
            self.notify('g', "del", key);
        }
    }
}

impl Execution<'_> {
    /// The type of a live key. It is looked up only if notifications need it.
    #[inline]
    pub(super) fn notified_kind(&self, key: &Key) -> Option<Kind> {
        self.store.notifies().then(|| self.view().find_live(key).map(Item::kind)).flatten()
    }

    /// Announces that a value of type `old` was replaced, if there was one.
    pub(super) fn notify_replaced(&mut self, old: Option<Kind>, key: &Key) {
        let kinds = [old, self.notified_kind(key)];
        self.store.classes.notify_replaced(&mut self.store.events, kinds, key);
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
