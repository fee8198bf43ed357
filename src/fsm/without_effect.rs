//! Finds the reply to a write that would change nothing, such as a pop of an empty list.
//!
//! Only frequent cases are recognised, by one lookup each. Every other write counts as having an
//! effect, which is always safe: it then gets its reply from its entry.

use super::execution::view::View;
use super::state::Fsm;
use crate::request::{Answer, Batch, Call, Command, Condition, Key, Reply};
use crate::types::{Budget, Flags};

/// A batch with more commands isn't examined.
const MAX_COMMANDS: usize = 32;

/// Whether a batch is one of the frequent writes that are never [examined](Fsm::seems_without_effect),
/// whatever their keys hold.
#[inline]
pub(crate) fn always_has_effect(batch: &Batch) -> bool {
    match &batch.commands[..] {
        [Command::Set { condition: Condition::Always, .. } | Command::Increment { .. }] => true,
        [Command::Call(call)] => !call.is_script() && creates_key(call),
        _ => false,
    }
}

/// Whether a call writes its key even if that is absent.
fn creates_key(call: &Call) -> bool {
    let definition = call.definition();
    definition.has(Flags::GROWS) && !definition.uses_reserve && writes_key(call)
}

fn writes_key(call: &Call) -> bool {
    call.keys().iter().any(|(_, access)| access.writes())
}

impl Fsm {
    /// Whether a batch of writes would probably change nothing. This runs no call.
    pub(crate) fn seems_without_effect(&self, batch: &Batch) -> bool {
        if batch.commands.len() > MAX_COMMANDS || !batch.guards.is_empty() || self.is_applying() {
            return false;
        }

        let view = self.view(0);
        batch.commands.iter().all(|command| match command {
            Command::Call(call) => view.is_worth_trying(call),
            _ => view.answer_without_effect(command).is_some(),
        })
    }

    /// The reply that a batch of writes would get as the next entry, if that changed nothing at any
    /// log time up to `until_ms`. Its calls may use `rows`, from which they take what they need.
    pub(crate) fn reply_without_effect(
        &self,
        batch: &Batch,
        until_ms: u64,
        rows: &mut usize,
    ) -> Option<Reply> {
        let is_usual = self.import_mode().is_none() && !self.refuses(batch);
        if !self.seems_without_effect(batch) || !is_usual || self.may_see_expiry(batch, until_ms) {
            return None;
        }

        let view = self.view(until_ms);
        let mut budget = Budget { short_rows: *rows, ..Budget::ENTRY };
        let answers = batch.commands.iter().enumerate().map(|(position, command)| {
            self.store.lookups.move_to(position);
            view.record_reads(command, None);
            match command {
                Command::Call(call) => {
                    view.run_without_effect(call, &mut budget).map(Answer::Value)
                }
                _ => view.answer_without_effect(command),
            }
        });
        let answers: Option<Vec<Answer>> = answers.collect();

        // A call that has turned out to be long has used all its rows.
        *rows = if answers.is_some() { budget.short_rows } else { 0 };
        answers.map(Reply::Answers)
    }

    /// Whether a batch is one call that would change nothing at this log time, and needs at most
    /// `rows` to find that out.
    pub(crate) fn changes_nothing(&self, batch: &Batch, at_ms: u64, rows: usize) -> bool {
        let [Command::Call(call)] = &batch.commands[..] else { return false };
        let mut budget = Budget { short_rows: rows, ..Budget::ENTRY };
        self.view(at_ms).run_without_effect(call, &mut budget).is_some()
    }
}

impl View<'_> {
    /// Whether a call is likely to have no effect: either its arguments show that it only reads, or
    /// it needs its first key to exist and that key is absent.
    fn is_worth_trying(&self, call: &Call) -> bool {
        let definition = call.definition();
        let [(first, _), ..] = call.named_keys() else { return false };
        if call.is_script() || definition.blocking.is_some() || call.has_absolute_expiry() {
            return false;
        }
        !writes_key(call) || (!creates_key(call) && self.find_live(first).is_none())
    }

    /// The answer to a write other than a call, if it would change nothing.
    fn answer_without_effect(&self, command: &Command) -> Option<Answer> {
        let is_absent = |key| self.find_live(key).is_none();
        match command {
            Command::Set { condition: Condition::Always, .. } => None,
            _ if command.has_absolute_expiry() => None,
            Command::Set { key, expiry, condition, .. } if self.fails(key, condition) => {
                self.deadline_ms(key, *expiry).ok()?;
                Some(Answer::NotStored { version: self.version(key) })
            }
            Command::Delete(key) if is_absent(key) => Some(Answer::Integer(0)),
            Command::Expire { key, expiry } | Command::ExpireOnly { key, expiry, .. }
                if is_absent(key) =>
            {
                self.deadline_ms(key, *expiry).ok()?;
                Some(Answer::Integer(0))
            }
            Command::When { tests, .. } if command.is_write() => {
                let first = tests.first()?;
                self.fails(&first.key, &first.condition).then_some(Answer::Nested(None))
            }
            _ => None,
        }
    }

    /// Whether a condition isn't met, and checking it gives no error and hashes no value.
    fn fails(&self, key: &Key, condition: &Condition) -> bool {
        let is_simple = match condition.value() {
            Some(_) => self.find_string(key).is_ok(),
            None => !condition.hashes(),
        };
        is_simple && !self.satisfies(key, condition)
    }
}
