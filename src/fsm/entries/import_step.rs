//! Recognises the steps of an [import](crate::types::hidden::import) in a batch.

use crate::request::{Batch, Command};
use crate::types::hidden::import::{POSITION_BYTES, follows, is_step};

/// Returns the old and the new position, if a command is IMPORT STEP.
pub(crate) fn step_of(command: &Command) -> Option<[&[u8]; 2]> {
    let Command::Call(call) = command else { return None };
    is_step(call.declaration()).then(|| [&call.words()[2], &call.words()[3]])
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
