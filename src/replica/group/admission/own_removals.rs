//! A pipeline may delete one key to make room for the next.
//!
//! Memory counts as free only when the entry that frees it is applied. So a write that would be refused
//! for lack of memory first waits for the removals of its own connection. That wait ends, because the
//! later requests of the connection wait behind it.

use super::route::Position;
use crate::acl::Calls;
use crate::fsm::Action;
use crate::replica::group::requests::pending::{PendingRequest, StageResult, Wait, batch_of};
use crate::replica::group::speculation::scripts::out_of_memory;
use crate::request::{Category, Command, ErrorKind, Reply};

/// Lets a write that lacks memory wait, if its connection may be about to free some.
pub(super) fn await_own_removals(pending: &mut PendingRequest, position: &Position) -> StageResult {
    // For a node's own requests the wait counts against the timeout, and BUSY would cut the pipeline off.
    pending.awaits_removals = position.follows_removal && pending.auth.calls != Calls::Exempt;
    if pending.awaits_removals { Err(Wait::Memory.into()) } else { Ok(()) }
}

/// Does the same for a write that is about to get this reply, if that is OOM.
pub(super) fn put_off_oom(
    pending: &mut PendingRequest,
    position: &Position,
    reply: &Reply,
) -> StageResult {
    if !position.follows_removal {
        return Ok(());
    }

    let is_oom = matches!(reply, Reply::Error(ErrorKind::OutOfMemory, _))
        || batch_of(&pending.request).is_some_and(|batch| *reply == out_of_memory(batch));
    if is_oom { await_own_removals(pending, position) } else { Ok(()) }
}

/// Whether an entry may free memory. Pipelines often follow each write with an EXPIRE or a PUBLISH. If
/// those counted, a full cache would need a commit for each refusal.
pub(super) fn may_remove(action: &Action) -> bool {
    let (Action::Run { batch, .. } | Action::Scripted { batch, .. }) = action else { return false };
    batch.commands.iter().any(|command| match command {
        Command::Expire { .. } | Command::ExpireOnly { .. } => false,
        Command::Call(call) => call.definition().is_in(Category::Write),
        _ => true,
    })
}
