//! Connects to another node: opens a connection, sends a hello, and reads the welcome. Links stay
//! connected. Probes only find out which node is at an address.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::os;
use crate::format::Program;
use crate::group::Peer;
use crate::protocol::peer::{Hello, Refusal, Welcome};

/// The system checks a connection that was idle for this time, and repeats the check at this
/// interval (TCP keep-alive).
const KEEPALIVE: Duration = Duration::from_secs(2);

/// After this number of unanswered checks, the connection counts as broken.
const KEEPALIVE_RETRIES: u32 = 3;

/// Connects to a node and exchanges the handshake. The error is a sentence for the operator.
pub async fn dial(
    address: &str,
    hello: &Hello,
    patience: Duration,
) -> Result<(TcpStream, Peer), String> {
    match negotiate(address, hello, patience).await {
        Ok((stream, Welcome::Accepted(peer))) => Ok((stream, peer)),
        Ok((_, Welcome::Refused(refusal))) => {
            Err(format!("{address} refuses this node: {refusal}"))
        }
        Ok((_, Welcome::Challenge(_))) => Err(format!("{address} demands a node key")),
        Err(error) => Err(format!("cannot reach {address}: {}", describe_error(&error))),
    }
}

/// Sends the hello, and sends it again in the form of version 0.1 if the node knows no other.
async fn negotiate(
    address: &str,
    hello: &Hello,
    patience: Duration,
) -> io::Result<(TcpStream, Welcome)> {
    const IS_OLD: Welcome = Welcome::Refused(Refusal::UnknownVersion);
    let first = shake_hands(address, hello, patience).await?;
    if first.1 != IS_OLD {
        return Ok(first);
    }
    let mut old_hello = hello.clone();
    old_hello.sender.program = Program::first();
    let fallback = shake_hands(address, &old_hello, patience).await?;
    // The node may have been replaced by a newer one between the two attempts. It would take this
    // node for an old one as long as the connection lasts, so the new form gets another try.
    let again = shake_hands(address, hello, patience).await?;
    Ok(if again.1 == IS_OLD { fallback } else { again })
}

async fn shake_hands(
    address: &str,
    hello: &Hello,
    patience: Duration,
) -> io::Result<(TcpStream, Welcome)> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        configure_socket(&stream, patience)?;
        stream.write_all(&hello.encode()).await?;
        let mut input = BytesMut::new();
        while stream.read_buf(&mut input).await? > 0 {
            if let Some(welcome) = Welcome::decode(&mut input).map_err(io::Error::other)? {
                return Ok((stream, welcome));
            }
        }
        Err(io::Error::other("it closed the connection without a word"))
    };
    let too_late = |_| io::Error::other(format!("no answer in {} ms", patience.as_millis()));
    timeout(patience, exchange).await.map_err(too_late)?
}

/// Makes sure that small frames are sent at once, and that the connection breaks if the other
/// machine is gone: within `patience`, or within 6 seconds if that is longer.
pub fn configure_socket(stream: &TcpStream, patience: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_RETRIES))?;
    os::limit_unacknowledged(&socket, patience.max(KEEPALIVE * KEEPALIVE_RETRIES))
}

/// Describes an error without its number, where the name of the error says enough.
fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable => error.kind().to_string(),
        _ => error.to_string(),
    }
}
