//! Records keyspace notifications, and announces the keys that have expired.

use bytes::Bytes;

use super::Store;
use crate::request::Key;
use crate::request::notification::Classes;

impl Store {
    /// The classes of notifications that this node's subscribers get.
    #[inline]
    pub(in crate::fsm) fn sent_classes(&self) -> Classes {
        self.classes.union(self.own_classes)
    }

    #[inline]
    pub(in crate::fsm) fn notifies(&self) -> bool {
        self.sent_classes().are_wanted(&self.events)
    }

    #[inline]
    pub(in crate::fsm) fn notify(&mut self, class: char, event: &'static str, key: &Key) {
        if self.notifies() {
            self.sent_classes().notify(&mut self.events, class, event, key);
        }
    }

    /// Records the notifications for a key's expiry, if the key has expired. It is called just
    /// before the key is removed or replaced.
    #[cold]
    pub(super) fn notify_if_due(&mut self, db: u8, name: &[u8]) {
        let key = &Key { db, name: Bytes::copy_from_slice(name) };
        let Some(item) = self.find(key).filter(|item| !item.is_live(self.due_ms)) else { return };
        if item.end_ms() == item.deadline_ms() {
            self.notify('x', "expired", key);
        } else {
            // The key's own expiry time hasn't come. It is gone because its last field has expired.
            self.notify('h', "hexpired", key);
            self.notify('g', "del", key);
        }
    }
}
