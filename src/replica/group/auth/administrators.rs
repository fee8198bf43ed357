//! Keeps clients from removing the last administrator.
//!
//! Only `cached reset-password` could manage the users afterwards. The leader decides this, and not
//! the state machine, because old logs have such changes and must be applied as before.

use super::passwords::changes_users;
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::{NotTaken, StageResult, Wait};
use crate::request::{ErrorKind, SecurityChange};

const LAST_ADMINISTRATOR: &str = "this would remove the last administrator, so first create another \
                                  user that is on, has a password, and may run ACL SETUSER";

/// Refuses a change of the users that leaves no administrator where there was one, on the leader.
pub fn check_one_remains(core: &Core, change: &SecurityChange) -> StageResult {
    if !matches!(change, SecurityChange::SetUser { .. } | SecurityChange::DeleteUsers(_)) {
        return Ok(());
    }
    // Without this, two administrators could remove each other at once.
    if core.raft.unapplied().any(changes_users) {
        return Err(Wait::ChangeOfUsers.into());
    }

    // An invalid change gets its error when it is applied.
    let users = core.users();
    let Ok(changed) = users.changed(core.raft.last().index.next().0, change) else { return Ok(()) };
    if users.has_administrator() && !changed.has_administrator() {
        return Err(NotTaken::error(ErrorKind::Refused, LAST_ADMINISTRATOR));
    }
    Ok(())
}
