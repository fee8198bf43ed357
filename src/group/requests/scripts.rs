//! Runs a batch with scripts at the end of the leader's log, and makes an entry of its effects.
//!
//! The batch runs at one stamp on the speculative state ([`crate::fsm::costs::preview`]), which has
//! the keys as they will be once the whole log is applied. No command is proposed from its
//! beginning until its entry, so the entry is applied to exactly the state that the scripts saw. A
//! batch that only reads gets an entry too if it may have seen uncommitted writes; otherwise it is
//! answered [without one](super::without_entry).
//!
//! While a batch takes several turns, its request and all other writes wait in the router's queue. If
//! the request leaves the queue in another way, as at its deadline, the batch ends without effect.
//!
//! A batch without scripts holds back other writes in the same way during its [dry run](dry_run). A
//! follower runs only [scripts that read](at_follower).
//!
//! A script pauses after 4 ms, so that the node serves heartbeats and reads. Its entry holds SPOP
//! itself, and a seed. Each random choice that changes a set advances the seed, so the script and
//! the entry choose alike, although the entry lacks the commands without effect. Long sequences of
//! deletes are packed into lists. A script whose source nears its eviction renews it in its own
//! entry.

mod at_follower;
mod dry_run;
mod limits;

use std::hash::BuildHasher;
use std::rc::Rc;
use std::time::Duration;

use foldhash::quality::FixedState;

use at_follower::Attempts;
use dry_run::DryRunState;
pub use dry_run::Tried;
use limits::{OUT_OF_MEMORY, check_changes, check_commands};

use super::long_calls::Work;
use super::pending::PendingRequest;
use super::ticket::Ticket;
use crate::acl::Calls;
use crate::format::Feature;
use crate::fsm::costs::forecast::{Cost, Measuring, Reserve};
use crate::fsm::costs::growth::argument_bytes;
use crate::fsm::costs::preview::{Delay, Preview};
use crate::fsm::{Action, Job, Proposal, to_wall_ms};
use crate::group::capacity::admission::check_log;
use crate::group::core::Core;
use crate::group::time::log_clock::Now;
use crate::lua::Stop;
use crate::lua::clock::ScriptClock;
use crate::lua::stack::{MAX_ENTRY_BYTES, Need, Resume, Setting, Stack, too_large};
use crate::raft::{EntryId, Index, Payload, Term, Time};
use crate::request::bytes::encode_reply;
use crate::request::shards::{ELSEWHERE, Place, elsewhere};
use crate::request::{Answer, Batch, Command, ErrorKind, MAX_PARTS, Reply, Request, Value};

/// Scripts get this many nanoseconds of a turn for each byte that it may apply: 4 ms by default.
const NANOS_PER_BYTE: u64 = 8;

/// The batch that holds back other writes.
struct Running {
    ticket: Ticket,
    is_full: bool,
    /// The only data that it may use, if there are shards.
    place: Option<Place>,
    /// The time up to which `spent` counts; `None` while it waits for an entry.
    ran_at: Option<Time>,
    /// The time that it has taken, with its jobs. A slow commit is not its fault.
    spent: Duration,
    stamp_ms: u64,
    /// The first seed for its random writes; 0 before format 4.
    seed: u64,
    /// `None` unless the batch is on the stack.
    need: Option<Need>,
    /// `None` if the batch has scripts.
    dry_run: Option<DryRunState>,
}

impl Running {
    fn new(ticket: Ticket) -> Self {
        Self {
            ticket,
            is_full: false,
            place: None,
            ran_at: None,
            spent: Duration::ZERO,
            stamp_ms: 0,
            seed: 0,
            need: None,
            dry_run: None,
        }
    }
}

/// The scripts of a node.
#[derive(Default)]
pub struct Scripts {
    /// Whether a batch has ever run here. Until then, a turn has nothing to do for the speculative
    /// state.
    is_in_use: bool,
    stack: Option<Stack>,
    preview: Preview,
    clock: Rc<ScriptClock>,
    /// The number of batches so far.
    count: u64,
    /// The term whose entries the speculative state contains.
    term: Term,
    running: Option<Running>,
    /// The work of dry runs in this turn, and whether they have used up their allowance.
    tried_bytes: usize,
    has_tried_enough: bool,
    /// The job that waits for the worker, and whether the worker has one, perhaps of an ended batch.
    job: Option<Box<Job>>,
    is_worker_busy: bool,
    /// Whether the running batch was continued in this turn.
    was_continued: bool,
    /// Whether a batch could proceed, but has to wait for the next turn.
    wants_turn: bool,
    /// Whether no batch begins until the node has had the chance to propose its own entries. This
    /// also keeps new requests from overtaking the queued ones.
    is_held: bool,
    attempts: Attempts,
}

impl Scripts {
    /// Whether a write has to wait, because another request holds back writes.
    pub fn blocks(&self, ticket: Ticket) -> bool {
        self.running.as_ref().is_some_and(|running| running.ticket != ticket)
    }

    /// Whether a batch holds back other writes.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether scripts or dry runs have used up their time in this turn.
    pub fn is_turn_full(&self) -> bool {
        self.has_tried_enough
            || self.stack.as_ref().is_some_and(|stack| stack.slice.left.get().is_zero())
    }

    /// Notes that the node has proposed its own entries, unless a batch is running.
    pub fn on_decided(&mut self) {
        if self.running.is_none() {
            (self.is_held, self.wants_turn) = (false, self.is_turn_full());
        }
    }

    /// Whether a batch may begin to hold back other writes now. If not, the next turn follows at
    /// once.
    pub fn may_begin(&mut self) -> bool {
        let has_to_wait = self.is_held || self.is_turn_full();
        self.wants_turn |= has_to_wait;
        !has_to_wait
    }

    /// Begins a batch with scripts, which holds back other writes. [`Self::may_begin`] has to allow
    /// that. `is_full` says that there is no memory for writes that add data.
    pub fn begin_scripts(
        &mut self,
        core: &mut Core,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
        is_full: bool,
    ) -> Result<(), Reply> {
        let invalid = |reason: &str| Err(Reply::Error(ErrorKind::Invalid, reason.to_owned()));
        if matches!(pending.request, Request::Run { session: Some(_), .. }) {
            return invalid("a script can't be a write of a session");
        } else if batch.commands.len() > 1 && pending.claim.calls == Calls::Implied {
            // The speculative state doesn't have the versions that the other commands would test
            // and return.
            return invalid("a script has to be alone in its batch");
        } else if batch.work() > MAX_PARTS {
            return invalid("too many keys for a transaction with a script");
        }
        check_log(core, now, argument_bytes(batch))
            .map_err(|(kind, reason)| Reply::Error(kind, reason.to_owned()))?;
        self.open_stack(core, batch)?;
        self.count += 1;
        let random = FixedState::with_seed(core.raft.seed()).hash_one(self.count);
        let seed = if core.fsm.format().has(Feature::ScriptSeeds) { random.max(1) } else { 0 };
        self.begin(core, Running { is_full, seed, ..Running::new(pending.ticket) });
        Ok(())
    }

    /// Creates the stack at its first use. The error is the reply to the batch that needs it.
    fn open_stack(&mut self, core: &Core, batch: &Batch) -> Result<(), Reply> {
        if self.stack.is_some() {
            return Ok(());
        }
        let Some(interpreter) = core.config.interpreter else {
            return Err(Reply::Error(ErrorKind::Invalid, "this node runs no scripts".to_owned()));
        };
        let stack = Stack::new(interpreter).map_err(|stop| refusal(batch, stop))?;
        self.stack.insert(stack).slice.left.set(slice_of(core));
        Ok(())
    }

    /// Begins to hold back other writes, and brings the speculative state up to the last entry.
    fn begin(&mut self, core: &mut Core, running: Running) {
        self.is_in_use = true;
        self.running = Some(running);
        core.is_script_running = true;
        self.preview.release(&core.fsm);
        let mut budget_bytes = core.config.applied_bytes_per_turn;
        for entry in core.raft.entries_after(Index(self.preview.seen())) {
            match &entry.payload {
                Payload::Command(it) => self.preview.follow(&core.fsm, Some(it), &mut budget_bytes),
                // The same command may have another effect in the next format.
                Payload::Format { .. } => self.preview.follow_blindly(),
                _ => self.preview.follow(&core.fsm, None, &mut budget_bytes),
            }
        }
    }

    /// Continues the batch with scripts. Returns `None` if it needs another turn, and otherwise its
    /// reply. With an error, it must have no effect.
    pub fn continue_scripts(
        &mut self,
        core: &mut Core,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
    ) -> Option<Result<Reply, Reply>> {
        self.was_continued = true;
        self.run(core, now, pending, batch).map_err(|stop| refusal(batch, stop)).transpose()
    }

    /// Whether the finished batch has changed nothing, and its reply rests on the applied state alone.
    pub fn needs_no_entry(&self, batch: &Batch) -> bool {
        let changes = &self.preview.changes;
        let rests_on_log = changes.rests_on_log || self.clock.was_read.get();
        changes.is_empty() && batch.guards.is_empty() && !rests_on_log
    }

    /// Makes the entry of the finished batch. Returns it with its cost, or the reply if it can't be made.
    pub fn proposal(
        &mut self,
        core: &mut Core,
        batch: &Batch,
        reply: &Reply,
    ) -> Result<(Proposal, Cost), Reply> {
        let running = self.running.as_ref().expect("the batch holds back other writes");
        proposal_of(core, &mut self.preview, batch, running, reply).map_err(|it| refusal(batch, it))
    }

    /// Serves the needs of the stack, until the batch has its reply or has to wait.
    fn run(
        &mut self,
        core: &mut Core,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
    ) -> Result<Option<Reply>, Stop> {
        let Self { running: Some(running), stack: Some(stack), preview, clock, .. } = self else {
            unreachable!("the batch is admitted")
        };
        let limit = time_limit(core);
        if let Some(at) = running.ran_at.take() {
            running.spent += now.time.since(at);
        }
        stack.slice.read();
        loop {
            let is_done = matches!(running.need, Some(Need::Batch(_)));
            if !is_done && stack.slice.is_over() {
                running.spent += slice_of(core);
                running.ran_at = Some(now.time + slice_of(core));
                self.wants_turn = true;
                return Ok(None);
            }
            let with = match &mut running.need {
                None => {
                    preview.release(&core.fsm);
                    let Some(stamp_ms) = preview.begin(&core.fsm, core.log_time_ms(now)) else {
                        return Ok(None);
                    };
                    if core.fsm.refuses(batch) {
                        return Err(Stop(ELSEWHERE.to_owned()));
                    }
                    running.place = place_of(core, batch);
                    running.stamp_ms = stamp_ms;
                    preview.seed = running.seed;
                    clock.was_read.set(false);
                    let setting = setting_of(core, pending, stamp_ms, clock);
                    let setting = Setting { is_full: running.is_full, ..setting };
                    Resume::Begin(batch.commands.clone(), setting)
                }
                // Lua may need further turns to free the script's memory.
                Some(Need::Turn | Need::Reply(_)) if running.spent >= limit => {
                    let text = format!(
                        "ERR the script ran for more than {limit:?}, not applied: split its work \
                         into several calls, or raise --request-timeout-ms"
                    );
                    Resume::With(Err(Stop(text)))
                }
                Some(Need::Turn) => Resume::With(Ok(Reply::Done)),
                Some(Need::Reply(commands)) => {
                    check_commands(core, commands, running.place)?;
                    match preview.run(&core.fsm, commands, core.config.applied_bytes_per_turn) {
                        Ok(reply) => {
                            check_changes(core, preview)?;
                            if !commands.is_write() {
                                core.evictions.note_use(
                                    &commands.commands,
                                    &mut core.fsm,
                                    now.time,
                                );
                            }
                            Resume::With(Ok(reply))
                        }
                        Err(Delay::Pause) => continue,
                        Err(Delay::Wait) => {
                            running.ran_at = self.is_worker_busy.then_some(now.time);
                            return Ok(None);
                        }
                        Err(Delay::Job(job)) => {
                            (self.job, running.ran_at) = (Some(job), Some(now.time));
                            return Ok(None);
                        }
                    }
                }
                Some(Need::Batch(result)) => {
                    let answers = std::mem::replace(result, Ok(Vec::new()))?;
                    return Ok(Some(Reply::Answers(answers)));
                }
            };
            running.need = Some(stack.resume(with));
        }
    }

    /// Ends the running batch, with its entry if it has one, and lets other writes proceed.
    /// `is_certain` says that the entry will have the effect that the batch had on the speculative
    /// state.
    pub fn end(&mut self, core: &mut Core, entry: Option<EntryId>, is_certain: bool) {
        let Some(running) = self.running.take() else { return };
        if let Some(stack) = &mut self.stack
            && matches!(running.need, Some(Need::Turn | Need::Reply(_)))
        {
            stack.stop();
        }
        self.preview.end(entry.map(|entry| entry.index.0), is_certain);
        (self.job, core.is_script_running) = (None, false);
    }

    /// Ends a batch that [needs no entry](Self::needs_no_entry).
    pub fn end_without_effect(&mut self, core: &mut Core) {
        self.preview.close_unchanged_keys();
        self.end(core, None, false);
    }

    /// Forgets the batch and the predictions of an earlier term.
    pub fn follow_term(&mut self, core: &mut Core) {
        if std::mem::replace(&mut self.term, core.raft.term()) != self.term {
            self.end(core, None, false);
            self.preview.reset();
            self.clock = Rc::default();
        }
    }

    /// Takes back a job. If another one waits, this one belongs to a batch that has ended.
    pub fn on_worked(&mut self, job: Box<Job>) {
        self.is_worker_busy = false;
        if self.job.is_none() {
            self.preview.finish_job(job);
        }
    }

    /// Ends a turn, and returns whether the next one has to follow at once.
    pub fn end_turn(&mut self, core: &mut Core, reclaimed_keys: usize) -> bool {
        if !self.is_in_use {
            return false;
        }
        self.wants_turn |= self.is_turn_full();
        if let Some(stack) = &self.stack {
            stack.slice.left.set(slice_of(core));
        }
        self.tried_bytes = 0;
        self.has_tried_enough = false;
        self.follow_term(core);
        if !std::mem::take(&mut self.was_continued) && self.running.is_some() {
            self.end(core, None, false);
            self.wants_turn = true;
        }
        if let Some(job) = self.job.take_if(|_| !self.is_worker_busy) {
            self.is_worker_busy = true;
            core.out.work.push(Work::of_script(job));
        }
        self.is_held = self.wants_turn || self.running.is_some();
        self.preview.release(&core.fsm);
        self.preview.reclaim(reclaimed_keys) | std::mem::take(&mut self.wants_turn)
    }
}

/// The only data that the scripts of a batch may use, if there are shards.
fn place_of(core: &Core, batch: &Batch) -> Option<Place> {
    core.fsm.is_sharded().then(|| Place::of(batch).max(Place::First))
}

/// The setting of a request's scripts, if they run at this log time and memory isn't full.
fn setting_of(
    core: &Core,
    pending: &PendingRequest,
    stamp_ms: u64,
    clock: &Rc<ScriptClock>,
) -> Setting {
    Setting {
        users: core.users().clone(),
        login: pending.claim.login,
        unix_ms: to_wall_ms(stamp_ms, core.fsm.wall_offset_ms()),
        clock: Rc::clone(clock),
        run: (core.raft.id().0, core.config.run.0),
        format: core.fsm.format(),
        is_full: false,
        planted_panic: core.config.planted_panic.as_ref().map(|key| key.name.clone()),
    }
}

/// The longest time for which a batch may keep the other writes from the log.
fn time_limit(core: &Core) -> Duration {
    core.config.request_timeout / 2
}

fn slice_of(core: &Core) -> Duration {
    let nanos = (core.config.applied_bytes_per_turn as u64).saturating_mul(NANOS_PER_BYTE);
    Duration::from_nanos(nanos).max(Duration::from_micros(5))
}

fn proposal_of(
    core: &mut Core,
    Preview { changes, .. }: &mut Preview,
    original: &Batch,
    &Running { stamp_ms, seed, .. }: &Running,
    answers: &Reply,
) -> Result<(Proposal, Cost), Stop> {
    let mut reply = Vec::new();
    encode_reply(&mut reply, answers);
    let commands = changes.take_commands();
    let batch = Batch { guards: original.guards.clone(), commands };
    if batch.size_bytes() + reply.len() > MAX_ENTRY_BYTES {
        return Err(too_large());
    }
    // The growth is known, but later estimates need to know which keys have it.
    let estimate = core.backlog.forecast.cost(&core.fsm, &batch, Measuring::NEVER);
    let reserve =
        if changes.drains() { Reserve::Whole } else { estimate.reserve.max(Reserve::Half) };
    let uses_random =
        |command: &Command| matches!(command, Command::Call(it) if it.definition().uses_random);
    let seed = if batch.commands.iter().any(uses_random) { seed } else { 0 };
    let action = Action::Scripted { batch, reply: reply.into(), seed };
    Ok((Proposal { stamp_ms, action }, changes.cost(reserve)))
}

/// The reply to a batch whose scripts have added more than there is memory for.
pub fn out_of_memory(batch: &Batch) -> Reply {
    refusal(batch, Stop(OUT_OF_MEMORY.to_owned()))
}

/// The reply to a batch that was stopped. A transaction fails as a whole.
fn refusal(batch: &Batch, Stop(text): Stop) -> Reply {
    match batch.commands.len() {
        _ if text == ELSEWHERE => elsewhere(),
        1 => Reply::Answers(vec![Answer::Value(Value::Error(text))]),
        _ => Reply::Error(ErrorKind::Refused, text.trim_start_matches("ERR ").to_owned()),
    }
}
