//! One client in a blocking command: its timers, its next attempt and its last reply.

use std::collections::BTreeSet;

use super::wait_queues::Place;
use crate::acl::Claim;
use crate::group::Ticket;
use crate::group::requests::pending::NO_LEADER;
use crate::raft::{EntryId, Time};
use crate::request::{Answer, Batch, Call, Command, Consistency, ErrorKind, Reply, Request, Value};
use crate::types::{Pinned, Unblock};

/// A client in a blocking command.
#[derive(Debug)]
pub struct Waiter {
    pub ticket: Ticket,
    pub place: Place,
    pub call: Call,
    pub consistency: Consistency,
    pub claim: Claim,
    pub deadline: Time,
    /// The time of its next attempt or of its end; `None` while an attempt is in flight.
    pub timer: Option<Time>,
    /// The way in which it ends at its deadline.
    pub ending: Unblock,
    /// The queries of its queues. There are none before the first nil.
    pub queries: Vec<Call>,
    /// The last entry that an attempt has seen.
    pub seen: EntryId,
    /// The time of its last nil, and that of the next look for entries to claim.
    pub nil_at: Time,
    pub looks_at: Option<Time>,
    /// The number of requests that it has yet to make, up to and including its first attempt.
    pub starts_in: u8,
    /// Whether its last attempt was refused with BUSY.
    pub was_busy: bool,
}

/// Moves a waiter in a schedule. `own` is the waiter's copy of its time there.
fn reschedule(
    schedule: &mut BTreeSet<(Time, Place)>,
    place: Place,
    own: &mut Option<Time>,
    at: Option<Time>,
) {
    if let Some(old) = *own {
        schedule.remove(&(old, place));
    }
    if let Some(at) = at {
        schedule.insert((at, place));
    }
    *own = at;
}

impl Waiter {
    pub fn set_timer(&mut self, timers: &mut BTreeSet<(Time, Place)>, at: Option<Time>) {
        reschedule(timers, self.place, &mut self.timer, at);
    }

    pub fn set_look(&mut self, looks: &mut BTreeSet<(Time, Place)>, at: Option<Time>) {
        reschedule(looks, self.place, &mut self.looks_at, at);
    }

    /// Makes it attempt in this turn, unless it is about to anyway.
    pub fn wake(&mut self, timers: &mut BTreeSet<(Time, Place)>) {
        if self.timer == Some(self.deadline) {
            self.set_timer(timers, Some(Time::ZERO));
        }
    }

    /// Returns its next request: an empty read while its start is delayed, and then the command.
    pub fn attempt(&mut self) -> Request {
        self.starts_in = self.starts_in.saturating_sub(1);
        if self.starts_in > 0 {
            let batch = Batch::default();
            return Request::Run { batch, consistency: Consistency::Stale, session: None };
        }

        let calls = [self.call.clone()].into_iter().chain(self.call.last_ids(Pinned::AfterNil));
        let batch = Batch::all(calls.map(Command::Call).collect());
        Request::Run { batch, consistency: self.consistency, session: None }
    }

    /// Removes the stream ids for which [`Self::attempt`] has also asked from the reply, and puts
    /// them into the call.
    pub fn take_last_ids(&mut self, reply: &mut Reply) {
        let Reply::Answers(answers) = reply else { return };
        if answers.len() != 2 {
            return;
        }

        let Some(Answer::Value(ids)) = answers.pop() else { return };
        if let Some(call) = self.call.with_last_ids(ids, Pinned::AfterNil) {
            self.call = call;
        }
    }

    /// Whether it continues beyond its deadline, because a busy leader has refused all its
    /// attempts.
    pub fn outwaits_leader(&self) -> bool {
        self.was_busy && self.queries.is_empty() && self.deadline != Time::ZERO
    }

    /// The reply if it gets no element. Nil would be a guess if no attempt was executed.
    pub fn last_reply(&self) -> Reply {
        let is_guess = self.queries.is_empty() && self.deadline != Time::ZERO;
        let value = match self.ending {
            Unblock::Error => Value::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into()),
            ending if ending == Unblock::Close || is_guess => {
                return Reply::Error(ErrorKind::NoLeader, NO_LEADER.to_owned());
            }
            _ if self.call.resp3() => Value::Null,
            _ => Value::NullList,
        };
        Reply::Answers(vec![Answer::Value(value)])
    }
}
