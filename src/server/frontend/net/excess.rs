//! The clients beyond the limit on connections. Each stays until it can be told why it is refused:
//! until its first bytes show its protocol, which may take a TLS handshake.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use bytes::BytesMut;

use super::encryption::{Acceptor, HandshakeJob, HandshakeProgress};
use super::refusal::refusal;
use super::sockets::{Socket, unless_blocked};
use crate::tls::{FIRST_BYTE, Session};

/// Redis' error text, which client libraries look for.
const TOO_MANY_CLIENTS: &str = "max number of clients reached";

/// How long a client beyond the limit has to show its protocol. After that it gets Redis' error.
pub const REFUSAL_WAIT: Duration = Duration::from_millis(100);

/// How long a client beyond the limit has to show its protocol, if it has begun a TLS handshake.
pub const TLS_REFUSAL_WAIT: Duration = Duration::from_secs(3);

/// Maximum number of such clients. They use the file descriptors that remain beyond the limit on clients.
const MAX_WAITING: usize = 64;

/// The bytes that are read of such a client. Unread ones would make the system reset the connection.
const READ_BYTES: usize = 16 << 10;

/// The waiting clients, the oldest first. If a call on a socket fails, its client is dropped.
#[derive(Default)]
pub struct ExcessClients(VecDeque<Excess>);

impl ExcessClients {
    /// Adds a client that was just accepted.
    pub fn add(&mut self, id: u64, socket: Box<dyn Socket>, now: Instant) {
        self.0.push_back(Excess { id, socket, accepted_at: now, session: None, step: None });
        if self.0.len() > MAX_WAITING {
            self.end_wait_of(0);
        }
    }

    /// Serves a client whose socket or handshake is ready. Any other number is ignored.
    pub fn on_ready(&mut self, id: u64, acceptor: Option<&Acceptor>) {
        self.0.retain_mut(|client| {
            client.id != id || client.continue_refusal(acceptor).unwrap_or(false)
        });
    }

    /// Refuses the clients whose wait is over.
    pub fn expire(&mut self, now: Instant) {
        while let Some(index) = self.0.iter().position(|client| client.deadline() <= now) {
            self.end_wait_of(index);
        }
    }

    fn end_wait_of(&mut self, index: usize) {
        if let Some(mut client) = self.0.remove(index) {
            // The client is dropped even if its refusal can't be sent.
            let _ = client.end_wait();
        }
    }

    /// The time at which the next wait is over.
    pub fn wake_at(&self) -> Option<Instant> {
        self.0.iter().map(Excess::deadline).min()
    }
}

/// One client. With TLS, it has either its session or the step that holds the session.
struct Excess {
    id: u64,
    socket: Box<dyn Socket>,
    accepted_at: Instant,
    session: Option<Session>,
    step: Option<HandshakeJob>,
}

impl Excess {
    fn deadline(&self) -> Instant {
        let has_tls = self.session.is_some() || self.step.is_some();
        self.accepted_at + if has_tls { TLS_REFUSAL_WAIT } else { REFUSAL_WAIT }
    }

    /// Returns `None` if nothing has arrived, and no bytes if the client will send no more.
    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut input = BytesMut::with_capacity(READ_BYTES);
        let count = unless_blocked(self.socket.receive(&mut input, READ_BYTES))?;
        Ok(count.map(|_| input.to_vec()))
    }

    /// Continues the handshake, or refuses the first request. Returns whether the client keeps
    /// waiting.
    fn continue_refusal(&mut self, acceptor: Option<&Acceptor>) -> io::Result<bool> {
        // With TLS, each pass takes the worker's result for the last bytes, and gives it the next
        // ones, until a request is decrypted. Without TLS, the first bytes are the request.
        let request = loop {
            if let Some(step) = &mut self.step {
                let Some(HandshakeProgress { session, data, .. }) = step.take() else {
                    return Ok(true);
                };
                self.step = None;
                let session = self.session.insert(session);
                let mut output = Vec::new();
                // Encrypting no data yields the pending messages of the handshake.
                session.encrypt(&[], &mut output)?;
                if !output.is_empty() {
                    self.socket.send(&output)?;
                }

                let data = data?;
                if !data.is_empty() {
                    break data;
                }
            }

            let Some(input) = self.read()? else { return Ok(true) };
            let is_tls =
                input.first().is_some_and(|&byte| byte == FIRST_BYTE || self.session.is_some());
            let Some(acceptor) = acceptor.filter(|_| is_tls) else { break input };

            let session = match self.session.take() {
                Some(session) => session,
                None => acceptor.begin()?,
            };
            let step = acceptor.submit(self.id, session, input);
            self.step = Some(step.ok_or(ErrorKind::ResourceBusy)?);
        };

        self.refuse(&request)?;
        Ok(false)
    }

    fn end_wait(&mut self) -> io::Result<usize> {
        let input = self.read()?;
        // Nothing can be encrypted while the worker has the session.
        if self.step.is_some() {
            return Ok(0);
        }

        // Encrypted bytes don't show the protocol.
        let request = if self.session.is_none() { input } else { None };
        self.refuse(&request.unwrap_or_default())
    }

    fn refuse(&mut self, request: &[u8]) -> io::Result<usize> {
        let mut output = refusal(request, 503, TOO_MANY_CLIENTS);
        if let Some(mut session) = self.session.take() {
            session.encrypt(&output.split(), &mut output)?;
            session.close(&mut output)?;
        }
        self.socket.send(&output)
    }
}
