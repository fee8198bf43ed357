//! A proxy that delays all bytes, as a network between two machines does.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::thread::set_current_timer_slack;

use crate::Outcome;

/// The most reads of 64 KiB that are in flight in one direction.
const MAX_CHUNKS: usize = 256;

/// The bytes of one read, and the time at which they are passed on.
struct Chunk {
    due: Instant,
    bytes: Vec<u8>,
}

/// Returns an address whose round trips to `server` take this much longer. It serves until this
/// process exits.
pub fn delayed(server: SocketAddr, round_trip: Duration) -> Outcome<SocketAddr> {
    if round_trip.is_zero() {
        return Ok(server);
    }
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    serve(listener, server, round_trip);
    Ok(address)
}

/// Runs such a proxy on this listener.
pub fn serve(listener: TcpListener, server: SocketAddr, round_trip: Duration) {
    thread::spawn(move || {
        for near in listener.incoming().map_while(Result::ok) {
            // The server may not listen yet. Its client then loses the connection and tries again.
            let _ = connect(near, server, round_trip / 2);
        }
    });
}

/// Connects a client to the server, with a thread for each direction.
fn connect(near: TcpStream, server: SocketAddr, delay: Duration) -> io::Result<()> {
    let far = TcpStream::connect(server)?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    for (from, to) in [(near.try_clone()?, far.try_clone()?), (far, near)] {
        thread::spawn(move || {
            // An error ends the connection, just as the end of the bytes does.
            let _ = forward(&from, &to, delay);
            let _ = to.shutdown(Shutdown::Write);
        });
    }
    Ok(())
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) -> io::Result<()> {
    // By default, Linux lets each timer of a thread expire up to 50 µs late.
    set_current_timer_slack(NonZeroU64::new(1))?;
    let mut buffer = vec![0; 64 << 10];
    let mut chunks: VecDeque<Chunk> = VecDeque::new();
    let mut is_open = true;
    while is_open || !chunks.is_empty() {
        if let Some(first) = chunks.front() {
            let wait = first.due.saturating_duration_since(Instant::now());
            if wait.is_zero() {
                to.write_all(&first.bytes)?;
                chunks.pop_front();
                continue;
            }
            if !is_open || chunks.len() == MAX_CHUNKS {
                thread::sleep(wait);
                continue;
            }
            if !becomes_readable(from, wait)? {
                continue;
            }
        }
        match from.read(&mut buffer) {
            Ok(count @ 1..) => {
                let bytes = buffer[..count].to_vec();
                chunks.push_back(Chunk { due: Instant::now() + delay, bytes });
            }
            _ => is_open = false,
        }
    }
    Ok(())
}

/// Whether the stream has something to read before the timeout.
fn becomes_readable(stream: &TcpStream, timeout: Duration) -> io::Result<bool> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    let mut streams = [PollFd::new(stream, PollFlags::IN)];
    Ok(retry_on_intr(|| poll(&mut streams, Some(&timeout)))? > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_arrive_late_and_in_order_before_the_connection_ends() -> Outcome<()> {
        let round_trip = Duration::from_millis(20);
        let server = TcpListener::bind("127.0.0.1:0")?;
        let mut client = TcpStream::connect(delayed(server.local_addr()?, round_trip)?)?;
        let sent: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
        let begun = Instant::now();
        client.write_all(&sent)?;
        client.shutdown(Shutdown::Write)?;
        let mut received = Vec::new();
        server.accept()?.0.read_to_end(&mut received)?;
        assert!(begun.elapsed() >= round_trip / 2);
        assert!(received == sent);
        Ok(())
    }
}
