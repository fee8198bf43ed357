//! The real store beneath the speculative state, whose scratch store has only the keys that were
//! opened.

use std::collections::BTreeSet;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::View;
use crate::fsm::data::hash_table::{LEAF_KEYS, extra_weight};
use crate::fsm::data::store::Store;
use crate::request::{Answer, Command, Key};

/// In the speculative state, the last entry that uses a key.
#[derive(Debug, Clone, Copy)]
pub(in crate::fsm) struct Use {
    pub(in crate::fsm) index: u64,
    /// The last entry that may change the key; 0 if only the running script has used it.
    pub(in crate::fsm) changed_at: u64,
    pub(in crate::fsm) is_known: bool,
}

pub(in crate::fsm) type Uses = HashMap<Key, Use, FixedState>;

/// The real store, and the keys that must not be read from it.
#[derive(Clone, Copy)]
pub(in crate::fsm) struct Beneath<'a> {
    pub(in crate::fsm) store: &'a Store,
    pub(in crate::fsm) opened: &'a Uses,
    /// A bit for each database that the running batch has flushed.
    pub(in crate::fsm) cleared_dbs: u32,
}

impl Beneath<'_> {
    pub(super) fn has_db(&self, db: u8) -> bool {
        self.cleared_dbs >> db & 1 == 0
    }

    /// Whether the real store has the present value of a key.
    pub(super) fn has(&self, key: &Key) -> bool {
        self.has_db(key.db) && !self.opened.contains_key(key)
    }
}

impl<'a> View<'a> {
    /// Counts or scans the real store, and corrects the answer for the opened keys.
    pub(in crate::fsm) fn read_database(
        &self,
        beneath: Beneath<'a>,
        command: &Command,
    ) -> Option<Answer> {
        if let Command::RandomKey { .. } = command {
            return self.read(command);
        }

        let db = command.database()?;
        let real = View { now_ms: self.now_ms, ..View::new(beneath.store, 0, self.offset_ms) };
        let opened = || beneath.opened.keys().filter(|key| key.db == db);
        let mut real_filter = real.filter_of(command);
        let mut own_filter = self.filter_of(command);
        let mut was_listed = |key: &Key| real.find_live(key).is_some_and(&mut real_filter);
        let mut is_listed = |key: &Key| self.find_live(key).is_some_and(&mut own_filter);

        let mut answer = real.read(command)?;
        self.scanned_bytes.update(|bytes| bytes + real.scanned_bytes.get());
        match &mut answer {
            Answer::Integer(count) => {
                for key in opened() {
                    *count += i64::from(is_listed(key)) - i64::from(was_listed(key));
                }
            }
            Answer::Names { cursor, names } => {
                names.retain(|name| is_listed(&Key { db, name: name.clone() }));
                // The real store lacks the new keys, so they come with the last step of the scan.
                if *cursor == 0 {
                    let new: BTreeSet<_> =
                        opened().filter(|key| is_listed(key) && !was_listed(key)).collect();
                    names.extend(new.into_iter().map(|key| key.name.clone()));
                }
            }
            _ => {}
        }
        Some(answer)
    }

    /// Answers the scan of a dry run from the real store and the scratch store.
    ///
    /// When the entry is applied, the keys that only the scratch store has now will use up a part of
    /// `count`. So the scan is reported as complete only if it would be complete with those keys too.
    pub(super) fn scan_both(
        &self,
        beneath: Beneath<'a>,
        command: &Command,
        count: u32,
    ) -> Option<Answer> {
        let mut answer = self.read_database(beneath, command)?;

        let db = command.database()?;
        let is_new = |key: &&Key| {
            key.db == db && self.store.find(key).is_some() && beneath.store.find(key).is_none()
        };
        let new_count: u32 =
            beneath.opened.keys().filter(is_new).map(|key| 1 + extra_weight(&key.name)).sum();

        if let Answer::Names { cursor, .. } = &mut answer
            && *cursor == 0
            && new_count > 0
        {
            let is_complete = |count| {
                let (next_cursor, _) = beneath.store.scan(db, 0, count, |_| false);
                next_cursor == 0
            };
            // A scan always finishes the leaf in which it reaches its count. With the new keys, that
            // may no longer be the last leaf, so one leaf is subtracted as a margin.
            let count_for_old_keys = count.checked_sub(new_count + LEAF_KEYS as u32);
            if !count_for_old_keys.is_some_and(is_complete) {
                // Any cursor but 0 says that the scan is unfinished.
                *cursor = 1;
            }
        }
        Some(answer)
    }
}
