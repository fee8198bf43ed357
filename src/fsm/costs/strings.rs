//! The formulas for the commands that are no calls, most of which work on strings.
//!
//! Each command has four: the memory that its arguments take ([`growth_of`]), what it does to the
//! sizes of its keys ([`KeySizes::follow`]), its cost after the pending writes ([`Forecast::follow`]),
//! and its share of an entry's limits ([`Demand::add`]).

use super::calls::growth_by_args;
use super::demand::{Demand, Keys, SHORT_REPLY_BYTES};
use super::forecast::{Forecast, Growth, Measuring, Reserve, Sum};
use super::sizes::{ANY_KEY, Addition, Bound, KeySizes, SMALL_BYTES, Size, SizeChange};
use crate::fsm::data::item::{DEADLINE_BYTES, MAX_HEAD_GROWTH_BYTES, OVERHEAD_BYTES};
use crate::fsm::data::store::Store;
use crate::fsm::entries::command::{DECIMAL_BYTES, INTEGER_BYTES};
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::fsm::execution::edit::WHOLE_STRING_BYTES;
use crate::fsm::execution::execute::COMMAND_COST_BYTES;
use crate::fsm::state::Fsm;
use crate::request::answer::ANSWER_BYTES;
use crate::request::operation::NUMBER_BYTES;
use crate::request::{Command, DATABASES, Expiry, Key, Operation, Verb};
use crate::types::base::args::most_positions;

/// The memory that a command without nested ones adds, as if all of its keys were new.
pub(super) fn growth_of(command: &Command) -> u64 {
    match command {
        Command::Set { key, value, .. } => OVERHEAD_BYTES + (key.name.len() + value.len()) as u64,
        Command::Append { key, value } => OVERHEAD_BYTES + (key.name.len() + value.len()) as u64,
        Command::SetRange { key, value, .. } => {
            OVERHEAD_BYTES + gap_bytes(command) + (key.name.len() + value.len()) as u64
        }
        Command::Increment { key, .. } => OVERHEAD_BYTES + key.name.len() as u64 + INTEGER_BYTES,
        Command::IncrementFloat { key, .. } => {
            OVERHEAD_BYTES + key.name.len() as u64 + DECIMAL_BYTES
        }
        Command::Call(call) => growth_by_args(call),
        Command::Copy { to, .. } => OVERHEAD_BYTES + to.name.len() as u64,
        // The difference between the lengths of both names.
        Command::Rename { from, to, .. } => to.name.len().saturating_sub(from.name.len()) as u64,
        Command::Operation(Operation { key, .. }) => {
            OVERHEAD_BYTES + key.name.len() as u64 + NUMBER_BYTES
        }
        Command::Many(many) if many.verb() == Verb::Set => {
            OVERHEAD_BYTES * many.count() as u64 + many.content_bytes() as u64
        }
        _ => 0,
    }
}

/// The zeros that SETRANGE writes in front of its part, if the string is absent.
pub(super) fn gap_bytes(command: &Command) -> u64 {
    match command {
        Command::SetRange { offset, .. } => u64::from(*offset).min(GROWN_VALUE_BYTES as u64),
        _ => 0,
    }
}

impl KeySizes {
    /// Notes how large a pending command without nested ones can make its keys. For a call,
    /// [`Forecast::follow_call`] does that.
    pub fn follow(&mut self, store: &Store, command: &Command) {
        let likely_bytes = growth_of(command);
        let bytes = likely_bytes + DEADLINE_BYTES;
        let expected = Addition { likely_bytes, ..Addition::default() };
        match command {
            // Every key is assumed to have `SMALL_BYTES`, so a smaller value needs no note.
            Command::Set { key, .. } if likely_bytes >= SMALL_BYTES => {
                self.note_replacement(key, Bound::of_string(bytes), expected);
            }
            Command::Append { key, value } => {
                let added = Addition {
                    bytes: in_chunks(bytes),
                    string_bytes: value.len() as u64,
                    extension_bytes: split_bytes(&self.of(store, key), bytes),
                    ..expected
                };
                self.note(key, SizeChange { added, ..SizeChange::default() });
            }
            // The string keeps its length or ends with the new part, however often that is written.
            Command::SetRange { key, offset, value } => {
                let end = u64::from(*offset) + value.len() as u64;
                let value = Bound { bytes: in_chunks(bytes), ..Bound::of_string(end) };
                let extension_bytes = split_bytes(&self.of(store, key), bytes);
                self.note_replacement(key, value, Addition { extension_bytes, ..expected });
            }
            Command::Rename { from, to, .. } | Command::Copy { from, to, .. } => {
                let source = self.of(store, from);
                let likely_bytes =
                    source.likely_bytes.saturating_sub(self.of(store, to).likely_bytes);
                self.note_replacement(to, source.most, Addition { likely_bytes, ..expected });
            }
            Command::Operation(Operation { key, .. }) => {
                let added = Addition { bytes, string_bytes: bytes, ..expected };
                self.note(key, SizeChange { added, ..SizeChange::default() });
            }
            // There are too many keys to note each, so any key may now have the longest value.
            Command::Many(many) if many.verb() == Verb::Set => {
                let [_, longest_value] = many.longest();
                let replacement = Some(Bound::of_string(longest_value as u64));
                self.note_hash(ANY_KEY, SizeChange { replacement, ..SizeChange::default() });
            }
            _ => {}
        }
    }

    fn note_replacement(&mut self, key: &Key, value: Bound, added: Addition) {
        self.note(key, SizeChange { added, longest_row_bytes: 0, replacement: Some(value) });
    }
}

impl Forecast {
    /// Adds the work and the memory of a command that contains no others to `sum`.
    pub(super) fn follow(
        &mut self,
        fsm: &Fsm,
        command: &Command,
        measuring: Measuring,
        sum: &mut Sum,
    ) {
        // The zeros in front of a SETRANGE depend on the stored string, so `follow_part` adds them.
        let likely_bytes = growth_of(command) - gap_bytes(command);
        let by_args = Growth { likely_bytes, max_bytes: likely_bytes + MAX_HEAD_GROWTH_BYTES };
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
            Command::Operation(Operation { key, .. }) => {
                let reserve = if likely_bytes > 0 { Reserve::None } else { Reserve::Whole };
                sum.add(by_args, reserve);
                sum.cost.work_bytes += self.size(fsm, key).likely_string_bytes();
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
            | Command::Delete(_) => {}
            Command::Clear { db } => sum.cost.work_bytes += clearing_bytes(fsm, *db),
            Command::Scan { .. } | Command::ScanKind { .. } | Command::RandomKey { .. } => {
                sum.cost.work_bytes += (command.work() * COMMAND_COST_BYTES) as u64;
            }
            Command::When { .. } | Command::Chain { .. } => {}
        }
    }

    /// Adds the cost of writing a part of a string, which may begin after `gap_bytes` of zeros.
    fn follow_part(&self, fsm: &Fsm, key: &Key, by_args: Growth, gap_bytes: u64, sum: &mut Sum) {
        let size = self.size(fsm, key);
        let copied_bytes = size.whole_string_bytes;
        let likely_gap_bytes = gap_bytes.saturating_sub(size.likely_string_bytes());
        sum.cost.work_bytes += size.likely_bytes.min(copied_bytes) + likely_gap_bytes;

        sum.add(Growth { max_bytes: in_chunks(by_args.max_bytes), ..by_args }, Reserve::None);
        // The bound counts the whole gap, because a pending write may delete the string.
        let split_bytes = split_bytes(&size, gap_bytes + by_args.max_bytes);
        let max_bytes = in_chunks(gap_bytes) + split_bytes;
        sum.add_unsure(Growth { likely_bytes: likely_gap_bytes, max_bytes });
    }
}

impl<'a> Demand<'a> {
    /// Adds the most that a command without nested ones uses of each limit of its entry.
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
                self.reset_one_time_costs(key);
            }
            Command::Append { key, value } => {
                let size = keys.size(key);
                let length = size.most.string_bytes + value.len() as u64;
                self.add_part(key, length, value.len() as u64);
            }
            Command::SetRange { key, offset, value } => {
                let length = keys.string_bytes(key).max(u64::from(*offset) + value.len() as u64);
                self.add_part(key, length, value.len() as u64);
            }
            // A tree is shared and not copied, and a small collection is as short as a small string.
            Command::Rename { from, to, .. } | Command::Copy { from, to, .. } => {
                self.altered_bytes += keys.string_bytes(from);
                self.reset_one_time_costs(from);
                self.reset_one_time_costs(to);
            }
            Command::Operation(Operation { key, .. }) => {
                let value_bytes = keys.string_bytes(key);
                let grown_bytes = value_bytes + NUMBER_BYTES;
                self.is_unbounded |= grown_bytes > GROWN_VALUE_BYTES as u64;
                self.altered_bytes += grown_bytes;
                self.answer_bytes += value_bytes + SHORT_REPLY_BYTES;
                self.reset_one_time_costs(key);
            }
            Command::Many(many) if many.verb() == Verb::Get => {
                for read in Command::all_of(many) {
                    read.each_key(&mut |key| {
                        self.answer_bytes += ANSWER_BYTES as u64 + keys.string_bytes(key);
                    });
                }
            }
            // These may replace any key, so the one-time costs of all keys count again.
            Command::Many(_) | Command::Clear { .. } => self.paid = Default::default(),
            // The length of the names that a scan returns isn't known in advance.
            Command::Scan { .. } | Command::ScanKind { .. } | Command::RandomKey { .. } => {
                self.is_unbounded = true
            }
            Command::IncrementFloat { key, .. } => {
                self.answer_bytes += DECIMAL_BYTES;
                self.reset_one_time_costs(key);
            }
            // These expiry times certainly keep the key. Any other may have passed, which deletes it.
            Command::Expire { expiry: Expiry::AfterMs(1..) | Expiry::Never, .. }
            | Command::ExpireOnly { expiry: Expiry::AfterMs(1..), .. } => {}
            Command::Delete(key)
            | Command::Increment { key, .. }
            | Command::Expire { key, .. }
            | Command::ExpireOnly { key, .. } => self.reset_one_time_costs(key),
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

    /// Adds the writing of a part of a string, which has at most this length afterwards.
    fn add_part(&mut self, key: &'a Key, length: u64, part_bytes: u64) {
        self.is_unbounded |= length > GROWN_VALUE_BYTES as u64;
        let paid = self.paid.entry(key).or_default();
        // The string may be whole again, so that the next SETBIT has to split it.
        paid.call_work = 0;

        // A short string is copied each time. A long one is copied once, into chunks.
        self.altered_bytes += length.min(WHOLE_STRING_BYTES as u64).max(part_bytes);
        self.altered_bytes += length.saturating_sub(paid.altered_bytes);
        paid.altered_bytes = paid.altered_bytes.max(length);
    }
}

/// The most memory that these bytes of a string take in chunks.
fn in_chunks(bytes: u64) -> u64 {
    bytes + bytes / 4
}

/// The most memory that a string gains by being split into chunks, when a part of it is written.
fn split_bytes(size: &Size, part_bytes: u64) -> u64 {
    let whole_bytes = size.whole_string_bytes;
    if whole_bytes + part_bytes > WHOLE_STRING_BYTES as u64 { whole_bytes / 4 } else { 0 }
}

/// The work of clearing one database, or all. A large one is only set aside, which takes no time.
fn clearing_bytes(fsm: &Fsm, only: Option<u8>) -> u64 {
    let cleared = (0..DATABASES).filter(|&db| only.is_none_or(|only| only == db));
    let small = cleared.filter(|&db| fsm.store.is_cleared_key_by_key(db));
    let totals = small.map(|db| fsm.store.totals_of(db));
    totals.map(|totals| totals.keys * COMMAND_COST_BYTES as u64 + totals.size.weight_bytes).sum()
}
