//! The invariants of the sharding layer, which hold at the end of every turn.
//!
//! Only tests check them, through the router's [`Invariants`](crate::replica::router::Invariants).

use std::collections::BTreeSet;

use super::connection::{RequestClass, RequestProgress, ShardedConnection};
use super::link::Link;
use super::net::Net;
use super::task::Target;
use super::turns::Shards;

/// Checks all connections and links. Returns the number of connections and their requests.
pub fn scan(shards: &Shards) -> usize {
    let net = shards.net.borrow();
    let timed = BTreeSet::from_iter(net.timed_connections());
    for (&id, connection) in &shards.connections {
        check_sent(id, connection);
        check_order(id, connection);
        check_wake_up(id, connection, &net, &timed);
    }
    for link in net.links() {
        check_link(link);
    }

    let requests = check_ledger(shards, &net);
    shards.connections.len() + requests
}

fn check_sent(id: u64, connection: &ShardedConnection) {
    let sent = connection.sent();

    // A reply finds its request by a binary search.
    assert!(
        sent.iter().is_sorted_by(|earlier, later| earlier.number < later.number),
        "the numbers of the sent requests of connection {id} must rise"
    );

    // Refused requests are repeated when this count reaches zero. Any earlier, they could take
    // effect out of order, and any later, they would never be repeated.
    let in_flight =
        sent.iter().filter(|sent| matches!(sent.progress, RequestProgress::InFlight(_)));
    let count = in_flight.count();
    assert_eq!(connection.in_flight(), count, "connection {id} miscounts its requests in flight");
    assert!(count > 0 || sent.is_empty(), "connection {id} hasn't repeated its refused requests");
}

/// Nothing orders requests in different shards, so only those that need no order go together.
fn check_order(id: u64, connection: &ShardedConnection) {
    assert!(
        !connection.has_task() || connection.sent().is_empty(),
        "connection {id} has a task beside requests in flight"
    );

    let Some(queue) = connection.queue() else { return };
    for sent in connection.sent() {
        let belongs = match (queue, sent.target) {
            (RequestClass::Slots { .. }, Target::Slot(_)) => true,
            (RequestClass::Shard(shard), Target::Shard(target)) => shard == target,
            _ => false,
        };
        assert!(belongs, "connection {id} has sent a request for {:?} in {queue:?}", sent.target);
    }
}

/// A connection proceeds only when it is woken, and only then are its deadlines checked. `timed`
/// has the connections with a timer.
fn check_wake_up(id: u64, connection: &ShardedConnection, net: &Net, timed: &BTreeSet<u64>) {
    if connection.is_idle() {
        // No further input would remove it.
        assert!(!connection.is_closed, "the closed connection {id} isn't forgotten");
        return;
    }

    let awaits_reply = connection.has_task() || connection.in_flight() > 0;
    let will_be_woken = awaits_reply
        || connection.is_paused()
        || timed.contains(&id)
        || net.unrouted.contains(&id)
        || net.woken.contains(&id);
    assert!(will_be_woken, "nothing wakes connection {id}, although it has waiting requests");
}

fn check_link(link: &Link) {
    // Only a reply or the end of its tunnel ends a request, and a closed link gets neither.
    let has_requests = link.requests().next().is_some();
    assert!(link.is_open() || !has_requests, "a closed link has requests in flight");

    // An id that no write will release stops its table's window, and keeps the table unsealed.
    let in_flight = link.requests().filter_map(|(_, write_id)| write_id);
    let unanswered = BTreeSet::from_iter(in_flight.chain(link.dedup_tables.lost()));
    let stray = link.dedup_tables.awaited().difference(&unanswered).next();
    assert_eq!(stray, None, "a write id is awaited, but its write is neither in flight nor lost");
}

/// Returns the number of requests that the ledger covers.
fn check_ledger(shards: &Shards, net: &Net) -> usize {
    let requests =
        Vec::from_iter(shards.connections.values().flat_map(ShardedConnection::requests));

    // With too high a sum, this layer would refuse requests, and its node could never drain.
    let bytes: usize = requests.iter().map(|pending| pending.request.size_bytes()).sum();
    assert_eq!(shards.ledger.bytes, bytes, "the size of the requests in the ledger is wrong");

    // Other requests wait for these SUBSCRIBEs, so each of them has to be on its way.
    for &ticket in net.subscribing.values().flat_map(|tickets| tickets.keys()) {
        let is_pending = requests.iter().any(|pending| pending.ticket == ticket);
        assert!(is_pending, "the SUBSCRIBE {ticket:?} is awaited after it has ended");
    }
    requests.len()
}
