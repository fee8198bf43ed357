//! Tries a batch without scripts on the preview, to learn how much memory it really needs.
//!
//! The batch has the end of the log meanwhile, as a script has, and its entry gets the stamp of the
//! trial. So the entry is applied to the state that the trial saw. Unlike that of a script, the entry
//! has the batch as the client sent it, and the reply is made when it is applied.

use super::{Running, Scripts, time_limit};
use crate::fsm::costs::forecast::{Basis, Cost};
use crate::fsm::costs::preview::{self, Delay};
use crate::group::core::Core;
use crate::group::requests::pending::Ticket;
use crate::group::time::log_clock::Now;
use crate::request::Batch;

/// Trials get the work of this many turns in one turn, which takes about as long as scripts get.
const TURNS_OF_WORK: usize = 8;

/// The state of a trial.
pub(super) struct Trial {
    /// The commands that decide the growth.
    batch: Batch,
    /// The cost by the estimate, which is the result if the trial takes too long.
    estimate: Cost,
    has_begun: bool,
}

/// The result of a trial.
pub enum Tried {
    /// The batch has this cost if its entry gets this stamp.
    Measured { cost: Cost, stamp_ms: u64 },
    /// The trial has taken too long, so only the estimate is known.
    GivenUp(Cost),
    /// The batch adds more than memory can be found for.
    TooLarge,
}

impl Scripts {
    /// Gives a batch the end of the log for a trial. [`Self::may_begin`] has to allow that.
    pub fn begin_trial(&mut self, core: &mut Core, ticket: Ticket, batch: &Batch, estimate: Cost) {
        let estimate = Cost { basis: Basis::Final, ..estimate };
        let trial = Trial { batch: preview::for_trial(batch), estimate, has_begun: false };
        self.begin(core, Running { trial: Some(trial), ..Running::new(ticket) });
    }

    /// Whether the running batch is a trial.
    pub fn is_trying(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.trial.is_some())
    }

    /// Continues the trial. Returns `None` if it needs another turn.
    pub fn continue_trial(&mut self, core: &Core, now: Now) -> Option<Tried> {
        let Self { running, preview, .. } = self;
        let Running { trial, ran_at, spent, stamp_ms, .. } = running.as_mut()?;
        let trial = trial.as_mut()?;
        self.was_continued = true;
        if let Some(at) = ran_at.take() {
            *spent += now.time.since(at);
        }
        if *spent >= time_limit(core) {
            return Some(Tried::GivenUp(trial.estimate));
        }
        if !trial.has_begun {
            preview.release(&core.fsm);
            *stamp_ms = preview.begin(&core.fsm, core.log_time_ms(now))?;
            trial.has_begun = true;
        }
        let turn_bytes = core.config.applied_bytes_per_turn;
        while trial.batch.is_write() {
            if self.has_tried_enough {
                *ran_at = Some(now.time);
                self.wants_turn = true;
                return None;
            }
            let work_before = preview.changes.work_bytes;
            let result = preview.run(&core.fsm, &trial.batch, turn_bytes);
            self.tried_bytes += preview.changes.work_bytes - work_before;
            self.has_tried_enough = self.tried_bytes >= turn_bytes.saturating_mul(TURNS_OF_WORK);
            match result {
                Ok(_) => break,
                // The result of the last command may be larger, because nothing follows it.
                Err(_) if super::is_too_large(core, preview) => return Some(Tried::TooLarge),
                Err(Delay::Pause) => {}
                Err(Delay::Wait) => {
                    *ran_at = self.is_worker_busy.then_some(now.time);
                    return None;
                }
                Err(Delay::Job(job)) => {
                    self.job = Some(job);
                    *ran_at = Some(now.time);
                    return None;
                }
            }
        }
        let cost = preview.changes.cost(trial.estimate.reserve);
        Some(Tried::Measured { cost, stamp_ms: *stamp_ms })
    }
}
