//! Takes a write through the steps before its entry: estimate, admission, and scripts or a dry run
//! on the speculative state.
//!
//! A write that can't enter the log yet stays in the router's queue, where it has had no effect. The
//! router then asks again in each turn, until the write is prepared or has waited too long.

use super::pending::{KeptReply, PendingRequest, Wait};
use super::scripts::{Scripts, Tried};
use super::transactions;
use crate::acl::Calls;
use crate::format::Feature;
use crate::fsm::Proposal;
use crate::fsm::costs::forecast::{Basis, Cost, Measuring, Reserve};
use crate::fsm::costs::growth::argument_bytes;
use crate::fsm::entries::import_step::{READ_ONLY, is_kept_out, is_read_only_step};
use crate::fsm::execution::execute::COMMAND_COST_BYTES;
use crate::fsm::sessions::SESSION_BYTES;
use crate::group::capacity::admission::{
    OUT_OF_MEMORY, Verdict, check_disks, check_memory, check_write,
};
use crate::group::core::Core;
use crate::group::members::upgrade::explain_format;
use crate::group::time::log_clock::Now;
use crate::request::shards::{Change, Order};
use crate::request::{Batch, ErrorKind, Reply, Request};

/// This text begins with `OOM`, so clients of Redis get it in place of their usual one.
const TOO_LONG_TO_TRY: &str = "OOM the result may not fit, and measuring it takes too long, \
    not applied: raise --max-memory-bytes or --request-timeout-ms";

/// A larger reply of a script doesn't wait in the queue. A connection keeps at most one there, which
/// then takes no more memory than its output buffer.
const MAX_KEPT_BYTES: usize = 16 << 10;

/// What may become of the reply to a batch whose scripts have changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptReply {
    /// It can be sent at once.
    IsDue,
    /// It has to be kept until this node has confirmed that it leads.
    MustWait,
    /// It needs an entry.
    NeedsEntry,
}

impl ScriptReply {
    /// Whether a reply of this size can do without an entry.
    fn allows(self, reply_bytes: usize) -> bool {
        self == Self::IsDue || (self == Self::MustWait && reply_bytes <= MAX_KEPT_BYTES)
    }
}

/// A write that waits no longer.
pub enum Prepared {
    /// It may be appended to the log.
    Admitted(Admission),
    /// It has had no effect, and gets this reply.
    Ended(Reply),
}

/// The way in which a write was admitted, and its cost.
pub enum Admission {
    /// Its estimate was enough.
    Estimated(Cost),
    /// It has had a dry run, and still holds back other writes.
    Tried { cost: Cost, stamp_ms: u64 },
    /// Its scripts have made this proposal. It still holds back other writes.
    Scripted { cost: Cost, proposal: Box<Proposal> },
}

/// Takes the next steps for a write, while no other request holds back writes. The error says why
/// it has to wait. `script_reply` applies if it has scripts, and they change nothing.
pub fn prepare(
    core: &mut Core,
    scripts: &mut Scripts,
    now: Now,
    pending: &mut PendingRequest,
    script_reply: ScriptReply,
) -> Result<Prepared, Wait> {
    scripts.follow_term(core);
    if scripts.is_running() {
        return continue_speculatively(core, scripts, now, pending, script_reply);
    }
    if let Some(reason) = refusal_for_import(core, &pending.request) {
        let denial = pending.claim.check(core.users(), &pending.request).err();
        return Ok(Prepared::Ended(
            denial.map_or(Reply::Error(ErrorKind::Refused, reason), Reply::from),
        ));
    }
    // The last cost spares a new estimate or dry run in each turn of the wait.
    if let Some(&cost) = pending.cost.as_deref()
        && let Some(reason) = reason_to_wait(core, check_write(core, now, cost), cost)
    {
        return Err(reason);
    }
    let script_batch = batch_of(&pending.request).filter(|batch| batch.has_script());
    let mut cost = match script_batch {
        Some(batch) => cost_before_scripts(batch),
        None => estimate(core, pending),
    };
    let mut verdict = check_write(core, now, cost);
    if verdict == Verdict::Admit && script_batch.is_none() {
        return Ok(Prepared::Admitted(Admission::Estimated(cost)));
    }

    // A write that will be refused anyway must neither wait nor make the leader evict keys.
    if let Err(denial) = pending.claim.check(core.users(), &pending.request) {
        return Ok(Prepared::Ended(denial.into()));
    }
    if let Err((kind, reason)) = check_disks(core, now) {
        return Ok(Prepared::Ended(Reply::Error(kind, reason.to_owned())));
    }
    if verdict == Verdict::Try {
        if let Some(batch) = batch_of(&pending.request) {
            if !scripts.may_begin() {
                return Err(Wait::Script);
            }
            scripts.begin_dry_run(core, pending.ticket, batch, cost);
            return continue_speculatively(core, scripts, now, pending, script_reply);
        }
        cost.basis = Basis::Final;
        verdict = check_memory(core, cost);
    }
    // In a full cache, a script may still read and remove. Its own commands are refused one by one.
    let is_full = verdict == Verdict::Refuse;
    if let Some(batch) = script_batch
        && (verdict == Verdict::Admit || (is_full && argument_bytes(batch) == 0))
    {
        if !scripts.may_begin() {
            return Err(Wait::Script);
        }
        if let Err(refusal) = scripts.begin_scripts(core, now, pending, batch, is_full) {
            return Ok(Prepared::Ended(refusal));
        }
        return continue_speculatively(core, scripts, now, pending, script_reply);
    }
    conclude(core, pending, verdict, cost)
}

/// The reason why a write is refused because of an import that keeps out the writes of clients.
fn refusal_for_import(core: &Core, request: &Request) -> Option<String> {
    let Request::Run { batch, session, .. } = request else { return None };
    // The empty write that settles an unknown outcome has to pass at any time.
    if batch.many().is_some_and(|many| many.count() == 0) {
        return None;
    }
    // A leader of an older version wouldn't keep them out.
    if !core.fsm.format().has(Feature::ImportGuard) {
        return is_read_only_step(batch)
            .then(|| explain_format(core, Feature::ImportGuard.first_format()));
    }
    // A retry only gets the reply to a write that has had its effect.
    let is_retry = || session.is_some_and(|stamp| core.fsm.is_retry(stamp));
    (is_kept_out(core.fsm.import_mode(), batch) && !is_retry()).then(|| READ_ONLY.to_owned())
}

/// Continues the batch that holds back other writes, and decides on its admission when it has
/// finished.
fn continue_speculatively(
    core: &mut Core,
    scripts: &mut Scripts,
    now: Now,
    pending: &mut PendingRequest,
    script_reply: ScriptReply,
) -> Result<Prepared, Wait> {
    let progress = match scripts.is_trying() {
        true => continue_dry_run(core, scripts, now, pending)?,
        false => continue_scripts(core, scripts, now, pending, script_reply)?,
    };
    match progress {
        Finished::Prepared(prepared) => Ok(prepared),
        Finished::Refused(reply) => {
            scripts.end(core, None, false);
            Ok(Prepared::Ended(reply))
        }
        // The batch has had no effect, so it can run again after its wait.
        Finished::NotAdmitted(verdict, cost) => {
            scripts.end(core, None, false);
            conclude(core, pending, verdict, cost)
        }
    }
}

/// What becomes of a batch that has finished on the speculative state.
enum Finished {
    Prepared(Prepared),
    Refused(Reply),
    NotAdmitted(Verdict, Cost),
}

/// Continues the dry run of a batch. It may need several turns.
fn continue_dry_run(
    core: &mut Core,
    scripts: &mut Scripts,
    now: Now,
    pending: &PendingRequest,
) -> Result<Finished, Wait> {
    let Request::Run { batch, session, .. } = &pending.request else {
        unreachable!("only a batch gets a dry run")
    };
    let tried = scripts.continue_dry_run(core, now, batch, *session).ok_or(Wait::Script)?;
    // Later estimates need to know which keys the batch enlarges.
    core.backlog.forecast.cost(&core.fsm, batch, Measuring::NEVER);
    let calls = &pending.claim.calls;
    Ok(match tried {
        Tried::Measured { cost, reply, stamp_ms } => {
            if transactions::is_transaction(batch, calls)
                && let Err(refusal) = transactions::check_reply(core, calls, &reply)
            {
                return Ok(Finished::Refused(refusal));
            }
            match check_memory(core, cost) {
                Verdict::Admit => {
                    Finished::Prepared(Prepared::Admitted(Admission::Tried { cost, stamp_ms }))
                }
                verdict => Finished::NotAdmitted(verdict, cost),
            }
        }
        Tried::Skipped => Finished::NotAdmitted(Verdict::Admit, Cost::NOTHING),
        Tried::GivenUp(cost) if cost.may_exceed_limit => {
            Finished::Refused(transactions::too_long_to_check())
        }
        Tried::GivenUp(cost) => match check_memory(core, cost) {
            Verdict::Refuse => {
                Finished::Refused(Reply::Error(ErrorKind::OutOfMemory, TOO_LONG_TO_TRY.to_owned()))
            }
            verdict => Finished::NotAdmitted(verdict, cost),
        },
        Tried::TooLarge => Finished::NotAdmitted(Verdict::Refuse, Cost::NOTHING),
    })
}

/// Continues the scripts of a batch. They may need several turns, and their reply may wait.
fn continue_scripts(
    core: &mut Core,
    scripts: &mut Scripts,
    now: Now,
    pending: &mut PendingRequest,
    script_reply: ScriptReply,
) -> Result<Finished, Wait> {
    let batch = batch_of(&pending.request).expect("only a batch has scripts");
    let reply = match scripts.continue_scripts(core, now, pending, batch).ok_or(Wait::Script)? {
        Ok(reply) => reply,
        Err(refusal) => return Ok(Finished::Refused(refusal)),
    };
    // A script stops at a limit by itself, but the other commands of its transaction don't.
    if batch.commands.len() > 1
        && let Err(refusal) = transactions::check_reply(core, &pending.claim.calls, &reply)
    {
        return Ok(Finished::Refused(refusal));
    }
    if scripts.needs_no_entry(batch) && script_reply.allows(reply.size_bytes()) {
        scripts.end_without_effect(core);
        return end_without_entry(core, pending, reply, script_reply).map(Finished::Prepared);
    }
    let (proposal, cost) = match scripts.proposal(core, batch, &reply) {
        Ok(proposed) => proposed,
        Err(refusal) => return Ok(Finished::Refused(refusal)),
    };
    Ok(match check_after_scripts(core, cost) {
        Verdict::Admit => Finished::Prepared(Prepared::Admitted(Admission::Scripted {
            cost,
            proposal: Box::new(proposal),
        })),
        Verdict::Refuse => Finished::Refused(super::scripts::out_of_memory(batch)),
        verdict => Finished::NotAdmitted(verdict, cost),
    })
}

/// Returns the reply of scripts that have changed nothing, or keeps it until it is due.
fn end_without_entry(
    core: &Core,
    pending: &mut PendingRequest,
    reply: Reply,
    script_reply: ScriptReply,
) -> Result<Prepared, Wait> {
    if script_reply == ScriptReply::IsDue {
        return Ok(Prepared::Ended(reply));
    }
    let shortcut = pending.shortcut.as_mut().expect("other replies need an entry");
    shortcut.kept = Some(KeptReply { reply, term: core.raft.term() });
    Err(Wait::ReadIndex)
}

/// Decides whether to admit a batch whose scripts have run. It began as a short write, and may have
/// become a long one.
fn check_after_scripts(core: &Core, cost: Cost) -> Verdict {
    if core.backlog.is_long(cost.work_bytes) && core.backlog.is_full_for(cost.work_bytes) {
        return Verdict::WaitForWork;
    }
    check_memory(core, cost)
}

/// Carries out the last verdict on a write that doesn't hold back other writes.
fn conclude(
    core: &mut Core,
    pending: &mut PendingRequest,
    verdict: Verdict,
    cost: Cost,
) -> Result<Prepared, Wait> {
    if let Some(reason) = reason_to_wait(core, verdict, cost) {
        pending.cost = Some(Box::new(cost));
        return Err(reason);
    }
    if verdict == Verdict::Admit {
        return Ok(Prepared::Admitted(Admission::Estimated(cost)));
    }
    Ok(Prepared::Ended(Reply::Error(ErrorKind::OutOfMemory, OUT_OF_MEMORY.to_owned())))
}

/// The reason for which a verdict makes its write wait, if it does.
fn reason_to_wait(core: &mut Core, verdict: Verdict, cost: Cost) -> Option<Wait> {
    match verdict {
        Verdict::WaitForWork => Some(Wait::Backlog),
        Verdict::WaitForMemory => {
            // Keys are evicted for the first write that waits for memory.
            core.backlog.wanted_bytes.get_or_insert(cost.growth.likely_bytes);
            Some(Wait::Memory)
        }
        Verdict::Admit | Verdict::Try | Verdict::Refuse => None,
    }
}

fn batch_of(request: &Request) -> Option<&Batch> {
    match request {
        Request::Run { batch, .. } => Some(batch),
        _ => None,
    }
}

/// Estimates the cost of a write without scripts. Only the batches of clients count as work, so that
/// the cluster can be changed and repaired under any load.
fn estimate(core: &mut Core, pending: &PendingRequest) -> Cost {
    match &pending.request {
        Request::Run { batch, .. } => {
            let cost = if transactions::is_transaction(batch, &pending.claim.calls) {
                transactions::estimate(core, batch, &pending.claim.calls)
            } else {
                let measuring = core.backlog.measuring(&core.config);
                core.backlog.forecast.cost(&core.fsm, batch, measuring)
            };
            if matches!(pending.claim.calls, Calls::Exempt) {
                return Cost { work_bytes: 0, ..cost };
            }
            cost
        }
        Request::OpenSession => Cost::of_bytes(SESSION_BYTES),
        Request::Shards(order) => match **order {
            Order::Change(Change::Piece { growth_bytes, .. }) => Cost::of_bytes(growth_bytes),
            _ => Cost::NOTHING,
        },
        _ => Cost::NOTHING,
    }
}

/// The cost by which a batch is admitted before its scripts run: a short write that adds a little.
fn cost_before_scripts(batch: &Batch) -> Cost {
    let bytes = Cost::of_bytes(argument_bytes(batch).max(1));
    Cost {
        basis: Basis::Final,
        reserve: Reserve::None,
        work_bytes: COMMAND_COST_BYTES as u64,
        ..bytes
    }
}
