//! Runs [calls](crate::request::call) on the store, or hands them to a worker thread.
//!
//! A call that would hold up the event loop becomes a [`Job`], which owns what its keys hold.
//! A query takes clones, all at one moment, so it delays only its own connection. An entry counts
//! as applied in part until its job is back.
//!
//! A call counts its work before it changes anything, and starts over as a job if that is much.
//! This threshold changes no result, so nodes may differ in it. Random choices, as in SPOP, follow
//! from the entry's seed, its stamp and the data.

use super::execute::{COMMAND_COST_BYTES, Execution};
use super::job::{BitmapRead, Job, LongCall, Opened, steps_of};
use super::view::View;
use crate::fsm::data::hash;
use crate::fsm::data::item::Item;
use crate::fsm::data::store::KeyLocation;
use crate::request::event::Events;
use crate::request::{
    Answer, Batch, Call, Command, ErrorKind, Failure, Reply, Value, max_answer_bytes, spare,
};
use crate::types::collection::CHUNK_BYTES;
use crate::types::hidden::scripts;
use crate::types::{Budget, CallContext, Slot};
use crate::util::format::Format;

/// Work on a row takes about as long as copying this many bytes.
pub const ROW_COST_BYTES: usize = 100;

impl View<'_> {
    fn context(&self, entropy: [u64; 2]) -> CallContext {
        let seed = hash::words([entropy[0], entropy[1], self.now_ms, 0]);
        CallContext {
            now_ms: self.now_ms,
            grace_ms: self.grace_ms,
            offset_ms: self.offset_ms,
            seed,
            classes: self.store.sent_classes(),
            format: self.format,
        }
    }

    /// Opens clones of the keys of a call.
    fn open(&self, call: &Call, entropy: [u64; 2]) -> Opened {
        let slots = call.slots(|key| self.find_live(key).map(Item::object));
        let context = self.context(entropy);
        Opened { call: call.clone(), slots, context, events: Events(None), earlier_scripts: None }
    }

    /// Records the keys that a call is about to read, without looking them up again.
    fn record_opened(&self, Opened { call, slots, .. }: &Opened) {
        let lookups = &self.store.lookups;
        if !lookups.is_on() {
            return;
        }

        for key in call.read_keys() {
            let position = match slots.len() {
                1 => Ok(0),
                _ => slots.binary_search_by(|slot| slot.key.cmp(key)),
            };
            lookups.add_named(key, position.is_ok_and(|position| slots[position].object.is_some()));
        }
    }

    /// Answers a batch of reads on this thread. A write is an error, because it needs the log.
    pub fn query(&self, batch: &Batch) -> Reply {
        self.try_query(batch, 0, &mut { usize::MAX }).expect("no call is too long here")
    }

    /// Answers a batch of reads, and takes the rows that it needs from `rows`. If those are too few,
    /// it returns a job for a worker thread.
    pub(in crate::fsm) fn try_query(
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

        let limit_bytes = max_answer_bytes(Format::V3);
        let mut answers = spare::answers(batch.commands.len());
        let mut long_calls = Vec::new();
        for (place, command) in batch.commands.iter().enumerate() {
            let plain_answer = match command {
                Command::Get(key) => Some(self.get_for_query(key)),
                _ => self.read(command),
            };
            self.store.lookups.move_to(place);

            let answer = match (plain_answer, command) {
                (Some(answer), _) => {
                    self.record_reads(command, Some(&answer));
                    answer
                }
                (_, Command::Call(call)) if !call.is_write() => {
                    let mut opened = self.open(call, [seed, place as u64]);
                    self.record_opened(&opened);
                    match opened.run(Some(self), &mut budget) {
                        Some(value) => Answer::Value(value),
                        // The call is too long for this thread. Its job will replace this answer.
                        None => {
                            budget.short_rows = 0;
                            long_calls.push((place, opened));
                            Answer::Value(Value::Null)
                        }
                    }
                }
                _ => {
                    let reason = "a query can't contain a write".to_owned();
                    return Ok(Reply::Error(ErrorKind::Invalid, reason));
                }
            };
            answers.push(answer);

            // With the longest names, each scan reads 4 MiB, whatever its count is.
            if self.scanned_bytes.get() > limit_bytes {
                return Ok(Reply::too_large_to_answer(limit_bytes));
            }
        }

        *rows = budget.short_rows.saturating_sub(self.joined_bytes.get() / CHUNK_BYTES);
        if self.joined_bytes.get() > limit_bytes {
            return Ok(Reply::too_large_to_answer(limit_bytes));
        }
        if long_calls.is_empty() && self.joined_bytes <= self.joinable_bytes {
            return Ok(Reply::Answers(answers));
        }

        let mut job = Box::new(Job { calls: long_calls, bitmaps: Vec::new(), answers, budget });
        self.add_bitmaps(batch, &mut job);
        Err(job)
    }

    /// Leaves the bitmaps to a job that were too large to copy on this thread.
    fn add_bitmaps(&self, batch: &Batch, job: &mut Job) {
        for (place, (command, answer)) in batch.commands.iter().zip(&mut job.answers).enumerate() {
            for (step, pair) in command.steps().iter().zip(steps_of(answer)).enumerate() {
                if let (Command::Get(key), Answer::Failed(Failure::TooMuch)) = pair
                    && let Some(item) = self.find_live(key)
                {
                    let version = item.version();
                    let content = item.object().content;
                    job.bitmaps.push(BitmapRead { place, step, version, content });
                }
            }
        }
    }

    /// Runs a write on clones of its keys. Returns its reply if it is short and has no effect.
    pub(in crate::fsm) fn run_without_effect(
        &self,
        call: &Call,
        budget: &mut Budget,
    ) -> Option<Value> {
        let mut opened = Opened { events: Events(Some(Vec::new())), ..self.open(call, [0; 2]) };
        let reply = opened.run(Some(self), budget)?;
        let has_changed = opened.slots.iter().any(|slot| slot.is_changed);
        (!has_changed && opened.events.count() == 0).then_some(reply)
    }

    /// Runs a call on clones of its keys, and returns the rows that it has spent. Returns `None`
    /// if it fails, as it does beyond `max_rows`.
    pub(in crate::fsm) fn count_rows(&self, call: &Call, max_rows: usize) -> Option<usize> {
        let mut budget = Budget { rows: max_rows, ..Budget::ENTRY };
        let reply = self.open(call, [0; 2]).run(Some(self), &mut budget)?;
        (!matches!(reply, Value::Error(_))).then_some(max_rows - budget.rows)
    }
}

impl Execution<'_> {
    /// Executes a call within an entry. Returns `None` until its job is back, if it needs one.
    pub(super) fn run_call(&mut self, call: &Call) -> Option<Answer> {
        // `place` is the position in the store of a write's only key, and saves a second lookup. It
        // stays `None` after a job, which lasts for several turns, in which the key may move.
        let mut place = None;
        let (opened, answer) = match self.progress.long_call.take() {
            None => {
                if let [(key, _)] = call.keys()
                    && call.is_write()
                {
                    place = self.store.place_of(key);
                }
                self.begin_call(call, place)?
            }
            Some(LongCall::Finished(mut job)) => {
                self.progress.budget = job.budget;
                let (_, opened) = job.calls.swap_remove(0);
                let answer = job.answers.swap_remove(0);
                (opened, answer)
            }
            unfinished => {
                self.progress.long_call = unfinished;
                return None;
            }
        };

        // The entry of a script has only the calls that had an effect on the leader. So only those may
        // advance the seed, or the nodes would make other choices than the script did. The seed 0
        // means that the entry has none.
        let has_used_random =
            call.definition().uses_random && opened.slots.iter().any(|slot| slot.is_changed);
        if has_used_random && self.progress.seed != 0 {
            self.progress.seed = hash::words([self.progress.seed, 0, 0, 0]).max(1);
        }

        if let Some(before) = &opened.earlier_scripts
            && let Some(after) = scripts::opened_in(call, &opened.slots)
        {
            self.evicted_scripts += scripts::count_evicted(before, after);
        }

        // A `Slot` is an opened key with its value, and no hash slot. A write has borrowed its keys
        // from the store, so it returns the unchanged ones too.
        for Slot { key, object, is_changed } in opened.slots {
            let version = self.index;
            let format = self.format;
            match object.filter(|object| object.expiry_ms.is_none_or(|ms| ms > self.now_ms)) {
                Some(object) if is_changed => {
                    self.write(key.db, |store| {
                        store.put_object_at(&key, place, object, version, format)
                    });
                }
                Some(object) if call.is_write() => self.store.give_back(&key, object),
                None if is_changed => _ = self.delete(&key),
                _ => {}
            }
        }

        if let Some(events) = opened.events.0 {
            for event in events {
                self.store.events.emit(|| event);
            }
        }
        Some(self.count_answer(answer))
    }

    /// Opens the keys of a call and runs it. `place` is the place of its only key, if it is known.
    fn begin_call(&mut self, call: &Call, place: Option<KeyLocation>) -> Option<(Opened, Answer)> {
        let mut opened = if call.is_write() {
            self.open_for_write(call, place)
        } else {
            self.view().open(call, [self.index, self.progress.budget.rows as u64])
        };

        let mut budget = Budget { short_rows: self.short_rows, ..self.progress.budget };
        let Some(reply) = opened.run(Some(&self.view()), &mut budget) else {
            let job = Job {
                calls: vec![(0, opened)],
                bitmaps: Vec::new(),
                answers: vec![Answer::Done],
                budget,
            };
            self.progress.long_call = Some(LongCall::Waiting(job.into()));
            return None;
        };

        let spent_rows = self.progress.budget.rows - budget.rows;
        self.progress.budget = budget;
        self.work_bytes += spent_rows * ROW_COST_BYTES + opened.slots.len() * COMMAND_COST_BYTES;
        Some((opened, Answer::Value(reply)))
    }

    /// Borrows the keys of a write from the store.
    fn open_for_write(&mut self, call: &Call, place: Option<KeyLocation>) -> Opened {
        let now_ms = self.now_ms;
        let mut contents_hash = 0;
        let slots = call.slots(|key| {
            if call.definition().uses_random {
                let item = self.store.find(key).filter(|item| item.is_live(now_ms));
                contents_hash ^= item.map_or(0, Item::content_hash);
            }
            let place = place.or_else(|| self.store.place_of(key))?;
            self.store.lend_at(key, place, now_ms)
        });

        let context = self.view().context([contents_hash, self.progress.seed]);
        let events = Events(self.store.events.0.is_some().then(Vec::new));
        let earlier_scripts = scripts::opened_in(call, &slots).cloned();
        Opened { call: call.clone(), slots, context, events, earlier_scripts }
    }
}
