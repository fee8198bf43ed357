//! The speculative state, [`SpeculativeState`]: the keys as they will be once the leader's whole log is
//! applied.
//!
//! A script has to see the writes before it, but waiting for their commit would cost each script a
//! sync of its own. So the leader executes them in advance, on a scratch store into which their keys
//! are copied. The script's commands run there too, with the same code that later applies them. So
//! does the dry run of a batch whose bounds don't show that it fits into memory and the limits.
//!
//! Invariant: once `unknown_until` is applied, no entry between the last applied one and `seen`
//! changes a key that isn't in `keys`. Such a key is read from the real store. A key that is in
//! `keys` has its value after `seen` in the scratch store, unless it is *unknown*: then the effect of
//! an entry wasn't predicted, and a script that needs the key waits until that entry is applied.
//!
//! Nothing expires in the scratch store. That changes no result, because commands don't see what has
//! expired.

pub(crate) mod dry_run;

use std::vec;

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::hash_map;

pub use super::changes::Changes;
use crate::fsm::data::footprint::Footprint;
use crate::fsm::data::lookups::Lookups;
use crate::fsm::data::store::Store;
use crate::fsm::entries::command::{Action, Proposal};
use crate::fsm::entries::import_step::step_of;
use crate::fsm::execution::call::ROW_COST_BYTES;
use crate::fsm::execution::execute::{Execution, ExecutionState};
use crate::fsm::execution::job::{Job, LongCall};
use crate::fsm::execution::view::{Beneath, Use, Uses, View};
use crate::fsm::state::Fsm;
use crate::request::{Batch, Command, Condition, Expected, Guard, Key, MAX_PARTS, Reply};
use crate::types::base::key::HIDDEN;
use crate::types::hidden::scripts;

/// The speculative state is rebuilt after this many entries. Otherwise it would come to hold a
/// second copy of a busy collection.
const MAX_AGE_ENTRIES: u64 = 4096;

/// The placeholder for the entry of the running script, which has no index yet.
const RUNNING: u64 = u64::MAX;

/// The reason why a batch has no reply yet. [`SpeculativeState::run`] has to be called again with it.
#[derive(Debug)]
pub enum Delay {
    /// An entry has to be applied first, or a job to come back.
    Wait,
    /// The batch has done as much work as one call may.
    Pause,
    /// A worker has to run this job.
    Job(Box<Job>),
}

/// The keys of a script that was too large to forget them in one turn.
#[derive(Debug)]
struct Garbage {
    opened: vec::IntoIter<Key>,
    uses: hash_map::IntoIter<Key, Use>,
}

/// The leader's speculative state; see the [module](self).
#[derive(Debug, Default)]
pub struct SpeculativeState {
    store: Store,
    keys: Uses,
    /// The last entry that is accounted for.
    seen: u64,
    /// All keys are unknown until this entry is applied.
    unknown_until: u64,
    /// The last index for which anything was predicted before the cluster's first write was applied.
    /// That write sets the base of all versions, so the predicted versions are too low.
    unversioned_until: u64,
    /// The index that the running script expects for its entry. Its versions and random choices follow
    /// from that index, but a change of the members may take it first.
    expected_index: u64,
    /// The last applied entry when keys were last released, and when none was left.
    released_at: u64,
    emptied_at: u64,
    /// The log time after `seen`, or the stamp of the running script.
    now_ms: u64,
    /// The state of a batch that is delayed.
    progress: ExecutionState,
    /// The number of reads so far, which seeds their random choices.
    reads: u64,
    /// The seed of the running script's next random write; 0 if it has none.
    pub(crate) seed: u64,
    /// The number of the last opened keys that the present batch was the first to use.
    new_keys: usize,
    /// The scratch store's count of changes when the present batch began.
    changes_before_batch: u64,
    garbage: Vec<Garbage>,
    /// The changes of the running script.
    pub changes: Changes,
}

impl SpeculativeState {
    /// The last entry that is accounted for.
    pub fn seen(&self) -> u64 {
        self.seen
    }

    /// The record of the keys that [`Self::run`] reads.
    pub(crate) fn lookups(&self) -> &Lookups {
        &self.store.lookups
    }

    /// Forgets all predictions, because their entries may be replaced.
    pub fn reset(&mut self) {
        self.drop_keys_until(RUNNING);
        self.store.removals = Default::default();
        // Both tables keep their secret seeds.
        let Self { store, keys, reads, .. } = std::mem::take(self);
        *self = Self { store, keys, reads, ..Self::default() };
    }

    /// Drops the keys whose last entry is applied.
    pub fn release(&mut self, fsm: &Fsm) {
        if self.released_at != fsm.applied {
            self.released_at = fsm.applied;
            self.drop_keys_until(fsm.applied);
        }

        if self.keys.is_empty() {
            self.emptied_at = fsm.applied;
            let hasher = fsm.store.hasher();
            let own = self.store.hasher();
            if !own.is_for_scratch || own.secret() != hasher.secret() {
                self.store.set_hasher(hasher.for_scratch());
                self.store.omits_changes = true;
                // The secret keeps clients from choosing keys whose hashes collide.
                self.keys = Uses::with_hasher(FixedState::with_seed(hasher.name_hash(b"")));
            }
        }
        self.seen = self.seen.max(fsm.applied);
    }

    fn drop_keys_until(&mut self, index: u64) {
        for (key, _) in self.keys.extract_if(|_, last| last.index <= index) {
            self.store.discard(&key);
        }
        // Each call passes the whole table, which a large script may have enlarged.
        self.keys.shrink_to(4 * self.keys.len().max(256));
    }

    /// Frees memory, like [`Fsm::reclaim`].
    pub fn reclaim(&mut self, budget_keys: usize) -> bool {
        // Advancing an iterator drops the keys that it passes.
        self.garbage.retain_mut(|Garbage { opened, uses }| {
            opened.nth(budget_keys);
            uses.nth(budget_keys).is_some()
        });
        self.store.reclaim(budget_keys) || !self.garbage.is_empty()
    }

    /// Advances `seen` by one entry, whose command is absent if it can't change a key.
    ///
    /// If possible, the entry is executed on the scratch store. Otherwise the keys that it names, or all
    /// keys, are unknown until it is applied. Its work is taken from `budget_bytes`. Once that is used
    /// up, nothing more is predicted.
    pub fn follow(&mut self, fsm: &Fsm, command: Option<&Bytes>, budget_bytes: &mut usize) {
        self.seen += 1;
        let Some(command) = command else { return };
        *budget_bytes = budget_bytes.saturating_sub(command.len());

        let can_predict =
            *budget_bytes > 0 && self.unknown_until <= fsm.applied && !fsm.is_applying();
        let Some(Ok(proposal)) = can_predict.then(|| Proposal::decode(command.clone())) else {
            self.unknown_until = self.seen;
            return;
        };
        self.now_ms = self.now_ms.max(fsm.log_time_ms).max(proposal.stamp_ms);

        // A `Many` may have a million keys, and the other two affect keys that they don't name.
        let may_affect_any_key = |command: &Command| {
            matches!(command, Command::Many(_) | Command::Clear { .. }) || is_import_step(command)
        };
        let never_holds = |guard: &Guard| guard.version == Guard::NO_SUCH_VERSION;
        match &proposal.action {
            Action::Tick | Action::OpenSession(_) => {}
            // This shard doesn't serve the keys of the batch, so the entry will have no effect.
            Action::Run { batch, .. } if fsm.refuses(batch) => {}
            // The leader has found that this EXEC has to fail.
            Action::Run { batch, .. } if batch.guards.iter().any(never_holds) => {}
            // The entry that raises the format may not be applied yet.
            Action::Run { batch, .. } if batch.format() > fsm.format => {
                self.unknown_until = self.seen;
            }
            Action::Run { batch, session } if !steps(batch).any(may_affect_any_key) => {
                // The write of a session may be a retry, which has no effect.
                let can_run =
                    session.is_none() && is_predictable(batch) && self.knows_keys_of(batch);
                if can_run {
                    self.run_ahead(fsm, batch, budget_bytes);
                } else {
                    self.mark_keys_unknown(batch);
                }
            }
            _ => self.unknown_until = self.seen,
        }
    }

    /// Executes the batch of the entry `seen`. If that pauses, its keys become unknown.
    fn run_ahead(&mut self, fsm: &Fsm, batch: &Batch, budget_bytes: &mut usize) {
        each_key(batch, |key| self.open(fsm, key, self.seen));
        self.progress = ExecutionState::of_batch(self.seen, fsm.format);
        let mut execution = self.execution(fsm, self.seen, *budget_bytes);
        let has_finished = execution.run(batch).is_some();
        *budget_bytes = budget_bytes.saturating_sub(execution.work_bytes);
        drop(execution);

        if !has_finished {
            self.mark_keys_unknown(batch);
        }
    }

    /// Makes the keys of a batch unknown until the entry `seen` is applied.
    fn mark_keys_unknown(&mut self, batch: &Batch) {
        let last = Use { index: self.seen, changed_at: self.seen, is_known: false };
        each_key(batch, |key| _ = self.keys.insert(key.clone(), last));
    }

    /// Accounts for the entry after `seen`, such that nothing is predicted until it is applied.
    pub(crate) fn follow_blindly(&mut self) {
        self.seen += 1;
        self.unknown_until = self.seen;
    }

    /// Whether all keys are unknown until further entries are applied.
    fn awaits_entries(&mut self, fsm: &Fsm) -> bool {
        if self.seen - self.emptied_at > MAX_AGE_ENTRIES {
            self.unknown_until = self.seen;
        }
        self.unknown_until > fsm.applied
    }

    /// Whether an unapplied entry gives a key a higher version than this. Returns `None` if entries
    /// have to be applied first.
    pub(crate) fn stores_after(&mut self, fsm: &Fsm, key: &Key, version: u64) -> Option<bool> {
        // A script that has ended without an entry leaves no entry to wait for.
        let has_low_versions = self.unversioned_until.min(self.seen) > fsm.applied;
        if self.awaits_entries(fsm) || has_low_versions || !self.knows(key) {
            return None;
        }
        Some(self.keys.contains_key(key) && self.store.was_stored_after(key, version))
    }

    /// Begins a script after the entry `seen`, and returns its stamp, which is at least `now_ms`.
    /// Returns `None` if entries have to be applied first.
    pub fn begin(&mut self, fsm: &Fsm, now_ms: u64) -> Option<u64> {
        if self.awaits_entries(fsm) {
            return None;
        }

        self.expected_index = self.seen + 1;
        self.store.events.0 = Some(Vec::new());
        self.now_ms = self.now_ms.max(fsm.log_time_ms).max(now_ms);
        Some(self.now_ms)
    }

    /// The version of the stored script sources for a script that has just begun; `None` if there are
    /// none, or if an unapplied entry may change them.
    pub(crate) fn sources_version(&self, fsm: &Fsm) -> Option<u64> {
        let key = Key { db: HIDDEN, name: scripts::HIDDEN[0].into() };
        if self.keys.contains_key(&key) {
            return None;
        }
        fsm.store.find(&key).map(|item| item.version())
    }

    /// Ends a script, with the index of its entry if it has one. `is_certain` says that the entry
    /// will have the same effect as the script had on the speculative state.
    pub fn end(&mut self, index: Option<u64>, is_certain: bool) {
        self.seen = index.unwrap_or(self.seen);
        let is_known = is_certain && index == Some(self.expected_index);
        let Changes { keys: opened, affects_unopened_keys, has_empty_entry, .. } =
            std::mem::take(&mut self.changes);
        if affects_unopened_keys {
            self.unknown_until = self.seen;
        }

        self.progress = ExecutionState::default();
        self.store.events.0 = None;
        self.seed = 0;

        if opened.len() > MAX_PARTS {
            return self.forget_all_keys(opened);
        }

        let is_discarded = index.is_none() && !opened.is_empty();
        for key in opened {
            // If an empty entry counted as a change, each attempt to take a held lock would need an
            // entry because the attempt before it has one.
            let ended = Use { index: self.seen, changed_at: self.seen, is_known };
            let last = self.keys.entry(key).or_insert(ended);
            let changed_at = if has_empty_entry && is_known { last.changed_at } else { self.seen };
            *last = Use { changed_at, ..ended };
        }
        if is_discarded {
            self.drop_keys_until(self.released_at);
        }
    }

    /// Forgets the keys that the running script has opened. It must not have changed any of them, and
    /// no unapplied entry may change them. Many keys are left to [`Self::end`].
    pub(crate) fn close_unchanged_keys(&mut self) {
        if self.changes.keys.len() > MAX_PARTS {
            return;
        }
        for key in self.changes.keys.drain(..) {
            self.keys.remove(&key);
            self.store.discard(&key);
        }
    }

    /// Makes all keys unknown, and leaves their memory to later turns.
    fn forget_all_keys(&mut self, opened: Vec<Key>) {
        self.unknown_until = self.seen;
        let empty = Uses::with_hasher(self.keys.hasher().clone());
        let uses = std::mem::replace(&mut self.keys, empty).into_iter();
        self.garbage.push(Garbage { opened: opened.into_iter(), uses });
        for db in 0..=HIDDEN {
            while self.store.clear_some(db).is_some() {}
        }
    }

    /// Runs the commands of one `redis.call`, until their work reaches `max_bytes`.
    pub fn run(&mut self, fsm: &Fsm, batch: &Batch, max_bytes: usize) -> Result<Reply, Delay> {
        self.release(fsm);
        let needs_applied_log = self.seen > fsm.applied && steps(batch).any(reads_unnamed_keys);
        if self.must_wait(fsm) || needs_applied_log || !self.knows_keys_of(batch) {
            return Err(Delay::Wait);
        }

        if self.changes.is_empty() && !self.changes.rests_on_log {
            self.changes.rests_on_log =
                self.uses_pending_key(fsm, batch) || fsm.may_see_expiry(batch, self.now_ms);
        }
        if !batch.is_write() {
            return self.query(fsm, batch, max_bytes);
        }

        self.write(fsm, batch, max_bytes)
    }

    /// Begins or continues a batch that writes, and adds its effect to the script's changes.
    fn write(&mut self, fsm: &Fsm, batch: &Batch, max_bytes: usize) -> Result<Reply, Delay> {
        let is_beginning = self.progress.lists.is_empty();
        if is_beginning {
            self.open_for_script(fsm, batch);
            if let Some(events) = &mut self.store.events.0 {
                events.clear();
            }
            self.changes_before_batch = self.store.change_count;
            self.progress.seed = self.seed;
        }

        let before = self.store.size();
        let mut execution = self.execution(fsm, self.seen + 1, max_bytes);
        let reply = execution.run(batch);
        let Execution { mut progress, work_bytes, .. } = execution;

        let added_bytes = self.count_changes(before, work_bytes);
        if added_bytes < 0 {
            self.changes.freed_bytes += added_bytes.abs();
        }
        let may_use_reserve = batch.commands.iter().any(uses_reserve);
        if !may_use_reserve {
            self.changes.plain_bytes += added_bytes;
        }

        let Some(reply) = reply else {
            let job = progress.long_call.as_mut().and_then(LongCall::take_job);
            self.progress = progress;
            return Err(job.map_or(Delay::Pause, Delay::Job));
        };

        self.seed = progress.seed;
        // Any other effect, such as a message, emits an event. They were cleared when the batch began.
        let has_effect =
            self.store.change_count > self.changes_before_batch || self.store.events.count() > 0;
        if has_effect {
            self.changes.add(batch, &reply);
            self.changes.takes_something |= added_bytes < 0 || may_use_reserve;
        } else {
            self.close_missing_keys();
        }
        Ok(reply)
    }

    /// Whether nothing can run, because an entry is applied in part or a worker has the last command.
    fn must_wait(&self, fsm: &Fsm) -> bool {
        fsm.is_applying() || matches!(self.progress.long_call, Some(LongCall::Running))
    }

    /// Counts the work of the last commands, and the size that they have added. Returns the added weight.
    fn count_changes(&mut self, before: Footprint, work_bytes: usize) -> i64 {
        let after = self.store.size();
        let added_bytes = after.weight_bytes as i64 - before.weight_bytes as i64;
        self.changes.added_weight_bytes += added_bytes;
        self.changes.added_charge_bytes += after.charge_bytes as i64 - before.charge_bytes as i64;
        self.changes.peak_bytes = self.changes.peak_bytes.max(self.changes.growth_bytes());
        self.changes.work_bytes += work_bytes;
        added_bytes
    }

    /// Opens the keys of a batch that the running script is about to write.
    fn open_for_script(&mut self, fsm: &Fsm, batch: &Batch) {
        self.new_keys = 0;
        let only_deletes =
            batch.commands.iter().all(|command| matches!(command, Command::Delete(_)));
        let deleted = batch.commands.iter().filter_map(|command| match command {
            Command::Delete(key) => Some((key.db, &*key.name)),
            _ => None,
        });
        fsm.store.prefetch(&Expected::new(deleted));

        each_key(batch, |key| {
            let is_new = !self.keys.contains_key(key);
            // A cleanup names many keys that don't exist. Deleting them can't change anything.
            if is_new && only_deletes && fsm.store.find(key).is_none() {
                return;
            }

            let count_before = self.changes.keys.len();
            self.open(fsm, key, RUNNING);
            if self.changes.keys.len() > count_before {
                self.new_keys = if is_new { self.new_keys + 1 } else { 0 };
            }
        });
    }

    /// Forgets the keys that a batch without effect has opened, as far as they don't exist.
    fn close_missing_keys(&mut self) {
        for _ in 0..self.new_keys {
            let is_missing = |key: &mut Key| self.store.find(key).is_none();
            let Some(key) = self.changes.keys.pop_if(is_missing) else { return };
            self.changes.key_bytes -= key.name.len();
            self.keys.remove(&key);
        }
    }

    /// Takes back a job after it has run, unless its script has ended.
    pub fn finish_job(&mut self, job: Box<Job>) {
        if let Some(state) = &mut self.progress.long_call {
            self.changes.work_bytes += job.spent_rows(self.progress.budget) * ROW_COST_BYTES;
            *state = LongCall::Finished(job);
        }
    }

    /// Whether a batch names a key that an unapplied entry may change.
    fn uses_pending_key(&self, fsm: &Fsm, batch: &Batch) -> bool {
        if self.keys.is_empty() {
            return false;
        }
        let mut uses = false;
        each_key(batch, |key| {
            uses |= self.keys.get(key).is_some_and(|last| last.changed_at > fsm.applied)
        });
        uses
    }

    fn knows_keys_of(&self, batch: &Batch) -> bool {
        let mut knows = batch.guards.iter().all(|guard| self.knows(&guard.key));
        each_key(batch, |key| knows &= self.knows(key));
        knows
    }

    fn knows(&self, key: &Key) -> bool {
        self.keys.get(key).is_none_or(|last| last.is_known)
    }

    /// Notes that an entry uses a known key, and copies the key if it is the first to do so.
    fn open(&mut self, fsm: &Fsm, key: &Key, index: u64) {
        // The name shares the memory of all arguments of its command.
        let copy = || Key { db: key.db, name: Bytes::copy_from_slice(&key.name) };
        let last = self.keys.get_mut(key);

        // Only the end of a script shows whether it changes the key.
        let changed_at = match index {
            RUNNING => last.as_ref().map_or(0, |last| last.changed_at),
            _ => index,
        };
        let new = Use { index, changed_at, is_known: true };
        let before = last.map(|last| std::mem::replace(last, new));

        if index == RUNNING && before.is_none_or(|last| last.index != RUNNING) {
            self.changes.key_bytes += key.name.len();
            self.changes.keys.push(copy());
        }
        if before.is_none() {
            self.keys.insert(copy(), new);
            // An expired key isn't copied, or overwriting it would seem to need no memory.
            let now_ms = self.now_ms.saturating_sub(fsm.store.grace_ms);
            if let Some(item) = fsm.store.find(key).filter(|item| item.is_live(now_ms)) {
                self.store.put(key.db, &item.shared());
            }
        }
    }

    /// Prepares the execution of the entry with this index.
    fn execution<'a>(&'a mut self, fsm: &'a Fsm, index: u64, max_bytes: usize) -> Execution<'a> {
        if fsm.log_time_ms == 0 {
            self.unversioned_until = index;
        }
        self.store.grace_ms = fsm.store.grace_ms;
        Execution {
            beneath: Some(Beneath { store: &fsm.store, opened: &self.keys, cleared_dbs: 0 }),
            progress: std::mem::take(&mut self.progress),
            format: fsm.format,
            max_work_bytes: max_bytes,
            short_rows: max_bytes / ROW_COST_BYTES,
            ..Execution::new(
                &mut self.store,
                self.now_ms,
                fsm.wall_offset_ms,
                fsm.version_at(index),
            )
        }
    }

    fn query(&mut self, fsm: &Fsm, batch: &Batch, max_bytes: usize) -> Result<Reply, Delay> {
        if let Some(LongCall::Finished(job)) = self.progress.long_call.take() {
            return Ok(job.into_reply());
        }

        let beneath = Beneath { store: &fsm.store, opened: &self.keys, cleared_dbs: 0 };
        let view = View { store: &self.store, beneath: Some(beneath), ..fsm.view(self.now_ms) };
        if let [command] = &batch.commands[..]
            && let Some(answer) = view.read_database(beneath, command)
        {
            return Ok(Reply::Answers(vec![answer]));
        }

        self.reads += 1;
        let mut rows = max_bytes / ROW_COST_BYTES;
        match view.try_query(batch, self.reads, &mut rows) {
            Ok(reply) => Ok(reply),
            Err(job) => {
                self.progress.long_call = Some(LongCall::Running);
                Err(Delay::Job(job))
            }
        }
    }
}

fn is_import_step(command: &Command) -> bool {
    step_of(command).is_some()
}

/// The commands of a batch, with each `When` and `Chain` replaced by the commands inside it.
fn steps(batch: &Batch) -> impl Iterator<Item = &Command> {
    batch.commands.iter().flat_map(Command::steps)
}

fn each_key(batch: &Batch, mut see: impl FnMut(&Key)) {
    for command in &batch.commands {
        match command {
            Command::Many(many) => {
                for single in Command::all_of(many) {
                    single.each_key(&mut |key| see(key));
                }
            }
            _ => command.each_key(&mut |key| see(key)),
        }
    }
}

fn reads_unnamed_keys(command: &Command) -> bool {
    command.database().is_some()
        || matches!(command, Command::Call(call) if call.reads_other_keys())
}

/// Whether a command moves an element or a key, or otherwise helps to drain a queue.
fn uses_reserve(command: &Command) -> bool {
    match command {
        Command::Call(call) => call.definition().uses_reserve,
        _ => matches!(command, Command::Rename { .. }),
    }
}

/// Whether a command tests the version of a key. Versions can't be predicted, because the removal
/// of an expired field changes them.
fn tests_version(batch: &Batch) -> bool {
    let mut tests = false;
    for command in &batch.commands {
        command.each_condition(&mut |_, condition| {
            tests |= matches!(condition, Condition::IfVersion(_))
        });
    }
    tests
}

/// Whether the effect of a batch follows from the values of its keys.
fn is_predictable(batch: &Batch) -> bool {
    let guards_only_absence = batch.guards.iter().all(|guard| guard.version == 0);
    guards_only_absence && !tests_version(batch) && !steps(batch).any(reads_unnamed_keys)
}
