//! Tests of connections that begin with plain lines, which may be those of a Redis client.

use std::time::Duration;

use super::fake::Server;
use crate::protocol::plain_lines::PlainLines;
use crate::server::frontend::ClientLimits;
use crate::server::frontend::net::connection::LOOK_AHEAD_TIMEOUT;
use crate::server::frontend::node_state::OPTIONS_SHOWN_FOR;

/// Starts a server whose plain lines wait as they do on a node, and returns that time too.
fn patient() -> (Server, Duration) {
    let server = Server::start();
    let wait = ClientLimits::default().plain_lines_wait;
    server.frontend.common().limits.plain_lines_wait = wait;
    (server, wait)
}

#[test]
fn a_redis_command_behind_a_ping_shows_a_redis_client() {
    let (mut server, _) = patient();
    let checker = server.connect("");
    let hasty = server.connect("");
    assert_eq!(server.ask(&checker, "PING"), "+PONG\r\n");
    assert_eq!(server.ask(&checker, "ECHO a"), "$1\r\na\r\n");
    assert_eq!(server.ask(&checker, "QUIT"), "+OK\r\n");
    assert_eq!(server.ask(&hasty, "PING\nPING\nGET k\nDBSIZE"), "+PONG\r\n+PONG\r\n$-1\r\n:0\r\n");
}

/// `redis-cli --pipe` sends its file, and then an ECHO in RESP.
#[test]
fn writes_wait_for_resp_behind_them_until_the_client_is_silent() {
    let (mut server, wait) = patient();
    let pipe = server.connect("SET a 1 EX 60\n");
    let text = server.connect("SET b 1 and 2\n");
    server.wait(wait / 2);
    assert_eq!(server.ask(&pipe, "GET a") + &text.read(), "");
    server.wait(wait / 2);
    assert_eq!(text.read(), "Success\n");
    pipe.write("\r\n*2\r\n$4\r\nECHO\r\n$1\r\n.\r\n");
    assert_eq!(server.read_all(&pipe), "+OK\r\n$1\r\n1\r\n$1\r\n.\r\n");

    // Once a line was executed, the protocol stays.
    assert_eq!(server.ask(&text, "GET b\nINCR b"), "1 and 2\nInvalid command in message\n");
}

#[test]
fn lines_do_not_wait_if_no_more_can_follow_or_there_are_too_many() {
    let (mut server, _) = patient();
    let quitting = server.connect("SET a 1\nQUIT\n");
    let leaving = server.connect("SET b 2\nSET c");
    leaving.hang_up();
    assert_eq!(server.read_to_close(&quitting), "Success\nSuccess\n");
    assert_eq!(server.read_to_close(&leaving), "Success\n");

    server.frontend.common().limits.protocol.request_bytes = 100;
    let flood = server.connect("DEL a\n".repeat(20));
    assert_eq!(server.read_all(&flood), "Success\n".repeat(20));
}

#[test]
fn the_lines_of_a_client_that_never_pauses_wait_only_a_second() {
    let (mut server, wait) = patient();
    let client = server.connect("");
    let mut waited = Duration::ZERO;
    while server.ask(&client, "SET a 1").is_empty() {
        server.wait(wait / 2);
        waited += wait / 2;
        assert!(waited <= LOOK_AHEAD_TIMEOUT);
    }
    assert_eq!(waited, LOOK_AHEAD_TIMEOUT);
}

/// A web page can make a browser send a request to this port, with commands in its body.
#[test]
fn a_header_of_http_ends_a_connection_of_inline_commands() {
    let mut server = Server::start();
    let client = server.connect("ECHO a\r\nHost: b\r\nSET k v\r\n");
    assert!(server.read_to_close(&client).ends_with("a browser sent this line\r\n"));
    assert_eq!(server.host.data.keys(), 0);
}

#[test]
fn a_setting_gives_all_shared_lines_to_redis() {
    let mut server =
        Server::with(ClientLimits { plain_lines: PlainLines::Redis, ..Default::default() });
    let client = server.connect("");
    assert_eq!(server.ask(&client, "SET k v EX 60\nGET k"), "+OK\r\n$1\r\nv\r\n");
}

#[test]
fn a_text_set_with_options_is_a_warning_unless_the_protocol_was_chosen() {
    for (plain_lines, count) in [(PlainLines::Text, 1), (PlainLines::ChosenText, 0)] {
        let mut server = Server::with(ClientLimits { plain_lines, ..Default::default() });
        let client = server.connect("SET k two words\n");
        let now = server.host.now.unwrap();
        assert_eq!(server.read_all(&client), "Success\n");
        assert_eq!(server.frontend.shared.warnings(now).count(), 0);

        assert_eq!(server.ask(&client, "SET lock a b NX\nGET lock"), "Success\na b NX\n");
        let address = server.frontend.common().clients.values().next().unwrap().address.to_string();
        let shown = |at| {
            server.frontend.shared.warnings(at).filter(|warning| warning.text().contains(&address))
        };
        assert_eq!([now, now + OPTIONS_SHOWN_FOR].map(|at| shown(at).count()), [count, 0]);
    }
}

/// Otherwise every caller would get the lock, and it would never expire.
#[test]
fn a_word_with_options_is_refused_unless_a_protocol_was_chosen() {
    let lines = "SET lock a NX EX 30\nGET lock\nSET method HTTP GET\n";
    let mut server = Server::start();
    let client = server.connect(lines);
    let replies = server.read_all(&client);
    let (refusal, later) = replies.split_once('\n').unwrap();
    assert!(refusal.starts_with("ERR "), "{refusal}");
    assert!(refusal.contains("--plain-lines redis") && refusal.contains("--plain-lines text"));
    assert_eq!(later, "\nSuccess\n");
    assert_eq!(server.frontend.shared.warnings(server.host.now.unwrap()).count(), 1);

    for (plain_lines, start) in [
        (PlainLines::ChosenText, "Success\na NX EX 30\n"),
        (PlainLines::Redis, "+OK\r\n$1\r\na\r\n"),
    ] {
        let mut server = Server::with(ClientLimits { plain_lines, ..Default::default() });
        let client = server.connect(lines);
        let replies = server.read_all(&client);
        assert!(replies.starts_with(start), "{replies}");
    }
}
