//! Runs [operations](crate::request::operation) on the store.
//!
//! An operation is a pure function. This file gives it the contents of its keys, checks its writes
//! against the limits of an entry, and then stores all of them or none. It sees all times as the
//! wall clock has them, so it need not know the cluster's offset.

use super::execute::Execution;
use super::view::View;
use crate::fsm::data::item::{Item, NEVER};
use crate::fsm::entries::command::{MAX_TIME_MS, to_log_ms, to_wall_ms};
use crate::fsm::entries::limits::{ENTRY_WORK_BYTES, GROWN_VALUE_BYTES};
use crate::request::operation::{Scope, Stored};
use crate::request::syntax::{CommandError, WRONG_TYPE, failed};
use crate::request::{Answer, Failure, Operation, Value};

impl<'a> View<'a> {
    fn scope(&self, operation: &Operation) -> Result<Scope<'a>, CommandError> {
        let by_wall = |ms| to_wall_ms(ms, self.offset_ms);
        let stored = |(value, deadline_ms)| {
            let deadline_ms = Some(deadline_ms).filter(|&ms| ms != NEVER).map(by_wall);
            Stored { value, deadline_ms }
        };
        let keys = operation.keys().iter().map(|key| Ok(self.find_number(key)?.map(stored)));
        let keys = keys.collect::<Result<_, Failure>>().or(Err(WRONG_TYPE))?;
        Ok(Scope { now_ms: by_wall(self.clock_ms()), keys, writes: Vec::new() })
    }

    /// Answers an operation that only reads.
    pub(super) fn read_operation(&self, operation: &Operation) -> Answer {
        if self.scanned_bytes(operation) > ENTRY_WORK_BYTES {
            return answer(Err(failed(operation.definition().declaration.name, Failure::TooMuch)));
        }
        answer(self.scope(operation).and_then(|mut scope| operation.apply(&mut scope)))
    }

    /// The size of the stored values that an operation goes through.
    fn scanned_bytes(&self, operation: &Operation) -> usize {
        let keys = if operation.definition().scans_values { operation.keys() } else { &[] };
        keys.iter().filter_map(|key| self.find_live(key)).map(Item::value_len).sum()
    }
}

impl Execution<'_> {
    /// Executes an operation within an entry. Its work counts even if it only reads.
    pub(super) fn run_operation(&mut self, operation: &Operation) -> Answer {
        let answer = answer(self.try_operation(operation));
        self.count_answer(answer)
    }

    /// Runs an operation, stores all of its writes or none, and returns its reply.
    fn try_operation(&mut self, operation: &Operation) -> Result<Value, CommandError> {
        let error = |failure| failed(operation.definition().declaration.name, failure);
        let scanned_bytes = self.view().scanned_bytes(operation);
        self.spend(scanned_bytes).map_err(error)?;

        let mut scope = self.view().scope(operation)?;
        let value = operation.apply(&mut scope)?;
        let writes = scope.writes;
        debug_assert!(operation.is_write() || writes.is_empty(), "a read has changed a key");

        // All writes are checked before the first is stored, so that a failure changes nothing.
        let mut written_bytes = 0;
        for stored in writes.iter().filter_map(|(_, stored)| stored.as_ref()) {
            if stored.value.len() > GROWN_VALUE_BYTES {
                return Err(error(Failure::TooLong));
            }
            if stored.deadline_ms > Some(MAX_TIME_MS) {
                return Err(error(Failure::InvalidExpiry));
            }
            written_bytes += stored.value.len();
        }
        // A value that is read and written again counts once, as it does for APPEND.
        self.spend(written_bytes.saturating_sub(scanned_bytes)).map_err(error)?;

        // These are the events of INCREX, the only operation.
        let is_float = matches!(value.elements().next(), Some(Value::Double(_)));
        let event = if is_float { "incrbyfloat" } else { "incrby" };
        for (key_number, stored) in writes {
            let key = &operation.keys()[key_number];
            let Some(Stored { value, deadline_ms }) = stored else {
                self.delete_as('g', "del", key);
                continue;
            };

            let old_ms = self.view().find_live(key).map_or(NEVER, Item::deadline_ms);
            let new_ms = deadline_ms.map_or(NEVER, |ms| to_log_ms(ms, self.offset_ms));
            self.put(key, &value, new_ms, event);
            if new_ms != old_ms {
                let expiry_event = if deadline_ms.is_some() { "expire" } else { "persist" };
                self.store.notify('g', expiry_event, key);
            }
        }
        Ok(value)
    }
}

fn answer(result: Result<Value, CommandError>) -> Answer {
    Answer::Value(result.unwrap_or_else(|error| Value::Error(error.0.into_owned())))
}
