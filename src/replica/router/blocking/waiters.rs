//! The clients of this node that are in a blocking command.
//!
//! A waiter touches the data only by *attempts*, which are ordinary requests. Any reply but nil ends
//! its command. After the first nil, it joins a queue of each of its keys. When a key changes, the
//! *query* of each queue counts the waiters that the key can serve, and the oldest ones make another
//! attempt. The leader orders the attempts of all nodes; see [`fairness`](super::fairness). A
//! waiter that loses against another node keeps its place.
//!
//! An XREAD takes nothing, so it is answered right after the entry that it waits for. A later attempt
//! would miss what the next entries delete.
//!
//! An attempt in flight may take an element, so even a timeout waits for its outcome. It also waits
//! until a busy leader has executed one attempt, because some workers exit on an error.
//!
//! No attempt begins once the client has hung up. A pop waits for the earlier requests of its
//! connection, so that it isn't in the log while these take long. No element is pushed back for a
//! client that has gone: a write to a socket proves no delivery, and a paused node could double the
//! token of a lock.

use std::collections::BTreeSet;
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::idle_entries::{self, FIRST_LOOK_AFTER, Look};
use super::wait_queues::{QueuePosition, Selection, WaitQueues, count_in, size_bytes};
use super::waiter::{Phase, Waiter};
use crate::acl::AuthContext;
use crate::raft::{EntryId, Time};
use crate::replica::group::requests::between_entries::BetweenEntries;
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::group::{Group, Input, Now, RequestSource, Ticket};
use crate::request::event::Event;
use crate::request::released::Reason;
use crate::request::{Answer, Batch, Command, ErrorKind, Key, Reply, Request, Value};
use crate::types::Unblock;

/// The memory that all queued waiters may take.
const MAX_BYTES: usize = 256 << 20;

/// A turn makes this many reads between entries. Further readers make an ordinary attempt.
const READS_PER_TURN: usize = 8192;

/// A turn checks this many selections of queues, and handles as many timers.
const STEPS_PER_TURN: usize = 1024;

/// A turn looks for entries to claim for this many waiters.
const LOOKS_PER_TURN: usize = 16;

/// The pause after an attempt that was refused.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// All waiters. A turn visits only those whose keys have changed or whose timers are due.
#[derive(Debug, Default)]
pub struct Waiters {
    /// The time of the present turn.
    now: Time,
    /// The connections whose command has ended in this turn, and never waited for a key.
    served_at_once: Vec<u64>,
    by_connection: HashMap<u64, Waiter, FixedState>,
    queues: WaitQueues,
    /// The queues whose queries have to be asked, once this node has applied that entry. A change of a
    /// key selects all of its queues. A waiter selects only its own, because a stream may have a
    /// queue for each of thousands of waiters.
    to_check: BTreeSet<(EntryId, Selection)>,
    timers: BTreeSet<(Time, QueuePosition)>,
    looks: BTreeSet<(Time, QueuePosition)>,
    /// The connections whose end is among the inputs of this turn.
    ending: BTreeSet<u64>,
    arrivals: u64,
    /// The number of reads between entries in this turn.
    reads: usize,
    /// The number of waiters in queues, and their memory.
    queued: u64,
    bytes: usize,
}

/// Whether an attempt has found nothing.
pub fn is_nil(reply: &Reply) -> bool {
    let is_nil = |answer: &Answer| matches!(answer, Answer::Value(Value::Null | Value::NullList));
    matches!(reply, Reply::Answers(answers) if answers.iter().all(is_nil))
}

/// Whether a waiter in this phase repeats a request that has this reply.
fn is_repeated(reply: &Reply, phase: &Phase) -> bool {
    let Reply::Error(kind, _) = reply else { return false };
    match (kind, reply.reason()) {
        // The sharding layer repeats the command at the shard that has the key.
        (ErrorKind::Busy, Some(Reason::Elsewhere)) => false,
        (ErrorKind::Busy | ErrorKind::NoLeader, _) => true,
        (ErrorKind::DiskFull, _) => phase.is_queued(),
        _ => false,
    }
}

fn too_many_waiters() -> Reply {
    let limit = format!("blocked clients exceed the limit of {MAX_BYTES} bytes");
    Reply::Error(ErrorKind::Refused, format!("{limit}: block on fewer keys"))
}

/// Whether queries may read the node's state now.
fn is_whole(group: &Group) -> bool {
    !group.fsm().is_applying() && !group.raft().is_loading()
}

impl Waiters {
    /// `seed` keeps clients from choosing keys whose hashes collide.
    pub fn new(seed: u64) -> Self {
        Self { queues: WaitQueues::new(seed), ..Self::default() }
    }

    pub fn begin_turn(&mut self, now: Time) {
        self.now = now;
        self.served_at_once.clear();
    }

    /// The connections whose command has ended in this turn, and never waited for a key.
    pub fn served_at_once(&self) -> &[u64] {
        &self.served_at_once
    }

    pub fn is_empty(&self) -> bool {
        self.by_connection.is_empty()
    }

    /// The numbers of queued waiters and of their keys.
    pub fn counts(&self) -> (u64, u64) {
        (self.queued, self.queues.keys().len() as u64)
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
        auth: &AuthContext,
        is_behind: impl FnOnce() -> bool,
    ) -> Option<Request> {
        let (call, timeout) = auth.blocking_call(request)?;
        let &Request::Run { consistency, .. } = request else { return None };
        let is_delayed = call.is_write() && (self.queues.has_any_of(call) || is_behind());

        self.arrivals += 1;
        let waiter = Waiter {
            ticket,
            place: QueuePosition { arrival: self.arrivals, connection: ticket.connection },
            call: call.clone(),
            consistency,
            auth: auth.clone(),
            phase: if is_delayed { Phase::BeforeFirstRead } else { Phase::BeforeFirstAttempt },
            deadline: self.now + timeout,
            timer: None,
            ending: Unblock::Timeout,
            has_left: false,
            seen: EntryId::ZERO,
            nil_at: Time::ZERO,
            looks_at: None,
            was_busy: false,
        };

        let waiter = self.by_connection.try_insert(ticket.connection, waiter).ok()?;
        let attempt = waiter.attempt();
        if self.ending.contains(&ticket.connection) {
            self.unblock(ticket.connection, Unblock::Close);
        }
        Some(attempt)
    }

    /// Returns the request of each waiter, with the time at which it ends.
    pub fn requests(&self) -> impl Iterator<Item = PendingRequest> {
        self.by_connection.values().map(|waiter| {
            let request = Request::run(Command::Call(waiter.call.clone()));
            PendingRequest::new(waiter.ticket, request, waiter.auth.clone(), waiter.deadline)
        })
    }

    /// Whether this is the ticket of a waiter.
    #[inline]
    pub fn has(&self, ticket: Ticket) -> bool {
        self.by_connection.get(&ticket.connection).is_some_and(|waiter| waiter.ticket == ticket)
    }

    /// Whether this is the ticket of a waiter that has found nothing, and has a place in the queues.
    pub fn is_queued(&self, ticket: Ticket) -> bool {
        self.has(ticket) && self.by_connection[&ticket.connection].phase.is_queued()
    }

    /// Whether this is the ticket of a waiter whose client no longer wants an element.
    pub fn is_unblocked(&self, ticket: Ticket) -> bool {
        self.has(ticket) && self.by_connection[&ticket.connection].is_unblocked()
    }

    /// Whether this is the ticket of a waiter whose connection ends. No attempt may begin for it.
    #[inline]
    pub fn is_abandoned(&self, ticket: Ticket) -> bool {
        let waiter = self.by_connection.get(&ticket.connection);
        waiter.is_some_and(|waiter| waiter.ticket == ticket && waiter.ending == Unblock::Close)
    }

    /// Whether this is the ticket of a waiter whose client would still get an element.
    pub fn awaits_element(&self, ticket: Ticket) -> bool {
        let waiter = self.by_connection.get(&ticket.connection);
        waiter.is_some_and(|waiter| waiter.ticket == ticket && !waiter.has_left)
    }

    /// Takes the reply to an attempt, which has seen the log up to `seen`. Returns the reply for the
    /// client if the command ends.
    pub fn on_reply(&mut self, connection: u64, mut reply: Reply, seen: EntryId) -> Option<Reply> {
        let waiter = self.by_connection.get_mut(&connection)?;
        // An empty read of a delayed start has ended, so the next request is due.
        if waiter.phase.is_starting() && matches!(reply, Reply::Answers(_)) {
            waiter.set_timer(&mut self.timers, Some(self.now));
            return None;
        }

        waiter.was_busy = matches!(reply, Reply::Error(ErrorKind::Busy, _));
        // If an empty read has timed out, the earlier requests may still be in flight.
        if waiter.phase.is_starting() {
            let starts_again = waiter.has_time_left(self.now);
            waiter.phase = if starts_again { Phase::BeforeFirstRead } else { Phase::Attempting };
        }

        // An attempt of XREAD also asks for the last ids of its streams, which later attempts use.
        waiter.take_last_ids(&mut reply);

        // A refused attempt is repeated, a nil waits for a change, and any other reply is final.
        if is_repeated(&reply, &waiter.phase) {
            let mut due_at = self.now + RETRY_AFTER;
            if !waiter.outwaits_leader() {
                due_at = due_at.min(waiter.deadline);
            }
            waiter.set_timer(&mut self.timers, Some(due_at));
            return None;
        }
        if is_nil(&reply) {
            return self.on_nil(connection, seen);
        }

        // After an error, the sharding layer may repeat the command, which may then wait.
        if !waiter.phase.is_queued() && matches!(reply, Reply::Answers(_)) {
            self.served_at_once.push(connection);
        }
        self.remove(connection, seen);
        Some(reply)
    }

    /// Lets a waiter that has found nothing wait for a change of its keys. Returns the error for its
    /// client if the queues have no room for it.
    fn on_nil(&mut self, connection: u64, seen: EntryId) -> Option<Reply> {
        let waiter = self.by_connection.get_mut(&connection)?;
        // The first nil puts the waiter into the queues of its keys.
        if !waiter.phase.is_queued() {
            let queries = waiter.call.queries();
            let bytes = self.bytes + size_bytes(&waiter.call, &queries);
            if bytes > MAX_BYTES {
                self.remove(connection, seen);
                return Some(too_many_waiters());
            }
            for query in &queries {
                self.queues.join(query, waiter.place);
            }
            waiter.phase = Phase::Queued(queries);
            self.bytes = bytes;
            self.queued += 1;
        }

        waiter.set_timer(&mut self.timers, Some(waiter.deadline));
        waiter.seen = seen;
        waiter.nil_at = self.now;
        // Stream entries can become idle enough to be claimed without any write to their key.
        if !waiter.call.due_queries().is_empty() {
            waiter.set_look(&mut self.looks, Some(self.now + FIRST_LOOK_AFTER));
        }

        // This node may have applied a later push already, or may not have the last pop yet.
        if let Phase::Queued(queries) = &waiter.phase {
            self.to_check.extend(queries.iter().map(|query| (seen, Selection::of_query(query))));
        }
        None
    }

    /// Removes the waiter of a connection. The waiters behind it get their chance once `seen` is
    /// applied.
    pub fn remove(&mut self, connection: u64, seen: EntryId) {
        let Some(mut waiter) = self.by_connection.remove(&connection) else { return };
        waiter.set_timer(&mut self.timers, None);
        waiter.set_look(&mut self.looks, None);

        let Phase::Queued(queries) = &waiter.phase else { return };
        self.queued -= 1;
        self.bytes -= size_bytes(&waiter.call, queries);
        for query in queries {
            let has_others = self.queues.leave(query, waiter.place);
            if has_others {
                self.to_check.insert((seen, Selection::of_query(query)));
            }
        }
    }

    /// Ends the command of a connection because the front end asks for that.
    pub fn unblock(&mut self, connection: u64, how: Unblock) {
        // A node without a leader sends the clients of other shards away, although they still wait.
        // Their own nodes end their connections.
        if let Some(waiter) = self.by_connection.get_mut(&connection)
            && RequestSource::of(connection) == RequestSource::Client
        {
            waiter.has_left |= how == Unblock::Close;
        }
        self.end_soon(connection, how);
    }

    /// Ends the command of a connection as soon as it has no attempt in flight.
    fn end_soon(&mut self, connection: u64, how: Unblock) {
        let Some(waiter) = self.by_connection.get_mut(&connection) else { return };
        waiter.deadline = Time::ZERO;
        if waiter.ending != Unblock::Close {
            waiter.ending = how;
        }
        if !waiter.has_request_in_flight() {
            waiter.set_timer(&mut self.timers, Some(Time::ZERO));
        }
    }

    /// Answers the waiters in XREAD for which the entry that was just applied has added something.
    /// `claim` says whether there is memory for a reply of a size. If not, an attempt waits for it.
    pub fn serve_readers(
        &mut self,
        state: &mut BetweenEntries,
        mut claim: impl FnMut(Ticket, usize) -> bool,
        replies: &mut Vec<(Ticket, Reply)>,
    ) {
        if self.queued == 0 {
            return;
        }

        for event in state.events() {
            let Event::Changed(key) = event else { continue };
            for connection in self.ready_readers(key, state) {
                // A reader that names a stream twice is in two of its queues.
                let Some(waiter) = self.by_connection.get(&connection) else { continue };
                let is_idle = !waiter.has_request_in_flight() && !waiter.is_unblocked();
                if !is_idle || waiter.seen > state.entry() {
                    continue;
                }

                let batch = Batch::of(Command::Call(waiter.call.clone()));
                if let Some(reply @ Reply::Answers(_)) = state.read(&batch, &waiter.auth)
                    && !is_nil(&reply)
                    && claim(waiter.ticket, reply.size_bytes())
                {
                    replies.push((waiter.ticket, reply));
                    self.remove(connection, EntryId::ZERO);
                }
            }
        }
    }

    /// The connections of the readers that a key can serve, as far as this turn has reads left.
    fn ready_readers(&mut self, key: &Key, state: &mut BetweenEntries) -> Vec<u64> {
        let mut readers = Vec::new();
        for queue in self.queues.of_key(key) {
            if self.reads >= READS_PER_TURN {
                break;
            }
            self.reads += 1;

            let is_reader =
                |place: &QueuePosition| !self.by_connection[&place.connection].call.is_write();
            if !queue.places.first().is_some_and(is_reader) {
                continue;
            }
            let reply = state.read(&queue.query, &AuthContext::OF_NODE);
            if reply.is_some_and(|reply| count_in(&reply) > 0) {
                let places = queue.places.iter().take(READS_PER_TURN - self.reads);
                self.reads += places.len();
                readers.extend(places.map(|place| place.connection));
            }
        }
        readers
    }

    /// Notes the keys that may have changed. A node that can't follow the log sends its waiters away.
    pub fn on_events(&mut self, events: &[Event]) {
        if events.contains(&Event::Stalled) {
            self.to_check.clear();
            for connection in Vec::from_iter(self.by_connection.keys().copied()) {
                self.end_soon(connection, Unblock::Close);
            }
        }

        for event in events {
            if let Event::Changed(key) | Event::Removed(key) = event
                && self.queues.has(key)
            {
                self.to_check.insert((EntryId::ZERO, Selection::of_key(key)));
            }
        }

        if events.iter().any(|event| matches!(event, Event::Flushed(_) | Event::Gap)) {
            self.to_check
                .extend(self.queues.keys().map(|key| (EntryId::ZERO, Selection::of_key(key))));
        }
    }

    /// Ends the commands whose time is up, and returns the attempts that are due, the oldest first.
    pub fn expire_and_wake(
        &mut self,
        group: &Group,
        now: Now,
        replies: &mut Vec<(Ticket, Reply)>,
    ) -> Vec<(Ticket, Request, AuthContext)> {
        self.reads = 0;
        self.check_keys(group);
        self.take_looks(group, now);

        let mut attempts = Vec::new();
        for _ in 0..STEPS_PER_TURN {
            let Some(&(at, QueuePosition { connection, .. })) = self.timers.first() else { break };
            if at > self.now {
                break;
            }

            let waiter = self.by_connection.get_mut(&connection).expect("a timer has a waiter");
            // Even the shortest timeout leaves time for one attempt, unless the client is gone.
            let needs_attempt = waiter.phase.is_starting() && waiter.ending != Unblock::Close;
            if !needs_attempt && !waiter.has_time_left(self.now) {
                replies.push((waiter.ticket, waiter.last_reply()));
                self.remove(connection, EntryId::ZERO);
            } else {
                waiter.set_timer(&mut self.timers, None);
                attempts.push((waiter.ticket, waiter.attempt(), waiter.auth.clone()));
            }
        }
        attempts
    }

    fn can_check(&self, group: &Group) -> bool {
        self.to_check.first().is_some_and(|(seen, _)| *seen <= group.applied()) && is_whole(group)
    }

    /// Wakes as many waiters as each changed key can serve, counting those with an attempt in flight.
    fn check_keys(&mut self, group: &Group) {
        for _ in 0..STEPS_PER_TURN {
            if !self.can_check(group) {
                return;
            }

            let Some((_, selection)) = self.to_check.pop_first() else { return };
            for queue in self.queues.selected(&selection) {
                for QueuePosition { connection, .. } in
                    queue.places.iter().take(queue.servable(group))
                {
                    let waiter =
                        self.by_connection.get_mut(connection).expect("a place has a waiter");
                    waiter.wake(&mut self.timers);
                }
            }
        }
    }

    /// Wakes the waiters whose look is due, if they could claim an entry.
    fn take_looks(&mut self, group: &Group, now: Now) {
        for _ in 0..LOOKS_PER_TURN {
            let Some(&(at, place)) = self.looks.first() else { return };
            if at > now.time || !is_whole(group) {
                return;
            }

            let waiter =
                self.by_connection.get_mut(&place.connection).expect("a look has a waiter");
            let since_nil = now.time.since(waiter.nil_at);
            match idle_entries::look(group, &waiter.call, group.log_time_ms(now), since_nil) {
                Look::Due => {
                    waiter.set_look(&mut self.looks, None);
                    waiter.wake(&mut self.timers);
                }
                Look::Later(wait) => waiter.set_look(&mut self.looks, Some(now.time + wait)),
            }
        }
    }

    /// The time at which [`Self::expire_and_wake`] has more to do.
    pub fn wake_at(&self, group: &Group) -> Option<Time> {
        let timer = self.timers.first().map(|&(at, _)| at.max(self.now));
        let check = self.can_check(group).then_some(self.now);
        let look = self.looks.first().filter(|_| is_whole(group)).map(|&(at, _)| at.max(self.now));
        check.into_iter().chain(timer).chain(look).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Calls;
    use crate::request::Call;

    const GROUPS: u64 = 50;

    /// Lets a connection find nothing for its consumer group.
    fn wait(waiters: &mut Waiters, connection: u64, group: u64) {
        let line = format!("XREADGROUP GROUP {group} me BLOCK 0 STREAMS events >");
        let call = Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap();
        let auth = AuthContext { calls: Calls::One(call.declaration()), ..AuthContext::default() };
        let ticket = Ticket { connection, number: 1 };
        waiters.add(ticket, &Request::run(Command::Call(call)), &auth, || false).unwrap();

        // The entries differ, so that no two checks are merged.
        assert!(waiters.on_nil(connection, EntryId::new(1, connection)).is_none());
    }

    /// Takes the checks that are due, and counts the queries that they ask.
    fn take_queries(waiters: &mut Waiters) -> u64 {
        let checks = std::mem::take(&mut waiters.to_check);
        checks.iter().flat_map(|(_, selection)| waiters.queues.selected(selection)).count() as u64
    }

    #[test]
    fn a_waiter_asks_only_the_query_of_its_group_and_a_change_asks_all() {
        let mut waiters = Waiters::new(1);
        for group in 0..GROUPS {
            wait(&mut waiters, group, group);
        }
        assert_eq!(take_queries(&mut waiters), GROUPS);

        // The first waiter of a group leaves, and the second gets its chance.
        wait(&mut waiters, GROUPS, 0);
        assert_eq!(take_queries(&mut waiters), 1);
        waiters.remove(0, EntryId::ZERO);
        assert_eq!(take_queries(&mut waiters), 1);

        waiters.on_events(&[Event::Changed(Key::new("events"))]);
        assert_eq!(take_queries(&mut waiters), GROUPS);
    }
}
