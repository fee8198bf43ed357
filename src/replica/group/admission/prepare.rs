//! Admits a write: by its estimate, or after its scripts or its dry run have shown its true cost.

use super::disk::{adds_data, check_disks, check_grant};
use super::estimate::{cost_before_scripts, estimate};
use super::memory::{MemoryDecision, OUT_OF_MEMORY, check_memory, check_write};
use super::own_removals::await_own_removals;
use super::route::Position;
use super::{bundles, transactions};
use crate::fsm::Fsm;
use crate::fsm::costs::forecast::{Basis, Cost, Measuring};
use crate::fsm::costs::growth::argument_bytes;
use crate::fsm::entries::import_step::{READ_ONLY, is_kept_out};
use crate::lua::stack::Room;
use crate::replica::group::capacity::state::Capacity;
use crate::replica::group::core::Core;
use crate::replica::group::group::Group;
use crate::replica::group::requests::pending::{
    NotTaken, PendingRequest, StageResult, Wait, batch_of,
};
use crate::replica::group::speculation::dry_run::DryRunResult;
use crate::replica::group::speculation::scripts::{ScriptEntry, out_of_memory};
use crate::replica::group::time::log_clock::Now;
use crate::request::shards::dedup::TABLE_ENDED;
use crate::request::{Batch, ErrorKind, Reply, Request};

/// This text begins with `OOM`, so clients of Redis get it in place of their usual one.
const TOO_LONG_TO_TRY: &str = "OOM the result may not fit, and measuring it takes too long, \
    not applied: raise --max-memory-bytes or --request-timeout-ms";

/// The way in which a write was admitted, and its cost.
pub enum Admission {
    /// Its estimate was enough.
    Estimated(Cost),
    /// It has had a dry run, and still holds back other writes.
    Measured { cost: Cost, stamp_ms: u64 },
    /// Its scripts have made this entry. It still holds back other writes.
    Scripted(Box<ScriptEntry>),
}

impl Group {
    /// Admits a request that this node executes. It is called again each time that a waiting
    /// request is retried, and then continues that request's scripts or dry run, if they have
    /// begun.
    pub(super) fn prepare(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
    ) -> StageResult<Admission> {
        // A long list of keys is copied into its future entry over several turns.
        if let Some(many) = batch_of(&pending.request).and_then(Batch::many)
            && self.core.proposals.draft.prepare(many.list())
        {
            return Err(Wait::LargeEntry.into());
        }
        if self.core.proposals.write_lock_holder.is_some_and(|holder| holder != pending.ticket) {
            return Err(Wait::Script.into());
        }

        self.speculation.follow_term(&mut self.core);
        self.speculation.check_watches(&mut self.core, pending)?;
        // Only this request itself can be the holder of the write lock here.
        if self.core.proposals.is_write_locked() {
            return self.continue_speculation(now, pending, position);
        }

        check_seal(&self.core, pending)?;
        check_import(&self.core, pending)?;
        // Without this, its scripts or its dry run would be repeated in each turn of the wait.
        if pending.awaits_removals {
            await_own_removals(pending, position)?;
        }
        check_last_cost(&mut self.core, now, pending, position)?;

        if !batch_of(&pending.request).is_some_and(Batch::has_script) {
            return self.admit_by_estimate(now, pending, position);
        }
        if !position.is_own_bundle {
            return self.admit_scripts(now, pending, position);
        }

        // Memory may have filled since the bundle was made, and a refusal may be due to one script.
        if !self.may_bundle_scripts(now) {
            return Err(NotTaken::Split);
        }
        match self.admit_scripts(now, pending, position) {
            Err(NotTaken::Answered(Reply::Error(..))) => Err(NotTaken::Split),
            admission => admission,
        }
    }

    /// Admits a write without scripts, or begins its dry run.
    fn admit_by_estimate(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
    ) -> StageResult<Admission> {
        let core = &mut self.core;
        let mut cost = estimate(core, pending);
        let mut verdict = verdict_or_split(core, now, cost, position)?;
        if verdict == MemoryDecision::Admit {
            check_grant(core, now, pending, cost, || pending.request.size_bytes())?;
            return Ok(Admission::Estimated(cost));
        }

        check_before_waiting(core, now, pending, cost)?;
        if verdict == MemoryDecision::DryRun {
            if let Some(batch) = batch_of(&pending.request) {
                self.speculation.begin_dry_run(core, pending.ticket, batch, cost)?;
                return self.continue_speculation(now, pending, position);
            }
            cost.basis = Basis::Final;
            verdict = check_memory(core, cost);
        }
        enforce(core, now, pending, verdict, cost)?;
        Ok(Admission::Estimated(cost))
    }

    /// Begins the scripts of a batch, if a short write could proceed.
    fn admit_scripts(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
    ) -> StageResult<Admission> {
        // A script that only reads seldom needs an entry, so it runs on full disks too.
        if batch_in(pending).only_reads() && !self.core.raft.majority_has_room(now.time) {
            self.check_permission(pending)?;
            let core = &mut self.core;
            self.speculation.begin_scripts(core, pending, batch_in(pending), Room::NoDisk)?;
            return self.continue_speculation(now, pending, position);
        }

        let core = &mut self.core;
        let cost = cost_before_scripts(batch_in(pending));
        let verdict = verdict_or_split(core, now, cost, position)?;
        check_before_waiting(core, now, pending, cost)?;

        // In a full cache, a script may still read and remove. Its own commands are refused one by
        // one.
        let is_full = verdict == MemoryDecision::Refuse;
        if is_full {
            await_own_removals(pending, position)?;
        }

        // Only its run shows whether a script adds data, and so has to wait for free memory.
        let core = &mut self.core;
        let awaits_relief = verdict == MemoryDecision::WaitForRelief;
        if !awaits_relief && (!is_full || argument_bytes(batch_in(pending)) > 0) {
            let enforced = enforce(core, now, pending, verdict, cost);
            // A retry must not take this cost for the script's true cost.
            pending.cost = None;
            enforced?;
        }

        let room = if is_full { Room::NoMemory } else { Room::Enough };
        self.speculation.begin_scripts(core, pending, batch_in(pending), room)?;
        self.continue_speculation(now, pending, position)
    }

    /// Continues the batch of the holder of the write lock, and decides on its admission when it has
    /// finished.
    fn continue_speculation(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
    ) -> StageResult<Admission> {
        let admission = if self.speculation.is_dry_run() {
            self.admit_after_dry_run(now, pending)
        } else if position.is_own_bundle {
            let result = self.admit_after_scripts(now, pending, position);
            self.check_bundled_scripts(now, result)
        } else {
            self.admit_after_scripts(now, pending, position)
        };

        // Any other batch has had no effect, so it can run again after a wait.
        let holds_write_lock = matches!(
            admission,
            Ok(Admission::Measured { .. } | Admission::Scripted(_))
                | Err(NotTaken::Wait(Wait::Script))
        );
        if !holds_write_lock {
            self.speculation.abandon(&mut self.core);
        }
        admission
    }

    /// Continues the dry run of a batch, and admits the batch by its measured cost. If the dry run
    /// is given up, the estimate decides.
    fn admit_after_dry_run(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
    ) -> StageResult<Admission> {
        let core = &mut self.core;
        let Request::Run { batch, session, .. } = &pending.request else {
            unreachable!("only a batch gets a dry run")
        };
        let tried = self.speculation.continue_dry_run(core, now, batch, *session);
        let tried = tried.ok_or(Wait::Script)?;
        // The result isn't needed. The call records which keys the batch enlarges, for later
        // estimates.
        core.capacity.backlog.forecast.cost(&core.fsm, batch, Measuring::NEVER);

        match tried {
            DryRunResult::Measured { cost, reply, stamp_ms } => {
                if transactions::is_transaction(batch, &pending.auth.calls) {
                    transactions::check_reply(&core.fsm, &pending.auth.calls, &reply)?;
                }
                enforce(core, now, pending, check_memory(core, cost), cost)?;
                Ok(Admission::Measured { cost, stamp_ms })
            }
            DryRunResult::Skipped => Ok(Admission::Estimated(Cost::NOTHING)),
            DryRunResult::GivenUp(cost) if cost.may_exceed_limit => {
                Err(transactions::too_long_to_check().into())
            }
            DryRunResult::GivenUp(cost) => {
                let verdict = check_memory(core, cost);
                if verdict == MemoryDecision::Refuse {
                    return Err(NotTaken::error(ErrorKind::OutOfMemory, TOO_LONG_TO_TRY));
                }
                enforce(core, now, pending, verdict, cost)?;
                Ok(Admission::Estimated(cost))
            }
            DryRunResult::TooLarge => Err(NotTaken::error(ErrorKind::OutOfMemory, OUT_OF_MEMORY)),
        }
    }

    fn admit_after_scripts(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
    ) -> StageResult<Admission> {
        let batch = batch_in(pending);
        let mut reply = self.speculation.continue_scripts(&mut self.core, now, pending, batch)?;
        // A script stops at a limit by itself, but the other commands of its transaction don't.
        if batch.commands.len() > 1 {
            transactions::check_reply(&self.core.fsm, &pending.auth.calls, &reply)?;
        }
        if self.speculation.needs_no_entry(batch) {
            reply = self.try_fast_path_after_scripts(now, pending, position, reply)?;
        }

        let core = &mut self.core;
        let adds_data = false;
        check_disks(core, now, adds_data)
            .map_err(|(kind, reason)| NotTaken::error(kind, reason))?;
        let entry = self.speculation.entry(core, now, pending, batch_in(pending), reply)?;
        let cost = entry.cost;
        let verdict = match self.speculation.gives_way(&core.capacity, &core.config, pending, cost)
        {
            true => MemoryDecision::WaitForWork,
            false => check_after_scripts(core, cost),
        };
        if verdict == MemoryDecision::Refuse {
            return Err(out_of_memory(batch_in(pending)).into());
        }
        enforce(core, now, pending, verdict, cost)?;
        // The entry has what the scripts wrote, which may be far more than the request.
        check_grant(core, now, pending, cost, || entry.proposal.action.size_bytes())?;
        Ok(Admission::Scripted(Box::new(entry)))
    }
}

fn batch_in(pending: &PendingRequest) -> &Batch {
    batch_of(&pending.request).expect("only a batch has scripts")
}

/// Refuses a write whose auth context names a sealed table. Its entry won't name the table, so every seal
/// before it has to be applied. Those of earlier terms are.
fn check_seal(core: &Core, pending: &PendingRequest) -> StageResult {
    let Some(table) = pending.auth.dedup_table else { return Ok(()) };
    if core.applied < core.proposals.last_seal {
        return Err(Wait::Seal.into());
    }
    if !core.fsm.is_dedup_table_open(table.get()) {
        return Err(NotTaken::error(ErrorKind::SessionExpired, TABLE_ENDED));
    }
    Ok(())
}

/// Refuses a write during an import that keeps out the writes of clients.
fn check_import(core: &Core, pending: &PendingRequest) -> StageResult {
    let Some(reason) = refusal_for_import(&core.fsm, &pending.request) else { return Ok(()) };
    pending.auth.check(core.users(), &pending.request).map_err(Reply::from)?;
    Err(NotTaken::error(ErrorKind::Refused, reason))
}

fn refusal_for_import(fsm: &Fsm, request: &Request) -> Option<String> {
    let Request::Run { batch, session, .. } = request else { return None };
    // The empty write that settles an unknown outcome has to pass at any time.
    if batch.many().is_some_and(|many| many.count() == 0) {
        return None;
    }

    // A retry only gets the reply to a write that has had its effect.
    let is_retry = || session.is_some_and(|stamp| fsm.is_retry(stamp));
    (is_kept_out(fsm.import_mode(), batch) && !is_retry()).then(|| READ_ONLY.to_owned())
}

/// Lets a write wait on if its last cost still doesn't fit. That spares a new estimate or dry run in
/// each turn of the wait.
fn check_last_cost(
    core: &mut Core,
    now: Now,
    pending: &PendingRequest,
    position: &Position,
) -> StageResult {
    let Some(&cost) = pending.cost.as_deref() else { return Ok(()) };
    let verdict = verdict_or_split(core, now, cost, position)?;
    match reason_to_wait(&mut core.capacity, verdict, cost) {
        Some(reason) => Err(reason.into()),
        None if cost.basis == Basis::Final => {
            check_grant(core, now, pending, cost, || pending.request.size_bytes())
        }
        None => Ok(()),
    }
}

/// Returns the verdict on a write, unless that is a bundle whose writes each need their own.
fn verdict_or_split(
    core: &Core,
    now: Now,
    cost: Cost,
    position: &Position,
) -> StageResult<MemoryDecision> {
    let verdict = check_write(core, now, cost);
    if position.is_own_bundle {
        bundles::check_verdict(core, now, verdict)?;
    }
    Ok(verdict)
}

/// Ends a write that will be refused anyway. It must neither wait nor make the leader evict keys.
fn check_before_waiting(
    core: &Core,
    now: Now,
    pending: &PendingRequest,
    cost: Cost,
) -> StageResult {
    pending.auth.check(core.users(), &pending.request).map_err(Reply::from)?;
    check_disks(core, now, adds_data(core, &pending.request, cost))
        .map_err(|(kind, reason)| NotTaken::error(kind, reason))
}

/// Decides whether to admit a batch whose scripts have run. It began as a short write, and may have
/// become a long one.
fn check_after_scripts(core: &Core, cost: Cost) -> MemoryDecision {
    if core.capacity.backlog.is_long(cost.work_bytes)
        && core.capacity.backlog.is_full_for(cost.work_bytes)
    {
        return MemoryDecision::WaitForWork;
    }
    check_memory(core, cost)
}

/// Carries out the last verdict on a write.
fn enforce(
    core: &mut Core,
    now: Now,
    pending: &mut PendingRequest,
    verdict: MemoryDecision,
    cost: Cost,
) -> StageResult {
    if let Some(reason) = reason_to_wait(&mut core.capacity, verdict, cost) {
        pending.cost = Some(Box::new(cost));
        return Err(reason.into());
    }
    if verdict != MemoryDecision::Admit {
        return Err(NotTaken::error(ErrorKind::OutOfMemory, OUT_OF_MEMORY));
    }

    let granted = check_grant(core, now, pending, cost, || pending.request.size_bytes());
    if granted.is_err() {
        pending.cost = Some(Box::new(cost));
    }
    granted
}

/// The reason for which a verdict makes its write wait, if it does.
fn reason_to_wait(capacity: &mut Capacity, verdict: MemoryDecision, cost: Cost) -> Option<Wait> {
    let backlog = &mut capacity.backlog;
    match verdict {
        MemoryDecision::WaitForWork => {
            backlog.is_long_write_waiting |= backlog.is_long(cost.work_bytes);
            Some(Wait::Backlog)
        }
        MemoryDecision::WaitForRelief => {
            capacity.pressure.has_writes = true;
            Some(Wait::Backlog)
        }
        MemoryDecision::WaitForMemory => {
            // Keys are evicted only for the first write that waits.
            backlog.wanted_bytes.get_or_insert(cost.growth.likely_bytes);
            Some(Wait::Memory)
        }
        MemoryDecision::Admit | MemoryDecision::DryRun | MemoryDecision::Refuse => None,
    }
}
