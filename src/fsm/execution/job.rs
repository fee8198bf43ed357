//! A call with its opened keys, and the job as which a long one moves to a worker thread.

use super::view::View;
use crate::fsm::data::item::Item;
use crate::request::event::Events;
use crate::request::{Answer, Call, Item as ItemAnswer, Key, Reply, Value};
use crate::types::collection::Rows;
use crate::types::{Budget, CallContext, Content, Slot};

/// A call with its opened keys.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) call: Call,
    pub(super) slots: Vec<Slot>,
    pub(super) context: CallContext,
    pub(super) events: Events,
    /// The stored scripts before the call, if it may change them.
    pub(super) earlier_scripts: Option<Rows>,
}

impl Opened {
    pub(super) fn run(&mut self, view: Option<&View>, budget: &mut Budget) -> Option<Value> {
        let others = |name: &[u8]| {
            let view = view?;
            let key = Key { db: self.call.db(), name: name.to_vec().into() };
            let object = view.find_live(&key).map(Item::object);
            view.store.lookups.add_unnamed(key, object.is_some());
            object
        };
        self.call.run(&mut self.slots, &others, self.context, budget, &mut self.events)
    }
}

/// A bitmap that a query reads as a string.
#[derive(Debug)]
pub(super) struct BitmapRead {
    /// The position of the command in its batch, and of the read among the command's steps.
    pub(super) place: usize,
    pub(super) step: usize,
    pub(super) version: u64,
    pub(super) content: Content,
}

/// Long calls, with everything that they need to run on another thread.
#[derive(Debug)]
pub struct Job {
    /// The calls, each with the position of its answer.
    pub(super) calls: Vec<(usize, Opened)>,
    pub(super) bitmaps: Vec<BitmapRead>,
    pub(super) answers: Vec<Answer>,
    pub(super) budget: Budget,
}

impl Job {
    /// Runs the calls. This can take seconds.
    pub fn run(&mut self) {
        self.budget.short_rows = usize::MAX;
        for (place, opened) in &mut self.calls {
            let reply = opened.run(None, &mut self.budget).expect("no call is too long here");
            self.answers[*place] = Answer::Value(reply);
            // A clone may be the last owner of a large tree by now.
            if !opened.call.is_write() {
                opened.slots.clear();
            }
        }

        for BitmapRead { place, step, version, content } in self.bitmaps.drain(..) {
            let item = content
                .string()
                .map(|string| ItemAnswer { value: string.into_owned().into(), version });
            steps_of(&mut self.answers[place])[step] = Answer::Item(item);
        }
    }

    /// The rows that the job has spent, given the budget that it began with.
    pub(in crate::fsm) fn spent_rows(&self, before: Budget) -> usize {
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
pub(super) fn steps_of(answer: &mut Answer) -> &mut [Answer] {
    match answer {
        Answer::Nested(Some(answers)) => answers,
        answer => std::slice::from_mut(answer),
    }
}

/// The state of an entry's job.
#[derive(Debug)]
pub(in crate::fsm) enum LongCall {
    Waiting(Box<Job>),
    Running,
    Finished(Box<Job>),
}

impl LongCall {
    /// Takes the job if no worker has taken it yet.
    pub(in crate::fsm) fn take_job(&mut self) -> Option<Box<Job>> {
        match std::mem::replace(self, Self::Running) {
            Self::Waiting(job) => return Some(job),
            other => *self = other,
        }
        None
    }
}
