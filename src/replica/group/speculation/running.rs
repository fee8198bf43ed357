//! The batch that runs on the speculative state: its beginning, its end, and its share of a turn.

use std::rc::Rc;
use std::time::Duration;

use super::refusals::Refusals;
use crate::fsm::Job;
use crate::fsm::costs::forecast::Cost;
use crate::fsm::speculative::preview::SpeculativeState;
use crate::fsm::speculative::preview::dry_run::DryRun;
use crate::lua::clock::ScriptClock;
use crate::lua::stack::{Need, Room, Stack};
use crate::raft::{EntryId, Index, Payload, Term, Time};
use crate::replica::group::capacity::state::Capacity;
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;
use crate::replica::group::requests::long_calls::Work;
use crate::replica::group::requests::pending::{PendingRequest, StageResult, Wait};
use crate::replica::group::requests::proposals::Proposals;
use crate::replica::group::requests::ticket::Ticket;
use crate::request::SessionStamp;
use crate::request::shards::Place;
use crate::request::warnings::Warning;

/// Scripts get this many nanoseconds of a turn for each byte that it may apply: 4 ms by default.
const NANOS_PER_BYTE: u64 = 8;

/// The batch of the holder of the write lock.
pub(super) enum Running {
    Script(ScriptState),
    DryRun(DryRunState),
    /// An EXEC waits to learn what the entries before it do to its watched keys.
    Watches,
}

/// The state of a batch with scripts.
#[derive(Default)]
pub(super) struct ScriptState {
    pub room: Room,
    /// The only data that it may use, if there are shards.
    pub place: Option<Place>,
    pub stamp_ms: u64,
    /// The first seed for its random writes.
    pub seed: u64,
    /// Its stamp in a deduplication table, if it has come from another shard.
    pub write_id: Option<SessionStamp>,
    /// `None` unless the batch is on the stack.
    pub need: Option<Need>,
}

/// The state of a dry run.
pub(super) struct DryRunState {
    pub run: DryRun,
    /// The cost by the estimate, which is the result if the dry run takes too long.
    pub estimate: Cost,
    /// `None` while it waits for the entries that have to be applied first.
    pub stamp_ms: Option<u64>,
}

/// The time that the running batch has taken, with its jobs. A slow commit is not its fault.
#[derive(Default)]
pub(super) struct Stopwatch {
    pub spent: Duration,
    /// The time up to which `spent` counts; `None` while the batch waits for an entry.
    pub counted_until: Option<Time>,
}

impl Stopwatch {
    /// Counts the time since the batch last ran, unless it has waited for an entry.
    pub fn resume(&mut self, now: Time) {
        if let Some(at) = self.counted_until.take() {
            self.spent += now.since(at);
        }
    }
}

/// What has happened in the present turn.
#[derive(Default)]
pub(super) struct TurnUse {
    /// The work of dry runs, and whether they have used up their budget.
    pub dry_run_bytes: usize,
    pub is_dry_run_budget_spent: bool,
    /// Whether the running batch was continued.
    pub was_continued: bool,
    /// Whether a batch could proceed, but has to wait for the next turn.
    pub wants_next: bool,
    /// The EXEC whose wait for its watched keys has ended. Its scripts or its dry run may follow at once.
    pub successor: Option<Ticket>,
}

/// What a follower remembers of its earlier scripts.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// Whether the last script has run to its end, and so has left a Lua state.
    pub is_warm: bool,
    pub paused_until: Time,
}

/// The scripts and dry runs of a node. See the [module](super).
#[derive(Default)]
pub struct Speculation {
    /// Whether a batch has ever run here. Until then, a turn has nothing to do for the speculative
    /// state.
    pub(super) is_in_use: bool,
    pub(super) speculative: SpeculativeState,
    /// The term whose entries the speculative state contains.
    term: Term,

    pub(super) running: Option<Running>,
    pub(super) stopwatch: Stopwatch,
    /// The job that waits for the worker, and whether the worker has one, perhaps of an ended batch.
    pub(super) job: Option<Box<Job>>,
    pub(super) is_worker_busy: bool,

    pub(super) turn: TurnUse,
    /// Whether no batch begins until the node has had the chance to propose its own entries. This
    /// also keeps new requests from overtaking the queued ones.
    is_held: bool,

    pub(super) stack: Option<Stack>,
    pub(super) clock: Rc<ScriptClock>,
    /// The source of random seeds. It grows with each batch of scripts on the leader, and with each
    /// query of a script on a follower.
    pub(super) seed_counter: u64,
    pub(super) attempts: Attempts,
    pub(super) refusals: Refusals,
    /// The time from which scripts may share an entry again.
    pub bundles_paused_until: Time,
}

impl Speculation {
    /// Whether a batch is running.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the running batch is a dry run.
    pub fn is_dry_run(&self) -> bool {
        matches!(self.running, Some(Running::DryRun(_)))
    }

    /// The warnings about scripts that this node refuses again and again.
    pub fn warnings(&self, now: Time) -> impl Iterator<Item = Warning> {
        self.refusals.warnings(now)
    }

    /// Whether scripts or dry runs have used up their time in this turn.
    pub fn is_turn_full(&self) -> bool {
        self.turn.is_dry_run_budget_spent
            || self.stack.as_ref().is_some_and(|stack| stack.slice.left.get().is_zero())
    }

    /// Whether the running batch has taken longer than scripts get in a turn.
    pub fn has_run_long(&self, config: &Config) -> bool {
        self.stopwatch.spent > slice_of(config)
    }

    /// Notes that the node has proposed its own entries, unless a batch is running.
    pub fn on_decided(&mut self) {
        if self.running.is_none() {
            self.is_held = false;
            self.turn.wants_next = self.is_turn_full();
        }
    }

    /// Checks that a batch may begin in this turn. If not, the next turn follows at once.
    pub fn check_turn(&mut self, ticket: Ticket) -> StageResult {
        if (self.is_held && self.turn.successor != Some(ticket)) || self.is_turn_full() {
            self.turn.wants_next = true;
            return Err(Wait::Script.into());
        }
        Ok(())
    }

    /// Decides whether finished scripts with this cost have to run again, after a long write that
    /// waits. That happens once, and only if their request has the time for it.
    pub fn gives_way(
        &mut self,
        capacity: &Capacity,
        config: &Config,
        pending: &PendingRequest,
        cost: Cost,
    ) -> bool {
        let backlog = &capacity.backlog;
        let is_long = |cost: &Cost| backlog.is_long(cost.work_bytes);
        let has_waited = pending.cost.as_deref().is_some_and(is_long);
        let has_time = self.stopwatch.spent < time_limit(config) / 2;
        let gives_way = backlog.is_long_write_waiting && is_long(&cost) && !has_waited && has_time;

        // The other write may have been tried already in this turn.
        self.turn.wants_next |= gives_way;
        gives_way
    }

    /// Makes a request the holder of the write lock, and brings the speculative state up to the last
    /// entry.
    pub(super) fn begin(&mut self, core: &mut Core, ticket: Ticket, running: Running) {
        self.is_in_use = true;
        self.running = Some(running);
        self.stopwatch = Stopwatch::default();
        core.proposals.write_lock_holder = Some(ticket);

        self.speculative.release(&core.fsm);
        let mut budget_bytes = core.config.applied_bytes_per_turn;
        for entry in core.raft.entries_after(Index(self.speculative.seen())) {
            match &entry.payload {
                Payload::Command(command) => {
                    self.speculative.follow(&core.fsm, Some(command), &mut budget_bytes)
                }
                // The same command may have another effect in the next format.
                Payload::Format { .. } => self.speculative.follow_blindly(),
                _ => self.speculative.follow(&core.fsm, None, &mut budget_bytes),
            }
        }
    }

    /// Ends the running batch, and lets other writes proceed. `entry` is absent if the batch wasn't
    /// appended. `is_certain` says that the entry will have the effect that the batch had on the
    /// speculative state.
    pub fn finish(&mut self, proposals: &mut Proposals, entry: Option<EntryId>, is_certain: bool) {
        let Some(running) = self.running.take() else { return };
        if let Running::Script(script) = &running
            && matches!(script.need, Some(Need::Turn | Need::Reply(..)))
            && let Some(stack) = &mut self.stack
        {
            stack.stop();
        }

        self.speculative.end(entry.map(|entry| entry.index.0), is_certain);
        self.job = None;
        proposals.write_lock_holder = None;
    }

    /// Ends the running batch, if there is one, and discards its changes.
    pub fn abandon(&mut self, core: &mut Core) {
        let is_certain = false;
        self.finish(&mut core.proposals, None, is_certain);
    }

    /// Ends a batch that [needs no entry](Self::needs_no_entry).
    pub fn finish_without_effect(&mut self, core: &mut Core) {
        self.speculative.close_unchanged_keys();
        self.abandon(core);
    }

    /// Forgets the batch and the predictions of an earlier term.
    pub fn follow_term(&mut self, core: &mut Core) {
        if self.term != core.raft.term() {
            self.term = core.raft.term();
            self.abandon(core);
            self.speculative.reset();
            self.clock = Rc::default();
        }
    }

    /// Takes back a job. If another one waits, this one belongs to a batch that has ended.
    pub fn on_worked(&mut self, job: Box<Job>) {
        self.is_worker_busy = false;
        if self.job.is_none() {
            self.speculative.finish_job(job);
        }
    }

    /// Ends a turn, and returns whether the next one has to follow at once.
    pub fn end_turn(&mut self, core: &mut Core, reclaimed_keys: usize) -> bool {
        if !self.is_in_use {
            return false;
        }

        let mut wants_next = self.turn.wants_next || self.is_turn_full();
        let turn = std::mem::take(&mut self.turn);
        if let Some(stack) = &self.stack {
            stack.slice.left.set(slice_of(&core.config));
        }

        // A request that wasn't offered in this turn has left its queue, or waits for another reason.
        self.follow_term(core);
        if !turn.was_continued && self.running.is_some() {
            self.abandon(core);
            wants_next = true;
        }
        if !self.is_worker_busy
            && let Some(job) = self.job.take()
        {
            self.is_worker_busy = true;
            core.outputs.effects.work.push(Work::of_script(job));
        }
        self.is_held = wants_next || self.running.is_some();

        self.speculative.release(&core.fsm);
        let has_garbage = self.speculative.reclaim(reclaimed_keys);
        has_garbage || wants_next
    }
}

/// The longest time for which a batch may keep the other writes from the log.
pub(super) fn time_limit(config: &Config) -> Duration {
    config.request_timeout / 2
}

/// The time that scripts get in one turn.
pub(super) fn slice_of(config: &Config) -> Duration {
    let nanos = (config.applied_bytes_per_turn as u64).saturating_mul(NANOS_PER_BYTE);
    Duration::from_nanos(nanos).max(Duration::from_micros(5))
}
