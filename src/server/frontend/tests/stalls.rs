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
