//! Begins, advances and ends the store's [`Walk`].

use std::collections::VecDeque;

use super::Store;
use crate::fsm::data::database::Database;
use crate::fsm::data::hash_table::Cursor;
use crate::fsm::data::walk::{Cleared, Pieces, SnapshotProgress, Walk, is_old};
use crate::request::Key;
use crate::request::shards::Slots;
use crate::types::base::key::HIDDEN;

/// Visiting a key takes about as long as passing over this many rows.
const ROWS_PER_KEY: usize = 8;

impl Store {
    /// Keeps the walk from taking the keys that are about to be installed in these empty slots.
    pub(in crate::fsm) fn hide_from_walk(&mut self, slots: &Slots) {
        match &mut self.walk {
            Some(walk) if walk.cleared.is_empty() => walk.arrived = walk.arrived.with(slots),
            // A cleared database may still have older keys of these slots.
            _ => self.end_walk(),
        }
    }

    /// Lets the walk visit the leaf of a key that is about to change without getting a new version. The
    /// walk would otherwise take both the old item and the new one.
    pub(in crate::fsm) fn visit_before_silent_change(&mut self, key: &Key) {
        let Some(found) = self.place_of(key).and_then(|place| place.found) else { return };
        let Some(mut walk) = self.walk.take() else { return };
        let slots = &mut self.database_mut(key.db).expect("it has the key").slots;

        let seen = slots.last_snapshot(found);
        if walk.needs(key.db, slots.get(found), seen) {
            for item in slots.visit_leaf_of(found, walk.number) {
                if walk.needs(key.db, item, seen) {
                    walk.pieces.push(key.db, item);
                }
            }
        }
        self.walk = Some(walk);
    }

    /// Begins a walk over the current state, whose highest version is `applied`. Cancels an earlier
    /// walk.
    pub fn begin_walk(&mut self, applied: u64) {
        let begun_bytes = self.size().charge_bytes;
        self.end_walk();
        self.last_snapshot = self.last_snapshot.wrapping_add(1);
        self.walk = Some(Walk {
            number: self.last_snapshot,
            applied,
            arrived: Slots::default(),
            pieces: Pieces::default(),
            cleared: VecDeque::new(),
            live_db: 0,
            live_cursor: Cursor::default(),
            begun_bytes,
        });
    }

    /// Cancels the walk and leaves its memory to [`Store::reclaim`].
    pub fn end_walk(&mut self) {
        let Some(walk) = self.walk.take() else { return };
        self.garbage.extend(walk.cleared.into_iter().map(|cleared| cleared.database));
        self.garbage_pieces.extend(walk.pieces.full);
    }

    /// The memory that the walk has added. An item that is only deleted adds none, until another one
    /// takes its place in the data set.
    #[inline]
    pub fn walk_growth_bytes(&self) -> u64 {
        let Some(walk) = &self.walk else { return 0 };
        let shrunk_bytes = walk.begun_bytes.saturating_sub(self.size().charge_bytes);
        walk.retained_bytes().saturating_sub(shrunk_bytes)
    }

    /// Returns the next piece. If no full piece is waiting, it first visits leaves with about
    /// `budget_keys` keys.
    pub fn next_piece(&mut self, budget_keys: usize) -> SnapshotProgress {
        let Some(mut walk) = self.walk.take() else { return SnapshotProgress::Abandoned };
        let budget_keys = budget_keys.max(1);
        let budget_rows = budget_keys.saturating_mul(ROWS_PER_KEY);

        let mut looked_at = walk.pieces.filling.keys;
        while walk.pieces.full.is_empty() && looked_at < budget_keys {
            // The trees that the walk has taken are finished before it visits another leaf.
            let visited_keys = match walk.pieces.push_rows(budget_rows) {
                Some(rows) => Some(rows.div_ceil(ROWS_PER_KEY)),
                None => self.visit_leaf(&mut walk),
            };
            match visited_keys {
                Some(keys) => looked_at += keys,
                None if walk.pieces.filling.keys == 0 => return SnapshotProgress::Complete,
                None => break,
            }
        }

        let piece = walk.pieces.pop();
        self.walk = Some(walk);
        SnapshotProgress::Piece(piece)
    }

    /// Whether a full piece is waiting, so that the next piece can be returned without visiting
    /// leaves.
    pub fn is_piece_ready(&self) -> bool {
        self.walk.as_ref().is_some_and(|walk| !walk.pieces.full.is_empty())
    }

    /// Adds the items of the next leaf to the snapshot's pieces, except those that were written after
    /// the snapshot began. Databases that were flushed since then come first. Returns the number of
    /// all keys in the leaf, or `None` if all leaves have been visited.
    fn visit_leaf(&mut self, walk: &mut Walk) -> Option<usize> {
        let Walk { number, applied, arrived, pieces, cleared, live_db, live_cursor, .. } = walk;
        let mut visit = |db, database: &mut Database, cursor: &mut Cursor| {
            let items = database.slots.next_unseen_leaf(cursor, *number)?;
            let keys = items.len();
            let old = items.filter(|&item| is_old(db, item, *applied, arrived));

            // The items are scattered in memory. Reading all lengths first lets the CPU load the
            // items in parallel.
            let small = old.clone().filter(|item| item.allocation().is_none());
            pieces.filling.records.reserve(small.map(|item| 1 + item.record_bytes()).sum());
            for item in old {
                pieces.push(db, item);
            }
            Some(keys)
        };

        while let Some(Cleared { db, database, cursor }) = cleared.front_mut() {
            if let Some(keys) = visit(*db, database, cursor) {
                return Some(keys);
            }
            if let Some(finished) = cleared.pop_front() {
                self.garbage.push(finished.database);
            }
        }

        while *live_db <= HIDDEN {
            if let Some(database) = self.database_mut(*live_db)
                && let Some(keys) = visit(*live_db, database, live_cursor)
            {
                return Some(keys);
            }
            *live_db += 1;
            *live_cursor = Cursor::default();
        }
        None
    }
}
