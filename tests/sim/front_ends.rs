//! A real front end between one client and its node. As at a node with one thread, it serves
//! reads between two turns, and keeps them as bytes while they wait for their read index.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raftcache::acl::AuthContext;
use raftcache::raft::ReadId;
use raftcache::replica::group::{Counts, Effects, Input, Now, ReadPermit, Ticket};
use raftcache::request::{Reply, Request, Value};
use raftcache::server::frontend::{
    ClientLimits, Frontend, Host, LISTENERS, NumberedSocket, Output, Readiness, Socket, Sockets,
    Wake,
};

use super::clock;
use super::node::Process;
use super::resp;

/// The numbers of the connections that have such a front end.
pub const CONNECTIONS: Range<u64> = 1 << 56..1 << 57;

/// Whether a connection has such a front end.
pub fn is_theirs(connection: u64) -> bool {
    CONNECTIONS.contains(&connection)
}

/// An output of a turn for the front end of this connection.
pub struct Addressed {
    pub connection: u64,
    pub output: Output,
}

/// Removes the outputs for these front ends from the effects of a turn.
pub fn take_outputs(effects: &mut Effects) -> Vec<Addressed> {
    let mut outputs = Vec::new();
    for ticket in effects.paused.extract_if(.., |ticket| is_theirs(ticket.connection)) {
        outputs.push(Addressed { connection: ticket.connection, output: Output::Paused(ticket) });
    }

    let connection_of = |ticket: Ticket| match ticket.connection {
        Ticket::CATCH_UP => ticket.number,
        connection => connection,
    };
    let replies = effects.replies.extract_if(.., |(ticket, _)| is_theirs(connection_of(*ticket)));
    for (ticket, reply) in replies {
        let output = Output::Replies(vec![(ticket, reply)]);
        outputs.push(Addressed { connection: connection_of(ticket), output });
    }
    outputs
}

/// The bytes on their way between a client and its front end.
#[derive(Default)]
struct Wire {
    requests: Vec<u8>,
    replies: Vec<u8>,
}

struct FakeSocket(Arc<Mutex<Wire>>);

impl Socket for FakeSocket {
    fn addresses(&self) -> (SocketAddr, SocketAddr) {
        (([127, 0, 0, 1], 2).into(), ([127, 0, 0, 1], 1).into())
    }

    fn receive(&mut self, input: &mut BytesMut, most: usize) -> io::Result<usize> {
        let requests = &mut self.0.lock().unwrap().requests;
        let count = requests.len().min(most);
        input.extend(requests.drain(..count));
        if count == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    fn is_at_end(&mut self) -> bool {
        false
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().replies.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn send_parts(&mut self, parts: &[IoSlice]) -> io::Result<usize> {
        parts.iter().map(|part| self.send(part)).sum()
    }

    fn close_sending_side(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The sockets of a front end with one client.
struct OneSocket {
    unaccepted: Option<FakeSocket>,
    connection: u64,
}

impl Sockets for OneSocket {
    fn poll(&mut self, _: Duration, mut report: impl FnMut(u64, Readiness)) -> io::Result<()> {
        let id = if self.unaccepted.is_some() { LISTENERS } else { self.connection };
        report(id, Readiness { is_readable: true, is_writable: true, ..Readiness::default() });
        Ok(())
    }

    fn wake(&self) -> Wake {
        Arc::new(|| {})
    }

    // Several of these front ends share a router, so they can't number their connections themselves.
    fn accept(&mut self, _: impl FnOnce() -> u64) -> io::Result<Option<NumberedSocket>> {
        let Some(socket) = self.unaccepted.take() else { return Ok(None) };
        Ok(Some((self.connection, Box::new(socket))))
    }

    fn stop_listening(&mut self) {}
}

/// The node as its front end sees it between two turns.
struct Node<'a> {
    process: &'a mut Process,
    /// The node's clocks, and the clock of the front end.
    now: Now,
    instant: Instant,
    /// The number of reads that were served once a read index had come, from the one that waited for it.
    reads_after_wait: u64,
}

impl Host for Node<'_> {
    fn now(&self) -> Instant {
        self.instant
    }

    fn seed(&self) -> u64 {
        1
    }

    fn counts(&self) -> Counts {
        self.process.router.counts()
    }

    fn read(
        &mut self,
        permit: &mut ReadPermit,
        id: u64,
        request: &Request,
        auth: &AuthContext,
    ) -> Option<Reply> {
        let has_waited = matches!(permit, ReadPermit::After(_)) || self.reads_after_wait > 0;
        let Process { router, last_reading, .. } = &mut *self.process;
        let read_clock = || clock::read_by_node(last_reading, self.now);
        let reply = router.try_serve_read(permit, id, request, auth, read_clock)?;
        self.reads_after_wait += u64::from(has_waited);
        Some(reply)
    }

    fn request_read_index(
        &mut self,
        id: u64,
        request: &Request,
        auth: &AuthContext,
    ) -> Option<ReadId> {
        self.process.router.request_read_index(id, request, auth)
    }

    fn confirmed_read(&self) -> Option<ReadId> {
        self.process.router.group().confirmed_read()
    }

    fn is_caught_up(&self) -> bool {
        self.process.router.has_read_lease(self.now)
    }
}

/// What a front end has done until it had to wait.
pub struct Round {
    pub inputs: Vec<Input>,
    pub needs_turn: bool,
    /// The simulated time at which it has to run again, unless an earlier round has asked for one before.
    pub wake_us: Option<u64>,
    /// The complete replies that the client has received.
    pub replies: Vec<Value>,
    /// Whether it has served reads that had waited as bytes behind another.
    pub has_served_waiting_bytes: bool,
}

/// A front end, and the client's end of its socket.
pub struct FrontEnd {
    frontend: Frontend<OneSocket>,
    wire: Arc<Mutex<Wire>>,
    /// The outputs of the node that the next round takes.
    pub outputs: Vec<Output>,
    /// The front end's time when the simulation began.
    start: Instant,
    /// The last [`Round::wake_us`].
    wake_us: u64,
}

impl FrontEnd {
    pub fn new(connection: u64, request_timeout: Duration) -> Self {
        let wire = Arc::<Mutex<Wire>>::default();
        let sockets = OneSocket { unaccepted: Some(FakeSocket(Arc::clone(&wire))), connection };
        let mut frontend = Frontend::for_each(vec![sockets], &ClientLimits::default(), 1).remove(0);
        frontend.set_request_timeout(request_timeout);
        Self { frontend, wire, outputs: Vec::new(), start: Instant::now(), wake_us: 0 }
    }

    /// Writes a command to the socket.
    pub fn send(&mut self, arguments: &[String]) {
        resp::encode(arguments, &mut self.wire.lock().unwrap().requests);
    }

    /// Runs the front end until it waits. `now` is what the clocks of its node show at `now_us`.
    pub fn run(&mut self, process: &mut Process, now: Now, now_us: u64) -> Round {
        let instant = self.start + Duration::from_micros(now_us);
        let node = &mut Node { process, now, instant, reads_after_wait: 0 };
        let frontend = &mut self.frontend;
        if frontend.sockets().unaccepted.is_some() {
            frontend.poll(node).unwrap();
        }

        frontend.renew_budget();
        frontend.wait(Duration::ZERO, node).unwrap();
        frontend.deliver(self.outputs.drain(..), node);
        while frontend.needs_round() {
            frontend.deliver([], node);
        }

        // Each front end would report its own buffers as the whole node's buffers.
        let needs_turn = frontend.needs_turn();
        let mut inputs = Vec::new();
        frontend.take_inputs(&mut inputs);
        inputs.retain(|input| !matches!(input, Input::Buffers(_)));

        Round {
            inputs,
            needs_turn,
            wake_us: self.next_wake_us(now_us),
            replies: self.take_replies(),
            has_served_waiting_bytes: node.reads_after_wait > 1,
        }
    }

    fn next_wake_us(&mut self, now_us: u64) -> Option<u64> {
        let due_us = (self.frontend.wake_at()? - self.start).as_micros() as u64;
        let wake_us = due_us.max(now_us) + 1;
        if (now_us + 1..=wake_us).contains(&self.wake_us) {
            return None;
        }
        self.wake_us = wake_us;
        Some(wake_us)
    }

    fn take_replies(&mut self) -> Vec<Value> {
        let bytes = &mut self.wire.lock().unwrap().replies;
        let mut replies = Vec::new();
        let mut rest = &bytes[..];
        let mut unread_bytes = rest.len();
        while let Some(reply) = resp::decode(&mut rest) {
            replies.push(reply);
            unread_bytes = rest.len();
        }
        bytes.drain(..bytes.len() - unread_bytes);
        replies
    }
}
