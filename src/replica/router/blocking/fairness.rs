//! The leader's order among the blocked clients of all nodes.
//!
//! Each node wakes its own oldest waiter when a key changes. Left alone, the leader's client would
//! always win, because its attempt has the shortest way. But all attempts pass the leader, so it
//! knows who has waited longest. It holds an attempt back while the elements are due to older
//! waiters whose attempts haven't come yet.
//!
//! The leader isn't told when such a waiter hangs up or its node dies. So it waits only briefly,
//! and then forgets that waiter. It never pops for a waiter by itself, and a new leader begins
//! without an order.
//!
//! No attempt is held for a waiter at a read replica, because that may be slow or far away. Such a
//! waiter has its place in the order, but isn't in any queue.
//!
//! The client of a held attempt may hang up too, and its element would be lost. So an attempt of
//! another node is soon refused. That node repeats it while the client is there.
//!
//! An attempt is held for 100 ms at most, and a forwarded one is returned every 10 ms meanwhile. A
//! leader that is busy returns it after 50 ms.

use std::collections::BTreeSet;
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::wait_queues::{QueuePosition, WaitQueues, size_bytes};
use super::waiters::is_nil;
use crate::raft::{NodeId, Time};
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::group::{Group, Ticket};
use crate::request::{Call, ErrorKind, Reply};

/// The longest time for which an attempt is held back.
const GRACE: Duration = Duration::from_millis(100);

/// The longest time for which an attempt of another node is held before it is refused.
const FRESH_FOR: Duration = Duration::from_millis(10);

/// A waiter is forgotten after this time, even if its timeout is longer.
const LONGEST_WAIT: Duration = Duration::from_secs(3600);

/// The memory of the known waiters. Beyond it, those that would end first are forgotten.
const MAX_BYTES: usize = 32 << 20;

/// A key that can serve more waiters at once holds no attempt back, since the check visits each.
const MAX_SERVABLE: usize = 256;

/// Where a waiter's attempt is, with the number of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    None,
    Held(u64),
    Submitted(u64),
}

impl Attempt {
    fn has_number(self, number: u64) -> bool {
        self == Self::Held(number) || self == Self::Submitted(number)
    }
}

#[derive(Debug)]
struct Waiter {
    /// Its node, unless that is the leader.
    node: Option<u128>,
    /// Whether younger waiters are held back for it.
    is_awaited: bool,
    place: QueuePosition,
    call: Call,
    /// The queries of its queues. It joins them when it gets a nil or meets other waiters.
    queries: Vec<Call>,
    ends_at: Time,
    attempt: Attempt,
    /// The time at which its last attempt arrived.
    attempted_at: Time,
    /// The end of its grace, from the time at which an attempt is held until one is submitted.
    held_until: Option<Time>,
}

/// The waiters whose attempts the leader has seen, by the numbers of their connections here.
#[derive(Debug, Default)]
pub struct WaiterOrder {
    waiters: HashMap<u64, Waiter, FixedState>,
    queues: WaitQueues,
    /// The waiters without an attempt, in the order in which they end.
    idle: BTreeSet<(Time, u64)>,
    arrivals: u64,
    bytes: usize,
    /// The held attempts that have to be refused now. Each is the first in the queue of its
    /// connection.
    pub outdated: Vec<Ticket>,
    /// The earliest time at which an attempt that was held in this turn has to be asked for again.
    pub wake_at: Option<Time>,
}

impl WaiterOrder {
    pub fn new(seed: u64) -> Self {
        Self { queues: WaitQueues::new(seed), ..Self::default() }
    }

    /// Whether a request is an attempt that has to wait for older waiters. If so, this has to be
    /// asked again in each turn. `node` returns the node that has forwarded the request.
    #[inline]
    pub fn holds(
        &mut self,
        group: &Group,
        now: Time,
        pending: &PendingRequest,
        node: impl FnOnce() -> Option<u128>,
    ) -> bool {
        let Some((call, timeout)) = pending.auth.blocking_call(&pending.request) else {
            return false;
        };
        if !call.is_write() {
            return false;
        }

        self.evict_idle_waiters(now);
        self.find_or_add_waiter(group, now, pending.ticket, call, timeout, node());
        self.holds_attempt(group, now, pending.ticket)
    }

    /// Forgets the idle waiters whose time is up, and further ones while [`MAX_BYTES`] is exceeded.
    fn evict_idle_waiters(&mut self, now: Time) {
        while let Some(&(ends_at, connection)) = self.idle.first()
            && (ends_at <= now || self.bytes > MAX_BYTES)
        {
            self.remove(connection);
        }
    }

    /// Records an attempt in its waiter. A different call replaces the connection's earlier waiter.
    fn find_or_add_waiter(
        &mut self,
        group: &Group,
        now: Time,
        ticket: Ticket,
        call: &Call,
        timeout: Duration,
        node: Option<u128>,
    ) {
        // A waiter that repeats its call keeps its place.
        let Ticket { connection, number } = ticket;
        if let Some(waiter) = self.waiters.get_mut(&connection)
            && waiter.call == *call
        {
            self.idle.remove(&(waiter.ends_at, connection));
            if !waiter.attempt.has_number(number) {
                waiter.attempt = Attempt::Held(number);
                waiter.attempted_at = now;
            }
            return;
        }

        self.remove(connection);
        self.arrivals += 1;
        let members = group.raft().membership();
        let is_awaited = !node.is_some_and(|node| members.is_read_replica(NodeId(node)));
        let waiter = Waiter {
            node,
            is_awaited,
            place: QueuePosition { arrival: self.arrivals, connection },
            call: call.clone(),
            queries: Vec::new(),
            ends_at: now + timeout.min(LONGEST_WAIT),
            attempt: Attempt::Held(number),
            attempted_at: now,
            held_until: None,
        };
        self.waiters.insert(connection, waiter);

        // If others wait for one of its keys, the waiter has to queue behind them now. Otherwise it
        // joins the queues only when its attempt gets a nil or is refused.
        if self.queues.has_any_of(call) {
            self.join(connection);
        }
    }

    /// Whether a recorded attempt is held back. If not, it counts as submitted from now on.
    fn holds_attempt(&mut self, group: &Group, now: Time, ticket: Ticket) -> bool {
        let Ticket { connection, number } = ticket;
        let Waiter { node, attempt, attempted_at, .. } = self.waiters[&connection];
        if attempt == Attempt::Submitted(number) {
            return false;
        }

        // Only the client's own node sees whether it has hung up. So after a short time a forwarded
        // attempt is listed to be refused, and its node repeats it if the client is still there.
        let fresh_until = if node.is_some() { attempted_at + FRESH_FOR } else { Time::MAX };
        if now >= fresh_until {
            self.outdated.push(ticket);
            return true;
        }

        let mut missing = self.missing_before(group, connection);
        // A node wakes its own waiters in order. So if it sends a younger one, the older is gone.
        let is_skipped = |other: &Waiter| other.node == node && other.attempt == Attempt::None;
        if let Some(&skipped) = missing.iter().find(|other| is_skipped(&self.waiters[*other])) {
            self.swap_places(connection, skipped);
            missing.clear();
        }

        let waiter = self.waiters.get_mut(&connection).expect("the attempt was noted");
        let until = *waiter.held_until.get_or_insert(now + GRACE);
        if !missing.is_empty() && now < until {
            let due_at = until.min(fresh_until);
            self.wake_at = Some(self.wake_at.map_or(due_at, |other| other.min(due_at)));
            return true;
        }

        waiter.attempt = Attempt::Submitted(number);
        waiter.held_until = None;
        // The grace has ended, and these older waiters still have no attempt submitted.
        if !missing.is_empty() {
            self.forget_before(connection, &missing);
        }
        false
    }

    /// Returns the older waiters to which the elements for this one are due, and whose attempts
    /// aren't submitted. As for the command itself, the first key with elements counts.
    fn missing_before(&self, group: &Group, connection: u64) -> Vec<u64> {
        // A query must not see an entry that is applied in part.
        if group.fsm().is_applying() {
            return Vec::new();
        }

        let waiter = &self.waiters[&connection];
        let queues = waiter.queries.iter().filter_map(|query| self.queues.of_query(query));
        for queue in queues {
            let servable = queue.servable(group);
            if servable == 0 {
                continue;
            }

            // With fewer older waiters than the key can serve, an element is left for this one.
            let older = queue.places.range(..waiter.place).take(servable);
            if servable > MAX_SERVABLE || older.clone().count() < servable {
                break;
            }

            let is_missing =
                |other: &u64| !matches!(self.waiters[other].attempt, Attempt::Submitted(_));
            return older.map(|place| place.connection).filter(is_missing).collect();
        }
        Vec::new()
    }

    /// Forgets all idle waiters before this one on the nodes of those that haven't come. So a dead
    /// node delays a queue only once, however many waiters it had.
    fn forget_before(&mut self, connection: u64, missing: &[u64]) {
        let nodes = BTreeSet::from_iter(missing.iter().map(|other| self.waiters[other].node));
        let waiter = &self.waiters[&connection];
        let queues = waiter.queries.iter().filter_map(|query| self.queues.of_query(query));
        let older = queues.flat_map(|queue| queue.places.range(..waiter.place));

        let is_gone =
            |other: &Waiter| other.attempt == Attempt::None && nodes.contains(&other.node);
        let gone =
            older.map(|place| place.connection).filter(|other| is_gone(&self.waiters[other]));
        for other in Vec::from_iter(gone) {
            self.remove(other);
        }
    }

    fn swap_places(&mut self, one: u64, other: u64) {
        let arrival_of_one = self.waiters[&one].place.arrival;
        let arrival_of_other = self.waiters[&other].place.arrival;
        for (connection, arrival) in [(one, arrival_of_other), (other, arrival_of_one)] {
            let waiter = self.waiters.get_mut(&connection).expect("both waiters are known");
            let old = std::mem::replace(&mut waiter.place, QueuePosition { arrival, connection });
            for query in &waiter.queries {
                self.queues.join(query, waiter.place);
                self.queues.leave(query, old);
            }
        }
    }

    /// Puts a waiter into its queues, unless it is there.
    fn join(&mut self, connection: u64) {
        let waiter = self.waiters.get_mut(&connection).expect("the waiter is known");
        if !waiter.queries.is_empty() {
            return;
        }

        waiter.queries = waiter.call.queries();
        if waiter.is_awaited {
            for query in &waiter.queries {
                self.queues.join(query, waiter.place);
            }
        }
        self.bytes += waiter.queued_bytes();
    }

    /// Takes the reply to a request. A waiter stays if its node will make another attempt.
    #[inline]
    pub fn on_reply(&mut self, ticket: Ticket, reply: &Reply) {
        let Ticket { connection, number } = ticket;
        let Some(waiter) = self.waiters.get_mut(&connection) else { return };
        if !waiter.attempt.has_number(number) {
            return;
        }

        let is_refused = matches!(reply, Reply::Error(ErrorKind::Busy | ErrorKind::NoLeader, _));
        if is_refused || is_nil(reply) {
            waiter.attempt = Attempt::None;
            self.idle.insert((waiter.ends_at, connection));
            self.join(connection);
        } else {
            self.remove(connection);
        }
    }

    /// Forgets the waiter of a connection, if it has one.
    pub fn remove(&mut self, connection: u64) {
        let Some(waiter) = self.waiters.remove(&connection) else { return };
        self.idle.remove(&(waiter.ends_at, connection));
        self.bytes -= waiter.queued_bytes();
        for query in &waiter.queries {
            self.queues.leave(query, waiter.place);
        }
    }

    /// Forgets all waiters, because this node no longer leads.
    pub fn clear(&mut self) {
        for connection in Vec::from_iter(self.waiters.keys().copied()) {
            self.remove(connection);
        }
    }
}

impl Waiter {
    fn queued_bytes(&self) -> usize {
        if self.queries.is_empty() { 0 } else { size_bytes(&self.call, &self.queries) }
    }
}
