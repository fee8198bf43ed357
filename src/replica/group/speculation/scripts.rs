//! Runs a batch with scripts at the end of the leader's log, and makes an entry of its effects.
//!
//! A batch that only reads gets an entry too if it may have seen uncommitted writes; otherwise it is
//! answered without one.
//!
//! A script pauses after 4 ms, so that the node serves heartbeats and reads. Its entry holds SPOP
//! itself, and a seed. Each random choice that changes a set advances the seed, so the script and
//! the entry choose alike, although the entry lacks the commands without effect. Long sequences of
//! deletes are packed into lists. A script whose source nears its eviction renews it in its own
//! entry.
//!
//! The entry also holds the reply, from which a follower answers a script that it has forwarded. With
//! a write id, the reply becomes replicated state. No other node needs the reply to any other
//! script. If that reply is large, the entry gets an empty one, and the pending write keeps the true
//! one. So a script that returns all that it moves can move twice as much.

use std::hash::BuildHasher;
use std::rc::Rc;

use foldhash::quality::FixedState;

use super::limits::{OUT_OF_MEMORY, check_changes, check_commands, check_entry, check_sizes};
use super::running::{Running, ScriptState, Speculation, slice_of, time_limit};
use crate::acl::{AuthContext, Calls};
use crate::fsm::costs::forecast::{Cost, Measuring, Reserve};
use crate::fsm::speculative::preview::{Delay, SpeculativeState};
use crate::fsm::{Action, Fsm, Proposal, to_wall_ms};
use crate::lua::clock::ScriptClock;
use crate::lua::stack::{Need, Resume, Room, Setting, Stack};
use crate::lua::{SHORT_REPLY_BYTES, Stop};
use crate::raft::Time;
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::{NotTaken, PendingRequest, StageResult, Wait};
use crate::replica::group::time::log_clock::Now;
use crate::request::bytes::encode_reply;
use crate::request::shards::dedup::{TABLE_ENDED, WriteId};
use crate::request::shards::{Place, elsewhere};
use crate::request::{
    Answer, Batch, Command, ErrorKind, MAX_PARTS, Reply, Request, SessionStamp, Value,
};

/// A larger reply is left out of its entry, if no other node needs it.
pub const MAX_NEEDLESS_REPLY_BYTES: usize = 1 << 20;

/// The entry of a batch whose scripts have finished.
pub struct ScriptEntry {
    pub proposal: Proposal,
    pub cost: Cost,
    /// The reply, if the entry has an empty one in its place.
    pub omitted_reply: Option<Box<Reply>>,
}

impl Speculation {
    /// Begins a batch with scripts, which holds back other writes.
    pub fn begin_scripts(
        &mut self,
        core: &mut Core,
        pending: &PendingRequest,
        batch: &Batch,
        room: Room,
    ) -> StageResult {
        self.check_turn(pending.ticket)?;
        let write_id = write_id_of(&pending.request)?;
        check_batch(pending, batch)?;
        self.open_stack(&core.config, batch)?;

        self.seed_counter += 1;
        let random = FixedState::with_seed(core.raft.seed()).hash_one(self.seed_counter);
        let seed = random.max(1);
        let state = ScriptState { room, seed, write_id, ..ScriptState::default() };
        self.begin(core, pending.ticket, Running::Script(state));
        Ok(())
    }

    /// Creates the stack at its first use. The error is the reply to the batch that needs it.
    pub(super) fn open_stack(&mut self, config: &Config, batch: &Batch) -> Result<(), Reply> {
        if self.stack.is_some() {
            return Ok(());
        }
        let Some(interpreter) = config.interpreter else {
            return Err(Reply::Error(ErrorKind::Invalid, "this node runs no scripts".to_owned()));
        };

        let stack = Stack::new(interpreter).map_err(|stop| refusal(batch, stop))?;
        stack.slice.left.set(slice_of(config));
        self.stack = Some(stack);
        Ok(())
    }

    /// Continues the batch with scripts, and returns its reply. It may need further turns.
    pub fn continue_scripts(
        &mut self,
        core: &mut Core,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
    ) -> StageResult<Reply> {
        self.turn.was_continued = true;
        let reply = self.run(core, now, pending, batch)?;
        reply.ok_or(NotTaken::Wait(Wait::Script))
    }

    /// Whether the finished batch has changed nothing, and its reply rests on the applied state alone.
    pub fn needs_no_entry(&self, batch: &Batch) -> bool {
        let changes = &self.speculative.changes;
        let rests_on_log = changes.rests_on_log || self.clock.was_read.get();
        changes.is_empty() && batch.guards.is_empty() && !rests_on_log
    }

    /// Makes the entry of the finished batch. The error is the reply if it can't be made.
    pub fn entry(
        &mut self,
        core: &mut Core,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
        reply: Reply,
    ) -> Result<ScriptEntry, Reply> {
        let Some(Running::Script(running)) = &self.running else {
            unreachable!("the batch holds back other writes")
        };

        let others_need_reply =
            !pending.ticket.source().is_own_client() || running.write_id.is_some();
        let (stored_reply, omitted_reply) =
            if others_need_reply || reply.size_bytes() <= MAX_NEEDLESS_REPLY_BYTES {
                (reply, None)
            } else {
                (Reply::Answers(Vec::new()), Some(Box::new(reply)))
            };

        match proposal_of(core, &mut self.speculative, batch, running, &stored_reply) {
            Ok((proposal, cost)) => Ok(ScriptEntry { proposal, cost, omitted_reply }),
            Err(stop) => {
                self.refusals.note(now.time, &pending.auth.calls, batch, &stop);
                Err(refusal(batch, stop))
            }
        }
    }

    /// Runs the batch until it has its reply, or returns `None` if it has to wait for a later turn.
    /// The error is the reply to a batch that was refused or stopped.
    ///
    /// The scripts run on `stack`, a coroutine that suspends with a [`Need`]. Each pass of the loop
    /// meets that need and resumes it. `running.need` is `None` until the batch has begun.
    fn run(
        &mut self,
        core: &mut Core,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
    ) -> Result<Option<Reply>, Reply> {
        let Self {
            running: Some(Running::Script(running)),
            stack: Some(stack),
            stopwatch,
            speculative,
            clock,
            refusals,
            ..
        } = self
        else {
            unreachable!("the batch is admitted")
        };
        let refuse = |stop| refusal(batch, stop);
        let mut refuse_at_limit = |stop| {
            refusals.note(now.time, &pending.auth.calls, batch, &stop);
            refusal(batch, stop)
        };
        let limit = time_limit(&core.config);
        stopwatch.resume(now.time);
        // This reading is dropped, so that the script isn't charged for the time before it.
        stack.slice.take_elapsed();

        loop {
            // The stack asks for the next batch when this one has finished.
            let is_over = match running.need {
                None => stack.slice.left.get().is_zero(),
                Some(Need::Batch(_)) => false,
                Some(Need::Turn | Need::Reply(..)) => stack.slice.is_over(),
            };
            if is_over {
                // The clock was read when this turn began, so the slice is charged ahead of it.
                stopwatch.spent += slice_of(&core.config);
                stopwatch.counted_until = Some(now.time + slice_of(&core.config));
                self.turn.wants_next = true;
                return Ok(None);
            }

            let input = match &mut running.need {
                None => {
                    speculative.release(&core.fsm);
                    let Some(stamp_ms) = speculative.begin(&core.fsm, core.log_time_ms(now)) else {
                        return Ok(None);
                    };
                    check_at_start(&core.fsm, batch, running.write_id)?;

                    // With shards, the scripts may use only the batch's slot, or the first shard.
                    running.place = place_of(&core.fsm, batch);
                    running.stamp_ms = stamp_ms;
                    speculative.seed = running.seed;
                    clock.was_read.set(false);
                    let mut setting = setting_of(core, pending, stamp_ms, clock);
                    setting.room = running.room;
                    setting.sources_version.set(speculative.sources_version(&core.fsm));
                    Resume::Begin(batch.commands.clone(), Box::new(setting))
                }
                // The script is resumed with an error instead of being dropped, because Lua may
                // need further turns to free its memory.
                Some(Need::Turn | Need::Reply(..)) if stopwatch.spent >= limit => {
                    let text = format!(
                        "ERR the script ran for more than {limit:?}, not applied: split its work \
                         into several calls, or raise --request-timeout-ms"
                    );
                    Resume::With(Err(Stop(text)))
                }
                // The script has only paused for the end of a slice, and ignores this reply.
                Some(Need::Turn) => Resume::With(Ok(Reply::Done)),
                Some(Need::Reply(commands, auth)) => {
                    check_commands(&core.fsm, commands, running.place).map_err(refuse)?;
                    check_sizes(&core.fsm, commands).map_err(&mut refuse_at_limit)?;
                    match run_and_count(core, speculative, now.time, commands, auth) {
                        Ok(reply) => {
                            check_changes(&core.capacity, &core.fsm, speculative)
                                .map_err(&mut refuse_at_limit)?;
                            Resume::With(Ok(reply))
                        }
                        // A long command goes on in the next pass, if the slice has time left.
                        Err(Delay::Pause) => continue,
                        Err(Delay::Wait) => {
                            // The time limit covers a wait for the worker, but not for an entry.
                            stopwatch.counted_until = self.is_worker_busy.then_some(now.time);
                            return Ok(None);
                        }
                        Err(Delay::Job(job)) => {
                            self.job = Some(job);
                            stopwatch.counted_until = Some(now.time);
                            return Ok(None);
                        }
                    }
                }
                Some(Need::Batch(result)) => {
                    let result = std::mem::replace(result, Ok(Vec::new()));
                    let answers = result.map_err(refuse_at_limit)?;
                    return Ok(Some(Reply::Answers(answers)));
                }
            };
            running.need = Some(stack.resume(input));
        }
    }
}

/// Checks that this shard serves a batch whose scripts are about to run, and accepts its write id.
fn check_at_start(fsm: &Fsm, batch: &Batch, write_id: Option<SessionStamp>) -> Result<(), Reply> {
    if fsm.refuses(batch) {
        return Err(elsewhere());
    }
    // Every entry that seals a table is applied by now, and none can come before that of this batch.
    if write_id.is_some_and(|stamp| !fsm.accepts_write_id(stamp)) {
        return Err(Reply::Error(ErrorKind::SessionExpired, TABLE_ENDED.to_owned()));
    }
    Ok(())
}

/// Runs or continues the commands of one call by a script, and counts the keys that they use.
fn run_and_count(
    core: &mut Core,
    speculative: &mut SpeculativeState,
    now: Time,
    commands: &Batch,
    auth: &AuthContext,
) -> Result<Reply, Delay> {
    let changed_bytes_before = speculative.changes.bytes;
    speculative.lookups().begin();
    let result = speculative.run(&core.fsm, commands, core.config.applied_bytes_per_turn);
    let lookups = speculative.lookups().end();
    core.count_lookups(now, &lookups, commands, auth);
    speculative.lookups().reuse(lookups);

    // A write with an effect counts as a use when the script's entry is applied.
    if result.is_ok() && speculative.changes.bytes == changed_bytes_before {
        core.note_writes_without_entry(now, commands);
    }
    result
}

/// The stamp of a batch with scripts. Only that of a deduplication table is allowed, because no write
/// is sent twice with it. A retry in a session would run on its own effects.
fn write_id_of(request: &Request) -> StageResult<Option<SessionStamp>> {
    let Request::Run { session: Some(stamp), .. } = *request else { return Ok(None) };
    if WriteId::of(stamp).is_none() {
        return Err(NotTaken::error(ErrorKind::Invalid, "a script can't be a write of a session"));
    }
    Ok(Some(stamp))
}

/// Refuses a batch in which no script can run.
fn check_batch(pending: &PendingRequest, batch: &Batch) -> StageResult {
    let invalid = |reason| Err(NotTaken::error(ErrorKind::Invalid, reason));
    // The speculative state doesn't have the versions that the other commands would test and return.
    if batch.commands.len() > 1 && pending.auth.calls == Calls::Implied {
        return invalid("a script has to be alone in its batch");
    }
    if batch.work() > MAX_PARTS {
        return invalid("too many keys for a transaction with a script");
    }
    Ok(())
}

/// The only data that the scripts of a batch may use, if there are shards.
pub(super) fn place_of(fsm: &Fsm, batch: &Batch) -> Option<Place> {
    fsm.is_sharded().then(|| Place::of(batch).max(Place::First))
}

/// The setting of a request's scripts, if they run at this log time and memory isn't full.
pub(super) fn setting_of(
    core: &Core,
    pending: &PendingRequest,
    stamp_ms: u64,
    clock: &Rc<ScriptClock>,
) -> Setting {
    Setting {
        users: core.users().clone(),
        disabled_commands: core.config.disabled_commands.clone(),
        auth: pending.auth.clone(),
        unix_ms: to_wall_ms(stamp_ms, core.fsm.wall_offset_ms()),
        clock: Rc::clone(clock),
        run: (core.raft.id().0, core.config.run.0),
        used_bytes: core.fsm.memory_bytes(),
        limit: core.capacity.limit,
        room: Room::Enough,
        memory_limit_bytes: core.config.script_memory_bytes,
        sources_version: None.into(),
        planted_panic: core.config.planted_panic.as_ref().map(|key| key.name.clone()),
    }
}

fn proposal_of(
    core: &mut Core,
    SpeculativeState { changes, .. }: &mut SpeculativeState,
    original: &Batch,
    &ScriptState { stamp_ms, seed, write_id, .. }: &ScriptState,
    answers: &Reply,
) -> Result<(Proposal, Cost), Stop> {
    let mut reply = Vec::with_capacity(SHORT_REPLY_BYTES);
    encode_reply(&mut reply, answers);
    let mut batch = Batch { guards: original.guards.clone(), commands: Vec::new() };
    let guard_bytes = batch.size_bytes();
    batch.commands = changes.take_commands();
    check_entry(guard_bytes + changes.encoded_bytes + reply.len())?;

    // The growth is known, but later estimates need to know which keys have it.
    let estimate = core.capacity.backlog.forecast.cost(&core.fsm, &batch, Measuring::NEVER);
    let reserve =
        if changes.drains() { Reserve::Whole } else { estimate.reserve.max(Reserve::Half) };

    let uses_random =
        |command: &Command| matches!(command, Command::Call(call) if call.definition().uses_random);
    let seed = if batch.commands.iter().any(uses_random) { seed } else { 0 };
    let action = Action::Scripted { batch, reply: reply.into(), seed, write_id };
    Ok((Proposal { stamp_ms, action }, changes.cost(reserve)))
}

/// The reply to a batch whose scripts have added more than there is memory for.
pub fn out_of_memory(batch: &Batch) -> Reply {
    refusal(batch, Stop(OUT_OF_MEMORY.to_owned()))
}

/// The reply to a batch that was stopped. A transaction fails as a whole.
fn refusal(batch: &Batch, Stop(text): Stop) -> Reply {
    if batch.commands.len() == 1 {
        return Reply::Answers(vec![Answer::Value(Value::Error(text))]);
    }
    Reply::Error(ErrorKind::Refused, text.trim_start_matches("ERR ").to_owned())
}
