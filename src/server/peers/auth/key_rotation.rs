//! Carries out the leader's decisions about node keys, and keeps the key file up to date.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use super::accept::NO_COMMON_KEY;
use super::enrol;
use super::handshake::{denied, out_of_turn};
use crate::raft::NodeId;
use crate::replica::group::{Group, Input, KeyChange, KeyReport, KeyWork, Recipient, Stamp, Visit};
use crate::replica::peer::{Intent, LinkClass, Step};
use crate::replica::router::Router;
use crate::server::disk::key_file::KeyFile;
use crate::server::peers::Peers;
use crate::server::peers::dial::{Opened, explain_failure, open};
use crate::server::system::platform;

/// The time between two looks at the group.
const INTERVAL: Duration = Duration::from_millis(50);

/// Polls the group for work on the node keys, for as long as the node runs. A leader *visits* nodes
/// to deliver its ring, with at most one task for each, or changes its own ring. Every node also
/// keeps in its key file what it would need for a rebuild.
pub async fn run(router: Rc<RefCell<Router>>, peers: Rc<Peers>) {
    let mut visits: BTreeMap<NodeId, JoinHandle<()>> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;

        visits.retain(|_, visit| !visit.is_finished());
        let work = router.borrow().group().key_work(platform::now());
        if let Some(KeyWork::Visit(nodes)) = &work {
            for (node, to) in nodes.iter().cloned() {
                let start = || spawn_local(visit(Rc::clone(&peers), node, to));
                visits.entry(node).or_insert_with(start);
            }
        }

        let mut made_change = None;
        let updated = peers.access.update(|file| {
            record_for_rebuild(file, router.borrow().group());
            // The update may have waited for a lock. The change is valid only for the ring that the
            // group saw.
            if let Some(KeyWork::Change(change, term, stamp)) = work
                && file.ring.stamp == stamp
            {
                file.ring.change(change, term, platform::random_key());
                made_change = Some(change);
            }
        });
        match (updated.await, made_change) {
            (Err(why), _) => peers.log_rate_limited(peers.own().name, log::Level::Warn, &why),
            (_, Some(KeyChange::Draw(_))) => log::info!("generated a new node key"),
            (_, Some(KeyChange::Retire)) => log::info!("all members have the new node key"),
            _ => {}
        }
    }
}

/// Notes what a rebuilt node has to know before it has a log.
fn record_for_rebuild(file: &mut KeyFile, group: &Group) {
    if group.is_current() {
        let others =
            group.raft().membership().iter().filter(|(node, _)| *node != group.raft().id());
        file.addresses = others.map(|(_, member)| member.client_address.clone()).collect();
        file.ring.is_closed = !group.users().admits_any_node();
    }
}

async fn visit(peers: Rc<Peers>, node: NodeId, to: Recipient) {
    let hello = peers.hello(LinkClass::Urgent, Some(node));
    let offered = peers.access.ring().stamp;
    let patience = peers.patience(peers.limits.dial_timeout);
    let opened = open(&to.address, &hello, Intent::Deliver, &peers.access, patience);

    let explain = |error| explain_failure(&to.address, &error);
    let (tls_problem, stored) = match opened.await.map_err(explain) {
        Ok(opened) => {
            let tls_problem = opened.tls_problem.as_ref().map(ToString::to_string);
            let stored = deliver(opened, &peers, &to).await.map_err(explain);
            (tls_problem, stored)
        }
        Err(reason) => (Some(reason.clone()), Err(reason)),
    };

    let report = KeyReport::Visited(node, Visit { offered, stored, tls_problem });
    peers.inbox.submit(Input::NodeKey(Box::new(report)));
}

/// Hands over the ring. A newcomer whose key is outdated asks again, and needs a new admission.
async fn deliver(opened: Opened, peers: &Peers, to: &Recipient) -> io::Result<Stamp> {
    let Opened { mut talk, is_proved, .. } = opened;
    let ring = peers.access.ring_to_send();
    if !to.is_invited && !is_proved && ring.is_demanded {
        return Err(denied(NO_COMMON_KEY));
    }
    if let Some(name) = &to.newcomer {
        log::info!("offering the node key to the newcomer {name:?} at {:?}", to.address);
    }

    // The node has to write to its disk.
    talk.patience = peers.limits.stall_timeout;
    match talk.receive().await? {
        Step::Done => {}
        application => enrol::admit(&mut talk, &peers.access, application).await?,
    }

    talk.send(Step::Ring(ring)).await?;
    let Step::Stored(stamp) = talk.receive().await? else { return Err(out_of_turn()) };
    Ok(stamp)
}
