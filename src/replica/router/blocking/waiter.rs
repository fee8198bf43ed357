//! One client in a blocking command: its phase, its timers, its next attempt and its last reply.

use std::collections::BTreeSet;

use super::wait_queues::QueuePosition;
use crate::acl::AuthContext;
use crate::raft::{EntryId, Time};
use crate::replica::group::Ticket;
use crate::replica::group::requests::pending::NO_LEADER;
use crate::request::{Answer, Batch, Call, Command, Consistency, ErrorKind, Reply, Request, Value};
use crate::types::{Pinned, Unblock};

/// How far a waiter has come. It passes the phases in this order, and may end in any of them.
///
/// If a key has waiters, two empty reads precede the first attempt. They end once the connection's
/// earlier requests have ended, and once this node has applied them. Without this, a client that
/// pipelines a push and a pop would always take its own element, and starve the older waiters.
///
/// The two reads also come first if earlier requests are in flight. The client may hang up while
/// these take long, and an attempt behind them in the log would still take an element.
#[derive(Debug)]
pub enum Phase {
    /// Its next request is the first empty read. It returns to this phase if an empty read fails.
    BeforeFirstRead,
    /// Its next request is the second empty read.
    BeforeSecondRead,
    /// Its next request is its first attempt. A waiter that needs no empty reads begins here.
    BeforeFirstAttempt,
    /// It makes attempts, and none has returned nil yet.
    Attempting,
    /// An attempt has returned nil, and the waiter is in the queues with these queries.
    Queued(Vec<Call>),
}

impl Phase {
    /// Whether the first attempt is still to come.
    pub fn is_starting(&self) -> bool {
        matches!(self, Self::BeforeFirstRead | Self::BeforeSecondRead | Self::BeforeFirstAttempt)
    }

    pub fn is_queued(&self) -> bool {
        matches!(self, Self::Queued(_))
    }
}

/// A client in a blocking command.
#[derive(Debug)]
pub struct Waiter {
    pub ticket: Ticket,
    pub place: QueuePosition,
    pub call: Call,
    pub consistency: Consistency,
    pub auth: AuthContext,
    pub phase: Phase,
    /// The end of its timeout. Unblocking moves it to the beginning of time.
    pub deadline: Time,
    /// The time of its next attempt or of its end; `None` while an attempt is in flight.
    pub timer: Option<Time>,
    /// The way in which it ends at its deadline.
    pub ending: Unblock,
    /// Whether its client has hung up, or its node closes the connection because it stops.
    pub has_left: bool,
    /// The last entry that an attempt has seen.
    pub seen: EntryId,
    /// The time of its last nil, and that of the next look for entries to claim.
    pub nil_at: Time,
    pub looks_at: Option<Time>,
    /// Whether its last attempt was refused with BUSY.
    pub was_busy: bool,
}

/// Moves a waiter in a schedule. `own` is the waiter's copy of its time there.
fn reschedule(
    schedule: &mut BTreeSet<(Time, QueuePosition)>,
    place: QueuePosition,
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

fn empty_read() -> Request {
    Request::Run { batch: Batch::default(), consistency: Consistency::Stale, session: None }
}

impl Waiter {
    pub fn set_timer(&mut self, timers: &mut BTreeSet<(Time, QueuePosition)>, at: Option<Time>) {
        reschedule(timers, self.place, &mut self.timer, at);
    }

    pub fn set_look(&mut self, looks: &mut BTreeSet<(Time, QueuePosition)>, at: Option<Time>) {
        reschedule(looks, self.place, &mut self.looks_at, at);
    }

    /// Whether its client no longer wants an element.
    pub fn is_unblocked(&self) -> bool {
        self.deadline == Time::ZERO
    }

    /// Whether it awaits the reply to an attempt or to an empty read.
    pub fn has_request_in_flight(&self) -> bool {
        self.timer.is_none()
    }

    /// Makes it attempt in this turn, unless it is about to anyway.
    pub fn wake(&mut self, timers: &mut BTreeSet<(Time, QueuePosition)>) {
        if self.timer == Some(self.deadline) {
            self.set_timer(timers, Some(Time::ZERO));
        }
    }

    /// Returns its next request: an empty read while its start is delayed, and then the command.
    pub fn attempt(&mut self) -> Request {
        match self.phase {
            Phase::BeforeFirstRead => {
                self.phase = Phase::BeforeSecondRead;
                return empty_read();
            }
            Phase::BeforeSecondRead => {
                self.phase = Phase::BeforeFirstAttempt;
                return empty_read();
            }
            Phase::BeforeFirstAttempt => self.phase = Phase::Attempting,
            Phase::Attempting | Phase::Queued(_) => {}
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
        self.was_busy && !self.phase.is_queued() && !self.is_unblocked()
    }

    /// Whether its timeout allows another request at `now`.
    pub fn has_time_left(&self, now: Time) -> bool {
        now < self.deadline || self.outwaits_leader()
    }

    /// The reply if it gets no element. Nil would be a guess if no attempt was executed.
    pub fn last_reply(&self) -> Reply {
        let is_guess = !self.phase.is_queued() && !self.is_unblocked();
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
