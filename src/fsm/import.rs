//! The rules for the transactions of an [import](crate::request::call::import).
//!
//! While an import follows its source, the source may have renewed a key whose deadline has passed
//! here. So keys and fields get a *grace*: they outlive their deadlines, and only the source's own
//! deletions remove them. The grace begins on an empty data set, so no expired key comes back.

use super::Fsm;
use super::execute::Execution;
use super::item::{NEVER, NewItem};
use super::store::Store;
use crate::mutants::{self, Mutant};
use crate::request::call::import::{KEY, POSITION_BYTES, State, follows};
use crate::request::key::HIDDEN;
use crate::request::{Answer, Batch, Command, Key, Value};

/// The grace is a year. A part of the log's format.
const GRACE_MS: u64 = 365 * 24 * 60 * 60 * 1000;

/// Returns the old and the new position, if a command is IMPORT STEP.
pub(crate) fn step_of(command: &Command) -> Option<[&[u8]; 2]> {
    let Command::Call(call) = command else { return None };
    (call.declaration().name == "import|step").then(|| [&call.words()[2], &call.words()[3]])
}

/// Checks the place of a step in its batch. One that changes the grace has to be alone, or the
/// result of the other commands would depend on where a node pauses among them.
pub(super) fn check(batch: &Batch) -> Result<(), String> {
    let mut steps = batch.commands.iter().enumerate().filter_map(|(i, it)| Some((i, step_of(it)?)));
    let is_wrong = |(place, [old, new]): (usize, [&[u8]; 2])| {
        let has_company = batch.commands.len() > 1 && follows(old) != follows(new);
        place > 0 || has_company || new.len() > POSITION_BYTES || batch.has_script()
    };
    if steps.any(is_wrong) {
        return Err("IMPORT STEP isn't allowed here: use `cachecli import`".to_owned());
    }
    Ok(())
}

impl Store {
    fn import(&self) -> State<'_> {
        let item = self.find(&Key { db: HIDDEN, name: KEY.into() });
        item.map(|item| State::decode(item.value())).unwrap_or_default()
    }

    /// Sets the grace after a key of the hidden database has changed.
    #[cold]
    pub(super) fn update_grace(&mut self, name: &[u8]) {
        if mutants::on(Mutant::FollowedKeysExpire) {
            return;
        }
        if name == KEY.as_bytes() {
            self.is_importing = !self.import().position.is_empty();
            self.grace_ms = if follows(self.import().position) { GRACE_MS } else { 0 };
        }
    }
}

impl Execution<'_> {
    /// Whether a batch is no step of an import, or is the one that comes next.
    pub(super) fn allows_step(&self, batch: &Batch) -> bool {
        batch.commands.first().and_then(step_of).is_none_or(|[old, new]| {
            let begins_grace = follows(new) && !follows(old);
            let is_next = self.store.import().position == old;
            let is_next = if mutants::on(Mutant::ImportStepRepeated) { true } else { is_next };
            is_next && !(begins_grace && self.store.totals().keys > 0)
        })
    }

    /// Adds the failures in a step to the import's count, because its reply may be lost. Another
    /// client's flush counts too, or an import could go on without the keys that it had copied.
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
            None => batch.commands.iter().filter(|it| matches!(it, Command::Clear { .. })).count(),
        };
        if count > 0 {
            let State { position, failures } = self.store.import();
            let failures = failures.saturating_add(count as u64);
            let (name, value) = (KEY.as_bytes(), &State { position, failures }.encode());
            let (deadline_ms, version) = (NEVER, self.index);
            let item = NewItem { name, value, deadline_ms, version, ..NewItem::default() };
            self.store.put(HIDDEN, &item);
        }
    }
}

impl Fsm {
    /// Whether an import follows its source, so that no key may expire.
    pub(crate) fn follows_source(&self) -> bool {
        self.store.grace_ms > 0
    }

    /// Whether an import has begun and not ended. Eviction could then take half of a collection.
    pub(crate) fn is_importing(&self) -> bool {
        self.store.is_importing
    }
}
