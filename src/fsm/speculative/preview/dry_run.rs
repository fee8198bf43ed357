//! Runs a batch without scripts on the speculative state, as its entry would run at the end of the
//! log.
//!
//! The dry run has the limits of an entry, so its answers show whether the entry would exceed one.
//! It ignores guards and the step of an import, which decide only whether the commands run at all.

use super::{Delay, RUNNING, SpeculativeState, reads_unnamed_keys, steps, tests_version};
use crate::fsm::entries::import_step::step_of;
use crate::fsm::execution::execute::{COMMAND_COST_BYTES, Execution, ExecutionState};
use crate::fsm::execution::job::LongCall;
use crate::fsm::state::Fsm;
use crate::request::{Answer, Batch, Command, Condition, Key, MAX_PARTS, Reply};

/// The most that the step of an import takes from the budget of its entry.
const IMPORT_STEP_ROWS: usize = 8;
const IMPORT_STEP_REPLY_BYTES: usize = 128;

/// A dry run, and how far it has come with opening its keys. There may be a million of them.
#[derive(Debug)]
pub struct DryRun {
    /// The commands without the step of an import, which would change the rules of the scratch store.
    batch: Batch,
    has_import_step: bool,
    /// Whether the result depends on more than the values of the named keys. The speculative state
    /// doesn't predict that, so all earlier entries have to be applied first.
    needs_applied_log: bool,
    /// The command whose keys are opened next, and the offset in its list if it is a `Many`.
    next_command: usize,
    next_offset: usize,
}

impl DryRun {
    /// Prepares the dry run of a batch.
    pub fn of(batch: &Batch) -> Self {
        let has_import_step = batch.commands.first().and_then(step_of).is_some();
        let batch = Batch::all(batch.commands[usize::from(has_import_step)..].to_vec());
        let uses_unnamed_keys = |step| reads_unnamed_keys(step) || flushes(step);
        let needs_applied_log = tests_version(&batch) || steps(&batch).any(uses_unnamed_keys);
        Self { batch, has_import_step, needs_applied_log, next_command: 0, next_offset: 0 }
    }

    /// Whether each command fits into a turn. A scan goes through all opened keys without a pause.
    pub fn is_possible(batch: &Batch) -> bool {
        !steps(batch).any(Command::lists_names) || batch.work() <= 2 * MAX_PARTS
    }
}

fn flushes(command: &Command) -> bool {
    matches!(command, Command::Clear { .. })
}

impl SpeculativeState {
    /// Continues a dry run that has begun with [`SpeculativeState::begin`], until its work reaches `max_bytes`.
    pub fn dry_run(
        &mut self,
        fsm: &Fsm,
        run: &mut DryRun,
        max_bytes: usize,
    ) -> Result<Reply, Delay> {
        self.release(fsm);
        if self.must_wait(fsm) || (run.needs_applied_log && self.seen > fsm.applied) {
            return Err(Delay::Wait);
        }

        let is_beginning = self.progress.lists.is_empty();
        if is_beginning {
            self.store.events.0 = None;
            self.open_keys(fsm, run, max_bytes)?;
            self.progress = ExecutionState::of_batch(self.seen + 1, fsm.format);
            self.changes.bytes = run.batch.size_bytes();
            self.changes.affects_unopened_keys =
                run.has_import_step || steps(&run.batch).any(flushes);
            // The entry will also run IMPORT STEP, which leaves less for the other commands.
            if run.has_import_step {
                self.progress.budget.rows -= IMPORT_STEP_ROWS;
                self.progress.budget.reply_bytes -= IMPORT_STEP_REPLY_BYTES;
            }
        }

        let before = self.store.size();
        let mut execution = self.execution(fsm, self.seen + 1, max_bytes);
        let reply = execution.run(&run.batch);
        let Execution { progress, work_bytes, .. } = execution;
        self.progress = progress;
        self.count_changes(before, work_bytes);

        let Some(mut reply) = reply else {
            let job = self.progress.long_call.as_mut().and_then(LongCall::take_job);
            return Err(job.map_or(Delay::Pause, Delay::Job));
        };
        // The step of an import was left out, but the answers have to match the original commands.
        if run.has_import_step
            && let Reply::Answers(answers) = &mut reply
        {
            answers.insert(0, Answer::Done);
        }
        Ok(reply)
    }

    /// Copies further keys of the batch into the scratch store. Returns a delay unless all are there.
    fn open_keys(&mut self, fsm: &Fsm, run: &mut DryRun, max_bytes: usize) -> Result<(), Delay> {
        let until_bytes = self.changes.opening_bytes + max_bytes;
        while let Some(command) = run.batch.commands.get(run.next_command) {
            if self.changes.opening_bytes > until_bytes {
                return Err(Delay::Pause);
            }

            // Each round opens one command, or one key of a `Many`. At the end of its list, `single` is
            // the `Many` itself, for which `each_key` finds no key.
            let mut offset = run.next_offset;
            let listed = match command {
                Command::Many(many) => Command::next_of(many, &mut offset),
                _ => None,
            };
            let single = listed.as_ref().unwrap_or(command);

            let mut is_known = true;
            single.each_key(&mut |key| is_known &= self.knows(key));
            if !is_known {
                return Err(Delay::Wait);
            }
            single.each_key(&mut |key| self.open(fsm, key, RUNNING));
            self.changes.opening_bytes += single.parts() * COMMAND_COST_BYTES;

            if listed.is_some() {
                run.next_offset = offset;
            } else {
                run.next_command += 1;
                run.next_offset = 0;
            }
        }
        Ok(())
    }

    /// Whether a finished dry run shows what the entry will do if it gets this index.
    pub fn is_reliable(&self, fsm: &Fsm, run: &DryRun, index: u64) -> bool {
        let uses_random = |step: &Command| match step {
            Command::Call(call) => call.definition().repeats || call.definition().uses_random,
            _ => false,
        };
        if index != self.expected_index
            && (tests_version(&run.batch) || steps(&run.batch).any(uses_random))
        {
            return false;
        }

        // The entry may begin by removing an expired field, which changes the version of its hash.
        let has_expired_field =
            |key: &Key| fsm.find(key).is_some_and(|item| item.member_deadline_ms() <= self.now_ms);
        let mut is_reliable = true;
        for command in &run.batch.commands {
            command.each_condition(&mut |key, condition| {
                if matches!(condition, Condition::IfVersion(_)) && has_expired_field(key) {
                    is_reliable = false;
                }
            });
        }
        is_reliable
    }

    /// The progress of the last dry run, which has what is left of its limits.
    #[cfg(test)]
    pub fn progress(&self) -> &ExecutionState {
        &self.progress
    }
}

/// Whether the entry of a batch will have the effect of its dry run, and not none at all.
pub fn runs_as_tried(fsm: &Fsm, batch: &Batch) -> bool {
    let has_import_step = batch.commands.first().and_then(step_of).is_some();
    batch.guards.is_empty() && !has_import_step && !tests_version(batch) && !fsm.refuses(batch)
}

/// Whether the state machine will skip a batch, because it is for another shard or repeats the step of
/// an import. No pending entry may change the map or the import's position.
pub fn is_skipped(fsm: &Fsm, batch: &Batch) -> bool {
    let step = batch.commands.first().and_then(step_of);
    step.is_some_and(|[old, _]| fsm.store.import().position != old) || fsm.refuses(batch)
}
