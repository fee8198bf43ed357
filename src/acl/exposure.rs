//! Decides whether other machines could reach a node without a login, and so whether it is *protected*.
//!
//! A protected node binds its ports as it was told, but refuses other machines. The decision follows the
//! users, and not only the flags, because a cluster that `cachecli passwd --require` has closed needs no
//! password on its nodes. Members that prove the node key still connect, so protected mode never costs a
//! cluster its quorum.

use core::net::SocketAddr;

use super::users::Users;
use crate::request::security::LoginMode;

/// The error with which a protected node refuses another machine.
pub(crate) const DENIED: &str = "DENIED the node is in protected mode: it has no password, so it serves \
    only its own machine. Give a single node or all nodes of a new cluster a password in \
    CACHED_PASSWORD or requirepass, or run `cachecli passwd` and `cachecli passwd --require --force` \
    on a member's machine. A node that is to join needs its cluster's password. If only trusted \
    machines can connect, start all nodes with CACHED_PROTECTED_MODE=no instead";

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
    /// Whether the operator has left protected mode on.
    pub has_protected_mode: bool,
}

impl Exposure {
    /// Returns the addresses at which other machines need neither a password nor a certificate. `users`
    /// are the front end's users, which admit the node's own password.
    pub fn open_addresses(&self, users: &Users) -> impl Iterator<Item = &SocketAddr> {
        // A client's certificate takes the place of a login, at the peer port too.
        let is_guarded = self.has_client_ca || users.demanded_password().is_some();
        let admits_clients = !is_guarded && users.login_mode() != LoginMode::Required;
        let requires_tls = users.requires_tls || self.requires_peer_tls;
        let admits_nodes = !is_guarded && !requires_tls && users.admits_any_node();

        let of_clients = self.of_clients.iter().filter(move |_| admits_clients);
        of_clients.chain(self.of_nodes.iter().filter(move |_| admits_nodes))
    }

    /// Whether the node refuses other machines at all its ports.
    pub fn is_protected(&self, users: &Users) -> bool {
        self.has_protected_mode && self.open_addresses(users).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::LocalPassword;
    use crate::request::security::{DEFAULT_USER, PasswordHash, SecurityChange};

    #[test]
    fn a_node_is_protected_while_one_of_its_outer_ports_has_no_guard() {
        let hash = PasswordHash::of(b"sesame");
        let open = Users::default();
        let optional = open.changed(1, &SecurityChange::OfferPassword(hash)).unwrap();
        let required = optional.changed(2, &SecurityChange::RequirePassword).unwrap();
        let with_tls = open.changed(1, &SecurityChange::RequireTls(true)).unwrap();
        let user = DEFAULT_USER.to_owned();
        let local = LocalPassword { user, hash, is_cluster_open: true, removed: Vec::new() };
        let with_own_password = open.with_local_password(local);

        let outer = || vec!["192.0.2.1:1".parse().unwrap()];
        let on_loopback = Exposure { has_protected_mode: true, ..Exposure::default() };
        let for_clients = Exposure { of_clients: outer(), ..on_loopback.clone() };
        let for_nodes = Exposure { of_nodes: outer(), ..on_loopback.clone() };
        let for_both = Exposure { of_nodes: outer(), ..for_clients.clone() };

        // The columns are the users in this order.
        let all_users = [&open, &optional, &with_tls, &required, &with_own_password];
        for (exposure, expected) in [
            (on_loopback, "....."),
            (for_clients, "PPP.."),
            (for_nodes.clone(), "PP..."),
            (Exposure { requires_peer_tls: true, ..for_nodes }, "....."),
            (Exposure { has_client_ca: true, ..for_both.clone() }, "....."),
            (Exposure { has_protected_mode: false, ..for_both }, "....."),
        ] {
            let mark = |users| if exposure.is_protected(users) { 'P' } else { '.' };
            assert_eq!(String::from_iter(all_users.map(mark)), expected, "{exposure:?}");
        }
    }
}
