//! The clients of this node that are in a blocking command.
//!
//! A waiter touches the data only by *attempts*, which are ordinary requests. Any reply but nil ends
//! its command. After the first nil, it joins a queue of each of its keys. When a key changes, the
//! *query* of each queue counts the waiters that the key can serve, and the oldest ones make another
//! attempt. A waiter that loses against another node keeps its place.
//!
//! An attempt under way may take an element, so even a timeout waits for its outcome. It also waits
//! until a busy leader has executed one attempt, because an error ends some workers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;

use crate::acl::Claim;
use crate::group::requests::pending::{NO_LEADER, PendingRequest};
use crate::group::{Group, Input, Ticket};
use crate::mutants::{self, Mutant};
use crate::raft::{EntryId, Time};
use crate::request::event::Event;
use crate::request::shards::ELSEWHERE;
use crate::request::{
    Answer, Batch, Call, Command, Consistency, ErrorKind, Key, Reply, Request, Value,
};
use crate::types::Unblock;

/// The memory that all queued waiters may take. Each of their keys counts [`KEY_BYTES`] besides.
const MAX_BYTES: usize = 256 << 20;
const KEY_BYTES: usize = 1 << 10;

/// A turn checks this many keys, and handles as many timers.
const STEPS_PER_TURN: usize = 1024;

/// The pause after an attempt that was refused.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// If a key has waiters, two empty reads precede the first attempt. They end once the connection's
/// earlier requests have ended, and once this node has applied them. Without this, a client that
/// pipelines a push and a pop would always take its own element, and starve the older waiters.
///
/// So they do if earlier requests are under way. The client may hang up while these take long, and an
/// attempt behind them in the log would still take an element.
const DELAYED_START: u8 = 3;

/// A waiter's number in the order of arrival, and its connection.
type Place = (u64, u64);

#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    place: Place,
    call: Call,
    consistency: Consistency,
    claim: Claim,
    deadline: Time,
    /// The time of its next attempt or of its end; `None` while an attempt is under way.
    timer: Option<Time>,
    /// The way in which it ends at its deadline.
    ending: Unblock,
    /// The queries of its queues. There are none before the first nil.
    queries: Vec<Call>,
    /// The number of requests that it has yet to make, up to and including its first attempt.
    starts_in: u8,
    /// Whether its last attempt was refused with BUSY.
    was_busy: bool,
}

impl Waiter {
    fn set_timer(&mut self, timers: &mut BTreeSet<(Time, Place)>, at: Option<Time>) {
        if let Some(old) = std::mem::replace(&mut self.timer, at) {
            timers.remove(&(old, self.place));
        }
        timers.extend(at.map(|at| (at, self.place)));
    }

    fn attempt(&mut self) -> Request {
        self.starts_in = self.starts_in.saturating_sub(1);
        if self.starts_in > 0 {
            let (batch, consistency) = (Batch::default(), Consistency::Stale);
            return Request::Run { batch, consistency, session: None };
        }
        let calls = [self.call.clone()].into_iter().chain(self.call.last_ids());
        let batch = Batch::all(calls.map(Command::Call).collect());
        Request::Run { batch, consistency: self.consistency, session: None }
    }

    /// Whether it goes on beyond its deadline, because a busy leader has refused all its attempts.
    fn outwaits_leader(&self) -> bool {
        self.was_busy && self.queries.is_empty() && self.deadline != Time::ZERO
    }

    /// The reply if it gets no element. Nil would be a guess if no attempt was executed.
    fn last_reply(&self) -> Reply {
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

/// The waiters that have the same query, such as those of one consumer group.
#[derive(Debug)]
struct Queue {
    query: Batch,
    places: BTreeSet<Place>,
}

/// All waiters. A turn visits only those whose keys have changed or whose timers are due.
#[derive(Debug, Default)]
pub struct Waiters {
    /// The time of the present turn.
    pub now: Time,
    by_connection: HashMap<u64, Waiter, FixedState>,
    /// The queues of each key, by the words of their queries.
    queues: HashMap<Key, BTreeMap<Vec<Bytes>, Queue>, FixedState>,
    /// The keys whose queries have to be asked, once this node has applied that entry.
    to_check: BTreeSet<(EntryId, Key)>,
    timers: BTreeSet<(Time, Place)>,
    /// The connections whose end is among the inputs of this turn.
    ending: BTreeSet<u64>,
    arrivals: u64,
    /// The number of waiters in queues, and their memory.
    queued: u64,
    bytes: usize,
}

fn key_of(query: &Call) -> &Key {
    &query.keys()[0].0
}

fn name_of(query: &Call) -> Vec<Bytes> {
    (0..query.words().len()).map(|i| query.words().bytes(i)).collect()
}

fn size_bytes(call: &Call, queries: &[Call]) -> usize {
    let sizes = queries.iter().map(|query| KEY_BYTES + query.words().size_bytes());
    call.words().size_bytes() + sizes.sum::<usize>()
}

impl Waiters {
    /// `seed` keeps clients from choosing keys whose hashes collide.
    pub fn new(seed: u64) -> Self {
        Self { queues: HashMap::with_hasher(FixedState::with_seed(seed)), ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.by_connection.is_empty()
    }

    /// The numbers of queued waiters and of their keys.
    pub fn counts(&self) -> (u64, u64) {
        (self.queued, self.queues.len() as u64)
    }

    /// Looks ahead for the connections that end within these inputs, so that none of them begins a
    /// blocking command in the inputs before its end.
    pub fn look_ahead(&mut self, inputs: &[Input]) {
        self.ending.clear();
        for input in inputs {
            if let Input::Unblock(connection, Unblock::Close)
            | Input::ConnectionClosed { connection } = input
            {
                self.ending.insert(*connection);
            }
        }
    }

    /// If a request may block, adds its waiter and returns the first attempt. The connection sends
    /// no further request before the reply. `is_behind` tells whether an earlier one has none yet.
    #[inline]
    pub fn add(
        &mut self,
        ticket: Ticket,
        request: &Request,
        claim: &Claim,
        is_behind: impl FnOnce() -> bool,
    ) -> Option<Request> {
        let (call, timeout) = claim.blocking_call(request)?;
        let &Request::Run { consistency, .. } = request else { return None };
        let competes = || call.keys().iter().any(|it| self.queues.contains_key(&it.0));
        let is_delayed = call.is_write() && (competes() || is_behind());
        self.arrivals += 1;
        let waiter = Waiter {
            ticket,
            place: (self.arrivals, ticket.connection),
            call: call.clone(),
            consistency,
            claim: claim.clone(),
            deadline: self.now + timeout,
            timer: None,
            ending: Unblock::Timeout,
            queries: Vec::new(),
            starts_in: if is_delayed { DELAYED_START } else { 1 },
            was_busy: false,
        };
        let attempt = self.by_connection.try_insert(ticket.connection, waiter).ok()?.attempt();
        if self.ending.contains(&ticket.connection) {
            self.unblock(ticket.connection, Unblock::Close);
        }
        Some(attempt)
    }

    /// Returns the request of each waiter, with the time at which it ends.
    pub fn requests(&self) -> impl Iterator<Item = PendingRequest> {
        self.by_connection.values().map(|it| {
            let request = Request::run(Command::Call(it.call.clone()));
            PendingRequest::new(it.ticket, request, it.claim.clone(), it.deadline)
        })
    }

    /// Whether this is the ticket of a waiter.
    #[inline]
    pub fn has(&self, ticket: Ticket) -> bool {
        self.by_connection.get(&ticket.connection).is_some_and(|it| it.ticket == ticket)
    }

    /// Whether this is the ticket of a waiter whose client no longer wants an element.
    pub fn is_unblocked(&self, ticket: Ticket) -> bool {
        self.has(ticket) && self.by_connection[&ticket.connection].deadline == Time::ZERO
    }

    /// Whether this is the ticket of a waiter whose connection ends. No attempt may begin for it.
    #[inline]
    pub fn is_abandoned(&self, ticket: Ticket) -> bool {
        if mutants::on(Mutant::AttemptAfterHangUp) {
            return false;
        }
        let waiter = self.by_connection.get(&ticket.connection);
        waiter.is_some_and(|waiter| waiter.ticket == ticket && waiter.ending == Unblock::Close)
    }

    /// Takes the reply to an attempt, which has seen the log up to `seen`. Returns the reply for the
    /// client if the command ends.
    pub fn on_reply(&mut self, connection: u64, mut reply: Reply, seen: EntryId) -> Option<Reply> {
        let waiter = self.by_connection.get_mut(&connection)?;
        if waiter.starts_in > 0 && matches!(reply, Reply::Answers(_)) {
            waiter.set_timer(&mut self.timers, Some(self.now));
            return None;
        }
        waiter.was_busy = matches!(reply, Reply::Error(ErrorKind::Busy, _));
        let ends_at = if waiter.outwaits_leader() { Time::MAX } else { waiter.deadline };
        // If an empty read has timed out, the earlier requests may still be under way.
        let starts_again = waiter.starts_in > 0 && self.now < ends_at;
        waiter.starts_in = if starts_again { DELAYED_START } else { 0 };
        let is_queued = !waiter.queries.is_empty();
        if let Reply::Answers(answers) = &mut reply
            && answers.len() == 2
            && let Some(Answer::Value(ids)) = answers.pop()
            && let Some(call) = waiter.call.with_last_ids(ids)
        {
            waiter.call = call;
        }
        let is_nil = |it: &Answer| matches!(it, Answer::Value(Value::Null | Value::NullList));
        let is_nil = matches!(&reply, Reply::Answers(answers) if answers.iter().all(is_nil));
        let retry_at = match reply {
            Reply::Error(ErrorKind::NoLeader, _) => self.now + RETRY_AFTER,
            Reply::Error(ErrorKind::Busy, ref why) if why != ELSEWHERE => self.now + RETRY_AFTER,
            Reply::Error(ErrorKind::DiskFull, _) if is_queued => self.now + RETRY_AFTER,
            _ if is_nil => Time::MAX,
            _ => return self.remove(connection, seen).and(Some(reply)),
        };
        if is_nil && !is_queued {
            let queries = waiter.call.queries();
            let bytes = self.bytes + size_bytes(&waiter.call, &queries);
            if bytes > MAX_BYTES {
                let limit = format!("blocked clients exceed the limit of {MAX_BYTES} bytes");
                let error =
                    Reply::Error(ErrorKind::Refused, format!("{limit}: block on fewer keys"));
                return self.remove(connection, seen).and(Some(error));
            }
            for query in &queries {
                let batch = || Batch::of(Command::Call(query.clone()));
                let queue =
                    self.queues.entry(key_of(query).clone()).or_default().entry(name_of(query));
                let queue =
                    queue.or_insert_with(|| Queue { query: batch(), places: BTreeSet::new() });
                queue.places.insert(waiter.place);
            }
            (waiter.queries, self.bytes, self.queued) = (queries, bytes, self.queued + 1);
        }
        waiter.set_timer(&mut self.timers, Some(retry_at.min(ends_at)));
        if is_nil {
            // This node may have applied a later push already, or may not have the last pop yet.
            self.to_check.extend(waiter.queries.iter().map(|it| (seen, key_of(it).clone())));
        }
        None
    }

    /// Removes the waiter of a connection, and returns its ticket. The waiters behind it get their
    /// chance once `seen` is applied.
    pub fn remove(&mut self, connection: u64, seen: EntryId) -> Option<Ticket> {
        let mut waiter = self.by_connection.remove(&connection)?;
        waiter.set_timer(&mut self.timers, None);
        if !waiter.queries.is_empty() {
            self.queued -= 1;
            self.bytes -= size_bytes(&waiter.call, &waiter.queries);
        }
        for query in &waiter.queries {
            let (key, name) = (key_of(query), name_of(query));
            let Some(queues) = self.queues.get_mut(key) else { continue };
            let leaves_empty =
                |it: &mut Queue| it.places.remove(&waiter.place) && it.places.is_empty();
            if !queues.get_mut(&name).is_some_and(leaves_empty) {
                self.to_check.insert((seen, key.clone()));
            } else if queues.remove(&name).is_some() && queues.is_empty() {
                self.queues.remove(key);
            }
        }
        Some(waiter.ticket)
    }

    /// Ends the command of a connection as soon as it has no attempt under way.
    pub fn unblock(&mut self, connection: u64, how: Unblock) {
        if let Some(waiter) = self.by_connection.get_mut(&connection) {
            waiter.deadline = Time::ZERO;
            if waiter.ending != Unblock::Close {
                waiter.ending = how;
            }
            waiter.set_timer(&mut self.timers, waiter.timer.and(Some(Time::ZERO)));
        }
    }

    /// Notes the keys that may have changed. A node that can't follow the log sends its waiters away.
    pub fn on_events(&mut self, events: &[Event]) {
        if events.contains(&Event::Stalled) {
            self.to_check.clear();
            let all: Vec<u64> = self.by_connection.keys().copied().collect();
            all.into_iter().for_each(|connection| self.unblock(connection, Unblock::Close));
        }
        for event in events {
            if let Event::Changed(key) = event
                && self.queues.contains_key(key)
            {
                self.to_check.insert((EntryId::ZERO, key.clone()));
            }
        }
        if events.iter().any(|event| matches!(event, Event::Flushed(_) | Event::Gap)) {
            self.to_check.extend(self.queues.keys().map(|key| (EntryId::ZERO, key.clone())));
        }
    }

    /// Ends the commands whose time is up, and returns the attempts that are due, the oldest first.
    pub fn advance(
        &mut self,
        group: &Group,
        replies: &mut Vec<(Ticket, Reply)>,
    ) -> Vec<(Ticket, Request, Claim)> {
        let mut attempts = Vec::new();
        (0..STEPS_PER_TURN).try_for_each(|_| self.check_next_key(group));
        if mutants::on(Mutant::TimeoutIgnoresAttempt) {
            let late = self
                .by_connection
                .values_mut()
                .filter(|it| it.deadline <= self.now && it.starts_in == 0);
            late.for_each(|it| it.set_timer(&mut self.timers, Some(Time::ZERO)));
        }
        for _ in 0..STEPS_PER_TURN {
            let Some(&(_, (_, connection))) = self.timers.first().filter(|it| it.0 <= self.now)
            else {
                break;
            };
            let waiter = self.by_connection.get_mut(&connection).expect("a timer has a waiter");
            // Even the shortest timeout leaves time for one attempt, unless the client is gone.
            let needs_attempt = waiter.starts_in > 0 && waiter.ending != Unblock::Close;
            let needs_attempt = if mutants::on(Mutant::AttemptAfterHangUp) {
                waiter.starts_in > 0
            } else {
                needs_attempt
            };
            if waiter.deadline <= self.now && !needs_attempt && !waiter.outwaits_leader() {
                replies.push((waiter.ticket, waiter.last_reply()));
                self.remove(connection, EntryId::ZERO);
            } else {
                waiter.set_timer(&mut self.timers, None);
                attempts.push((waiter.ticket, waiter.attempt(), waiter.claim.clone()));
            }
        }
        attempts
    }

    fn can_check(&self, group: &Group) -> bool {
        self.to_check.first().is_some_and(|(seen, _)| *seen <= group.applied())
            && !group.fsm().is_applying()
            && !group.raft().is_loading()
    }

    /// Wakes as many waiters as a key can serve, counting those that have an attempt under way.
    fn check_next_key(&mut self, group: &Group) -> Option<()> {
        let (_, key) = self.can_check(group).then(|| self.to_check.pop_first())??;
        for Queue { query, places } in self.queues.get(&key).into_iter().flat_map(BTreeMap::values)
        {
            // A key of another type gives an error, and wakes no waiter.
            let count = match group.fsm().query(query, 0) {
                Reply::Answers(it) if let [Answer::Value(Value::Integer(count))] = it[..] => count,
                // The refusal of their attempts sends the waiters to the slot's next owner.
                _ if group.fsm().refuses(query) => i64::MAX,
                _ => continue,
            };
            for (_, connection) in places.iter().take(count as usize) {
                let waiter = self.by_connection.get_mut(connection).expect("a place has a waiter");
                if waiter.timer == Some(waiter.deadline) {
                    waiter.set_timer(&mut self.timers, Some(Time::ZERO));
                }
            }
        }
        Some(())
    }

    /// The time at which [`Self::advance`] has more to do.
    pub fn wake_at(&self, group: &Group) -> Option<Time> {
        let timer = self.timers.first().map(|&(at, _)| at.max(self.now));
        let check = self.can_check(group).then_some(self.now);
        check.or(timer)
    }
}
