//! Chooses a key for RANDOMKEY.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::View;
use crate::fsm::data::item::Item;
use crate::fsm::data::store::Store;
use crate::fsm::entries::limits::BATCH_SCANNED_KEYS;
use crate::request::{Answer, Command, Key};

/// The number of items that one command draws. Only expired or deleted keys make it draw more than one.
const MAX_DRAWS: u64 = 256;

impl<'a> View<'a> {
    /// Answers [`Command::RandomKey`](crate::request::Command::RandomKey).
    pub(super) fn random_key(&self, db: u8, seed: u64) -> Answer {
        let mut rng = SmallRng::seed_from_u64(seed);
        let beneath_count = self.store_beneath(db).map_or(0, |store| store.totals_of(db).keys);
        let item_count = self.store.totals_of(db).keys + beneath_count;
        if let Some(name) = self.draw_key(db, item_count, &mut rng) {
            return Answer::Names { cursor: 0, names: vec![name] };
        }

        // Few keys are left among the items. A scan of millions would hold up the node for too long.
        if item_count > BATCH_SCANNED_KEYS as u64 {
            return Answer::Names { cursor: u64::from(self.has_any_key(db)), names: Vec::new() };
        }
        Answer::Names { cursor: 0, names: Vec::from_iter(self.scan_for_key(db, &mut rng)) }
    }

    fn has_any_key(&self, db: u8) -> bool {
        let count = Command::Count { db };
        let answer = match self.beneath.filter(|beneath| beneath.has_db(db)) {
            Some(beneath) => self.read_database(beneath, &count),
            None => self.read(&count),
        };
        answer != Some(Answer::Integer(0))
    }

    /// The real store beneath the speculative state, if its keys of this database count.
    fn store_beneath(&self, db: u8) -> Option<&'a Store> {
        self.beneath.filter(|beneath| beneath.has_db(db)).map(|beneath| beneath.store)
    }

    /// Whether an item of one of the two stores is a key that exists.
    fn is_present(&self, db: u8, store: &Store, item: Item) -> bool {
        self.scanned_bytes.update(|bytes| bytes + item.name().len());
        let key = || Key { db, name: Bytes::copy_from_slice(item.name()) };
        let is_current =
            std::ptr::eq(store, self.store) || self.beneath.is_some_and(|real| real.has(&key()));
        is_current && item.is_live(self.now_ms)
    }

    /// Draws among all stored items, until one is a key that exists.
    fn draw_key(&self, db: u8, item_count: u64, rng: &mut SmallRng) -> Option<Bytes> {
        let own_count = self.store.totals_of(db).keys;
        (0..item_count.min(MAX_DRAWS)).find_map(|_| {
            let rank = rng.random_range(0..item_count);
            let (store, rank) = match self.store_beneath(db) {
                Some(store) if rank >= own_count => (store, rank - own_count),
                _ => (self.store, rank),
            };
            let item = store.item_at(db, rank).expect("the rank is below the number of keys");
            self.is_present(db, store, item).then(|| Bytes::copy_from_slice(item.name()))
        })
    }

    /// Passes all keys that exist, and keeps each with the chance that leaves them equally likely.
    fn scan_for_key(&self, db: u8, rng: &mut SmallRng) -> Option<Bytes> {
        let mut chosen = None;
        let mut count = 0_u64;
        for store in [Some(self.store), self.store_beneath(db)].into_iter().flatten() {
            store.scan(db, 0, u32::MAX, |item| {
                if self.is_present(db, store, item) {
                    count += 1;
                    if rng.random_range(0..count) == 0 {
                        chosen = Some(Bytes::copy_from_slice(item.name()));
                    }
                }
                false
            });
        }
        chosen
    }
}
