//! Starts the servers that take part in a row about commands.

use std::path::Path;
use std::time::Duration;

use super::contestant::{Contestant, Tls};
use super::loads::Load;
use crate::servers::Server;
use crate::servers::ours::{Binaries, Cluster, LEASE, LEASE_NAME, RELEASE_NAME};
use crate::servers::redis::{Links, VALKEY, tls_address};
use crate::slow_disk::{check_delay, launcher};
use crate::tls::Certificate;
use crate::{Outcome, Settings};

/// The part that a server has in a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Ours,
    Peer,
    Released,
    OursWithLease,
    OursWithTls,
    PeerWithTls,
}

impl Role {
    /// Returns the name of the server's cell.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ours => "raftcache",
            Self::Peer => "valkey with two replicas",
            Self::Released => RELEASE_NAME,
            Self::OursWithLease => LEASE_NAME,
            Self::OursWithTls => "raftcache, TLS",
            Self::PeerWithTls => "valkey with two replicas, TLS",
        }
    }

    /// Returns the server by whose figures this server's figures are divided, if there is one.
    pub fn peer(self) -> Option<Self> {
        match self {
            Self::Ours | Self::Released | Self::OursWithLease => Some(Self::Peer),
            Self::OursWithTls => Some(Self::PeerWithTls),
            Self::Peer | Self::PeerWithTls => None,
        }
    }
}

/// A server of a row. A row lists its servers in the order of their turns, in which each server is
/// close to its peer.
pub struct Entrant<'a> {
    pub role: Role,
    /// The running server, or the reason why it is missing.
    pub contestant: Outcome<Contestant<'a>>,
}

impl Entrant<'_> {
    fn without_tls(role: Role, server: Outcome<Server>) -> Self {
        Self { role, contestant: server.map(|server| Contestant { server, tls: None }) }
    }
}

/// The conditions under which a mix is measured besides the usual ones.
#[derive(Clone, Copy)]
pub enum Hardship {
    /// Each sync takes this much longer.
    SlowDisk(Duration),
    /// Proxies delay each message between nodes by this time.
    Zones(Duration),
}

/// Starts the servers for a load. A certificate adds those with TLS.
pub fn start<'a>(
    settings: &Settings,
    dir: &Path,
    load: &Load,
    hardship: Option<Hardship>,
    certificate: Option<&'a Certificate>,
) -> Outcome<Vec<Entrant<'a>>> {
    let cluster = |binaries: &Binaries, name: &str, flags: &[&str]| {
        start_cluster(binaries, &dir.join(name), flags, hardship)
    };

    let ours = cluster(&settings.binaries, "ours", &[])?;
    let peer = start_valkey(&dir.join("valkey"), hardship);
    let released = match settings.release() {
        Ok(binaries) => Ok(cluster(binaries, "released", &[])?),
        Err(reason) => Err(reason),
    };
    let mut field = vec![
        Entrant::without_tls(Role::Ours, Ok(ours)),
        Entrant::without_tls(Role::Peer, peer),
        Entrant::without_tls(Role::Released, released),
    ];
    if load.has_reads() {
        let with_lease = cluster(&settings.binaries, "lease", &LEASE)?;
        field.push(Entrant::without_tls(Role::OursWithLease, Ok(with_lease)));
    }

    if let Some(Hardship::SlowDisk(delay)) = hardship {
        for contestant in field.iter().flat_map(|entrant| &entrant.contestant) {
            check_delay(&contestant.server, delay)?;
        }
    }

    let Some(certificate) = certificate else { return Ok(field) };
    let secure = |server, address| Contestant { server, tls: Some(Tls { address, certificate }) };
    let Certificate { cert, key, ca, .. } = certificate;
    let flags = ["--tls-cert", cert, "--tls-key", key, "--tls-ca", ca, "--peer-tls", "only"];
    let ours_tls = cluster(&settings.binaries, "ours-tls", &flags)?;
    let address = ours_tls.addresses[ours_tls.leader];
    field.push(Entrant { role: Role::OursWithTls, contestant: Ok(secure(ours_tls, address)) });

    let peer_tls = VALKEY.start_replicated(&dir.join("valkey-tls"), Links::Tls(certificate));
    let peer_tls = peer_tls.and_then(|server| {
        let address = tls_address(&server)?;
        Ok(secure(server, address))
    });
    field.push(Entrant { role: Role::PeerWithTls, contestant: peer_tls });
    Ok(field)
}

fn start_cluster(
    binaries: &Binaries,
    dir: &Path,
    flags: &[&str],
    hardship: Option<Hardship>,
) -> Outcome<Server> {
    let cluster = match hardship {
        None => Cluster::start(binaries, dir, 3, flags)?,
        Some(Hardship::SlowDisk(delay)) => {
            let binaries = Binaries { launcher: launcher(delay..=delay)?, ..binaries.clone() };
            Cluster::start(&binaries, dir, 3, flags)?
        }
        Some(Hardship::Zones(delay)) => Cluster::start_apart(binaries, dir, 3, flags, delay)?,
    };
    Ok(cluster.server)
}

fn start_valkey(dir: &Path, hardship: Option<Hardship>) -> Outcome<Server> {
    match hardship {
        None => VALKEY.start_replicated(dir, Links::Plain),
        Some(Hardship::SlowDisk(delay)) => {
            VALKEY.launch_replicated(dir, Links::Plain, &launcher(delay..=delay)?)
        }
        Some(Hardship::Zones(delay)) => VALKEY.start_replicated(dir, Links::Delayed(delay)),
    }
}
