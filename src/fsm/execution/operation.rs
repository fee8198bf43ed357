//! Runs [INCREX](crate::request::operation) on the store.

use super::execute::Execution;
use crate::fsm::data::item::NEVER;
use crate::fsm::entries::command::{MAX_TIME_MS, to_log_ms, to_wall_ms};
use crate::request::operation::{DECLARATION, Incremented};
use crate::request::syntax::{CommandError, WRONG_TYPE, failed};
use crate::request::{Answer, Expiry, Failure, Operation, Value};

impl Execution<'_> {
    /// Executes INCREX within an entry.
    pub(super) fn run_operation(&mut self, operation: &Operation) -> Answer {
        let result = self.try_operation(operation);
        let value = result.unwrap_or_else(|error| Value::Error(error.0.into_owned()));
        self.count_answer(Answer::Value(value))
    }

    /// Returns the reply of INCREX. A failure changes nothing. The order of the checks, and the use of
    /// the wall clock's times, are a part of the log's format.
    fn try_operation(&mut self, operation: &Operation) -> Result<Value, CommandError> {
        let key = &operation.key;
        let error = |failure| failed(DECLARATION.name, failure);

        let view = self.view();
        let stored = view.find_number(key).or(Err(WRONG_TYPE))?;
        let old_log_ms = stored.map_or(NEVER, |(_, deadline_ms)| deadline_ms);
        let old_ms = (old_log_ms != NEVER).then(|| to_wall_ms(old_log_ms, view.offset_ms));
        let now_ms = to_wall_ms(view.clock_ms(), view.offset_ms);

        let named_ms = match operation.expiry() {
            Expiry::Never => None,
            Expiry::Keep => old_ms,
            Expiry::AfterMs(ms) => Some(now_ms.saturating_add(ms)),
            Expiry::AtMs(ms) => Some(ms),
            Expiry::LaterMs(_) => unreachable!("no constructor of an operation accepts this"),
        };
        if named_ms.is_some_and(|ms| i64::try_from(ms).is_err()) {
            return Err(error(Failure::InvalidExpiry));
        }
        let new_ms = old_ms.filter(|_| operation.keeps_expiry()).or(named_ms);

        let Incremented { reply, value } = operation.add_to(stored.map(|(text, _)| text))?;
        let Some(value) = value else { return Ok(reply) };
        if new_ms.is_some_and(|ms| ms <= now_ms) {
            self.delete_as('g', "del", key);
            return Ok(reply);
        }
        if new_ms > Some(MAX_TIME_MS) {
            return Err(error(Failure::InvalidExpiry));
        }
        self.spend(value.len()).map_err(error)?;

        let is_float = matches!(reply.elements().next(), Some(Value::Double(_)));
        let event = if is_float { "incrbyfloat" } else { "incrby" };
        let new_log_ms = new_ms.map_or(NEVER, |ms| to_log_ms(ms, self.offset_ms));
        self.put(key, value.as_bytes(), new_log_ms, event);
        if new_log_ms != old_log_ms {
            let expiry_event = if new_ms.is_some() { "expire" } else { "persist" };
            self.store.notify('g', expiry_event, key);
        }
        Ok(reply)
    }
}
