//! Estimates what a write costs in memory and work, before the leader proposes it.
//!
//! For most writes, the cost follows from their arguments. But that of COPY or SUNIONSTORE follows
//! from the [sizes](super::sizes) of their sources, which the writes before them in the log may
//! still change.
//!
//! [`Growth::max_bytes`] is a true upper bound, because the ceiling of memory rests on it. It takes
//! no credit for what a write replaces or a pending write removes: that memory may be freed earlier,
//! and be given to another write. All other figures are estimates.

use super::demand::{Demand, Keys};
use super::growth::{Growth, gap_bytes, growth_of};
use super::sizes::{
    Addition, Bound, Change, LEAST_ROW_BYTES, MAX_BYTES, SMALL_BYTES, Size, Sizes, in_chunks,
    split_bytes,
};
use crate::format::Feature;
use crate::fsm::data::item::DEADLINE_BYTES;
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::fsm::execution::call::ROW_COST_BYTES;
use crate::fsm::execution::execute::COMMAND_COST_BYTES;
use crate::fsm::execution::view::View;
use crate::fsm::state::Fsm;
use crate::request::{Access, Batch, Call, Category, Command, DATABASES, Key, Verb};
use crate::types::{Budget, Flags};

/// If the sources of a write add at most this much to its bound, its size counts as known from its
/// arguments.
const NEGLIGIBLE_BYTES: u64 = 32 << 10;

/// The most memory that an argument takes in rows, besides two copies of its bytes.
const ARG_BYTES: u64 = 32;

/// The most rows that an argument becomes, as a member of a sorted set does.
const ARG_ROWS: u64 = 2;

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
    /// The write belongs to a script which has begun, and which doesn't drain a queue.
    Half,
    /// The write drains a queue, renames a key or sets an expiry time.
    Whole,
}

/// The facts from which the growth of a write was derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basis {
    /// The arguments determine the size, so the likely growth is about right.
    Args,
    /// The write stores a result. Only its bound is known, which may be far too high.
    Sources,
    /// No better estimate is possible: the write has had a dry run on the speculative state, or the
    /// dry run took too long.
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
    /// Whether the write is a transaction whose bounds don't show that it stays within the limits.
    pub may_exceed_limit: bool,
}

impl Cost {
    /// The cost of a write that always passes.
    pub const NOTHING: Self = Self {
        growth: Growth::exactly(0),
        basis: Basis::Args,
        reserve: Reserve::Whole,
        work_bytes: 0,
        may_exceed_limit: false,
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
    /// The part of the bound that the arguments don't explain.
    unsure_bytes: u64,
    /// The growth that is expected of that part.
    guessed_bytes: u64,
}

impl Sum {
    fn add(&mut self, growth: Growth, reserve: Reserve) {
        self.cost.growth += growth;
        self.cost.reserve = self.cost.reserve.min(reserve);
    }

    fn add_unsure(&mut self, Growth { likely_bytes, max_bytes }: Growth) {
        self.cost.growth.max_bytes += max_bytes;
        self.unsure_bytes += max_bytes;
        self.guessed_bytes += likely_bytes;
    }

    fn finish(mut self) -> Cost {
        // A large guess may be far too high, so no key is evicted and no write is refused for it.
        if self.unsure_bytes > NEGLIGIBLE_BYTES {
            self.cost.basis = Basis::Sources;
        } else {
            self.cost.growth.likely_bytes += self.guessed_bytes;
        }
        self.cost
    }
}

/// Estimates the costs of the writes that a leader proposes, one after the other.
#[derive(Debug, Clone, Default)]
pub struct Forecast {
    sizes: Sizes,
    rows_in_turn: usize,
}

impl Forecast {
    /// Estimates the cost of a batch that follows the pending writes. Later estimates take it into
    /// account after [`Self::on_proposed`].
    pub fn cost(&mut self, fsm: &Fsm, batch: &Batch, measuring: Measuring) -> Cost {
        self.follow_batch(fsm, batch, measuring, None)
    }

    /// Does the same for a transaction, and finds out whether it may exceed a limit.
    pub fn cost_with_limits(
        &mut self,
        fsm: &Fsm,
        batch: &Batch,
        measuring: Measuring,
        max_answer_bytes: usize,
    ) -> Cost {
        let mut demand = Demand::default();
        let cost = self.follow_batch(fsm, batch, measuring, Some(&mut demand));
        Cost { may_exceed_limit: !demand.fits(&fsm.limits, max_answer_bytes), ..cost }
    }

    /// Estimates the cost of a batch, and adds its commands to `demand`.
    pub(in crate::fsm) fn follow_batch<'a>(
        &mut self,
        fsm: &Fsm,
        batch: &'a Batch,
        measuring: Measuring,
        mut demand: Option<&mut Demand<'a>>,
    ) -> Cost {
        self.sizes.drop_notes(fsm.applied);
        let mut sum = Sum { cost: Cost::NOTHING, unsure_bytes: 0, guessed_bytes: 0 };
        for command in &batch.commands {
            if let Some(demand) = &mut demand {
                demand.add_tests(self.keys(fsm), command);
            }
            if let Command::When { tests, .. } | Command::Chain { tests, .. } = command {
                for test in tests.iter().filter(|test| test.condition.hashes()) {
                    sum.cost.work_bytes += self.size(fsm, &test.key).likely_string_bytes();
                }
            }
            for step in command.steps() {
                // A command meets the sizes that the commands before it have left.
                if let Some(demand) = &mut demand {
                    demand.add(self.keys(fsm), step);
                }
                sum.cost.work_bytes += COMMAND_COST_BYTES as u64;
                self.follow(fsm, step, measuring, &mut sum);
                self.sizes.follow(&fsm.store, fsm.format, step);
            }
        }
        sum.finish()
    }

    /// Notes that the batch of the last estimate has this index in the log.
    pub fn on_proposed(&mut self, index: u64) {
        self.sizes.on_proposed(index);
    }

    /// Renews the rows for measuring calls.
    pub fn end_turn(&mut self) {
        self.rows_in_turn = 0;
    }

    /// Adds the cost of a command that contains no others.
    fn follow(&mut self, fsm: &Fsm, command: &Command, measuring: Measuring, sum: &mut Sum) {
        let likely_bytes = growth_of(command) - gap_bytes(command);
        let by_args = Growth { likely_bytes, max_bytes: likely_bytes + DEADLINE_BYTES };
        sum.cost.work_bytes += likely_bytes;
        match command {
            Command::Set { key, condition, .. } => {
                sum.add(by_args, Reserve::None);
                if condition.hashes() {
                    sum.cost.work_bytes += self.size(fsm, key).likely_string_bytes();
                }
            }
            Command::Call(call) => self.follow_call(fsm, call, likely_bytes, measuring, sum),
            Command::Increment { .. } | Command::IncrementFloat { .. } => {
                sum.add(by_args, Reserve::None);
            }
            Command::Append { key, .. } | Command::SetRange { key, .. } => {
                self.follow_part(fsm, key, by_args, gap_bytes(command), sum);
            }
            Command::Expire { .. } | Command::ExpireOnly { .. } => sum.add(by_args, Reserve::Whole),
            Command::Rename { from, .. } => {
                sum.add(Growth::exactly(likely_bytes), Reserve::Whole);
                sum.cost.work_bytes += self.size(fsm, from).likely_string_bytes();
            }
            Command::Copy { from, .. } => {
                let Size { likely_bytes, most, .. } = self.size(fsm, from);
                sum.add(by_args, Reserve::None);
                sum.add_unsure(Growth { likely_bytes, max_bytes: most.bytes });
                // The copy of a tree shares its rows, but removing them again is work.
                sum.cost.work_bytes += likely_bytes;
            }
            Command::Operation(operation) if operation.is_write() => {
                let reserve = if likely_bytes > 0 { Reserve::None } else { Reserve::Whole };
                for key in operation.keys() {
                    sum.add(by_args, reserve);
                    sum.cost.work_bytes += self.size(fsm, key).likely_string_bytes();
                }
            }
            Command::Many(many) => {
                sum.cost.work_bytes += (many.count() * COMMAND_COST_BYTES) as u64;
                if many.verb() == Verb::Set {
                    sum.add(by_args, Reserve::None);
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

    /// Adds the cost of writing a part of a string, which may begin after `gap_bytes` of zeros.
    fn follow_part(&self, fsm: &Fsm, key: &Key, by_args: Growth, gap_bytes: u64, sum: &mut Sum) {
        let size = self.size(fsm, key);
        let copied_bytes = if fsm.format.has(Feature::ChunkedStrings) {
            size.whole_string_bytes
        } else {
            size.most.string_bytes
        };
        let likely_gap_bytes = gap_bytes.saturating_sub(size.likely_string_bytes());
        sum.cost.work_bytes += size.likely_bytes.min(copied_bytes) + likely_gap_bytes;

        sum.add(Growth { max_bytes: in_chunks(by_args.max_bytes), ..by_args }, Reserve::None);
        // The bound counts the whole gap, because a pending write may delete the string.
        let split_bytes = split_bytes(&size, fsm.format, gap_bytes + by_args.max_bytes);
        let max_bytes = in_chunks(gap_bytes) + split_bytes;
        sum.add_unsure(Growth { likely_bytes: likely_gap_bytes, max_bytes });
    }

    /// Adds the cost of a call, and notes what it does to its keys.
    fn follow_call(
        &mut self,
        fsm: &Fsm,
        call: &Call,
        likely_bytes: u64,
        measuring: Measuring,
        sum: &mut Sum,
    ) {
        let (definition, args) = (call.definition(), call.args());
        let named_bytes = (definition.size)(args);
        let visit_bytes = self.visit_bytes(fsm, call, named_bytes, measuring);
        sum.cost.work_bytes += (args.len() * ROW_COST_BYTES) as u64 + visit_bytes;
        if !definition.hidden.is_empty() {
            self.note_hidden(fsm, call);
        }
        if !definition.has(Flags::GROWS) && !definition.uses_reserve {
            return;
        }
        let reserve = if definition.uses_reserve { Reserve::Whole } else { Reserve::None };
        sum.add(Growth { likely_bytes, max_bytes: 0 }, reserve);
        let keys = call.named_keys();
        // These may each go through all arguments, so they aren't computed for each key.
        let by_args = change_by_args(call);
        let result = self.result(fsm, call, named_bytes);
        let delivered_rows = if definition.uses_reserve { call.visited_rows() as u64 } else { 0 };
        for (place, (key, _)) in keys.iter().enumerate().filter(|(_, (_, access))| access.writes())
        {
            let mut change = by_args;
            sum.cost.growth.max_bytes += change.added.bytes + SMALL_BYTES;
            change.added.likely_bytes = likely_bytes;

            if delivered_rows > 0 {
                change.added.extension_bytes = self.delivery_bytes(fsm, key, delivered_rows);
                change.added.rows += change.added.extension_bytes / LEAST_ROW_BYTES;
            } else if named_bytes > 0 && !replaces(call) {
                change.added.extension_bytes = self.lengthening_bytes(fsm, key, named_bytes);
            }
            let max_bytes = result.bytes + change.added.extension_bytes;
            sum.add_unsure(Growth { likely_bytes: 0, max_bytes });
            if result != Bound::default() {
                change.replacement = Some(result);
                // A result is expected to be as large as the part of its sources that is visited.
                let made_bytes = named_bytes.min(visit_bytes).max(visit_bytes / VISIT_FACTOR);
                change.added.likely_bytes +=
                    made_bytes.saturating_sub(self.size(fsm, key).likely_bytes);
            }
            // An element that moves here takes no more memory than before, but it enlarges this key.
            if definition.uses_reserve && place > 0 && delivered_rows == 0 {
                let moved_bytes = self.size(fsm, &keys[0].0).most.longest_row_bytes;
                change.added.bytes += moved_bytes + moved_bytes / 8;
                change.longest_row_bytes = change.longest_row_bytes.max(moved_bytes);
            }
            self.sizes.note(key, change);
        }
    }

    /// Notes what a call adds to the hidden database, as far as the limits of PUBLISH depend on it.
    fn note_hidden(&mut self, fsm: &Fsm, call: &Call) {
        // A message can enlarge only the outbox, which is its last key. Only a shard has one.
        let is_kept = if call.publishes() { fsm.standing().is_some() } else { call.is_write() };
        if let (true, Some((key, _))) = (is_kept, call.keys().last()) {
            self.sizes.note(key, change_by_args(call));
        }
    }

    /// The most that a call stores in place of a key's value. A string that it only lengthens counts
    /// by its length, and its memory as an extension.
    fn result(&self, fsm: &Fsm, call: &Call, named_bytes: u64) -> Bound {
        let is_stored = call.definition().has(Flags::STORES);
        if !is_stored && named_bytes == 0 {
            return Bound::default();
        }
        if !replaces(call) {
            return Bound { string_bytes: named_bytes, ..Bound::default() };
        }
        if !is_stored {
            // The size that RESTORE names leaves out a few bytes of each row.
            return Bound::of_memory(named_bytes + named_bytes / 4);
        }
        let mut result = Bound::default();
        for (key, _) in call.keys().iter().filter(|(_, access)| !access.writes()) {
            let source = self.size(fsm, key).most;
            result = Bound {
                bytes: (result.bytes + source.bytes * RESULT_FACTOR).min(MAX_BYTES),
                rows: (result.rows + source.rows * ARG_ROWS).min(MAX_BYTES),
                ..result.or(source)
            };
        }
        // A member of a set gains a score.
        result.longest_row_bytes += size_of::<f64>() as u64;
        result.or(Bound::of_memory(named_bytes))
    }

    /// The most that the delivery of this many entries adds to a stream.
    fn delivery_bytes(&self, fsm: &Fsm, key: &Key, rows: u64) -> u64 {
        let by_size = self.size(fsm, key).unextended_bytes() * DELIVERY_FACTOR;
        rows.saturating_mul(DELIVERY_BYTES).min(by_size).min(MAX_BYTES)
    }

    /// The most that a bitmap or a HyperLogLog gains by growing to `named_bytes`.
    fn lengthening_bytes(&self, fsm: &Fsm, key: &Key, named_bytes: u64) -> u64 {
        // A string that becomes rows grows by less than a quarter.
        let string_bytes = self.size(fsm, key).unextended_bytes().min(GROWN_VALUE_BYTES as u64);
        named_bytes + (named_bytes + string_bytes) / 4
    }

    /// The work of a call besides that for its arguments. `named_bytes` is the size that the
    /// arguments specify for its key.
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
        let pending_bytes = keys().map(|key| self.sizes.likely_added_bytes(key)).sum();
        (measured_rows * ROW_COST_BYTES) as u64 + by_size(pending_bytes)
    }

    /// The size of a key's value after the pending writes.
    fn size(&self, fsm: &Fsm, key: &Key) -> Size {
        self.sizes.of(&fsm.store, key)
    }

    fn keys<'a>(&'a self, fsm: &'a Fsm) -> Keys<'a> {
        Keys { store: &fsm.store, sizes: &self.sizes, format: fsm.format }
    }
}

/// The most that the arguments of a call add to a key.
fn change_by_args(call: &Call) -> Change {
    let args = call.args();
    let (count, size_bytes) = (args.len() as u64, args.size_bytes() as u64);
    let bytes = size_bytes * 9 / 4 + count * ARG_BYTES;
    // A row holds a field and its value, or all fields of a stream's entry. Only the arguments of a
    // long call are worth measuring.
    let mut longest_row_bytes = size_bytes;
    if size_bytes > SMALL_BYTES && !call.declaration().is_in(Category::Stream) {
        let longest_arg_bytes = args.from(1).map(<[u8]>::len).max().unwrap_or(0) as u64;
        longest_row_bytes = size_bytes.min(2 * longest_arg_bytes);
    }
    Change {
        added: Addition { bytes, rows: count * ARG_ROWS, ..Addition::default() },
        longest_row_bytes: longest_row_bytes + ARG_BYTES,
        replacement: None,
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
