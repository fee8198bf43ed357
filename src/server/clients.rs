//! The flags about clients, and the start of the front end that serves them.

use std::io;
use std::net::TcpListener;
use std::time::Duration;

use clap::{Args, value_parser};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::{ServerConfig, StartError, listen, os};
use crate::address;
use crate::frontend::{ClientLimits, Frontend, TcpSockets};
use crate::protocol::plain_lines::PlainLines;

/// The flags for the connections of clients.
#[derive(Debug, Clone, Args)]
pub struct ClientFlags {
    /// Maximum number of connected clients. A further one gets an error.
    #[arg(long, env = "CACHED_MAX_CONNECTIONS", default_value_t = 10_000, value_name = "COUNT",
          value_parser = value_parser!(u32).range(1..))]
    max_connections: u32,

    /// Seconds after which a connection without requests is closed. 0 means never.
    #[arg(long, env = "CACHED_IDLE_TIMEOUT_S", default_value_t = 0, value_name = "SECONDS")]
    idle_timeout_s: u32,

    /// Seconds of silence after which the system checks that a client's machine is still
    /// there. 0 means never.
    #[arg(long, env = "CACHED_TCP_KEEPALIVE_S", default_value_t = 300, value_name = "SECONDS",
          value_parser = value_parser!(u16).range(..=32_767))]
    tcp_keepalive_s: u16,

    /// The protocol of a connection that sends only plain lines that both the text protocol
    /// and Redis know, such as `SET k v EX 60`. To `text`, the value is `v EX 60`.
    #[arg(long, env = "CACHED_PLAIN_LINES", value_name = "PROTOCOL", default_value = "text",
          value_parser = ["text", "redis"])]
    plain_lines: String,
}

impl ClientFlags {
    /// The limits that these flags ask for.
    pub fn limits(&self) -> ClientLimits {
        ClientLimits {
            connections: self.max_connections as usize,
            idle_timeout: Duration::from_secs(self.idle_timeout_s.into()),
            keepalive: Duration::from_secs(self.tcp_keepalive_s.into()),
            plain_lines: if self.plain_lines == "redis" {
                PlainLines::Redis
            } else {
                PlainLines::Text
            },
            ..ClientLimits::default()
        }
    }
}

/// The sockets for clients. They refuse connections until the front end starts, so that a client of
/// a node that still reads its disk goes to another node at once.
pub struct ClientPorts {
    /// The sockets of `--listen`.
    pub usual: Vec<TcpListener>,
    /// The sockets of `--listen-cashe`.
    pub cashe: Vec<TcpListener>,
}

impl ClientPorts {
    /// Takes the addresses for clients.
    pub fn bind(config: &ServerConfig) -> Result<Self, StartError> {
        let usual = listen::bind("--listen", &config.listen)?;
        Ok(Self { usual, cashe: listen::bind("--listen-cashe", &config.listen_cashe)? })
    }

    /// Opens the ports and starts the front end. Also returns the descriptor that becomes readable
    /// when one of its sockets is ready.
    pub fn serve(
        self,
        config: &ServerConfig,
    ) -> Result<(Frontend, AsyncFd<mio::Registry>), StartError> {
        let Self { usual, cashe } = self;
        let limits = config.clients.clone();
        if !limits.keepalive.is_zero() {
            usual
                .iter()
                .chain(&cashe)
                .try_for_each(|it| listen::keep_alive(it, limits.keepalive))?;
        }
        listen::open("--listen", &usual)?;
        listen::open("--listen-cashe", &cashe)?;
        let cashe_addresses = cashe.iter().flat_map(TcpListener::local_addr).collect();
        let sockets =
            TcpSockets::new(usual.into_iter().chain(cashe).collect(), os::lower_priority)?;
        let descriptor = sockets.descriptor()?;
        // SAFETY: the value owns its descriptor, which stays open and the same until it is dropped.
        let watched = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
        let handshakes =
            config.tls.clone().map(|tls| (tls, sockets.start_worker("tls", os::lower_priority)));
        let hasher = sockets.start_worker("passwords", os::lower_priority)?;
        let port = address::port_of(&config.advertise);
        let mut frontend = Frontend::new(sockets, limits, port, config.memory);
        frontend.set_up_logins(hasher, os::random_u128(), config.http.clone());
        frontend.set_peer_address(&config.peer_advertise);
        frontend.set_cashe_addresses(cashe_addresses);
        if let Some((tls, worker)) = handshakes {
            tls.watch()?;
            frontend.offer_tls(tls, worker?);
        }
        Ok((frontend, watched.map_err(io::Error::from)?))
    }
}
