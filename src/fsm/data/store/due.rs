//! Counts what has expired and is not removed yet, so that the leader can propose enough ticks.

use super::{Database, Store};
use crate::fsm::data::expiry::{ExpiryEntry, ExpiryIndex};
use crate::fsm::data::item::Item;
use crate::types::collection::Rows;
use crate::types::{Content, count_expired_ids};

/// The number of collections whose expired members are counted, to estimate those of all.
const SAMPLED_COLLECTIONS: usize = 32;

/// The number of expired members that is assumed for a collection that can't be looked at.
const LENT_DUE_MEMBERS: usize = 4096;

impl Store {
    /// The number of keys that have expired at `now_ms`, and are not removed yet.
    pub(in crate::fsm) fn count_due_keys(&self, now_ms: u64) -> usize {
        self.databases.iter().flatten().map(|database| database.count_ended(now_ms)).sum()
    }

    /// The number of hashes in a database that have a field with an expiry time.
    pub(in crate::fsm) fn count_expiring_collections(&self, db: u8) -> u64 {
        self.database(db).map_or(0, |database| database.member_expiry.count() as u64)
    }

    /// Like [`Self::count_due_keys`] for the fields of hashes. It looks only at the first few hashes.
    pub(in crate::fsm) fn estimate_due_members(&self, now_ms: u64) -> usize {
        let estimate_in = |database: &Database| {
            let count =
                |due| count_in(database.find_with_due_member(due), |hash| hash.due(now_ms).len());
            estimate(&database.member_expiry, now_ms, count)
        };
        self.databases.iter().flatten().map(|database| estimate_in(database)).sum()
    }

    /// The same for the idempotent ids of streams.
    pub(in crate::fsm) fn estimate_due_ids(&self, now_ms: u64) -> usize {
        let estimate_in = |database: &Database| {
            let count = |due| {
                count_in(database.find_with_due_id(due), |stream| count_expired_ids(stream, now_ms))
            };
            estimate(&database.id_expiry, now_ms, count)
        };
        self.databases.iter().flatten().map(|database| estimate_in(database)).sum()
    }

    /// The earliest expiry time of all idempotent ids.
    pub(in crate::fsm) fn next_id_deadline_ms(&self) -> Option<u64> {
        self.first_due(|database| database.id_expiry.first()).map(|(due, _)| due.deadline_ms)
    }
}

/// Estimates the expired members of all collections in an index, given a count of those in one.
fn estimate(index: &ExpiryIndex, now_ms: u64, count: impl Fn(ExpiryEntry) -> usize) -> usize {
    let collections = index.count_due(now_ms);
    let sampled = collections.min(SAMPLED_COLLECTIONS);
    let members: usize = index.iter().take(sampled).map(count).sum();
    (members * collections).checked_div(sampled).unwrap_or(0)
}

/// Counts the expired members of a collection.
fn count_in(item: Option<Item>, count: impl Fn(&Rows) -> usize) -> usize {
    match item.filter(|item| !item.is_lent()).map(|item| item.object().content) {
        Some(Content::Rows(_, rows)) => count(&rows),
        // A worker has the collection, which is therefore a large one.
        _ => LENT_DUE_MEMBERS,
    }
}
