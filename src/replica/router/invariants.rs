//! The invariants of the router, which hold at the end of every turn.
//!
//! A test keeps one [`Invariants`] beside each router. That also checks the invariants of the group
//! and of the sharding layer. The server has none, so they cost it nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::forwarding::ids::SentForwards;
use super::requests::backpressure::InFlightSizes;
use super::requests::connection::{Load, RouterConnection};
use super::requests::connections::Connections;
use super::router::Router;
use crate::replica::group::requests::buffers::if_large;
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
    /// The connections whose end was an input.
    closed: BTreeSet<u64>,
    /// The holder of the write lock, if it had left its queue at the end of the last turn.
    departed_holder: Option<Ticket>,
    turns_until_scan: usize,
}

impl Invariants {
    /// Notes the inputs of the next turn.
    pub fn note_inputs(&mut self, inputs: &[Input]) {
        for input in inputs {
            let ticket = match *input {
                Input::Request { ticket, .. } => ticket,
                Input::CatchUp { connection } => {
                    Ticket { connection: Ticket::CATCH_UP, number: connection }
                }
                Input::ConnectionClosed { connection } => {
                    self.closed.insert(connection);
                    continue;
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
        let sent = &router.forwarding.sent;
        check_loads(connections);
        check_windows(connections);
        check_waiting_list(connections);
        for (id, connection) in connections.iter() {
            check_pause(connections, id, connection);
        }

        check_forwards(sent);
        self.check_forward_counts(connections, sent);
        let requests = self.check_places(router);

        group::invariants::scan(&router.group);
        let in_shards = shards::invariants::scan(&router.shards);
        connections.iter().count() + requests + in_shards
    }

    /// Whether the router may have been told that a connection has ended. The sharding layer ends
    /// its own connections without an input.
    fn may_have_closed(&self, connection: u64) -> bool {
        self.closed.contains(&connection) || RequestSource::of(connection) == RequestSource::Shard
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
            let connection = clients.connections.get(holder.connection);
            let mut queued = connection.into_iter().flat_map(RouterConnection::queued);
            // All attempts of a waiter have the same ticket, so each turn may have another one.
            queued.any(|pending| pending.ticket == holder) || clients.waiters.has(holder)
        };

        let holder = group::invariants::write_lock_holder(&router.group);
        let departed = holder.filter(|&holder| !is_queued(holder));
        assert!(
            departed.is_none() || departed != self.departed_holder,
            "the log holder {departed:?} is in no queue"
        );
        self.departed_holder = departed;
    }

    /// These counts decide whether a request may follow the forwarded ones of its connection. With
    /// too low a count it could overtake them, and with too high a count it would wait for ever.
    fn check_forward_counts(&self, connections: &Connections, sent: &SentForwards) {
        let mut by_connection: BTreeMap<u64, ForwardCounts> = BTreeMap::new();
        for forward in sent.iter() {
            let counts = by_connection.entry(forward.pending.ticket.connection).or_default();
            counts.all += 1;
            counts.traced += u32::from(forward.is_traced);
        }

        for (id, connection) in connections.iter() {
            let forwarded = connection.forwarded;
            let counted = ForwardCounts { all: forwarded.count, traced: forwarded.traced };
            let actual = by_connection.remove(&id).unwrap_or_default();
            // The forwards of a closed connection stay without being counted.
            assert!(
                counted == actual || (self.may_have_closed(id) && counted.all <= actual.all),
                "connection {id} counts {counted:?}, but has {actual:?}"
            );
        }
        for id in by_connection.into_keys() {
            assert!(self.may_have_closed(id), "connection {id} has forwards, but no record");
        }
    }

    /// A request is in at most one place: in its queue, at the leader, or in the group. Otherwise it
    /// could take effect twice. After its reply it is in none, or it could take effect although its
    /// client was told that it had not. Returns the number of requests in these places.
    fn check_places(&self, router: &Router) -> usize {
        let connections = router.clients.connections.iter();
        let queued = connections.flat_map(|(_, connection)| connection.queued());
        let forwarded = router.forwarding.sent.iter().map(|forward| &forward.pending);
        let mut tickets = Vec::from_iter(queued.chain(forwarded).map(|pending| pending.ticket));
        tickets.extend(group::invariants::tickets(&router.group));
        tickets.sort_unstable();

        for copies in tickets.chunk_by(Ticket::eq) {
            let ticket = copies[0];
            let is_from_input = match ticket.source() {
                RequestSource::Client | RequestSource::CatchUp | RequestSource::Node => {
                    !ticket.is_numbered_by_shards()
                }
                RequestSource::Shard
                | RequestSource::Subscriptions
                | RequestSource::Settling
                | RequestSource::Peer => false,
            };
            let allowed = match self.unanswered.get(&ticket) {
                Some(&count) => count,
                None if is_from_input => panic!("{ticket:?} still waits after its reply"),
                None => 1,
            };
            assert!(copies.len() <= allowed, "{ticket:?} waits in {} places", copies.len());
        }
        tickets.len()
    }
}

/// The number of a connection's forwarded requests, and of the traced writes among them.
#[derive(Debug, Default, PartialEq, Eq)]
struct ForwardCounts {
    all: u32,
    traced: u32,
}

/// The limits on pending requests use these sums, and no queue is tried while they are zero.
fn check_loads(connections: &Connections) {
    let mut waiting = Load::default();
    let mut paused = Load::default();
    for (_, connection) in connections.iter() {
        for (place, pending) in connection.queued().enumerate() {
            let load = if place < connection.waiting_count() { &mut waiting } else { &mut paused };
            load.count += 1;
            load.bytes += pending.request.size_bytes();
            load.large_bytes += if_large(pending.request.size_bytes());
            load.resends += usize::from(pending.has_come_back);
        }
    }

    assert_eq!(connections.loads.waiting, waiting, "the load of the begun requests is wrong");
    assert_eq!(connections.loads.paused, paused, "the load of the paused requests is wrong");
}

/// A charge that stays in a sum would narrow a window, or all windows, for ever.
fn check_windows(connections: &Connections) {
    let mut total = InFlightSizes::default();
    for (id, connection) in connections.iter() {
        let mut charged = InFlightSizes::default();
        for charge in connection.window.charges() {
            charged.add(charge);
        }
        assert_eq!(connection.window.charged(), charged, "the window of connection {id} is wrong");
        total.add(charged);
    }

    assert_eq!(connections.totals.charged(), total, "the sum of all windows is wrong");
}

/// Only the requests of listed connections are tried again and timed out.
fn check_waiting_list(connections: &Connections) {
    let listed = BTreeSet::from_iter(connections.waiting());
    for (id, connection) in connections.iter() {
        let has_waiting = connection.has_waiting();
        assert!(
            listed.contains(&id) == has_waiting && connection.is_listed == has_waiting,
            "connection {id} must be listed exactly while it has begun requests"
        );
    }
}

fn check_pause(connections: &Connections, id: u64, connection: &RouterConnection) {
    let window = &connection.window;

    // The front end resumes the request that it was told, and only the first paused one counts.
    let first_paused = connection.queued().nth(connection.waiting_count());
    assert_eq!(
        window.announced,
        first_paused.map(|pending| pending.ticket.number),
        "the front end must be told the first paused request of connection {id}"
    );

    // Paused requests have no timeout. They proceed after a reply, after their client has resumed
    // them, or in the next turn.
    let will_proceed =
        window.oldest().is_some() || window.awaits_client() || connections.is_due(id);
    assert!(!connection.is_paused() || will_proceed, "nothing ends the pause of connection {id}");
}

fn check_forwards(sent: &SentForwards) {
    // This sum counts against the limit on pending bytes.
    let bytes: usize = sent.iter().map(|forward| forward.bytes).sum();
    assert_eq!(sent.bytes(), bytes, "the size of the forwarded requests is wrong");

    for forward in sent.iter() {
        let ticket = forward.pending.ticket;

        // Otherwise a request could circle between nodes, or take effect twice.
        assert_ne!(ticket.source(), RequestSource::Peer, "a forwarded request is forwarded again");

        // If the leader is gone, only this timer gives the client a reply.
        let has_timer = sent.deadline().is_some_and(|due| due <= forward.pending.deadline);
        assert!(
            has_timer || forward.is_committed,
            "no timer covers the deadline of the forwarded request {ticket:?}"
        );
    }
}
