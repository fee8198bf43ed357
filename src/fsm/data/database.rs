//! One database: its keys, their expiry times and its totals.
//!
//! A [`Database`] has a hash table ([`Slots`]), an expiry index and three totals: the number of
//! keys, their size and their hash. Each write updates the totals, so reading them is cheap. They
//! depend only on the stored items, so they are equal on all nodes.

use super::expiry::{ExpiryEntry, ExpiryIndex};
use super::footprint::Footprint;
use super::hash_table::{ItemPosition, Slots};
use super::hasher::Hasher;
use super::item::{Item, NEVER};
use super::key_hash::KeyHash;
use crate::request::DATABASES;

/// Totals of a database, or of all databases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of keys, including expired keys that are not removed yet.
    pub keys: u64,
    /// Their size.
    pub size: Footprint,
    /// The sum of the items' hashes, modulo 2^64. It doesn't depend on the order of the items.
    pub hash: u64,
}

impl Totals {
    /// The totals of a single item with this hash.
    #[inline]
    pub(in crate::fsm) fn of(item: Item, hash: u64) -> Self {
        Self { keys: 1, size: Footprint::of(item), hash }
    }

    /// The totals as a snapshot has them, which is without the charge.
    pub(in crate::fsm) fn canonical(self) -> Self {
        Self { size: Footprint { charge_bytes: 0, ..self.size }, ..self }
    }

    pub(in crate::fsm) fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.size += other.size;
        self.hash = self.hash.wrapping_add(other.hash);
    }

    fn subtract(&mut self, other: Self) {
        self.keys -= other.keys;
        self.size -= other.size;
        self.hash = self.hash.wrapping_sub(other.hash);
    }

    /// Adds a database. The hidden one counts only for the hash.
    pub(in crate::fsm) fn include(&mut self, db: usize, other: Self) {
        if db < DATABASES.into() {
            self.keys = self.keys.saturating_add(other.keys);
            self.size += other.size;
        }
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

/// What an item adds to the totals and to the indexes of its database.
struct Share {
    totals: Totals,
    expiry: Option<ExpiryEntry>,
    /// Whether the key itself has an expiry time.
    is_volatile: bool,
    member_expiry: Option<ExpiryEntry>,
    id_expiry: Option<ExpiryEntry>,
}

/// A database.
///
/// Invariants: each item with an [end](Item::end_ms) has one entry with that time: in `expiry` if its
/// key has an expiry time, and otherwise in `emptying`. `member_expiry` has one for each hash whose
/// fields have expiry times, and `id_expiry` for each stream whose record has the expiry time of an
/// idempotent id. `totals` covers exactly the items in `slots`. A scratch store keeps neither the indexes
/// nor the hash.
#[derive(Debug)]
pub struct Database {
    pub(super) slots: Slots,
    pub(super) expiry: ExpiryIndex,
    /// The hashes that end only because all their fields expire. No `volatile-*` policy evicts them.
    emptying: ExpiryIndex,
    pub(super) member_expiry: ExpiryIndex,
    pub(super) id_expiry: ExpiryIndex,
    pub(super) totals: Totals,
}

impl Database {
    pub(super) fn new(hasher: Hasher) -> Self {
        Self {
            slots: Slots::new(hasher),
            expiry: ExpiryIndex::default(),
            emptying: ExpiryIndex::default(),
            member_expiry: ExpiryIndex::default(),
            id_expiry: ExpiryIndex::default(),
            totals: Totals::default(),
        }
    }

    /// Frees a part of the memory. Returns the number of freed keys, or `None` if nothing is left.
    pub(super) fn free_some(&mut self) -> Option<usize> {
        let has_freed = self.expiry.free_some()
            || self.emptying.free_some()
            || self.member_expiry.free_some()
            || self.id_expiry.free_some();
        if has_freed { Some(0) } else { self.slots.free_some() }
    }

    /// The entry of the item that ends first.
    #[inline]
    pub(super) fn first_ending(&self) -> Option<ExpiryEntry> {
        self.expiry.first().into_iter().chain(self.emptying.first()).min()
    }

    /// The number of items with an end.
    pub(super) fn count_ending(&self) -> usize {
        self.expiry.count() + self.emptying.count()
    }

    /// The number of items whose end is not after `now_ms`.
    pub(super) fn count_ended(&self, now_ms: u64) -> usize {
        self.expiry.count_due(now_ms) + self.emptying.count_due(now_ms)
    }

    fn index_of_ends(&mut self, is_volatile: bool) -> &mut ExpiryIndex {
        if is_volatile { &mut self.expiry } else { &mut self.emptying }
    }

    pub(super) fn find_due(&self, due: ExpiryEntry) -> Option<Item<'_>> {
        self.slots.find_due(due.key_hash, |item| item.end_ms() == due.deadline_ms)
    }

    /// Finds the collection that an entry of `member_expiry` belongs to.
    pub(super) fn find_with_due_member(&self, due: ExpiryEntry) -> Option<Item<'_>> {
        self.slots.find_due(due.key_hash, |item| item.member_deadline_ms() == due.deadline_ms)
    }

    /// Finds the stream that an entry of `id_expiry` belongs to.
    pub(super) fn find_with_due_id(&self, due: ExpiryEntry) -> Option<Item<'_>> {
        self.slots.find_due(due.key_hash, |item| item.id_deadline_ms() == due.deadline_ms)
    }

    /// Reads the share of an item, in one pass over its record.
    fn share_of(&self, db: u8, key_hash: KeyHash, found: ItemPosition) -> Share {
        let item = self.slots.get(found);
        if self.slots.hasher.is_for_scratch {
            let totals = Totals::of(item, 0);
            return Share {
                totals,
                expiry: None,
                is_volatile: false,
                member_expiry: None,
                id_expiry: None,
            };
        }

        let entry_at =
            |deadline_ms| (deadline_ms != NEVER).then_some(ExpiryEntry { deadline_ms, key_hash });
        Share {
            totals: Totals::of(item, self.slots.hasher.state_hash(db, key_hash, item)),
            expiry: entry_at(item.end_ms()),
            is_volatile: item.deadline_ms() != NEVER,
            member_expiry: entry_at(item.member_deadline_ms()),
            id_expiry: entry_at(item.id_deadline_ms()),
        }
    }

    /// Adds an item to the totals and to the expiry index.
    pub(super) fn register(&mut self, db: u8, key_hash: KeyHash, found: ItemPosition) {
        let share = self.share_of(db, key_hash, found);
        self.totals.add(share.totals);
        if let Some(entry) = share.expiry {
            self.index_of_ends(share.is_volatile).insert(entry);
        }
        if let Some(entry) = share.member_expiry {
            self.member_expiry.insert(entry);
        }
        if let Some(entry) = share.id_expiry {
            self.id_expiry.insert(entry);
        }
        *self.slots.size_mut(found) += share.totals.size;
    }

    /// Removes an item from the totals and the index, before it changes or is deleted.
    pub(super) fn unregister(&mut self, db: u8, key_hash: KeyHash, found: ItemPosition) {
        let share = self.share_of(db, key_hash, found);
        self.totals.subtract(share.totals);
        if let Some(entry) = share.expiry {
            self.index_of_ends(share.is_volatile).remove(entry);
        }
        if let Some(entry) = share.member_expiry {
            self.member_expiry.remove(entry);
        }
        if let Some(entry) = share.id_expiry {
            self.id_expiry.remove(entry);
        }
        *self.slots.size_mut(found) -= share.totals.size;
    }
}
