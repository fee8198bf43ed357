//! Carries out the leader's decisions about node keys, and keeps the key file up to date.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use super::conversation::{denied, out_of_turn};
use super::dial::{Opened, explain_failure, open};
use super::key_file::KeyFile;
use super::peers::Peers;
use super::reception::NO_COMMON_KEY;
use super::{admission, os};
use crate::group::{Group, Input, KeyChange, KeyReport, KeyWork, Stamp, Visit};
use crate::protocol::peer::{Intent, LinkClass, Step};
use crate::raft::NodeId;
use crate::router::Router;

/// The time between two looks at the replica.
const INTERVAL: Duration = Duration::from_millis(50);

/// Runs for as long as the node does.
pub async fn run(router: Rc<RefCell<Router>>, peers: Rc<Peers>) {
    let mut visits: BTreeMap<NodeId, JoinHandle<()>> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        visits.retain(|_, visit| !visit.is_finished());
        let work = router.borrow().group().key_work(os::now());
        if let Some(KeyWork::Visit(nodes)) = &work {
            for (node, address) in nodes.iter().cloned() {
                let is_member = router.borrow().group().raft().membership().contains(node);
                let start = || spawn_local(visit(Rc::clone(&peers), node, address, is_member));
                visits.entry(node).or_insert_with(start);
            }
        }
        let mut made = None;
        let updated = peers.access.update(|file| {
            note_cluster(file, router.borrow().group());
            if let Some(KeyWork::Change(change, term, stamp)) = work
                && file.ring.stamp == stamp
            {
                file.ring.change(change, term, os::random_key());
                made = Some(change);
            }
        });
        match (updated.await, made) {
            (Err(why), _) => peers.log_rate_limited(peers.own().name, log::Level::Warn, &why),
            (_, Some(KeyChange::Draw(_))) => log::info!("drew a new node key"),
            (_, Some(KeyChange::Retire)) => log::info!("all members have the new node key"),
            _ => {}
        }
    }
}

/// Notes what a rebuilt node has to know before it has a log.
fn note_cluster(file: &mut KeyFile, group: &Group) {
    if group.is_current() {
        let others = group.raft().membership().iter().filter(|it| it.0 != group.raft().id());
        file.addresses = others.map(|(_, member)| member.client_address.clone()).collect();
        file.ring.is_closed = !group.users().admits_any_node();
    }
}

async fn visit(peers: Rc<Peers>, node: NodeId, address: String, is_member: bool) {
    let (hello, offered) = (peers.hello(LinkClass::Urgent, Some(node)), peers.access.ring().stamp);
    let opened = open(&address, &hello, Intent::Deliver, &peers.access, peers.limits.dial_timeout);
    let explain = |error| explain_failure(&address, &error);
    let (tls_problem, stored) = match opened.await.map_err(explain) {
        Ok(it) => (it.tls_problem.clone(), deliver(it, &peers, is_member).await.map_err(explain)),
        Err(reason) => (Some(reason.clone()), Err(reason)),
    };
    let report = KeyReport::Visited(node, Visit { offered, stored, tls_problem });
    peers.inbox.submit(Input::NodeKey(Box::new(report)));
}

/// Hands over the ring. A newcomer needs no proof, because the request to add it was checked.
async fn deliver(opened: Opened, peers: &Peers, is_member: bool) -> io::Result<Stamp> {
    let (Opened { mut talk, is_proved, .. }, ring) = (opened, peers.access.ring_to_send());
    if is_member && !is_proved && ring.is_demanded {
        return Err(denied(NO_COMMON_KEY));
    }
    // The node has to write to its disk.
    talk.patience = peers.limits.stall_timeout;
    match talk.receive().await? {
        Step::Done => {}
        application => admission::admit(&mut talk, &peers.access, application).await?,
    }
    talk.send(Step::Ring(ring)).await?;
    let Step::Stored(stamp) = talk.receive().await? else { return Err(out_of_turn()) };
    Ok(stamp)
}
