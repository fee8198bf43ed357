//! Reads all items for a snapshot while writes continue.
//!
//! A walk goes through the hash tables, leaf by leaf. Before a write changes an item in a leaf that
//! the walk hasn't reached yet, it hands the old item to the walk. Items whose version is later
//! than the beginning of the walk are skipped. So the snapshot has each item exactly once, as it
//! was when the walk began.
//!
//! ```text
//! items about to change, in unvisited leaves ───┐
//! cleared databases ── cursor ──┐               ▼
//! live databases ───── cursor ──┴────▶ the piece being filled ────▶ full pieces
//! ```
//!
//! If a database is cleared, the walk takes it over and continues there. Of a tree, it takes a
//! clone, and hands that out in ranges of rows.
//!
//! The walk keeps old items and cleared databases in memory that is not counted in the data set. The
//! group limits that memory, by slowing writes down.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::BufMut;

use super::database::Database;
use super::hash_table::Cursor;
use super::item::{Item, NAME_BITS};
use crate::request::shards::{Slots, slot_of};
use crate::types::collection::Rows;

/// A piece is full when its items weigh this much. This limits the time to encode it.
const PIECE_BYTES: u64 = 1 << 20;

/// A part of a snapshot: some items. It can be sent to another thread.
#[derive(Debug, Default)]
pub struct Piece {
    pub(super) keys: usize,
    bytes: u64,
    /// The memory of items that only this piece keeps.
    retained_bytes: u64,
    /// The records of the small items, each after the number of its database.
    pub(in crate::fsm) records: Vec<u8>,
    /// The large items, by reference, with their databases.
    pub(in crate::fsm) large: Vec<(u8, Arc<[u8]>)>,
    /// Parts of trees.
    pub(in crate::fsm) trees: Vec<TreePart>,
}

/// Some rows of a tree.
#[derive(Debug, Clone)]
pub(in crate::fsm) struct TreePart {
    /// The encoded item.
    pub item: Vec<u8>,
    pub rows: Rows,
    pub ranks: Range<usize>,
}

impl Piece {
    /// The number of items. A tree counts once for each of its parts.
    pub fn keys(&self) -> usize {
        self.keys
    }

    fn push(&mut self, db: u8, item: Item) {
        self.keys += 1;
        self.bytes += item.weight_bytes();
        match item.allocation() {
            Some(allocation) => self.large.push((db, Arc::clone(allocation))),
            None => {
                self.records.push(db);
                self.records.extend_from_slice(&item.bytes_from_start()[..item.record_bytes()]);
            }
        }
    }
}

/// The result of [`Store::next_piece`](super::store::Store::next_piece).
#[derive(Debug)]
pub enum SnapshotProgress {
    /// The next items. There may be none, if all items in the visited leaves are newer than the
    /// snapshot.
    Piece(Piece),
    /// All items have been returned.
    Complete,
    /// No snapshot is being taken. Either none was begun, or it was cancelled.
    Abandoned,
}

/// The progress of a walk.
#[derive(Debug)]
pub struct Walk {
    /// The number that marks visited leaves.
    pub(super) number: u32,
    /// The highest version at the beginning of the walk.
    pub(super) applied: u64,
    /// The slots that have come from another shard since then. Their keys keep older versions.
    pub(super) arrived: Slots,
    pub(super) pieces: Pieces,
    pub(super) cleared: VecDeque<Cleared>,
    /// The database of the store that is being visited, and the position in it.
    pub(super) live_db: u8,
    pub(super) live_cursor: Cursor,
    /// The memory of all items at the beginning of the walk.
    pub(super) begun_bytes: u64,
}

/// A cleared database that the walk has taken over.
#[derive(Debug)]
pub(super) struct Cleared {
    pub(super) db: u8,
    pub(super) database: Database,
    pub(super) cursor: Cursor,
}

/// A tree with rows that aren't in pieces yet.
#[derive(Debug)]
struct PendingTree {
    rest: TreePart,
    /// The memory that only this clone of the tree keeps.
    retained_bytes: u64,
}

/// Pieces that have not been returned yet.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    pub(super) full: VecDeque<Piece>,
    pub(super) filling: Piece,
    /// The unfinished trees, by database and name.
    trees: BTreeMap<(u8, Vec<u8>), PendingTree>,
    /// The sum over all pieces and trees.
    retained_bytes: u64,
}

impl Pieces {
    pub(super) fn push(&mut self, db: u8, item: Item) {
        if let Some(rows) = item.tree {
            let mut part = TreePart { item: Vec::new(), rows: rows.clone(), ranks: 0..rows.len() };
            encode_item(&mut part.item, db, item);
            let tree = PendingTree { rest: part, retained_bytes: 0 };
            self.trees.insert((db, item.name().to_vec()), tree);
        } else {
            self.filling.push(db, item);
            self.close_if_full();
        }
    }

    /// Moves up to `max_rows` of a tree into the piece. Returns their number, if there is a tree.
    pub(super) fn push_rows(&mut self, max_rows: usize) -> Option<usize> {
        let mut tree = self.trees.first_entry()?;
        let rest = &mut tree.get_mut().rest;
        let piece = &mut self.filling;

        let mut count = 0;
        for row in rest.rows.range(rest.ranks.clone()).take(max_rows) {
            let was_full = piece.bytes >= PIECE_BYTES;
            piece.bytes += row.weight_bytes();
            if was_full {
                break;
            }
            count += 1;
        }

        let ranks = rest.ranks.start..rest.ranks.start + count;
        rest.ranks.start = ranks.end;
        piece.keys += 1;
        piece.bytes += rest.item.len() as u64;
        piece.trees.push(TreePart { ranks, ..rest.clone() });

        if rest.ranks.is_empty() {
            let finished = tree.remove();
            piece.retained_bytes += finished.retained_bytes;
        }
        self.close_if_full();
        Some(count)
    }

    fn close_if_full(&mut self) {
        if self.filling.bytes >= PIECE_BYTES {
            // A piece that grew step by step would touch twice as many new pages. They take most of
            // the time of a large `DEL` during a snapshot.
            let records = Vec::with_capacity(self.filling.records.capacity());
            let next = Piece { records, ..Piece::default() };
            self.full.push_back(std::mem::replace(&mut self.filling, next));
        }
    }

    pub(super) fn pop(&mut self) -> Piece {
        let piece = self.full.pop_front().unwrap_or_else(|| std::mem::take(&mut self.filling));
        self.retained_bytes -= piece.retained_bytes;
        piece
    }
}

impl Walk {
    /// Takes an item that is about to change or to be deleted. `seen` is the number of the last
    /// walk that visited its leaf.
    pub fn before_write(&mut self, db: u8, item: Item, seen: u32) {
        let must_be_taken = self.needs(db, item, seen);

        // The walk may have a large item already, in a piece that shares its memory.
        let is_shared =
            item.allocation().is_some_and(|allocation| Arc::strong_count(allocation) > 1);
        if (must_be_taken || is_shared) && !item.has_tree() {
            self.pieces.filling.retained_bytes += item.charge_bytes();
            self.pieces.retained_bytes += item.charge_bytes();
        }

        if must_be_taken {
            self.pieces.push(db, item);
        }
    }

    /// Whether the walk has yet to take an item.
    pub fn needs(&self, db: u8, item: Item, seen: u32) -> bool {
        seen != self.number && is_old(db, item, self.applied, &self.arrived)
    }

    /// Notes that the store drops a key. If the walk has a clone of its tree, that keeps the memory.
    /// Leaves that a write copies don't count, or a large, busy tree would hold up all writes.
    pub fn count_retained_tree(&mut self, db: u8, name: &[u8]) {
        let Pieces { trees, retained_bytes, .. } = &mut self.pieces;
        if !trees.is_empty()
            && let Some(tree) = trees.get_mut(&(db, name.to_vec()))
            && tree.retained_bytes == 0
        {
            tree.retained_bytes = tree.rest.rows.totals().weight_bytes;
            *retained_bytes += tree.retained_bytes;
        }
    }

    /// Takes over a cleared database.
    pub fn add_cleared(&mut self, db: u8, database: Database) {
        self.cleared.push_back(Cleared { db, database, cursor: Cursor::default() });
    }

    /// The memory that only the walk keeps, without pieces that were returned.
    pub fn retained_bytes(&self) -> u64 {
        let cleared_bytes: u64 =
            self.cleared.iter().map(|cleared| cleared.database.totals.size.charge_bytes).sum();
        cleared_bytes + self.pieces.retained_bytes
    }
}

/// Whether an item was there when a walk began.
pub(super) fn is_old(db: u8, item: Item, version: u64, arrived: &Slots) -> bool {
    item.version() <= version
        && (arrived.ranges().is_empty() || db != 0 || !arrived.has(slot_of(item.name())))
}

/// Appends an item in the encoding of a piece. That of a packed tree has all its rows.
pub(in crate::fsm) fn encode_item(buffer: &mut Vec<u8>, db: u8, item: Item) {
    buffer.put_u8(db);
    buffer.put_u64_le(item.deadline_ms());
    buffer.put_u64_le(item.version());
    buffer.put_u32_le(item.name().len() as u32 | u32::from(item.form().0) << NAME_BITS);
    buffer.extend_from_slice(item.name());
    buffer.put_u32_le(item.value_len() as u32);
    if !item.is_packed() {
        return buffer.extend_from_slice(item.value());
    }

    let rows = item.rows();
    if let Some(leaf) = rows.flat() {
        buffer.extend_from_slice(leaf);
    } else {
        buffer.extend_from_slice(item.value());
        encode_rows(buffer, &rows, 0..rows.len());
    }
}

/// Appends some rows of a tree in the encoding of a piece.
pub(in crate::fsm) fn encode_rows(buffer: &mut Vec<u8>, rows: &Rows, ranks: Range<usize>) {
    buffer.put_u32_le(ranks.len() as u32);
    for row in rows.forward(ranks) {
        buffer.put_u32_le(row.encoded_len() as u32);
        row.encode(buffer);
    }
}
