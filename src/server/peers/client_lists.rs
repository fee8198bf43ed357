//! Sends the list of this node's named connections to the other members, from format 4 on. The router
//! gets it too, because other shards fetch it there. With these lists, CLIENT LIST on any node
//! shows the connections that have a name from CLIENT SETNAME.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Peers;
use crate::raft::NodeId;
use crate::replica::group::{Group, PeerMessage};
use crate::replica::router::Router;
use crate::request::client_list::{ClientList, PAUSE_PER_CLIENT};
use crate::server::frontend::Shared;
use crate::util::format::Feature;

/// The time between two looks for a change, if the list is empty.
const PAUSE: Duration = Duration::from_millis(200);

/// An unchanged list is sent again after this time, for its `idle` and for nodes that have restarted.
const REFRESH_AFTER: Duration = Duration::from_secs(1);

/// A list is valid for this many refreshes, so that one may be late or lost.
const VALID_REFRESHES: u32 = 3;

fn receivers(group: &Group) -> Vec<NodeId> {
    if !group.fsm().format().has(Feature::ClientLists) {
        return Vec::new();
    }
    let members = group.raft().membership().iter().map(|(node, _)| node);
    members.filter(|&node| node != group.raft().id()).collect()
}

/// Sends the list to the other members and to the router whenever a name has changed. A list
/// expires at its receivers, so it is also sent regularly while it isn't empty. The only node of a
/// cluster without shards sends nothing.
pub async fn run(router: Rc<RefCell<Router>>, peers: Rc<Peers>, shared: Arc<Shared>) {
    let mut pause = PAUSE;
    let mut refresh_at = None;
    loop {
        tokio::time::sleep(pause).await;

        let mut router = router.borrow_mut();
        let now = Instant::now();
        let receivers = receivers(router.group());
        let is_alone = receivers.is_empty() && !router.group().fsm().is_sharded();
        if is_alone {
            continue;
        }
        let has_changed = shared.named.take_change();
        let is_due = has_changed || refresh_at.is_some_and(|at| at <= now);
        if !is_due {
            continue;
        }

        let clients = shared.named_clients(now);
        // A longer list is sent less often, so that it takes only a small part of the node's time.
        pause = PAUSE + PAUSE_PER_CLIENT * clients.len() as u32;
        let interval = REFRESH_AFTER.max(pause);
        refresh_at = (!clients.is_empty()).then_some(now + interval);
        let valid_ms = (interval * VALID_REFRESHES).as_millis() as u32;
        let list = Arc::new(ClientList { valid_ms, clients });
        router.set_own_clients(Arc::clone(&list));

        let message = PeerMessage::Clients(list);
        let compatible = receivers.into_iter().filter(|&to| router.group().may_send(to, &message));
        let messages = compatible.map(|to| (to, message.clone())).collect();
        drop(router);

        let new_addresses = None;
        let probes = Vec::new();
        peers.dispatch(new_addresses, messages, probes);
    }
}
