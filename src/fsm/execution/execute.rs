//! Executes commands on the store, at one log index and one log time.
//!
//! The log time is passed in. If a key's expiry time is not after it, the key is absent for every
//! command, whether it has been removed already or not. So `Set` treats it as a new key, and
//! neither `Expire` nor `Increment` can bring it back.
//!
//! The execution of a batch can pause between two commands, also within `When` and `Chain`, and
//! between two keys of a `Clear` or a `Many`. It continues from its [`ExecutionState`]. The result never
//! depends on the pauses, so each node may pause at other places.

use super::answer_size::answers_fit;
use super::job::LongCall;
use super::view::{Beneath, View};
use crate::fsm::data::item::{NEVER, NewItem};
use crate::fsm::data::store::Store;
use crate::fsm::entries::limits::ENTRY_WORK_BYTES;
use crate::request::event::Event;
use crate::request::expected::{self, Expected};
use crate::request::{
    Answer, Batch, Command, Condition, DATABASES, ErrorKind, Expiry, Failure, Key, Many, Only,
    Reply, TOO_LARGE_TO_SEND, Test, Verb, max_answer_bytes,
};
use crate::types::Budget;
use crate::util::encoding::parse_i64;
use crate::util::format::{Format, Stored};

/// Executing a command takes about as long as copying this many bytes.
pub const COMMAND_COST_BYTES: usize = 256;

/// What an execution keeps while it pauses.
#[derive(Debug, Default)]
pub struct ExecutionState {
    /// The bytes of values that the entry has copied or changed.
    pub spent_bytes: usize,
    /// The size of all answers to reads.
    pub answered_bytes: usize,
    /// For each unfinished list of commands, the number of its finished commands and their answers.
    /// The batch itself is the last. For a `Many`, the number is the offset in its list.
    pub lists: Vec<(usize, Vec<Answer>)>,
    /// What the calls of the entry may still use.
    pub(in crate::fsm) budget: Budget,
    pub(in crate::fsm) long_call: Option<LongCall>,
    /// Whether the commands come from a script. They have succeeded on the leader's speculative
    /// state, so no limit may stop them now.
    is_script: bool,
    /// The seed of the next write that chooses at random; 0 if the entry has none.
    pub(in crate::fsm) seed: u64,
    /// During an import, the hash of the clients' keys before the first command.
    pub(super) keys_hash_before: u64,
    /// A bit for each database that the batch has flushed. The speculative state has to hide the
    /// real keys of such a database.
    pub(in crate::fsm) cleared_dbs: u32,
}

impl ExecutionState {
    /// The beginning of a batch without scripts, in the entry with this index.
    pub(in crate::fsm) fn of_batch(index: u64, format: Format) -> Self {
        let seed = if format.has(Stored::SeededWrites) { index } else { 0 };
        Self { seed, ..Self::default() }
    }

    /// The beginning of a script's entry, whose answers are all dropped.
    pub(in crate::fsm) fn of_script(seed: u64) -> Self {
        Self {
            budget: Budget::UNLIMITED,
            answered_bytes: usize::MAX,
            is_script: true,
            seed,
            ..Self::default()
        }
    }
}

/// The store during one log entry, as writes see it.
pub struct Execution<'a> {
    /// All databases.
    pub store: &'a mut Store,
    /// The log time minus the grace period of an import.
    pub now_ms: u64,
    /// The time by which keys outlive their expiry times during an import.
    pub(in crate::fsm) grace_ms: u64,
    /// The wall clock minus log time. Clients give absolute expiry times by the wall clock.
    pub offset_ms: i64,
    /// The version of the keys that are written: the entry's serial number, plus a shard's offset.
    pub index: u64,
    /// The progress of the entry.
    pub progress: ExecutionState,
    /// The work since the start or the last pause, as the bytes that could be copied in that time.
    pub work_bytes: usize,
    /// The execution pauses when its work has reached this.
    pub max_work_bytes: usize,
    /// A call that needs more rows than this moves to a worker thread.
    pub short_rows: usize,
    /// The cluster format, which limits the size of the answers and the options of calls.
    pub format: Format,
    /// In the speculative state, the real store, which has all other keys.
    pub(in crate::fsm) beneath: Option<Beneath<'a>>,
    /// Whether the current command is an eviction.
    pub(in crate::fsm) is_evicting: bool,
    /// The number of keys that were set with an expiry time in the past. INFO counts them as expired.
    pub(in crate::fsm) expired_keys: usize,
    /// The number of script sources that were evicted.
    pub(in crate::fsm) evicted_scripts: usize,
}

/// The owner of a list of commands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum List {
    Batch,
    When,
    Chain,
}

/// What happens to a key after its value is copied.
#[derive(Clone, Copy)]
pub(super) enum AfterCopy {
    Keep,
    Delete,
}

/// Whether a chain has one of the shapes that the leader gives to an eviction: it tests one key for
/// its version or for nothing, and then removes that key. Clients send a `When` for that.
fn is_eviction(tests: &[Test], then: &[Command]) -> bool {
    let ([Test { key, condition }], [removal]) = (tests, then) else { return false };
    let removes_tested_key = match removal {
        Command::Delete(victim) => victim == key,
        Command::ExpireOnly { key: victim, expiry: Expiry::AfterMs(0), .. } => victim == key,
        _ => false,
    };
    removes_tested_key && matches!(condition, Condition::IfVersion(1..) | Condition::Always)
}

impl<'a> Execution<'a> {
    /// Creates an execution that never pauses.
    pub fn new(store: &'a mut Store, now_ms: u64, offset_ms: i64, index: u64) -> Self {
        let grace_ms = store.grace_ms.min(now_ms);
        Self {
            store,
            now_ms: now_ms - grace_ms,
            grace_ms,
            offset_ms,
            index,
            progress: ExecutionState::default(),
            work_bytes: 0,
            max_work_bytes: usize::MAX,
            short_rows: usize::MAX,
            format: Format::V1,
            beneath: None,
            is_evicting: false,
            expired_keys: 0,
            evicted_scripts: 0,
        }
    }

    /// Counts bytes of values that are copied or changed, or fails if the entry has too many.
    pub(super) fn spend(&mut self, bytes: usize) -> Result<(), Failure> {
        if !self.progress.is_script && bytes > ENTRY_WORK_BYTES - self.progress.spent_bytes {
            return Err(Failure::TooMuch);
        }
        self.progress.spent_bytes += bytes;
        self.work_bytes += bytes;
        Ok(())
    }

    /// Counts the size of an answer, also as work, because reading a value may copy it.
    pub(super) fn count_answer(&mut self, answer: Answer) -> Answer {
        let bytes = answer.size_bytes();
        self.progress.answered_bytes = self.progress.answered_bytes.saturating_add(bytes);
        self.work_bytes += bytes;
        answer
    }

    pub(super) fn view(&self) -> View<'_> {
        let Self { now_ms, grace_ms, beneath, format, .. } = *self;
        let beneath =
            beneath.map(|beneath| Beneath { cleared_dbs: self.progress.cleared_dbs, ..beneath });
        View { now_ms, grace_ms, beneath, format, ..View::new(self.store, 0, self.offset_ms) }
    }

    /// Runs all commands of a batch, or none if a guard fails. Returns `None` if it pauses, as do
    /// the functions that it calls.
    pub fn run(&mut self, batch: &Batch) -> Option<Reply> {
        let limit_bytes = max_answer_bytes(self.format);
        // A batch that is only one `Many`, such as MGET or MSET, never both writes and returns values.
        // So if its reply is too large, it can still be refused after it has run.
        let is_lone_many = || batch.many().is_some();
        if !self.resumes() && !is_lone_many() {
            self.work_bytes += batch.guards.len() * COMMAND_COST_BYTES;
            if !self.view().guards_hold(&batch.guards) || !self.allows_import_step(batch) {
                return Some(Reply::GuardFailed);
            }

            // From format 5 on, the leader checks the size of the reply before it proposes the entry.
            // `answers_fit` only has an upper bound, and could refuse a batch that the leader found to fit.
            let is_checked_here = self.format.has(Stored::ReplyLimitOnApply)
                && !self.format.has(Stored::ReplyLimitAtLeader);
            let is_limited = is_checked_here && !self.progress.is_script;
            if is_limited && !answers_fit(batch, &self.view(), limit_bytes) {
                return Some(Reply::too_large_to_answer(limit_bytes));
            }
        }

        if self.store.import_mode.is_some() && !self.resumes() {
            self.progress.keys_hash_before = self.hash_of_keys();
        }
        let answers = self.execute_all(&batch.commands, List::Batch)?;
        if self.store.import_mode.is_some() {
            self.count_step(batch);
            self.count_failures(batch, &answers);
        }

        if self.has_room_for_answers() || self.progress.is_script {
            return Some(Reply::Answers(answers));
        }
        if is_lone_many() {
            return Some(Reply::too_large_to_answer(limit_bytes));
        }
        // The writes have had their effect, but the answers were dropped.
        Some(Reply::Error(ErrorKind::Unknown, TOO_LARGE_TO_SEND.to_owned()))
    }

    /// Begins or continues MGET, MSET, EXISTS or DEL on a list of keys. MGET collects the values, and
    /// the last two add up their counts. Returns `None` if it pauses.
    fn execute_many(&mut self, many: &Many) -> Option<Answer> {
        let start = || match many.verb() {
            Verb::Get => Vec::with_capacity(many.count()),
            Verb::Exists | Verb::Delete => vec![Answer::Integer(0)],
            Verb::Set => vec![Answer::Done],
        };
        let (mut at, mut answers) = self.progress.lists.pop().unwrap_or_else(|| (0, start()));
        // Compaction would move items that are about to be deleted. Only the real store defers it.
        self.store.defers_compaction = many.verb() == Verb::Delete && self.beneath.is_none();

        for finished_keys in 0.. {
            if finished_keys % expected::MOST == 0 {
                self.prefetch_keys_of(many, at);
            }

            let Some(command) = Command::next_of(many, &mut at) else { break };
            let answer = match &command {
                // These answers are summed up, so they take no room in the reply.
                Command::Exists(key) => {
                    self.work_bytes += COMMAND_COST_BYTES;
                    Answer::Integer(self.view().find_live(key).is_some().into())
                }
                _ => self.execute(&command).expect("a command on one key doesn't pause"),
            };
            if self.store.lookups.is_on() {
                self.view().record_reads(&command, Some(&answer));
            }

            match (answer, answers.first_mut()) {
                (Answer::Integer(found), Some(Answer::Integer(sum))) => *sum += found,
                (item @ (Answer::Item(_) | Answer::Collection(_)), _) => {
                    if !self.has_room_for_answers() {
                        break;
                    }
                    answers.push(item);
                }
                _ => {}
            }

            if self.work_bytes >= self.max_work_bytes {
                self.progress.lists.push((at, answers));
                return None;
            }
        }

        self.store.defers_compaction = false;
        Some(match many.verb() {
            Verb::Get => Answer::Nested(Some(answers)),
            _ => answers.swap_remove(0),
        })
    }

    /// Loads the keys from this offset of a list on into the CPU caches.
    fn prefetch_keys_of(&self, many: &Many, mut offset: usize) {
        let keys = std::iter::from_fn(|| {
            let (name, _) = many.next_key(&mut offset)?;
            Some((many.db(), name))
        });
        self.store.prefetch(&Expected::new(keys));
    }

    /// Whether the next list of commands was begun before a pause. Its conditions were met then,
    /// and its own writes may have changed that since.
    fn resumes(&self) -> bool {
        !self.progress.lists.is_empty()
    }

    fn has_room_for_answers(&self) -> bool {
        self.progress.answered_bytes <= max_answer_bytes(self.format)
    }

    /// Executes a list of commands, and for a chain only up to the first that fails. If the answers
    /// become too large, they are dropped, and further reads are skipped. Without this limit, a
    /// batch could read a large value and change it, thousands of times: each answer would keep
    /// another copy of the value in memory.
    fn execute_all(&mut self, commands: &[Command], list: List) -> Option<Vec<Answer>> {
        let until_failure = list == List::Chain;
        let (first, mut answers) =
            self.progress.lists.pop().unwrap_or_else(|| (0, Vec::with_capacity(commands.len())));

        for (place, command) in (first..).zip(&commands[first..]) {
            if place % expected::MOST == 0 && commands.len() > place + 2 {
                let keys = commands[place..].iter().map_while(Command::expected_key);
                self.store.prefetch(&Expected::new(keys));
            }

            // Once the answers are dropped, reads are useless, except in a chain. There a GET that finds
            // a collection ends the chain, and so keeps the next write from destroying that collection.
            if !self.has_room_for_answers() && !command.is_write() && !until_failure {
                continue;
            }

            // The first command always runs, so that each call makes progress.
            if place != first && self.work_bytes >= self.max_work_bytes {
                self.progress.lists.push((place, answers));
                return None;
            }

            if list == List::Batch && self.store.lookups.is_on() {
                self.record_reads(place, command);
            }
            let Some(answer) = self.execute(command) else {
                self.progress.lists.push((place, answers));
                return None;
            };

            // `Answer::Collection` is the answer of a read that expected a string.
            let has_failed = matches!(answer, Answer::Failed(_) | Answer::Collection(_));
            if self.has_room_for_answers() {
                answers.push(answer);
            } else {
                answers.clear();
            }
            if until_failure && has_failed {
                break;
            }
        }
        Some(answers)
    }

    /// Records the keys that a command of the batch is about to read, unless it has begun
    /// before a pause.
    fn record_reads(&self, position: usize, command: &Command) {
        self.store.lookups.move_to(position);
        if !self.resumes() && self.progress.long_call.is_none() {
            self.view().record_reads(command, None);
        }
    }

    /// Begins or continues a command. Returns `None` if it pauses; a failure is an answer.
    fn execute(&mut self, command: &Command) -> Option<Answer> {
        let view = self.view();
        if let Some(answer) = view.read(command) {
            self.work_bytes += view.scanned_bytes.get() + command.work() * COMMAND_COST_BYTES;
            // The scan of a dry run also goes through all opened keys.
            if let (Some(beneath), Answer::Names { .. }) = (self.beneath, &answer) {
                self.work_bytes += beneath.opened.len() * COMMAND_COST_BYTES;
            }
            return Some(self.count_answer(answer));
        }

        self.work_bytes += COMMAND_COST_BYTES;
        let result = match command {
            Command::Set { key, value, expiry, condition } => {
                self.set(key, value, *expiry, condition)
            }
            Command::Delete(key) => Ok(Answer::Integer(self.delete_and_notify(key).into())),
            Command::Expire { key, expiry } => self.expire(key, *expiry),
            Command::Increment { key, by } => self.increment(key, *by),
            Command::Clear { db } => Ok(self.clear(*db)?),
            Command::Operation(operation) => Ok(self.run_operation(operation)),
            Command::Call(call) => Ok(self.run_call(call)?),
            Command::Append { key, value } => self.append(key, value),
            Command::SetRange { key, offset, value } => self.set_range(key, *offset, value),
            Command::IncrementFloat { key, by } => self.increment_float(key, by),
            Command::ExpireOnly { key, expiry, only } => self.expire_only(key, *expiry, *only),
            Command::Rename { from, to, replace } => {
                self.copy(from, to, *replace, AfterCopy::Delete)
            }
            Command::Copy { from, to, replace } => self.copy(from, to, *replace, AfterCopy::Keep),
            Command::Many(many) => Ok(self.execute_many(many)?),
            Command::When { tests, then } => {
                self.execute_if(tests, then, List::When).transpose()?
            }
            // An eviction has the effect and the answer of any other chain, but another notification.
            Command::Chain { tests, then } if is_eviction(tests, then) => {
                self.is_evicting = true;
                let result = self.execute_if(tests, then, List::Chain);
                self.is_evicting = false;
                result.transpose()?
            }
            Command::Chain { tests, then } => {
                self.execute_if(tests, then, List::Chain).transpose()?
            }
            Command::Get(_)
            | Command::Peek { .. }
            | Command::Exists(_)
            | Command::Ttl(_)
            | Command::Deadline(_)
            | Command::Count { .. }
            | Command::CountExpiring { .. }
            | Command::Scan { .. }
            | Command::ScanKind { .. }
            | Command::RandomKey { .. } => unreachable!("reads are answered above"),
        };
        Some(result.unwrap_or_else(Answer::Failed))
    }

    /// Stores a value. If the expiry time is not in the future, the key is deleted instead, because
    /// it would have expired at once.
    fn set(
        &mut self,
        key: &Key,
        value: &[u8],
        expiry: Expiry,
        condition: &Condition,
    ) -> Result<Answer, Failure> {
        let deadline_ms = self.view().deadline_ms(key, expiry)?;
        if !self.check_condition(key, condition)? {
            return Ok(Answer::NotStored { version: self.view().version(key) });
        }

        if deadline_ms > self.now_ms {
            self.put(key, value, deadline_ms, "set");
            if deadline_ms != NEVER && expiry != Expiry::Keep {
                self.store.notify('g', "expire", key);
            }
        } else {
            self.delete_and_notify(key);
            self.expired_keys += 1;
        }
        Ok(Answer::Stored { version: self.index })
    }

    /// Whether a condition is met. Hashing a value for this counts as work.
    fn check_condition(&mut self, key: &Key, condition: &Condition) -> Result<bool, Failure> {
        let compares = condition.hashes() || condition.value().is_some();
        if compares
            && let Some(item) = self.view().find_string(key)?
            && condition.hashes()
        {
            self.spend(item.string_len())?;
        }
        Ok(self.view().satisfies(key, condition))
    }

    /// Changes a database. The compaction that this causes counts as work, because it can take ten
    /// times as long as the change.
    pub(super) fn write<T>(&mut self, db: u8, change: impl FnOnce(&mut Store) -> T) -> T {
        let moved_before = self.store.moved_items(db);
        let result = change(self.store);
        self.work_bytes += (self.store.moved_items(db) - moved_before) * COMMAND_COST_BYTES;
        result
    }

    /// Stores a string. `event` names the keyspace notification.
    pub(super) fn put(&mut self, key: &Key, value: &[u8], deadline_ms: u64, event: &'static str) {
        let old = self.notified_kind(key);
        let new_item = NewItem {
            name: &key.name,
            value,
            deadline_ms,
            version: self.index,
            ..NewItem::default()
        };
        self.write(key.db, |store| store.put(key.db, &new_item));

        match old {
            None => self.store.notify('n', "new", key),
            Some(_) if event == "set" => self.notify_replaced(old, key),
            Some(_) => {}
        }
        self.store.notify('$', event, key);

        // The caller counts these bytes as the size of the entry, but they bring a pause nearer.
        self.max_work_bytes = self.max_work_bytes.saturating_sub(key.name.len() + value.len());
    }

    /// Deletes a key. A key that has expired counts as absent, and is removed later with the other
    /// expired keys.
    pub(super) fn delete(&mut self, key: &Key) -> bool {
        if self.view().find_live(key).is_none() {
            return false;
        }
        self.write(key.db, |store| store.remove(key.db, &key.name))
    }

    fn expire(&mut self, key: &Key, expiry: Expiry) -> Result<Answer, Failure> {
        let deadline_ms = self.view().deadline_ms(key, expiry)?;
        let Some(item) = self.view().find_live(key) else { return Ok(Answer::Integer(0)) };
        let old_deadline_ms = item.deadline_ms();

        match expiry {
            Expiry::Keep => return Ok(Answer::Integer(1)),
            Expiry::Never | Expiry::LaterMs(_) if old_deadline_ms == NEVER => {
                return Ok(Answer::Integer(0));
            }
            _ if deadline_ms > self.now_ms => {
                self.store.set_deadline(key, deadline_ms, self.index);
                let event = if deadline_ms == NEVER { "persist" } else { "expire" };
                self.store.notify('g', event, key);
            }
            _ => {
                self.delete_and_notify(key);
            }
        }
        Ok(Answer::Integer(1))
    }

    fn expire_only(&mut self, key: &Key, expiry: Expiry, only: Only) -> Result<Answer, Failure> {
        let deadline_ms = self.view().deadline_ms(key, expiry)?;
        if self.allows_expiry(key, deadline_ms, only) {
            self.expire(key, expiry)
        } else {
            Ok(Answer::Integer(0))
        }
    }

    /// Executes the commands of a `When` or a `Chain` if all tests succeed.
    fn execute_if(
        &mut self,
        tests: &[Test],
        then: &[Command],
        list: List,
    ) -> Result<Option<Answer>, Failure> {
        if !self.resumes() {
            for test in tests {
                self.work_bytes += COMMAND_COST_BYTES;
                if !self.check_condition(&test.key, &test.condition)? {
                    return Ok(Some(Answer::Nested(None)));
                }
            }
        }

        Ok(self.execute_all(then, list).map(|answers| Answer::Nested(Some(answers))))
    }

    fn increment(&mut self, key: &Key, by: i64) -> Result<Answer, Failure> {
        let (old, deadline_ms) = match self.view().find_number(key)? {
            Some((old, deadline_ms)) => (parse_i64(old).ok_or(Failure::NotAnInteger)?, deadline_ms),
            None => (0, NEVER),
        };
        let new = old.checked_add(by).ok_or(Failure::Overflow)?;
        self.put(key, new.to_string().as_bytes(), deadline_ms, "incrby");
        Ok(Answer::Integer(new))
    }

    /// Clears one database or all. After a pause, it continues with the keys that are left.
    fn clear(&mut self, db: Option<u8>) -> Option<Answer> {
        for db in (0..DATABASES).filter(|&other| db.is_none_or(|db| db == other)) {
            self.progress.cleared_dbs |= 1 << db;
            if !self.store.is_cleared_key_by_key(db) {
                self.store.removals.add_flush(db, self.index);
            }
            while let Some(freed_bytes) = self.store.clear_some(db) {
                self.work_bytes += COMMAND_COST_BYTES + freed_bytes;
                if self.work_bytes >= self.max_work_bytes {
                    return None;
                }
            }
        }
        self.store.events.emit(|| Event::Flushed(db));
        Some(Answer::Done)
    }
}
