//! Bounds how much of an entry's limits a transaction uses, before the leader proposes it.
//!
//! The commands of an entry share limits on their steps, on the strings that they copy, and on their
//! replies. A command that exceeds one fails, and the others run anyway. So the leader must not
//! propose such a transaction. If these bounds are within the limits, it needn't look further.
//! Otherwise a dry run decides, because a bound may be far too high.
//!
//! Each bound has to hold whatever the pending writes do. `fsm/tests/demand.rs` compares them with
//! what random transactions really use.

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::sizes::{Bound, Size, Sizes};
use crate::format::{Feature, Format};
use crate::fsm::data::store::Store;
use crate::fsm::entries::command::DECIMAL_BYTES;
use crate::fsm::entries::limits::{GROWN_VALUE_BYTES, Limits};
use crate::fsm::execution::edit::WHOLE_STRING_BYTES;
use crate::request::answer::ANSWER_BYTES;
use crate::request::{Access, Call, Category, Command, Condition, Expiry, Key, Verb};
use crate::types::base::args::most_positions;
use crate::types::base::data::ROW_BYTES;
use crate::types::base::members::SMALL;
use crate::types::hidden::{import, outbox, subscriptions};
use crate::types::{Budget, Content, Flags, Reach};

/// A step counts as this much work, and so do this many bytes that a call copies or compares.
const STEP: u64 = ROW_BYTES as u64;

/// A reply without elements, such as a number or an error, takes at most this besides the arguments
/// that it quotes.
const SHORT_REPLY_BYTES: u64 = 256;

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

    /// An empty field of an entry is stored in one byte, takes five in a reply, and may cost a step.
    const STREAM: Self = Self {
        steps_per_row: 8,
        reply_bytes_per_row: 256,
        reply_bytes_per_byte: 5,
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

/// The keys as they are before a command.
#[derive(Clone, Copy)]
pub struct Keys<'a> {
    pub store: &'a Store,
    pub sizes: &'a Sizes,
    pub format: Format,
}

impl Keys<'_> {
    fn size(&self, key: &Key) -> Size {
        self.sizes.of(self.store, key)
    }

    fn string_bytes(&self, key: &Key) -> u64 {
        self.size(key).most.string_bytes
    }
}

/// The costs that a value causes only once, as far as they are counted already. A row is removed
/// once, and a string is lengthened and split into chunks once, however many commands could do that.
#[derive(Debug, Clone, Copy, Default)]
struct Paid {
    call_work: u64,
    altered_bytes: u64,
}

/// Upper bounds on what the commands of a transaction use together.
#[derive(Debug, Default)]
pub struct Demand<'a> {
    /// The steps of the calls, each counted as [`STEP`].
    pub call_work: u64,
    /// The size of the replies to the calls.
    pub call_reply_bytes: u64,
    /// The bytes of strings that the other commands copy, change or hash.
    pub altered_bytes: u64,
    /// The size of all answers.
    pub answer_bytes: u64,
    /// Whether a command has no bound, or may exceed a limit of its own.
    pub is_unbounded: bool,
    paid: HashMap<&'a Key, Paid, FixedState>,
}

impl<'a> Demand<'a> {
    /// Whether the transaction certainly stays within all limits.
    pub fn fits(&self, limits: &Limits, max_answer_bytes: usize) -> bool {
        !self.is_unbounded
            && self.call_work / STEP <= Budget::ENTRY.rows as u64
            && self.call_reply_bytes <= Budget::ENTRY.reply_bytes as u64
            && self.altered_bytes <= limits.batch_altered_bytes as u64
            && self.answer_bytes <= max_answer_bytes as u64
    }

    /// Adds the tests and the answer of a `When` or a `Chain`, but not its commands.
    pub fn add_tests(&mut self, keys: Keys, command: &Command) {
        if let Command::When { tests, .. } | Command::Chain { tests, .. } = command {
            self.answer_bytes += ANSWER_BYTES as u64;
            for test in tests {
                self.add_condition(keys, &test.key, &test.condition);
            }
        }
    }

    fn add_condition(&mut self, keys: Keys, key: &Key, condition: &Condition) {
        if condition.hashes() {
            self.altered_bytes += keys.string_bytes(key);
        }
    }

    /// Adds a command that contains no others.
    pub fn add(&mut self, keys: Keys, command: &'a Command) {
        self.answer_bytes += ANSWER_BYTES as u64;
        match command {
            Command::Call(call) => self.add_call(keys, call),
            Command::Get(key) => self.answer_bytes += keys.string_bytes(key),
            Command::Peek { key, from, to } => {
                let part_bytes = keys.string_bytes(key).min(most_positions(*from, *to) as u64);
                self.answer_bytes += 2 * ANSWER_BYTES as u64 + part_bytes;
            }
            Command::Set { key, condition, .. } => {
                self.add_condition(keys, key, condition);
                self.forget(key);
            }
            Command::Append { key, value } => {
                let size = keys.size(key);
                let length = size.most.string_bytes + value.len() as u64;
                self.add_part(keys.format, key, length, value.len() as u64);
            }
            Command::SetRange { key, offset, value } => {
                let length = keys.string_bytes(key).max(u64::from(*offset) + value.len() as u64);
                self.add_part(keys.format, key, length, value.len() as u64);
            }
            // A tree is shared and not copied, and a small collection is as short as a small string.
            Command::Rename { from, to, .. } | Command::Copy { from, to, .. } => {
                self.altered_bytes += keys.string_bytes(from);
                self.forget(from);
                self.forget(to);
            }
            Command::Operation(operation) => {
                let value_bytes: u64 =
                    operation.keys().iter().map(|key| keys.string_bytes(key)).sum();
                let grown_bytes = value_bytes + operation.growth_bytes().unwrap_or(0);
                self.is_unbounded |= grown_bytes > GROWN_VALUE_BYTES as u64;
                self.altered_bytes += grown_bytes * operation.keys().len() as u64;
                self.answer_bytes += value_bytes + SHORT_REPLY_BYTES;
                operation.keys().iter().for_each(|key| self.forget(key));
            }
            Command::Many(many) if many.verb() == Verb::Get => {
                for read in Command::all_of(many) {
                    read.each_key(&mut |key| {
                        self.answer_bytes += ANSWER_BYTES as u64 + keys.string_bytes(key);
                    });
                }
            }
            Command::Many(_) | Command::Clear { .. } => self.paid = HashMap::default(),
            // The length of the names that a scan returns isn't known in advance.
            Command::Scan { .. } | Command::ScanKind { .. } => self.is_unbounded = true,
            Command::IncrementFloat { key, .. } => {
                self.answer_bytes += DECIMAL_BYTES;
                self.forget(key);
            }
            // Any other expiry time may have passed, which deletes the key.
            Command::Expire { expiry: Expiry::AfterMs(1..) | Expiry::Never, .. }
            | Command::ExpireOnly { expiry: Expiry::AfterMs(1..), .. } => {}
            Command::Delete(key)
            | Command::Increment { key, .. }
            | Command::Expire { key, .. }
            | Command::ExpireOnly { key, .. } => self.forget(key),
            // There is no arm for all others, so that a new command has to state its demand.
            Command::Exists(_)
            | Command::Ttl(_)
            | Command::Deadline(_)
            | Command::Count { .. }
            | Command::CountExpiring { .. }
            | Command::When { .. }
            | Command::Chain { .. } => {}
        }
    }

    /// Notes that a key may get another value, which causes its one-time costs again.
    fn forget(&mut self, key: &Key) {
        self.paid.remove(key);
    }

    /// Adds the writing of a part of a string, which has at most this length afterwards.
    fn add_part(&mut self, format: Format, key: &'a Key, length: u64, part_bytes: u64) {
        self.is_unbounded |= length > GROWN_VALUE_BYTES as u64;
        let paid = self.paid.entry(key).or_default();
        // The string may be whole again, so that the next SETBIT has to split it.
        paid.call_work = 0;
        if !format.has(Feature::ChunkedStrings) {
            self.altered_bytes += length;
            return;
        }
        // A short string is copied each time. A long one is copied once, into chunks.
        self.altered_bytes += length.min(WHOLE_STRING_BYTES as u64).max(part_bytes);
        self.altered_bytes += length.saturating_sub(paid.altered_bytes);
        paid.altered_bytes = paid.altered_bytes.max(length);
    }

    fn add_call(&mut self, keys: Keys, call: &'a Call) {
        let (definition, args) = (call.definition(), call.args());
        let word_bytes = args.size_bytes() as u64;
        self.add_work(args.len() as u64 * STEP + word_bytes);
        self.add_reply(SHORT_REPLY_BYTES + word_bytes.min(QUOTED_BYTES));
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

    /// Adds what a call does with the keys that it names.
    fn add_keys(&mut self, keys: Keys, call: &'a Call, reach: Reach) {
        // These facts may each go through all arguments, so they aren't asked for each key.
        let (definition, args) = (call.definition(), call.args());
        let named_bytes = (definition.size)(args);
        let returned_rows = call.returned_rows() as u64;
        let visited_rows = returned_rows.max(call.most_rows_with_steps() as u64);
        let removed_rows = (definition.removes)(args) as u64;

        let key_count = call.keys().len() as u64;
        let passes_over_rows = if reach == Reach::EachRowPerKey { key_count } else { 1 };
        let prices = Prices::of(call);
        for (place, (key, access)) in call.keys().iter().enumerate() {
            if *access == Access::REPLACE {
                // RESTORE spends for the strings of its payload, and a step for each row.
                let payload_steps = 2 * args.size_bytes().min(512) as u64;
                self.add_work(named_bytes * STEP / 8 + payload_steps * STEP);
                self.forget(key);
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
            self.add_one_time_work(call, key, &size, removed_rows, named_bytes);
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

    /// Adds the work of removing `removed_rows`, or of growing a bitmap to `named_bytes`, as far as the earlier
    /// commands haven't paid for it.
    fn add_one_time_work(
        &mut self,
        call: &Call,
        key: &'a Key,
        size: &Size,
        removed_rows: u64,
        named_bytes: u64,
    ) {
        let definition = call.definition();
        let Bound { bytes, string_bytes, rows, longest_row_bytes } = size.most;
        // A write to a hash removes the expired fields, and visits the others if they are few.
        let cleans_up = definition.is_in(Category::Hash) && definition.has(Flags::GROWS);
        let grows_bitmap = definition.is_in(Category::Bitmap) && named_bytes > 0;
        if !cleans_up && !grows_bitmap && removed_rows == 0 {
            return;
        }
        let removable_rows = rows.min(rows.saturating_sub(size.lasting_rows) + 2 * SMALL as u64);
        let work_on =
            |rows: u64| rows * STEP + bytes.min(rows.saturating_mul(longest_row_bytes + STEP));
        let whole_work = work_on(removable_rows) + 4 * string_bytes.max(named_bytes);
        let own_work = match removed_rows {
            0 => whole_work,
            _ => work_on(removed_rows.min(removable_rows)),
        };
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
