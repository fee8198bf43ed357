//! A proxy that delays all bytes and may limit their rate, as a network between two machines does.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use crate::Outcome;
use crate::relay::{self, End, Link, Shape};

/// Returns an address whose round trips to `server` take this much longer. It serves until this
/// process exits.
pub fn delayed(server: SocketAddr, round_trip: Duration) -> Outcome<SocketAddr> {
    if round_trip.is_zero() {
        return Ok(server);
    }
    Duplex::with_round_trip(round_trip).proxy(server)
}

/// Runs such a proxy on this listener.
pub fn serve(listener: TcpListener, server: SocketAddr, round_trip: Duration) {
    Duplex::with_round_trip(round_trip).serve(listener, server);
}

/// Both directions of a link.
#[derive(Clone)]
pub struct Duplex {
    pub to_server: Link,
    pub to_client: Link,
}

impl Duplex {
    /// Returns a link with an unlimited rate.
    pub fn with_round_trip(round_trip: Duration) -> Self {
        let shape = Shape { delay: round_trip / 2, ..Shape::default() };
        Self { to_server: Link::new(shape), to_client: Link::new(shape) }
    }

    /// Returns an address that leads to `server` over this link, until this process exits.
    pub fn proxy(&self, server: SocketAddr) -> Outcome<SocketAddr> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        self.clone().serve(listener, server);
        Ok(address)
    }

    fn serve(self, listener: TcpListener, server: SocketAddr) {
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                // The server may not listen yet. Its client then has to connect again.
                let _ = self.connect(client, server);
            }
        });
    }

    fn connect(&self, client: TcpStream, server: SocketAddr) -> io::Result<()> {
        relay::connect(
            End::new(client, self.to_server.clone()),
            End::new(TcpStream::connect(server)?, self.to_client.clone()),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::Shutdown;
    use std::time::Instant;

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
