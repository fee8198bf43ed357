//! Sockets on Windows.

use std::io;
use std::net::SocketAddr;
use std::os::windows::io::AsRawSocket;
use std::time::Duration;

use socket2::{SockRef, Socket, TcpKeepalive};
use windows_sys::Win32::Networking::WinSock::{
    IPPROTO_TCP, SO_EXCLUSIVEADDRUSE, SOCKET, SOL_SOCKET, TCP_KEEPCNT, TCP_MAXRT, setsockopt,
};

use super::check;

/// Whether a poll reports a socket again after a read has returned fewer bytes than it had room
/// for. On Windows, mio does so only after one of its own calls has failed with `WouldBlock`.
pub const SHORT_READ_EMPTIES_SOCKET: bool = false;

/// The time that the system takes to report a refused connection. Windows first tries it again.
pub const REFUSAL_DELAY: Duration = Duration::from_secs(2);

pub const LIST_LISTENERS: &str = "netstat -ano";

fn set_option(socket: &Socket, level: i32, name: i32, value: u32) -> io::Result<()> {
    let socket = socket.as_raw_socket() as SOCKET;
    let bytes = value.to_ne_bytes();
    // SAFETY: the socket is open, and the call reads the given number of bytes.
    let result = unsafe { setsockopt(socket, level, name, bytes.as_ptr(), bytes.len() as i32) };
    check((result == 0).into())
}

/// Binds a new socket to an address that no other process may then take.
///
/// `SO_REUSEADDR` would let two processes listen on one port here. Without any option, another
/// process could still take one address of a wildcard.
pub fn bind(new: impl Fn() -> io::Result<Socket>, address: SocketAddr) -> io::Result<Socket> {
    let exclusive = new()?;
    set_option(&exclusive, SOL_SOCKET, SO_EXCLUSIVEADDRUSE, 1)?;
    if exclusive.bind(&address.into()).is_ok() {
        return Ok(exclusive);
    }

    // Lingering connections of an earlier process can prevent an exclusive bind for minutes, and a
    // node has to restart at once. An ordinary bind fails only if another socket has the address.
    let ordinary = new()?;
    match ordinary.bind(&address.into()) {
        // No port needs a privilege here, so this error means that it is taken or reserved.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(io::Error::new(io::ErrorKind::AddrInUse, error))
        }
        result => result.map(|()| ordinary),
    }
}

pub fn keep_alive(socket: &SockRef<'_>, times: TcpKeepalive, probes: u32) -> io::Result<()> {
    socket.set_tcp_keepalive(&times)?;
    // Early releases of Windows 10 lack this option, and always send ten probes.
    let _ = set_option(socket, IPPROTO_TCP, TCP_KEEPCNT, probes);
    Ok(())
}

/// Limits how long sent data may remain unacknowledged before the connection breaks.
pub fn limit_unacknowledged(socket: &SockRef<'_>, patience: Duration) -> io::Result<()> {
    let seconds = u32::try_from(patience.as_secs()).unwrap_or(u32::MAX);
    // If the option is refused, the system's own timeout notices a dead peer somewhat later.
    let _ = set_option(socket, IPPROTO_TCP, TCP_MAXRT, seconds);
    Ok(())
}

/// Returns -1, because a socket has no file descriptor here.
pub fn descriptor(_: &mio::net::TcpStream) -> i32 {
    -1
}
