//! The invariants of the router, which hold at the end of every turn.
//!
//! A test keeps one [`Invariants`] beside each router. That also checks the invariants of the group
//! and of the sharding layer. The server has none, so they cost it nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::forwarding::ids::SentForwards;
use super::requests::backpressure::InFlightSizes;
use super::requests::connection::{Counts, RouterConnection};
use super::requests::connections::Connections;
use super::requests::slot::Awaited;
use super::requests::slot::{Executor, Slot, State};
use super::router::Router;
use crate::replica::group::{self, Effects, Input, RequestSource, Ticket};
use crate::replica::shards;

/// The number of connections and requests that the checks may look at in an average turn. A node
/// with more of them is scanned less often. A wrong counter stays wrong, so a later scan finds it.
const SCANNED_PER_TURN: usize = 32;

/// Checks the invariants of one router, and remembers what it has seen in earlier turns.
#[derive(Debug, Default)]
pub struct Invariants {
    /// The tickets without a reply, each with the number of requests that have it.
    unanswered: BTreeMap<Ticket, usize>,
    /// The holder of the write lock, if it had left its queue at the end of the last turn.
    departed_holder: Option<Ticket>,
    turns_until_scan: usize,
}

impl Invariants {
    /// The number of connections that each turn of a router tries again.
    pub fn tried_connections(router: &Router) -> usize {
        router.clients.connections.waiting().len()
    }

    /// Notes the inputs of the next turn.
    pub fn note_inputs(&mut self, inputs: &[Input]) {
        for input in inputs {
            let ticket = match *input {
                Input::Request { ticket, .. } => ticket,
                Input::CatchUp { connection } => {
                    Ticket { connection: Ticket::CATCH_UP, number: connection }
                }
                _ => continue,
            };
            *self.unanswered.entry(ticket).or_default() += 1;
        }
    }

    /// Checks the router after a turn with these effects. Panics if an invariant is broken, and says
    /// which.
    pub fn check(&mut self, router: &Router, effects: &Effects) {
        self.check_replies(effects);
        self.check_write_lock_holder(router);
        group::invariants::check_turn(&router.group, effects);

        if self.turns_until_scan > 0 {
            self.turns_until_scan -= 1;
            return;
        }
        let scanned = self.scan(router);
        self.turns_until_scan = scanned / SCANNED_PER_TURN;
    }

    /// Checks the invariants that look at every connection and request. Returns their number.
    fn scan(&self, router: &Router) -> usize {
        let connections = &router.clients.connections;
        check_loads(connections);
        check_windows(connections);
        check_waiting_list(connections);
        let readers = connections.read_lists.connections();
        for (&id, connection) in &connections.table {
            check_queue(id, connection, readers.contains(&id));
            check_pause(connections, id, connection);
        }

        check_forwards(connections, &router.forwarding.sent);
        check_writes(router);
        let requests = self.check_slots(connections);

        group::invariants::scan(&router.group);
        let in_shards = shards::invariants::scan(&router.shards);
        connections.table.len() + requests + in_shards
    }

    /// A second reply could contradict the first, and a client of Redis would take it for the reply
    /// to its next command.
    fn check_replies(&mut self, effects: &Effects) {
        for (ticket, reply) in &effects.replies {
            let Some(count) = self.unanswered.get_mut(ticket) else {
                panic!("{ticket:?} gets a second reply, or one without a request: {reply:?}");
            };
            *count -= 1;
            if *count == 0 {
                self.unanswered.remove(ticket);
            }
        }
    }

    /// Only a queued request continues its batch, so any other holder of the write lock would stop
    /// all writes. It may leave its queue late in a turn, and then the next turn has to release the
    /// log.
    fn check_write_lock_holder(&mut self, router: &Router) {
        let clients = &router.clients;
        let is_queued = |holder: Ticket| {
            // All attempts of a waiter have the same ticket, so each turn may have another one.
            clients.connections.slot(holder).is_some_and(Slot::is_waiting)
                || clients.waiters.has(holder)
        };

        let holder = group::invariants::write_lock_holder(&router.group);
        let departed = holder.filter(|&holder| !is_queued(holder));
        assert!(
            departed.is_none() || departed != self.departed_holder,
            "the log holder {departed:?} is in no queue"
        );
        self.departed_holder = departed;
    }

    /// After its reply a request has no slot, or it could take effect although its client was told
    /// that it had not. Returns the number of slots.
    fn check_slots(&self, connections: &Connections) -> usize {
        let mut count = 0;
        for slot in connections.table.values().flat_map(RouterConnection::slots) {
            let ticket = slot.pending.ticket;
            let is_from_input = match ticket.source() {
                RequestSource::Client | RequestSource::Node => !ticket.is_numbered_by_shards(),
                _ => false,
            };
            let is_expected = !is_from_input || self.unanswered.contains_key(&ticket);
            assert!(is_expected, "{ticket:?} still waits after its reply");
            count += 1;
        }
        count
    }
}

/// The limits on pending requests use these sums, and no queue is tried while they are zero.
fn check_loads(connections: &Connections) {
    let [mut waiting, mut resends, mut reading, mut foreign, mut foreign_bytes] = [0; 5];
    for connection in connections.table.values() {
        for (place, slot) in connection.slots().iter().enumerate() {
            let waits = slot.is_waiting() && place < connection.begun_count();
            assert_eq!(slot.is_waiting(), slot.is_listed(), "just the waiting requests are listed");
            waiting += usize::from(waits);
            resends += usize::from(waits && slot.pending.has_come_back);
            reading += usize::from(slot.read().is_some());
            foreign += usize::from(slot.foreign_bytes > 0);
            foreign_bytes += slot.foreign_bytes;
        }
    }

    let loads = &connections.loads;
    assert_eq!(
        [loads.waiting, loads.resends, loads.reading, loads.foreign, loads.foreign_bytes],
        [waiting, resends, reading, foreign, foreign_bytes],
        "the sums over all queues are wrong"
    );
}

/// A charge that stays in a sum would take memory from all clients for ever.
fn check_windows(connections: &Connections) {
    let mut total = InFlightSizes::default();
    for (id, connection) in &connections.table {
        let mut charged = InFlightSizes::default();
        for slot in connection.slots() {
            charged.add(slot.sizes);
        }
        assert_eq!(connection.window.charged(), charged, "the window of connection {id} is wrong");
        total.add(charged);
    }

    let totals = &connections.totals;
    assert_eq!(totals.share.used_bytes(), total.share_bytes, "the sum of the share is wrong");
    assert_eq!(totals.claimed_bytes, total.claimed_bytes, "the sum of all claims is wrong");
}

/// Only the requests of listed connections are tried again.
fn check_waiting_list(connections: &Connections) {
    let listed = BTreeSet::from_iter(connections.waiting());
    assert_eq!(listed.len(), connections.waiting().len(), "a connection is listed twice");
    for (id, connection) in &connections.table {
        let has_waiting = connection.waiting_count() > 0;
        assert!(
            listed.contains(id) == has_waiting && connection.is_listed == has_waiting,
            "connection {id} must be listed exactly while it has begun requests that wait"
        );
    }
}

/// Checks the order and the counts of a queue, and that something will end each of its requests.
fn check_queue(id: u64, connection: &RouterConnection, is_in_read_lists: bool) {
    let slots = connection.slots();
    let numbers = slots.iter().map(Slot::number);
    assert!(numbers.is_sorted_by(|a, b| a < b), "connection {id} has a request in two slots");

    let mut counts = Counts::default();
    for slot in slots {
        if let Some(count) = counts.of(slot.state()) {
            *count += 1;
        }
    }
    assert_eq!(connection.counts(), counts, "the counts of connection {id} are wrong");
    let mut begun = slots.iter().take(connection.begun_count());
    let first_waiting = begun.position(Slot::is_waiting);
    assert_eq!(connection.first_waiting(), first_waiting, "connection {id} would skip a request");

    // In any other list, the first read would wait until its deadline.
    if let Some(read) = connection.first_reading().and_then(|place| slots[place].read()) {
        let is_right = match connection.awaited {
            Awaited::Nothing => false,
            Awaited::ReadIndex(read_id) => read.read_id == Some(read_id),
            Awaited::Entry(entry) => read.after == entry,
            Awaited::LogTime(stamp_ms) => read.stamp_ms == stamp_ms,
            Awaited::Turn => true,
        };
        assert!(
            is_right && is_in_read_lists,
            "connection {id} wrongly waits for {:?}",
            connection.awaited
        );
    }

    // Without a leader, only this timer gives the client a reply.
    let needs_timer = |slot: &Slot| match slot.state() {
        State::Waiting => connection.parked.is_some(),
        State::Executed(executor) => *executor == Executor::Query,
        State::Reading(_) | State::Appended { .. } | State::Forwarded { .. } => true,
    };
    let has_timer = connection.timer.is_some() || !slots.iter().any(needs_timer);
    assert!(has_timer, "no timer covers the requests of connection {id}");
}

fn check_pause(connections: &Connections, id: u64, connection: &RouterConnection) {
    let window = &connection.window;

    // The front end resumes the request that it was told, and only the first paused one counts.
    assert_eq!(
        window.announced,
        connection.first_paused().map(Slot::number),
        "the front end must be told the first paused request of connection {id}"
    );

    let is_parked = connection.parked.is_some();
    let is_at_rest = connection.is_paused() && connection.begun_count() == 0;
    assert!(!is_parked || is_at_rest, "connection {id} is parked beside requests in flight");

    // Other paused requests have no timeout. They proceed after a reply, after their client has
    // resumed them, or in the next turn.
    let will_proceed = !is_at_rest || is_parked || window.awaits_client() || connections.is_due(id);
    assert!(will_proceed, "nothing ends the pause of connection {id}");
}

/// The ids of the forwarded requests and their slots name each other. The counts decide whether a
/// request may follow them. With too low a count it could overtake them, and with too high a count it
/// would wait for ever.
fn check_forwards(connections: &Connections, sent: &SentForwards) {
    let mut all = 0;
    for (&id, connection) in &connections.table {
        let [mut count, mut traced] = [0; 2];
        for slot in connection.slots() {
            let &State::Forwarded { id: forward_id, .. } = slot.state() else { continue };
            let forward = sent.get(forward_id).filter(|sent| sent.ticket == slot.pending.ticket);
            count += 1;
            traced += u32::from(forward.expect("a forwarded slot must have its id").is_traced);
        }

        // Otherwise a request could circle between nodes, or take effect twice.
        let is_of_peer = RequestSource::of(id) == RequestSource::Peer;
        assert!(count == 0 || !is_of_peer, "a forwarded request is forwarded again");
        let counted = [connection.forwarded.count, connection.forwarded.traced];
        assert_eq!(counted, [count, traced], "connection {id} counts its forwards wrongly");
        all += count as usize;
    }
    assert_eq!(sent.len(), all, "a forwarded request has no slot");
}

/// The group's pending writes and their slots name each other. Otherwise a write would get no reply.
fn check_writes(router: &Router) {
    let connections = &router.clients.connections;
    let mut count = 0;
    for (entry, ticket) in group::invariants::writes(&router.group) {
        let state = connections.slot(ticket).map(Slot::state);
        let is_its_slot =
            matches!(state, Some(&State::Appended { entry: own, .. }) if own == entry);
        assert!(is_its_slot, "the write {ticket:?} in {entry} has the state {state:?}");
        count += 1;
    }

    let appended: usize =
        connections.table.values().map(|connection| connection.counts().appended).sum();
    assert_eq!(appended, count, "the group doesn't know an appended write");
}
