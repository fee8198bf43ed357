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

use super::sizes::{KeySizes, Size};
use crate::fsm::data::store::Store;
use crate::fsm::entries::limits::Limits;
use crate::request::answer::ANSWER_BYTES;
use crate::request::{Command, Condition, Key};
use crate::types::Budget;
use crate::types::base::data::ROW_BYTES;

/// A step counts as this much work, and so do this many bytes that a call copies or compares.
pub(super) const STEP: u64 = ROW_BYTES as u64;

/// A reply without elements, such as a number or an error, takes at most this besides the arguments
/// that it quotes.
pub(super) const SHORT_REPLY_BYTES: u64 = 256;

/// The keys as they are before a command.
#[derive(Clone, Copy)]
pub struct Keys<'a> {
    pub store: &'a Store,
    pub sizes: &'a KeySizes,
}

impl Keys<'_> {
    pub(super) fn size(&self, key: &Key) -> Size {
        self.sizes.of(self.store, key)
    }

    pub(super) fn string_bytes(&self, key: &Key) -> u64 {
        self.size(key).most.string_bytes
    }
}

/// The costs that a value causes only once, as far as they are counted already. A row is removed
/// once, and a string is lengthened and split into chunks once, however many commands could do that.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Paid {
    pub(super) call_work: u64,
    pub(super) altered_bytes: u64,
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
    pub(super) paid: HashMap<&'a Key, Paid, FixedState>,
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

    pub(super) fn add_condition(&mut self, keys: Keys, key: &Key, condition: &Condition) {
        if condition.hashes() {
            self.altered_bytes += keys.string_bytes(key);
        }
    }

    /// Notes that a key may get another value, which causes its one-time costs again.
    pub(super) fn reset_one_time_costs(&mut self, key: &Key) {
        self.paid.remove(key);
    }
}
