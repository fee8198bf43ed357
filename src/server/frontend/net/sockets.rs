//! The front end's interface to the network, and its implementation for TCP. Only a poll waits.

#![expect(unsafe_code, reason = "a socket reads into memory that is not initialised")]

use std::io::{self, ErrorKind, Write};
use std::net::{Shutdown, SocketAddr, TcpListener as StdListener};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::BytesMut;
use mio::event::Event;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use socket2::SockRef;

use super::listener::{Accepted, Listener};
use crate::os;

/// The token with which workers announce that they have finished jobs.
const WORKERS: Token = Token(usize::MAX);

/// The number under which all listeners are reported. Connections are numbered from 1.
pub const LISTENERS: u64 = 0;

/// The sockets of other nodes share the poll. Their tokens begin here.
pub const FIRST_PEER_TOKEN: usize = usize::MAX / 2;

/// Ends the wait of the event loop for its sockets, from any thread.
pub type Wake = Arc<dyn Fn() + Send + Sync>;

/// The state of a socket.
#[derive(Debug, Clone, Copy, Default)]
pub struct Readiness {
    /// Bytes have arrived.
    pub is_readable: bool,
    /// The socket has room for more bytes.
    pub is_writable: bool,
    /// The client has closed its sending side. Bytes that it sent before may still be unread.
    pub has_hung_up: bool,
    /// The connection is broken, for example by a reset.
    pub has_failed: bool,
}

impl From<&Event> for Readiness {
    fn from(event: &Event) -> Self {
        Self {
            is_readable: event.is_readable(),
            is_writable: event.is_writable(),
            has_hung_up: event.is_read_closed(),
            has_failed: event.is_error(),
        }
    }
}

/// The number of a connection, and its socket.
pub type NumberedSocket = (u64, Box<dyn Socket>);

/// The sockets of all clients.
pub trait Sockets {
    /// Reports each socket that has become ready since the last call, and waits up to `timeout` if
    /// there is none. A change is reported only once, so the caller has to remember it until the
    /// socket is empty or full.
    fn poll(&mut self, timeout: Duration, report: impl FnMut(u64, Readiness)) -> io::Result<()>;

    /// Accepts a client, and returns the number by which it is reported from then on. That number is
    /// higher than all earlier ones. Returns `None` if no client waits.
    fn accept(&mut self) -> io::Result<Option<NumberedSocket>>;

    /// Closes the listeners.
    fn stop_listening(&mut self);
}

/// The socket of one client. Dropping it closes the connection.
pub trait Socket: Send {
    /// The address of the client, and that of the node.
    fn addresses(&self) -> (SocketAddr, SocketAddr);

    /// The file descriptor, for CLIENT LIST.
    fn descriptor(&self) -> i32 {
        -1
    }

    /// Appends up to `most` bytes to `input`, which has room for them, and returns their number.
    /// Fewer bytes mean that the socket is empty now, and 0 that the client will send no more.
    fn receive(&mut self, input: &mut BytesMut, most: usize) -> io::Result<usize>;

    /// Whether the client has closed its sending side, and all its bytes are read.
    fn is_at_end(&mut self) -> bool;

    /// Sends as many bytes as the socket has room for, and returns their number.
    fn send(&mut self, bytes: &[u8]) -> io::Result<usize>;

    /// Sends the bytes of several parts in the same way.
    fn send_parts(&mut self, parts: &[io::IoSlice]) -> io::Result<usize>;

    /// Tells the client that nothing more will be sent.
    fn close_sending_side(&mut self) -> io::Result<()>;
}

/// Turns the error of a call that would have to wait into `None`.
pub fn unless_blocked<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}

/// Does what [`Socket::receive`] describes, for a TCP socket. After it has returned fewer than `most`
/// bytes, the poll reports the next ones on every system.
pub fn receive(stream: &TcpStream, input: &mut BytesMut, most: usize) -> io::Result<usize> {
    let mut count = receive_once(stream, input, most)?;
    while !os::SHORT_READ_EMPTIES_SOCKET && (1..most).contains(&count) {
        match receive_once(stream, input, most - count) {
            Ok(more @ 1..) => count += more,
            // The poll reports an end or a failure by itself, and the next read then finds it.
            Ok(0) | Err(_) => break,
        }
    }
    Ok(count)
}

#[inline]
fn receive_once(stream: &TcpStream, input: &mut BytesMut, most: usize) -> io::Result<usize> {
    let room = &mut input.spare_capacity_mut()[..most];
    // Through `try_io`, mio learns that the socket is empty.
    let count = stream.try_io(|| SockRef::from(stream).recv(room))?;
    // SAFETY: `recv` has initialised the first `count` bytes of the spare capacity.
    unsafe { input.set_len(input.len() + count) };
    Ok(count)
}

/// Whether another read may find something without a new report from the poll. The last read had
/// `room` for so many bytes, and has returned `count` of them, or `None` if it would have blocked.
#[inline]
pub(crate) fn is_still_readable(count: Option<usize>, room: usize, has_hung_up: bool) -> bool {
    // A short read has emptied the socket, but the end of the input takes a read of its own.
    count.is_some_and(|count| count == room || has_hung_up)
}

/// TCP sockets in an event queue of the system, such as epoll.
pub struct TcpSockets {
    poll: Poll,
    events: Events,
    listener: Option<Listener>,
    /// The number of the last connection.
    last_id: u64,
    waker: Arc<Waker>,
    /// Connections whose jobs are done. Each poll empties this queue.
    finished: mpsc::Receiver<u64>,
    finished_sender: mpsc::Sender<u64>,
    /// The tokens of other nodes' sockets that polls have found ready, until they are taken.
    peer_events: Vec<(usize, Readiness)>,
}

impl TcpSockets {
    /// Starts a thread that accepts clients on these listeners, which must be non-blocking. It first
    /// calls `prepare`. The numbers of the connections follow `last_id`.
    pub fn start(listeners: Vec<StdListener>, last_id: u64, prepare: fn()) -> io::Result<Self> {
        let poll = Poll::new()?;
        let events = Events::with_capacity(64);
        let waker = Arc::new(Waker::new(poll.registry(), WORKERS)?);
        let (finished_sender, finished) = mpsc::channel();
        let mut sockets = Self {
            poll,
            events,
            listener: None,
            last_id,
            waker,
            finished,
            finished_sender,
            peer_events: Vec::new(),
        };

        let report = sockets.reporter();
        sockets.listener = Some(Listener::start(listeners, prepare, move || report(LISTENERS))?);
        Ok(sockets)
    }

    /// Returns a function that ends the wait of this or the next poll.
    pub fn wake(&self) -> Wake {
        let waker = Arc::clone(&self.waker);
        // This fails only if the front end is gone.
        Arc::new(move || drop(waker.wake()))
    }

    /// Returns a function by which another thread makes [`Sockets::poll`] report a number.
    pub fn reporter(&self) -> impl Fn(u64) + Send + use<> {
        let waker = Arc::clone(&self.waker);
        let finished = self.finished_sender.clone();
        move |id| {
            // These calls fail only if the front end is gone.
            let _ = finished.send(id);
            let _ = waker.wake();
        }
    }

    /// Returns the registry of the poll, for sockets with tokens from [`FIRST_PEER_TOKEN`] on.
    pub fn registry(&self) -> io::Result<Registry> {
        self.poll.registry().try_clone()
    }

    /// Takes the events that polls have found for those sockets.
    pub fn take_peer_events(&mut self) -> impl Iterator<Item = (usize, Readiness)> {
        self.peer_events.drain(..)
    }
}

impl Sockets for TcpSockets {
    fn poll(
        &mut self,
        mut timeout: Duration,
        mut report: impl FnMut(u64, Readiness),
    ) -> io::Result<()> {
        loop {
            let polled = self.poll.poll(&mut self.events, Some(timeout));
            // Only the first poll waits.
            timeout = Duration::ZERO;
            match polled {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            }

            for event in &self.events {
                if event.token() == WORKERS {
                    for id in self.finished.try_iter() {
                        report(id, Readiness::default());
                    }
                    continue;
                }
                match event.token().0 {
                    token @ FIRST_PEER_TOKEN.. => self.peer_events.push((token, event.into())),
                    id => report(id as u64, event.into()),
                }
            }

            if self.events.iter().count() < self.events.capacity() {
                return Ok(());
            }
            // The list was full, so more sockets may be ready. It grows until all of them fit, so
            // this loop ends however fast clients send.
            self.events = Events::with_capacity(2 * self.events.capacity());
        }
    }

    fn accept(&mut self) -> io::Result<Option<NumberedSocket>> {
        let next = self.listener.as_ref().and_then(Listener::next);
        let Some(mut socket) = next else { return Ok(None) };

        self.last_id += 1;
        let id = self.last_id;
        let token = Token(usize::try_from(id).map_err(io::Error::other)?);
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(socket.stream(), token, interest)?;
        Ok(Some((id, Box::new(socket))))
    }

    fn stop_listening(&mut self) {
        self.listener = None;
    }
}

impl Socket for Accepted {
    fn addresses(&self) -> (SocketAddr, SocketAddr) {
        self.addresses
    }

    fn descriptor(&self) -> i32 {
        self.stream.as_ref().map_or(-1, os::descriptor)
    }

    fn receive(&mut self, input: &mut BytesMut, most: usize) -> io::Result<usize> {
        let count = receive(self.stream(), input, most)?;
        self.has_left = count == 0;
        Ok(count)
    }

    fn is_at_end(&mut self) -> bool {
        matches!(self.stream().peek(&mut [0]), Ok(0))
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream().write(bytes)
    }

    fn send_parts(&mut self, parts: &[io::IoSlice]) -> io::Result<usize> {
        self.stream().write_vectored(parts)
    }

    fn close_sending_side(&mut self) -> io::Result<()> {
        self.stream().shutdown(Shutdown::Write)
    }
}
