//! A thread that accepts clients, and closes the sockets of those that have left.
//!
//! Opening and closing a socket costs the system as much as several requests. On the thread of the
//! event loop, clients that connect for each request would therefore delay all others.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener as StdListener};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token, Waker};

use crate::os;

/// Pause after a connection could not be accepted, usually because the process has no file
/// descriptor left.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum number of sockets that wait to be served, and of those that wait to be closed.
const MAX_QUEUED: usize = 32;

/// After the thread has accepted a client, it closes sockets for this long.
const BUSY_TIME: Duration = Duration::from_millis(3);

/// The token of all listening sockets. They need only one, because each pass tries all of them.
const NEW_CLIENT: Token = Token(0);

const STOP: Token = Token(1);

/// Sockets that the thread will close; `None` while it sleeps, as waking it would save nothing.
type Closing = Arc<Mutex<Option<Vec<TcpStream>>>>;

/// The socket of a client.
pub struct Accepted {
    /// `None` only while the value is dropped.
    pub stream: Option<TcpStream>,
    /// The addresses of the client and of the node.
    pub addresses: (SocketAddr, SocketAddr),
    /// Whether the client has closed its side, so that closing this one isn't urgent.
    pub has_left: bool,
    closing: Closing,
}

impl Accepted {
    fn new(
        listener: &TcpListener,
        stream: TcpStream,
        client: SocketAddr,
        closing: &Closing,
    ) -> io::Result<Self> {
        // Without this, the system delays small replies to fill a packet.
        stream.set_nodelay(true)?;
        os::inherit_keep_alive(&listener.into(), &(&stream).into())?;

        let addresses = (client, stream.local_addr()?);
        let stream = Some(stream);
        let closing = Arc::clone(closing);
        Ok(Self { stream, addresses, has_left: false, closing })
    }

    pub fn stream(&mut self) -> &mut TcpStream {
        self.stream.as_mut().expect("the socket isn't dropped")
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        if self.has_left
            && let Ok(Some(queue)) = self.closing.try_lock().as_deref_mut()
            && queue.len() < MAX_QUEUED
        {
            queue.extend(self.stream.take());
        }
    }
}

/// The new clients. Dropping this closes the listening sockets.
pub struct Listener {
    /// The queue is dropped first, because the thread may wait for room in it.
    accepted: Receiver<Accepted>,
    _thread: Thread,
}

struct Thread {
    handle: Option<JoinHandle<()>>,
    stop: Waker,
}

impl Listener {
    /// Starts a thread that calls `prepare` once, and `wake` for each client.
    pub fn start(
        listeners: Vec<StdListener>,
        prepare: fn(),
        wake: impl Fn() + Send + 'static,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        let mut listeners: Vec<_> = listeners.into_iter().map(TcpListener::from_std).collect();
        for listener in &mut listeners {
            poll.registry().register(listener, NEW_CLIENT, Interest::READABLE)?;
        }
        let stop = Waker::new(poll.registry(), STOP)?;

        let (queue, accepted) = sync_channel(MAX_QUEUED);
        let hand_over = move |client: Accepted| {
            if queue.send(client).is_ok() {
                wake();
            }
        };

        let handle = thread::Builder::new().name("listener".to_owned()).spawn(move || {
            prepare();
            run(poll, &listeners, hand_over);
        })?;
        Ok(Self { accepted, _thread: Thread { handle: Some(handle), stop } })
    }

    /// Takes the next client.
    pub fn next(&self) -> Option<Accepted> {
        self.accepted.try_recv().ok()
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        if self.stop.wake().is_err() {
            return;
        }
        if let Some(handle) = self.handle.take() {
            let _ = handle.join();
        }
    }
}

/// Closes the queued sockets. `next` replaces the queue; see [`Closing`].
fn close_queued(closing: &Closing, next: Option<Vec<TcpStream>>) {
    let Ok(mut queue) = closing.lock() else { return };
    let sockets = std::mem::replace(&mut *queue, next);

    // The sockets are closed after the lock is released.
    drop(queue);
    drop(sockets);
}

/// Accepts clients and closes queued sockets, until [`STOP`] is reported.
fn run(mut poll: Poll, listeners: &[TcpListener], hand_over: impl Fn(Accepted)) {
    let closing = Closing::default();
    let mut events = Events::with_capacity(listeners.len() + 1);

    let mut timeout = None;
    loop {
        // A failed poll was interrupted by a signal.
        let polled = poll.poll(&mut events, timeout);
        if polled.is_ok() && events.iter().any(|event| event.token() == STOP) {
            break;
        }

        // After a client, the thread polls again at once, then for `BUSY_TIME`, and then sleeps.
        timeout = (timeout == Some(Duration::ZERO)).then_some(BUSY_TIME);

        // The listeners alternate, so that a busy one doesn't starve another.
        for listener in listeners {
            let prepare = |(stream, from)| Accepted::new(listener, stream, from, &closing);
            match listener.accept().map(prepare) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                Err(error) => {
                    let ms = ACCEPT_RETRY_DELAY.as_millis();
                    log::warn!("cannot accept a connection: {error}; trying again in {ms} ms");
                    close_queued(&closing, None);
                    thread::sleep(ACCEPT_RETRY_DELAY);
                }
                Ok(Err(error)) => log::debug!("a client left before it was served: {error}"),
                Ok(Ok(accepted)) => hand_over(accepted),
            }
            timeout = Some(Duration::ZERO);
        }

        // While this thread sleeps, it has no queue of sockets to close: waking it would save
        // nothing.
        let stays_awake = timeout.is_some();
        close_queued(&closing, stays_awake.then(Vec::new));
    }
    close_queued(&closing, None);
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn every_client_is_accepted_and_closed_and_a_full_queue_does_not_prevent_the_stop() {
        const PATIENCE: Duration = Duration::from_secs(20);
        let socket = StdListener::bind("127.0.0.1:0").unwrap();
        let (wake, woken) = channel();
        socket.set_nonblocking(true).unwrap();
        let address = socket.local_addr().unwrap();
        let wake = move || wake.send(()).unwrap();
        let listener = Listener::start(vec![socket], || (), wake).unwrap();
        let connect =
            || [(); 3 * MAX_QUEUED].map(|()| std::net::TcpStream::connect(address).unwrap());

        let clients = connect();
        for _ in &clients {
            woken.recv_timeout(PATIENCE).unwrap();
            listener.next().unwrap().has_left = true;
        }

        for mut client in clients {
            client.set_read_timeout(Some(PATIENCE)).unwrap();
            assert_eq!(client.read_to_end(&mut Vec::new()).unwrap(), 0);
        }

        let _waiting = connect();
        assert_eq!(woken.iter().take(MAX_QUEUED).count(), MAX_QUEUED);
        drop(listener);
        assert!(woken.recv().is_err(), "the thread has exited");
    }
}
