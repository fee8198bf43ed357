//! Estimates what a write costs in memory and work, before the leader proposes it.
//!
//! For most writes, the cost follows from their words. But that of COPY or SUNIONSTORE follows from
//! the sizes of their sources, which the writes before them in the log may still change. So the
//! leader notes how much each pending write can add to each key.
//!
//! [`Growth::max_bytes`] is a true upper bound, because the ceiling of memory rests on it. It takes
//! no credit for what a write replaces or a pending write removes: that memory may be freed earlier,
//! and be given to another write. All other figures are estimates.

use std::collections::VecDeque;

use hashbrown::HashMap;

use super::growth::{Growth, growth_of};
use crate::encoding::digest;
use crate::format::Format;
use crate::fsm::data::form::Form;
use crate::fsm::data::item::{DEADLINE_BYTES, Item};
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::fsm::execution::call::ROW_COST_BYTES;
use crate::fsm::execution::edit::WHOLE_STRING_BYTES;
use crate::fsm::execution::execute::COMMAND_COST_BYTES;
use crate::fsm::execution::view::View;
use crate::fsm::state::Fsm;
use crate::mutants::{self, Mutant};
use crate::request::{Access, Batch, Call, Command, DATABASES, Key, Verb};
use crate::types::{Budget, Flags};

/// No bound for a key or a command is higher, so that sums of bounds can't overflow.
const MAX_BYTES: u64 = 1 << 40;

/// Every key is assumed to have at least this size, so a SET of a smaller value isn't noted. It is
/// also the most that a small collection counts for once its rows have become a tree.
const SMALL_BYTES: u64 = 4096;

/// A write counts as known by its words if its sources add at most this much to its bound.
const NEGLIGIBLE_BYTES: u64 = 32 << 10;

/// The most that a word becomes in rows, besides two copies of its bytes.
const WORD_BYTES: u64 = 32;

/// The most that the delivery of a stream's entry to a consumer adds.
const DELIVERY_BYTES: u64 = 96;

/// Deliveries make a stream at most this many times as large, because an entry can be tiny.
const DELIVERY_FACTOR: u64 = 7;

/// A stored result is at most this many times as large as its sources. The extreme is a sorted set
/// that is made of a set.
const RESULT_FACTOR: u64 = 3;

/// Visiting all rows of a collection takes about as long as copying it this many times.
const VISIT_FACTOR: u64 = 8;

/// The rows that a turn may spend on measuring the work of calls.
const MEASURED_ROWS_PER_TURN: usize = 20_000;

/// How much of the reserve above the memory limit a write may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reserve {
    /// The write adds data, so it needs room below the limit.
    None,
    /// The write is that of a script which has begun, and which doesn't drain a queue.
    Half,
    /// The write drains a queue, renames a key or sets a deadline.
    Whole,
}

/// The facts from which the growth of a write was derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basis {
    /// The words tell the size, so the likely growth is about right.
    Words,
    /// The write stores a result. Only its bound is known, which may be far too high.
    Sources,
    /// Nothing better can be had: the write has run on the preview, or it can't run there.
    Final,
}

/// The memory and the work that a write needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    pub growth: Growth,
    pub basis: Basis,
    pub reserve: Reserve,
    /// The time that applying takes, as the bytes that could be copied in that time.
    pub work_bytes: u64,
}

impl Cost {
    /// The cost of a write that always passes.
    pub const NOTHING: Self = Self {
        growth: Growth::exactly(0),
        basis: Basis::Words,
        reserve: Reserve::Whole,
        work_bytes: 0,
    };

    /// The cost of adding this many bytes without much work.
    pub fn of_bytes(bytes: u64) -> Self {
        Self { growth: Growth::exactly(bytes), reserve: Reserve::None, ..Self::NOTHING }
    }
}

/// Says when the work of a call is measured, by running it on clones of its keys. The size of the
/// keys gives only a bound, and a call such as `LREM` often needs a tiny part of it.
#[derive(Debug, Clone, Copy)]
pub struct Measuring {
    /// A bound up to this work is taken as it is.
    pub above_bytes: u64,
    /// The call is stopped after this many rows, and the bound counts.
    pub rows: usize,
}

impl Measuring {
    /// No call is measured.
    pub const NEVER: Self = Self { above_bytes: u64::MAX, rows: 0 };
}

/// The cost of the commands of a batch so far.
struct Sum {
    cost: Cost,
    /// The part of the bound that the words don't explain.
    unsure_bytes: u64,
}

impl Sum {
    fn add(&mut self, growth: Growth, reserve: Reserve) {
        self.cost.growth += growth;
        self.cost.reserve = self.cost.reserve.min(reserve);
    }

    fn add_unsure(&mut self, bytes: u64) {
        self.cost.growth.max_bytes += bytes;
        self.unsure_bytes += bytes;
    }
}

/// The growth of a key by a pending write.
#[derive(Debug, Clone, Copy)]
struct Note {
    /// The index of the entry; `None` until it is proposed.
    index: Option<u64>,
    key_hash: u64,
    growth: Growth,
}

/// Stands for every key, in the note of a list that has too many keys to note them one by one.
const ANY_KEY: u64 = 0;

/// Turns the hash of a key into that under which its extensions are noted.
const EXTENSIONS: u64 = 1 << 63;

/// What the pending writes add to each key. Keys with the same hash get each other's notes.
#[derive(Debug, Clone, Default)]
pub struct Forecast {
    /// The notes, in the order of their entries.
    notes: VecDeque<Note>,
    /// The sums of the notes, unless they are 0.
    by_key: HashMap<u64, Growth, foldhash::fast::FixedState>,
    rows_in_turn: usize,
}

impl Forecast {
    /// Estimates the cost of a batch that follows the pending writes. Later estimates count with
    /// it after [`Self::on_proposed`].
    pub fn cost(&mut self, fsm: &Fsm, batch: &Batch, measuring: Measuring) -> Cost {
        self.drop_notes(fsm.applied);
        let mut sum = Sum { cost: Cost::NOTHING, unsure_bytes: 0 };
        for command in &batch.commands {
            if let Command::When { tests, .. } | Command::Chain { tests, .. } = command {
                let hashed = tests.iter().filter(|test| test.condition.hashes());
                sum.cost.work_bytes +=
                    hashed.map(|it| self.string_bytes(fsm, &it.key)).sum::<u64>();
            }
            for step in command.steps() {
                sum.cost.work_bytes += COMMAND_COST_BYTES as u64;
                self.follow(fsm, step, measuring, &mut sum);
            }
        }
        if sum.unsure_bytes > NEGLIGIBLE_BYTES {
            sum.cost.basis = Basis::Sources;
        }
        sum.cost
    }

    /// Notes that the batch of the last estimate has this index in the log.
    pub fn on_proposed(&mut self, index: u64) {
        let new = self.notes.iter_mut().rev().take_while(|note| note.index.is_none());
        new.for_each(|note| note.index = Some(index));
    }

    /// Renews the rows for measuring calls.
    pub fn end_turn(&mut self) {
        self.rows_in_turn = 0;
    }

    /// Drops the notes of the applied entries, and those of a batch that wasn't proposed.
    fn drop_notes(&mut self, applied: u64) {
        while let Some(note) = self.notes.pop_back_if(|note| note.index.is_none()) {
            self.subtract(note);
        }
        while let Some(note) = self.notes.pop_front_if(|note| note.index <= Some(applied)) {
            self.subtract(note);
        }
    }

    /// Adds the cost of a command that contains no others, and notes what it adds to its keys.
    fn follow(&mut self, fsm: &Fsm, command: &Command, measuring: Measuring, sum: &mut Sum) {
        let likely_bytes = growth_of(command);
        let by_words = Growth { likely_bytes, max_bytes: likely_bytes + DEADLINE_BYTES };
        sum.cost.work_bytes += likely_bytes;
        match command {
            Command::Set { key, condition, .. } => {
                sum.add(by_words, Reserve::None);
                if condition.hashes() {
                    sum.cost.work_bytes += self.string_bytes(fsm, key);
                }
                if likely_bytes >= SMALL_BYTES {
                    self.note(hash_of(key), by_words);
                }
            }
            Command::Call(call) => self.follow_call(fsm, call, likely_bytes, measuring, sum),
            Command::Increment { .. } | Command::IncrementFloat { .. } => {
                sum.add(by_words, Reserve::None);
            }
            Command::Append { key, .. } | Command::SetRange { key, .. } => {
                self.follow_part(fsm, key, by_words, sum);
            }
            Command::Expire { .. } | Command::ExpireOnly { .. } => {
                sum.add(by_words, Reserve::Whole)
            }
            Command::Rename { from, to, .. } => {
                sum.add(Growth::exactly(likely_bytes), Reserve::Whole);
                sum.cost.work_bytes += self.string_bytes(fsm, from);
                self.note_replaced(fsm, to, self.size(fsm, from));
            }
            Command::Copy { from, to, .. } => {
                let copied = self.size(fsm, from);
                sum.add(by_words, Reserve::None);
                sum.add(Growth::exactly(copied.likely_bytes), Reserve::None);
                sum.add_unsure(copied.max_bytes - copied.likely_bytes);
                // The copy of a tree shares its rows, but removing them again is work.
                sum.cost.work_bytes += copied.likely_bytes;
                self.note_replaced(fsm, to, copied);
            }
            Command::Operation(operation) if operation.is_write() => {
                let reserve = if likely_bytes > 0 { Reserve::None } else { Reserve::Whole };
                for key in operation.keys() {
                    sum.add(by_words, reserve);
                    sum.cost.work_bytes += self.string_bytes(fsm, key);
                    self.note(hash_of(key), by_words);
                }
            }
            Command::Many(many) => {
                sum.cost.work_bytes += (many.count() * COMMAND_COST_BYTES) as u64;
                if many.verb() == Verb::Set {
                    sum.add(by_words, Reserve::None);
                    let [_, longest_value] = many.longest();
                    self.note(ANY_KEY, Growth { likely_bytes: 0, max_bytes: longest_value as u64 });
                }
            }
            // There is no arm for all others, so that a new write has to state its cost.
            Command::Get(_)
            | Command::Peek { .. }
            | Command::Exists(_)
            | Command::Ttl(_)
            | Command::Deadline(_)
            | Command::Count { .. }
            | Command::CountExpiring { .. }
            | Command::Operation(_)
            | Command::Delete(_) => {}
            Command::Clear { db } => sum.cost.work_bytes += clearing_bytes(fsm, *db),
            Command::Scan { .. } | Command::ScanKind { .. } => {
                sum.cost.work_bytes += (command.work() * COMMAND_COST_BYTES) as u64;
            }
            Command::When { .. } | Command::Chain { .. } => {}
        }
    }

    /// Adds the cost of writing a part of a string. Chunks take up to a quarter more memory than
    /// their bytes, and a whole string may have to be split into them.
    fn follow_part(&mut self, fsm: &Fsm, key: &Key, by_words: Growth, sum: &mut Sum) {
        let key_hash = hash_of(key);
        let pending = self.pending(key_hash);
        let is_copied = |item: &Item| !item.form().is_tree() || fsm.format < Format::V4;
        let whole_bytes = fsm.find(key).filter(is_copied).map_or(0, Item::string_len) as u64;
        sum.cost.work_bytes += (whole_bytes + pending.likely_bytes).min(GROWN_VALUE_BYTES as u64);

        let most_whole_bytes =
            whole_bytes.max(SMALL_BYTES) + pending.max_bytes + self.pending(ANY_KEY).max_bytes;
        let may_be_split = most_whole_bytes + by_words.max_bytes > WHOLE_STRING_BYTES as u64;
        let split_bytes =
            if may_be_split { most_whole_bytes.min(GROWN_VALUE_BYTES as u64) / 4 } else { 0 };
        let added = Growth { max_bytes: by_words.max_bytes * 5 / 4, ..by_words };
        sum.add(added, Reserve::None);
        sum.add_unsure(split_bytes);
        self.note(key_hash, added);
        self.note(key_hash ^ EXTENSIONS, Growth { likely_bytes: 0, max_bytes: split_bytes });
    }

    fn follow_call(
        &mut self,
        fsm: &Fsm,
        call: &Call,
        likely_bytes: u64,
        measuring: Measuring,
        sum: &mut Sum,
    ) {
        let (definition, words) = (call.definition(), call.words());
        let named_bytes = (definition.size)(words);
        let visit_bytes = self.visit_bytes(fsm, call, named_bytes, measuring);
        sum.cost.work_bytes += (words.len() * ROW_COST_BYTES) as u64 + visit_bytes;
        if !definition.has(Flags::GROWS) && !definition.uses_reserve {
            return;
        }
        let reserve = if definition.uses_reserve { Reserve::Whole } else { Reserve::None };
        sum.add(Growth { likely_bytes, max_bytes: 0 }, reserve);
        let word_bytes = words.size_bytes() as u64 * 9 / 4 + words.len() as u64 * WORD_BYTES;
        let keys = call.named_keys();
        for (place, (key, _)) in keys.iter().enumerate().filter(|(_, (_, access))| access.writes())
        {
            let result_bytes = self.result_bytes(fsm, call, named_bytes);
            let extension_bytes = self.extension_bytes(fsm, call, key, named_bytes);
            sum.cost.growth.max_bytes += word_bytes + SMALL_BYTES;
            sum.add_unsure(result_bytes + extension_bytes);
            // An element that moves here takes no more memory than before, but it enlarges this key.
            let is_target = definition.uses_reserve && place > 0 && call.visited_rows() == 0;
            let moved_bytes = if is_target { self.size(fsm, &keys[0].0).max_bytes } else { 0 };
            let max_bytes = word_bytes + result_bytes + moved_bytes;
            let mut added = Growth { likely_bytes, max_bytes };
            if result_bytes > 0 || named_bytes > 0 {
                // A result is expected to be as large as the part of its sources that is visited.
                let made_bytes = named_bytes.min(visit_bytes).max(visit_bytes / VISIT_FACTOR);
                added.likely_bytes += made_bytes.saturating_sub(self.size(fsm, key).likely_bytes);
            }
            let key_hash = hash_of(key);
            self.note(key_hash, added);
            self.note(
                key_hash ^ EXTENSIONS,
                Growth { likely_bytes: 0, max_bytes: extension_bytes },
            );
        }
    }

    /// The most that a call stores in place of a key's value.
    fn result_bytes(&self, fsm: &Fsm, call: &Call, named_bytes: u64) -> u64 {
        if !call.definition().has(Flags::STORES) {
            // The size that RESTORE names leaves out a few bytes of each row.
            return if named_bytes > 0 && replaces(call) {
                named_bytes + named_bytes / 4
            } else {
                0
            };
        }
        let sources = call.keys().iter().filter(|(_, access)| !access.writes());
        let source_bytes: u64 = sources.map(|(key, _)| self.size(fsm, key).max_bytes).sum();
        named_bytes.max(source_bytes.saturating_mul(RESULT_FACTOR)).min(MAX_BYTES)
    }

    /// The most that a call adds to a key's value besides its words: deliveries to a stream, or
    /// bytes to a bitmap.
    fn extension_bytes(&self, fsm: &Fsm, call: &Call, key: &Key, named_bytes: u64) -> u64 {
        if call.definition().uses_reserve && call.visited_rows() > 0 {
            let by_count = (call.visited_rows() as u64).saturating_mul(DELIVERY_BYTES);
            let by_size = self.size_unextended(fsm, key).max_bytes * DELIVERY_FACTOR;
            return by_count.min(by_size).min(MAX_BYTES);
        }
        if named_bytes == 0 || replaces(call) {
            return 0;
        }
        // A string that becomes rows grows by less than a quarter.
        let string_bytes = self.size_unextended(fsm, key).max_bytes.min(GROWN_VALUE_BYTES as u64);
        named_bytes + (named_bytes + string_bytes) / 4
    }

    /// The work of a call besides its words. `named_bytes` is the size that they name for its key.
    fn visit_bytes(
        &mut self,
        fsm: &Fsm,
        call: &Call,
        named_bytes: u64,
        measuring: Measuring,
    ) -> u64 {
        let visited_rows = call.visited_rows().min(Budget::ENTRY.rows);
        if visited_rows == 0 && named_bytes == 0 {
            return 0;
        }
        // The key that gets a result isn't visited.
        let visited = || call.keys().iter().filter(|&&(_, access)| access != Access::REPLACE);
        let keys = || visited().map(|(key, _)| key);
        let key_bytes: u64 = keys().map(|key| self.size(fsm, key).likely_bytes).sum();
        let most_bytes = (visited_rows * ROW_COST_BYTES) as u64;
        let by_size = |bytes: u64| bytes.saturating_mul(VISIT_FACTOR).min(most_bytes);
        let bound_bytes = by_size(key_bytes) + named_bytes.saturating_sub(key_bytes);
        let rows = measuring.rows.min(MEASURED_ROWS_PER_TURN.saturating_sub(self.rows_in_turn));
        if bound_bytes <= measuring.above_bytes || rows == 0 {
            return bound_bytes;
        }
        // A worker may have a collection of an entry that is applied in part.
        let is_lent = |(key, _): &(Key, Access)| fsm.find(key).is_some_and(|item| item.is_lent());
        if fsm.is_applying() && (call.reads_other_keys() || call.keys().iter().any(is_lent)) {
            return bound_bytes;
        }
        let view = View::new(&fsm.store, fsm.log_time_ms, fsm.wall_offset_ms);
        let measured_rows = view.count_rows(call, rows);
        self.rows_in_turn += measured_rows.unwrap_or(rows);
        let Some(measured_rows) = measured_rows else { return bound_bytes };
        let pending_bytes = keys().map(|key| self.pending(hash_of(key)).likely_bytes).sum();
        (measured_rows * ROW_COST_BYTES) as u64 + by_size(pending_bytes)
    }

    /// The size of a key's value after the pending writes.
    fn size(&self, fsm: &Fsm, key: &Key) -> Growth {
        let mut size = self.size_unextended(fsm, key);
        size += self.pending(hash_of(key) ^ EXTENSIONS);
        Growth { max_bytes: size.max_bytes.min(MAX_BYTES), ..size }
    }

    /// The same without the pending extensions. One extension doesn't enlarge the next, and a bound
    /// that counted them would grow exponentially in a pipeline.
    fn size_unextended(&self, fsm: &Fsm, key: &Key) -> Growth {
        let stored_bytes = fsm.find(key).map_or(0, |item| match item.form() {
            Form::PLAIN => item.string_len() as u64,
            _ => item.memory_bytes(),
        });
        let pending = self.pending(hash_of(key));
        let added_bytes = pending.max_bytes + self.pending(ANY_KEY).max_bytes;
        let max_bytes = (stored_bytes.max(SMALL_BYTES) + added_bytes).min(MAX_BYTES);
        Growth { likely_bytes: (stored_bytes + pending.likely_bytes).min(max_bytes), max_bytes }
    }

    /// The likely length of a key's value after the pending writes, if that is a string.
    fn string_bytes(&self, fsm: &Fsm, key: &Key) -> u64 {
        let stored_bytes = fsm.find(key).map_or(0, |item| item.string_len() as u64);
        (stored_bytes + self.pending(hash_of(key)).likely_bytes).min(GROWN_VALUE_BYTES as u64)
    }

    fn pending(&self, key_hash: u64) -> Growth {
        if mutants::on(Mutant::BoundMissesPendingWrites) {
            return Growth::default();
        }
        self.by_key.get(&key_hash).copied().unwrap_or_default()
    }

    /// Notes that a key may be replaced by a value of this size.
    fn note_replaced(&mut self, fsm: &Fsm, key: &Key, size: Growth) {
        let likely_bytes = size.likely_bytes.saturating_sub(self.size(fsm, key).likely_bytes);
        self.note(hash_of(key), Growth { likely_bytes, ..size });
    }

    fn note(&mut self, key_hash: u64, growth: Growth) {
        if growth != Growth::default() {
            self.notes.push_back(Note { index: None, key_hash, growth });
            *self.by_key.entry(key_hash).or_default() += growth;
        }
    }

    fn subtract(&mut self, Note { key_hash, growth, .. }: Note) {
        if let hashbrown::hash_map::Entry::Occupied(mut sum) = self.by_key.entry(key_hash) {
            *sum.get_mut() -= growth;
            if *sum.get() == Growth::default() {
                sum.remove();
            }
        }
    }
}

/// The work of clearing one database, or all. A large one is only set aside, which takes no time.
fn clearing_bytes(fsm: &Fsm, only: Option<u8>) -> u64 {
    let cleared = (0..DATABASES).filter(|&db| only.is_none_or(|only| only == db));
    let small = cleared.filter(|&db| fsm.store.is_cleared_key_by_key(db));
    let totals = small.map(|db| fsm.store.totals_of(db));
    totals.map(|totals| totals.keys * COMMAND_COST_BYTES as u64 + totals.memory_bytes).sum()
}

/// Whether a call overwrites a key, whatever that holds.
fn replaces(call: &Call) -> bool {
    call.keys().iter().any(|&(_, access)| access == Access::REPLACE)
}

fn hash_of(key: &Key) -> u64 {
    digest(&key.name) ^ u64::from(key.db)
}
