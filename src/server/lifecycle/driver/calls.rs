//! Tells the nodes at the listed addresses that this one has data, so that they create no cluster.
//!
//! Each hello with an addressee counts as a call. This one asks for the last entry, because that needs
//! no password, and is no invitation.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::raft::{Membership, NodeId};
use crate::replica::lifecycle::calls::{CALL_INTERVAL, CallKind};
use crate::replica::peer::{Hello, Intent, LinkClass};
use crate::server::lifecycle::handle::Handle;
use crate::server::lifecycle::join::find_peer_address;
use crate::server::peers::auth::access::Access;
use crate::server::peers::auth::handshake::within;
use crate::server::peers::dial::open;
use crate::server::peers::{Peers, names};

/// Maximum time to wait for one step of a call.
const PATIENCE: Duration = Duration::from_secs(5);

/// Makes the calls for as long as the process runs. A silent address delays no other call, not even
/// the next one to itself.
pub(super) async fn run(lifecycle: Rc<Handle>, peers: Rc<Peers>) {
    let caller = Rc::new(CallMaker { peers, in_handshake: RefCell::default() });
    loop {
        lifecycle.machine().set_connected(caller.peers.connected());
        let due = lifecycle.machine().due_calls(lifecycle.facts());
        if let Some(due) = due {
            let mut hello = caller.peers.hello(LinkClass::Urgent, Some(NodeId(0)));
            hello.sender.cluster = Some(due.cluster);
            hello.sender.member = due.kind != CallKind::Restored;
            for address in due.addresses {
                spawn_local(Rc::clone(&caller).call_address(address, hello.clone()));
            }
        }
        sleep(CALL_INTERVAL).await;
    }
}

struct CallMaker {
    peers: Rc<Peers>,
    /// The nodes with which a handshake is in flight. Further ones would pile up on a busy machine,
    /// and delay those of the links.
    in_handshake: RefCell<BTreeSet<SocketAddr>>,
}

impl CallMaker {
    async fn call_address(self: Rc<Self>, address: String, hello: Hello) {
        let sockets = names::resolve(&address).await.unwrap_or_default();
        for socket in BTreeSet::from_iter(sockets).into_iter().take(Membership::LIMIT) {
            spawn_local(Rc::clone(&self).call_node(socket, hello.clone()));
        }
    }

    /// Calls the node that has this port for clients.
    async fn call_node(self: Rc<Self>, socket: SocketAddr, hello: Hello) {
        let found = within(PATIENCE, find_peer_address(&socket.to_string())).await;
        let Ok(address) = found else { return };
        let is_only_call = self.in_handshake.borrow_mut().insert(socket);
        if !is_only_call {
            return;
        }

        let access = &self.peers.access;
        let opened = open(&address, &hello, Intent::Inspect, access, PATIENCE).await;
        // A new node may lack the certificate. A call has no secret, and has to reach it all the same.
        if opened.is_err() && access.requires_tls() {
            open(&address, &hello, Intent::Inspect, &Access::default(), PATIENCE).await.ok();
        }
        self.in_handshake.borrow_mut().remove(&socket);
    }
}
