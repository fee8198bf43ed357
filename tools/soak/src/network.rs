//! The network between the nodes. Each node advertises a relay as its peer address, so that a fault
//! can slow down the connections that are already open.
//!
//! A connection uses the uplink and the downlink of the node that has accepted it. During a fault,
//! the connections that the victim has opened are *claimed*, and use the victim's links instead.
//!
//! The relay of a killed node closes its connections and refuses new ones. The relay of a paused
//! node accepts bytes until the buffers are full, as the node's kernel does.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io, thread};

use crate::Locked;
use crate::cluster::address;
use crate::relay::{self, End, Link};
use crate::report::Check;
use crate::run::Run;

/// The interval at which a relay checks whether its node runs.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The ports of a connection on loopback.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ports {
    source: u16,
    destination: u16,
}

/// A node's attachment to the network.
pub struct Interface {
    /// The port on which the node listens for peers.
    pub peer_port: u16,
    /// The port that the node advertises.
    pub relay_port: u16,
    pub uplink: Link,
    pub downlink: Link,
    claimed: Mutex<BTreeSet<Ports>>,
}

impl Interface {
    pub fn new(peer_port: u16, relay_port: u16) -> Self {
        Self {
            peer_port,
            relay_port,
            uplink: Link::default(),
            downlink: Link::default(),
            claimed: Mutex::default(),
        }
    }

    /// Claims the connections that this process has now. All nodes have the same IP address, and TLS
    /// hides their names, so only the kernel knows which node has opened a connection.
    pub fn claim_connections(&self, pid: u32) {
        let connections = connections_of(pid);
        self.claimed.locked().extend(connections);
    }

    pub fn release_connections(&self) {
        self.claimed.locked().clear();
    }
}

/// Runs the relay of a node whenever the node runs, until the soak exits.
pub fn serve(run: &'static Run, number: usize) {
    let node = &run.cluster.nodes[number];
    loop {
        if node.pid().is_some()
            && let Err(error) = listen_until_killed(run, number)
        {
            run.report
                .fail(Check::Progress, format!("the relay of {} has failed: {error}", node.name));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn listen_until_killed(run: &'static Run, number: usize) -> io::Result<()> {
    let interface = &run.cluster.interfaces[number];
    let listener = TcpListener::bind(address(interface.relay_port))?;
    listener.set_nonblocking(true)?;

    while run.cluster.nodes[number].pid().is_some() {
        match listener.accept() {
            // The node may not listen yet. Its peer then loses the connection and tries again.
            Ok((stream, _)) => _ = thread::spawn(move || connect(run, stream, interface)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                relay::becomes_readable(&listener, POLL_INTERVAL)?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Relays an accepted connection to its node.
fn connect(run: &'static Run, accepted: TcpStream, target: &'static Interface) -> io::Result<()> {
    let stream = TcpStream::connect(address(target.peer_port))?;
    let ports = Ports { source: accepted.peer_addr()?.port(), destination: target.relay_port };
    let interfaces = &run.cluster.interfaces;
    let source = move || interfaces.iter().find(|other| other.claimed.locked().contains(&ports));

    let to_target = move || source().map_or(&target.downlink, |source| &source.uplink).clone();
    let to_source = move || source().map_or(&target.uplink, |source| &source.downlink).clone();
    relay::connect(
        End { stream: accepted, route: Box::new(to_target) },
        End { stream, route: Box::new(to_source) },
    )
}

/// Returns the connections of a process. It reads the table of all sockets on the machine, which is
/// too slow to do for each new connection.
fn connections_of(pid: u32) -> Vec<Ports> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let files: BTreeSet<OsString> =
        descriptors.filter_map(|entry| Some(fs::read_link(entry.path()).ok()?.into())).collect();

    let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    let own_connection = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [_, local, remote, _, _, _, _, _, _, inode, ..] = fields[..] else { return None };
        if !files.contains(&OsString::from(format!("socket:[{inode}]"))) {
            return None;
        }
        Some(Ports { source: port(local)?, destination: port(remote)? })
    };
    let table = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    table.lines().filter_map(own_connection).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_belongs_to_a_process_only_while_that_has_it_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let ports =
            Ports { source: client.local_addr().unwrap().port(), destination: server.port() };
        let is_found = || connections_of(std::process::id()).contains(&ports);
        // Linux may skip a line while its table changes.
        assert!((0..3).any(|_| is_found()));

        drop(client);
        assert!(!is_found());
    }
}
