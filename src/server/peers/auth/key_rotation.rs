//! Carries out the leader's decisions about node keys, and keeps the key file up to date.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::accept::NO_COMMON_KEY;
use super::enrol;
use super::handshake::{denied, out_of_turn};
use crate::raft::NodeId;
use crate::replica::group::{Input, KeyChange, KeyFileUpdate, KeyReport, Recipient, Stamp, Visit};
use crate::replica::peer::{Intent, LinkClass, Step};
use crate::server::peers::Peers;
use crate::server::peers::dial::{Opened, explain_failure, open};
use crate::server::system::platform;

/// The pause after a write of the key file has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Writes the latest update that turns have handed over to the key file, for as long as the node runs.
pub async fn run(peers: Rc<Peers>, mut latest: watch::Receiver<KeyFileUpdate>) {
    while latest.changed().await.is_ok() {
        let mut made_change = None;
        let updated = peers.access.update(|file| {
            let update = latest.borrow_and_update();
            if let Some(addresses) = update.addresses() {
                file.addresses = addresses.to_vec();
            }
            made_change = update.apply_to(&mut file.ring, platform::random_key);
        });

        match (updated.await, made_change) {
            (Err(why), _) => {
                peers.log_rate_limited(peers.own().name, log::Level::Warn, &why);
                sleep(RETRY_INTERVAL).await;
                latest.mark_changed();
            }
            (_, Some(KeyChange::Draw(_))) => log::info!("generated a new node key"),
            (_, Some(KeyChange::Retire)) => log::info!("all members have the new node key"),
            _ => {}
        }
    }
}

/// Delivers this leader's ring to a node, and reports the result to the group.
pub(crate) async fn visit(peers: Rc<Peers>, node: NodeId, to: Recipient) {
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
    if !to.is_invited && !is_proved {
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
