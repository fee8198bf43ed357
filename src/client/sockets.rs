//! Connects to a host that may have several addresses, some of them dead.

use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Maximum time for a lookup. By default, a resolver waits 5 s for each name server that is down.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The attempts for all addresses of a host begin within this time.
const SPREAD: Duration = Duration::from_millis(500);

/// Number of addresses of a host that are tried.
const MAX_ADDRESSES: usize = 64;

/// The error for a lookup that takes too long.
pub(crate) const NO_ANSWER: &str = "the resolver doesn't answer";

/// Returns the addresses of `host:port`.
pub(super) async fn look_up(address: &str) -> Result<Vec<SocketAddr>> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host(address)).await;
    let found = found.map_err(|_| Error::other(NO_ANSWER))?;
    Ok(found?.collect())
}

/// Returns the first connection that succeeds. The attempts begin in order, and overlap, so that an
/// address that drops packets doesn't use up the time of those after it.
pub(crate) async fn connect(addresses: &[SocketAddr]) -> Result<TcpStream> {
    if let [only] = addresses {
        return TcpStream::connect(only).await;
    }

    let count = addresses.len().clamp(1, MAX_ADDRESSES);
    let mut untried = addresses.iter().take(count);
    let mut attempts = JoinSet::new();
    let mut last_error = Error::from(ErrorKind::AddrNotAvailable);
    loop {
        if let Some(&address) = untried.next() {
            attempts.spawn(TcpStream::connect(address));
        }

        // The next attempt begins after a pause, or as soon as one has failed.
        tokio::select! {
            ended = attempts.join_next() => match ended.transpose()? {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = sleep(SPREAD / count as u32), if untried.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "its sockets refuse and drop only on Linux")]
    async fn addresses_that_refuse_or_drop_packets_only_delay_a_connection() {
        let sockets = [(); 3].map(|()| TcpSocket::new_v4().unwrap());
        for socket in &sockets {
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        }
        let addresses = sockets.each_ref().map(|socket| socket.local_addr().unwrap());
        let [_refusing, dropping, living] = sockets;
        let _listeners = [dropping.listen(0).unwrap(), living.listen(8).unwrap()];
        // A listener drops packets once its queue is full.
        let _queued = TcpStream::connect(addresses[1]).await.unwrap();

        let stream = timeout(LOOKUP_TIMEOUT, connect(&addresses)).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[2]);

        let refusal = connect(&[addresses[0]; 2]).await.unwrap_err();
        assert_eq!(refusal.kind(), ErrorKind::ConnectionRefused);
        assert!(connect(&[]).await.is_err());
    }
}
