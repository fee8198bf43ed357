//! Takes the values of keys out of the store for a call, and stores them again.

use super::form::Form;
use super::item::{NEVER, NewItem};
use super::store::{KeyLocation, Store};
use crate::request::Key;
use crate::types::collection::{Name, Rows};
use crate::types::{Content, Object, forget_expired_ids};
use crate::util::format::Format;

impl Store {
    /// Opens a live key for a write. The caller has to give the object back, or to write the key.
    ///
    /// The store gives up a tree, so that it is edited without a copy. It keeps one that a snapshot
    /// still has to take.
    pub(in crate::fsm) fn lend(&mut self, key: &Key, now_ms: u64) -> Option<Object> {
        self.lend_at(key, self.place_of(key)?, now_ms)
    }

    /// Does the same for a key whose place is known.
    pub(in crate::fsm) fn lend_at(
        &mut self,
        key: &Key,
        place: KeyLocation,
        now_ms: u64,
    ) -> Option<Object> {
        let slots = &self.database(key.db)?.slots;
        let found = place.found?;
        let item = slots.get(found);
        if !item.is_live(now_ms) {
            return None;
        }

        let object = item.object();
        let is_needed = match &self.walk {
            Some(walk) => walk.needs(key.db, item, slots.last_snapshot(found)),
            None => false,
        };
        if item.has_tree() && !is_needed {
            self.database_mut(key.db)?.slots.set_tree(found, None);
        }
        Some(object)
    }

    /// Takes back an object that wasn't changed.
    pub(in crate::fsm) fn give_back(&mut self, key: &Key, object: Object) {
        if let Content::Rows(_, rows) = &object.content
            && let Some(slots) = self.database_mut(key.db).map(|database| &mut database.slots)
            && let Some(found) = slots.find(slots.key_hash(&key.name), &key.name)
            && slots.get(found).has_tree()
        {
            slots.set_tree(found, Some(rows));
        }
    }

    /// Stores an object. A collection without rows deletes its key.
    pub(in crate::fsm) fn put_object(
        &mut self,
        key: &Key,
        object: Object,
        version: u64,
        format: Format,
    ) {
        self.put_object_at(key, None, object, version, format);
    }

    /// Does the same for a key whose place may be known.
    pub(in crate::fsm) fn put_object_at(
        &mut self,
        key: &Key,
        place: Option<KeyLocation>,
        object: Object,
        version: u64,
        format: Format,
    ) {
        let deadline_ms = object.expiry_ms.unwrap_or(NEVER);
        let item = NewItem { name: &key.name, deadline_ms, version, ..NewItem::default() };
        match object.content {
            Content::String(value) => {
                self.put_at(key.db, place, &NewItem { value: &value, ..item })
            }
            Content::Rows(_, rows) if rows.is_empty() => _ = self.remove(key.db, &key.name),
            Content::Rows(kind, rows) => {
                let (form, value) = Form::of(kind, &rows, format);
                let tree = form.is_tree().then_some(&rows);
                let item = NewItem { value: &value, form, tree, ..item };
                self.put_rows_at(key.db, place, &item, rows.packed_bytes());
            }
        }
    }

    /// Removes members whose expiry time is not after `now_ms`, at most `limit`, and returns their
    /// number. Their keys get this version.
    pub(in crate::fsm) fn remove_due_members(
        &mut self,
        now_ms: u64,
        version: u64,
        limit: usize,
        format: Format,
    ) -> usize {
        let mut removed = 0;
        while removed < limit
            && let Some((due, db)) = self.first_due(|database| database.member_expiry.first())
            && due.deadline_ms <= now_ms
        {
            let database = self.database(db).expect("the expiry time came from this database");
            let item =
                database.find_with_due_member(due).expect("every entry belongs to a stored item");
            let key = Key { db, name: item.name().to_vec().into() };

            let Some(mut object) = self.lend(&key, now_ms) else {
                // The whole key has expired.
                let existed = self.remove(db, &key.name);
                removed += usize::from(existed);
                continue;
            };

            if let Content::Rows(_, rows) = &mut object.content {
                let due = rows.due(now_ms);
                let count = due.len().min(limit - removed);
                let remove_member = |rows: &mut Rows, expiry_row: Name| {
                    rows.remove(Name::member(expiry_row.bytes));
                };
                rows.remove_range(due.start..due.start + count, remove_member);
                removed += count;
            }
            self.put_object(&key, object, version, format);
            self.notify('h', "hexpired", &key);
        }
        removed
    }

    /// Removes the idempotent ids of streams whose expiry time is not after `now_ms`, at most `limit`,
    /// and returns their number. They have counted as absent already, so a stream keeps its version,
    /// and no client is told.
    pub(in crate::fsm) fn remove_due_ids(
        &mut self,
        now_ms: u64,
        limit: usize,
        format: Format,
    ) -> usize {
        let mut removed = 0;
        while removed < limit
            && let Some((due, db)) = self.first_due(|database| database.id_expiry.first())
            && due.deadline_ms <= now_ms
        {
            let database = self.database(db).expect("the expiry time came from this database");
            let item =
                database.find_with_due_id(due).expect("every entry belongs to a stored item");
            let key = Key { db, name: item.name().to_vec().into() };
            let version = item.version();

            self.visit_before_silent_change(&key);
            let Some(mut object) = self.lend(&key, now_ms) else {
                // The whole key has expired.
                removed += usize::from(self.remove(db, &key.name));
                continue;
            };
            if let Content::Rows(_, stream) = &mut object.content {
                removed += forget_expired_ids(stream, now_ms, limit - removed);
            }

            let omitted_changes = std::mem::replace(&mut self.omits_changes, true);
            self.put_object(&key, object, version, format);
            self.omits_changes = omitted_changes;
        }
        removed
    }
}
