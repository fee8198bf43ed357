//! A front end whose sockets are buffers. The test takes its turns, in which a state machine executes
//! the requests at once.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom;

use super::lone_node::LoneNode;
use crate::acl::AuthContext;
use crate::fsm::{self, Action, Fsm, Proposal};
use crate::raft::Time;
use crate::replica::group::{Input, Ticket};
use crate::replica::router::Hold;
use crate::request::client_command::Tally;
use crate::request::shards::{Order, answer};
use crate::request::{Batch, Command, Consistency, Key, Reply, Request};
use crate::server::frontend::{
    ClientLimits, Frontend, LISTENERS, NumberedSocket, Output, Readiness, Socket, Sockets,
};

/// A socket is full once its client has this many unread bytes.
const SOCKET_BYTES: usize = 1 << 20;

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A PING that makes a connection speak RESP. Inline commands may follow it.
pub const RESP_PING: &str = "*1\r\n$4\r\nPING\r\n";

/// The state of a fake connection.
#[derive(Default)]
pub struct Wire {
    /// Bytes that the node hasn't read.
    pub requests: BytesMut,
    replies: Vec<u8>,
    /// Whether the next poll reports the socket.
    has_changed: bool,
    has_hung_up: bool,
    is_reset: bool,
    has_node_hung_up: bool,
    /// The calls on all sockets: `r` for a read and `w` for a write.
    calls: Arc<Mutex<String>>,
    /// The number of calls on this socket that I/O threads have made.
    pub pooled_calls: usize,
    /// The place of its last write among all calls.
    pub last_send: usize,
    /// Whether each write takes a while.
    pub is_slow: bool,
}

impl Wire {
    /// Notes a call, and returns its place among all calls.
    fn note_call(&mut self, kind: char) -> usize {
        let is_pooled = thread::current().name().is_some_and(|name| name.starts_with("io-"));
        self.pooled_calls += usize::from(is_pooled);

        let mut calls = self.calls.lock().unwrap();
        calls.push(kind);
        calls.len()
    }
}

/// One end of a connection. The test has one, and the node has the other until it closes it.
pub struct End(Arc<Mutex<Wire>>);

impl End {
    pub fn wire(&self) -> MutexGuard<'_, Wire> {
        self.0.lock().unwrap()
    }

    fn change(&self) -> MutexGuard<'_, Wire> {
        let mut wire = self.wire();
        wire.has_changed = true;
        wire
    }

    pub fn write(&self, bytes: impl AsRef<[u8]>) {
        self.change().requests.extend_from_slice(bytes.as_ref());
    }

    /// Takes the replies that have arrived. The node is notified only if the socket was full.
    pub fn read(&self) -> String {
        String::from_utf8(self.read_bytes()).unwrap()
    }

    pub fn read_bytes(&self) -> Vec<u8> {
        let mut wire = self.wire();
        wire.has_changed |= wire.replies.len() == SOCKET_BYTES;
        std::mem::take(&mut wire.replies)
    }

    /// Takes so few bytes that the node isn't notified.
    pub fn read_some(&self) -> String {
        String::from_utf8(self.wire().replies.drain(..1000).collect()).unwrap()
    }

    /// Closes the sending side.
    pub fn hang_up(&self) {
        self.change().has_hung_up = true;
    }

    pub fn reset(&self) {
        self.change().is_reset = true;
    }

    /// Whether the node has closed its socket. The test and the fake poll still refer to it.
    pub fn is_closed(&self) -> bool {
        Arc::strong_count(&self.0) == 2
    }
}

impl Socket for End {
    fn addresses(&self) -> (SocketAddr, SocketAddr) {
        (([127, 0, 0, 7], 7).into(), ([127, 0, 0, 1], 1).into())
    }

    fn receive(&mut self, input: &mut BytesMut, most: usize) -> io::Result<usize> {
        let mut wire = self.wire();
        wire.note_call('r');
        match wire.requests.len().min(most) {
            _ if wire.is_reset => Err(ErrorKind::ConnectionReset.into()),
            0 if !wire.has_hung_up => Err(ErrorKind::WouldBlock.into()),
            count => {
                input.extend_from_slice(&wire.requests.split_to(count));
                Ok(count)
            }
        }
    }

    fn is_at_end(&mut self) -> bool {
        let wire = self.wire();
        wire.has_hung_up && wire.requests.is_empty()
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut wire = self.wire();
        if wire.is_slow {
            thread::sleep(Duration::from_millis(20));
        }
        wire.last_send = wire.note_call('w');
        match bytes.len().min(SOCKET_BYTES - wire.replies.len()) {
            _ if wire.is_reset => Err(ErrorKind::BrokenPipe.into()),
            0 => Err(ErrorKind::WouldBlock.into()),
            count => {
                wire.replies.extend_from_slice(&bytes[..count]);
                Ok(count)
            }
        }
    }

    fn send_parts(&mut self, parts: &[io::IoSlice]) -> io::Result<usize> {
        self.send(&Vec::from_iter(parts.iter().map(|part| &part[..])).concat())
    }

    fn close_sending_side(&mut self) -> io::Result<()> {
        self.wire().has_node_hung_up = true;
        Ok(())
    }
}

/// Sockets that report each change once, as epoll does.
#[derive(Default)]
pub struct FakeSockets {
    /// The results of the next calls of `accept`.
    pub backlog: VecDeque<io::Result<End>>,
    has_new_clients: bool,
    /// Shuffles the reports of each poll. Without it, they have the order of the connections.
    pub order: Option<Xoshiro256PlusPlus>,
    accepted: BTreeMap<u64, End>,
}

impl FakeSockets {
    /// Connects a client, whose socket adds its calls to `calls`. The next poll reports it.
    pub fn dial(&mut self, calls: Arc<Mutex<String>>) -> End {
        let client = End(Arc::new(Mutex::new(Wire { calls, ..Wire::default() })));
        self.backlog.push_back(Ok(End(Arc::clone(&client.0))));
        self.has_new_clients = true;
        client
    }
}

impl Sockets for FakeSockets {
    fn poll(&mut self, _: Duration, mut report: impl FnMut(u64, Readiness)) -> io::Result<()> {
        if std::mem::take(&mut self.has_new_clients) {
            report(LISTENERS, Readiness::default());
        }
        let mut ends = Vec::from_iter(&self.accepted);
        if let Some(rng) = &mut self.order {
            ends.shuffle(rng);
        }
        for (&id, end) in ends {
            let mut wire = end.wire();
            let readiness = Readiness {
                is_readable: !wire.requests.is_empty(),
                is_writable: wire.replies.len() < SOCKET_BYTES,
                has_hung_up: wire.has_hung_up,
                has_failed: wire.is_reset,
            };
            if std::mem::take(&mut wire.has_changed) {
                drop(wire);
                report(id, readiness);
            }
        }
        Ok(())
    }

    fn accept(&mut self) -> io::Result<Option<NumberedSocket>> {
        let Some(end) = self.backlog.pop_front().transpose()? else { return Ok(None) };
        let id = self.accepted.len() as u64 + 1;
        self.accepted.insert(id, End(Arc::clone(&end.0)));
        Ok(Some((id, Box::new(end))))
    }

    fn stop_listening(&mut self) {
        self.backlog.clear();
    }
}

pub struct Server {
    pub frontend: Frontend<FakeSockets>,
    /// The front end sees this node, but its router gets no input.
    pub node: LoneNode,
    /// The data for the requests that take a turn.
    pub data: Fsm,
    /// The calls on all sockets: `r` for a read and `w` for a write.
    pub calls: Arc<Mutex<String>>,
    /// Number of requests that were executed in turns.
    pub executed: usize,
}

impl Server {
    pub fn start() -> Self {
        Self::with(ClientLimits::default())
    }

    /// The text protocol gets its lines without a wait, so that no time has to pass for them.
    pub fn with(limits: ClientLimits) -> Self {
        let limits = ClientLimits { plain_lines_wait: Duration::ZERO, ..limits };
        let mut frontend = Frontend::new(FakeSockets::default(), &limits, 1).unwrap();
        frontend.set_request_timeout(REQUEST_TIMEOUT);

        // With a hold, every read takes a turn.
        let mut node = LoneNode::leading();
        node.router.set_hold(Some(Hold::WaitUntil(Time::ZERO)));
        let data = Fsm::new(fsm::Limits::default());
        Self { frontend, node, data, calls: Arc::default(), executed: 0 }
    }

    /// Lets the front end read from the router without a turn. The router has only what
    /// [`Self::store_in_router`] has given it.
    pub fn serve_reads_at_once(&mut self) {
        self.node.router.set_hold(None);
    }

    /// Applies writes to the router's data, and to the data for the turns.
    pub fn store_in_router(&mut self, commands: Vec<Command>) {
        let batch = Batch::all(commands);
        self.run(batch.clone());

        let ticket = Ticket { connection: 999, number: 0 };
        let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
        let mut inputs = vec![Input::Request { ticket, request, auth: AuthContext::default() }];
        for _ in 0..1000 {
            let effects = self.node.turn(std::mem::take(&mut inputs));
            if let [(_, reply)] = &effects.replies[..] {
                return assert!(matches!(reply, Reply::Answers(_)), "{reply:?}");
            }
        }
        panic!("the write has no reply");
    }

    /// The time of the front end.
    pub fn now(&self) -> Instant {
        self.node.instant.expect("the clock is simulated")
    }

    /// Connects a client that has sent these bytes. The node hasn't noticed it yet.
    pub fn dial(&mut self, bytes: impl AsRef<[u8]>) -> End {
        let client = self.frontend.sockets.dial(Arc::clone(&self.calls));
        client.write(bytes);
        client
    }

    /// Connects a client that has sent these bytes. The node accepts it and reads once.
    pub fn connect(&mut self, bytes: impl AsRef<[u8]>) -> End {
        let client = self.dial(bytes);
        self.poll();
        self.poll();
        client
    }

    /// Connects a client that speaks RESP.
    pub fn connect_resp(&mut self) -> End {
        let client = self.connect(RESP_PING);
        assert_eq!(self.read_all(&client), "+PONG\r\n");
        client
    }

    pub fn poll(&mut self) {
        self.node.lend(|node| self.frontend.poll(node)).unwrap();
    }

    pub fn deliver(&mut self, output: Output) {
        self.node.lend(|node| self.frontend.deliver([output], node));
    }

    fn run(&mut self, batch: Batch) -> Reply {
        let data = &mut self.data;
        if !batch.is_write() {
            return data.query(&batch, 0);
        }
        let action = Action::Run { batch, session: None };
        data.apply(data.applied() + 1, &Proposal { stamp_ms: 1, action })
    }

    /// Stores a value of this many bytes, all of them `v`.
    pub fn set(&mut self, name: impl ToString, bytes: usize) {
        let key = Key::new(name.to_string());
        let value = Bytes::from(vec![b'v'; bytes]);
        self.run(Batch::of(Command::set(key, value)));
    }

    /// Begins a turn and returns the requests that have arrived.
    pub fn take_requests(&mut self) -> Vec<(Ticket, Request)> {
        let request = |input| match input {
            Input::Request { ticket, request, .. } => Some((ticket, request)),
            // The reply to a ping says that the node hasn't caught up.
            Input::CatchUp { connection: number } => {
                Some((Ticket { connection: Ticket::CATCH_UP, number }, Request::Ping))
            }
            _ => None,
        };
        let mut inputs = Vec::new();
        self.frontend.take_inputs(&mut inputs);
        inputs.into_iter().filter_map(request).collect()
    }

    /// Ends a turn with the replies to these requests.
    pub fn reply_to(&mut self, requests: Vec<(Ticket, Request)>) {
        let replies = self.execute(requests);
        self.deliver(Output::Replies(replies));
    }

    /// Returns the replies to these requests.
    pub fn execute(&mut self, requests: Vec<(Ticket, Request)>) -> Vec<(Ticket, Reply)> {
        self.executed += requests.len();
        let reply = |(ticket, request)| match request {
            Request::Run { batch, .. } => (ticket, self.run(batch)),
            Request::Ping => (ticket, Reply::Pong),
            // No other node has clients.
            Request::Shards(order) if matches!(*order, Order::ForClientsElsewhere(_)) => {
                (ticket, answer(&Tally::default()))
            }
            other => panic!("{other:?}"),
        };
        requests.into_iter().map(reply).collect()
    }

    /// Takes a turn and returns the tickets of its requests.
    pub fn turn(&mut self) -> Vec<Ticket> {
        let requests = self.take_requests();
        let tickets = requests.iter().map(|&(ticket, _)| ticket).collect();
        self.reply_to(requests);
        tickets
    }

    /// Takes turns for as long as the front end asks for them, and returns their number.
    pub fn settle(&mut self) -> usize {
        self.poll();
        let mut turns = 0;
        while self.frontend.needs_turn() {
            self.turn();
            turns += 1;
            assert!(turns < 100_000, "the front end never becomes idle");
        }
        turns
    }

    /// Lets time pass. The front end runs at its end only if it has asked to be woken by then.
    pub fn wait(&mut self, time: Duration) {
        self.settle();
        self.node.instant = Some(self.now() + time);
        if self.frontend.wake_at().is_some_and(|at| at <= self.now()) {
            self.settle();
        }
    }

    /// Checks that the node closes a connection after exactly this time.
    pub fn assert_closes_after(&mut self, client: &End, time: Duration) {
        self.wait(time - Duration::from_millis(1));
        assert!(!client.is_closed(), "the connection is closed too early");
        self.wait(Duration::from_millis(1));
        assert!(client.is_closed(), "the connection is still open");
    }

    /// Reads until no further reply comes.
    pub fn read_all(&mut self, client: &End) -> String {
        let read = || {
            self.settle();
            Some(client.read()).filter(|replies| !replies.is_empty())
        };
        std::iter::from_fn(read).collect()
    }

    /// Sends a line and returns all replies.
    pub fn ask(&mut self, client: &End, line: &str) -> String {
        client.write(format!("{line}\r\n"));
        self.read_all(client)
    }

    /// Reads until the node closes its sending side.
    pub fn read_to_close(&mut self, client: &End) -> String {
        let replies = self.read_all(client);
        assert!(client.is_closed() || client.wire().has_node_hung_up, "no end: {replies:?}");
        assert!(client.wire().requests.is_empty(), "unread bytes would reset the connection");
        replies
    }

    /// Checks that all connections get closed, and that nothing is left of them.
    pub fn assert_all_closed(&mut self) {
        self.settle();
        assert_eq!(self.frontend.wake_at(), None);

        let common = &self.frontend.common;
        assert_eq!(self.frontend.connection_count(), 0);
        assert!(common.clients.is_empty() && common.blocked.is_empty());

        let budget = &common.buffers;
        assert_eq!((budget.own_usage.buffered_bytes, budget.shared_parts.bytes()), (0, 0));
        assert_eq!(budget.free_bytes(), budget.total_bytes);
        assert!(budget.waitlist.is_empty() && budget.waitlist.exempt.is_none());
    }
}
