//! Tests of what a client may demand of a node: how long it may keep the node waiting, and how much
//! it may request at once. They use short time limits, and wait for the node's reaction for as long
//! as it takes.
//!
//! Each test uses the server's own code between its sockets and its replica, and takes the place of
//! the replica.

#![expect(clippy::unwrap_used, reason = "a test ends where a step fails")]

use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use raftcache::group::Input;
use raftcache::protocol;
use raftcache::request::MemoryLimit;
use raftcache::request::{Answer, Item, Reply, Request};
use raftcache::server::config::ClientLimits;
use raftcache::server::hub::Hub;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::LocalSet;
use tokio::time::timeout;

const SHORT: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(60);

/// More bytes than the system buffers for a client that doesn't read.
const VALUE_BYTES: usize = 16 << 20;

const PING: &[u8] = &[0x10, 0, 0, 0, 0];
const PONG: &[u8] = &[1, 0, 0, 0, 0];
const GET: &[u8] = &[0x02, 1, 0, 0, 0, b'a'];

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(LocalSet::new().run_until(async {
        timeout(TIMEOUT, test).await.expect("the test ends in time");
    }));
}

struct Server {
    hub: Rc<Hub>,
    listener: TcpListener,
}

impl Server {
    async fn start(limits: ClientLimits) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (protocol, memory) = (protocol::Limits::default(), MemoryLimit::default());
        Self { hub: Rc::new(Hub::new(limits, protocol, memory)), listener }
    }

    async fn connect(&self) -> TcpStream {
        let client = TcpStream::connect(self.listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = self.listener.accept().await.unwrap();
        self.hub.accept(stream);
        client
    }

    /// Replies to all requests, forever.
    async fn reply_to_all(&self) {
        let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
        loop {
            self.hub.turn_requested().await;
            self.hub.begin_turn();
            let replies: Vec<_> = self
                .hub
                .open_inbox()
                .drain(..)
                .filter_map(|input| match input {
                    Input::Request { ticket, request: Request::Ping } => {
                        Some((ticket, Reply::Pong))
                    }
                    Input::Request { ticket, .. } => {
                        let item = Item { value: value.clone(), version: 1 };
                        Some((ticket, Reply::Answers(vec![Answer::Item(Some(item))])))
                    }
                    _ => None,
                })
                .collect();
            self.hub.deliver(replies);
        }
    }
}

async fn assert_served(client: &mut TcpStream) {
    client.write_all(PING).await.unwrap();
    let mut reply = [0; 5];
    client.read_exact(&mut reply).await.unwrap();
    assert_eq!(reply, PONG);
}

/// Waits until the node closes the connection. A reset counts as well.
async fn wait_for_close(client: &mut TcpStream) {
    match client.read(&mut [0; 64]).await {
        Ok(count) => assert_eq!(count, 0, "the node doesn't reply"),
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
    }
}

/// The time counts from the first byte, so a byte now and then doesn't help. A client without an
/// incomplete request may stay silent.
#[test]
fn an_incomplete_request_closes_its_connection_in_time() {
    run(async {
        let limits = ClientLimits { partial_request_timeout: SHORT, ..ClientLimits::default() };
        let server = Server::start(limits).await;
        let (mut idle, mut partial, mut dripping) =
            (server.connect().await, server.connect().await, server.connect().await);
        let test = async {
            assert_served(&mut idle).await;
            assert_served(&mut partial).await;
            partial.write_all(&GET[..5]).await.unwrap();
            wait_for_close(&mut partial).await;

            // This client sends a key of 16 KiB in single bytes.
            dripping.write_all(&[0x02, 0, 64, 0, 0]).await.unwrap();
            let mut closed = [0];
            loop {
                match timeout(SHORT / 10, dripping.read(&mut closed)).await {
                    Err(_) => drop(dripping.write_all(b"k").await),
                    Ok(Ok(count)) => break assert_eq!(count, 0),
                    Ok(Err(error)) => break assert_eq!(error.kind(), ErrorKind::ConnectionReset),
                }
            }
            assert_served(&mut idle).await;
            assert_eq!(server.hub.connection_count(), 1);
        };
        tokio::select! { () = test => {}, () = server.reply_to_all() => {} }
    });
}

/// Unread replies must not occupy memory forever. A client that reads gets its replies, however
/// large they are.
#[test]
fn unread_replies_close_their_connection_in_time() {
    run(async {
        let limits = ClientLimits { slow_reader_timeout: SHORT, ..ClientLimits::default() };
        let server = Server::start(limits).await;
        let (mut silent_client, mut reader) = (server.connect().await, server.connect().await);
        let test = async {
            silent_client.write_all(GET).await.unwrap();
            reader.write_all(GET).await.unwrap();
            let mut reply = vec![0; 1 + 4 + VALUE_BYTES];
            reader.read_exact(&mut reply).await.unwrap();
            assert!(reply[5..].iter().all(|&byte| byte == b'v'));
            while server.hub.connection_count() > 1 {
                tokio::time::sleep(SHORT / 10).await;
            }
            assert_served(&mut reader).await;
            // The client receives what the system had buffered, and then the end.
            let mut taken = Vec::new();
            drop(silent_client.read_to_end(&mut taken).await);
            assert!(taken.len() < reply.len(), "the client can't receive the whole reply");
        };
        tokio::select! { () = test => {}, () = server.reply_to_all() => {} }
    });
}

/// The size of a reply with names is known only when it arrives. If a thousand scans were executed
/// at once, they could take gigabytes.
#[test]
fn no_request_is_executed_while_a_scan_is_unanswered() {
    run(async {
        let server = Server::start(ClientLimits::default()).await;
        let mut client = server.connect().await;
        let scan = b"*2\r\n$4\r\nSCAN\r\n$1\r\n0\r\n";
        client.write_all(&scan.repeat(3)).await.unwrap();
        for _ in 0..3 {
            server.hub.turn_requested().await;
            server.hub.begin_turn();
            let asked: Vec<Input> = server.hub.open_inbox().drain(..).collect();
            let [Input::Request { ticket, .. }] = asked[..] else { panic!("{asked:?}") };
            let names = Answer::Names { cursor: 0, names: Vec::new() };
            server.hub.deliver(vec![(ticket, Reply::Answers(vec![names]))]);
        }
    });
}
