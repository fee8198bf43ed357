//! The sockets on which this node receives from others, once their handshakes are complete.
//!
//! They are in the same poll as the sockets of clients. When one is ready, the event loop calls its
//! *handler* directly, which reads and decodes. So a message reaches the next turn without a switch
//! of tasks or threads. The task that has made the handshake only waits for the end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::rc::Rc;

use bytes::{BufMut, BytesMut};
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use tokio::sync::{Notify, oneshot};
use tokio_rustls::TlsStream;

use super::auth::handshake::Stream;
use crate::server::frontend::{
    FIRST_PEER_TOKEN, Readiness, is_still_readable, receive, unless_blocked,
};
use crate::tls::Session;

/// Bytes that are encrypted for one write. That makes few system calls, and the records still stay
/// in the CPU's cache until they are written.
const TLS_CHUNK_BYTES: usize = 256 << 10;

/// The encryption of a connection, if it has one.
#[derive(Default)]
pub(super) struct Encryption {
    session: Option<Session>,
    /// The size of the last chunk, until all its records are written.
    unsent_bytes: usize,
}

impl Encryption {
    /// Separates a socket from its encryption. Data that is decrypted already moves to `input`.
    pub fn split(stream: Stream, input: &mut BytesMut) -> (tokio::net::TcpStream, Self) {
        let (socket, mut connection): (_, rustls::Connection) = match stream {
            Stream::Left(socket) => return (socket, Self::default()),
            Stream::Right(tls) => match *tls {
                TlsStream::Client(tls) => {
                    let (socket, connection) = tls.into_inner();
                    (socket, connection.into())
                }
                TlsStream::Server(tls) => {
                    let (socket, connection) = tls.into_inner();
                    (socket, connection.into())
                }
            },
        };

        let mut decrypted = Vec::new();
        // The read ends with `WouldBlock`. The next read of the socket notices any other end.
        let _ = connection.reader().read_to_end(&mut decrypted);
        input.put_slice(&decrypted);
        (socket, Self { session: Some(Session::new(connection)), unsent_bytes: 0 })
    }

    /// The number of bytes that are taken, and whose records aren't all written yet.
    pub fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    /// Takes one step towards sending `plain`, and returns the number of its bytes that are taken.
    /// That is 0 while earlier bytes are written.
    pub fn send(&mut self, plain: &[u8], socket: &mut impl Write) -> io::Result<usize> {
        let Some(session) = &mut self.session else { return socket.write(plain) };
        if self.unsent_bytes > 0 {
            session.write_queued(socket)?;
            if !session.has_queued() {
                self.unsent_bytes = 0;
            }
            return Ok(0);
        }

        let count = plain.len().min(TLS_CHUNK_BYTES);
        session.queue(&plain[..count])?;
        self.unsent_bytes = count;
        Ok(count)
    }
}

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Received {
    /// This many bytes were taken from the socket. With TLS, they may complete no record.
    Bytes(usize),
    /// Nothing has arrived.
    Nothing,
    /// The other node will send no more.
    End,
}

/// A connection to another node. No call waits.
pub(super) struct Socket {
    stream: TcpStream,
    encryption: Encryption,
    /// Holds received bytes until they are decrypted.
    received: BytesMut,
    /// Whether bytes, or the end of the input, may be waiting.
    is_readable: bool,
    has_hung_up: bool,
}

impl Socket {
    /// Takes over a connection after its handshake. Data that has been read moves to `input`.
    pub fn new(stream: Stream, input: &mut BytesMut) -> io::Result<Self> {
        let (stream, encryption) = Encryption::split(stream, input);
        let stream = TcpStream::from_std(stream.into_std()?);
        let received = BytesMut::new();
        Ok(Self { stream, encryption, received, is_readable: true, has_hung_up: false })
    }

    /// Whether another read may find something.
    pub fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Reads once, at most `most` bytes, and appends the data to `input`.
    pub fn read(&mut self, input: &mut BytesMut, most: usize) -> io::Result<Received> {
        if !self.is_readable {
            return Ok(Received::Nothing);
        }

        // If `input` had to grow for decrypted data, all of its content would be copied. So the
        // record that has begun to arrive counts against its room.
        let held = self.encryption.session.as_ref().map_or(0, Session::partial_record_bytes);
        input.reserve(held + 1);
        let room = most.min(input.capacity() - input.len() - held);

        let target = if self.encryption.session.is_some() {
            self.received.clear();
            self.received.reserve(room);
            &mut self.received
        } else {
            &mut *input
        };
        let count = unless_blocked(receive(&self.stream, target, room))?;
        self.is_readable = is_still_readable(count, room, self.has_hung_up);

        match (count, &mut self.encryption.session) {
            (None, _) => Ok(Received::Nothing),
            (Some(0), _) => Ok(Received::End),
            (Some(count), None) => Ok(Received::Bytes(count)),
            (Some(count), Some(session)) => {
                session.decrypt(&self.received, input).map(|()| Received::Bytes(count))
            }
        }
    }

    /// Sends as much of `plain` as the socket has room for, and returns the number of those bytes.
    pub fn write(&mut self, plain: &[u8]) -> io::Result<usize> {
        let mut taken = 0;
        while taken < plain.len() || self.encryption.unsent_bytes() > 0 {
            let sent = self.encryption.send(&plain[taken..], &mut self.stream);
            let Some(count) = unless_blocked(sent)? else { break };
            taken += count;
        }
        Ok(taken)
    }
}

/// The state in which a handler leaves its socket.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SocketState {
    /// There is nothing to do until the socket is ready again.
    Waits,
    /// There is more to do after the next poll.
    Pauses,
    /// The connection is over.
    Ended,
}

struct RegisteredSocket {
    socket: Socket,
    handler: Box<dyn FnMut(&mut Socket) -> SocketState>,
}

/// The place of a socket in the poll. Dropping it closes the socket.
pub(super) struct Registration<'a, E> {
    sockets: &'a Sockets,
    /// The number by which [`Sockets::wake`] knows the socket.
    pub token: usize,
    ended: oneshot::Receiver<Result<(), E>>,
}

impl<E> Registration<'_, E> {
    /// Waits until the handler has ended or failed.
    pub async fn ended(mut self) -> Result<(), E> {
        (&mut self.ended).await.expect("a handler is kept until it has ended")
    }
}

impl<E> Drop for Registration<'_, E> {
    fn drop(&mut self) {
        self.sockets.remove(self.token);
    }
}

/// The sockets, with their handlers. The default has no poll, and refuses every socket.
#[derive(Default)]
pub struct Sockets {
    registry: Option<Registry>,
    open: RefCell<BTreeMap<usize, Rc<RefCell<RegisteredSocket>>>>,
    /// The number of sockets that were ever added.
    added: Cell<usize>,
    /// The tokens of the sockets whose handlers are due.
    due: RefCell<Vec<usize>>,
    /// Whether a task waits for the next poll.
    is_awaited: Cell<bool>,
    polled: Notify,
}

impl Sockets {
    /// Puts all sockets into the poll of this registry.
    pub fn new(registry: Registry) -> Self {
        Self { registry: Some(registry), ..Self::default() }
    }

    /// Adds a socket. Its handler is called after the next poll, and whenever the socket is ready.
    pub(super) fn add<E: 'static>(
        &self,
        mut socket: Socket,
        mut handler: impl FnMut(&mut Socket) -> Result<SocketState, E> + 'static,
    ) -> io::Result<Registration<'_, E>> {
        let registry = self.registry.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let token = FIRST_PEER_TOKEN + self.added.get();
        self.added.update(|count| count + 1);
        let interest = Interest::READABLE | Interest::WRITABLE;
        registry.register(&mut socket.stream, Token(token), interest)?;

        let (end, ended) = oneshot::channel();
        let mut end = Some(end);
        let handler = Box::new(move |socket: &mut Socket| match handler(socket) {
            Ok(progress @ (SocketState::Waits | SocketState::Pauses)) => progress,
            result => {
                if let Some(end) = end.take() {
                    // The task may have stopped waiting.
                    let _ = end.send(result.map(drop));
                }
                SocketState::Ended
            }
        });

        self.open
            .borrow_mut()
            .insert(token, Rc::new(RefCell::new(RegisteredSocket { socket, handler })));
        self.wake(token);
        Ok(Registration { sockets: self, token, ended })
    }

    /// Closes a socket, which also takes it out of the poll.
    fn remove(&self, token: usize) {
        let entry = self.open.borrow_mut().remove(&token);
        drop(entry);
    }

    /// Lets the handler of a socket run after the next poll.
    pub(super) fn wake(&self, token: usize) {
        let mut due = self.due.borrow_mut();
        if !due.contains(&token) {
            due.push(token);
        }
    }

    /// Waits until the event loop has polled all sockets again. Long work pauses like this.
    pub(super) async fn next_poll(&self) {
        self.is_awaited.set(true);
        self.polled.notified().await;
    }

    /// Whether the next poll must not wait.
    pub fn have_work(&self) -> bool {
        self.is_awaited.get() || !self.due.borrow().is_empty()
    }

    /// Takes the events of a poll, and calls each handler that is due once.
    pub fn serve(&self, events: impl Iterator<Item = (usize, Readiness)>) {
        if self.is_awaited.take() {
            self.polled.notify_waiters();
        }

        for (token, ready) in events {
            if let Some(entry) = self.open.borrow().get(&token) {
                let socket = &mut entry.borrow_mut().socket;
                socket.has_hung_up |= ready.has_hung_up || ready.has_failed;
                socket.is_readable |= ready.is_readable || socket.has_hung_up;
                self.wake(token);
            }
        }

        // A handler that pauses stays due.
        let mut due = self.due.take();
        due.retain(|&token| self.call_handler(token) == SocketState::Pauses);
        let woken_meanwhile = self.due.replace(due);
        for token in woken_meanwhile {
            self.wake(token);
        }
    }

    fn call_handler(&self, token: usize) -> SocketState {
        let Some(entry) = self.open.borrow().get(&token).cloned() else {
            return SocketState::Ended;
        };
        let RegisteredSocket { socket, handler } = &mut *entry.borrow_mut();
        let progress = handler(socket);
        if progress == SocketState::Ended {
            self.remove(token);
        }
        progress
    }
}
