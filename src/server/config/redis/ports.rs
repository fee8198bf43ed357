//! Finds the addresses on which a node listens if it is started like Redis.

use std::net::{IpAddr, ToSocketAddrs};

use super::directive::{Directive, Directives, SECRETS, shown};
use super::own_flags::Translation;
use crate::server::config::Flags;
use crate::server::config::addresses::{elements, parse_addresses};
use crate::server::system::listen::is_local;
use crate::util::address::{Url, has_password, host_of, is_loopback_host, port_of, with_brackets};

const DEFAULT_PORT: u16 = 6379;

/// The distance of the peer port from that for clients. Redis Cluster has the same for its bus.
const PEER_OFFSET: u16 = 10_000;

const LOOPBACK: &str = "127.0.0.1";

/// How the addresses of a node that is started like Redis differ from the same ones in our flags.
#[derive(Debug, Clone, Copy, Default)]
pub struct Binding {
    /// Whether `bind` has given the hosts, so that `[::]` takes no clients of IPv4.
    pub is_only_v6: bool,
    /// Whether the addresses for other nodes follow from those for clients.
    pub has_derived_peer_port: bool,
    /// Whether no other node has to know that port, so that any free one will do.
    pub may_move_peer_port: bool,
}

/// Returns the directive that gives a port for TLS, if there is one.
pub fn tls_port(directives: &Directives) -> Result<Option<&Directive>, String> {
    let Some(tls_port) = directives.get("tls-port") else { return Ok(None) };
    if port_in(tls_port)? == 0 {
        return Ok(None);
    }

    // With both, the port for TLS would also serve clients without it.
    if directives.get("port").map(port_in).transpose()? != Some(0) {
        return Err(tls_port.explain(
            "all ports of a node have the same rule for TLS: add `port 0`, or remove it and give \
             --tls-cert and --tls-key, with which `port` serves clients with TLS and without",
        ));
    }
    Ok(Some(tls_port))
}

fn port_in(directive: &Directive) -> Result<u16, String> {
    Ok(directive.number(0..=u16::MAX.into())? as u16)
}

/// Sets `--listen` and `--peer-listen` from Redis' `port`, `tls-port` and `bind`, unless our own
/// settings take precedence. It also completes the addresses of `--join` that have no port.
pub fn set_addresses(
    flags: &mut Flags,
    directives: &Directives,
    translation: &Translation,
) -> Result<Binding, String> {
    let mut binding = Binding::default();
    let mut addresses = match translation.is_given("listen") {
        true => parse_addresses("--listen", &flags.listen)?,
        false => vec![format!(":{DEFAULT_PORT}")],
    };
    let mut port = addresses.first().map_or(DEFAULT_PORT, |first| port_of(first));

    if let Some(directive) = tls_port(directives)?.or(directives.get("port"))
        && translation.prevails(directive, "listen")?
    {
        port = port_in(directive)?;
        if port == 0 {
            return Err(directive.explain("a node needs a TCP port, such as 6379"));
        }
        addresses = with_port(addresses.iter().map(|address| host_of(address)), port);
    }
    if let Some(bind) = directives.get("bind")
        && translation.prevails(bind, "listen")?
    {
        addresses = with_port(hosts_in(bind)?.iter().map(String::as_str), port);
        binding.is_only_v6 = true;
    }

    if !translation.is_given("peer-listen") && !flags.take_peer_port_of_image() {
        let has_peers = !flags.join.is_empty();
        flags.peer_listen = peer_addresses(&addresses, port, has_peers)?;
        binding.has_derived_peer_port = true;
        binding.may_move_peer_port = !has_peers && !translation.is_given("peer-advertise");
    }
    flags.listen = addresses;

    // A list with a password in a URL stays as it is, so that the later check of `--join` refuses
    // it.
    let will_be_refused = has_password(&flags.join.join(","));
    if !will_be_refused && elements(&flags.join).next().is_some() {
        // The other nodes most likely have the same port.
        flags.join = elements(&flags.join).map(|address| or_port(address, port)).collect();
    }
    Ok(binding)
}

/// Adds a port to an address of `--join` that is only a host.
fn or_port(address: &str, port: u16) -> String {
    match Url::parse(address) {
        Ok(Url { scheme: None, port: None, host, .. }) => format!("{host}:{port}"),
        _ => address.to_owned(),
    }
}

/// Returns the hosts of `bind`. The empty one stands for all addresses of the machine.
fn hosts_in(bind: &Directive) -> Result<Vec<String>, String> {
    let mut hosts = Vec::new();
    for word in bind.words() {
        let host = match word.trim_start_matches('-') {
            "*" => "0.0.0.0".to_owned(),
            "::*" => "[::]".to_owned(),
            other => with_brackets(&in_usual_form(other)),
        };
        // This only checks the syntax of the host, so any port will do.
        let no_host =
            || bind.explain(format!("{:?} is no address or name of a host", shown(&word)));
        parse_addresses("bind", &[format!("{host}:0")]).map_err(|_| no_host())?;

        // The next word would be a password, which must go neither to DNS nor into an error.
        let has_secret = SECRETS.iter().any(|name| word.to_ascii_lowercase().contains(name));
        if host.is_empty() || has_secret {
            return Err(no_host());
        }

        // A dash marks an address that the machine may lack.
        if !word.starts_with('-') || is_available(&host) {
            hosts.push(host);
        }
    }

    if ["0.0.0.0", "[::]"].iter().all(|wildcard| hosts.iter().any(|host| host == wildcard)) {
        return Ok(vec![String::new()]);
    }
    if hosts.is_empty() {
        return Err(bind.explain("it needs an address of this machine"));
    }

    // Loopback goes last, because the first address is the one that other machines are told.
    hosts.sort_by_key(|host| is_loopback_host(host));
    Ok(hosts)
}

/// Writes an IP address in its shortest form, so that equal addresses have equal texts.
fn in_usual_form(host: &str) -> String {
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) => host.to_owned(),
    }
}

fn peer_addresses(clients: &[String], port: u16, has_peers: bool) -> Result<Vec<String>, String> {
    let peer_port = if port == 0 { Some(0) } else { port.checked_add(PEER_OFFSET) };
    if !has_peers {
        // No other node has to know the port, so any free one will do.
        return Ok(with_port([LOOPBACK], peer_port.unwrap_or(0)));
    }

    let Some(peer_port) = peer_port else {
        return Err(format!("the port {port} plus {PEER_OFFSET} is no port: give --peer-listen"));
    };
    Ok(with_port(clients.iter().map(|address| host_of(address)), peer_port))
}

fn with_port<'a>(hosts: impl IntoIterator<Item = &'a str>, port: u16) -> Vec<String> {
    let mut addresses = Vec::new();
    for address in hosts.into_iter().map(|host| format!("{host}:{port}")) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

fn is_available(host: &str) -> bool {
    format!("{host}:0").to_socket_addrs().is_ok_and(|mut addresses| addresses.any(is_local))
}
