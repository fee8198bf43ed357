//! Tests of what a client may demand of a node: how long it may keep the node waiting, and how much
//! it may request at once. They use short time limits, and wait for the node's reaction for as long
//! as it takes.
//!
//! Each test uses a front end with real sockets, and takes the place of the router.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raftcache::fsm::{Fsm, Limits};
use raftcache::replica::group::{Input, Now, Ticket};
use raftcache::replica::router::Router;
use raftcache::request::{Answer, Item, Reply, Request};
use raftcache::server::frontend::{ClientLimits, Frontend, Node, Output, TcpSockets};
use raftcache::server::system::listen::listen;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::{LocalSet, yield_now};
use tokio::time::{sleep, timeout};

use crate::lone_router::lone_router;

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

/// Lends a router that has taken no turn, so that every read waits for the test.
fn lend<T>(router: &RefCell<Router>, borrow: impl FnOnce(Node) -> T) -> T {
    let router = &mut *router.borrow_mut();
    let usage = Default::default;
    borrow(Node { router, clock: &Now::default, instant: &Instant::now, random: || 1, usage })
}

struct Server {
    frontend: RefCell<Frontend>,
    router: RefCell<Router>,
    address: SocketAddr,
}

impl Server {
    fn start(limits: ClientLimits) -> Self {
        let listeners = listen("--listen", &["127.0.0.1:0".to_owned()]).unwrap();
        let address = listeners[0].local_addr().unwrap();
        let sockets = TcpSockets::start(listeners, 0, || ()).unwrap();
        let frontend = Frontend::new(sockets, &limits, address.port()).unwrap();
        let router = RefCell::new(lone_router(Fsm::new(Limits::default())));
        Self { frontend: RefCell::new(frontend), router, address }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    fn connection_count(&self) -> usize {
        self.frontend.borrow().connection_count()
    }

    /// Runs the front end until it has requests.
    async fn next_requests(&self) -> Vec<(Ticket, Request)> {
        let request = |input| match input {
            Input::Request { ticket, request, .. } => Some((ticket, request)),
            _ => None,
        };
        loop {
            let is_busy = self.frontend.borrow().needs_turn();
            if is_busy {
                yield_now().await
            } else {
                sleep(Duration::from_millis(1)).await
            }
            let mut frontend = self.frontend.borrow_mut();
            lend(&self.router, |node| frontend.poll(node)).unwrap();
            let mut inputs = Vec::new();
            frontend.take_inputs(&mut inputs);
            let requests: Vec<_> = inputs.into_iter().filter_map(request).collect();
            if !requests.is_empty() {
                return requests;
            }
        }
    }

    fn deliver(&self, replies: Vec<(Ticket, Reply)>) {
        let outputs = [Output::Replies(replies)];
        lend(&self.router, |node| self.frontend.borrow_mut().deliver(outputs, node));
    }

    /// Replies to all requests, forever.
    async fn reply_to_all(&self) {
        let item = Item { value: Bytes::from(vec![b'v'; VALUE_BYTES]), version: 1 };
        let reply = |(ticket, request)| match request {
            Request::Ping => (ticket, Reply::Pong),
            _ => (ticket, Reply::Answers(vec![Answer::Item(Some(item.clone()))])),
        };
        loop {
            self.deliver(self.next_requests().await.into_iter().map(reply).collect());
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

/// A client without an incomplete request may stay silent.
#[test]
fn an_incomplete_request_closes_its_connection_in_time() {
    run(async {
        let limits = ClientLimits { partial_request_timeout: SHORT, ..ClientLimits::default() };
        let server = Server::start(limits);
        let (mut idle, mut partial) = (server.connect().await, server.connect().await);
        let test = async {
            assert_served(&mut idle).await;
            assert_served(&mut partial).await;
            partial.write_all(&GET[..5]).await.unwrap();
            wait_for_close(&mut partial).await;
            assert_served(&mut idle).await;
            assert_eq!(server.connection_count(), 1);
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
        let server = Server::start(limits);
        let (mut silent_client, mut reader) = (server.connect().await, server.connect().await);
        let test = async {
            silent_client.write_all(GET).await.unwrap();
            reader.write_all(GET).await.unwrap();
            let mut reply = vec![0; 1 + 4 + VALUE_BYTES];
            reader.read_exact(&mut reply).await.unwrap();
            assert!(reply[5..].iter().all(|&byte| byte == b'v'));
            while server.connection_count() > 1 {
                sleep(SHORT / 10).await;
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
        let server = Server::start(ClientLimits::default());
        let mut client = server.connect().await;
        let scan = b"*2\r\n$4\r\nSCAN\r\n$1\r\n0\r\n";
        client.write_all(&scan.repeat(3)).await.unwrap();
        for _ in 0..3 {
            let asked = server.next_requests().await;
            let [(ticket, _)] = asked[..] else { panic!("{asked:?}") };
            let names = Answer::Names { cursor: 0, names: Vec::new() };
            server.deliver(vec![(ticket, Reply::Answers(vec![names]))]);
        }
    });
}

/// Otherwise a client that sends a file that is too large, and looks for a reply only afterwards,
/// would find that the connection was reset, but not why.
#[test]
fn a_client_that_is_still_sending_receives_the_error() {
    const LARGE: usize = 24 << 20;
    let head = format!("PUT /v1/keys/k HTTP/1.1\r\nHost: n\r\nContent-Length: {LARGE}\r\n\r\n");
    let too_long = "GET /".to_owned() + &"a".repeat(9000);
    for (begun, word) in [
        (&head[..], "HTTP/1.1 413 "),
        (&too_long, "HTTP/1.1 414 "),
        ("*1\r\n$99999999\r\n", "-ERR Protocol error: invalid bulk length"),
        ("SET k ", "ERR line too long\n"),
        ("QUIT\n", "Success\n"),
    ] {
        run(async {
            let server = Server::start(ClientLimits::default());
            let test = async {
                let (mut client, mut found) = (server.connect().await, String::new());
                client.write_all(begun.as_bytes()).await.unwrap();
                client.write_all(&vec![b'x'; LARGE]).await.expect("the client can send everything");
                client.read_to_string(&mut found).await.expect("the connection isn't reset");
                assert!(found.starts_with(word), "{found:?} instead of {word:?}");
                drop(client);
                while server.connection_count() > 0 {
                    yield_now().await;
                }
            };
            tokio::select! { () = test => {}, _ = server.next_requests() => panic!("{begun:?}") }
        });
    }
}

/// The event loop is woken once for all ready sockets, so a socket that one poll left out would
/// have to wait for the next request of another client.
#[test]
fn one_poll_finds_all_ready_sockets() {
    run(async {
        let (server, mut clients) = (Server::start(ClientLimits::default()), Vec::new());
        for _ in 0..300 {
            clients.push(server.connect().await);
            lend(&server.router, |node| server.frontend.borrow_mut().poll(node)).unwrap();
        }
        while server.connection_count() < clients.len() {
            lend(&server.router, |node| server.frontend.borrow_mut().poll(node)).unwrap();
        }
        for client in &mut clients {
            client.write_all(PING).await.unwrap();
        }
        assert_eq!(server.next_requests().await.len(), clients.len());
    });
}
