//! Recognises the steps of an [import](crate::types::hidden::import) in a batch.

use crate::request::{Batch, Command};
use crate::types::Route;
use crate::types::hidden::import::{Mode, POSITION_BYTES, follows, is_step};

/// The error for a write that an import keeps out. Clients of Redis know its first word.
pub(crate) const READ_ONLY: &str = "READONLY an import is unfinished, not applied: wait for its end, \
                                    or end it with `cachecli import --finish`";

/// Returns the old and the new position, if a command is IMPORT STEP.
pub(crate) fn step_of(command: &Command) -> Option<[&[u8]; 2]> {
    let Command::Call(call) = command else { return None };
    is_step(call.declaration()).then(|| [&call.args()[2], &call.args()[3]])
}

/// Whether an import in this mode keeps a batch out of the log. Messages and subscriptions pass,
/// and so does a script, whose own commands are checked one by one.
///
/// A step can't load functions, because that needs Lua. So the import marks its own changes of them
/// by a transaction that begins with IMPORT STATE.
pub(crate) fn is_kept_out(mode: Option<Mode>, batch: &Batch) -> bool {
    if mode != Some(Mode::FollowReadOnly) || batch.commands.first().and_then(step_of).is_some() {
        return false;
    }

    let is_marked = matches!(
        batch.commands.first(),
        Some(Command::Call(call)) if call.definition().route == Route::ImportState
    );
    batch.commands.iter().any(|command| match command {
        Command::Call(call) if call.changes_functions() => !is_marked,
        Command::Call(call) if call.is_script() => false,
        Command::Call(call) => {
            call.is_write() && !call.named_keys().is_empty() && !call.publishes()
        }
        // A list without keys settles a write whose outcome is unknown.
        Command::Many(many) if many.count() == 0 => false,
        _ => command.changes_keys(),
    })
}

/// Checks the place of a step in its batch. One that changes the grace period has to be alone, or
/// the result of the other commands would depend on where a node pauses among them.
pub(super) fn check(batch: &Batch) -> Result<(), String> {
    for (place, command) in batch.commands.iter().enumerate() {
        let Some([old, new]) = step_of(command) else { continue };
        let changes_grace_among_others = batch.commands.len() > 1 && follows(old) != follows(new);
        if place > 0
            || changes_grace_among_others
            || new.len() > POSITION_BYTES
            || batch.has_script()
        {
            return Err("IMPORT STEP isn't allowed here: use `cachecli import`".to_owned());
        }
    }
    Ok(())
}
