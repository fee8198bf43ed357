//! Names a node that was started without `--id`.
//!
//! The name is stored before the node asks any other, so it can't wait for the answers that show
//! which listed address leads here. A node that doesn't find its address keeps the default name.

use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use crate::server::config::{Settings, check_name};
use crate::server::disk::rebuilt;
use crate::server::disk::set_aside::REBUILT;
use crate::server::lifecycle::start::stored_identity;
use crate::server::system::listen::is_local;

/// Returns the name in the data directory, or else this node's address in a `--join` list of
/// several nodes. The address also prevails over the name of a node that hasn't joined and isn't being
/// rebuilt, so that taking out a copied `--id` corrects it.
pub fn choose(settings: &Settings, listeners: &[TcpListener]) -> Option<String> {
    let bound: Vec<_> = listeners.iter().flat_map(TcpListener::local_addr).collect();
    let listed = || own_address(&settings.join, &settings.advertise, &bound);
    let before_rebuild =
        || rebuilt::name(&settings.data_dir).filter(|name| check_name(name).is_ok());
    let Some(stored) = stored_identity(&settings.data_dir) else {
        return before_rebuild().or_else(listed);
    };

    let is_rebuilding = settings.rebuild || settings.data_dir.join(REBUILT).exists();
    if stored.cluster.is_some() || is_rebuilding {
        return Some(stored.name);
    }
    listed().or(Some(stored.name))
}

fn own_address(list: &[String], advertised: &str, bound: &[SocketAddr]) -> Option<String> {
    if list.len() <= 1 {
        return None;
    }

    let leads_here = |listed: SocketAddr| {
        let is_wildcard =
            |own: &SocketAddr| own.port() == listed.port() && own.ip().is_unspecified();
        bound.contains(&listed) || (bound.iter().any(is_wildcard) && is_local(listed))
    };
    let resolves_here =
        |address: &&String| address.to_socket_addrs().is_ok_and(|mut all| all.any(leads_here));

    let own = list
        .iter()
        .find(|address| *address == advertised)
        .or_else(|| list.iter().find(resolves_here));
    own.filter(|name| check_name(name).is_ok()).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_finds_its_address_in_a_list() {
        for (list, advertised, bound, own) in [
            ("127.0.0.1:1,127.0.0.1:2", "x:1", "127.0.0.1:2", Some("127.0.0.1:2")),
            ("127.0.0.1:1,localhost:2", "x:1", "127.0.0.1:2", Some("localhost:2")),
            ("192.0.2.1:1,127.0.0.1:1", "x:1", "0.0.0.0:1", Some("127.0.0.1:1")),
            ("127.0.0.1:1,192.0.2.1:7", "192.0.2.1:7", "0.0.0.0:1", Some("192.0.2.1:7")),
            ("127.0.0.1:1,127.0.0.2:2", "x:1", "127.0.0.1:2", None),
            ("127.0.0.1:1", "127.0.0.1:1", "127.0.0.1:1", None),
        ] {
            let list: Vec<_> = list.split(',').map(str::to_owned).collect();
            let found = own_address(&list, advertised, &[bound.parse().unwrap()]);
            assert_eq!(found.as_deref(), own, "{list:?}");
        }
    }
}
