//! Completes addresses whose host or port is unspecified, such as `:3001` or `0.0.0.0:3001`. [`Url`]
//! reads the addresses that users write.

mod url;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

#[cfg(feature = "server")]
pub(crate) use url::with_brackets;
pub use url::{CLIENT_PORT, Scheme, Url, UrlError};

/// Fills in `ip` if the address has no host, or an unspecified one such as `0.0.0.0`.
pub fn with_host(address: &str, ip: IpAddr) -> String {
    match address.rsplit_once(':') {
        Some((host, port)) if names_no_host(host) => match ip.to_canonical() {
            IpAddr::V4(ip) => format!("{ip}:{port}"),
            // A client of `localhost` may come over IPv6, but speak for a node that has only IPv4.
            IpAddr::V6(Ipv6Addr::LOCALHOST) if !host.starts_with('[') => {
                format!("127.0.0.1:{port}")
            }
            IpAddr::V6(ip) => format!("[{ip}]:{port}"),
        },
        _ => address.to_owned(),
    }
}

/// Fills in the host of `other` if the address has no host or an unspecified one.
pub fn with_host_of(address: &str, other: &str) -> String {
    match (address.rsplit_once(':'), other.rsplit_once(':')) {
        (Some((host, port)), Some((theirs, _))) if names_no_host(host) => {
            format!("{theirs}:{port}")
        }
        _ => address.to_owned(),
    }
}

/// Fills in an address of this machine if the address has no host or an unspecified one. The first
/// member of a cluster needs this, because no other node can tell from where it connects.
pub fn with_own_host(address: &str) -> String {
    with_host(address, own_ip())
}

/// Whether other nodes know this node under its own address. If its own address has no host, only
/// the port is compared, because another node has filled in the host.
pub fn is_known_as(own: &str, known: &str) -> bool {
    match (own.rsplit_once(':'), known.rsplit_once(':')) {
        (Some((host, port)), Some((_, theirs))) if names_no_host(host) => port == theirs,
        _ => own == known,
    }
}

/// Returns the host, with the brackets of an IPv6 address.
#[cfg(feature = "server")]
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Whether the host of an address is `localhost` or a loopback address.
#[cfg(feature = "server")]
pub(crate) fn is_loopback(address: &str) -> bool {
    is_loopback_host(host_of(address))
}

#[cfg(feature = "server")]
pub(crate) fn is_loopback_host(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// Whether a connection with these two ends comes from another machine. A process that connects to an
/// outer address of its own machine has that address as its source too.
#[cfg(feature = "server")]
pub(crate) fn is_remote(source: IpAddr, destination: IpAddr) -> bool {
    let source = source.to_canonical();
    !source.is_loopback() && source != destination.to_canonical()
}

/// Whether a node listens on all addresses, but other nodes know it under a loopback address.
#[cfg(feature = "server")]
pub(crate) fn is_known_only_locally(own: &str, known: &str) -> bool {
    names_no_host(host_of(own)) && is_loopback(known)
}

/// Fills in the port if it is 0.
pub fn with_port(address: &str, actual: u16) -> String {
    match address.rsplit_once(':') {
        Some((host, "0")) => format!("{host}:{actual}"),
        _ => address.to_owned(),
    }
}

/// Returns the port, or 0 if there is none.
pub fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0)
}

/// Whether a text looks like a URL with a password, which no message may show.
pub(crate) fn has_password(text: &str) -> bool {
    (text.contains(':') && text.contains('@')) || text.contains("password=")
}

fn names_no_host(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.is_empty() || bare.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

/// Returns the address from which this machine reaches others, or a loopback address if it has no
/// network. Connecting a UDP socket sends nothing.
fn own_ip() -> IpAddr {
    let source_ip = |from: IpAddr, to: IpAddr| {
        let socket = UdpSocket::bind((from, 0)).ok()?;
        socket.connect((to, 9)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };

    // These addresses are reserved for documentation, so they belong to no machine.
    let somewhere = Ipv4Addr::new(192, 0, 2, 1);
    let somewhere_v6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
    source_ip(Ipv4Addr::UNSPECIFIED.into(), somewhere.into())
        .or_else(|| source_ip(Ipv6Addr::UNSPECIFIED.into(), somewhere_v6.into()))
        .unwrap_or(Ipv4Addr::LOCALHOST.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unspecified_host_is_filled_in() {
        let v4: IpAddr = "10.0.0.7".parse().unwrap();
        let v6: IpAddr = "fe80::7".parse().unwrap();
        let mapped: IpAddr = "::ffff:10.0.0.7".parse().unwrap();
        for empty in [":4001", "0.0.0.0:4001", "[::]:4001", "[]:4001"] {
            assert_eq!(with_host(empty, v4), "10.0.0.7:4001");
            assert_eq!(with_host(empty, mapped), "10.0.0.7:4001");
            assert_eq!(with_host(empty, v6), "[fe80::7]:4001");
            assert_eq!(with_host_of(empty, "node1:1"), "node1:4001");
            assert!(is_known_as(empty, "node1:4001"));
            assert!(!is_known_as(empty, "node1:4002"));
        }

        for full in ["node1:4001", "127.0.0.1:4001", "[::1]:4001", "no port"] {
            assert_eq!(with_host(full, v4), full);
            assert_eq!(with_host_of(full, "node1:1"), full);
            assert_eq!(with_own_host(full), full);
            assert!(is_known_as(full, full));
            assert!(!is_known_as(full, "node2:4001"));
        }

        assert!(!with_own_host("0.0.0.0:4001").starts_with("0.0.0.0"));
        let local = |address| with_host(address, Ipv6Addr::LOCALHOST.into());
        assert_eq!(
            [":1", "0.0.0.0:1", "[::]:1"].map(local),
            ["127.0.0.1:1", "127.0.0.1:1", "[::1]:1"]
        );

        assert_eq!(with_port("a:0", 7), "a:7");
        assert_eq!(with_port("a:10", 7), "a:10");
    }
}
