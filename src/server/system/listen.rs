//! The sockets on which a node accepts clients and other nodes.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener as StdListener, ToSocketAddrs};
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::os;
use crate::server::error::StartError;
use crate::server::frontend::ACCEPT_RETRY_DELAY;
use crate::util::address;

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
    let sockets = bind(flag, addresses)?;
    open(flag, &sockets)?;
    Ok(sockets)
}

/// Binds the addresses of a flag, which fails if another process listens there. No connection is
/// accepted until [`open`] is called, which fails if one has begun to listen in between. Until then,
/// Linux and Windows refuse connections, and macOS lets them wait.
///
/// A name, or an address without a host, stands for several addresses. One of them has to work. The
/// others are taken if they can be: the machine may lack IPv6, or the flag may name them too.
pub fn bind(flag: &'static str, addresses: &[String]) -> Result<Vec<StdListener>, StartError> {
    let is_only_v6 = false;
    bind_with(flag, addresses, is_only_v6)
}

/// Like [`bind`]. With `is_only_v6`, `[::]` takes no clients of IPv4.
pub(crate) fn bind_with(
    flag: &'static str,
    addresses: &[String],
    is_only_v6: bool,
) -> Result<Vec<StdListener>, StartError> {
    let mut sockets = Vec::new();
    let mut further = Vec::new();
    for address in addresses {
        let failed = |reason| StartError::Listen { flag, address: address.clone(), reason };
        let mut candidates = resolve(address).map_err(|error| failed(explain_lookup(&error)))?;
        let socket = bind_first(&mut candidates, is_only_v6)
            .map_err(|error| failed(explain_bind(&error)))?;
        let port = socket.local_addr()?.port();
        further.extend(candidates.map(|candidate| SocketAddr::new(candidate.ip(), port)));
        sockets.push(socket);
    }

    for address in further {
        let mut bound = sockets.iter().flat_map(StdListener::local_addr);
        if bound.any(|taken| overlaps(taken, address)) {
            continue;
        }

        let is_only_v6 = true;
        match bind_one(address, is_only_v6) {
            Ok(socket) => sockets.push(socket),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                log::warn!("not listening on {address} ({flag}): {}", explain_bind(&error));
            }
            Err(error) => log::debug!("not listening on {address} ({flag}): {error}"),
        }
    }
    Ok(sockets)
}

/// Binds the first candidate that works, and leaves the later ones in the iterator.
fn bind_first(
    candidates: &mut impl Iterator<Item = SocketAddr>,
    is_only_v6: bool,
) -> io::Result<StdListener> {
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for candidate in candidates {
        match bind_one(candidate, is_only_v6) {
            Ok(socket) => return Ok(socket),
            // With only its other address, this node would share a port with another process.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

fn overlaps(taken: SocketAddr, address: SocketAddr) -> bool {
    let is_wildcard = taken.ip().is_unspecified() || address.ip().is_unspecified();
    let is_alike = taken.is_ipv6() == address.is_ipv6();
    taken == address || (taken.port() == address.port() && is_alike && is_wildcard)
}

fn resolve(address: &str) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    let port = address::port_of(address);
    let both =
        |v4: Ipv4Addr, v6: Ipv6Addr| Ok(vec![(v4, port).into(), (v6, port).into()].into_iter());
    match address.rsplit_once(':') {
        Some(("", _)) => both(Ipv4Addr::UNSPECIFIED, Ipv6Addr::UNSPECIFIED),
        // Clients may know both addresses for this name even if this process doesn't.
        Some(("localhost", _)) => both(Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST),
        _ => address.to_socket_addrs(),
    }
}

/// Without `is_only_v6`, it depends on the system whether `[::]` also takes clients of IPv4.
fn bind_one(address: SocketAddr, is_only_v6: bool) -> io::Result<StdListener> {
    let new = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if is_only_v6 && address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        Ok(socket)
    };
    let socket = os::bind(new, address)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Whether a host is this machine, whose addresses alone can be bound. The socket neither listens
/// nor sends. It uses TCP, because Wine binds a UDP socket to any address.
pub(crate) fn is_local(address: SocketAddr) -> bool {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None);
    socket.and_then(|socket| socket.bind(&SocketAddr::new(address.ip(), 0).into())).is_ok()
}

/// Lets the system accept connections on the sockets of [`bind`].
pub fn open(flag: &'static str, sockets: &[StdListener]) -> Result<(), StartError> {
    for socket in sockets {
        let address = socket.local_addr()?.to_string();
        let failed = |error| StartError::Listen { flag, address, reason: explain_bind(&error) };
        SockRef::from(socket).listen(BACKLOG).map_err(failed)?;
    }
    Ok(())
}

/// Makes the system send keepalive probes to a client after this much idle time, and close the
/// connection after twice as much, as in Redis. The sockets of clients inherit this from their
/// listener.
pub fn keep_alive(listener: &StdListener, silence: Duration) -> io::Result<()> {
    const PROBES: u32 = 3;
    let interval = (silence / PROBES).max(Duration::from_secs(1));
    let keepalive = TcpKeepalive::new().with_time(silence).with_interval(interval);
    os::keep_alive(&SockRef::from(listener), keepalive, PROBES)
}

/// Returns the addresses of those listeners that other machines can reach.
pub(crate) fn outer_addresses<'a>(
    listeners: impl IntoIterator<Item = &'a StdListener>,
) -> Vec<SocketAddr> {
    let addresses = listeners.into_iter().flat_map(StdListener::local_addr);
    addresses.filter(|address| !address.ip().to_canonical().is_loopback()).collect()
}

fn explain_lookup(error: &io::Error) -> String {
    format!("the host's name can't be resolved ({error}); name an address of this machine")
}

fn explain_bind(error: &io::Error) -> String {
    let next_step = match error.kind() {
        io::ErrorKind::AddrInUse => &format!(
            "another process uses this port, perhaps another node: stop it (\"{}\" lists the \
             processes that listen) or choose another port",
            os::LIST_LISTENERS
        ),
        io::ErrorKind::AddrNotAvailable => {
            "this machine doesn't have that address: name one of its own, or leave the host out \
             to listen on all of them"
        }
        io::ErrorKind::PermissionDenied => "choose a port above 1023",
        _ => return error.to_string(),
    };
    format!("{error}; {next_step}")
}

/// Replaces port 0 with the port that the system chose for the first listener.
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
                // So this waits until tokio's thread has polled the sockets.
                drop(tokio::spawn(tokio::task::yield_now()).await);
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

    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "other systems limit the backlog to 200 or less")]
    fn hundreds_of_clients_can_connect_before_any_is_accepted() {
        let listeners = listen("--listen", &["127.0.0.1:0".to_owned()]).unwrap();
        let address = listeners[0].local_addr().unwrap();
        let connect = || TcpStream::connect_timeout(&address, Duration::from_secs(30));

        // Before Linux 5.4, the kernel allows a backlog of only 128 by default.
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
        let count = allowed.trim().parse().unwrap_or(128).min(500);
        let connected: Result<Vec<_>, _> = (0..count).map(|_| connect()).collect();
        assert_eq!(connected.unwrap().len(), count);
    }

    #[test]
    #[cfg_attr(target_os = "macos", ignore = "macOS lets early connections wait")]
    fn localhost_is_reached_by_both_versions_of_ip_but_only_once_it_is_opened() {
        let sockets = bind("--listen", &["localhost:0".to_owned()]).unwrap();
        let port = sockets[0].local_addr().unwrap().port();
        let has_v6 = StdListener::bind("[::1]:0").is_ok();
        let reached = || ["127.0.0.1", "::1"].map(|host| TcpStream::connect((host, port)).is_ok());
        assert_eq!(reached(), [false, false]);

        open("--listen", &sockets).unwrap();
        assert_eq!(reached(), [true, has_v6]);

        let error = listen("--listen", &[format!("localhost:{port}")]).unwrap_err().to_string();
        assert!(error.contains("another process uses"), "{error}");
    }

    #[test]
    fn no_host_stands_for_both_versions_of_ip() {
        let hosts = |address| {
            resolve(address).unwrap().map(|socket| socket.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(hosts(":7"), ["0.0.0.0:7", "[::]:7"]);
        assert_eq!(hosts("0.0.0.0:7"), ["0.0.0.0:7"]);
    }

    #[test]
    fn the_sockets_of_clients_inherit_keepalive() {
        let listener = listen("--listen", &["127.0.0.1:0".to_owned()]).unwrap().remove(0);
        keep_alive(&listener, Duration::from_secs(300)).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        listener.set_nonblocking(false).unwrap();
        let accepted = listener.accept().unwrap().0;

        let socket = SockRef::from(&accepted);
        os::inherit_keep_alive(&SockRef::from(&listener), &socket).unwrap();
        assert!(socket.keepalive().unwrap());
        #[cfg(any(target_os = "linux", target_os = "macos"))]
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(300));
    }

    #[test]
    fn an_error_names_the_flag_the_address_and_the_next_step() {
        let taken = StdListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap().to_string();
        let error = listen("--listen", std::slice::from_ref(&address)).unwrap_err().to_string();
        for part in ["--listen", &address, "another process uses", "choose another port"] {
            assert!(error.contains(part), "no {part:?} in {error:?}");
        }

        let error = io::Error::from(io::ErrorKind::AddrNotAvailable);
        assert!(explain_bind(&error).contains("name one of its own"));
        assert!(explain_lookup(&error).contains("can't be resolved"));
    }
}
