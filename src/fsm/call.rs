//! Runs [calls](crate::request::call) on the store, or hands them to a worker thread.
//!
//! A call that would hold up the ordering thread becomes a [`Job`], which owns what its keys hold.
//! A query takes clones, all at one moment, so it delays only its own connection. An entry counts
//! as applied in part until its job is back.

use super::Fsm;
use super::execute::{COMMAND_COST_BYTES, Execution, View};
use super::hash;
use super::item::{Item, OVERHEAD_BYTES};
use crate::collection::CHUNK_BYTES;
use crate::format::Format;
use crate::request::call::{Budget, Content, Context, Memory, Slot};
use crate::request::event::Events;
use crate::request::{
    Answer, Batch, Call, Command, ErrorKind, Failure, Item as ItemAnswer, Key, Reply, Value,
    max_answer_bytes,
};

/// Work on a row takes about as long as copying this many bytes.
pub const ROW_COST_BYTES: usize = 100;

/// The memory that a word is expected to take in a row, besides its bytes and its length.
const WORD_BYTES: u64 = 16;

/// A call with its opened keys.
#[derive(Debug)]
struct Opened {
    call: Call,
    slots: Vec<Slot>,
    context: Context,
    events: Events,
}

impl Opened {
    fn run(&mut self, view: Option<&View>, budget: &mut Budget) -> Option<Value> {
        let key = |name: &[u8]| Key { db: self.call.db(), name: name.to_vec().into() };
        let others = |name: &[u8]| view?.find_live(&key(name)).map(Item::object);
        self.call.run(&mut self.slots, &others, self.context, budget, &mut self.events)
    }
}

/// Long calls, with all that they need to run on another thread.
#[derive(Debug)]
pub struct Job {
    /// The calls, each with the position of its answer.
    calls: Vec<(usize, Opened)>,
    /// The bitmaps that a query reads as strings, with the position, the step and the version.
    bitmaps: Vec<(usize, usize, u64, Content)>,
    answers: Vec<Answer>,
    budget: Budget,
}

impl Job {
    /// Runs the calls. This can take seconds.
    pub fn run(&mut self) {
        self.budget.short_rows = usize::MAX;
        for (place, opened) in &mut self.calls {
            let reply = opened.run(None, &mut self.budget).expect("no call is too long here");
            self.answers[*place] = Answer::Value(reply);
            // A clone may be the last owner of a large tree by now.
            opened.slots.retain(|_| opened.call.is_write());
        }
        for (place, step, version, bitmap) in self.bitmaps.drain(..) {
            let item =
                bitmap.string().map(|it| ItemAnswer { value: it.into_owned().into(), version });
            steps_of(&mut self.answers[place])[step] = Answer::Item(item);
        }
    }

    /// The rows that the job has spent, given the budget that it began with.
    pub(super) fn spent_rows(&self, before: Budget) -> usize {
        before.rows.saturating_sub(self.budget.rows)
    }

    /// The rows that are left of its budget.
    pub(crate) fn rows_left(&self) -> usize {
        self.budget.rows
    }

    /// The reply of a query whose job has run.
    pub fn into_reply(self) -> Reply {
        Reply::Answers(self.answers)
    }
}

/// The answers to the [steps](Command::steps) of a command.
fn steps_of(answer: &mut Answer) -> &mut [Answer] {
    match answer {
        Answer::Nested(Some(answers)) => answers,
        answer => std::slice::from_mut(answer),
    }
}

/// The state of an entry's job.
#[derive(Debug)]
pub(super) enum LongCall {
    Waiting(Box<Job>),
    Running,
    Finished(Box<Job>),
}

impl LongCall {
    /// Takes the job if no worker has got it yet.
    pub(super) fn take_job(&mut self) -> Option<Box<Job>> {
        match std::mem::replace(self, Self::Running) {
            Self::Waiting(job) => return Some(job),
            other => *self = other,
        }
        None
    }
}

impl View<'_> {
    fn context(&self, chance: [u64; 2]) -> Context {
        let seed = hash::words([chance[0], chance[1], self.now_ms, 0]);
        Context {
            now_ms: self.now_ms,
            grace_ms: self.grace_ms,
            offset_ms: self.offset_ms,
            seed,
            classes: self.store.classes,
        }
    }

    /// Opens clones of the keys of a call.
    fn open(&self, call: &Call, chance: [u64; 2]) -> Opened {
        let slots = call.slots(|key| self.find_live(key).map(Item::object));
        Opened { call: call.clone(), slots, context: self.context(chance), events: Events(None) }
    }

    /// Answers a batch of reads on this thread. A write is an error, because it needs the log.
    pub fn query(&self, batch: &Batch) -> Reply {
        self.try_query(batch, 0, &mut { usize::MAX }).expect("no call is too long here")
    }

    /// Does the same if the calls need at most `rows`, and takes what they need from that.
    pub(super) fn try_query(
        &self,
        batch: &Batch,
        seed: u64,
        rows: &mut usize,
    ) -> Result<Reply, Box<Job>> {
        if !self.guards_hold(&batch.guards) {
            return Ok(Reply::GuardFailed);
        }
        let mut budget = Budget { short_rows: *rows, ..Budget::QUERY };
        self.joinable_bytes.update(|bytes| bytes.min(rows.saturating_mul(CHUNK_BYTES)));
        let (mut answers, mut calls) = (Vec::with_capacity(batch.commands.len()), Vec::new());
        for (place, command) in batch.commands.iter().enumerate() {
            answers.push(match (self.read(command), command) {
                (Some(answer), _) => answer,
                (_, Command::Call(call)) if !call.is_write() => {
                    let mut opened = self.open(call, [seed, place as u64]);
                    Answer::Value(opened.run(Some(self), &mut budget).unwrap_or_else(|| {
                        budget.short_rows = 0;
                        calls.push((place, opened));
                        Value::Null
                    }))
                }
                _ => {
                    let reason = "a query can't contain a write".to_owned();
                    return Ok(Reply::Error(ErrorKind::Invalid, reason));
                }
            });
        }
        *rows = budget.short_rows.saturating_sub(self.joined_bytes.get() / CHUNK_BYTES);
        let limit_bytes = max_answer_bytes(Format::V3);
        match calls.is_empty() && self.joined_bytes <= self.joinable_bytes {
            _ if self.joined_bytes.get() > limit_bytes => {
                Ok(Reply::too_large_to_answer(limit_bytes))
            }
            true => Ok(Reply::Answers(answers)),
            false => {
                let mut job = Box::new(Job { calls, bitmaps: Vec::new(), answers, budget });
                self.add_bitmaps(batch, &mut job);
                Err(job)
            }
        }
    }

    /// Leaves the bitmaps to a job that were too large to copy on this thread.
    fn add_bitmaps(&self, batch: &Batch, job: &mut Job) {
        for (place, (command, answer)) in batch.commands.iter().zip(&mut job.answers).enumerate() {
            for (step, pair) in command.steps().iter().zip(steps_of(answer)).enumerate() {
                if let (Command::Get(key), Answer::Failed(Failure::TooMuch)) = pair
                    && let Some(item) = self.find_live(key)
                {
                    job.bitmaps.push((place, step, item.version(), item.object().content));
                }
            }
        }
    }

    /// Runs a call on clones of its keys, and returns the rows that it has spent. Returns `None`
    /// if it fails, as it does beyond `max_rows`.
    pub(super) fn count_rows(&self, call: &Call, max_rows: usize) -> Option<usize> {
        let mut budget = Budget { rows: max_rows, ..Budget::ENTRY };
        let reply = self.open(call, [0; 2]).run(Some(self), &mut budget)?;
        (!matches!(reply, Value::Error(_))).then_some(max_rows - budget.rows)
    }
}

impl Execution<'_> {
    /// Executes a call within an entry. Returns `None` until its job is back, if it needs one.
    pub(super) fn run_call(&mut self, call: &Call) -> Option<Answer> {
        let (opened, answer) = match self.progress.long_call.take() {
            None => self.begin_call(call)?,
            Some(LongCall::Finished(mut job)) => {
                self.progress.budget = job.budget;
                (job.calls.swap_remove(0).1, job.answers.swap_remove(0))
            }
            unfinished => {
                self.progress.long_call = unfinished;
                return None;
            }
        };
        for Slot { key, object, is_changed } in opened.slots {
            let index = self.index;
            match object.filter(|it| it.deadline_ms.is_none_or(|ms| ms > self.now_ms)) {
                Some(object) if is_changed => {
                    self.write(key.db, |store| store.put_object(&key, object, index));
                }
                Some(object) if call.is_write() => self.store.give_back(&key, object),
                None if is_changed => _ = self.delete(&key),
                _ => {}
            }
        }
        opened.events.0.into_iter().flatten().for_each(|event| self.store.events.emit(|| event));
        Some(self.count_answer(answer))
    }

    fn begin_call(&mut self, call: &Call) -> Option<(Opened, Answer)> {
        // The chance of a write follows from the stamp and the data, not from the log's index.
        let (mut contents, now_ms) = (0, self.now_ms);
        let mut opened = if call.is_write() {
            let slots = call.slots(|key| {
                if call.definition().draws {
                    let item = self.store.find(key).filter(|item| item.is_live(now_ms));
                    contents ^= item.map_or(0, Item::content_hash);
                }
                self.store.lend(key, now_ms)
            });
            let events = Events(self.store.events.0.is_some().then(Vec::new));
            Opened {
                call: call.clone(),
                slots,
                context: self.view().context([contents, 0]),
                events,
            }
        } else {
            self.view().open(call, [self.index, self.progress.budget.rows as u64])
        };
        let mut budget = Budget { short_rows: self.short_rows, ..self.progress.budget };
        let Some(reply) = opened.run(Some(&self.view()), &mut budget) else {
            let (calls, answers) = (vec![(0, opened)], vec![Answer::Done]);
            let job = Job { calls, bitmaps: Vec::new(), answers, budget };
            self.progress.long_call = Some(LongCall::Waiting(job.into()));
            return None;
        };
        let rows = std::mem::replace(&mut self.progress.budget, budget).rows - budget.rows;
        self.work_bytes += rows * ROW_COST_BYTES + opened.slots.len() * COMMAND_COST_BYTES;
        Some((opened, Answer::Value(reply)))
    }
}

impl Fsm {
    /// Takes the job for which the entry that is applied in part has begun to wait.
    pub fn take_job(&mut self) -> Option<Box<Job>> {
        self.unfinished.as_mut()?.progress.long_call.as_mut()?.take_job()
    }

    /// Whether an entry can't go on before [`Fsm::finish_job`].
    pub fn awaits_job(&self) -> bool {
        let state = self.unfinished.as_ref().and_then(|it| it.progress.long_call.as_ref());
        matches!(state, Some(LongCall::Running))
    }

    /// Takes back the last job after it has run. A state from a snapshot ignores it.
    pub fn finish_job(&mut self, job: Box<Job>) {
        if self.awaits_job()
            && let Some(entry) = &mut self.unfinished
        {
            entry.progress.long_call = Some(LongCall::Finished(job));
        }
    }
}

/// The memory that a call adds by its words alone.
pub(super) fn growth_by_words(call: &Call) -> u64 {
    let words = call.words();
    let bytes = words.size_bytes() as u64 * 9 / 8 + words.len() as u64 * WORD_BYTES;
    if call.definition().memory == Memory::PLAIN { 0 } else { OVERHEAD_BYTES + bytes }
}
