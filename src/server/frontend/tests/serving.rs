//! Tests of accepting clients, of the budget, and of reads that need no turn.

use std::io;
use std::time::Duration;

use super::fake::{RESP_PING, Server};
use super::lone_node::LoneNode;
use crate::fsm::{Fsm, Limits};
use crate::replica::group::Input;
use crate::replica::router::Hold;
use crate::request::{Command, Key, Request};
use crate::server::frontend::net::connection::JAM_TIMEOUT;
use crate::server::frontend::net::excess::REFUSAL_WAIT;
use crate::server::frontend::net::rounds::CONNECTIONS_PER_ROUND;
use crate::server::frontend::{
    ACCEPT_RETRY_DELAY, ACCEPTS_PER_ROUND, ClientLimits, Frontend, Output,
};

#[test]
fn a_front_end_and_its_queues_can_move_to_another_thread() {
    fn assert_send<T: Send>() {}
    assert_send::<(Frontend, Input, Output)>();
}

#[test]
fn accepting_continues_after_an_error_and_after_a_full_round() {
    let mut server = Server::start();
    server.frontend.sockets.backlog.push_back(Err(io::Error::other("too many open files")));
    for _ in 0..=ACCEPTS_PER_ROUND {
        server.dial("");
    }

    server.wait(ACCEPT_RETRY_DELAY / 2);
    assert_eq!(server.frontend.connection_count(), 0);
    server.wait(ACCEPT_RETRY_DELAY / 2);
    assert_eq!(server.frontend.connection_count(), ACCEPTS_PER_ROUND);
    assert_eq!(server.frontend.wake_at(), server.node.instant);
    server.wait(Duration::ZERO);
    assert_eq!(server.frontend.connection_count(), ACCEPTS_PER_ROUND + 1);
}

#[test]
fn a_client_beyond_the_limit_is_refused_until_another_one_leaves() {
    let mut server = Server::with(ClientLimits { connections: 1, ..Default::default() });
    let first = server.connect_resp();
    let error = "-ERR max number of clients reached\r\n";
    for (sent, expected) in
        [(RESP_PING, error), ("GET / HTTP/1.1\r\n", "HTTP/1.1 503 "), ("\x10\0\0\0\0", "\x0c")]
    {
        let refused = server.connect(sent);
        assert!(refused.is_closed() && refused.read().starts_with(expected), "{sent:?}");
    }

    let silent: Vec<_> = (0..100).map(|_| server.connect("")).collect();
    assert!(silent[0].is_closed(), "only some of them may wait");
    server.assert_closes_after(&silent[99], REFUSAL_WAIT);
    assert_eq!([silent[0].read(), silent[99].read()], [error; 2]);

    first.hang_up();
    server.connect_resp();
}

/// Without a budget, a few clients could fill a turn of a second. The node would answer no
/// heartbeat in that time.
#[test]
fn requests_beyond_the_budget_wait_for_later_turns_in_order() {
    let mut server = Server::with(ClientLimits { work_per_turn: 10, ..Default::default() });
    // The first client uses up the budget.
    server.connect("SET k v\n".repeat(100));
    server.connect("SET k v\n");
    let mut turns = Vec::new();
    while server.frontend.needs_turn() {
        turns.push(server.turn());
    }

    assert!(turns.iter().all(|tickets| tickets.len() <= 6), "{turns:?}");
    let of_first = turns.iter().flatten().filter(|ticket| ticket.connection == 1);
    assert!(of_first.map(|ticket| ticket.number).eq(0..100), "{turns:?}");
    let position = turns[1..].iter().flatten().position(|ticket| ticket.connection == 2);
    assert!(position.unwrap() <= 6, "the first client delays the second: {turns:?}");
}

/// This also shows that a request takes only one read and one write.
#[test]
fn all_received_requests_are_read_before_the_first_reply_is_written() {
    let mut server = Server::start();
    let clients: Vec<_> = (0..20).map(|_| server.connect("")).collect();
    for client in &clients {
        client.write(RESP_PING);
    }
    assert_eq!(server.settle(), 0);
    assert_eq!(*server.calls.lock().unwrap(), "r".repeat(20) + &"w".repeat(20));
    assert!(clients.iter().all(|client| client.read() == "+PONG\r\n"));
}

/// Otherwise one client that requests a large value a thousand times, and reads no reply, could
/// fill the buffers that all clients share. Without shards, the router paces reads.
#[test]
fn with_shards_a_pipeline_is_executed_no_faster_than_its_replies_are_read() {
    let mut server = Server::start();
    server.node.router = LoneNode::loading(Fsm::one_of_two_shards()).router;
    server.set("k", (1 << 20) - 1);
    let client = server.connect("GET k\n".repeat(500));
    for read in 0..500 {
        server.settle();
        assert!(server.executed - read <= 4, "{} executed, {read} read", server.executed);
        assert_eq!(client.read().len(), 1 << 20);
    }
    assert_eq!(server.executed, 500);
}

#[test]
fn a_value_of_512_kib_leaves_in_one_write() {
    let mut server = Server::start();
    server.set("k", 512 << 10);
    let client = server.connect("GET k\n");
    server.settle();
    assert_eq!(client.read().len(), (512 << 10) + 1);
    assert_eq!(server.calls.lock().unwrap().matches('w').count(), 1);
}

/// Otherwise thousands of commands without a reply, such as COMMAND, could run in one turn and
/// delay other clients by a tenth of a second.
#[test]
fn commands_without_a_reply_use_up_the_budget() {
    for quiet in ["PING\r\n", "\r\n", "*0\r\n"] {
        let mut server = Server::with(ClientLimits { work_per_turn: 10, ..Default::default() });
        let client = server.connect_resp();
        client.write(format!("CLIENT REPLY OFF\r\n{}SET k v\r\n", quiet.repeat(100)));
        let turns = server.settle();
        assert!(turns >= 10, "a hundred times {quiet:?} took only {turns} turns");
        assert_eq!(server.executed, 1);
    }
}

/// Starts a server that has a lease, and this many keys. Their names are numbers.
fn leader(keys: u32, value_bytes: usize) -> Server {
    let mut server = Server::start();
    server.serve_reads_at_once();
    let set = |number: u32| Command::set(Key::new(number.to_string()), vec![b'v'; value_bytes]);
    server.store_in_router((0..keys).map(set).collect());
    server
}

#[test]
fn reads_are_answered_without_a_turn() {
    let mut server = leader(1, 1);
    let client = server.connect("*2\r\n$3\r\nGET\r\n$1\r\n0\r\n".repeat(3000));
    for _ in 0..10 {
        server.poll();
    }
    assert_eq!(client.read(), "$1\r\nv\r\n".repeat(3000));
    assert!(!server.frontend.needs_turn());
}

/// A permit from before the arrival of a read could rest on a lease that has ended since.
#[test]
fn reads_that_arrive_later_get_a_new_permit() {
    let mut server = Server::start();
    let clients = [server.connect_resp(), server.connect_resp()];
    server.node.clock_readings.set(0);
    for round in 1..=3 {
        for client in &clients {
            client.write("GET k\r\n");
        }
        server.settle();
        assert_eq!(server.node.clock_readings.get(), 2 * round);
    }
}

/// GET arrives together with SET and PING, and has to see what SET has written.
#[test]
fn a_read_behind_a_write_waits_for_a_turn() {
    let mut server = leader(1, 1);
    let client = server.connect(format!("{RESP_PING}SET 0 new\r\nPING\r\nGET 0\r\n"));
    assert_eq!(server.turn().len(), 2);
    assert_eq!(client.read(), "+PONG\r\n+OK\r\n+PONG\r\n$3\r\nnew\r\n");
}

/// Otherwise KEYS could take thousands of steps in a row, and other clients would have to wait for
/// all of them.
#[test]
fn each_further_step_of_a_request_needs_a_turn() {
    let mut server = leader(10_000, 1);
    server.connect("*2\r\n$4\r\nKEYS\r\n$1\r\n*\r\n");
    assert_eq!(server.turn().len(), 1);
    let step = server.take_requests();
    let [(_, Request::Run { batch, .. })] = &step[..] else { panic!("{step:?}") };
    assert!(matches!(batch.commands[..], [Command::Scan { cursor: 1.., .. }]), "{batch:?}");
}

/// A HEAD request makes a document of which only the length is sent. Without counting that, such
/// requests could keep the event loop busy for seconds.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn encoding_without_sending_uses_up_the_budget() {
    let mut server = leader(1, 16 << 20);
    server.node.instant = None;
    server.connect("HEAD /key/0 HTTP/1.1\r\nHost: n\r\n\r\n".repeat(10));
    assert_eq!(server.frontend.common.budget, 0);
}

/// A read of a few bytes costs no budget, but ten thousand system calls would delay heartbeats.
#[test]
fn a_round_serves_a_limited_number_of_connections() {
    let mut server = Server::start();
    let clients: Vec<_> = (0..3000).map(|_| server.dial("")).collect();
    while server.frontend.connection_count() < clients.len() {
        server.settle();
    }

    for client in &clients {
        client.write(&RESP_PING[..1]);
    }
    server.poll();
    assert_eq!(server.calls.lock().unwrap().len(), CONNECTIONS_PER_ROUND);
    server.turn();
    assert_eq!(server.calls.lock().unwrap().len(), 2 * CONNECTIONS_PER_ROUND);

    for client in &clients {
        client.write(&RESP_PING[1..]);
    }
    server.settle();
    assert!(clients.iter().all(|client| client.read() == "+PONG\r\n"));
}

/// A client may send its whole pipeline before it reads. A full socket reports nothing, so the
/// connection has to be deferred if its replies arrive when the budget is used up.
#[test]
fn a_pipeline_continues_behind_a_full_socket_when_the_budget_is_renewed() {
    let mut server = Server::with(ClientLimits { pipeline_requests: 1, ..Default::default() });
    server.set("large", 1 << 20);
    let client = server.connect("GET large\n");
    server.settle();
    client.write("SET a v\nSET b v\n");
    server.poll();
    let first = server.take_requests();
    server.frontend.common.budget = 0;
    server.reply_to(first);
    server.settle();
    assert_eq!(server.executed, 3);
}

/// Such a client would wait for the node to read, and the node for the client, until a timeout.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_client_may_send_its_whole_pipeline_before_it_reads() {
    let limits = ClientLimits { buffers_total_bytes: 64 << 20, ..Default::default() };
    let large = format!("SET k {}\r\n", "v".repeat(100));
    let long = "ECHO 1234567890123\r\n";

    // In one case the requests are larger than the client's share, in the other the replies.
    for (pair, reply_bytes, count) in
        [(large + long, 5 + 20, 130_000), ("GET a\r\n".into(), 1009, 30_000)]
    {
        let mut server = Server::with(limits.clone());
        server.set("a", 1000);
        let client = server.connect_resp();
        client.write(pair.repeat(count));
        client.hang_up();
        server.settle();
        assert!(client.wire().requests.is_empty(), "{pair:?}");
        assert!(
            server.frontend.common.buffers.own_usage.buffered_bytes
                < limits.buffers_per_client_bytes()
        );
        assert_eq!(server.read_to_close(&client).len(), count * reply_bytes);
    }
}

#[test]
fn a_client_that_never_reads_is_read_only_up_to_its_share() {
    let limits = ClientLimits { buffers_total_bytes: 32 << 20, ..Default::default() };
    let mut server = Server::with(limits.clone());
    server.set("a", 1000);
    let client = server.connect("GET a\n".repeat(2 << 20));
    server.settle();
    let held = server.frontend.common.buffers.own_usage.buffered_bytes;
    // The last read and the replies to the last 1,024 requests come on top of the share.
    assert!((4 << 20..(5 << 20) + (256 << 10)).contains(&held), "{held}");
    server.wait(JAM_TIMEOUT - Duration::from_millis(1));
    assert!(!client.is_closed());

    // Its replies then grow beyond the budget, and it has stalled.
    server.wait(limits.slow_reader_timeout - JAM_TIMEOUT);
    server.assert_all_closed();
}

#[test]
fn ping_tells_whether_the_node_can_serve() {
    let mut server = Server::start();
    let clients = [server.connect_resp(), server.connect("")];
    let mut refusing = LoneNode::leading();
    refusing.router.set_hold(Some(Hold::Refuse));
    for (node, expected) in [
        (LoneNode::loading(Fsm::new(Limits::default())), "-LOADING "),
        (refusing, "-MASTERDOWN "),
        (LoneNode::leading(), "+PONG"),
    ] {
        server.node.router = node.router;
        for reply in clients.each_ref().map(|client| server.ask(client, "PING")) {
            assert!(reply.starts_with(expected) && reply.ends_with("\r\n"), "{reply:?}");
        }
    }
}

#[test]
fn an_operation_is_expected_to_return_a_value() {
    let [gets, operations] = ["GET k\r\n", "INCREX k\r\n"].map(|request| {
        let mut server = Server::start();
        server.connect_resp().write(request.repeat(100));
        server.poll();
        server.take_requests().len()
    });
    assert_eq!(operations, gets);
}
