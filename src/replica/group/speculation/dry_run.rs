//! Gives a batch without scripts a dry run, to learn how much memory it really needs and whether it
//! exceeds a limit.
//!
//! The batch holds back other writes meanwhile, as a script does, and its entry gets the stamp of the
//! dry run. So the entry is applied to the state that the dry run saw. Unlike that of a script, the
//! entry has the batch as the client sent it, and the reply is made when it is applied.
//!
//! The dry run of a batch that tests versions, flushes, or reads keys that it doesn't name waits
//! until the whole log is applied. The speculative state predicts only the values of named keys.

use super::running::{DryRunState, Running, Speculation, time_limit};
use crate::fsm::costs::forecast::{Basis, Cost};
use crate::fsm::speculative::preview::Delay;
use crate::fsm::speculative::preview::dry_run::{self, DryRun};
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::StageResult;
use crate::replica::group::requests::ticket::Ticket;
use crate::replica::group::time::log_clock::Now;
use crate::request::{Batch, Reply, SessionStamp};

/// Dry runs get the work of this many turns in one turn, which takes about as long as scripts get.
const TURNS_OF_WORK: usize = 8;

/// The result of a dry run.
pub enum DryRunResult {
    /// The batch has this cost and this reply if its entry gets this stamp.
    Measured { cost: Cost, reply: Reply, stamp_ms: u64 },
    /// The entry won't execute the batch, and will say why.
    Skipped,
    /// The dry run has taken too long or shows nothing certain, so only the estimate is known.
    GivenUp(Cost),
    /// The batch adds more than memory can be found for.
    TooLarge,
}

impl Speculation {
    /// Holds back other writes for the dry run of a batch.
    pub fn begin_dry_run(
        &mut self,
        core: &mut Core,
        ticket: Ticket,
        batch: &Batch,
        estimate: Cost,
    ) -> StageResult {
        self.check_turn(ticket)?;
        let estimate = Cost { basis: Basis::Final, ..estimate };
        let state = DryRunState { run: DryRun::of(batch), estimate, stamp_ms: None };
        self.begin(core, ticket, Running::DryRun(state));
        Ok(())
    }

    /// Continues the dry run of a batch. Returns `None` if it needs another turn.
    pub fn continue_dry_run(
        &mut self,
        core: &Core,
        now: Now,
        batch: &Batch,
        session: Option<SessionStamp>,
    ) -> Option<DryRunResult> {
        let Self { running: Some(Running::DryRun(dry_run)), stopwatch, turn, speculative, .. } =
            self
        else {
            unreachable!("the dry run has begun")
        };
        turn.was_continued = true;
        stopwatch.resume(now.time);

        if dry_run.stamp_ms.is_none() {
            speculative.release(&core.fsm);
            dry_run.stamp_ms = speculative.begin(&core.fsm, core.log_time_ms(now));
        }
        // There is no stamp while earlier entries have to be applied first.
        let stamp_ms = dry_run.stamp_ms?;

        // A retry would run on its own effects, and could be refused although it has succeeded. Its
        // first attempt may be pending, but the dry run waits for that because it has the same keys.
        let is_retry = session.is_some_and(|stamp| core.fsm.is_retry(stamp));
        if is_retry || dry_run::is_skipped(&core.fsm, batch) {
            return Some(DryRunResult::Skipped);
        }
        if stopwatch.spent >= time_limit(&core.config) || !DryRun::is_possible(batch) {
            return Some(DryRunResult::GivenUp(dry_run.estimate));
        }

        let turn_bytes = core.config.applied_bytes_per_turn;
        let reply = loop {
            if turn.is_dry_run_budget_spent {
                stopwatch.counted_until = Some(now.time);
                turn.wants_next = true;
                return None;
            }

            let work_before = speculative.changes.work_bytes + speculative.changes.opening_bytes;
            let result = speculative.dry_run(&core.fsm, &mut dry_run.run, turn_bytes);
            let work_after = speculative.changes.work_bytes + speculative.changes.opening_bytes;
            turn.dry_run_bytes += work_after - work_before;
            turn.is_dry_run_budget_spent =
                turn.dry_run_bytes >= turn_bytes.saturating_mul(TURNS_OF_WORK);

            match result {
                Ok(reply) => break reply,
                // Only an unfinished batch is stopped for its size. The caller checks the measured
                // cost of a finished one.
                Err(_) if super::limits::is_too_large(&core.capacity, &core.fsm, speculative) => {
                    return Some(DryRunResult::TooLarge);
                }
                Err(Delay::Pause) => {}
                Err(Delay::Wait) => {
                    // The time limit covers a wait for the worker, but not for an entry.
                    stopwatch.counted_until = self.is_worker_busy.then_some(now.time);
                    return None;
                }
                Err(Delay::Job(job)) => {
                    self.job = Some(job);
                    stopwatch.counted_until = Some(now.time);
                    return None;
                }
            }
        };

        let entry_index = core.raft.last().index.0 + 1;
        if !speculative.is_reliable(&core.fsm, &dry_run.run, entry_index) {
            return Some(DryRunResult::GivenUp(dry_run.estimate));
        }
        let cost = speculative.changes.cost(dry_run.estimate.reserve);
        Some(DryRunResult::Measured { cost, reply, stamp_ms })
    }
}
