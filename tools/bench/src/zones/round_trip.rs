//! Measures the round trip through a delaying proxy, and finds the delay that gives a wanted one.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use crate::Outcome;
use crate::delay::delayed;
use crate::rows::median;

/// Number of round trips in one measurement.
const SAMPLES: usize = 200;

/// Returns the delay with which a round trip takes `wanted` on an idle machine. It is shorter,
/// because loopback and the proxy's threads take time as well.
pub fn delay_for(wanted: Duration) -> Outcome<Duration> {
    let overhead = measure(wanted)?.saturating_sub(wanted);
    // The lower limit applies on a busy machine, where the overhead says nothing.
    Ok(wanted.saturating_sub(overhead).max(wanted / 2))
}

/// Returns the median time until a byte comes back through a proxy with this delay.
pub fn measure(delay: Duration) -> Outcome<Duration> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut client = TcpStream::connect(delayed(listener.local_addr()?, delay)?)?;
    let (echo, _) = listener.accept()?;
    client.set_nodelay(true)?;
    echo.set_nodelay(true)?;
    thread::spawn(move || echo_bytes(echo));
    let mut seconds = Vec::new();
    for _ in 0..SAMPLES {
        let begun = Instant::now();
        client.write_all(&[0])?;
        client.read_exact(&mut [0])?;
        seconds.push(begun.elapsed().as_secs_f64());
    }
    Ok(Duration::from_secs_f64(median(&seconds).expect("there are samples")))
}

/// Sends each byte back, until the connection ends.
fn echo_bytes(mut stream: TcpStream) -> io::Result<()> {
    let mut byte = [0];
    loop {
        stream.read_exact(&mut byte)?;
        stream.write_all(&byte)?;
    }
}
