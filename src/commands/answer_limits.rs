//! The limits that a command such as LCS can hit only when its reply is built from its answers.
//!
//! By then, the other commands of its transaction have taken effect. So the leader checks these limits
//! beforehand, on the answers of a dry run.

use super::plan::AnswerLimit;
use super::table;
use crate::acl::Calls;
use crate::request::{Answer, Category, Declaration};

fn limit_of(command: &Declaration) -> Option<AnswerLimit> {
    // Only reads have such a limit, so the writes of a long transaction needn't be looked up.
    if command.is_in(Category::Write) {
        return None;
    }
    table::find(command.name.as_bytes())?.answer_limit
}

/// Whether a transaction has a command with such a limit.
pub fn applies_to(calls: &Calls) -> bool {
    matches!(calls, Calls::Many(calls) if calls.iter().any(|(call, _)| limit_of(call).is_some()))
}

/// Returns the error for the first such limit that the answers to a transaction exceed.
pub fn find_in(calls: &Calls, mut answers: &[Answer]) -> Option<&'static str> {
    let Calls::Many(calls) = calls else { return None };
    for &(command, count) in calls.iter() {
        let own = answers.split_off(..count as usize)?;
        if let Some(Err(error)) = limit_of(command).map(|check| check(own)) {
            return Some(error);
        }
    }
    None
}
