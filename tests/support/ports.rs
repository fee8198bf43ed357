//! Ports with a known behaviour on every system.

use std::net::SocketAddr;

use socket2::{Domain, Socket, Type};

/// Reserves an address that refuses connections. Until the sockets are dropped, no other test can
/// get the port.
pub fn unused_address() -> ([Socket; 2], String) {
    let any_port: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&any_port.into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap().to_string();

    // On macOS, a socket that is only bound would drop the packets. So it connects to another one.
    let other = Socket::from(std::net::TcpListener::bind(any_port).unwrap());
    socket.connect(&other.local_addr().unwrap()).unwrap();
    ([socket, other], address)
}
