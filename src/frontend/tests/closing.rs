//! Tests of how a connection ends.

use super::fake::Server;
use crate::frontend::connection::{FAREWELL_TIMEOUT, FIRST_LINE_TIMEOUT};
use crate::frontend::{CLOSES_PER_ROUND, ClientLimits, Output};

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
    assert_eq!(server.frontend.common.buffered_bytes, 0, "ignored requests are freed");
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
    let (leaving, staying) = (server.connect("QUIT\n"), server.connect_resp());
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
    let (sleeping, paused) = (server.connect_resp(), server.connect_resp());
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
        assert_eq!(server.host.data.keys(), 1, "{behind:?} was executed");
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
    assert_eq!(server.host.data.keys(), 1);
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
    let (modest, greedy) = (server.connect("GET k\n"), server.connect("GET k\n".repeat(10)));
    assert_eq!(server.read_all(&modest).len(), (3 << 20) + 1);
    assert!(greedy.is_closed());
    assert_eq!(server.ask(&modest, "GET k").len(), (3 << 20) + 1);
}

#[test]
fn a_client_that_grows_beyond_the_total_of_all_buffers_is_disconnected() {
    let mut server =
        Server::with(ClientLimits { buffers_total_bytes: 1 << 20, ..Default::default() });
    let partial = "*2\r\n$4\r\nECHO\r\n$900000\r\n".to_owned() + &"x".repeat(800_000);
    let first = server.connect(&partial);
    server.settle();
    let second = server.connect(&partial);
    server.connect_resp();
    assert!(!first.is_closed() && second.is_closed());
}

#[test]
fn a_killed_client_is_unlisted_at_once_and_its_further_requests_are_ignored() {
    let mut server = Server::start();
    let (operator, killed) = (server.connect_resp(), server.connect_resp());
    killed.write("SET k v\r\n");
    let list = server.ask(&operator, "CLIENT KILL ID 2\r\nCLIENT LIST");
    assert!(list.contains("id=1 ") && list.contains("resp=2") && !list.contains("id=2 "), "{list}");
    assert!(killed.is_closed());
    assert_eq!(server.host.data.keys(), 0);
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
    server.host.now = server.host.now.map(|now| now + timeout);
    server.deliver(Output::Replies(Vec::new()));
    assert_eq!(server.read_all(&client), "\x01\0\0\0\0");
}
