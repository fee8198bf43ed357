//! A thread that accepts clients, and closes the sockets of those that have left.
//!
//! Opening and closing a socket costs the system as much as several requests. On the ordering
//! thread, clients that connect for each request would therefore delay all others.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener as StdListener};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token, Waker};

/// Pause after a connection could not be accepted, usually because the process has no file
/// descriptor left.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum number of sockets that wait to be served, and of those that wait to be closed.
const MAX_QUEUED: usize = 32;

/// After the thread has accepted a client, it closes sockets for this long.
const BUSY_TIME: Duration = Duration::from_millis(3);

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
    fn new(stream: TcpStream, client: SocketAddr, closing: &Closing) -> io::Result<Self> {
        // Without this, the system delays small replies to fill a packet.
        stream.set_nodelay(true)?;
        let addresses = (client, stream.local_addr()?);
        Ok(Self { stream: Some(stream), addresses, has_left: false, closing: Arc::clone(closing) })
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

/// The thread. Dropping this closes the listening sockets.
pub struct Listener {
    running: Option<(Receiver<Accepted>, JoinHandle<()>)>,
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
            poll.registry().register(listener, Token(0), Interest::READABLE)?;
        }
        let (stop, (queue, accepted)) =
            (Waker::new(poll.registry(), STOP)?, sync_channel(MAX_QUEUED));
        let thread = thread::Builder::new().name("listener".to_owned()).spawn(move || {
            prepare();
            run(poll, &listeners, |client| drop(queue.send(client).map(|()| wake())));
        })?;
        Ok(Self { running: Some((accepted, thread)), stop })
    }

    /// Takes the next client.
    pub fn next(&self) -> Option<Accepted> {
        self.running.as_ref()?.0.try_recv().ok()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // The queue is dropped first, because the thread may wait for room in it.
        let thread = self.running.take().map(|(_, thread)| thread);
        if self.stop.wake().is_ok() {
            drop(thread.map(JoinHandle::join));
        }
    }
}

fn run(mut poll: Poll, listeners: &[TcpListener], hand_over: impl Fn(Accepted)) {
    let (closing, mut events) = (Closing::default(), Events::with_capacity(listeners.len() + 1));
    let close_queued = |goes_on: bool| {
        // The sockets are closed after the lock is released.
        let swapped =
            closing.lock().map(|mut it| std::mem::replace(&mut *it, goes_on.then(Vec::new)));
        drop(swapped);
    };
    let mut timeout = None;
    // A failed poll was interrupted by a signal.
    while poll.poll(&mut events, timeout).is_err() || events.iter().all(|it| it.token() != STOP) {
        timeout = (timeout == Some(Duration::ZERO)).then_some(BUSY_TIME);
        // The listeners alternate, so that a busy one doesn't starve another.
        for listener in listeners {
            match listener.accept().map(|(stream, from)| Accepted::new(stream, from, &closing)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                Err(error) => {
                    let ms = ACCEPT_RETRY_DELAY.as_millis();
                    log::warn!("cannot accept a connection: {error}; trying again in {ms} ms");
                    close_queued(false);
                    thread::sleep(ACCEPT_RETRY_DELAY);
                }
                Ok(Err(error)) => log::debug!("a client left before it was served: {error}"),
                Ok(Ok(accepted)) => hand_over(accepted),
            }
            timeout = Some(Duration::ZERO);
        }
        close_queued(timeout.is_some());
    }
    close_queued(false);
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn every_client_is_accepted_and_closed_and_a_full_queue_does_not_prevent_the_stop() {
        const PATIENCE: Duration = Duration::from_secs(20);
        let (socket, (wake, woken)) = (StdListener::bind("127.0.0.1:0").unwrap(), channel());
        socket.set_nonblocking(true).unwrap();
        let address = socket.local_addr().unwrap();
        let listener =
            Listener::start(vec![socket], || (), move || wake.send(()).unwrap()).unwrap();
        let connect =
            || [(); 3 * MAX_QUEUED].map(|()| std::net::TcpStream::connect(address).unwrap());
        let clients = connect();
        for _ in &clients {
            woken.recv_timeout(PATIENCE).unwrap();
            listener.next().unwrap().has_left = true;
        }
        for mut client in clients {
            client.set_read_timeout(Some(PATIENCE)).unwrap();
            assert_eq!(client.read(&mut [0]).unwrap(), 0);
        }
        let _waiting = connect();
        assert_eq!(woken.iter().take(MAX_QUEUED).count(), MAX_QUEUED);
        drop(listener);
        assert!(woken.recv().is_err(), "the thread has ended");
    }
}
