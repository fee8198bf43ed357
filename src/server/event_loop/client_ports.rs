//! The ports for clients, and the start of the front end that serves them.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use siphasher::sip128::SipHasher13;

use crate::os;
use crate::server::config::Settings;
use crate::server::error::StartError;
use crate::server::frontend::{Frontend, TcpSockets, Worker};
use crate::server::system::{listen, platform};
use crate::util::address;

/// The sockets for clients. They refuse connections until the front end starts, so that a client
/// tries another node at once while this one is still loading its data from disk.
pub struct ClientPorts {
    /// The sockets of `--listen`.
    pub usual: Vec<TcpListener>,
    /// The sockets of `--listen-cashe`, for the clients of another cache, which is named Cashe.
    pub cashe: Vec<TcpListener>,
    /// The sockets of `--listen-cluster`.
    pub cluster: Vec<TcpListener>,
    /// The sockets of `--listen-sentinel`.
    pub sentinel: Vec<TcpListener>,
}

impl ClientPorts {
    /// Binds the addresses for clients, but doesn't accept connections yet.
    pub fn bind(settings: &Settings) -> Result<Self, StartError> {
        let is_only_v6 = settings.binding().is_only_v6;
        let usual = listen::bind_with("--listen", &settings.listen, is_only_v6)?;
        let cluster = listen::bind("--listen-cluster", settings.listen_cluster.as_slice())?;
        let sentinel = listen::bind("--listen-sentinel", settings.listen_sentinel.as_slice())?;
        let cashe = listen::bind("--listen-cashe", &settings.listen_cashe)?;
        Ok(Self { usual, cashe, cluster, sentinel })
    }

    /// The sockets of all these ports.
    pub(in crate::server) fn all(&self) -> impl Iterator<Item = &TcpListener> {
        self.usual.iter().chain(&self.cashe).chain(&self.cluster).chain(&self.sentinel)
    }

    /// Opens the ports and creates the front end. It starts the threads that accept clients, hash
    /// passwords, run TLS handshakes and reload the certificate.
    pub fn open(self, settings: &Settings) -> Result<Frontend, StartError> {
        let limits = &settings.clients;
        if !limits.keepalive.is_zero() {
            for listener in self.all() {
                listen::keep_alive(listener, limits.keepalive)?;
            }
        }

        let Self { usual, cashe, cluster, sentinel } = self;
        listen::open("--listen", &usual)?;
        listen::open("--listen-cashe", &cashe)?;
        listen::open("--listen-cluster", &cluster)?;
        listen::open("--listen-sentinel", &sentinel)?;
        let cashe_addresses = addresses_of(&cashe);
        let cluster_addresses = addresses_of(&cluster);
        let sentinel_addresses = addresses_of(&sentinel);

        let listeners = usual.into_iter().chain(cashe).chain(cluster).chain(sentinel).collect();
        let sockets = TcpSockets::start(listeners, random_id(), os::lower_priority)?;
        let hasher = Worker::start("passwords", os::lower_priority, sockets.reporter())?;
        let mut frontend = Frontend::new(sockets, limits, address::port_of(&settings.advertise))?;

        let common = &mut frontend.common;
        common.cashe_addresses = cashe_addresses;
        common.cluster_addresses = cluster_addresses;
        common.sentinel_addresses = sentinel_addresses;
        common.peer_address = settings.peer_advertise.clone();
        common.data_dir = Some(settings.data_dir.clone());
        common.request_timeout = settings.request_timeout;
        common.records.slow_log.set_settings(settings.tunables.latency);
        common.set_subscriber_limit(settings.tunables.clients.subscriber_limit_bytes);

        common.logins.worker = hasher;
        common.logins.tagger = SipHasher13::new_with_key(&platform::random_u128().to_le_bytes());
        common.http = Arc::new(settings.http.clone());
        common.disabled_commands = settings.disabled_commands();
        common.exposure = settings.exposure.clone();
        common.records.guards = settings.guards();

        if let Some(tls) = &settings.tls {
            // With a lower priority, no client could connect to a busy node.
            let keep_priority = || ();
            let worker = Worker::start("tls", keep_priority, frontend.sockets.reporter())?;
            frontend.offer_tls(Arc::clone(tls), worker);
            tls.watch()?;
        }
        Ok(frontend)
    }
}

/// The number at which the numbers of connections begin. Behind a balancer, CLIENT KILL, CLIENT
/// UNBLOCK and REDIRECT may name a connection of another node, which then must not be taken for one of
/// this node. The numbers stay far below 2^53, for clients in JavaScript.
fn random_id() -> u64 {
    (1 + platform::random_u128() as u64 % 9_999_999) * 100_000
}

fn addresses_of(listeners: &[TcpListener]) -> Vec<SocketAddr> {
    listeners.iter().flat_map(TcpListener::local_addr).collect()
}
