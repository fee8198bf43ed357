//! Relays a TCP connection over simulated links, each of which has a delay and a rate.
//!
//! The relay reads no faster than its link sends, and stops reading while the receiver does. So a
//! sender feels backpressure. Packet loss and TCP's slow start aren't simulated.
//!
//! The soak includes this file too, so it uses nothing else of the benchmark.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::num::NonZeroU64;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::net::sockopt::set_socket_recv_buffer_size;
use rustix::thread::set_current_timer_slack;

/// A rate of 1 Mbit/s, in bytes per second.
pub const MBIT: u64 = 125_000;

const CHUNK_BYTES: usize = 64 << 10;

/// The most bytes that are in flight in one direction of a connection.
const MAX_BYTES_IN_FLIGHT: usize = 16 << 20;

/// The size of a socket's receive buffer. Linux would let it grow to many MiB, which would hide a
/// slow link from the sender.
const RECEIVE_BUFFER_BYTES: usize = 256 << 10;

/// How far a connection reads ahead of its link. The link stays busy if a thread wakes up this late.
const QUEUE_TIME: Duration = Duration::from_millis(20);

/// The properties of a link. By default it has neither a delay nor a limit.
#[derive(Clone, Copy, Default)]
pub struct Shape {
    /// The time that a byte travels after it was sent.
    pub delay: Duration,
    /// The rate, which is unlimited if absent.
    pub bytes_per_second: Option<NonZeroU64>,
    /// Whether the link sends nothing. Its connections stay open.
    pub is_blocked: bool,
}

/// The traffic of a link since its shape was set.
#[derive(Clone, Copy, Default)]
pub struct Traffic {
    pub bytes: u64,
    /// The part of `bytes` that had to queue, because the link was still sending earlier bytes.
    pub throttled_bytes: u64,
}

/// One direction of a link. All clones, and so all their connections, share one rate.
#[derive(Clone, Default)]
pub struct Link(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    shape: Shape,
    traffic: Traffic,
    /// The time at which all queued bytes have been sent. It is absent before the first byte.
    idle_at: Option<Instant>,
}

/// The bytes of one read, with the times at which the last of them is sent and arrives.
struct Chunk {
    bytes: Vec<u8>,
    sent_at: Instant,
    arrives_at: Instant,
}

impl Link {
    pub fn new(shape: Shape) -> Self {
        Self(Arc::new(Mutex::new(State { shape, ..State::default() })))
    }

    /// Sets the shape, also for open connections. Returns the traffic under the previous shape.
    pub fn reshape(&self, shape: Shape) -> Traffic {
        let mut state = self.state();
        state.shape = shape;
        std::mem::take(&mut state.traffic)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no code panics while it holds this lock")
    }

    fn wait_while_blocked(&self) {
        while self.state().shape.is_blocked {
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Queues bytes behind those of all connections.
    fn enqueue(&self, bytes: Vec<u8>, now: Instant) -> Chunk {
        let mut state = self.state();
        let count = bytes.len() as u64;
        state.traffic.bytes += count;

        let mut sent_at = now;
        if let Some(rate) = state.shape.bytes_per_second {
            if let Some(idle_at) = state.idle_at.filter(|&idle_at| idle_at > now) {
                state.traffic.throttled_bytes += count;
                sent_at = idle_at;
            }
            sent_at += Duration::from_nanos(count * 1_000_000_000 / rate);
            state.idle_at = Some(sent_at);
        }
        Chunk { bytes, sent_at, arrives_at: sent_at + state.shape.delay }
    }
}

/// One end of a relayed connection.
pub struct End {
    pub stream: TcpStream,
    /// Returns the link that this end's next bytes cross.
    pub route: Box<dyn Fn() -> Link + Send>,
}

impl End {
    /// Returns an end that always sends over this link.
    pub fn new(stream: TcpStream, link: Link) -> Self {
        Self { stream, route: Box::new(move || link.clone()) }
    }
}

/// Connects two ends, with a thread for each direction.
pub fn connect(client: End, server: End) -> io::Result<()> {
    for end in [&client, &server] {
        end.stream.set_nodelay(true)?;
        set_socket_recv_buffer_size(&end.stream, RECEIVE_BUFFER_BYTES)?;
    }

    let to_client = client.stream.try_clone()?;
    let to_server = server.stream.try_clone()?;
    for (from, to) in [(client, to_server), (server, to_client)] {
        thread::spawn(move || {
            // An error ends the connection, just as the end of the bytes does.
            let _ = forward(&from.stream, &to, &from.route);
            let _ = to.shutdown(Shutdown::Write);
        });
    }
    Ok(())
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, route: &dyn Fn() -> Link) -> io::Result<()> {
    // By default, Linux lets each timer of a thread expire up to 50 µs late.
    set_current_timer_slack(NonZeroU64::new(1))?;
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut chunks: VecDeque<Chunk> = VecDeque::new();
    let mut bytes_in_flight = 0;
    let mut is_open = true;

    while is_open || !chunks.is_empty() {
        if let (Some(first), Some(last)) = (chunks.front(), chunks.back()) {
            let now = Instant::now();
            let until_arrival = first.arrives_at.saturating_duration_since(now);
            if until_arrival.is_zero() {
                to.write_all(&first.bytes)?;
                bytes_in_flight -= first.bytes.len();
                chunks.pop_front();
                continue;
            }
            if !is_open || bytes_in_flight >= MAX_BYTES_IN_FLIGHT {
                thread::sleep(until_arrival);
                continue;
            }

            let until_room = last.sent_at.saturating_duration_since(now + QUEUE_TIME);
            if !until_room.is_zero() {
                thread::sleep(until_room.min(until_arrival));
                continue;
            }
            if !becomes_readable(from, until_arrival)? {
                continue;
            }
        }

        match from.read(&mut buffer) {
            Ok(count @ 1..) => {
                let link = route();
                link.wait_while_blocked();
                chunks.push_back(link.enqueue(buffer[..count].to_vec(), Instant::now()));
                bytes_in_flight += count;
            }
            _ => is_open = false,
        }
    }
    Ok(())
}

/// Whether a socket has bytes to read, or a connection to accept, before the timeout.
pub fn becomes_readable(socket: &impl AsFd, timeout: Duration) -> io::Result<bool> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    let mut sockets = [PollFd::new(socket, PollFlags::IN)];
    Ok(retry_on_intr(|| poll(&mut sockets, Some(&timeout)))? > 0)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn limited_to(bytes_per_second: u64) -> Shape {
        Shape { bytes_per_second: NonZeroU64::new(bytes_per_second), ..Shape::default() }
    }

    /// Returns a sender, and a receiver behind this link.
    fn connection_over(link: &Link) -> io::Result<[TcpStream; 2]> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let sender = TcpStream::connect(listener.local_addr()?)?;
        let client = End::new(listener.accept()?.0, link.clone());
        let receiver = TcpStream::connect(listener.local_addr()?)?;
        let server = End::new(listener.accept()?.0, Link::default());
        connect(client, server)?;
        Ok([sender, receiver])
    }

    #[test]
    fn connections_share_the_rate_and_an_idle_link_saves_nothing_up() {
        let second = Duration::from_secs(1);
        let link = Link::new(Shape { delay: second, ..limited_to(1000) });
        let start = Instant::now();
        let arrival = |at| link.clone().enqueue(vec![0; 1000], start + at * second).arrives_at;
        assert_eq!([0, 0, 10].map(arrival), [2, 3, 12].map(|at| start + at * second));

        let traffic = link.reshape(Shape::default());
        assert_eq!([traffic.bytes, traffic.throttled_bytes], [3000, 1000]);
        assert_eq!(arrival(10), start + 10 * second);
    }

    #[test]
    fn a_slow_link_a_blocked_link_and_a_paused_receiver_stop_the_sender() -> io::Result<()> {
        let blocked = Shape { is_blocked: true, ..Shape::default() };
        let cases = [(limited_to(100), CHUNK_BYTES), (blocked, 0), (Shape::default(), 64 << 20)];
        for (shape, most_bytes) in cases {
            let link = Link::new(shape);
            let [mut sender, _receiver] = connection_over(&link)?;
            sender.set_write_timeout(Some(Duration::from_millis(100)))?;
            assert!(sender.write_all(&vec![0; 128 << 20]).is_err());
            assert!(link.reshape(shape).bytes <= most_bytes as u64);
        }
        Ok(())
    }

    #[test]
    fn the_sender_sees_that_the_receiver_is_gone() -> io::Result<()> {
        let [mut sender, receiver] = connection_over(&Link::default())?;
        drop(receiver);
        assert_eq!(sender.read(&mut [0])?, 0);
        assert!(sender.write_all(&vec![0; 128 << 20]).is_err());
        Ok(())
    }
}
