//! A connection's requests wait for its client, and leave no hole behind one that has failed.

use std::time::Duration;

use super::*;
use crate::acl::AuthContext;
use crate::raft::Time;
use crate::replica::group::Input;
use crate::request::shards::{Map, Move, Shard, ShardState, Slots};
use crate::request::{Command, Key, Request};

fn ticket(number: u64) -> Ticket {
    Ticket { connection: 1, number }
}

fn request(number: u64) -> PendingRequest {
    PendingRequest::new(ticket(number), Request::OpenSession, AuthContext::default(), Time::MAX)
}

/// Returns a connection of a node that is in no shard yet, with this many requests in flight.
fn with_requests(count: u64) -> (ShardedConnection, Ledger, Rc<RefCell<Net>>) {
    let mut connection = ShardedConnection::default();
    let mut ledger = Ledger::default();
    let mut net = Net::default();
    net.own.is_sharded = true;
    for number in 0..count {
        connection.adopt(&mut ledger, &mut net, request(number));
    }
    connection.block = None;
    (connection, ledger, Rc::new(RefCell::new(net)))
}

#[test]
fn waiting_requests_go_on_only_when_the_client_has_taken_a_large_reply() {
    let (mut connection, mut ledger, net) = with_requests(1);
    connection.add(&mut ledger, &mut net.borrow_mut(), request(1));
    let large = Reply::Error(ErrorKind::Invalid, "x".repeat(UNTAKEN_BYTES));
    connection.on_reply(&mut ledger, &mut net.borrow_mut(), 0, large);
    for _ in 0..2 {
        connection.start_waiting_requests(&mut ledger, &net, Some("no shard"));
    }
    assert_eq!((&ledger.paused[..], connection.waiting.len()), (&[ticket(1)][..], 1));

    connection.resume(&mut net.borrow_mut(), ticket(1));
    connection.start_waiting_requests(&mut ledger, &net, Some("no shard"));
    assert!(connection.waiting.is_empty());
}

/// After a refusal, the client and the paused shard would wait for each other.
#[test]
fn a_paused_shard_is_resumed_by_the_client_or_by_a_refusal_before_it() {
    for is_refused in [false, true] {
        let (mut connection, mut ledger, net) = with_requests(2);
        connection.queue = Some(RequestClass::Slots { moved_at: 0 });
        assert!(connection.on_paused(&mut ledger, 1));
        connection.start_waiting_requests(&mut ledger, &net, None);
        assert!(ledger.paused == [ticket(1)] && net.borrow().local.is_empty());

        if is_refused {
            connection.on_reply(&mut ledger, &mut net.borrow_mut(), 0, elsewhere());
        } else {
            connection.resume(&mut net.borrow_mut(), ticket(1));
        }
        connection.start_waiting_requests(&mut ledger, &net, None);
        assert!(matches!(net.borrow().local[..], [Input::Resume(at)] if at == ticket(1)));
    }
}

#[test]
fn the_writes_behind_a_failed_task_are_refused_for_every_shard() {
    let (mut connection, mut ledger, net) = with_requests(0);
    for number in 0..2 {
        connection.add(&mut ledger, &mut net.borrow_mut(), write(number));
    }
    let first = connection.waiting.pop_front().unwrap();
    let second = connection.waiting.pop_front().unwrap();

    let busy = Reply::Error(ErrorKind::Busy, "busy".to_owned());
    connection.task = Some((first, Box::pin(std::future::ready(Err(busy)))));
    connection.start_waiting_requests(&mut ledger, &net, None);

    let shard = net.borrow().own.id;
    let step = connection.send(&mut ledger, &mut net.borrow_mut(), second, shard, Target::Slot(0));
    assert!(matches!(step, NextRequest::Fails(_, Reply::Error(ErrorKind::Busy, _))));
}

#[test]
fn the_writes_behind_one_that_has_timed_out_in_a_moving_slot_are_refused() {
    let (mut connection, mut ledger, net) = with_requests(1);
    let net = &mut net.borrow_mut();
    connection.add(&mut ledger, net, write(1));
    net.now = Time::MAX;
    connection.on_reply(&mut ledger, net, 0, elsewhere());
    assert_eq!(ledger.replies, [(ticket(0), elsewhere())]);

    let write = connection.waiting.pop_front().unwrap();
    let shard = net.own.id;
    let step = connection.send(&mut ledger, net, write, shard, Target::Slot(0));
    assert!(matches!(step, NextRequest::Fails(_, Reply::Error(ErrorKind::Busy, _))));
}

fn write(number: u64) -> PendingRequest {
    let request = Request::run(Command::set(Key::new("k"), "v"));
    PendingRequest::new(ticket(number), request, AuthContext::default(), Time::MAX)
}

#[test]
fn a_failure_stops_the_writes_for_other_shards_only_if_the_client_has_hung_up() {
    const OTHER_SHARD: ShardId = 9;
    for kind in [ErrorKind::Busy, ErrorKind::NoLeader, ErrorKind::NotServing, ErrorKind::Unknown] {
        let (mut connection, mut ledger, net) = with_requests(1);
        let net = &mut net.borrow_mut();
        ledger.share.limit_bytes = usize::MAX;
        connection.add(&mut ledger, net, write(1));
        connection.on_reply(&mut ledger, net, 0, Reply::Error(kind, "failed".to_owned()));

        let step = connection.send(&mut ledger, net, write(1), OTHER_SHARD, Target::Slot(0));
        assert!(matches!(step, NextRequest::Delayed(..)), "it only waits for a tunnel");
        connection.has_hung_up = true;
        let step = connection.send(&mut ledger, net, write(1), OTHER_SHARD, Target::Slot(0));
        assert!(matches!(step, NextRequest::Fails(..)), "{kind:?}");
    }
}

#[test]
fn a_redirection_after_a_hang_up_stops_writes_that_arrive_later_and_misleads_no_read() {
    let (mut connection, mut ledger, net) = with_requests(0);
    let net = &mut net.borrow_mut();
    connection.has_hung_up = true;
    connection.add(&mut ledger, net, write(0));
    let moved = Reply::Error(ErrorKind::Refused, "MOVED 1 node:5001".to_owned());
    connection.answer(&mut ledger, net, &write(0), moved);

    let read = PendingRequest { request: Request::run(Command::Get(Key::new("k"))), ..write(1) };
    assert_eq!(connection.refusal_of(&read, Some(9), true), None);
    let refusal = connection.refusal_of(&write(2), Some(9), true);
    assert!(matches!(refusal, Some(Reply::Error(ErrorKind::Busy, _))));
}

#[test]
fn a_request_that_times_out_for_lack_of_memory_stops_the_writes_of_its_pipeline() {
    let (mut connection, mut ledger, net) = with_requests(0);
    let net = &mut net.borrow_mut();
    let large = |ticket| {
        let request = Request::run(Command::set(Key::new("k"), vec![0; 100_000]));
        PendingRequest::new(ticket, request, AuthContext::default(), Time::from_millis(5))
    };
    let mut of_other = large(Ticket { connection: 2, number: 0 });
    assert!(ShardedConnection::default().take_share(&mut ledger, &mut of_other), "it is exempt");

    let mut own = large(ticket(0));
    assert!(!connection.take_share(&mut ledger, &mut own));
    let NextRequest::Waits(own) = connection.await_share(&mut ledger, net, own) else {
        panic!("the request doesn't wait");
    };
    assert_eq!(ledger.share.next(), None);

    net.now = Time::from_millis(5);
    assert!(matches!(connection.await_share(&mut ledger, net, own), NextRequest::Fails(..)));
    assert!(connection.refusal_of(&write(1), Some(9), true).is_some());
}

/// Returns a node of the first of three shards, at which shard 3 is down, while all slots move.
fn with_move(source: ShardId, target: ShardId) -> Rc<RefCell<Net>> {
    let shards = Vec::from_iter((1..=3).map(|id| Shard { id, ..Shard::default() }));
    let moving = Some(Move { source, target, slots: Slots::all(), ..Move::default() });
    let map = Map { shards, moving, ..Map::default() };

    let mut net = Net::default();
    net.timeout = Duration::from_secs(3);
    net.own.id = 1;
    net.own.is_sharded = true;
    net.own.shard_state = ShardState { id: 1, first: 1, map, ..ShardState::default() }.into();
    for _ in 0..2 {
        net.probes.entry(3).or_default().on_failure(Time::ZERO, Time::MAX, net.timeout);
    }
    assert!(net.is_down(3));
    Rc::new(RefCell::new(net))
}

#[test]
fn requests_for_slots_that_move_from_or_to_a_shard_that_is_down_fail_at_once() {
    let commands = [Command::Get(Key::new("k")), Command::Count { db: 0 }];

    for (source, target, fails) in [(3, 1, true), (1, 3, true), (1, 2, false)] {
        for request in commands.clone().map(Request::run) {
            let net = with_move(source, target);
            let mut connection = ShardedConnection::default();
            let mut ledger = Ledger::default();
            let pending = PendingRequest { request: request.clone(), ..write(0) };
            connection.add(&mut ledger, &mut net.borrow_mut(), pending);
            connection.start_waiting_requests(&mut ledger, &net, None);

            let expected = if fails { vec![(ticket(0), unreachable())] } else { Vec::new() };
            assert_eq!(ledger.replies, expected, "{request:?} from {source} to {target}");
        }
    }
}
