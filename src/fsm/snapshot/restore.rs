//! Reads the pieces of a snapshot, to restore a state or only to check them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::SnapshotHead;
use crate::fsm::data::database::Totals;
use crate::fsm::data::form::Form;
use crate::fsm::data::hasher::Hasher;
use crate::fsm::data::item::{Item, NAME_BITS, NEVER, NewItem};
use crate::fsm::data::key_hash::KeyHash;
use crate::fsm::entries::command::MAX_TIME_MS;
use crate::fsm::entries::limits::Limits;
use crate::fsm::state::Fsm;
use crate::types::base::key::HIDDEN;
use crate::types::collection::{self, Kind, Row, Rows};
use crate::util::encoding::{Malformed, Reader};

/// Each item has a database, an expiry time, a version, and the lengths of its name and its value.
const LEAST_ITEM_BYTES: usize = 1 + 8 + 8 + 4 + 4;

/// Why a snapshot was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The encoding is invalid.
    #[error("the snapshot is {0}")]
    Malformed(#[from] Malformed),
    /// The items differ from what the head says about them.
    #[error("the snapshot of index {applied} is damaged: its {what} differ from its header")]
    Mismatch {
        /// The log index of the snapshot.
        applied: u64,
        /// The part that differs.
        what: &'static str,
    },
}

/// A piece with the hashes of its names. Making it needs no state, so another thread can do that.
pub(crate) struct HashedPiece {
    bytes: Bytes,
    /// There is one for each item, and for each part of a tree.
    keys: Vec<HashedKey>,
}

struct HashedKey {
    db: u8,
    hash: KeyHash,
}

impl HashedPiece {
    pub fn new(bytes: Bytes, hasher: &Hasher) -> Result<Self, RestoreError> {
        let mut reader = Reader::new(bytes.clone());
        let count = reader.count(LEAST_ITEM_BYTES)?;
        let mut keys = Vec::with_capacity(count);
        for _ in 0..count {
            let (db, item) = read_item(&bytes, &mut reader)?;
            keys.push(HashedKey { db, hash: hasher.key_hash(item.name) });

            let rows = if item.form.is_tree() { reader.count(4)? } else { 0 };
            for _ in 0..rows {
                read_bytes(&bytes, &mut reader)?;
            }
        }
        Ok(Self { bytes, keys })
    }
}

/// Builds a new state machine from a snapshot.
#[derive(Debug)]
pub struct Restore {
    head: SnapshotHead,
    fsm: Fsm,
    decoder: Decoder,
}

impl Restore {
    /// Begins with the head. The pieces can follow in any order.
    pub fn new(head: Bytes, limits: Limits) -> Result<Self, RestoreError> {
        Ok(Self::of(SnapshotHead::decode(head)?, limits))
    }

    fn of(head: SnapshotHead, limits: Limits) -> Self {
        let mut fsm = Fsm::new(limits);
        let decoder = Decoder { builds_trees: true, ..Decoder::default() };

        fsm.format = head.format;
        fsm.store.set_hasher(Hasher::new(head.secret));
        fsm.applied = head.applied;
        fsm.serial_base = head.serial_base;
        fsm.memory_settings = head.memory_settings;
        fsm.election_timeout = head.election_timeout;
        fsm.users = Arc::clone(&head.users);
        fsm.log_time_ms = head.log_time_ms;
        fsm.wall_offset_ms = head.wall_offset_ms;
        fsm.sessions = head.sessions.clone();
        Self { head, fsm, decoder }
    }

    /// Returns the state without its keys, for a node that is loading them. It has the users, the
    /// settings, the totals and the hash of the whole state, but must execute no command.
    pub fn stand_in(&self) -> Fsm {
        let mut fsm = Self::of(self.head.clone(), self.fsm.limits.clone()).fsm;
        for (db, &totals) in self.head.totals.iter().enumerate() {
            fsm.store.unloaded.include(db, totals);
        }
        let size = &mut fsm.store.unloaded.size;
        size.charge_bytes = size.weight_bytes.min(self.head.memory_bytes());
        fsm
    }

    /// Stores the items of a piece, as [`crate::fsm::Piece::encode`] wrote it.
    pub fn push(&mut self, piece: Bytes) -> Result<(), RestoreError> {
        self.push_hashed(HashedPiece::new(piece, &self.hasher())?)
    }

    /// The hash functions for [`HashedPiece::new`].
    pub(crate) fn hasher(&self) -> Hasher {
        *self.fsm.store.hasher()
    }

    /// Does the part of [`Self::push`] that needs the state.
    pub(crate) fn push_hashed(&mut self, piece: HashedPiece) -> Result<(), RestoreError> {
        let HashedPiece { bytes, keys } = piece;
        let store = &mut self.fsm.store;

        // A snapshot is written slot by slot, so most leaves are created before their first item.
        let is_same_slot =
            |a: &HashedKey, b: &HashedKey| a.db == b.db && a.hash.has_slot_of(b.hash);
        for run in keys.chunk_by(is_same_slot).filter(|run| run.len() > 1) {
            store.reserve(run[0].db, run[0].hash, run.len());
        }

        self.decoder.each_item(bytes, |position, db, item| {
            let is_new = store.put_if_absent(db, keys[position].hash, item);
            if is_new { Ok(()) } else { Err(Malformed("a key appears twice")) }
        })
    }

    /// Returns the state machine if it has exactly the contents that the head describes.
    pub fn finish(mut self) -> Result<Fsm, RestoreError> {
        self.compare(|db| self.fsm.store.totals_of(db), &self.fsm)?;
        let version = self.fsm.version_at(self.fsm.applied);
        self.fsm.store.removals.forget_through(version);
        Ok(self.fsm)
    }

    /// Compares the totals of each database, and the hash of a state, with the head.
    fn compare(&self, totals_of: impl Fn(u8) -> Totals, fsm: &Fsm) -> Result<(), RestoreError> {
        let applied = self.head.applied;
        let mismatch = |what| Err(RestoreError::Mismatch { applied, what });
        for (expected, db) in self.head.totals.iter().zip(0..) {
            let found = totals_of(db).canonical();
            if found.keys != expected.keys {
                return mismatch("numbers of keys");
            }
            if found != *expected {
                return mismatch("contents");
            }
        }

        if fsm.contents_hash() != self.head.contents_hash {
            return mismatch("users, sessions or log time");
        }
        Ok(())
    }
}

/// Checks the encoded items of a snapshot against its head, with memory for one item.
#[derive(Debug)]
pub struct Check {
    restore: Restore,
    decoder: Decoder,
    found: [Totals; HIDDEN as usize + 1],
}

impl Check {
    /// Begins with the head.
    pub fn new(head: Bytes) -> Result<Self, RestoreError> {
        let restore = Restore::new(head, Limits::default())?;
        Ok(Self { restore, decoder: Decoder::default(), found: Default::default() })
    }

    /// Begins a check that also builds each tree, for [`Check::push_and_see`].
    pub(super) fn with_trees(head: SnapshotHead) -> Self {
        let decoder = Decoder { builds_trees: true, ..Decoder::default() };
        Self { restore: Restore::of(head, Limits::default()), decoder, found: Default::default() }
    }

    /// Hashes the items of a piece again.
    pub fn push(&mut self, piece: Bytes) -> Result<(), RestoreError> {
        self.push_and_see(piece, |_, _| ())
    }

    /// Like [`Check::push`], but also calls `see` for each complete item, with its database.
    pub(super) fn push_and_see(
        &mut self,
        piece: Bytes,
        mut see: impl FnMut(u8, Item),
    ) -> Result<(), RestoreError> {
        let hasher = self.restore.fsm.store.hasher();
        let mut record = Vec::new();
        self.decoder.each_item(piece, |_, db, new_item| {
            record.resize(new_item.record_bytes(), 0);
            new_item.write(&mut record);
            let mut item = Item::small(&record);
            let hash = hasher.state_hash(db, hasher.key_hash(new_item.name), item);
            self.found[usize::from(db)].add(Totals::of(item, hash));

            item.tree = new_item.tree;
            see(db, item);
            Ok(())
        })
    }

    /// If the snapshot is intact, returns what will load it, which has none of the pieces yet.
    pub fn finish(self) -> Result<Restore, RestoreError> {
        self.restore.compare(|db| self.found[usize::from(db)], &self.restore.stand_in())?;
        Ok(self.restore)
    }
}

/// Decodes pieces, and joins the parts of trees.
#[derive(Debug, Default)]
struct Decoder {
    /// Without this, rows are only added up.
    builds_trees: bool,
    /// The trees that lack rows, by database and name.
    trees: BTreeMap<(u8, Vec<u8>), (collection::Totals, Rows)>,
}

impl Decoder {
    /// Decodes and checks a piece, and calls `see` for each complete item, with its position and its
    /// database. The rows of a tree may span several pieces, so `see` gets it only with the last one.
    fn each_item(
        &mut self,
        piece: Bytes,
        mut see: impl FnMut(usize, u8, &NewItem) -> Result<(), Malformed>,
    ) -> Result<(), RestoreError> {
        let mut reader = Reader::new(piece.clone());
        for position in 0..reader.count(LEAST_ITEM_BYTES)? {
            let (db, item) = read_item(&piece, &mut reader)?;
            if !item.form.is_tree() {
                see(position, db, &item)?;
            } else if let Some(rows) = self.add_rows(db, &item, &piece, &mut reader)? {
                see(position, db, &NewItem { tree: Some(&rows), ..item })?;
            }
        }
        Ok(reader.finish()?)
    }

    /// Returns the tree once it is complete. One with a damaged row never is, so its key is missed.
    fn add_rows(
        &mut self,
        db: u8,
        item: &NewItem,
        piece: &[u8],
        reader: &mut Reader,
    ) -> Result<Option<Rows>, Malformed> {
        let key = (db, item.name.to_vec());
        let empty = || (Default::default(), Rows::empty_tree());
        let (mut totals, mut rows) = self.trees.remove(&key).unwrap_or_else(empty);

        for _ in 0..reader.count(4)? {
            let encoded = read_bytes(piece, reader)?;
            let row = Row::decode(encoded).ok_or(Malformed("a row ends early"))?;
            totals.add(row);
            if self.builds_trees {
                let is_new = match item.form.kind() {
                    Kind::SortedSet => rows.put_of_sorted_set(row),
                    _ => rows.put(row.name, row.value),
                };
                if !is_new {
                    return Err(Malformed("a row appears twice"));
                }
            }
        }

        if totals == item.form.totals(item.value) {
            return Ok(Some(rows));
        }
        self.trees.insert(key, (totals, rows));
        Ok(None)
    }
}

/// Reads and checks the next item of a piece, with its database. The rows of a tree follow it.
#[inline]
fn read_item<'a>(piece: &'a [u8], reader: &mut Reader) -> Result<(u8, NewItem<'a>), Malformed> {
    let db = reader.u8()?;
    let deadline_ms = reader.u64()?;
    let version = reader.u64()?;
    let form_and_length = reader.u32()? as usize;
    let form = Form((form_and_length >> NAME_BITS) as u8);
    let name = reader.borrow_from(piece, form_and_length % (1 << NAME_BITS))?;
    let value = read_bytes(piece, reader)?;

    if db > HIDDEN {
        return Err(Malformed("there is no such database"));
    }
    if deadline_ms > MAX_TIME_MS && deadline_ms != NEVER {
        return Err(Malformed("an expiry time is too large"));
    }
    if !form.allows(value) {
        return Err(Malformed("a value doesn't match its declared type"));
    }
    Ok((db, NewItem { name, value, deadline_ms, version, form, ..NewItem::default() }))
}

/// Reads a length, and then that many bytes.
#[inline]
fn read_bytes<'a>(piece: &'a [u8], reader: &mut Reader) -> Result<&'a [u8], Malformed> {
    let length = reader.u32()? as usize;
    reader.borrow_from(piece, length)
}
