//! Finds out before a batch runs whether its answers can be sent.
//!
//! A transaction may take values out, as `GETDEL` does. If its reply then turned out to be too
//! large, the values would be lost. In formats 2 to 4, the result of this check decides what an
//! entry does, so it is a part of the log's format. From format 5 on, the leader decides before it
//! appends the entry.
//!
//! The size is an upper bound: every condition counts as met, and no value shrinks. Only a scan can
//! answer more than is counted for it. It must not be measured, because the number of names in its
//! answer differs between nodes.

use std::collections::BTreeMap;

use super::view::View;
use crate::fsm::entries::command::DECIMAL_BYTES;
use crate::fsm::entries::limits::GROWN_VALUE_BYTES;
use crate::request::answer::ANSWER_BYTES;
use crate::request::command::offsets_between;
use crate::request::operation::NUMBER_BYTES;
use crate::request::{Batch, Category, Command, Key, Operation, Verb};

/// The most that INCREX answers besides the value of its key, such as an error.
const OPERATION_BYTES: usize = 256;

/// The size that is counted for a scan: ten thousand names of more than 150 bytes.
const SCAN_BYTES: usize = 2 << 20;

/// No string that a command on HyperLogLogs writes is longer.
const HYPERLOGLOG_BYTES: usize = 16 << 10;

/// Values of a list up to this length aren't noted key by key, because there may be a million.
const SHORT_VALUE_BYTES: usize = 512;

/// Whether the answers to the reads of a batch stay within a size.
pub fn answers_fit(batch: &Batch, view: &View<'_>, limit_bytes: usize) -> bool {
    let steps = || batch.commands.iter().flat_map(Command::steps);
    let most_bytes = |step: &Command| match step {
        Command::Get(_) => GROWN_VALUE_BYTES,
        Command::Peek { .. } => GROWN_VALUE_BYTES + 2 * ANSWER_BYTES,
        Command::Operation(_) => GROWN_VALUE_BYTES + OPERATION_BYTES,
        Command::Many(many) if many.verb() == Verb::Get => {
            many.count() * (ANSWER_BYTES + GROWN_VALUE_BYTES)
        }
        Command::Scan { .. } | Command::ScanKind { .. } => SCAN_BYTES,
        Command::IncrementFloat { .. } => DECIMAL_BYTES as usize,
        _ => 0,
    };

    // Calls aren't counted here. They get half of the limit, and check their replies as they run.
    let has_calls = batch.commands.iter().any(|command| matches!(command, Command::Call(_)));
    let limit_bytes = if has_calls { limit_bytes / 2 } else { limit_bytes };

    // Each answer has a fixed overhead. An exchange, such as GETDEL, counts as two parts, but has a
    // third answer that contains the other two.
    let parts =
        batch.parts() + batch.commands.iter().filter(|command| command.is_exchange()).count();
    let Some(room_bytes) = limit_bytes.checked_sub(parts * ANSWER_BYTES) else {
        return false;
    };

    // Most batches read too few values to come near the limit, so no key has to be looked up.
    if steps().map(most_bytes).sum::<usize>() <= room_bytes {
        return true;
    }

    let mut sizes = LargestSizes { view, written: BTreeMap::new(), longest_in_list: 0 };
    steps().map(|step| sizes.follow(step)).sum::<usize>() <= room_bytes
}

/// The largest sizes that values can have at some point of a batch.
struct LargestSizes<'a> {
    view: &'a View<'a>,
    written: BTreeMap<Key, usize>,
    /// The longest short value that a list has written. It may have been written to any key.
    longest_in_list: usize,
}

impl LargestSizes<'_> {
    fn of(&self, key: &Key) -> usize {
        let stored = || self.view.find_live(key).map_or(0, |item| item.string_len());
        self.written.get(key).copied().unwrap_or_else(stored).max(self.longest_in_list)
    }

    fn raise(&mut self, key: &Key, bytes: usize) {
        self.written.insert(key.clone(), self.of(key).max(bytes.min(GROWN_VALUE_BYTES)));
    }

    /// Notes what a command may write, and returns the size of what it reads.
    fn follow(&mut self, command: &Command) -> usize {
        match command {
            Command::Get(key) => return self.of(key),
            Command::Peek { key, from, to } => {
                // A shorter string can have a longer part if the positions count from both ends.
                let is_from_start = *from >= 0 && *to >= 0;
                let part_bytes = offsets_between(*from, *to, self.of(key)).len();
                return 2 * ANSWER_BYTES + if is_from_start { part_bytes } else { self.of(key) };
            }
            Command::Scan { .. } | Command::ScanKind { .. } => return SCAN_BYTES,
            Command::Operation(Operation { key, .. }) => {
                let bytes = self.of(key);
                self.raise(key, bytes + NUMBER_BYTES as usize);
                return bytes + OPERATION_BYTES;
            }
            Command::Many(many) if many.verb() == Verb::Get => {
                let bytes: usize = Command::all_of(many).map(|read| self.follow(&read)).sum();
                return many.count() * ANSWER_BYTES + bytes;
            }
            Command::Many(many) if many.verb() == Verb::Set => {
                let mut at = 0;
                while let Some((name, value)) = many.next_key(&mut at) {
                    if value.len() <= SHORT_VALUE_BYTES {
                        self.longest_in_list = self.longest_in_list.max(value.len());
                    } else {
                        let key = Key { db: many.db(), name: many.list().slice_ref(name) };
                        self.raise(&key, value.len());
                    }
                }
            }
            // Only the calls that can write a string matter, because a later GET may return it.
            Command::Call(call) if call.is_write() => {
                let is_in = |category| call.declaration().is_in(category);
                let bytes = match () {
                    () if is_in(Category::HyperLogLog) => HYPERLOGLOG_BYTES,
                    () if is_in(Category::Bitmap) => (call.definition().size)(call.args()) as usize,
                    () if is_in(Category::Keyspace) => GROWN_VALUE_BYTES,
                    () => return 0,
                };
                let bytes = call.keys().iter().map(|(key, _)| self.of(key)).fold(bytes, usize::max);
                for (key, _) in call.keys() {
                    self.raise(key, bytes);
                }
            }
            Command::Set { key, value, .. } => self.raise(key, value.len()),
            Command::Append { key, value } => self.raise(key, self.of(key) + value.len()),
            Command::SetRange { key, offset, value } => {
                self.raise(key, *offset as usize + value.len());
            }
            Command::Increment { key, .. } => self.raise(key, DECIMAL_BYTES as usize),
            Command::IncrementFloat { key, .. } => {
                self.raise(key, DECIMAL_BYTES as usize);
                return DECIMAL_BYTES as usize;
            }
            Command::Rename { from, to, .. } | Command::Copy { from, to, .. } => {
                self.raise(to, self.of(from));
            }
            _ => {}
        }
        0
    }
}
