//! The I/O threads change no reply.

use rand::RngExt;

use super::fake::Server;
use super::whole_node::{Client, WholeNode};
use crate::replica::group::SharedPush;
use crate::request::{Command, Key};
use crate::server::frontend::{ClientLimits, Output};
use crate::tiers::few_or_all;

/// A command whose reply, or whose message, depends on the order among all clients.
fn any_command(node: &mut WholeNode) -> String {
    let rng = &mut node.rng;
    let key = rng.random_range(0..3);
    let digits = if rng.random_bool(0.05) { 20_000 } else { 3 };
    let value = rng.random_range(0..10).to_string().repeat(digits);
    match rng.random_range(0..9) {
        0 => format!("INCR counter{key}"),
        1 => format!("GET counter{key}"),
        2 => format!("SET string{key} {value}"),
        3 => format!("GET string{key}"),
        4 => format!("RPUSH list {value}"),
        5 => "BLPOP list 0.02".to_owned(),
        6 => format!("PUBLISH channel{key} {value}"),
        7 => format!("SUBSCRIBE channel{key}"),
        _ => format!("MULTI\r\nINCR counter{key}\r\nGET string{key}\r\nEXEC"),
    }
}

/// Lets many clients send pipelines in random pieces, and returns these clients with all their replies.
fn run_crowd(seed: u64, io_threads: usize) -> Vec<Client> {
    let node = &mut WholeNode::start(seed, io_threads);
    let mut clients = Vec::from_iter((0..12).map(|_| node.connect()));
    let mut unsent = Vec::new();
    for _ in &clients {
        let commands: String = (0..20).map(|_| any_command(node) + "\r\n").collect();
        unsent.push(format!("HELLO 3\r\nCLIENT TRACKING on\r\n{commands}ECHO end\r\n"));
    }

    for _ in 0..2000 {
        for (client, unsent) in clients.iter_mut().zip(&mut unsent) {
            client.read();
            let most_bytes = [0, 0, 10, 100, 30_000][node.rng.random_range(0..5)];
            let piece: String = unsent.drain(..unsent.len().min(most_bytes)).collect();
            if !piece.is_empty() {
                client.send_bytes(piece.as_bytes());
            }
        }
        if clients.iter().all(|client| client.replies.contains("$3\r\nend\r\n")) {
            return clients;
        }
        node.step();
    }
    panic!("seed {seed}: a client still waits with {io_threads} threads");
}

#[test]
fn sockets_in_a_seeded_order_get_the_same_bytes_from_four_threads_as_from_one() {
    for seed in 0..few_or_all(4, 100) {
        let [alone, pooled] = [1, 4].map(|io_threads| run_crowd(seed, io_threads));
        for (alone, pooled) in alone.iter().zip(&pooled) {
            assert!(alone.replies == pooled.replies, "seed {seed}: the replies differ");
            assert_eq!(alone.socket.wire().pooled_calls, 0);
            assert!(pooled.socket.wire().pooled_calls > 0);
        }
    }
}

#[test]
fn the_threads_move_values_that_take_many_reads_and_writes() {
    for seed in 0..2 {
        let node = &mut WholeNode::start(seed, 4);
        let mut clients = [(); 3].map(|()| node.connect());
        let value_of = |number: usize| number.to_string().repeat(1_500_000);
        for (number, client) in clients.iter_mut().enumerate() {
            let value = value_of(number);
            client.send(&format!("*3\r\n$3\r\nSET\r\n$1\r\n{number}\r\n$1500000\r\n{value}"));
            client.send(&format!("GET {number}\r\nQUIT"));
        }

        for (number, client) in clients.iter_mut().enumerate() {
            let replies = node.read_until(client, "\r\n+OK\r\n");
            assert!(replies == format!("+OK\r\n$1500000\r\n{}\r\n+OK\r\n", value_of(number)));
        }
    }
}

fn four_threads(pool_from_sockets: usize) -> Server {
    Server::with(ClientLimits { io_threads: 4, pool_from_sockets, ..ClientLimits::default() })
}

#[test]
fn only_a_round_with_many_sockets_wakes_the_threads() {
    let mut server = four_threads(16);
    let clients = Vec::from_iter((0..16).map(|_| server.connect_resp()));
    for (count, is_pooled) in [(15, false), (16, true)] {
        clients[..count].iter().for_each(|client| client.write("PING\r\n"));
        server.poll();
        assert!(clients[..count].iter().all(|client| client.read() == "+PONG\r\n"));
        assert_eq!(clients.iter().any(|client| client.wire().pooled_calls > 0), is_pooled);
    }
}

/// A client that has the reply to its write may at once use a cache that another connection invalidates.
#[test]
fn a_push_is_written_before_the_replies_of_its_turn() {
    let mut server = four_threads(1);
    let [writer, listener] = [(); 2].map(|()| server.connect_resp());
    server.ask(&listener, "HELLO 3");
    writer.write("SET k v\r\n");
    server.poll();
    let requests = server.take_requests();
    let replies = server.execute(requests);

    // Without a barrier, the reply would pass a push whose socket is slow.
    listener.wire().is_slow = true;
    let resp3 = ">1\r\n+news\r\n".into();
    let push = SharedPush { to: [2].into(), resp3, ..SharedPush::default() };
    let outputs = [Output::Push(push), Output::Replies(replies)];
    server.node.lend(|node| server.frontend.deliver(outputs, node));

    assert_eq!([writer.read(), listener.read()], ["+OK\r\n", ">1\r\n+news\r\n"]);
    let [pushed_as, replied_as] = [listener, writer].map(|client| client.wire().last_send);
    assert!(pushed_as < replied_as);
}

#[test]
fn the_threads_read_no_upload_for_which_the_budget_has_no_room() {
    let limits = ClientLimits { io_threads: 4, pool_from_sockets: 1, ..ClientLimits::default() };
    let mut server = Server::with(ClientLimits { buffers_total_bytes: 1 << 20, ..limits });
    let upload = format!("*2\r\n$4\r\nECHO\r\n${}\r\n{}", 400 << 10, "v".repeat(400 << 10));
    let clients = [(); 8].map(|()| server.dial(&upload));
    server.poll();
    server.settle();

    let is_read = |client: &&super::fake::End| client.wire().requests.is_empty();
    assert!((1..=3).contains(&clients.iter().filter(is_read).count()));
    clients.iter().for_each(|client| client.write("\r\n"));
    for _ in 0..8 {
        server.settle();
    }
    assert!(clients.iter().all(|client| server.read_all(client).len() > 400 << 10));
}

#[test]
fn a_deferred_connection_reads_all_that_has_arrived_before_a_later_one_is_served() {
    let limits = ClientLimits { io_threads: 4, pool_from_sockets: 1, ..ClientLimits::default() };
    let mut server = Server::with(ClientLimits { work_per_turn: 10, ..limits });
    let [busy, subscriber, reader] = [(); 3].map(|()| server.connect_resp());
    busy.write("PING\r\n".repeat(10));
    subscriber.write("SUBSCRIBE a\r\n");
    server.poll();
    assert_eq!(server.take_requests().len(), 0, "the budget has ended before the subscriber");

    subscriber.write("SUBSCRIBE b\r\n");
    reader.write("GET b\r\n");
    server.poll();
    let senders = server.take_requests().into_iter().map(|(ticket, _)| ticket.connection);
    assert_eq!(Vec::from_iter(senders), [2, 2, 3]);
}

#[test]
fn the_large_replies_of_a_round_are_sent_before_the_next_ones_are_made() {
    let mut server = four_threads(1);
    let clients = Vec::from_iter((0..200).map(|_| server.connect_resp()));
    server.serve_reads_at_once();
    server.store_in_router(vec![Command::set(Key::new("k"), vec![b'v'; 100_000])]);

    clients.iter().for_each(|client| client.write("GET k\r\n"));
    server.poll();
    let answered = clients.iter().filter(|client| !client.read_bytes().is_empty()).count();
    assert!((20..100).contains(&answered), "{answered} clients have their replies");
    assert!(server.frontend.common.buffers.usage().buffered_bytes < 300_000);
}

#[test]
fn clients_whose_input_is_discarded_leave_others_their_share_of_the_budget() {
    let limits = ClientLimits { io_threads: 4, pool_from_sockets: 1, ..ClientLimits::default() };
    let mut server = Server::with(ClientLimits { work_per_turn: 64, ..limits });
    let floods = [(); 8].map(|()| server.connect_resp());
    let client = server.connect_resp();
    for flood in &floods {
        server.ask(flood, "QUIT");
    }
    floods.iter().for_each(|flood| flood.write(vec![0; 1 << 20]));

    client.write("PING\r\n");
    for _ in 0..10 {
        server.poll();
        server.turn();
    }
    assert_eq!(client.read(), "+PONG\r\n");
    assert!(floods.iter().all(|flood| !flood.wire().requests.is_empty()));
}
