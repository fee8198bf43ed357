//! Tests of how a connection ends.

use std::time::Duration;

use super::fake::{End, Server};
use crate::acl::Users;
use crate::request::SecurityChange;
use crate::request::security::{PasswordHash, Rule};
use crate::server::frontend::net::connection::{
    FAREWELL_TIMEOUT, FIRST_LINE_TIMEOUT, LOGIN_TIMEOUT,
};
use crate::server::frontend::net::rounds::OVERFLOW_TIMEOUT;
use crate::server::frontend::{CLOSES_PER_ROUND, ClientLimits, Output, Socket};

/// A PING of the binary protocol, which is the shortest request.
const PING: [u8; 5] = [0x10, 0, 0, 0, 0];

/// A client that has sent a complete request may stay silent, but one that has sent half a request
/// may not.
#[test]
fn a_connection_with_an_incomplete_request_is_closed() {
    let mut server = Server::start();
    let silent = server.connect(PING);
    for sent in [&PING[..1], &[1, 3, 0], &[1, 1, 0, 0, 0, b'k', 255, 0, 0, 0, b'v']] {
        let incomplete = server.connect(sent);
        server.assert_closes_after(&incomplete, ClientLimits::default().partial_request_timeout);
        assert_eq!(incomplete.read(), "");
    }

    let unrecognised = server.connect("GET /");
    server.assert_closes_after(&unrecognised, FIRST_LINE_TIMEOUT);
    silent.write(PING);
    assert_eq!(server.read_all(&silent), "\x01\0\0\0\0".repeat(2));
}

/// One client sends nothing and doesn't close, one sends too much, and one never stops sending.
#[test]
fn a_client_that_does_not_close_is_disconnected() {
    let mut server = Server::start();
    let silent = server.connect("QUIT\n".to_owned() + &"x".repeat(9000));
    assert_eq!(server.read_to_close(&silent), "Success\n");
    assert_eq!(
        server.frontend.common.buffers.own_usage.buffered_bytes, 0,
        "ignored requests are freed"
    );
    server.assert_closes_after(&silent, FAREWELL_TIMEOUT);

    server.connect("QUIT\n").write(vec![b'x'; 65 << 20]);
    server.assert_all_closed();

    let endless = server.connect("QUIT\n");
    for _ in 0..60 {
        assert!(!endless.is_closed());
        endless.write("x");
        server.wait(ClientLimits::default().partial_request_timeout / 60);
    }
    server.assert_all_closed();
}

/// One client has received its last reply, and another one is still connected. Both keep sending.
#[test]
fn a_stopping_node_does_not_wait_for_clients_without_requests() {
    let mut server = Server::start();
    let leaving = server.connect("QUIT\n");
    let staying = server.connect_resp();
    assert_eq!(server.read_to_close(&leaving), "Success\n");
    leaving.write("x");
    staying.write("x");
    server.deliver(Output::Close);
    server.assert_all_closed();
}

#[test]
fn a_stopping_node_answers_waiting_requests_but_does_not_wait_for_slow_readers() {
    let mut server = Server::start();
    server.set("large", 4 << 20);
    let slow = server.connect("GET large\n");
    let sleeping = server.connect_resp();
    let paused = server.connect_resp();
    assert_eq!(server.ask(&sleeping, "DEBUG SLEEP 9"), "");
    assert_eq!(server.ask(&paused, "CLIENT PAUSE 9000\r\nSET k v\r\nPING"), "+OK\r\n");

    server.deliver(Output::Close);
    assert_eq!(server.read_to_close(&sleeping), "+OK\r\n");
    assert_eq!(server.read_to_close(&paused), "+OK\r\n");
    server.assert_closes_after(&slow, FAREWELL_TIMEOUT);
    server.assert_all_closed();
}

#[test]
fn requests_behind_the_last_one_are_not_executed() {
    const BEFORE: usize = 3000;
    let put = |key: &str, last: &str| {
        format!("PUT /v1/keys/{key} HTTP/1.1\r\nHost: n\r\n{last}Content-Length: 1\r\n\r\nv")
    };

    for (each, last, behind) in [
        ("SET k v\n", "QUIT\n", "SET late v\n"),
        ("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n", "QUIT\r\n", "SET late v\r\n"),
        (&put("k", ""), &put("k", "Connection: close\r\n"), &put("late", "")),
    ] {
        let mut server = Server::start();
        let client = server.connect(each.repeat(BEFORE) + last + behind);
        let found = server.read_to_close(&client);
        let first = found.lines().next().expect("there is a reply");
        assert_eq!(found.lines().filter(|&line| line == first).count(), BEFORE + 1);
        assert_eq!(server.data.keys(), 1, "{behind:?} was executed");
        client.hang_up();
        server.assert_all_closed();
    }
}

/// After CLIENT REPLY OFF, QUIT has no reply that could end the connection.
#[test]
fn quit_without_a_reply_ends_the_connection() {
    let mut server = Server::start();
    let client = server.connect_resp();
    client.write("CLIENT REPLY OFF\r\nSET k v\r\nQUIT\r\nSET late v\r\n");
    assert_eq!(server.read_to_close(&client), "");
    assert_eq!(server.data.keys(), 1);
}

/// A client that has sent its last request still needs time to read the replies.
#[test]
fn a_client_may_read_its_last_replies_slowly() {
    let mut server = Server::start();
    server.set("k", 16 << 20);
    let client = server.connect("GET k\nGET k\nQUIT\n");
    server.wait(2 * FAREWELL_TIMEOUT);
    assert_eq!(server.read_to_close(&client).len(), 2 * ((16 << 20) + 1) + "Success\n".len());
}

#[test]
fn only_the_client_that_exceeds_its_output_limit_is_disconnected() {
    let mut server =
        Server::with(ClientLimits { output_limit_bytes: 4 << 20, ..Default::default() });
    server.set("k", 3 << 20);
    let modest = server.connect("GET k\n");
    let greedy = server.connect("GET k\n".repeat(10));
    assert_eq!(server.read_all(&modest).len(), (3 << 20) + 1);
    assert!(greedy.is_closed());
    assert_eq!(server.ask(&modest, "GET k").len(), (3 << 20) + 1);
}

/// Starts a server with a budget of 20 MiB, and two clients whose replies of 18 MiB and of this size no
/// claim has foreseen.
fn overflowing(mebibytes: usize) -> (Server, End, End) {
    let mut server =
        Server::with(ClientLimits { buffers_total_bytes: 20 << 20, ..Default::default() });
    server.set("greedy", 18 << 20);
    server.set("modest", mebibytes << 20);
    let [greedy, modest] = ["GET greedy\n", "GET modest\n"].map(|line| server.connect(line));
    server.settle();
    (server, greedy, modest)
}

#[test]
fn clients_get_a_second_to_take_the_replies_that_exceed_the_budget() {
    let (mut server, greedy, modest) = overflowing(3);
    server.wait(OVERFLOW_TIMEOUT / 2);
    assert!(server.read_all(&modest).len() > 3 << 20);
    assert!(server.read_all(&greedy).len() > 18 << 20);
    assert_eq!(server.frontend.wake_at(), None);
}

#[test]
fn a_client_gets_a_second_to_take_a_reply_that_exceeds_the_free_memory_by_itself() {
    let mut server =
        Server::with(ClientLimits { buffers_total_bytes: 8 << 20, ..Default::default() });
    server.set("large", 18 << 20);
    let client = server.connect("GET large\n");
    server.settle();
    assert!(server.frontend.common.buffers.excess_bytes() > 9 << 20);
    assert!(server.read_all(&client).len() > 18 << 20);
}

#[test]
fn the_client_with_the_largest_buffers_is_closed_if_the_buffers_stay_used_up_or_grow() {
    let (mut server, greedy, modest) = overflowing(3);
    server.wait(OVERFLOW_TIMEOUT / 2);
    greedy.read();
    modest.read();
    server.settle();
    server.assert_closes_after(&greedy, OVERFLOW_TIMEOUT / 2);
    assert!(!modest.is_closed());

    let (_server, greedy, modest) = overflowing(5);
    assert!(greedy.is_closed() && !modest.is_closed());
}

#[test]
fn a_slow_upload_is_not_closed_while_it_makes_progress() {
    let mut server = Server::start();
    let timeout = ClientLimits::default().partial_request_timeout;
    let client = server.connect("*2\r\n$4\r\nECHO\r\n$5\r\n");
    for _ in 0..5 {
        server.wait(timeout / 2);
        client.write("x");
    }
    assert_eq!(server.ask(&client, ""), "$5\r\nxxxxx\r\n");
}

#[test]
fn only_a_connection_without_requests_and_replies_is_idle() {
    let mut server = Server::start();
    let [idle, active, waiting] = [(); 3].map(|()| server.connect_resp());
    server.ask(&waiting, "DEBUG SLEEP 100");
    assert_eq!(server.ask(&active, "CONFIG SET timeout 10"), "+OK\r\n");
    server.wait(Duration::from_secs(6));
    server.ask(&active, "PING");
    server.assert_closes_after(&idle, Duration::from_secs(4));
    server.assert_closes_after(&active, Duration::from_secs(6));
    assert!(!waiting.is_closed());
}

#[test]
fn a_client_that_sends_nonsense_is_not_read_for_long() {
    let mut server = Server::start();
    let client = server.connect("*\0 nonsense\r\n");
    assert!(server.read_to_close(&client).starts_with("-ERR Protocol error"));
    server.wait(FAREWELL_TIMEOUT / 2);
    client.write("x");
    server.assert_closes_after(&client, FAREWELL_TIMEOUT / 2);
}

#[test]
fn a_killed_client_is_unlisted_at_once_and_its_further_requests_are_ignored() {
    let mut server = Server::start();
    let operator = server.connect_resp();
    let killed = server.connect_resp();
    killed.write("SET k v\r\n");
    let list = server.ask(&operator, "CLIENT KILL ID 2\r\nCLIENT LIST");
    assert!(list.contains("id=1 ") && list.contains("resp=2") && !list.contains("id=2 "), "{list}");
    assert!(killed.is_closed());
    assert_eq!(server.data.keys(), 0);
}

/// Closing thousands of sockets in one round can take as long as an election timeout.
#[test]
fn many_killed_clients_are_closed_in_several_rounds() {
    let mut server = Server::start();
    let operator = server.connect_resp();
    let clients: Vec<_> = (0..4 * CLOSES_PER_ROUND).map(|_| server.connect("")).collect();
    operator.write("CLIENT KILL TYPE normal\r\n");
    server.poll();
    server.turn();
    assert_eq!(clients.iter().filter(|client| client.is_closed()).count(), CLOSES_PER_ROUND);
    operator.hang_up();
    server.assert_all_closed();
}

#[test]
fn a_request_that_was_completed_during_a_long_turn_does_not_time_out() {
    let mut server = Server::start();
    let client = server.connect(&PING[..1]);
    client.write(&PING[1..]);
    let timeout = ClientLimits::default().partial_request_timeout;
    server.node.instant = server.node.instant.map(|now| now + timeout);
    server.deliver(Output::Replies(Vec::new()));
    assert_eq!(server.read_all(&client), "\x01\0\0\0\0");
}

#[test]
fn a_client_of_an_open_sentinel_port_needs_no_login_to_stay_connected() {
    for is_sentinel_open in [false, true] {
        let mut server = Server::with(ClientLimits { is_sentinel_open, ..ClientLimits::default() });
        let (_, local_address) = server.connect("").addresses();
        server.frontend.common.sentinel_addresses = vec![local_address];
        let rules = vec![Rule::AddPassword(PasswordHash::of(b"right"))];
        let change = SecurityChange::SetUser { name: "default".to_owned(), rules };
        server.deliver(Output::Users(Users::default().changed(1, &change).unwrap().into()));

        let [silent, guest] = ["", "CLIENT SETNAME a\r\n"].map(|bytes| server.connect(bytes));
        server.settle();
        server.wait(2 * LOGIN_TIMEOUT);
        assert!(silent.is_closed());
        assert_eq!(guest.is_closed(), !is_sentinel_open);
    }
}

#[test]
fn only_a_login_or_health_checks_keep_a_connection_to_a_cluster_with_auth() {
    let mut server = Server::start();
    let [earlier, known] = [(); 2].map(|()| server.connect_resp());
    server.wait(2 * LOGIN_TIMEOUT);

    let rules = vec![Rule::AddPassword(PasswordHash::of(b"right"))];
    let change = SecurityChange::SetUser { name: "default".to_owned(), rules };
    server.deliver(Output::Users(Users::default().changed(1, &change).unwrap().into()));
    let [silent, refused, probe] = [(); 3].map(|()| server.connect(""));
    assert_eq!(server.ask(&known, "AUTH right\r\nRESET"), "+OK\r\n+RESET\r\n");

    server.wait(LOGIN_TIMEOUT / 2);
    assert_eq!(server.ask(&earlier, "RESET"), "+RESET\r\n");
    assert!(server.ask(&refused, "GET /status HTTP/1.1\r\nHost: localhost\r\n").contains(" 401 "));
    assert!(server.ask(&probe, "GET /health HTTP/1.1\r\nHost: localhost\r\n").contains(" 200 "));

    server.assert_closes_after(&refused, LOGIN_TIMEOUT / 2);
    assert!(earlier.is_closed() && silent.is_closed());
    server.assert_closes_after(&probe, LOGIN_TIMEOUT / 2);
    assert!(!known.is_closed());
}
