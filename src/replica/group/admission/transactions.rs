//! The rule that a transaction is either applied or refused as a whole, if it meets one of our
//! limits.
//!
//! Applying an entry can't be undone, so the leader decides this before the log. Most transactions
//! are far below all limits by their [bounds](crate::fsm::costs::demand). The others get a dry run,
//! whose reply is checked here. So is the reply to a transaction with scripts.
//!
//! Only a dry run refuses, because a bound may be far too high. One that doesn't finish refuses
//! too, because the entry might be applied in part. A retry in a session, or the repeated step of
//! an import, passes without a dry run. It would run on its own effects, and be called refused
//! although it has succeeded.
//!
//! The sizes of the keys don't bound a command such as SCAN, RANDOMKEY, XINFO or SORT with a
//! pattern. So a transaction that writes and has such a command always gets a dry run.

use crate::acl::Calls;
use crate::commands::answer_limits;
use crate::fsm::Fsm;
use crate::fsm::costs::forecast::Cost;
use crate::fsm::entries::import_step::step_of;
use crate::replica::group::core::Core;
use crate::request::{Batch, ErrorKind, Reply, max_answer_bytes};
use crate::types::base::limit_errors;

/// The reason for refusing a transaction whose dry run hasn't finished.
const TOO_LONG_TO_CHECK: &str = "the transaction may exceed a limit, and its dry run could not \
    finish, not applied: split it, or raise --request-timeout-ms";

/// Whether a batch has several commands that depend on each other. The writes of a pipeline may share
/// a batch too, but each of them may fail by itself.
pub fn is_transaction(batch: &Batch, calls: &Calls) -> bool {
    let has_several = match &batch.commands[..] {
        [only] => only.steps().len() > 1,
        commands => !commands.is_empty(),
    };
    if !has_several {
        return false;
    }

    match calls {
        Calls::Implied => true,
        Calls::One(_) => false,
        Calls::Many(_) => !calls.is_bundle(),
        // With shards, a node sends each shard its part of an import's transaction.
        Calls::Exempt => step_of(&batch.commands[0]).is_some(),
    }
}

/// The size of the largest reply to a write in the protocols other than RESP.
pub const MAX_IMPLIED_ANSWER_BYTES: usize = 64 << 20;

/// The size of the largest reply that the sender of a write can get.
pub fn reply_limit_bytes(fsm: &Fsm, calls: &Calls) -> usize {
    if *calls == Calls::Implied { MAX_IMPLIED_ANSWER_BYTES } else { max_answer_bytes(fsm.format()) }
}

/// Estimates the cost of a transaction, and whether it may exceed a limit.
pub fn estimate(core: &mut Core, batch: &Batch, calls: &Calls) -> Cost {
    let limit_bytes = reply_limit_bytes(&core.fsm, calls);
    let backlog = &mut core.capacity.backlog;
    let measuring = backlog.measuring(&core.config);
    let mut cost = backlog.forecast.cost_with_limits(&core.fsm, batch, measuring, limit_bytes);
    // The bounds know neither the entries of earlier leaders, nor the keys of a slot that arrives.
    let misses_writes = core.applied.term < core.raft.term() || core.fsm.refuses(batch);
    cost.may_exceed_limit |= misses_writes || answer_limits::applies_to(calls);
    cost
}

/// Checks the reply that a transaction has received on the speculative state. Returns its refusal
/// if it has exceeded a limit.
pub fn check_reply(fsm: &Fsm, calls: &Calls, reply: &Reply) -> Result<(), Reply> {
    let limit_bytes = reply_limit_bytes(fsm, calls);
    // Without guards, a batch fails as a whole only because of the size of its answers.
    let answers = match reply {
        Reply::Answers(answers) if reply.size_bytes() <= limit_bytes => answers,
        _ => return Err(Reply::too_large_to_answer(limit_bytes)),
    };

    let error = limit_errors::find_in(answers).or_else(|| answer_limits::find_in(calls, answers));
    let Some(error) = error else { return Ok(()) };
    let reason = error.trim_start_matches("ERR ");
    Err(Reply::Error(ErrorKind::Invalid, format!("{reason}; the transaction was not applied")))
}

/// The reply to a transaction that may exceed a limit, if its dry run hasn't shown whether it does.
pub fn too_long_to_check() -> Reply {
    Reply::Error(ErrorKind::Refused, TOO_LONG_TO_CHECK.to_owned())
}
