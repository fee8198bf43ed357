//! What becomes of the requests that were read, if their socket fails, an earlier one fails, or their
//! client doesn't read.

use std::time::Duration;

use super::fake::{End, REQUEST_TIMEOUT, Server};
use crate::replica::group::Input;
use crate::request::{ErrorKind, Reply};
use crate::server::frontend::net::connection::JAM_TIMEOUT;
use crate::server::frontend::{ClientLimits, Output};
use crate::util::format::Format;

fn pushes(prefix: &str, count: usize) -> String {
    (0..count).map(|number| format!("LPUSH {prefix}{number} job\r\n")).collect()
}

/// Returns a server that has read a pipeline and decoded only a part, and whose socket has failed.
fn with_failed_socket(pipeline: &str) -> (Server, End) {
    let mut server = Server::with(ClientLimits { pipeline_requests: 2, ..ClientLimits::default() });
    server.data.apply_format(1, Format::NEWEST, None);
    let client = server.connect_resp();
    client.write(pipeline);
    server.poll();
    client.reset();
    server.poll();
    (server, client)
}

#[test]
fn a_failed_socket_ends_only_the_replies() {
    let transaction = "WATCH a0\r\nMULTI\r\nSET done 1\r\nEXEC\r\nSET incomplete 1";
    let (mut server, _client) = with_failed_socket(&(pushes("a", 30) + transaction));
    assert_eq!(server.frontend.connection_count(), 1);
    server.assert_all_closed();
    assert_eq!(server.data.keys(), 31);
}

#[test]
fn the_requests_of_a_failed_socket_continue_after_a_pause() {
    let pipeline = "CLIENT PAUSE 200\r\nWATCH k\r\nMULTI\r\nSET k 1\r\nEXEC\r\nLPUSH q job\r\n";
    let (mut server, _client) = with_failed_socket(pipeline);
    server.wait(Duration::from_millis(200));
    server.assert_all_closed();
    assert_eq!(server.data.keys(), 2);
}

#[test]
fn the_requests_of_a_failed_socket_stop_before_a_blocking_command() {
    for blocking in ["BLPOP a0 0\r\n", "DEBUG SLEEP 1\r\n"] {
        let (mut server, _client) =
            with_failed_socket(&(pushes("a", 5) + blocking + &pushes("b", 5)));
        server.assert_all_closed();
        assert_eq!(server.data.keys(), 5, "{blocking}");
    }
}

#[test]
fn the_requests_of_a_failed_socket_stop_after_one_that_its_client_would_repeat() {
    for (kind, reason, keys) in [
        (ErrorKind::Busy, "busy", 1),
        (ErrorKind::NoLeader, "no leader", 1),
        (ErrorKind::Unknown, "unknown", 1),
        (ErrorKind::Refused, "MOVED 1 node:5001", 1),
        (ErrorKind::OutOfMemory, "full", 29),
    ] {
        let (mut server, _client) = with_failed_socket(&pushes("a", 30));
        let mut requests = server.take_requests();
        let (last, _) = requests.pop().unwrap();
        server.deliver(Output::Replies(vec![(last, Reply::Error(kind, reason.to_owned()))]));
        server.reply_to(requests);
        server.assert_all_closed();
        assert_eq!(server.data.keys(), keys, "{reason}");
    }
}

#[test]
fn the_requests_of_a_failed_socket_stop_after_a_timeout_or_a_kill() {
    let (mut server, client) = with_failed_socket(&pushes("a", 30));
    server.take_requests();
    server.assert_closes_after(&client, REQUEST_TIMEOUT);

    // The process was paused, so the replies come before the timer.
    let (mut server, _client) = with_failed_socket(&pushes("a", 30));
    let requests = server.take_requests();
    server.node.instant = server.node.instant.map(|now| now + REQUEST_TIMEOUT);
    server.reply_to(requests);
    assert!(server.take_requests().is_empty());

    let (mut server, client) = with_failed_socket(&pushes("a", 30));
    server.deliver(Output::Kill(1));
    assert!(client.is_closed());
}

/// Returns a server with a client that is sending this many megabytes, and will get as many.
fn with_large_pipeline(megabytes: usize) -> (Server, End) {
    let limits = ClientLimits {
        buffers_total_bytes: 32 << 20,
        output_limit_bytes: 16 << 20,
        ..ClientLimits::default()
    };
    let mut server = Server::with(limits);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n{}\r\n", "v".repeat(100_000));
    let client = server.connect((set + "GET k\r\n").repeat(10 * megabytes));
    server.settle();
    assert!(!client.wire().requests.is_empty(), "the client is still sending");
    (server, client)
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_pipeline_that_is_large_in_both_directions_is_served_up_to_the_limit_on_replies() {
    let (mut server, client) = with_large_pipeline(15);
    server.wait(JAM_TIMEOUT);
    assert!(client.wire().requests.is_empty());
    assert_eq!(server.read_all(&client).matches("+OK").count(), 150);

    let (mut server, client) = with_large_pipeline(30);
    server.assert_closes_after(&client, JAM_TIMEOUT);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_slow_reader_gets_all_replies_to_a_pipeline_beyond_that_limit() {
    let (mut server, client) = with_large_pipeline(30);
    let mut replies = String::new();
    for _ in 0..9 {
        server.wait(JAM_TIMEOUT / 2);
        replies += &client.read_some();
    }
    for _ in 0..40 {
        server.wait(JAM_TIMEOUT / 2);
        replies += &client.read();
    }
    assert_eq!(replies.matches("+OK").count(), 300);
}

#[test]
fn a_client_can_finish_sending_a_large_pipeline_that_has_ended_its_connection() {
    let mut server = Server::start();
    let client = server.connect_resp();
    client.write(format!("SET k {}\r\n", "v".repeat(10_000)));
    client.write("GET k\r\n".repeat(110) + "QUIT\r\n" + &"PING\r\n".repeat(1 << 20));
    server.settle();
    assert!(client.wire().requests.is_empty());
    assert_eq!(server.read_all(&client).matches("$10000").count(), 110);
}

#[test]
fn the_router_learns_once_that_a_client_with_requests_has_hung_up() {
    let (mut server, _client) = with_failed_socket(&pushes("a", 30));
    let mut inputs = Vec::new();
    server.frontend.take_inputs(&mut inputs);
    assert_eq!(inputs.iter().filter(|input| matches!(input, Input::HungUp { .. })).count(), 1);
}
