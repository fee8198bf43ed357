//! One connection of the load generator: its buffers, and its requests in flight.

use std::collections::{BTreeSet, VecDeque};
use std::io::{ErrorKind, Read, Result as IoResult, Write};
use std::time::Instant;

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

use super::requests::{Operation, Requests};
use super::tally::{Error, Tally};
use super::wire::Reply;
use super::{Cipher, PAUSE, Plan};
use crate::SHORT_READ_EMPTIES_SOCKET;

/// State that all connections share.
pub(super) struct Shared<'a> {
    pub plan: &'a Plan<'a>,
    pub registry: Registry,
    pub requests: Requests<'a>,
    pub tally: Tally,
    /// The buffer that sockets are read into.
    pub scratch: Vec<u8>,
    /// Number of requests in flight on all connections.
    pub in_flight: usize,
    /// The indexes of the addresses at which a server has closed a connection after one error.
    pub refusing_addresses: BTreeSet<usize>,
}

/// A request in flight.
#[derive(Clone, Copy)]
struct Flight {
    sent: Instant,
    /// `None` for the commands that set the connection up.
    operation: Option<Operation>,
}

struct Tls {
    cipher: Box<dyn Cipher>,
    /// Number of output bytes that are encrypted already.
    encrypted_bytes: usize,
}

/// One connection.
pub(super) struct Connection {
    token: Token,
    /// Whether this connection sends requests. Idle connections don't.
    is_active: bool,
    /// Number of connections lost. With the token, it selects the next address.
    losses: usize,
    stream: Option<TcpStream>,
    tls: Option<Tls>,
    /// Whether the server has accepted the connection.
    is_open: bool,
    /// When the connection was started or lost.
    since: Instant,
    /// The beginning of a reply whose rest hasn't arrived.
    input: Vec<u8>,
    output: Vec<u8>,
    /// Number of output bytes that were written to the socket.
    written: usize,
    flights: VecDeque<Flight>,
    has_reply: bool,
    /// The only reply so far, if it is an error. It is a refusal if the server then closes the
    /// connection.
    only_error: Option<Error>,
}

impl Connection {
    pub fn new(token: Token, is_active: bool) -> Self {
        Self {
            token,
            is_active,
            losses: 0,
            stream: None,
            tls: None,
            is_open: false,
            since: Instant::now(),
            input: Vec::new(),
            output: Vec::new(),
            written: 0,
            flights: VecDeque::new(),
            has_reply: false,
            only_error: None,
        }
    }

    pub fn is_opening(&self) -> bool {
        self.stream.is_some() && !self.is_open
    }

    /// The index of this connection's address among those of the plan.
    fn address_index(&self, plan: &Plan) -> usize {
        (self.token.0 + self.losses) % plan.addresses.len()
    }

    /// Starts to connect.
    pub fn open(&mut self, shared: &mut Shared) {
        let address = shared.plan.addresses[self.address_index(shared.plan)];
        self.since = Instant::now();
        let stream = TcpStream::connect(address).and_then(|mut stream| {
            let both = Interest::READABLE | Interest::WRITABLE;
            shared.registry.register(&mut stream, self.token, both)?;
            Ok(stream)
        });
        match stream {
            Ok(stream) => self.stream = Some(stream),
            Err(error) => self.close(&error.to_string(), shared),
        }
    }

    /// Handles the received replies, if an event reports any, and sends the next requests.
    pub fn continue_exchange(&mut self, shared: &mut Shared, event: Option<&Event>) {
        // The event may be older than the loss of the connection.
        let Some(mut stream) = self.stream.take() else { return };
        match self.exchange(&mut stream, shared, event) {
            Ok(()) => self.stream = Some(stream),
            Err(why) => match self.only_error.take() {
                Some(refusal) => {
                    shared.refusing_addresses.insert(self.address_index(shared.plan));
                    self.close_with(refusal, shared);
                }
                None => self.close(&why, shared),
            },
        }
    }

    fn exchange(
        &mut self,
        stream: &mut TcpStream,
        shared: &mut Shared,
        event: Option<&Event>,
    ) -> Result<(), String> {
        if !self.is_open {
            let is_accepted = self.set_up(stream, shared).map_err(|error| error.to_string())?;
            if !is_accepted {
                return Ok(());
            }
        }

        // On Windows, each read of an empty socket causes another event, so none is tried blindly.
        let has_input =
            |event: &&Event| event.is_readable() || event.is_read_closed() || event.is_error();
        if let Some(event) = event.filter(has_input) {
            self.receive(stream, shared, event.is_read_closed())?;
        }

        if self.is_active && self.flights.len() < shared.plan.work.pipeline {
            self.queue_requests(shared);
        }
        self.send(stream).map_err(|error| error.to_string())
    }

    /// Queues requests until the pipeline is full.
    fn queue_requests(&mut self, shared: &mut Shared) {
        let sent = Instant::now();
        while self.flights.len() < shared.plan.work.pipeline {
            let Some(operation) = shared.requests.next() else { return };
            let wire = shared.plan.wire;
            let requests = &shared.requests;
            match operation {
                Operation::Get(_) => wire.put_get(requests.key(), &mut self.output),
                Operation::Set(_) => {
                    wire.put_set(requests.key(), requests.value(), &mut self.output)
                }
            }
            self.flights.push_back(Flight { sent, operation: Some(operation) });
            shared.in_flight += 1;
        }
    }

    /// Returns whether the server has accepted the connection. If so, the commands that set it up
    /// are queued.
    fn set_up(&mut self, stream: &TcpStream, shared: &mut Shared) -> IoResult<bool> {
        if let Some(error) = stream.take_error()? {
            return Err(error);
        }
        if stream.peer_addr().is_err() {
            return Ok(false);
        }

        stream.set_nodelay(true)?;
        if let Some(begin) = shared.plan.tls {
            let cipher = begin(self.address_index(shared.plan))?;
            self.tls = Some(Tls { cipher, encrypted_bytes: 0 });
        }

        let replies = shared.plan.wire.put_setup(&mut self.output);
        let flight = Flight { sent: Instant::now(), operation: None };
        self.flights.extend(std::iter::repeat_n(flight, replies));
        shared.in_flight += replies;
        self.is_open = true;
        Ok(true)
    }

    /// Reads until the socket is empty. On most systems a short read shows that, unless the server has
    /// closed the connection.
    fn receive(
        &mut self,
        stream: &mut TcpStream,
        shared: &mut Shared,
        is_closed: bool,
    ) -> Result<(), String> {
        loop {
            let count = match stream.read(&mut shared.scratch) {
                Ok(0) => return Err("the server closed the connection".to_owned()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.to_string()),
            };

            if let Some(Tls { cipher, .. }) = &mut self.tls {
                let result = cipher.decrypt(&shared.scratch[..count], &mut self.input);
                result.map_err(|error| error.to_string())?;
            }
            // Decrypted bytes are in `input` already.
            let plain_bytes = if self.tls.is_some() { 0 } else { count };
            self.take_replies(plain_bytes, shared)?;

            if SHORT_READ_EMPTIES_SOCKET && count < shared.scratch.len() && !is_closed {
                return Ok(());
            }
        }
    }

    /// Removes the complete replies from the received bytes and counts them. `count` is the number
    /// of new bytes in the shared buffer.
    fn take_replies(&mut self, count: usize, shared: &mut Shared) -> Result<(), String> {
        let Shared { plan, requests, tally, scratch, in_flight, .. } = shared;
        let now = Instant::now();

        // Replies are parsed in the shared buffer, unless earlier input precedes them.
        let has_earlier_input = !self.input.is_empty();
        if has_earlier_input {
            self.input.extend_from_slice(&scratch[..count]);
        }
        let bytes = if has_earlier_input { &self.input[..] } else { &scratch[..count] };

        let mut taken = 0;
        while let Some(flight) = self.flights.front() {
            let is_get = matches!(flight.operation, Some(Operation::Get(_)));
            let Some((reply, length)) = plan.wire.parse(is_get, &bytes[taken..])? else { break };
            count_reply(flight, &reply, now, requests, tally);
            let is_first_error = !self.has_reply && matches!(reply, Reply::Failed { .. });
            self.only_error = if is_first_error { tally.last_error.clone() } else { None };
            self.has_reply = true;
            taken += length;
            self.flights.pop_front();
            *in_flight -= 1;
        }
        if self.flights.is_empty() && taken < bytes.len() {
            return Err("the server answered what was not asked".to_owned());
        }

        if has_earlier_input {
            self.input.drain(..taken);
        } else {
            self.input.extend_from_slice(&scratch[taken..count]);
        }
        Ok(())
    }

    fn send(&mut self, stream: &mut TcpStream) -> IoResult<()> {
        if let Some(tls) = &mut self.tls {
            let plain = self.output.split_off(tls.encrypted_bytes);
            tls.cipher.encrypt(&plain, &mut self.output)?;
            tls.encrypted_bytes = self.output.len();
        }

        while self.written < self.output.len() {
            match stream.write(&self.output[self.written..]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        self.output.clear();
        self.written = 0;
        if let Some(tls) = &mut self.tls {
            tls.encrypted_bytes = 0;
        }
        Ok(())
    }

    /// Reconnects after a pause, and drops a connection that has waited too long for a reply.
    pub fn check_clock(&mut self, now: Instant, shared: &mut Shared) {
        if self.stream.is_none() {
            // After the end of a run, each new connection would put another login in flight.
            if shared.requests.is_running() && now - self.since >= PAUSE {
                self.open(shared);
            }
            return;
        }

        let first = self.flights.front().map(|flight| flight.sent);
        let waits = if self.is_open { first } else { Some(self.since) };
        if waits.is_some_and(|since| now.saturating_duration_since(since) > shared.plan.timeout) {
            let why = format!("no answer in {} ms", shared.plan.timeout.as_millis());
            self.close(&why, shared);
        }
    }

    /// Closes the connection. After a pause, the next address is tried.
    fn close(&mut self, why: &str, shared: &mut Shared) {
        let address = shared.plan.addresses[self.address_index(shared.plan)];
        let kind = if self.is_open { Error::UNKNOWN } else { Error::UNREACHABLE };
        let error = Error { kind: kind.to_owned(), message: format!("{address}: {why}") };
        self.close_with(error, shared);
    }

    /// Closes the connection, and counts this error for its requests in flight.
    fn close_with(&mut self, error: Error, shared: &mut Shared) {
        let count = self.flights.len().max(1);
        shared.tally.fail(&error.kind, &error.message, count as u64);
        shared.in_flight -= self.flights.len();

        self.flights.clear();
        self.input.clear();
        self.output.clear();
        self.written = 0;
        self.stream = None;
        self.is_open = false;
        self.has_reply = false;
        self.only_error = None;
        self.since = Instant::now();
        self.losses += 1;
    }
}

/// Counts a reply, and checks the value that a read returned.
fn count_reply(
    flight: &Flight,
    reply: &Reply,
    now: Instant,
    requests: &mut Requests,
    tally: &mut Tally,
) {
    match (flight.operation, reply) {
        (None, Reply::Done) => {}
        (Some(Operation::Set(number)), Reply::Done) => tally.written(number, flight.sent, now),
        (Some(Operation::Get(number)), Reply::Value(value)) => {
            tally.read(number, Some(requests.is_valid(number, value)), flight.sent, now);
        }
        (Some(Operation::Get(number)), Reply::Missing) => {
            tally.read(number, None, flight.sent, now)
        }
        (_, Reply::Failed { kind, message }) => tally.fail(kind, message, 1),
        _ => tally.wrong += 1,
    }
}
