//! The rules for the transactions of an [import](crate::types::hidden::import).
//!
//! While an import follows its source, the source may have renewed a key whose expiry time has
//! passed here. So keys and fields get a *grace period*: they outlive their expiry times, and only
//! the source's own deletions remove them. The grace period begins on an empty data set, so no
//! expired key comes back.
//!
//! Any other write then makes the data differ from the source. From format 4 on it is counted, or the
//! leader keeps it out of the log.

use super::execute::Execution;
use crate::fsm::data::item::{NEVER, NewItem};
use crate::fsm::entries::import_step::step_of;
use crate::request::{Answer, Batch, Command, Value};
use crate::types::base::key::HIDDEN;
use crate::types::hidden::import::{ImportMarker, KEY, follows};
use crate::util::format::Stored;

impl Execution<'_> {
    /// Whether a batch isn't a step of an import, or is the one that comes next.
    pub(super) fn allows_import_step(&self, batch: &Batch) -> bool {
        let Some([old, new]) = batch.commands.first().and_then(step_of) else { return true };
        let begins_grace = follows(new) && !follows(old);
        let is_next = self.store.import().position == old;
        is_next && !(begins_grace && self.store.totals().keys > 0)
    }

    /// A hash that changes with each key of the clients, but not with the hidden database.
    pub(super) fn hash_of_keys(&self) -> u64 {
        (0..HIDDEN).map(|db| self.store.totals_of(db).hash).fold(0, u64::wrapping_add)
    }

    /// Counts a batch that has run, if it is a step. That shows that the import's tool is alive.
    pub(super) fn count_step(&mut self, batch: &Batch) {
        if batch.commands.first().and_then(step_of).is_some() {
            self.store.import_steps += 1;
        }
    }

    /// Adds to the import's stored count of failures, after a batch has run.
    ///
    /// In a batch of the import itself, which begins with IMPORT STEP, each failed command counts,
    /// because the reply may be lost. Another client's flush counts too, or an import could continue
    /// without the keys that it had copied.
    pub(super) fn count_failures(&mut self, batch: &Batch, answers: &[Answer]) {
        fn has_failed(answer: &Answer) -> bool {
            match answer {
                Answer::Nested(Some(answers)) => answers.iter().any(has_failed),
                Answer::Value(value) => matches!(value, Value::Error(_)),
                _ => matches!(answer, Answer::Failed(_) | Answer::NotStored { .. }),
            }
        }

        let count = match batch.commands.first().and_then(step_of) {
            Some(_) => answers.iter().filter(|answer| has_failed(answer)).count(),
            // While the import follows its source, any change of keys by another client counts.
            None if self.format.has(Stored::ImportGuard)
                && follows(self.store.import().position) =>
            {
                usize::from(self.hash_of_keys() != self.progress.keys_hash_before)
            }
            None => batch
                .commands
                .iter()
                .filter(|command| matches!(command, Command::Clear { .. }))
                .count(),
        };
        if count == 0 {
            return;
        }

        let ImportMarker { position, failures } = self.store.import();
        let failures = failures.saturating_add(count as u64);
        let value = ImportMarker { position, failures }.encode();
        let item = NewItem {
            name: KEY.as_bytes(),
            value: &value,
            deadline_ms: NEVER,
            version: self.index,
            ..NewItem::default()
        };
        self.store.put(HIDDEN, &item);
    }
}
