//! Checks the absent watched keys of an EXEC against all entries before its own.
//!
//! The speculative state tells whether an unapplied entry creates such a key. If it doesn't know, the
//! EXEC holds back other writes until it does. Otherwise a stream of entries could starve it.
//!
//! An EXEC that has to fail still gets its entry, with a guard that can't hold. So its client learns of
//! the failure only once the cause is committed, and a repeated write still gets its stored reply.

use super::running::{Running, Speculation};
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::{PendingRequest, StageResult, Wait};
use crate::replica::group::requests::watches::{absent_keys, is_broken};
use crate::request::{Batch, Guard, Request};

impl Speculation {
    /// Makes an EXEC fail if the log has created one of its absent keys. The result holds only for the
    /// present end of the log.
    #[inline]
    pub fn check_watches(&mut self, core: &mut Core, pending: &mut PendingRequest) -> StageResult {
        let PendingRequest { ticket, request, auth, .. } = pending;
        let (Some(version), Request::Run { batch, .. }) = (auth.absent_through, request) else {
            return Ok(());
        };
        // Its scripts or its dry run have held back other writes since the check.
        let has_waited = matches!(self.running, Some(Running::Watches));
        if self.is_running() && !has_waited {
            return Ok(());
        }

        if !has_waited {
            self.begin(core, *ticket, Running::Watches);
        }
        let verdict = match is_broken(&core.fsm, batch, auth) {
            true => Some(true),
            false => self.creates_any(core, batch, version.get()),
        };
        let Some(is_created) = verdict else {
            if !has_waited {
                self.check_turn(*ticket).inspect_err(|_| self.abandon(core))?;
            }
            self.turn.was_continued = true;
            return Err(Wait::Script.into());
        };

        self.abandon(core);
        if has_waited {
            self.turn.successor = Some(*ticket);
        }
        if is_created {
            auth.absent_through = None;
            batch.guards[0].version = Guard::NO_SUCH_VERSION;
        }
        Ok(())
    }

    /// Whether an unapplied entry creates an absent key of a batch; `None` if that isn't known yet.
    fn creates_any(&mut self, core: &Core, batch: &Batch, version: u64) -> Option<bool> {
        self.speculative.release(&core.fsm);
        for key in absent_keys(batch) {
            if self.speculative.stores_after(&core.fsm, key, version)? {
                return Some(true);
            }
        }
        Some(false)
    }
}
