//! The ports for clients, and the start of the front ends that serve them.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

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

    /// Opens the ports and creates the front ends. It starts the threads that accept clients, hash
    /// passwords, run TLS handshakes and reload the certificate.
    pub fn open(self, settings: &Settings) -> Result<Vec<Frontend>, StartError> {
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
        let sockets = TcpSockets::start(listeners, limits.io_threads, os::lower_priority)?;
        let port = address::port_of(&settings.advertise);
        let mut frontends = Frontend::for_each(sockets, limits, port);

        let shared = Arc::clone(frontends[0].shared());
        let dir = settings.data_dir.clone();
        shared.disk_space.get_or_init(|| Box::new(move || os::disk_space(&dir)));
        shared.spread_ids(platform::random_u128() as u64);

        // All front ends share one thread that hashes passwords. So more front ends don't let an
        // attacker guess passwords faster.
        let reporters: Vec<_> =
            frontends.iter().map(|frontend| frontend.sockets().reporter()).collect();
        let report = move |id| reporters[shared.front_end_of(id)](id);
        let hasher = Worker::start("passwords", os::lower_priority, report)?;

        for frontend in &mut frontends {
            frontend.set_up_logins(hasher.clone(), platform::random_u128(), settings.http.clone());
            frontend.set_request_timeout(settings.request_timeout);
            frontend.set_peer_address(&settings.peer_advertise);
            frontend.set_cashe_addresses(cashe_addresses.clone());
            frontend.set_cluster_addresses(cluster_addresses.clone());
            frontend.set_sentinel_addresses(sentinel_addresses.clone());
            if let Some(tls) = settings.tls.clone() {
                // With a lower priority, no client could connect to a busy node.
                let keep_priority = || ();
                let worker = Worker::start("tls", keep_priority, frontend.sockets().reporter())?;
                frontend.offer_tls(tls, worker);
            }
        }

        if let Some(tls) = &settings.tls {
            tls.watch()?;
        }
        Ok(frontends)
    }
}

fn addresses_of(listeners: &[TcpListener]) -> Vec<SocketAddr> {
    listeners.iter().flat_map(TcpListener::local_addr).collect()
}
