//! Tests of pushed messages, of the order to close a connection, and of settings.

use std::time::Duration;

use super::fake::{End, Server};
use crate::replica::group::{Input, SharedPush};
use crate::request::Reply;
use crate::server::frontend::{ClientLimits, Output};

const MESSAGE: &str = ">1\r\n+news\r\n";

fn push(connection: u64) -> Output {
    push_of(connection, MESSAGE.into())
}

fn push_of(connection: u64, message: bytes::Bytes) -> Output {
    Output::Push(SharedPush {
        to: [connection].into(),
        resp2: message.clone(),
        resp3: message,
        ..SharedPush::default()
    })
}

/// Sends a command that changes subscriptions. A message is pushed just before the router's reply.
fn change(server: &mut Server, client: &End, command: &str) -> String {
    client.write(format!("{command}\r\n"));
    server.poll();
    let requests = server.take_requests();
    let replies = requests.into_iter().map(|(ticket, _)| (ticket, Reply::Done)).collect();
    server.deliver(push(1));
    server.deliver(Output::Replies(replies));
    server.read_all(client)
}

#[test]
fn messages_come_after_the_reply_to_subscribe_and_before_that_to_unsubscribe() {
    let mut server = Server::start();
    let client = server.connect_resp();
    for end in ["UNSUBSCRIBE", "RESET"] {
        assert!(change(&mut server, &client, "SUBSCRIBE news").ends_with(MESSAGE));
        assert!(change(&mut server, &client, end).starts_with(MESSAGE));
    }
}

#[test]
fn a_subscriber_may_be_idle_but_has_to_read() {
    let idle_timeout = Duration::from_secs(1);
    let mut server = Server::with(ClientLimits { idle_timeout, ..Default::default() });
    let client = server.connect_resp();
    change(&mut server, &client, "SUBSCRIBE news");
    server.wait(9 * idle_timeout);
    for _ in 0..4 {
        assert!(!client.is_closed());
        server.deliver(push_of(1, vec![b'x'; 12 << 20].into()));
    }
    server.assert_all_closed();
}

#[test]
fn a_pushed_message_passes_a_blocked_command() {
    let mut server = Server::start();
    let client = server.connect_resp();
    server.ask(&client, "DEBUG SLEEP 9");
    server.deliver(push(1));
    assert_eq!(client.read(), MESSAGE);
}

#[test]
fn a_pushed_message_comes_between_earlier_and_later_replies() {
    let mut server = Server::start();
    let client = server.connect_resp();
    server.deliver(push(1));
    assert_eq!(client.read(), MESSAGE);
    client.write("SET k v\r\n");
    server.poll();
    server.deliver(push(1));
    assert_eq!(server.ask(&client, "PING"), format!("+OK\r\n{MESSAGE}+PONG\r\n"));
}

/// The reply to GET doesn't fit into the socket, and KEYS takes several steps.
#[test]
fn a_pushed_message_does_not_split_a_reply() {
    let mut server = Server::start();
    for number in 0..20_000 {
        server.set(number, 1);
    }
    server.set("large", 3 << 20);
    let client = server.connect_resp();
    for request in ["GET large", "KEYS *"] {
        let reply = server.ask(&client, request);
        client.write(format!("{request}\r\n"));
        server.poll();
        server.turn();
        server.deliver(push(1));
        assert!(server.read_all(&client) == reply + MESSAGE, "{request}");
    }
}

#[test]
fn pushed_messages_count_towards_the_limits() {
    let own = ClientLimits { output_limit_bytes: 4 << 20, ..Default::default() };
    let total = ClientLimits { buffers_total_bytes: 4 << 20, ..Default::default() };
    for limits in [own, total] {
        for request in ["PING", "DEBUG SLEEP 9"] {
            let mut server = Server::with(limits.clone());
            let client = server.connect_resp();
            server.ask(&client, request);
            for _ in 0..2 {
                assert!(!client.is_closed());
                server.deliver(push_of(1, vec![b'x'; 3 << 20].into()));
            }
            server.assert_all_closed();
        }
    }
}

#[test]
fn a_closing_or_closed_connection_ignores_a_pushed_message() {
    let mut server = Server::start();
    let client = server.connect_resp();
    server.ask(&client, "QUIT");
    server.deliver(push(1));
    client.hang_up();
    server.assert_all_closed();
    server.deliver(push(1));
    server.assert_all_closed();
    assert_eq!(client.read(), "");
}

#[test]
fn the_order_to_close_ends_only_its_connection() {
    let mut server = Server::start();
    let killed = server.connect("SET k v\n");
    let other = server.connect("");
    let late = server.take_requests();
    server.deliver(Output::Kill(1));
    assert!(killed.is_closed());
    server.reply_to(late);
    server.deliver(Output::Kill(1));
    assert_eq!(server.ask(&other, "GET k"), "$1\r\nv\r\n");
}

#[test]
fn the_memory_limit_of_the_replica_is_shown() {
    let mut server = Server::start();
    let client = server.connect_resp();
    assert!(server.ask(&client, "CONFIG GET maxmemory").contains(&(1 << 30).to_string()));
}

/// Celery doesn't wait for confirmations, and missed results behind changes that took a commit each.
#[test]
fn pipelined_changes_of_subscriptions_reach_the_router_in_one_turn() {
    let mut server = Server::start();
    let client = server.connect_resp();
    client.write("SUBSCRIBE a\r\nUNSUBSCRIBE a\r\n".repeat(50));
    server.poll();
    assert_eq!(server.take_requests().len(), 100);
}

#[test]
fn shared_values_keep_their_places_among_other_replies() {
    let mut server = Server::start();
    let client = server.connect_resp();
    for bytes in [8191, 8192, 300_000] {
        server.set("k", bytes);
        let lines =
            "GET k\r\nGET k\r\nCLIENT REPLY SKIP\r\nGET k\r\nSTRLEN k\r\nGETRANGE k 0 0\r\n";
        client.write(lines.repeat(3));
        server.poll();
        let value = format!("${bytes}\r\n{}\r\n", "v".repeat(bytes));
        let expected = format!("{value}{value}:{bytes}\r\n$1\r\nv\r\n").repeat(3);
        assert!(server.read_all(&client) == expected, "{bytes} bytes");
    }
}

#[test]
fn the_tail_of_a_message_follows_its_head_and_is_sent_without_a_copy() {
    let mut server = Server::start();
    let client = server.connect_resp();
    let tail = bytes::Bytes::from(vec![b'x'; 2 << 20]);
    for head in ["", "head"] {
        server.deliver(Output::Push(SharedPush {
            to: [1].into(),
            resp2: head.into(),
            tail: tail.clone(),
            ..SharedPush::default()
        }));
    }

    server.settle();
    assert!(!tail.is_unique(), "the unsent part is a copy");
    let expected = format!("head{}+PONG\r\n", "x".repeat(2 << 20));
    assert!(server.ask(&client, "PING") == expected);
    assert!(tail.is_unique());
}

#[test]
fn a_paused_connection_is_resumed_once_its_client_has_taken_the_earlier_replies() {
    let mut server = Server::start();
    server.set("k", 3 << 20);
    let client = server.connect_resp();
    client.write("GET k\r\nSET a 1\r\n");
    server.poll();

    let mut requests = server.take_requests();
    let held = requests.split_off(1);
    server.deliver(Output::Paused(held[0].0));
    client.write("SET b 2\r\n");
    server.reply_to(requests);

    let inputs = |server: &mut Server| {
        let mut inputs = Vec::new();
        for _ in 0..20 {
            server.poll();
            server.frontend.take_inputs(&mut inputs);
        }
        inputs.retain(|input| !matches!(input, Input::Buffers(_)));
        inputs
    };
    assert!(inputs(&mut server).is_empty());
    assert!(client.wire().requests.is_empty(), "a client may send all before it reads");

    client.read();
    assert!(inputs(&mut server).is_empty());
    client.read();
    assert!(matches!(inputs(&mut server)[..], [Input::Resume(ticket)] if ticket == held[0].0));
    server.reply_to(held);
    assert!(server.read_all(&client).ends_with("v\r\n+OK\r\n+OK\r\n"));
}
