//! The data of a move: how the source encodes its slots, and how the target installs them.
//!
//! A piece is a list of [`MoveRecord`]s. The target only stores the pieces, and installs them within the
//! entry that makes it the owner. So no command ever sees a part of a value.
//!
//! | what moves | rule | reason |
//! |---|---|---|
//! | expiry times | They travel as the time that is left, which counts from the arrival of their piece. | The clocks of two logs differ, and the decision may come much later. |
//! | versions | They are kept, and the target raises its own above the source's. | The token of a deleted lock must not return. |
//! | sessions | The numbers of their executed writes travel, without the replies. | A repeated write must not run again. |

use std::collections::VecDeque;

use bytes::Bytes;

use super::hidden::hidden;
use crate::fsm::data::item::Item;
use crate::fsm::execution::execute::COMMAND_COST_BYTES;
use crate::fsm::sessions::Summary;
use crate::fsm::state::Fsm;
use crate::request::Key;
use crate::request::shards::{SLOTS, ShardState, Slots, slot_of};
use crate::types::base::key::{HIDDEN, MAX_TIME_MS};
use crate::types::collection::{Kind, Row, Rows};
use crate::types::{Content, Object, put_shifted_field, put_shifted_stream_row};
use crate::util::encoding::{Malformed, Reader, Wire, wire_enum, wire_structs};
use crate::util::format::Stored;

/// A piece is full at this size. Each record counts for some bytes besides its content.
const PIECE_BYTES: usize = 512 << 10;
const RECORD_BYTES: usize = 64;

/// The number of keys that one step visits, and of sessions in one record.
const STEP_KEYS: u32 = 256;
const RECORD_SESSIONS: usize = 64;

/// The cursor of a scan at which a slot begins.
pub(crate) fn cursor_at(slot: usize) -> u64 {
    (slot as u64) << 32
}

/// The slot that a cursor is in.
pub(crate) fn slot_at(cursor: u64) -> usize {
    (cursor >> 32) as usize
}

/// The facts about a key.
#[derive(Debug, Clone)]
struct Head {
    name: Bytes,
    version: u64,
    /// The source's log time. What is left of a TTL then counts from the arrival of the piece,
    /// because the clocks of two logs differ. So a lock never ends early.
    now_ms: u64,
    expiry_ms: Option<u64>,
}

#[derive(Debug)]
enum MoveRecord {
    String(Head, Bytes),
    /// Some rows of a collection.
    Rows(Head, Kind, Bytes),
    /// The source's horizon, and all of its sessions from one id to another.
    Sessions(u64, (u64, u64), Vec<Summary>),
    /// The source's horizon and its highest version.
    End(u64, u64),
    /// The target's log time when it stored the piece. It puts this first, from format 4 on.
    Arrival(u64),
}

wire_structs! { Head { name, version, now_ms, expiry_ms } }

wire_enum! { MoveRecord, "unknown record of a move";
    0 (MoveRecord::String(head, value)) head, value;
    1 (MoveRecord::Rows(head, kind, rows)) head, kind, rows;
    2 (MoveRecord::Sessions(horizon, ids, sessions)) horizon, ids, sessions;
    3 (MoveRecord::End(horizon, version)) horizon, version;
    4 (MoveRecord::Arrival(at_ms)) at_ms;
}

fn piece(number: u32) -> Key {
    hidden(format!("piece {number}"))
}

pub(super) fn put_row(bytes: &mut Vec<u8>, row: Row) {
    (row.encoded_len() as u32).encode(bytes);
    row.encode(bytes);
}

pub(super) fn each_row(mut reader: Reader, mut see: impl FnMut(Row)) {
    while let Ok(bytes) = reader.bytes() {
        if let Some(row) = Row::decode(&bytes) {
            see(row);
        }
    }
}

/// Encodes slots that their shard no longer serves. Only expiry can change them meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    cursor: u64,
    /// The keys that were visited, and aren't encoded completely yet.
    keys: VecDeque<(Head, Content)>,
    /// The number of rows of the first key that are encoded.
    rank: usize,
    /// The records that follow all keys, once those are encoded.
    tail: Option<VecDeque<MoveRecord>>,
}

impl Departure {
    /// Returns the next piece, unless the last one was returned.
    pub fn next_piece(&mut self, fsm: &Fsm, slots: &Slots) -> Option<Bytes> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < PIECE_BYTES
            && let Some(record) = self.next_record(fsm, slots)
        {
            bytes += match &record {
                MoveRecord::String(head, content) | MoveRecord::Rows(head, _, content) => {
                    RECORD_BYTES + head.name.len() + content.len()
                }
                record => record.encoded().len(),
            };
            records.push(record);
        }
        (!records.is_empty()).then(|| records.encoded().into())
    }

    /// Returns the next key of the slots, or a part of a large one. After the last key come the
    /// sessions and [`MoveRecord::End`], and then `None`.
    fn next_record(&mut self, fsm: &Fsm, slots: &Slots) -> Option<MoveRecord> {
        while self.keys.is_empty() {
            let take = |item: Item| {
                let Object { content, expiry_ms } = item.object();
                let head = Head {
                    name: item.name().to_vec().into(),
                    version: item.version(),
                    now_ms: fsm.log_time_ms,
                    expiry_ms,
                };
                self.keys.push_back((head, content));
            };
            let had_slots_left = fsm.visit(slots, &mut self.cursor, take);
            if !had_slots_left {
                return self.tail.get_or_insert_with(|| tail_of(fsm)).pop_front();
            }
        }

        match self.keys.pop_front()? {
            (head, Content::String(value)) => Some(MoveRecord::String(head, value)),
            (head, Content::Rows(kind, rows)) => {
                let mut bytes = Vec::new();
                let mut rest = rows.range(self.rank..rows.len());
                while bytes.len() < PIECE_BYTES
                    && let Some(row) = rest.next()
                {
                    put_row(&mut bytes, row);
                }

                // The rest of a large collection follows in the next record.
                self.rank = if rest.len() == 0 { 0 } else { rows.len() - rest.len() };
                if self.rank > 0 {
                    self.keys.push_front((head.clone(), Content::Rows(kind, rows.clone())));
                }
                Some(MoveRecord::Rows(head, kind, bytes.into()))
            }
        }
    }
}

/// The sessions, the horizon and the version have to be read at the same moment.
fn tail_of(fsm: &Fsm) -> VecDeque<MoveRecord> {
    let horizon = fsm.horizon();
    let mut summaries = fsm.sessions.summaries();
    let mut records = VecDeque::new();

    // The ranges cover all ids, so that the target also learns which sessions don't exist.
    let mut next = Some(0);
    while let Some(first) = next {
        let in_range = Vec::from_iter(summaries.by_ref().take(RECORD_SESSIONS));
        let last = in_range.last().map_or(u64::MAX, |summary| summary.id);
        records.push_back(MoveRecord::Sessions(horizon, (first, last), in_range));
        next = last.checked_add(1);
    }

    records.push_back(MoveRecord::End(horizon, fsm.version_at(fsm.applied)));
    records
}

impl Fsm {
    /// Shows some keys of these slots, and advances the cursor. Returns false after the last slot.
    pub(crate) fn visit(&self, slots: &Slots, cursor: &mut u64, mut see: impl FnMut(Item)) -> bool {
        let ahead = slots.ranges().iter().find(|range| range.end > slot_at(*cursor));
        let Some(start) = ahead.map(|range| cursor_at(range.start).max(*cursor)) else {
            return false;
        };

        let (next, _) = self.store.scan(0, start, STEP_KEYS, |item| {
            if slots.has(slot_of(item.name())) {
                see(item);
            }
            false
        });
        *cursor = if next == 0 { cursor_at(SLOTS) } else { next };
        true
    }

    /// Stores the next piece of the open move with this id.
    pub(super) fn take_piece(
        &mut self,
        own: &ShardState,
        id: u64,
        number: u32,
        bytes: &Bytes,
    ) -> Result<(), &'static str> {
        let has = |number| self.store.find(&piece(number)).is_some();
        let is_open =
            own.map.open_move().is_some_and(|open| open.id == id && open.target == own.id);
        let is_next = || !has(number) && number.checked_sub(1).is_none_or(has);
        if !is_open || !is_next() {
            return Err("the piece isn't the next one of the open move");
        }
        // A fenced shard may still have old keys of these slots.
        if own.marks.doubt.is_some() {
            return Err(
                "the target shard was rolled back to an old copy: run `cachecli shards relink`",
            );
        }

        let mut records =
            Vec::<MoveRecord>::decode_all(bytes.clone()).map_err(|Malformed(reason)| reason)?;
        // Only the target adds this record, so the source must not send one.
        if records.iter().any(|record| matches!(record, MoveRecord::Arrival(_))) {
            return Err("unknown record of a move");
        }

        let mut stored = bytes.clone();
        if self.format.has(Stored::MoveArrivals) {
            records.insert(0, MoveRecord::Arrival(self.log_time_ms));
            stored = records.encoded().into();
        }
        self.put_hidden(&piece(number), Content::String(stored));
        Ok(())
    }

    pub(super) fn drop_pieces(&mut self) {
        let mut number = 0;
        while self.store.remove(HIDDEN, &piece(number).name) {
            number += 1;
        }
    }

    /// The slots whose keys this shard stores, and those of the open move if all of it has arrived.
    pub(crate) fn received_slots(&self) -> Slots {
        let Some(own) = self.shard_state() else { return Slots::default() };
        let arriving = own.map.open_move().filter(|open| open.target == own.id);
        match arriving {
            Some(open) if self.has_last_piece() => own.slots.with(&open.slots),
            _ => own.slots.clone(),
        }
    }

    fn has_last_piece(&self) -> bool {
        let newest = (0..).map_while(|number| self.store.find(&piece(number))).last();
        let records =
            newest.and_then(|item| Vec::<MoveRecord>::decode_all(item.value_bytes()).ok());
        records.is_some_and(|records| matches!(records.last(), Some(MoveRecord::End(..))))
    }

    /// Deletes the keys of the lost slots, and installs the pieces of the gained ones. Returns the
    /// highest version of their source, or `None` if it pauses.
    pub(super) fn exchange_keys(
        &mut self,
        lost: &Slots,
        gained: Option<&Slots>,
        max_bytes: usize,
    ) -> Option<u64> {
        let mut progress = self.unfinished.as_ref().map(|entry| entry.exchange).unwrap_or_default();
        loop {
            // Each round deletes some lost keys or, once those are gone, installs one piece.
            let mut names = Vec::new();
            let is_deleting =
                self.visit(lost, &mut progress.cursor, |item| names.push(item.name().to_vec()));
            if is_deleting {
                for name in &names {
                    self.store.remove(0, name);
                }
                self.last_work_bytes += names.len() * COMMAND_COST_BYTES;
            } else if let Some(slots) = gained
                && let Some(item) = self.store.find(&piece(progress.pieces))
            {
                let bytes = item.value_bytes();
                self.install_piece(slots, bytes, &mut progress.version);
                progress.pieces += 1;
            } else {
                return Some(progress.version);
            }

            if self.last_work_bytes >= max_bytes
                && let Some(entry) = &mut self.unfinished
            {
                entry.exchange = progress;
                return None;
            }
        }
    }

    /// Installs the records of a stored piece. The last piece sets `highest_version`.
    fn install_piece(&mut self, slots: &Slots, bytes: Bytes, highest_version: &mut u64) {
        self.last_work_bytes += 2 * bytes.len();
        self.store.hide_from_walk(slots);

        let records = Vec::<MoveRecord>::decode_all(bytes).unwrap_or_default();
        let arrived_ms = match records.first() {
            Some(&MoveRecord::Arrival(at_ms)) => at_ms,
            _ => self.log_time_ms,
        };
        for record in records {
            self.install(record, arrived_ms, highest_version);
        }
    }

    /// Installs one record of a move. Each shard has its own log time, so a key keeps the TTL that
    /// it had at the source, counted from `arrived_ms`.
    fn install(&mut self, record: MoveRecord, arrived_ms: u64, highest_version: &mut u64) {
        let key = |head: &Head| Key::new(head.name.clone());
        let to_own_time = |head: &Head, expiry_ms: u64| {
            let ttl_ms = expiry_ms.saturating_sub(head.now_ms);
            arrived_ms.saturating_add(ttl_ms).clamp(1, MAX_TIME_MS)
        };

        let (head, content) = match record {
            MoveRecord::String(head, value) => (head, Content::String(value)),
            MoveRecord::Rows(head, kind, bytes) => {
                // Earlier records may have brought the first rows of this key. At the time 0, they
                // are found even if the key has expired.
                let now_ms = 0;
                let installed = self.store.lend(&key(&head), now_ms);
                let mut rows = match installed.map(|object| object.content) {
                    Some(Content::Rows(_, rows)) => rows,
                    // The rows of a string are its chunks.
                    _ if kind == Kind::String => Rows::empty_tree(),
                    _ => Rows::default(),
                };
                let shift = |expiry_ms| to_own_time(&head, expiry_ms);
                each_row(Reader::new(bytes), |row| match kind {
                    // Fields, and the ids of producers, have expiry times of their own.
                    Kind::Hash => put_shifted_field(&mut rows, row, shift),
                    Kind::Stream => put_shifted_stream_row(&mut rows, row, shift),
                    Kind::SortedSet => _ = rows.put_of_sorted_set(row),
                    _ => _ = rows.put(row.name, row.value),
                });
                (head, Content::Rows(kind, rows))
            }
            MoveRecord::Arrival(_) => return,
            MoveRecord::Sessions(horizon, ids, theirs) => {
                let horizons = [self.horizon(), horizon];
                let index = self.applied + 1;
                let limits = &self.limits.sessions;
                self.sessions.unite(ids, theirs, horizons, index, self.log_time_ms, limits);
                return;
            }
            MoveRecord::End(horizon, version) => {
                // This raises the horizon of this shard to that of the source.
                self.sessions.ended = self.sessions.ended.max(horizon);
                *highest_version = version;
                self.sessions.evict_all(&self.limits.sessions, self.format);
                return;
            }
        };

        let expiry_ms = head.expiry_ms.map(|ms| to_own_time(&head, ms));
        self.store.put_object(
            &key(&head),
            Object { content, expiry_ms },
            head.version,
            self.format,
        );
    }
}
