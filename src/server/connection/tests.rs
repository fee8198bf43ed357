//! Tests of a connection: how it ends, and how it handles requests that have to wait.
//!
//! Each test uses the server's own code between the socket and the replica. The replica is replaced
//! by a state machine that executes requests at once.

use std::cell::{Cell, RefCell};
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, yield_now};
use tokio::time::timeout;

use crate::fsm::{self, Action, Fsm, Proposal};
use crate::group::{self, Group, Input, Ticket};
use crate::protocol;
use crate::raft::{
    self, DiskWrite, Entry, EntryId, HardState, Index, Member, Membership, NodeId, Payload, Raft,
    Recovered, Term,
};
use crate::request::{
    Batch, Command, Condition, Consistency, Expiry, Key, MemoryLimit, Reply, Request,
};
use crate::router::Router;
use crate::server::config::ClientLimits;
use crate::server::connection::FAREWELL_TIMEOUT;
use crate::server::hub::Hub;
use crate::server::os;

/// A PING of the binary protocol, which is the shortest request.
const PING: [u8; 5] = [0x10, 0, 0, 0, 0];

/// Only a broken test takes this long.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// More bytes than the system buffers while the node doesn't read.
const LARGE: usize = 24 << 20;

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(LocalSet::new().run_until(async {
        timeout(TEST_TIMEOUT, test).await.expect("the test ends in time");
    }));
}

struct Server {
    hub: Rc<Hub>,
    listener: TcpListener,
    data: RefCell<Fsm>,
    index: Cell<u64>,
}

impl Server {
    async fn start(limits: ClientLimits) -> Self {
        let hub = Rc::new(Hub::new(limits, protocol::Limits::default(), MemoryLimit::default()));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let data = RefCell::new(Fsm::new(fsm::Limits::default()));
        Self { hub, listener, data, index: Cell::new(0) }
    }

    /// Connects a client.
    async fn connect(&self) -> TcpStream {
        let address = self.listener.local_addr().unwrap();
        let (client, accepted) = tokio::join!(TcpStream::connect(address), self.listener.accept());
        self.hub.accept(accepted.unwrap().0);
        client.unwrap()
    }

    /// Connects a client and sends these bytes.
    async fn connect_and_send(&self, bytes: &[u8]) -> TcpStream {
        let mut client = self.connect().await;
        client.write_all(bytes).await.unwrap();
        client
    }

    fn run(&self, batch: Batch) -> Reply {
        let mut data = self.data.borrow_mut();
        if !batch.is_write() {
            return data.query(&batch, 0);
        }
        self.index.set(self.index.get() + 1);
        let action = Action::Run { batch, session: None };
        data.apply(self.index.get(), &Proposal { stamp_ms: 1, action })
    }

    fn set(&self, name: &str) {
        let (key, value) = (Key::new(Bytes::from(name.to_owned())), Bytes::from("v"));
        let (expiry, condition) = (Expiry::Never, Condition::Always);
        self.run(Batch::of(Command::Set { key, value, expiry, condition }));
    }

    fn keys(&self) -> u64 {
        self.data.borrow().keys()
    }

    fn execute(&self, request: Request) -> Reply {
        match request {
            Request::Run { batch, .. } => self.run(batch),
            Request::Ping => Reply::Pong,
            other => panic!("{other:?}"),
        }
    }

    /// Begins a turn and returns the requests that have arrived.
    fn take_requests(&self) -> Vec<(Ticket, Request)> {
        self.hub.begin_turn();
        let request = |input| match input {
            Input::Request { ticket, request } => Some((ticket, request)),
            _ => None,
        };
        self.hub.open_inbox().drain(..).filter_map(request).collect()
    }

    fn reply_to(&self, requests: Vec<(Ticket, Request)>) {
        let reply = |(ticket, request)| (ticket, self.execute(request));
        self.hub.deliver(requests.into_iter().map(reply).collect());
    }

    /// Waits until a complete request has arrived.
    async fn next_requests(&self) -> Vec<(Ticket, Request)> {
        loop {
            let requests = self.take_requests();
            if !requests.is_empty() {
                return requests;
            }
            self.hub.turn_requested().await;
        }
    }

    /// Replies to all requests until `doing` is finished.
    async fn serve_during<T>(&self, doing: impl Future<Output = T>) -> T {
        let answering = async {
            loop {
                let requests = self.next_requests().await;
                self.reply_to(requests);
            }
        };
        tokio::select! { done = doing => done, () = answering => unreachable!("the loop has no end") }
    }

    /// Waits until this many clients are connected.
    async fn wait_for_connections(&self, count: usize) {
        let counting = async {
            while self.hub.connection_count() != count {
                yield_now().await;
            }
        };
        self.serve_during(counting).await;
    }

    /// Waits until all connections are closed, and checks that they have freed their buffers.
    async fn assert_all_closed(&self) {
        self.wait_for_connections(0).await;
        assert!(self.has_free_buffers(), "a closed connection still occupies buffers");
    }

    /// Whether no connection occupies a part of the shared buffers.
    fn has_free_buffers(&self) -> bool {
        let all = self.hub.limits.buffers_total_bytes;
        let is_free = self.hub.update_buffered_bytes(0, all);
        self.hub.update_buffered_bytes(all, 0);
        is_free
    }

    /// Sends these bytes and closes the sending side. Returns all replies.
    async fn send_and_read_all(&self, bytes: &[u8]) -> String {
        let mut client = self.connect_and_send(bytes).await;
        client.shutdown().await.unwrap();
        self.read_to_close(&mut client).await
    }

    /// Reads until the node closes the connection. A reset would be an error, because it could lose
    /// a reply.
    async fn read_to_close(&self, client: &mut TcpStream) -> String {
        let mut rest = Vec::new();
        self.serve_during(client.read_to_end(&mut rest))
            .await
            .expect("the connection is closed without a reset");
        String::from_utf8(rest).expect("the replies are text")
    }
}

/// A client that has sent a complete request may stay silent, but one that has sent half a request
/// may not.
#[test]
fn a_connection_with_an_incomplete_request_is_closed() {
    run(async {
        let partial_request_timeout = Duration::from_millis(50);
        let limits = ClientLimits { partial_request_timeout, ..ClientLimits::default() };
        let server = Server::start(limits).await;
        let mut silent = server.connect_and_send(&PING).await;
        server.next_requests().await;
        for sent in [&PING[..1], &[1, 3, 0], &[1, 1, 0, 0, 0, b'k', 255, 0, 0, 0, b'v']] {
            let mut incomplete = server.connect_and_send(sent).await;
            incomplete.read_u8().await.expect_err("the connection is closed without a reply");
        }
        silent.write_all(&PING).await.unwrap();
        server.next_requests().await;
        assert_eq!(server.hub.connection_count(), 1);
    });
}

/// Otherwise a client that sends a file that is too large, and looks for a reply only afterwards,
/// would find that the connection was reset, but not why.
#[test]
fn a_client_that_is_still_sending_receives_the_error() {
    let head = format!("PUT /v1/keys/k HTTP/1.1\r\nHost: n\r\nContent-Length: {LARGE}\r\n\r\n");
    let too_long = "GET /".to_owned() + &"a".repeat(9000);
    for (begun, word) in [
        (&head[..], "HTTP/1.1 413 "),
        (&too_long, "HTTP/1.1 414 "),
        ("*1\r\n$x\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        ("SET k ", "ERR line too long\n"),
        ("QUIT\n", "Success\n"),
    ] {
        run(async {
            let server = Server::start(ClientLimits::default()).await;
            let mut client = server.connect().await;
            let sending = async {
                client.write_all(begun.as_bytes()).await?;
                client.write_all(&vec![b'x'; LARGE]).await
            };
            server.serve_during(sending).await.expect("the client can send everything");
            let found = server.read_to_close(&mut client).await;
            assert!(found.starts_with(word), "{found:?} instead of {word:?}");
            drop(client);
            server.assert_all_closed().await;
            assert_eq!(server.keys(), 0);
        });
    }
}

/// Sends one byte at a time until the node has closed the connection.
async fn send_until_closed(client: &mut TcpStream) {
    while client.write_all(b"x").await.is_ok() {
        yield_now().await;
    }
}

/// One client sends nothing and doesn't close, one sends too much, and one never stops sending.
#[test]
fn a_client_that_does_not_close_is_disconnected() {
    run(async {
        let patient =
            ClientLimits { partial_request_timeout: 10 * TEST_TIMEOUT, ..Default::default() };
        let server = Server::start(patient).await;
        let behind = "QUIT\n".to_owned() + &"x".repeat(9000);
        let mut silent = server.connect_and_send(behind.as_bytes()).await;
        assert_eq!(server.read_to_close(&mut silent).await, "Success\n");
        assert!(server.has_free_buffers(), "the connection keeps requests that are never executed");
        server.assert_all_closed().await;

        let mut sending = server.connect_and_send(b"QUIT\n").await;
        let much = vec![b'x'; 1 << 20];
        let send_much = async { while sending.write_all(&much).await.is_ok() {} };
        server.serve_during(send_much).await;
        server.assert_all_closed().await;
    });
    run(async {
        let partial_request_timeout = Duration::from_millis(50);
        let hasty = ClientLimits { partial_request_timeout, ..Default::default() };
        let server = Server::start(hasty).await;
        let mut endless = server.connect_and_send(b"QUIT\n").await;
        server.serve_during(send_until_closed(&mut endless)).await;
        server.assert_all_closed().await;
    });
}

/// One client has received its last reply, and another one is still connected. Both keep sending.
#[test]
fn a_stopping_node_does_not_wait_for_clients_without_requests() {
    run(async {
        let patient =
            ClientLimits { partial_request_timeout: 10 * TEST_TIMEOUT, ..Default::default() };
        let server = Server::start(patient).await;
        let mut leaving = server.connect_and_send(b"QUIT\n").await;
        assert_eq!(server.read_to_close(&mut leaving).await, "Success\n");
        let mut staying = server.connect_and_send(b"PING\n").await;
        let mut pong = [0; 7];
        server.serve_during(staying.read_exact(&mut pong)).await.unwrap();
        server.hub.stop_reading();
        let sending = async {
            tokio::join!(send_until_closed(&mut leaving), send_until_closed(&mut staying))
        };
        tokio::select! { _ = sending => {}, () = server.wait_for_connections(0) => {} }
        server.assert_all_closed().await;
    });
}

#[test]
fn requests_behind_the_last_one_are_not_executed() {
    let put = |key: &str, last: &str| {
        format!("PUT /v1/keys/{key} HTTP/1.1\r\nHost: n\r\n{last}Content-Length: 1\r\n\r\nv")
    };
    for (each, last, behind) in [
        ("SET k v\n", "QUIT\n", "SET late v\n"),
        ("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n", "QUIT\r\n", "SET late v\r\n"),
        (&put("k", ""), &put("k", "Connection: close\r\n"), &put("late", "")),
    ] {
        run(async {
            let server = Server::start(ClientLimits::default()).await;
            const BEFORE: usize = 3000;
            let all = each.repeat(BEFORE) + last + behind;
            let mut client = server.connect().await;
            let sending = async { client.write_all(all.as_bytes()).await };
            server.serve_during(sending).await.unwrap();
            let found = server.read_to_close(&mut client).await;
            let line = found.lines().next().expect("there is a reply").to_owned();
            let is_reply = |found: &&str| line == **found;
            assert_eq!(found.lines().filter(is_reply).count(), BEFORE + 1);
            assert_eq!(
                server.keys(),
                1,
                "{behind:?} was executed, although it came after the last request"
            );
            drop(client);
            server.assert_all_closed().await;
        });
    }
}

const REPLY_OFF: &str = "*3\r\n$6\r\nCLIENT\r\n$5\r\nREPLY\r\n$3\r\nOFF\r\n";

/// After CLIENT REPLY OFF, QUIT has no reply that could end the connection.
#[test]
fn quit_without_a_reply_ends_the_connection() {
    run(async {
        let server = Server::start(ClientLimits::default()).await;
        let all = REPLY_OFF.to_owned() + "SET k v\r\nQUIT\r\nSET late v\r\n";
        let mut client = server.connect_and_send(all.as_bytes()).await;
        assert_eq!(server.read_to_close(&mut client).await, "");
        assert_eq!(server.keys(), 1);
    });
}

/// Otherwise thousands of commands without a reply, such as COMMAND, could run in one turn and
/// delay other clients by a tenth of a second.
#[test]
fn commands_without_a_reply_use_up_the_budget() {
    for quiet in ["PING\r\n", "\r\n", "*0\r\n"] {
        run(async {
            let limits = ClientLimits { work_per_turn: 10, ..ClientLimits::default() };
            let server = Server::start(limits).await;
            let all = REPLY_OFF.to_owned() + &quiet.repeat(100) + "SET k v\r\n";
            let _client = server.connect_and_send(all.as_bytes()).await;
            let mut turns = 0;
            let mut asked = Vec::new();
            while asked.is_empty() {
                server.hub.turn_requested().await;
                asked = server.take_requests();
                turns += 1;
            }
            assert!(turns >= 10, "a hundred times {quiet:?} took only {turns} turns");
        });
    }
}

/// Commands that have to wait for each other, sent at once.
const WAITING: &str = "*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$1\r\n1\r\nWATCH k\r\nMULTI\r\nSET k v\r\nEXEC\r\n\
                       KEYS *\r\nRANDOMKEY\r\nWATCH k\r\nSET k w\r\nMULTI\r\nGET k\r\nEXEC\r\nPING\r\n";

/// The client closes its sending side at once. If the node read that end while a request waits, it
/// would leave the requests behind it without a reply.
#[test]
fn a_pipeline_with_waiting_requests_is_answered_in_order() {
    run(async {
        let server = Server::start(ClientLimits::default()).await;
        let all = "+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n";
        let rest = "+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*-1\r\n+PONG\r\n";
        let found = server.send_and_read_all(WAITING.as_bytes()).await;
        let found = found.strip_prefix(all).unwrap_or_else(|| panic!("{found:?}"));
        let found = found.strip_suffix(rest).unwrap_or_else(|| panic!("{found:?}"));
        let (names, chosen) = found.split_at("*2\r\n$1\r\nk\r\n$1\r\nx\r\n".len());
        assert!(["$1\r\nk\r\n$1\r\nx\r\n", "$1\r\nx\r\n$1\r\nk\r\n"].contains(&&names[4..]));
        assert!(["$1\r\nk\r\n", "$1\r\nx\r\n"].contains(&chosen), "{chosen:?}");
        server.assert_all_closed().await;
    });
}

/// KEYS takes several steps, and the client disconnects between two of them.
#[test]
fn a_client_may_disconnect_between_two_steps_of_a_request() {
    run(async {
        let server = Server::start(ClientLimits::default()).await;
        (0..20_000).for_each(|number| server.set(&number.to_string()));
        for taken in 0..3 {
            let client =
                server.connect_and_send(b"*2\r\n$4\r\nKEYS\r\n$1\r\n*\r\nPING\r\nKEYS").await;
            for _ in 0..taken {
                let step = server.next_requests().await;
                server.reply_to(step);
            }
            let step = server.next_requests().await;
            // This makes it a reset, as unread replies would.
            socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
            drop(client);
            server.reply_to(step);
            server.assert_all_closed().await;
            assert!(
                server.take_requests().is_empty(),
                "the closed connection sends no further step"
            );
        }
        let all = server.send_and_read_all(b"*2\r\n$4\r\nKEYS\r\n$1\r\n*\r\n").await;
        assert_eq!(all.lines().count(), 1 + 2 * 20_000);
    });
}

/// While an earlier request waits for its reply, the node doesn't read, so the client can't
/// complete the next request. Its time begins when the node reads again.
#[test]
fn the_time_for_a_request_begins_when_the_node_reads_it() {
    run(async {
        let partial_request_timeout = Duration::from_millis(50);
        let limits = ClientLimits { partial_request_timeout, ..ClientLimits::default() };
        let server = Server::start(limits).await;
        let mut client =
            server.connect_and_send(b"*2\r\n$5\r\nWATCH\r\n$1\r\nk\r\n*1\r\n$4\r\nPI").await;
        let watch = server.next_requests().await;
        // This client has nothing that waits, so its time runs out.
        let mut slow = server.connect_and_send(b"*1\r\n$4\r\nPI").await;
        slow.read_u8().await.expect_err("the connection is closed without a reply");
        client.write_all(b"NG\r\n").await.unwrap();
        server.reply_to(watch);
        let mut both = [0; 12];
        server
            .serve_during(client.read_exact(&mut both))
            .await
            .expect("both requests are answered");
        assert_eq!(&both, b"+OK\r\n+PONG\r\n");
        client.write_all(b"*1\r\n$4\r\nPI").await.unwrap();
        assert_eq!(server.read_to_close(&mut client).await, "");
    });
}

/// Returns the router of a leader that is alone and holds this many keys. Their names are numbers.
fn leader(keys: u32, value: Bytes) -> Rc<RefCell<Router>> {
    let (node, [name, peer_address, client_address]) = (NodeId(1), ["a", "b", "c"].map(Into::into));
    let mut membership = Membership::default();
    membership.insert(node, Member { name, peer_address, client_address, voter: true });
    let id = EntryId::new(1, 1);
    let entries = vec![Entry { id, payload: Payload::Membership(membership) }];
    let hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
    let recovered = Recovered { hard_state, snapshot: None, entries };
    let raft = Raft::new(raft::Config::new(node, 1), recovered, os::now().time);
    let config = group::Config::new("a", 1 << 30);
    let mut router = Router::new(Group::new(config, raft, Fsm::new(fsm::Limits::default()), None));
    let set = |number: u32| Command::Set {
        key: Key::new(number.to_string()),
        value: value.clone(),
        expiry: Expiry::Never,
        condition: Condition::Always,
    };
    let batch = Batch::all((0..keys).map(set).collect());
    let (consistency, session) = (Consistency::Linearizable, None);
    let request = Request::Run { batch, consistency, session };
    let ticket = Ticket { connection: 0, number: 1 };
    let mut arrived = vec![Input::Request { ticket, request }];
    loop {
        let effects = router.turn(arrived.drain(..), os::now);
        if !effects.replies.is_empty() {
            return Rc::new(RefCell::new(router));
        }
        let durable =
            |DiskWrite { seq, .. }| Input::Durable { seq, journal_bytes: 0, room_bytes: u64::MAX };
        arrived.extend(effects.write.map(durable));
    }
}

/// This server takes no turn at all, so the budget of the first one has to last on a busy machine.
#[test]
fn reads_are_answered_without_a_turn() {
    run(async {
        let limits = ClientLimits { work_per_turn: usize::MAX, ..ClientLimits::default() };
        let server = Server::start(limits).await;
        server.hub.set_router(leader(1, "v".into()));
        let mut client = server
            .connect_and_send(b"*2\r\n$3\r\nGET\r\n$1\r\n0\r\n".repeat(3000).as_slice())
            .await;
        let mut replies = vec![0; 3000 * 7];
        client.read_exact(&mut replies).await.expect("all requests are answered");
        assert_eq!(replies, b"$1\r\nv\r\n".repeat(3000));
        assert!(server.take_requests().is_empty());
    });
}

/// GET arrives together with SET and PING, and has to see what SET has written.
#[test]
fn a_read_behind_a_write_waits_for_a_turn() {
    run(async {
        let server = Server::start(ClientLimits::default()).await;
        server.hub.set_router(leader(1, "v".into()));
        let mut client =
            server.connect_and_send(b"*1\r\n$4\r\nPING\r\nSET 0 new\r\nPING\r\nGET 0\r\n").await;
        let asked = server.next_requests().await;
        assert_eq!(asked.len(), 2, "{asked:?}");
        server.reply_to(asked);
        let mut replies = [0; 28];
        client.read_exact(&mut replies).await.expect("all requests are answered");
        assert_eq!(&replies, b"+PONG\r\n+OK\r\n+PONG\r\n$3\r\nnew\r\n");
    });
}

/// Otherwise KEYS could take thousands of steps in a row, and other clients would have to wait for
/// all of them.
#[test]
fn only_the_first_step_of_a_request_needs_no_turn() {
    run(async {
        let server = Server::start(ClientLimits::default()).await;
        server.hub.set_router(leader(10_000, "v".into()));
        let _client = server.connect_and_send(b"*2\r\n$4\r\nKEYS\r\n$1\r\n*\r\n").await;
        let step = server.next_requests().await;
        let [(_, Request::Run { batch, .. })] = &step[..] else { panic!("{step:?}") };
        assert!(matches!(batch.commands[..], [Command::Scan { cursor: 1.., .. }]), "{batch:?}");
    });
}

/// A HEAD request makes a document of which only the length is sent. Without counting that, such
/// requests could keep the event loop busy for seconds.
#[test]
fn encoding_without_sending_uses_up_the_budget() {
    run(async {
        let server = Server::start(ClientLimits::default()).await;
        server.hub.set_router(leader(1, vec![b'v'; 16 << 20].into()));
        let head = b"HEAD /key/0 HTTP/1.1\r\nHost: n\r\n\r\n";
        let _client = server.connect_and_send(&head.repeat(10)).await;
        while server.hub.has_budget() {
            yield_now().await;
        }
    });
}

/// A client that has sent its last request still needs time to read the replies.
#[test]
fn a_client_may_read_its_last_replies_slowly() {
    run(async {
        let server = Server::start(ClientLimits::default()).await;
        let (key, value) = (Key::new("k"), Bytes::from(vec![b'v'; 16 << 20]));
        let (expiry, condition) = (Expiry::Never, Condition::Always);
        server.run(Batch::of(Command::Set { key, value, expiry, condition }));
        let mut client = server.connect_and_send(b"GET k\nGET k\nQUIT\n").await;
        server.serve_during(tokio::time::sleep(2 * FAREWELL_TIMEOUT)).await;
        let replies = server.read_to_close(&mut client).await;
        assert_eq!(replies.len(), 2 * ((16 << 20) + 1) + "Success\n".len());
    });
}
