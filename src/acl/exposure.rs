//! Decides whether other machines can reach a node's keys without a login.

use core::net::SocketAddr;

use super::users::Users;
use crate::request::security::LoginMode;

/// The addresses at which other machines reach a node, and the flags that guard them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Exposure {
    /// The addresses for clients, without those on loopback.
    pub of_clients: Vec<SocketAddr>,
    /// The addresses for other nodes, without those on loopback.
    pub of_nodes: Vec<SocketAddr>,
    /// Whether the node has `--tls-client-ca`.
    pub has_client_ca: bool,
    /// Whether `--peer-tls` is `only`.
    pub requires_peer_tls: bool,
}

impl Exposure {
    /// Returns the addresses at which other machines need neither a password nor a certificate. `users`
    /// are those of the front ends, which include the node's own password.
    pub fn open_addresses(&self, users: &Users) -> impl Iterator<Item = &SocketAddr> {
        // A client's certificate takes the place of a login, at the peer port too.
        let is_guarded = self.has_client_ca || users.demanded_password().is_some();
        let admits_clients = !is_guarded && users.login_mode() != LoginMode::Required;
        let requires_tls = users.requires_tls || self.requires_peer_tls;
        let admits_nodes = !is_guarded && !requires_tls && users.admits_any_node();

        let of_clients = self.of_clients.iter().filter(move |_| admits_clients);
        of_clients.chain(self.of_nodes.iter().filter(move |_| admits_nodes))
    }

    /// Whether there is such an address.
    pub fn is_open(&self, users: &Users) -> bool {
        self.open_addresses(users).next().is_some()
    }
}
