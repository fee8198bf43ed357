//! A proxy that delays all bytes, as a network between two machines does.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use crate::Outcome;

/// The most reads of 64 KiB that are on their way in one direction.
const MAX_CHUNKS: usize = 256;

/// Returns an address whose round trips to `server` take this much longer. It serves until this
/// process ends.
pub fn delayed(server: SocketAddr, round_trip: Duration) -> Outcome<SocketAddr> {
    if round_trip.is_zero() {
        return Ok(server);
    }
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || -> std::io::Result<()> {
        loop {
            let (near, far) = (listener.accept()?.0, TcpStream::connect(server)?);
            near.set_nodelay(true)?;
            far.set_nodelay(true)?;
            forward(near.try_clone()?, far.try_clone()?, round_trip / 2);
            forward(far, near, round_trip / 2);
        }
    });
    Ok(address)
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, receiver) = sync_channel(MAX_CHUNKS);
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, bytes) in receiver {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}
