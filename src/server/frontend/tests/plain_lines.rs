//! Tests of connections that begin with plain lines, which may be those of a Redis client.

use std::time::Duration;

use super::fake::Server;
use crate::protocol::plain_lines::PlainLines;
use crate::server::frontend::ClientLimits;
use crate::server::frontend::net::connection::LOOK_AHEAD_TIMEOUT;

/// Starts a server whose plain lines wait as they do on a node, and returns that time too.
fn patient() -> (Server, Duration) {
    let mut server = Server::start();
    let wait = ClientLimits::default().plain_lines_wait;
    server.frontend.common.limits.plain_lines_wait = wait;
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
    let pipe = server.connect("SET a 1\n");
    let text = server.connect("SET b 1 and 2\n");
    server.wait(wait / 2);
    pipe.write("GET a\n");
    assert_eq!(server.read_all(&pipe) + &text.read(), "");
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

    let file = server.connect(format!("DEL {}\n", "k".repeat(1000)).repeat(70));
    assert_eq!(server.read_all(&file), ":0\r\n".repeat(70));
}

#[test]
fn the_lines_of_a_client_that_never_pauses_wait_only_a_second() {
    let (mut server, wait) = patient();
    let client = server.connect("");
    let mut waited = Duration::ZERO;
    while server.ask(&client, "SET a 1 2").is_empty() {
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
    assert_eq!(server.data.keys(), 0);
}

#[test]
fn a_setting_gives_all_shared_lines_to_redis() {
    let mut server =
        Server::with(ClientLimits { plain_lines: PlainLines::Redis, ..Default::default() });
    let client = server.connect("");
    assert_eq!(server.ask(&client, "SET k v EX 60\nGET k"), "+OK\r\n$1\r\nv\r\n");
}

#[test]
fn a_line_that_redis_accepts_has_its_effect_in_both_protocols() {
    let mut server = Server::start();
    let text = server.connect("GET k\n");
    let redis = server.connect("GET k\r\n");
    assert_eq!(server.read_all(&text) + &server.read_all(&redis), "\n$-1\r\n");

    for (line, key, value) in [
        (r#"SET k "hello world""#, "k", "hello world"),
        (r#"SET 'a key' "\x41\t""#, "'a key'", "A\t"),
        ("SET k padded  ", "k", "padded"),
        ("SET k \x0ca\x0bb", "k", "a\x0bb"),
        (r#""SET" k ''"#, "k", ""),
    ] {
        for client in [&text, &redis] {
            server.ask(&redis, &format!("DEL {key}"));
            server.ask(client, line);
            let reply = server.ask(&redis, &format!("GET {key}"));
            assert_eq!(reply, format!("${}\r\n{value}\r\n", value.len()), "{line}");
        }
    }
}

#[test]
fn a_line_without_a_meaning_to_redis_chooses_text_and_keeps_its_rest() {
    let mut server = Server::start();
    for value in ["sky blue", r#"{"a":1}"#, "it's"] {
        let client = server.connect(format!("SET k {value}\r\nGET k\r\n"));
        assert_eq!(server.read_all(&client), format!("Success\n{value}\n"));
    }
}

/// Otherwise every caller would get the lock, and it would never expire.
#[test]
fn a_set_with_options_is_for_redis_and_refused_once_text_is_chosen() {
    let lines = "SET lock a NX EX 30\nGET lock\n";
    let mut server = Server::start();
    let text = server.connect("GET lock\n");
    assert_eq!(server.read_all(&text), "\n");

    text.write(lines);
    let replies = server.read_all(&text);
    assert!(
        replies.starts_with("ERR SET has no options") && replies.ends_with("\n\n"),
        "{replies}"
    );
    let redis = server.connect(lines);
    assert_eq!(server.read_all(&redis), "+OK\r\n$1\r\na\r\n");
}

#[test]
fn the_setting_for_text_keeps_quotes_and_options_in_a_value() {
    let mut server =
        Server::with(ClientLimits { plain_lines: PlainLines::Text, ..Default::default() });
    let client = server.connect("SET k \"a b\" NX\r\nGET k\r\n");
    assert_eq!(server.read_all(&client), "Success\n\"a b\" NX\n");
}

#[test]
fn text_refuses_a_value_whose_second_line_would_pass_for_the_next_reply() {
    let mut server = Server::start();
    let client = server.connect("SET k \"a\\nSuccess\"\nGET k\nGET other\n");
    let replies = server.read_all(&client);
    let lines = Vec::from_iter(replies.lines());
    assert!(
        matches!(lines[..], ["Success", error, ""] if error.contains("line feed")),
        "{replies}"
    );
}
