//! TLS between the socket of a client and its pipeline.
//!
//! The connection reads as it does without TLS, and everything that it has read is then replaced by
//! the data in it. So no request is left behind where the socket's readiness wouldn't show it.
//! Replies are encrypted a piece at a time, when the last piece is sent.
//!
//! Each step of a handshake runs on a [`Worker`]. The socket isn't read meanwhile. A handshake that
//! has its answer finishes before new ones begin. Otherwise, in a flood, each client would wait in
//! the queue twice and give up, and the work for it would be lost.
//!
//! The last step also checks the client's certificate, if the node demands one. The pipeline gets
//! the result before the first byte of a request.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use rustls::ServerConnection;

use super::output::OutputQueue;
use super::refusal::refusal;
use crate::replica::peer::JOIN_QUESTION;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::pipeline::pipeline::Pipeline;
use crate::server::frontend::worker::{Job, Priority, Worker};
use crate::tls::{ClientRefusal, FIRST_BYTE, Session, Tls};

/// Bytes of replies that are encrypted at a time.
pub const PIECE_BYTES: usize = 128 << 10;

/// Minimum time between two warnings about refused clients.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

const ONLY_TLS: &str = "this node accepts only TLS: connect with --tls, rediss:// or https://";

/// A session at the worker.
pub type HandshakeJob = Job<HandshakeProgress>;

/// The result of one step of a handshake.
pub struct HandshakeProgress {
    pub session: Session,
    /// The data that followed the handshake.
    pub data: io::Result<Vec<u8>>,
    /// Why the client isn't served, although this step has completed its handshake.
    refusal: Option<ClientRefusal>,
}

/// The parts that all connections of a node with a certificate share.
pub struct Acceptor {
    tls: Arc<Tls>,
    worker: Worker,
}

impl Acceptor {
    pub fn new(tls: Arc<Tls>, worker: Worker) -> Self {
        Self { tls, worker }
    }

    pub fn begin(&self) -> io::Result<Session> {
        ServerConnection::new(self.tls.accept_clients()).map(Session::new).map_err(io::Error::other)
    }

    /// Gives the worker the next bytes of a handshake. Returns `None` if its queue is full.
    pub fn submit(&self, id: u64, mut session: Session, received: Vec<u8>) -> Option<HandshakeJob> {
        let priority = if session.has_answered_hello() { Priority::Begun } else { Priority::New };
        let tls = Arc::clone(&self.tls);
        self.worker.submit_with(priority, id, move || {
            let mut data = Vec::new();
            let data = session.decrypt(&received, &mut data).map(|()| data);
            let is_complete = !session.is_handshaking();
            let refusal = if is_complete { tls.check_client(&session).err() } else { None };
            HandshakeProgress { session, data, refusal }
        })
    }
}

/// Removes the last `count` bytes of the input. The input keeps its memory for their data.
fn take_last(input: &mut BytesMut, count: usize) -> Vec<u8> {
    let last = input[input.len() - count..].to_vec();
    input.truncate(input.len() - count);
    last
}

fn log_refusal(reason: &str, cx: &mut ConnectionContext) {
    let mut level = log::Level::Debug;
    if cx.common.tls_warned_at.is_none_or(|at| at + WARNING_INTERVAL <= cx.now) {
        cx.common.tls_warned_at = Some(cx.now);
        level = log::Level::Warn;
    }
    log::log!(level, "TLS with {cx} failed: {reason}");
}

enum EncryptionState {
    /// No byte has arrived.
    Unknown,
    Open(Session),
    AtWorker(HandshakeJob),
    Closed,
}

/// The encryption of one connection.
pub struct Encryption {
    acceptor: Arc<Acceptor>,
    state: EncryptionState,
    /// Bytes that were received for an incomplete handshake.
    handshake_bytes: usize,
    /// Whether the step at the worker is the costly one that answers the client's hello.
    awaits_answer: bool,
    /// Encrypted bytes that aren't written to the socket yet.
    pub output: OutputQueue,
}

impl Encryption {
    pub fn new(acceptor: Arc<Acceptor>) -> Box<Self> {
        let output = OutputQueue::default();
        Box::new(Self {
            acceptor,
            state: EncryptionState::Unknown,
            handshake_bytes: 0,
            awaits_answer: false,
            output,
        })
    }

    /// The session, once its handshake is complete.
    fn established(&mut self) -> Option<&mut Session> {
        match &mut self.state {
            EncryptionState::Open(session) if !session.is_handshaking() => Some(session),
            _ => None,
        }
    }

    /// Replaces the last `count` bytes of the input by their data, if the handshake is complete.
    pub fn decrypt(&mut self, input: &mut BytesMut, count: usize) -> io::Result<()> {
        let Some(session) = self.established() else { return Ok(()) };
        session.decrypt(&take_last(input, count), input)
    }

    /// Gives the last `count` bytes of the input to the worker, unless the handshake is complete.
    /// Returns false if the client doesn't use TLS. With `--tls=only`, it then also queues a refusal.
    pub fn continue_handshake(
        &mut self,
        pipeline: &mut Pipeline,
        count: usize,
        cx: &mut ConnectionContext,
    ) -> io::Result<bool> {
        if self.established().is_some() {
            return Ok(true);
        }

        let input = &mut pipeline.input;
        let session = match std::mem::replace(&mut self.state, EncryptionState::Closed) {
            EncryptionState::Open(session) => session,
            EncryptionState::Unknown if input.starts_with(&[FIRST_BYTE]) => {
                self.acceptor.begin()?
            }
            EncryptionState::Unknown => {
                // A joining node may always ask for the address of the peer port without TLS.
                if self.acceptor.tls.is_only() && !input.starts_with(JOIN_QUESTION.as_bytes()) {
                    log_refusal("it doesn't use TLS, but --tls=only is set", cx);
                    pipeline.output.buffer = refusal(&std::mem::take(input), 400, ONLY_TLS);
                    pipeline.is_closing = true;
                }
                return Ok(false);
            }
            EncryptionState::AtWorker(_) | EncryptionState::Closed => {
                return Err(io::ErrorKind::NotConnected.into());
            }
        };

        self.handshake_bytes += count;
        self.awaits_answer = !session.has_answered_hello();
        let Some(job) = self.acceptor.submit(cx.id, session, take_last(input, count)) else {
            log_refusal("too many handshakes are queued; clients should use connection pools", cx);
            return Err(io::ErrorKind::ResourceBusy.into());
        };
        self.state = EncryptionState::AtWorker(job);
        self.resume(pipeline, cx)?;
        Ok(true)
    }

    /// Continues the handshake, if the worker has finished a step of it.
    pub fn resume(
        &mut self,
        pipeline: &mut Pipeline,
        cx: &mut ConnectionContext,
    ) -> io::Result<()> {
        let EncryptionState::AtWorker(job) = &mut self.state else { return Ok(()) };
        let Some(HandshakeProgress { mut session, data, refusal }) = job.take() else {
            // A client that has given up can't finish its handshake. Closing cancels the step.
            let is_useless = pipeline.has_hung_up && self.awaits_answer;
            return if is_useless { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) };
        };

        // A missing certificate is no failure yet, because a probe of `/health` has none.
        if let Some(refusal @ ClientRefusal::BadCertificate(_)) = &refusal {
            log_refusal(&refusal.to_string(), cx);
        }
        pipeline.certificate_refusal = refusal;

        // Encrypting no data yields the pending messages of the handshake.
        session.encrypt(&[], &mut self.output.buffer)?;
        match data {
            Ok(data) => {
                pipeline.input.extend_from_slice(&data);
                pipeline.has_requests = !data.is_empty();
                if !session.is_handshaking() {
                    self.handshake_bytes = 0;
                }
                self.state = EncryptionState::Open(session);
            }
            Err(error) => {
                log_refusal(&error.to_string(), cx);
                self.state = EncryptionState::Closed;
                pipeline.is_closing = true;
            }
        }
        Ok(())
    }

    /// Takes the next piece off the replies, unless the last one is still unsent.
    pub fn encrypt(&mut self, replies: &mut OutputQueue) -> io::Result<()> {
        let EncryptionState::Open(session) = &mut self.state else { return Ok(()) };
        if self.output.has_remaining() {
            return Ok(());
        }

        let mut piece = replies.take(PIECE_BYTES);
        loop {
            session.encrypt(piece.chunk(), &mut self.output.buffer)?;
            piece.advance(piece.chunk().len());
            if !piece.has_remaining() {
                return Ok(());
            }
        }
    }

    /// Queues the notice that no more replies follow, once.
    pub fn close(&mut self) -> io::Result<()> {
        match std::mem::replace(&mut self.state, EncryptionState::Closed) {
            EncryptionState::Open(session) => session.close(&mut self.output.buffer),
            _ => Ok(()),
        }
    }

    pub fn is_at_worker(&self) -> bool {
        matches!(self.state, EncryptionState::AtWorker(_))
    }

    pub fn is_handshaking(&self) -> bool {
        self.handshake_bytes > 0
    }

    pub fn has_partial_record(&self) -> bool {
        matches!(&self.state, EncryptionState::Open(session) if session.has_partial_record())
    }

    /// Whether the client has announced the end of its input (close_notify). The socket may stay
    /// open.
    pub fn has_client_closed(&self) -> bool {
        matches!(&self.state, EncryptionState::Open(session) if session.has_peer_closed())
    }

    pub fn buffered_bytes(&self) -> usize {
        self.handshake_bytes + self.output.remaining()
    }
}
