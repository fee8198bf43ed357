//! The formulas for calls: what a call adds to memory, its work, and how much of an entry's limits
//! it uses. They follow from the definition of its command.
//!
//! A *row* is a stored element of a collection. Work is counted in bytes, on two scales:
//!
//! - A [`Forecast`] estimates time, as the bytes that could be copied meanwhile. A visited row counts
//!   as [`ROW_COST_BYTES`].
//! - A [`Demand`] is an upper bound on what calls *spend* from the [`Budget`] of their entry. A copied
//!   or compared byte counts as 1. Visiting, adding or removing a row is a *step*, and counts as [`STEP`].
//!
//! `named_bytes` is the size that the arguments specify for a value, as the offset of SETBIT and the
//! payload of RESTORE do. It is 0 for most commands.

use super::demand::{Demand, Keys, SHORT_REPLY_BYTES, STEP};
use super::forecast::{Forecast, Growth, Measuring, Reserve, Sum};
use super::sizes::{Addition, Bound, LEAST_ROW_BYTES, MAX_BYTES, SMALL_BYTES, Size, SizeChange};
use crate::fsm::data::item::{Item, OVERHEAD_BYTES};
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::fsm::execution::call::ROW_COST_BYTES;
use crate::fsm::execution::view::View;
use crate::fsm::state::Fsm;
use crate::request::{Access, Call, Category, Key};
use crate::types::base::members::SMALL_HASH;
use crate::types::hidden::{import, outbox, subscriptions};
use crate::types::{Budget, Content, FIELD_NAMES_BYTES, Flags, Reach};

/// The memory that an argument is expected to take in a row, besides its bytes and its length.
const LIKELY_ARG_BYTES: u64 = 16;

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

/// An error quotes at most this much of the arguments.
const QUOTED_BYTES: u64 = 512;

/// The size of a number in a reply. A call may return one for each argument, as HEXPIRE does.
const NUMBER_BYTES: u64 = 9;

/// How often a call spends for each byte that it visits, such as to read, store and return it.
const PASSES_OVER_BYTES: u64 = 3;

/// The most that a call on a bitmap or a HyperLogLog spends for each byte of a string.
const PASSES_OVER_STRING: u64 = 8;

/// The most steps that such a call takes for a short string.
const STEPS_FOR_STRING: u64 = 96;

/// The work for each byte of a bitmap that grows. Writing a chunk spends twice its length, and that
/// can happen twice: when the string is lengthened, and when it is split into chunks.
const WORK_PER_BITMAP_BYTE: u64 = 4;

/// The most rows that the live fields of a small hash have: one for each value and each expiry time.
const SMALL_HASH_ROWS: u64 = 2 * SMALL_HASH as u64;

/// What the elements of a type cost.
struct Prices {
    /// The steps for each row that a call visits.
    steps_per_row: u64,
    /// The bytes of a reply for each returned row, and for each of its bytes.
    reply_bytes_per_row: u64,
    reply_bytes_per_byte: u64,
    /// The work for each byte of the reply.
    work_per_reply_byte: u64,
}

impl Prices {
    const USUAL: Self = Self {
        steps_per_row: 3,
        reply_bytes_per_row: 48,
        reply_bytes_per_byte: 1,
        work_per_reply_byte: PASSES_OVER_BYTES,
    };

    /// A member may come with its distance, its hash and its position.
    const GEO: Self = Self { reply_bytes_per_row: 160, ..Self::USUAL };

    /// An empty field of an entry is stored in one byte, takes five in a reply, and may cost a step. An
    /// empty value can bring a shared name with it.
    const STREAM: Self = Self {
        steps_per_row: 8,
        reply_bytes_per_row: 256 + FIELD_NAMES_BYTES as u64,
        reply_bytes_per_byte: 10,
        work_per_reply_byte: STEP / 5 + 2 * PASSES_OVER_BYTES,
    };

    fn of(call: &Call) -> Self {
        let is_in = |category| call.declaration().is_in(category);
        if is_in(Category::Stream) {
            Self::STREAM
        } else if is_in(Category::Keyspace) {
            // DUMP takes keys of all types.
            Self { work_per_reply_byte: PASSES_OVER_BYTES, ..Self::STREAM }
        } else if is_in(Category::Geo) {
            Self::GEO
        } else {
            Self::USUAL
        }
    }
}

/// The memory that a call adds, estimated from its arguments alone.
pub(super) fn growth_by_args(call: &Call) -> u64 {
    let args = call.args();
    let bytes = args.size_bytes() as u64 * 9 / 8 + args.len() as u64 * LIKELY_ARG_BYTES;
    if call.definition().has(Flags::GROWS) { OVERHEAD_BYTES + bytes } else { 0 }
}

impl Forecast {
    /// Adds the work and the memory of a call to `sum`, and notes how its keys grow, for the forecasts
    /// of later writes. `likely_bytes` is the memory that its arguments are expected to take.
    pub(super) fn follow_call(
        &mut self,
        fsm: &Fsm,
        call: &Call,
        likely_bytes: u64,
        measuring: Measuring,
        sum: &mut Sum,
    ) {
        let definition = call.definition();
        let args = call.args();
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

        // Of the calls that may use the reserve, only XREADGROUP, XCLAIM and XAUTOCLAIM visit rows.
        // They record each entry that they deliver to a consumer as pending.
        let delivered_rows = if definition.uses_reserve { call.visited_rows() as u64 } else { 0 };

        for (place, (key, access)) in keys.iter().enumerate() {
            if !access.writes() {
                continue;
            }

            let mut change = by_args;
            // A small collection may become a tree, and then counts for up to `SMALL_BYTES`.
            sum.cost.growth.max_bytes += change.added.bytes + SMALL_BYTES;
            // A packed one may be unpacked.
            sum.cost.growth.max_bytes += fsm.find(key).map_or(0, Item::unpacking_bytes);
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

            // This is the destination of a command such as LMOVE or SMOVE. The element takes no more
            // memory than before, so `sum` stays, but it enlarges this key.
            if definition.uses_reserve && place > 0 && delivered_rows == 0 {
                let (source, _) = &keys[0];
                let moved_bytes = self.size(fsm, source).most.longest_row_bytes;
                change.added.bytes += moved_bytes + moved_bytes / 8;
                change.longest_row_bytes = change.longest_row_bytes.max(moved_bytes);
            }
            self.sizes.note(key, change);
        }
    }

    /// Notes what a call adds to the hidden database, as far as the limits of PUBLISH depend on it.
    fn note_hidden(&mut self, fsm: &Fsm, call: &Call) {
        // A message can enlarge only the outbox, which is its last key. Only a shard has one.
        let is_kept = if call.publishes() { fsm.shard_state().is_some() } else { call.is_write() };
        if is_kept && let Some((key, _)) = call.keys().last() {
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

    /// Estimates the work of a call besides that for its arguments, from the sizes of its keys. If that
    /// estimate is high, and `measuring` allows it, the call is run on clones of its keys to count its rows.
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

        let rows_left_in_turn = MEASURED_ROWS_PER_TURN.saturating_sub(self.rows_in_turn);
        let max_rows = measuring.rows.min(rows_left_in_turn);
        if bound_bytes <= measuring.above_bytes || max_rows == 0 {
            return bound_bytes;
        }

        // While an entry is applied in part, a worker thread may have borrowed a collection from the
        // store. A call that may need that collection can't be measured.
        let is_lent = |(key, _): &(Key, Access)| fsm.find(key).is_some_and(|item| item.is_lent());
        if fsm.is_applying() && (call.reads_other_keys() || call.keys().iter().any(is_lent)) {
            return bound_bytes;
        }

        let view = View::new(&fsm.store, fsm.log_time_ms, fsm.wall_offset_ms);
        let measured_rows = view.count_rows(call, max_rows);
        self.rows_in_turn += measured_rows.unwrap_or(max_rows);
        let Some(measured_rows) = measured_rows else { return bound_bytes };

        // The measurement hasn't seen the pending writes, so they still count by their size.
        let pending_bytes = keys().map(|key| self.sizes.likely_added_bytes(key)).sum();
        (measured_rows * ROW_COST_BYTES) as u64 + by_size(pending_bytes)
    }
}

/// The most that the arguments of a call add to a key.
fn change_by_args(call: &Call) -> SizeChange {
    let args = call.args();
    let count = args.len() as u64;
    let size_bytes = args.size_bytes() as u64;
    let bytes = size_bytes * 9 / 4 + count * ARG_BYTES;

    // A row holds a field and its value, or all fields of a stream's entry. Only the arguments of a
    // long call are worth measuring.
    let mut longest_row_bytes = size_bytes;
    if size_bytes > SMALL_BYTES && !call.declaration().is_in(Category::Stream) {
        let longest_arg_bytes = args.from(1).map(<[u8]>::len).max().unwrap_or(0) as u64;
        longest_row_bytes = size_bytes.min(2 * longest_arg_bytes);
    }

    SizeChange {
        added: Addition { bytes, rows: count * ARG_ROWS, ..Addition::default() },
        longest_row_bytes: longest_row_bytes + ARG_BYTES,
        replacement: None,
    }
}

/// Whether a call overwrites a key, whatever that holds.
fn replaces(call: &Call) -> bool {
    call.keys().iter().any(|&(_, access)| access == Access::REPLACE)
}

impl<'a> Demand<'a> {
    pub(super) fn add_call(&mut self, keys: Keys, call: &'a Call) {
        let definition = call.definition();
        let args = call.args();
        let arg_bytes = args.size_bytes() as u64;
        self.add_work(args.len() as u64 * STEP + arg_bytes);
        self.add_reply(SHORT_REPLY_BYTES + arg_bytes.min(QUOTED_BYTES));
        self.add_reply(args.len() as u64 * NUMBER_BYTES);

        let reach = (definition.reach)(args);
        if reach == Reach::Unbounded {
            self.is_unbounded = true;
        } else if call.publishes() {
            self.add_message(keys, call);
        } else if !definition.hidden.is_empty() {
            // The scripts, functions and subscriptions of the hidden database have no bounds.
            self.is_unbounded |= !import::is_step(call.declaration());
        } else {
            self.add_keys(keys, call, reach);
        }
    }

    /// Adds the most work and the largest reply that a call can have for each key that it names.
    fn add_keys(&mut self, keys: Keys, call: &'a Call, reach: Reach) {
        // These facts may each go through all arguments, so they aren't asked for each key.
        let definition = call.definition();
        let args = call.args();
        let named_bytes = (definition.size)(args);
        let returned_rows = call.returned_rows() as u64;
        let visited_rows = returned_rows.max(call.most_rows_with_steps() as u64);
        let trimmed_rows = (definition.removes)(args) as u64;

        let key_count = call.keys().len() as u64;
        let passes_over_rows = if reach == Reach::EachRowPerKey { key_count } else { 1 };
        let prices = Prices::of(call);
        for (place, (key, access)) in call.keys().iter().enumerate() {
            if *access == Access::REPLACE {
                // The old value is overwritten without being read, so its size doesn't matter. This
                // allowance is for RESTORE, which spends for the strings and the rows of its payload.
                let payload_steps = 2 * args.size_bytes().min(512) as u64;
                self.add_work(named_bytes * STEP / 8 + payload_steps * STEP);
                self.reset_one_time_costs(key);
                continue;
            }

            let size = keys.size(key);
            // Each argument may name an element of the first key, and the same one again.
            let named_rows = match place {
                _ if *access == Access::EXTEND => 0,
                0 => args.len() as u64,
                _ => 1,
            };

            if returned_rows > 0 && *access != Access::EXTEND {
                let (rows, bytes) = part_of(size.most, returned_rows, named_rows);
                let mut reply_bytes = key.name.len() as u64;
                reply_bytes +=
                    rows * prices.reply_bytes_per_row + bytes * prices.reply_bytes_per_byte;
                self.add_reply(reply_bytes);
                self.add_work(reply_bytes.saturating_mul(prices.work_per_reply_byte));
            }

            let (rows, bytes) = part_of(size.most, visited_rows.max(named_rows), named_rows);
            self.add_work((rows * prices.steps_per_row * STEP).saturating_mul(passes_over_rows));
            // An intersection looks each member up in all other keys.
            self.add_work(bytes.saturating_mul(PASSES_OVER_BYTES + key_count));
            self.add_string(call, size.most.string_bytes);
            self.add_one_time_work(call, key, &size, trimmed_rows, named_bytes);
        }
    }

    /// Adds the work of a call that goes through a string of this length.
    fn add_string(&mut self, call: &Call, string_bytes: u64) {
        let is_in = |category| call.declaration().is_in(category);
        let is_dump = is_in(Category::Keyspace);
        if !is_dump && !is_in(Category::Bitmap) && !is_in(Category::HyperLogLog) {
            return;
        }

        self.add_work(STEPS_FOR_STRING * STEP);
        if is_in(Category::HyperLogLog) || call.visited_rows() > 0 {
            self.add_work(string_bytes * (PASSES_OVER_STRING + call.keys().len() as u64));
        }
        if is_dump {
            self.add_reply(string_bytes);
        }
    }

    /// Adds the work that a value causes only once, however many commands of the transaction could
    /// cause it. So the sum for a key is capped at the work for its whole value. There are three cases:
    ///
    /// - A trim, such as LTRIM, removes up to `trimmed_rows`. That is 0 for all other calls.
    /// - A write to a small hash removes the expired fields, and visits the live ones.
    /// - A bitmap grows to `named_bytes`, and is split into chunks.
    fn add_one_time_work(
        &mut self,
        call: &Call,
        key: &'a Key,
        size: &Size,
        trimmed_rows: u64,
        named_bytes: u64,
    ) {
        let definition = call.definition();
        let Bound { bytes, string_bytes, rows, longest_row_bytes } = size.most;
        let trims = trimmed_rows > 0;
        let cleans_hash = definition.is_in(Category::Hash) && definition.has(Flags::GROWS);
        let grows_bitmap = definition.is_in(Category::Bitmap) && named_bytes > 0;
        if !trims && !cleans_hash && !grows_bitmap {
            return;
        }

        // Fields without an expiry time are never cleaned up, and are visited only in a small hash.
        // Other types have no such fields, so all of their rows count.
        let removable_rows = rows.saturating_sub(size.persistent_fields);
        let affected_rows = rows.min(removable_rows + SMALL_HASH_ROWS);

        // Each row costs a step and its bytes, and no rows have more bytes than the whole value.
        let work_on =
            |rows: u64| rows * STEP + bytes.min(rows.saturating_mul(longest_row_bytes + STEP));
        let bitmap_work = WORK_PER_BITMAP_BYTE * string_bytes.max(named_bytes);
        let whole_work = work_on(affected_rows) + bitmap_work;
        let own_work = if trims { work_on(trimmed_rows.min(affected_rows)) } else { whole_work };

        let paid = self.paid.entry(key).or_default();
        let work = own_work.min(whole_work.saturating_sub(paid.call_work));
        paid.call_work += work;
        self.add_work(work);
    }

    /// Adds the work of PUBLISH, which tries each pattern or puts its message into the outbox.
    fn add_message(&mut self, keys: Keys, call: &Call) {
        let [(subscriptions, _), (outbox, _)] = call.keys() else {
            unreachable!("a message has these two keys")
        };

        let args = call.args();
        let mut patterns = keys.size(subscriptions).most.rows;
        if let Some(item) = keys.store.find(subscriptions).filter(|item| !item.is_lent())
            && let Content::Rows(_, rows) = item.object().content
        {
            patterns -= subscriptions::rows_besides_patterns(&rows) as u64;
        }
        // A pattern has at most 1 KiB, and each of its bytes may meet each byte of the channel.
        self.add_work((patterns * STEP).saturating_mul(1 + args[1].len() as u64));

        if keys.store.find(outbox).is_some() {
            let waiting_bytes = keys.size(outbox).most.bytes + args.size_bytes() as u64;
            self.is_unbounded |= waiting_bytes > outbox::OUTBOX_BYTES as u64;
        }
    }

    fn add_work(&mut self, work: u64) {
        self.call_work = self.call_work.saturating_add(work);
    }

    fn add_reply(&mut self, bytes: u64) {
        // Larger replies fail, and a sum of these can't overflow.
        let bytes = bytes.min(2 * Budget::ENTRY.reply_bytes as u64);
        self.call_reply_bytes += bytes;
        self.answer_bytes += bytes;
    }
}

/// Returns the most rows and bytes in `wanted_rows` of a collection. Among them, `named_rows` may be
/// repetitions or absent.
fn part_of(most: Bound, wanted_rows: u64, named_rows: u64) -> (u64, u64) {
    let rows = wanted_rows.min(most.rows + named_rows);
    let repeated_bytes = named_rows.saturating_mul(most.longest_row_bytes).min(1 << 50);
    (rows, rows.saturating_mul(most.longest_row_bytes).min(most.bytes + repeated_bytes))
}
