//! Tests of clients that stall, and of the memory that they keep.

use std::time::Duration;

use bytes::Bytes;

use super::fake::{End, Server};
use crate::replica::group::SharedPush;
use crate::server::frontend::{ClientLimits, Output};

const SECOND: Duration = Duration::from_secs(1);

fn with_budget(mebibytes: usize) -> Server {
    Server::with(ClientLimits { buffers_total_bytes: mebibytes << 20, ..ClientLimits::default() })
}

/// Connects a client that asks for a key, and doesn't read.
fn ask_without_reading(server: &mut Server, key: &str) -> End {
    let client = server.connect_resp();
    client.write(format!("GET {key}\r\n"));
    server.settle();
    client
}

fn stalled_clients(server: &Server) -> usize {
    server.frontend.common.buffers.stalled_clients
}

fn wait_seconds(server: &mut Server, seconds: u32) {
    for _ in 0..seconds {
        server.wait(SECOND);
    }
}

fn push_to(server: &mut Server, connections: &[u64], message: &Bytes) {
    let push = SharedPush { to: connections.into(), resp2: message.clone(), ..Default::default() };
    server.deliver(Output::Push(push));
    server.settle();
}

#[test]
fn a_client_may_pause_until_its_memory_is_needed() {
    let mut server = with_budget(40);
    server.set("a", 6 << 20);
    server.set("b", 6 << 20);
    let producer = server.connect_resp();
    producer.write("*2\r\n$4\r\nECHO\r\n$2\r\nx");
    let first = ask_without_reading(&mut server, "a");
    wait_seconds(&mut server, 100);
    assert!(!producer.is_closed() && !first.is_closed());

    // The buffers now exceed a quarter of the budget, but only until the first reader is closed.
    let second = ask_without_reading(&mut server, "b");
    wait_seconds(&mut server, 100);
    assert!(first.is_closed());
    assert!(server.read_all(&second).len() > 6 << 20);
    assert_eq!(server.ask(&producer, "y"), "$2\r\nxy\r\n");
}

#[test]
fn the_setting_timeout_closes_a_stalled_client() {
    let mut server = Server::start();
    server.set("k", 3 << 20);
    let producer = server.connect_resp();
    assert_eq!(server.ask(&producer, "CONFIG SET timeout 100"), "+OK\r\n");
    producer.write("*2\r\n$4\r\nECHO\r\n$2\r\nx");
    server.assert_closes_after(&producer, 100 * SECOND);

    let reader = ask_without_reading(&mut server, "k");
    server.assert_closes_after(&reader, 100 * SECOND);
}

#[test]
fn beyond_the_budget_the_client_is_closed_that_has_stalled_and_frees_memory() {
    let mut server = with_budget(20);
    for (key, mebibytes) in [("popular", 8), ("forgotten", 3), ("largest", 10)] {
        server.set(key, mebibytes << 20);
    }
    let sharers = [(); 3].map(|()| ask_without_reading(&mut server, "popular"));
    let forgetful = ask_without_reading(&mut server, "forgotten");
    wait_seconds(&mut server, 2);

    let reader = ask_without_reading(&mut server, "largest");
    assert!(forgetful.is_closed());
    for client in sharers.iter().chain([&reader]) {
        assert!(server.read_all(client).len() > 8 << 20);
    }
}

/// The socket reports no room to the node, because its client takes so little.
#[test]
fn a_client_that_reads_slowly_has_not_stalled() {
    let mut server = Server::start();
    server.set("k", 3 << 20);
    let client = ask_without_reading(&mut server, "k");
    for _ in 0..5 {
        client.read_some();
        server.wait(SECOND);
        assert_eq!(stalled_clients(&server), 0);
    }

    server.wait(SECOND);
    assert_eq!(stalled_clients(&server), 1);
}

#[test]
fn the_places_of_tiny_messages_count_for_each_receiver() {
    let mut server = Server::start();
    let client = server.connect_resp();
    server.ask(&client, "PING");
    push_to(&mut server, &[1], &vec![b'x'; 3 << 20].into());

    let before_bytes = server.frontend.common.buffers.own_usage.buffered_bytes;
    for _ in 0..1000 {
        push_to(&mut server, &[1], &"x".into());
    }
    assert!(server.frontend.common.buffers.own_usage.buffered_bytes > before_bytes + 30_000);
}

#[test]
fn a_raised_limit_for_subscribers_takes_effect_up_to_the_budget() {
    let message = Bytes::from(vec![b'x'; 10 << 20]);
    // The output has taken the first message, which no longer counts.
    for (limit, shown_mebibytes, messages) in [("1mb", 32, 4), ("300mb", 300, 31), ("0", 512, 52)] {
        let mut server = Server::start();
        let client = server.connect_resp();
        let change = format!("CONFIG SET client-output-buffer-limit \"pubsub {limit} 0 0\"");
        assert_eq!(server.ask(&client, &change), "+OK\r\n");
        let shown = server.ask(&client, "CONFIG GET client-output-buffer-limit");
        assert!(shown.contains(&format!("pubsub {} 0 0", shown_mebibytes << 20)), "{shown}");

        for _ in 0..messages {
            push_to(&mut server, &[1], &message);
        }
        assert!(!client.is_closed(), "{limit}");
        push_to(&mut server, &[1], &message);
        server.assert_all_closed();
    }
}

/// Connects clients that have sent all of a request but its last bytes, as far as the node reads.
fn begin_uploads(server: &mut Server, count: usize, request: &str) -> Vec<End> {
    let clients = Vec::from_iter((0..count).map(|_| server.connect_resp()));
    for client in &clients {
        client.write(&request[..request.len() - 10]);
        server.settle();
    }
    clients
}

fn set_of(bytes: usize) -> String {
    format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${bytes}\r\n{}\r\n", "x".repeat(bytes))
}

fn mset_of(pairs: usize) -> String {
    let pair = format!("$1\r\nk\r\n$1000\r\n{}\r\n", "x".repeat(1000));
    format!("*{}\r\n$4\r\nMSET\r\n{}", 2 * pairs + 1, pair.repeat(pairs))
}

#[test]
fn a_budget_that_shrinks_closes_no_client_until_replies_exceed_the_free_memory() {
    let mut server = with_budget(64);
    server.set("a", 6 << 20);
    let reader = ask_without_reading(&mut server, "a");
    let writers = begin_uploads(&mut server, 5, &set_of(4 << 20));

    server.frontend.common.buffers.follow_free_memory(7 << 20);
    assert!(server.frontend.common.buffers.total_bytes < 9 << 20);
    wait_seconds(&mut server, 3);
    assert!(!reader.is_closed() && !writers.iter().any(End::is_closed));

    server.frontend.common.buffers.follow_free_memory(1 << 20);
    wait_seconds(&mut server, 2);
    assert!(reader.is_closed() && !writers.iter().any(End::is_closed));
}

#[test]
fn filling_a_claim_does_not_shrink_the_budget() {
    let mut server = with_budget(64);
    let writer = server.connect_resp();
    let request = set_of(4 << 20);
    let mut free_bytes = 40 << 20;
    for piece in request.as_bytes().chunks(1 << 20).take(4) {
        writer.write(piece);
        server.settle();
        free_bytes -= piece.len() as u64;
        server.frontend.common.buffers.follow_free_memory(free_bytes);
        assert_eq!(server.frontend.common.buffers.total_bytes, 10 << 20);
    }
}

#[test]
fn a_blocked_client_may_send_a_ping_while_others_hold_most_of_the_budget() {
    let mut server = with_budget(8);
    let worker = server.connect_resp();
    worker.write("BLPOP jobs 0\r\n");
    server.poll();
    let blocked = server.take_requests();
    let _writers = begin_uploads(&mut server, 6, &set_of(1 << 20));
    assert!(server.frontend.common.buffers.free_bytes() < 4 << 20);

    worker.write("PING\r\n");
    wait_seconds(&mut server, 3);
    server.reply_to(blocked);
    assert!(server.read_all(&worker).ends_with("+PONG\r\n"));
    assert!(!worker.is_closed());
}

#[test]
fn uploads_of_unknown_size_leave_half_of_the_budget_to_others() {
    let mut server = with_budget(8);
    let writers = begin_uploads(&mut server, 12, &mset_of(3000));
    let free_bytes = server.frontend.common.buffers.free_bytes();
    assert!((3 << 20..5 << 20).contains(&free_bytes), "{free_bytes}");

    writers.iter().for_each(|writer| writer.write("xxxxxxxx\r\n"));
    server.settle();
    assert!(writers.iter().all(|writer| writer.read() == "+OK\r\n"));
}

#[test]
fn the_options_behind_a_large_value_need_no_second_claim() {
    let mut server = with_budget(8);
    let request = set_of(1 << 20).replacen("*3", "*5", 1);
    let writers = begin_uploads(&mut server, 6, &request);
    assert!(server.frontend.common.buffers.free_bytes() < 4 << 20);

    for piece in ["xxxxxxxx\r\n", "$2\r\nE", "X\r\n$2\r\n1"] {
        writers.iter().for_each(|writer| writer.write(piece));
        server.settle();
        let budget = &server.frontend.common.buffers;
        assert!(budget.waitlist.is_empty() && budget.waitlist.exempt.is_none());
    }
}
