//! A real front end between one client and its node. It serves reads
//! between two turns, and keeps them as bytes while they wait for their read index.

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raftcache::replica::group::{Effects, Input, Now, Ticket};
use raftcache::request::Value;
use raftcache::server::frontend::{
    ClientLimits, Frontend, LISTENERS, Node, NumberedSocket, Output, Readiness, Socket, Sockets,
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

    // Several of these front ends share a router, so they can't number their connections themselves.
    fn accept(&mut self) -> io::Result<Option<NumberedSocket>> {
        let Some(socket) = self.unaccepted.take() else { return Ok(None) };
        Ok(Some((self.connection, Box::new(socket))))
    }

    fn stop_listening(&mut self) {}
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
        let mut frontend = Frontend::new(sockets, &ClientLimits::default(), 1).unwrap();
        frontend.set_request_timeout(request_timeout);
        Self { frontend, wire, outputs: Vec::new(), start: Instant::now(), wake_us: 0 }
    }

    /// Writes a command to the socket.
    pub fn send(&mut self, arguments: &[String]) {
        resp::encode(arguments, &mut self.wire.lock().unwrap().requests);
    }

    /// Runs the front end until it waits. `now` is what the clocks of its node show at `now_us`.
    pub fn run(&mut self, process: &mut Process, now: Now, now_us: u64) -> Round {
        // A round without new bytes and without outputs has been woken by a read index.
        let has_news = !self.outputs.is_empty() || !self.wire.lock().unwrap().requests.is_empty();
        let is_accepted = self.frontend.sockets.unaccepted.is_none();

        let last_reading = RefCell::new(&mut process.last_reading);
        let clock = &|| clock::read_by_node(&mut last_reading.borrow_mut(), now);
        let instant = self.start + Duration::from_micros(now_us);
        let instant = &|| instant;
        let mut run_round = |frontend: &mut Frontend<OneSocket>, outputs: Vec<Output>| {
            let router = &mut process.router;
            let usage = Default::default;
            frontend.deliver(outputs, Node { router, clock, instant, random: || 1, usage });
        };

        let frontend = &mut self.frontend;
        if !is_accepted {
            frontend.wait(Duration::ZERO).unwrap();
            run_round(frontend, Vec::new());
        }
        frontend.wait(Duration::ZERO).unwrap();
        run_round(frontend, std::mem::take(&mut self.outputs));
        while frontend.needs_round() {
            run_round(frontend, Vec::new());
        }

        // Each front end would report its own buffers as the whole node's buffers.
        let needs_turn = frontend.needs_turn();
        let mut inputs = Vec::new();
        frontend.take_inputs(&mut inputs);
        inputs.retain(|input| !matches!(input, Input::Buffers(_)));

        let replies = self.take_replies();
        Round {
            has_served_waiting_bytes: !has_news && replies.len() > 1,
            inputs,
            needs_turn,
            wake_us: self.next_wake_us(now_us),
            replies,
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
