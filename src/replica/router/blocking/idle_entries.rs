//! The waiters that time alone can serve: XREADGROUP with CLAIM takes entries that have become idle.
//!
//! No key changes at that moment. So the node looks at its own state from time to time, and wakes the
//! waiter when an entry is due.

use std::time::Duration;

use crate::replica::group::Group;
use crate::request::{Answer, Batch, Call, Command, Reply, Value};

/// The time between a nil and the next look. This node's clock may be ahead of the leader's.
pub const FIRST_LOOK_AFTER: Duration = Duration::from_millis(10);

/// The longest time between two looks, since other clients may get entries meanwhile.
const LOOK_AFTER: Duration = Duration::from_millis(200);

/// A look visits this many pending entries. With more, the waiter makes an attempt instead.
const ROWS_PER_LOOK: usize = 10_000;

/// The result of a look.
pub enum Look {
    /// An attempt is worth making now.
    Due,
    /// The next look is due after this time.
    Later(Duration),
}

/// Looks at the entries that a blocked call could claim, as of the log time `at_ms`.
pub fn look(group: &Group, call: &Call, at_ms: u64, last_attempt_ago: Duration) -> Look {
    let batch = Batch::all(call.due_queries().into_iter().map(Command::Call).collect());
    let mut rows_left = ROWS_PER_LOOK;
    let Ok(Reply::Answers(answers)) = group.fsm().try_query(&batch, at_ms, 0, &mut rows_left)
    else {
        return if last_attempt_ago >= LOOK_AFTER { Look::Due } else { Look::Later(LOOK_AFTER) };
    };

    let waits = answers.iter().filter_map(|answer| match answer {
        Answer::Value(Value::Integer(ms)) => Some(Duration::from_millis(ms.unsigned_abs())),
        _ => None,
    });
    match waits.fold(LOOK_AFTER, Duration::min) {
        Duration::ZERO => Look::Due,
        wait => Look::Later(wait),
    }
}
