//! The sixteen databases, the hidden one, and their totals.
//!
//! A large database is cleared by replacing it with an empty one. The totals drop at once, and
//! [`Store::reclaim`] frees the memory step by step.
//!
//! While a snapshot is taken, its [`Walk`] gets each item before the item changes, and each
//! database that is cleared.
//!
//! The store doesn't know the time. It keeps an expired item like any other until it is removed,
//! and [`execute`](crate::fsm::execution::execute) hides it from commands.

mod defragment;
mod due;
mod grace;
mod notify;
mod usage;
mod walking;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::database::{Database, Totals};
use super::expiry::{ExpiryEntry, ExpiryIndex};
use super::footprint::Footprint;
use super::form::Form;
use super::hash_table::ItemPosition;
use super::hasher::Hasher;
use super::heap::COMPACTION_STEPS_PER_WRITE;
use super::item::{Item, NEVER, NewItem};
use super::key_hash::KeyHash;
use super::lookups::Lookups;
use super::removals::Removals;
use super::walk::{Piece, Walk};
use crate::request::event::{Event, Events};
use crate::request::notification::{ALL_SHARDS, Classes, SETTING};
use crate::request::shards::ShardState;
use crate::request::tracking::Writer;
use crate::request::{DATABASES, Expected, Key, max_answer_bytes};
use crate::types::base::key::HIDDEN;
use crate::types::hidden::backups;
use crate::types::hidden::import::Mode;
use crate::util::format::Format;
pub(crate) use defragment::DefragCursor;
pub(crate) use usage::UsedKey;

/// A database with at most this many keys is cleared key by key. This takes no longer than writing
/// the keys did.
const SMALL_DATABASE_KEYS: u64 = 4096;

/// A database that takes more memory is not cleared key by key, because freeing the memory takes
/// time.
const SMALL_DATABASE_BYTES: u64 = 32 << 20;

/// The result of looking a name up in its database. Any write to that database makes it invalid.
#[derive(Debug, Clone, Copy)]
pub(in crate::fsm) struct KeyLocation {
    key_hash: KeyHash,
    /// `None` if no item has this name, not even an expired one.
    pub(super) found: Option<ItemPosition>,
}

/// All databases.
#[derive(Debug, Default)]
pub struct Store {
    hasher: Hasher,
    /// Ends with the last database that was used, because every entry visits them all. They are boxed
    /// so that the absent ones before the hidden database share a few cache lines.
    databases: Vec<Option<Box<Database>>>,
    /// Cleared databases whose memory [`Store::reclaim`] has to free.
    pub(super) garbage: Vec<Database>,
    /// Pieces of cancelled snapshots whose memory [`Store::reclaim`] has to free.
    pub(super) garbage_pieces: VecDeque<Piece>,
    /// The number of the latest snapshot.
    pub(super) last_snapshot: u32,
    pub(in crate::fsm) walk: Option<Walk>,
    /// The totals of a snapshot that is being loaded, if this empty store stands in for it.
    pub(in crate::fsm) unloaded: Totals,
    /// Whether a long list of keys is being deleted. All clients wait for it, and compaction would
    /// move items that it is about to delete.
    pub(in crate::fsm) defers_compaction: bool,
    /// Whether memory is scarce. [`Store::reclaim`] passes that on to the heaps.
    pub(in crate::fsm) is_tight: bool,
    /// The steps of compaction that [`Store::reclaim`] has to make up for.
    deferred_steps: usize,
    /// Whether no listener needs [`Event::Changed`] and [`Event::Removed`].
    pub(in crate::fsm) omits_changes: bool,
    pub(in crate::fsm) events: Events,
    /// The number of changes of keys since this store was made. It isn't a part of the state.
    pub(in crate::fsm) change_count: u64,
    pub(crate) lookups: Lookups,
    pub(in crate::fsm) removals: Removals,
    /// A copy of the hidden setting for keyspace notifications.
    pub(in crate::fsm) classes: Classes,
    /// The further classes that this node alone sends. They affect no data.
    pub(in crate::fsm) own_classes: Classes,
    /// A copy of the hidden setting by which subscribers get those of all shards.
    pub(in crate::fsm) notifies_all_shards: bool,
    /// A copy of the hidden time of the last backup, in milliseconds since 1970, or 0.
    pub(in crate::fsm) last_backup_ms: u64,
    /// The time of the last [`Store::remove_due`]. Only notifications depend on it.
    pub(super) due_ms: u64,
    /// The time by which keys outlive their expiry times. It is 0 unless an import follows its
    /// source.
    pub(in crate::fsm) grace_ms: u64,
    /// The mode of the import that has begun and not ended, if there is one.
    pub(in crate::fsm) import_mode: Option<Mode>,
    /// Whether a command of that import has failed, or stored nothing.
    pub(in crate::fsm) has_import_failures: bool,
    /// The number of imports that have ended without such a command since this store was made. It isn't
    /// a part of the state.
    pub(in crate::fsm) whole_imports: u64,
    /// The number of steps of imports since this store was made. It isn't a part of the state either.
    pub(in crate::fsm) import_steps: u64,
    /// A copy of the hidden state of a shard.
    pub(in crate::fsm) shard_state: Option<Arc<ShardState>>,
    /// The client of the current entry.
    pub(in crate::fsm) writer: Option<Writer>,
}

impl Store {
    fn note_change(&mut self, db: u8, name: &[u8], event: impl FnOnce(Key) -> Event) {
        self.change_count += 1;
        if db == HIDDEN {
            self.update_grace(name);
        }
        if !self.omits_changes {
            self.events.emit(|| event(Key { db, name: Bytes::copy_from_slice(name) }));
        }
    }

    /// The hash functions that all databases use.
    pub fn hasher(&self) -> &Hasher {
        &self.hasher
    }

    /// Changes the hash functions, unless there are keys, which could no longer be found.
    pub fn set_hasher(&mut self, hasher: Hasher) {
        if self.totals() == Totals::default() {
            self.hasher = hasher;
            self.removals.forget_all();
            self.databases = Vec::new();
        }
    }

    /// Finds a key, even if it has expired but is not removed yet.
    pub fn find(&self, key: &Key) -> Option<Item<'_>> {
        let slots = &self.database(key.db)?.slots;
        slots.find(slots.key_hash(&key.name), &key.name).map(|found| slots.get(found))
    }

    /// Whether a key may have had a higher version than this, even if it is absent now.
    pub(in crate::fsm) fn was_stored_after(&self, key: &Key, version: u64) -> bool {
        let removed_version = self.removals.last_version(key.db, self.hasher.key_hash(&key.name));
        removed_version > version || self.find(key).is_some_and(|item| item.version() > version)
    }

    /// The item of this rank in a database, even if it has expired. The order differs between nodes.
    pub(in crate::fsm) fn item_at(&self, db: u8, rank: u64) -> Option<Item<'_>> {
        self.database(db)?.slots.item_at(rank)
    }

    /// Loads keys that will be used next into the CPU caches.
    pub fn prefetch(&self, keys: &Expected) {
        // For a single key, there is nothing to load in parallel.
        if keys.count() > 1
            && let Some(database) = self.database(keys.db)
        {
            database.slots.prefetch(keys);
        }
    }

    /// Stores an item, which replaces an item with the same name.
    pub fn put(&mut self, db: u8, new_item: &NewItem) {
        self.put_at(db, None, new_item);
    }

    /// Stores an item whose name has this hash, unless it exists. Returns whether it was absent.
    pub(in crate::fsm) fn put_if_absent(
        &mut self,
        db: u8,
        key_hash: KeyHash,
        item: &NewItem,
    ) -> bool {
        let database = database_or_new(&mut self.databases, db, &self.hasher);
        if database.slots.find(key_hash, item.name).is_some() {
            return false;
        }
        self.put_at(db, Some(KeyLocation { key_hash, found: None }), item);
        true
    }

    /// Makes room for this many further keys in the slot of a hash.
    pub(in crate::fsm) fn reserve(&mut self, db: u8, key_hash: KeyHash, further_keys: usize) {
        database_or_new(&mut self.databases, db, &self.hasher)
            .slots
            .reserve(key_hash, further_keys);
    }

    /// Looks a key up for a write. Returns `None` if its database doesn't exist yet.
    pub(in crate::fsm) fn place_of(&self, key: &Key) -> Option<KeyLocation> {
        Some(look_up(self.database(key.db)?, &key.name))
    }

    /// Does what [`Self::put`] does. If the place of the name is given, it isn't looked up again.
    pub(super) fn put_at(&mut self, db: u8, place: Option<KeyLocation>, new_item: &NewItem) {
        if new_item.form == Form::PLAIN {
            return self.put_record(db, place, new_item);
        }
        self.put_rows_at(db, place, new_item, None);
    }

    /// Does the same for a collection, which is packed if it is small. `known` has its packed rows, if
    /// they exist already.
    pub(super) fn put_rows_at(
        &mut self,
        db: u8,
        place: Option<KeyLocation>,
        new_item: &NewItem,
        known: Option<&[u8]>,
    ) {
        if db != HIDDEN
            && let Some(value) = &new_item.packed_value(known)
        {
            let packed = NewItem { value, is_packed: true, tree: None, record: None, ..*new_item };
            return self.put_record(db, place, &packed);
        }
        self.put_record(db, place, new_item);
    }

    fn put_record(&mut self, db: u8, place: Option<KeyLocation>, new_item: &NewItem) {
        let is_setting = db == HIDDEN && self.cache_setting(new_item);
        if !is_setting && self.notifies() {
            self.notify_if_due(db, new_item.name);
        }

        let database = database_or_new(&mut self.databases, db, &self.hasher);
        let KeyLocation { key_hash, found } =
            place.unwrap_or_else(|| look_up(database, new_item.name));
        debug_assert_eq!(found, look_up(database, new_item.name).found, "the place is outdated");
        let found = match found {
            Some(found) => {
                unregister(database, db, key_hash, found, self.walk.as_mut());
                if let Some(walk) = &mut self.walk
                    && new_item.tree.is_none()
                {
                    walk.count_retained_tree(db, new_item.name);
                }
                database.slots.replace(key_hash, found, new_item);
                found
            }
            None => database.slots.insert(key_hash, new_item),
        };
        database.register(db, key_hash, found);
        self.note_change(db, new_item.name, Event::Changed);
    }

    /// Updates the copy of a hidden setting. Returns false if the item isn't one that has a copy.
    fn cache_setting(&mut self, item: &NewItem) -> bool {
        if item.name == SETTING.as_bytes() {
            self.classes = Classes::parse(item.value).unwrap_or_default();
        } else if item.name == ALL_SHARDS.as_bytes() {
            self.notifies_all_shards = item.value == b"yes";
        } else if item.name == backups::KEY.as_bytes() {
            self.last_backup_ms = backups::time_in(item.value);
        } else if item.name == ShardState::KEY.as_bytes() {
            self.shard_state =
                ShardState::from_stored(item.value.to_vec().into()).ok().map(Arc::new);
        } else {
            return false;
        }
        true
    }

    /// Deletes a key. Returns whether it existed.
    pub fn remove(&mut self, db: u8, name: &[u8]) -> bool {
        if self.notifies() {
            self.notify_if_due(db, name);
        }

        let Some(Some(database)) = self.databases.get_mut(usize::from(db)) else { return false };
        let key_hash = database.slots.key_hash(name);
        let Some(found) = database.slots.find(key_hash, name) else { return false };

        self.removals.add(db, key_hash, database.slots.get(found).version());
        unregister(database, db, key_hash, found, self.walk.as_mut());
        if let Some(walk) = &mut self.walk {
            walk.count_retained_tree(db, name);
        }
        database.slots.remove(found);

        if self.defers_compaction {
            self.deferred_steps += COMPACTION_STEPS_PER_WRITE;
        } else {
            database.slots.compact(COMPACTION_STEPS_PER_WRITE);
        }
        self.note_change(db, name, Event::Removed);
        true
    }

    /// Takes a key out of a scratch store. That is no change of the key, so nothing records it.
    pub(in crate::fsm) fn discard(&mut self, key: &Key) {
        let Some(database) = self.database_mut(key.db) else { return };
        let KeyLocation { key_hash, found: Some(found) } = look_up(database, &key.name) else {
            return;
        };

        database.unregister(key.db, key_hash, found);
        database.slots.remove(found);
        if key.db == HIDDEN {
            self.update_grace(&key.name);
        }
    }

    /// Changes the expiry time and the version of an existing key.
    pub fn set_deadline(&mut self, key: &Key, deadline_ms: u64, version: u64) {
        let Some(Some(database)) = self.databases.get_mut(usize::from(key.db)) else { return };
        let key_hash = database.slots.key_hash(&key.name);
        let Some(found) = database.slots.find(key_hash, &key.name) else { return };

        unregister(database, key.db, key_hash, found, self.walk.as_mut());
        database.slots.set_deadline(key_hash, found, deadline_ms, version);
        database.register(key.db, key_hash, found);
        self.note_change(key.db, &key.name, Event::Changed);
    }

    /// Takes a step towards an empty database. Returns the memory that this has freed, or `None`
    /// if no more steps are needed.
    ///
    /// A large database is replaced in one step. A small one loses one key per step and keeps its
    /// hash table, which takes over 1 MiB even when it is empty. Otherwise a client that sets a key
    /// and clears the database, again and again, would allocate a new table each time.
    pub fn clear_some(&mut self, db: u8) -> Option<usize> {
        if !self.is_cleared_key_by_key(db) {
            let database = self.databases[usize::from(db)].take()?;
            match &mut self.walk {
                Some(walk) => walk.add_cleared(db, *database),
                None => self.garbage.push(*database),
            }
            return None;
        }

        let item = self.database(db)?.slots.choose(0, 0)?;
        let name = item.name().to_vec();
        let freed_bytes = item.weight_bytes();

        // One event stands for all keys.
        let events = std::mem::take(&mut self.events);
        self.remove(db, &name);
        self.events = events;
        Some(freed_bytes as usize)
    }

    /// Whether [`Self::clear_some`] removes single keys, because the database is small.
    pub(crate) fn is_cleared_key_by_key(&self, db: u8) -> bool {
        let totals = self.totals_of(db);
        totals.keys <= SMALL_DATABASE_KEYS && totals.size.weight_bytes <= SMALL_DATABASE_BYTES
    }

    /// Frees memory of cleared databases and cancelled snapshots, about as much as `budget_keys`
    /// keys take, and compacts the memory of the others. Returns whether there is more to do.
    pub fn reclaim(&mut self, budget_keys: usize) -> bool {
        let mut freed_keys = 0;
        while freed_keys < budget_keys
            && let Some(piece) = self.garbage_pieces.pop_front()
        {
            freed_keys += piece.keys();
        }

        while freed_keys < budget_keys
            && let Some(database) = self.garbage.last_mut()
        {
            // Freeing a part without keys takes time, too.
            match database.free_some() {
                Some(keys) => freed_keys += keys.max(1),
                None => drop(self.garbage.pop()),
            }
        }

        if self.defers_compaction {
            return true;
        }
        // Without these further steps, repeated long deletions would make holes faster than they go.
        let catch_up_steps =
            self.deferred_steps.min(budget_keys.saturating_mul(2 * COMPACTION_STEPS_PER_WRITE));
        self.deferred_steps -= catch_up_steps;
        let steps = budget_keys.saturating_sub(freed_keys).max(catch_up_steps);

        let mut needs_compaction = false;
        for database in self.databases.iter_mut().flatten() {
            database.slots.heap.is_tight = self.is_tight;
            needs_compaction |= database.slots.compact(steps);
            needs_compaction |= database.slots.heap.garbage.free_some(budget_keys);
        }
        needs_compaction || !self.garbage.is_empty() || !self.garbage_pieces.is_empty()
    }

    /// Removes keys whose expiry time is not after `now_ms`, at most `limit`. The order is that of
    /// expiry time, database, key hash and name. Returns the number of removed keys.
    pub fn remove_due(&mut self, now_ms: u64, limit: usize) -> usize {
        self.due_ms = now_ms;
        for removed in 0..limit {
            let Some((due, db)) = self.first_due(Database::first_ending) else {
                return removed;
            };
            if due.deadline_ms > now_ms {
                return removed;
            }

            let database = self.database(db).expect("the expiry time came from this database");
            let item = database.find_due(due);
            let name = item.expect("every entry belongs to a stored item").name().to_vec();
            self.remove(db, &name);
        }
        limit
    }

    /// The earliest of the entries that `first_of` finds in all databases.
    pub(super) fn first_due(
        &self,
        first_of: impl Fn(&Database) -> Option<ExpiryEntry>,
    ) -> Option<(ExpiryEntry, u8)> {
        let mut first: Option<(ExpiryEntry, u8)> = None;
        for (db, database) in self.databases.iter().enumerate() {
            if let Some(due) = database.as_deref().and_then(&first_of)
                && first.is_none_or(|(earlier, _)| due.deadline_ms < earlier.deadline_ms)
            {
                first = Some((due, db as u8));
            }
        }
        first
    }

    /// Whether a client's key has an expiry time.
    pub(in crate::fsm) fn has_volatile_keys(&self) -> bool {
        (0..DATABASES)
            .filter_map(|db| self.database(db))
            .any(|database| database.expiry.count() > 0)
    }

    /// The earliest expiry time of all keys and members.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let first = |index: &ExpiryIndex| index.first().map_or(NEVER, |due| due.deadline_ms);
        let databases = self.databases.iter().flatten();
        databases
            .map(|database| first(&database.expiry).min(first(&database.member_expiry)))
            .min()
            .filter(|&ms| ms != NEVER)
    }

    /// The number of keys in a database that have not expired at `now_ms`.
    pub fn count_live(&self, db: u8, now_ms: u64) -> u64 {
        self.database(db)
            .map_or(0, |database| database.totals.keys - database.count_ended(now_ms) as u64)
    }

    /// The number and the size of the keys in a slot of database 0, with those that have expired but are not removed yet.
    pub fn size_of_slot(&self, slot: usize) -> (usize, Footprint) {
        self.database(0).map(|database| database.slots.size_of(slot)).unwrap_or_default()
    }

    /// The number of keys in a database that have an expiry time and have not expired at `now_ms`.
    pub fn count_expiring(&self, db: u8, now_ms: u64) -> u64 {
        self.database(db)
            .map_or(0, |database| (database.count_ending() - database.count_ended(now_ms)) as u64)
    }

    /// Lists the names of a database's items from a cursor on, if `is_wanted` accepts them, and
    /// returns the next cursor; see [`Slots::scan`](super::hash_table::Slots::scan).
    pub fn scan(
        &self,
        db: u8,
        cursor: u64,
        count: u32,
        mut is_wanted: impl FnMut(Item) -> bool,
    ) -> (u64, Vec<Bytes>) {
        let Some(database) = self.database(db) else { return (0, Vec::new()) };
        let mut names = Vec::new();
        let mut names_bytes = 0;
        let next = database.slots.scan(cursor, count, |item| {
            // An answer with more names is dropped anyway.
            if names_bytes <= max_answer_bytes(Format::V3) && is_wanted(item) {
                names_bytes += item.name().len();
                names.push(Bytes::copy_from_slice(item.name()));
            }
        });
        (next, names)
    }

    /// Number of items that compaction has moved in a database. Writes cause such moves.
    pub fn moved_items(&self, db: u8) -> usize {
        self.database(db).map_or(0, |database| database.slots.moved_items)
    }

    /// The totals of a database.
    pub fn totals_of(&self, db: u8) -> Totals {
        self.database(db).map(|database| database.totals).unwrap_or_default()
    }

    /// The size of all keys of clients.
    #[inline]
    pub fn size(&self) -> Footprint {
        let mut sum = self.unloaded.size;
        for database in self.databases.iter().take(DATABASES.into()).flatten() {
            sum += database.totals.size;
        }
        sum
    }

    /// The totals of all databases together.
    pub fn totals(&self) -> Totals {
        let mut sum = self.unloaded;
        for (db, database) in self.databases.iter().enumerate() {
            if let Some(database) = database {
                sum.include(db, database.totals);
            }
        }
        sum
    }

    pub(super) fn database(&self, db: u8) -> Option<&Database> {
        self.databases.get(usize::from(db))?.as_deref()
    }

    pub(super) fn database_mut(&mut self, db: u8) -> Option<&mut Database> {
        self.databases.get_mut(usize::from(db))?.as_deref_mut()
    }
}

#[inline]
fn database_or_new<'a>(
    databases: &'a mut Vec<Option<Box<Database>>>,
    db: u8,
    hasher: &Hasher,
) -> &'a mut Database {
    if usize::from(db) >= databases.len() {
        databases.resize_with(usize::from(db) + 1, || None);
    }
    databases[usize::from(db)].get_or_insert_with(|| Box::new(Database::new(*hasher)))
}

fn look_up(database: &Database, name: &[u8]) -> KeyLocation {
    let key_hash = database.slots.key_hash(name);
    KeyLocation { key_hash, found: database.slots.find(key_hash, name) }
}

/// Removes an item from the totals and the index of its database, before it changes or is deleted.
/// A snapshot that is being taken gets the item first.
fn unregister(
    database: &mut Database,
    db: u8,
    key_hash: KeyHash,
    found: ItemPosition,
    walk: Option<&mut Walk>,
) {
    database.unregister(db, key_hash, found);
    if let Some(walk) = walk {
        walk.before_write(db, database.slots.get(found), database.slots.last_snapshot(found));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(db: u8, name: &str) -> Key {
        Key { db, name: name.to_owned().into() }
    }

    fn item(name: &str, deadline_ms: u64) -> NewItem<'_> {
        NewItem {
            name: name.as_bytes(),
            value: b"value",
            deadline_ms,
            version: 1,
            ..NewItem::default()
        }
    }

    #[test]
    fn the_totals_return_to_zero() {
        let mut store = Store::default();
        for (i, name) in ["a", "b", "c"].into_iter().enumerate() {
            store.put(0, &item(name, NEVER));
            store.put(3, &item(name, i as u64 + 5));
            store.put(3, &item(name, i as u64 + 6));
            store.set_deadline(&key(0, name), 9, 2);
            store.set_deadline(&key(3, name), NEVER, 3);
        }
        assert_eq!(store.totals().keys, 6);
        assert_eq!(store.totals().size.weight_bytes, 6 * (72 + 1 + 5) + 3 * 24);

        for name in ["a", "b", "c"] {
            assert!(store.remove(3, name.as_bytes()));
            assert!(!store.remove(3, name.as_bytes()));
        }
        store.remove_due(9, 64);
        assert_eq!(store.totals(), Totals::default());
        assert_eq!(store.next_deadline_ms(), None);
    }

    #[test]
    fn keys_expire_in_the_order_of_expiry_time_then_database() {
        let mut store = Store::default();
        store.put(2, &item("x", 5));
        store.put(1, &item("y", 5));
        store.put(1, &item("z", 4));

        let mut order = Vec::new();
        while store.totals().keys > 0 {
            store.remove_due(5, 1);
            order.push(
                ["z", "y", "x"].map(|name| (1..3).any(|db| store.find(&key(db, name)).is_some())),
            );
        }
        assert_eq!(order, [[false, true, true], [false, false, true], [false; 3]]);
    }

    #[test]
    fn a_cleared_database_is_empty_at_once_and_freed_step_by_step() {
        let mut store = Store::default();
        for i in 0..10_000 {
            store.put(0, &item(&format!("{i}"), i + 1));
        }
        store.put(1, &item("stays", NEVER));

        assert_eq!(store.clear_some(0), None);
        assert_eq!(store.totals().keys, 1);
        assert_eq!((store.count_live(0, 0), store.next_deadline_ms()), (0, None));

        store.put(0, &item("new", NEVER));
        let slices = (1..).find(|_| !store.reclaim(500)).unwrap();
        assert!((20..=60).contains(&slices), "{slices}");
        assert!(store.find(&key(0, "new")).is_some());
    }
}
