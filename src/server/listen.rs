//! The sockets on which a node accepts clients and other nodes.

use std::io;
use std::net::{SocketAddr, TcpListener as StdListener, ToSocketAddrs};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::StartError;
use crate::address;
use crate::frontend::ACCEPT_RETRY_DELAY;

/// Number of connections that the system may queue until they are accepted, unless its own limit is
/// lower. With the usual 128, some of a thousand clients that start together would wait a second
/// before they try again.
const BACKLOG: i32 = 4096;

/// File descriptors that clients leave for the journal, snapshots and other nodes.
const RESERVED_DESCRIPTORS: u64 = 512;

/// Reduces the limit on clients to what the process' limit on open files allows. If clients took
/// the descriptors of the journal and of other nodes, this node would have to stop, and so would
/// every other one under the same load.
pub fn limit_connections(wanted: usize, descriptors: Option<u64>) -> usize {
    let limit = descriptors.unwrap_or(u64::MAX).saturating_sub(RESERVED_DESCRIPTORS).max(1);
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    if wanted > limit {
        log::warn!(
            "at most {limit} clients can connect, because the system limits the open files of \
             this process; raise that limit (ulimit -n) or lower --max-connections"
        );
    }
    wanted.min(limit)
}

/// Listens on the addresses of a flag.
pub fn listen(flag: &'static str, addresses: &[String]) -> Result<Vec<StdListener>, StartError> {
    let mut listeners = Vec::new();
    for address in addresses {
        let failed = |reason| StartError::Listen { flag, address: address.clone(), reason };
        let resolved: Vec<_> =
            address.to_socket_addrs().map_err(|error| failed(explain_lookup(&error)))?.collect();
        let bind = || {
            let listener = StdListener::bind(&resolved[..])?;
            // The standard library has asked for a backlog of 128.
            SockRef::from(&listener).listen(BACKLOG)?;
            listener.set_nonblocking(true)?;
            Ok(listener)
        };
        listeners.push(bind().map_err(|error| failed(explain_bind(&error)))?);
    }
    Ok(listeners)
}

/// The warning for an address at which other machines are served without a login.
pub fn exposure(address: SocketAddr, requires_login: bool) -> Option<String> {
    (!requires_login && !address.ip().is_loopback()).then(|| {
        format!(
            "{address} can be reached from other machines without a login: found the cluster with \
             CACHED_PASSWORD, close it with `cachecli passwd`, or let only trusted machines connect"
        )
    })
}

fn explain_lookup(error: &io::Error) -> String {
    format!("the host's name can't be resolved ({error}); name an address of this machine")
}

fn explain_bind(error: &io::Error) -> String {
    let next_step = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "another process uses this port, perhaps another node: stop it (\"ss -ltnp\" lists \
             the processes that listen) or choose another port"
        }
        io::ErrorKind::AddrNotAvailable => {
            "this machine doesn't have that address: name one of its own, or leave the host out \
             to listen on all of them"
        }
        io::ErrorKind::PermissionDenied => "choose a port above 1023",
        _ => return error.to_string(),
    };
    format!("{error}; {next_step}")
}

/// Replaces port 0 by the port that the system chose for the first listener.
pub fn fill_in_port(address: &str, listeners: &[StdListener]) -> io::Result<String> {
    match listeners.first() {
        Some(first) => Ok(address::with_port(address, first.local_addr()?.port())),
        None => Ok(address.to_owned()),
    }
}

/// Accepts other nodes and passes them to `serve`, until the task is aborted.
pub async fn accept(listener: TcpListener, mut serve: impl FnMut(TcpStream, SocketAddr)) {
    loop {
        match listener.accept().await {
            Ok((stream, source)) => {
                serve(stream, source);
                // In a flood, a member's hello has to be read before newer connections displace it.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                let delay_ms = ACCEPT_RETRY_DELAY.as_millis();
                log::warn!("cannot accept a connection: {error}; trying again in {delay_ms} ms");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_an_open_node_on_the_network_is_warned() {
        let [all, local] = ["0.0.0.0:1", "127.0.0.1:1"].map(|it| it.parse().unwrap());
        assert!(exposure(all, false).unwrap().contains("CACHED_PASSWORD"));
        assert_eq!([exposure(all, true), exposure(local, false)], [None, None]);
    }

    #[test]
    fn hundreds_of_clients_can_connect_before_any_is_accepted() {
        let listeners = listen("--listen", &["127.0.0.1:0".to_owned()]).unwrap();
        let address = listeners[0].local_addr().unwrap();
        let connect = || TcpStream::connect_timeout(&address, Duration::from_secs(30));
        let connected: Result<Vec<_>, _> = (0..500).map(|_| connect()).collect();
        assert_eq!(connected.unwrap().len(), 500);
    }

    #[test]
    fn an_error_names_the_flag_the_address_and_the_next_step() {
        let taken = StdListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap().to_string();
        let error = listen("--listen", std::slice::from_ref(&address)).unwrap_err().to_string();
        for part in ["--listen", &address, "in use", "choose another port"] {
            assert!(error.contains(part), "no {part:?} in {error:?}");
        }
        let error = io::Error::from(io::ErrorKind::AddrNotAvailable);
        assert!(explain_bind(&error).contains("name one of its own"));
        assert!(explain_lookup(&error).contains("can't be resolved"));
    }
}
