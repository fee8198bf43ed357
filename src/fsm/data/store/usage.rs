//! The use of keys in all databases, and random samples of keys for eviction.

use super::Store;
use crate::fsm::data::database::Database;
use crate::fsm::data::hash_table::{ItemPosition, Sampled, Slots};
use crate::fsm::data::item::{Item, NEVER};
use crate::fsm::data::key_hash::KeyHash;
use crate::request::{DATABASES, Key};

/// A hint is the [`KeyHash`] of a key, with its database in place of these bits. They select neither
/// the slot nor the tag, and no slot has so many leaves that they would select one.
const HINT_DB_SHIFT: u32 = 30;
const HINT_DB_BITS: u64 = (DATABASES as u64 - 1) << HINT_DB_SHIFT;

/// The bits of use of a key that is being used.
pub(crate) struct UsedKey<'a> {
    pub bits: &'a mut u32,
    /// Whether a sample with the same `is_volatile` can contain the key.
    pub is_evictable: bool,
}

impl<'a> UsedKey<'a> {
    #[inline]
    fn at(slots: &'a mut Slots, found: ItemPosition, is_volatile: bool) -> Self {
        let is_evictable = !is_volatile || slots.get(found).deadline_ms() != NEVER;
        Self { bits: slots.usage_mut(found), is_evictable }
    }
}

/// The number of keys in a database, or with `is_volatile` the number of keys with an expiry time.
fn evictable_keys_of(database: &Database, is_volatile: bool) -> u64 {
    if is_volatile { database.expiry.count() as u64 } else { database.totals.keys }
}

impl Store {
    /// The bits of use of a key, or `None` if it is absent.
    pub(crate) fn usage(&self, key: &Key) -> Option<u32> {
        let slots = &self.database(key.db)?.slots;
        Some(slots.usage(slots.find(slots.key_hash(&key.name), &key.name)?))
    }

    pub(crate) fn usage_mut(&mut self, key: &Key, is_volatile: bool) -> Option<UsedKey<'_>> {
        let slots = &mut self.database_mut(key.db)?.slots;
        let found = slots.find(slots.key_hash(&key.name), &key.name)?;
        Some(UsedKey::at(slots, found, is_volatile))
    }

    /// A number by which another node finds the bits of use of a client's key, or `None` if the key is
    /// absent. A part of the format of messages.
    pub(crate) fn hint_for(&self, key: &Key) -> Option<u64> {
        let slots = &self.database(key.db).filter(|_| key.db < DATABASES)?.slots;
        let key_hash = slots.key_hash(&key.name);
        slots.find(key_hash, &key.name)?;
        Some(key_hash.bits() & !HINT_DB_BITS | u64::from(key.db) << HINT_DB_SHIFT)
    }

    /// The bits of use of the key with this hint.
    pub(crate) fn hinted_usage_mut(&mut self, hint: u64, is_volatile: bool) -> Option<UsedKey<'_>> {
        let db = ((hint & HINT_DB_BITS) >> HINT_DB_SHIFT) as u8;
        let slots = &mut self.database_mut(db)?.slots;
        let found = slots.find_by_tag(KeyHash::from_bits(hint))?;
        Some(UsedKey::at(slots, found, is_volatile))
    }

    /// The number of keys from which [`Self::sample`] chooses.
    pub(crate) fn evictable_keys(&self, is_volatile: bool) -> u64 {
        let databases = (0..DATABASES).filter_map(|db| self.database(db));
        databases.map(|database| evictable_keys_of(database, is_volatile)).sum()
    }

    /// Returns a random key with its database, if both numbers are random. With `is_volatile`, only
    /// keys with an expiry time are considered. All keys are about equally likely.
    pub fn choose(&self, [rank, number]: [u64; 2], is_volatile: bool) -> Option<(u8, Item<'_>)> {
        let (db, database, rank) = self.database_at(rank, is_volatile)?;
        let item = match is_volatile {
            true => database.find_due(database.expiry.choose(number)?),
            false => database.slots.choose(rank, number),
        };
        Some((db, item?))
    }

    /// Samples keys at random like [`Self::choose`], but reads no item. `show` gets each key with
    /// its database, and with its expiry time if `is_volatile` is set. In that case the sample has
    /// one key, and otherwise a few dozen.
    pub(crate) fn sample(
        &self,
        [rank, number]: [u64; 2],
        is_volatile: bool,
        mut show: impl FnMut(u8, Sampled, u64),
    ) {
        let Some((db, database, rank)) = self.database_at(rank, is_volatile) else { return };
        if !is_volatile {
            database.slots.sample_leaves(rank, number, |sampled| show(db, sampled, NEVER));
        } else if let Some(due) = database.expiry.choose(number) {
            database.slots.sample_hash(due.key_hash, |sampled| show(db, sampled, due.deadline_ms));
        }
    }

    /// The items that a key of a sample may be, if it hasn't been used since.
    pub(crate) fn unused_since(&self, db: u8, sampled: Sampled) -> impl Iterator<Item = Item<'_>> {
        self.database(db).into_iter().flat_map(move |database| database.slots.unused_since(sampled))
    }

    /// The database with the key of this rank, modulo the number of keys, and the key's rank there.
    fn database_at(&self, rank: u64, is_volatile: bool) -> Option<(u8, &Database, u64)> {
        let mut rank = rank.checked_rem(self.evictable_keys(is_volatile))?;
        for db in 0..DATABASES {
            let Some(database) = self.database(db) else { continue };
            match rank.checked_sub(evictable_keys_of(database, is_volatile)) {
                Some(rest) => rank = rest,
                None => return Some((db, database, rank)),
            }
        }
        None
    }
}
