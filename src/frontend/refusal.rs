//! Tells clients that aren't served why, each in its own protocol.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::BytesMut;

use super::sockets::{Socket, unless_blocked};
use crate::protocol::binary::{BinaryCodec, encode_request};
use crate::protocol::{Codec, Limits, Protocol, Recognition, http, recognise};
use crate::request::{ErrorKind, Reply, Request};

/// The words of Redis, which client libraries look for.
const TOO_MANY_CLIENTS: &str = "max number of clients reached";

/// How long a client beyond the limit has to show its protocol. After that it gets Redis' error.
pub const REFUSAL_WAIT: Duration = Duration::from_millis(100);

/// Maximum number of such clients at all front ends. They take descriptors that the limit on
/// clients has left over.
const MAX_WAITING: usize = 64;

/// The bytes that are read of such a client. Unread ones would make the system reset the connection.
const READ_BYTES: usize = 16 << 10;

/// The error for a client that has begun with these bytes. `status` is that of HTTP.
pub fn refusal(input: &[u8], status: u16, why: &str) -> BytesMut {
    match recognise(input) {
        Recognition::Protocol(Protocol::Binary) => {
            // The client's request may be incomplete, so this replies to a ping in its place.
            let (limits, mut ping, mut output) = Default::default();
            let mut codec = BinaryCodec::new(Limits::default());
            encode_request(&Request::Ping, &limits, &mut ping).expect("a ping is small");
            codec.decode(&mut ping).expect("a ping is valid");
            codec.encode(&Reply::Error(ErrorKind::NotServing, why.to_owned()), &mut output);
            output
        }
        Recognition::Protocol(Protocol::Http) => http::refusal(status, why).into(),
        _ => format!("-ERR {why}\r\n").as_str().into(),
    }
}

/// The clients beyond the limit that have sent nothing yet, the oldest first. Each has its number,
/// and the end of its wait.
#[derive(Default)]
pub struct ExcessClients(VecDeque<(u64, Instant, Box<dyn Socket>)>);

impl ExcessClients {
    /// Adds a client that was just accepted.
    pub fn add(&mut self, id: u64, socket: Box<dyn Socket>, now: Instant, front_ends: usize) {
        self.0.push_back((id, now + REFUSAL_WAIT, socket));
        if self.0.len() > MAX_WAITING.div_ceil(front_ends) {
            self.refuse(0);
        }
    }

    /// Refuses a client whose first bytes have arrived. Any other number is ignored.
    pub fn on_readable(&mut self, id: u64) {
        if let Some(index) = self.0.iter().position(|client| client.0 == id) {
            self.refuse(index);
        }
    }

    /// Refuses the clients whose wait is over.
    pub fn expire(&mut self, now: Instant) {
        while self.wake_at().is_some_and(|at| at <= now) {
            self.refuse(0);
        }
    }

    /// The time at which the next wait is over.
    pub fn wake_at(&self) -> Option<Instant> {
        self.0.front().map(|client| client.1)
    }

    fn refuse(&mut self, index: usize) {
        let Some((_, _, mut socket)) = self.0.remove(index) else { return };
        let mut input = BytesMut::with_capacity(READ_BYTES);
        // If a call fails, the client is gone.
        let _ = unless_blocked(socket.receive(&mut input, READ_BYTES))
            .and_then(|_| socket.send(&refusal(&input, 503, TOO_MANY_CLIENTS)));
    }
}
