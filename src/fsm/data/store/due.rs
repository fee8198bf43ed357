//! Counts what has expired and is not removed yet, so that the leader can propose enough ticks.

use super::{Database, Store};
use crate::fsm::data::expiry::ExpiryEntry;
use crate::types::Content;

/// The number of collections whose expired members are counted, to estimate those of all.
const SAMPLED_COLLECTIONS: usize = 32;

/// The number of expired members that is assumed for a collection that can't be looked at.
const LENT_DUE_MEMBERS: usize = 4096;

impl Store {
    /// The number of keys that have expired at `now_ms`, and are not removed yet.
    pub(in crate::fsm) fn count_due_keys(&self, now_ms: u64) -> usize {
        self.databases.iter().flatten().map(|database| database.count_ended(now_ms)).sum()
    }

    /// The number of collections in a database that have a member with an expiry time.
    pub(in crate::fsm) fn count_expiring_collections(&self, db: u8) -> u64 {
        self.database(db).map_or(0, |database| database.member_expiry.count() as u64)
    }

    /// Like [`Self::count_due_keys`] for the members of collections. It looks only at the first few.
    pub(in crate::fsm) fn estimate_due_members(&self, now_ms: u64) -> usize {
        let estimate = |database: &Database| {
            let collections = database.member_expiry.count_due(now_ms);
            let sampled = collections.min(SAMPLED_COLLECTIONS);
            let due = database.member_expiry.iter().take(sampled);
            let members: usize = due.map(|due| database.count_due_members(due, now_ms)).sum();
            (members * collections).checked_div(sampled).unwrap_or(0)
        };
        self.databases.iter().flatten().map(|database| estimate(database)).sum()
    }
}

impl Database {
    /// Counts the expired members of the collection that an entry of `member_expiry` belongs to.
    fn count_due_members(&self, due: ExpiryEntry, now_ms: u64) -> usize {
        let item = self.find_with_due_member(due);
        match item.filter(|item| !item.is_lent()).map(|item| item.object().content) {
            Some(Content::Rows(_, rows)) => rows.due(now_ms).len(),
            // A worker has the collection, which is therefore a large one.
            _ => LENT_DUE_MEMBERS,
        }
    }
}
