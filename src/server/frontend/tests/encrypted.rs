//! TLS on sockets that fill up at a known byte, and with a clock that the test moves.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use super::fake::{End, RESP_PING, Server};
use crate::server::frontend::net::connection::FIRST_LINE_TIMEOUT;
use crate::server::frontend::net::excess::TLS_REFUSAL_WAIT;
use crate::server::frontend::{ClientLimits, Worker};
use crate::tls::{Session, Tls, TlsFlags, TlsMode, Trust};

fn start() -> (Server, Trust) {
    start_with(Worker::default())
}

fn start_with(worker: Worker) -> (Server, Trust) {
    let (tls, trust) = self_signed();
    let mut server = Server::start();
    server.frontend.offer_tls(tls, worker);
    (server, trust)
}

/// Generates the certificate of a node that accepts only TLS, and the trust of its clients.
pub fn self_signed() -> (Arc<Tls>, Trust) {
    let own = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, own.cert.pem() + &own.signing_key.serialize_pem()).unwrap();
    let path = || Some(file.path().to_owned());
    let flags = TlsFlags { tls_cert: path(), tls_key: path(), tls_ca: None, tls: TlsMode::Only };
    (Tls::load(flags).unwrap().unwrap(), Trust::authority(&file).unwrap())
}

/// Sends requests together with the last message of the handshake.
fn connect(server: &mut Server, trust: &Trust, requests: &str) -> (End, Session) {
    let mut session = trust.begin("node:1").unwrap();
    let mut hello = vec![];
    session.encrypt(&[], &mut hello).unwrap();
    let client = server.connect(hello);
    server.settle();
    session.decrypt(&client.read_bytes(), &mut vec![]).unwrap();

    let mut rest = vec![];
    session.encrypt(format!("{RESP_PING}{requests}").as_bytes(), &mut rest).unwrap();
    client.write(rest);
    (client, session)
}

#[test]
fn the_last_encrypted_bytes_wait_for_room_in_the_socket() {
    let (mut server, trust) = start();
    server.set("k", 1 << 20);
    for (requests, end) in [("GET k\r\n", "v\r\n"), ("GET k\r\nQUIT\r\n", "v\r\n+OK\r\n")] {
        let (client, mut session) = connect(&mut server, &trust, requests);
        let mut data = vec![];
        for is_full in [true, false] {
            server.settle();
            assert_eq!(server.frontend.common.buffers.own_usage.buffered_bytes > 0, is_full);
            session.decrypt(&client.read_bytes(), &mut data).unwrap();
        }
        assert!(data.len() > 1 << 20 && data.ends_with(end.as_bytes()));
        assert_eq!(session.has_peer_closed(), requests.contains("QUIT"));
    }
}

#[test]
fn requests_before_the_end_of_tls_are_executed() {
    let (mut server, trust) = start();
    let (client, session) = connect(&mut server, &trust, &"SET k v\r\n".repeat(3000));
    session.close(&mut client.wire().requests).unwrap();
    server.assert_all_closed();
    assert!(server.executed >= 3000);
}

#[test]
fn stalled_handshakes_and_slow_readers_time_out() {
    let (mut server, trust) = start();
    let client = server.connect([0x16, 3, 1]);
    server.assert_closes_after(&client, FIRST_LINE_TIMEOUT);

    // The reply takes more than a quarter of the budget.
    server.frontend.common.limits.buffers_total_bytes = 16 << 20;
    server.set("k", 8 << 20);
    let (client, _) = connect(&mut server, &trust, "GET k\r\n");
    server.assert_closes_after(&client, ClientLimits::default().slow_reader_timeout);
    server.assert_all_closed();
}

/// Returns the data that is left for a closed client, if the node has announced the end.
fn remaining_data((client, mut session): (End, Session)) -> std::io::Result<String> {
    let mut data = Vec::new();
    session.decrypt(&client.read_bytes(), &mut data)?;
    assert!(client.is_closed() && session.has_peer_closed());
    Ok(String::from_utf8(data).unwrap())
}

#[test]
fn half_a_record_times_out_and_every_end_has_an_alert() {
    let (mut server, trust) = start();
    let timeout = ClientLimits::default().partial_request_timeout;
    for sent in [1, 5, 20] {
        let (client, mut session) = connect(&mut server, &trust, "");
        server.frontend.common.limits.idle_timeout = Duration::ZERO;
        server.wait(2 * timeout);
        server.frontend.common.limits.idle_timeout = timeout;
        let mut records = vec![];
        for _ in 0..2 {
            session.encrypt(b"PING\r\n", &mut records).unwrap();
        }
        client.write(&records[..records.len() / 2 + sent]);
        server.assert_closes_after(&client, timeout);
        assert_eq!(remaining_data((client, session)).unwrap(), "+PONG\r\n+PONG\r\n");
    }

    let damaged = connect(&mut server, &trust, "");
    server.settle();
    damaged.0.write([&[0x17, 3, 3, 0, 32][..], &[0; 32]].concat());
    server.assert_all_closed();
    assert!(remaining_data(damaged).unwrap_err().to_string().contains("BadRecordMac"));
}

#[test]
fn a_client_beyond_the_limit_learns_the_reason_through_tls() {
    let (mut server, trust) = start();
    server.frontend.common.limits.connections = 0;
    let stalled = server.connect([0x16, 3, 1]);
    let refused = connect(&mut server, &trust, "");
    server.settle();
    assert_eq!(remaining_data(refused).unwrap(), "-ERR max number of clients reached\r\n");
    server.assert_closes_after(&stalled, TLS_REFUSAL_WAIT);
    server.assert_all_closed();
}

#[test]
fn a_client_that_gives_up_in_the_queue_of_handshakes_is_closed_at_once() {
    let worker = Worker::start("test", || (), |_| ()).unwrap();
    let (_release, gate) = std::sync::mpsc::channel::<()>();
    let _blocking = worker.submit(0, move || gate.recv());
    let (mut server, trust) = start_with(worker);

    let mut hello = Vec::new();
    trust.begin("node:1").unwrap().encrypt(&[], &mut hello).unwrap();
    let client = server.connect(hello);
    server.settle();
    assert!(!client.is_closed() && client.read_bytes().is_empty());

    client.hang_up();
    server.settle();
    assert!(client.is_closed());
}
