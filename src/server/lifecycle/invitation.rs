//! Both sides of adding a node that was started alone, and has bootstrapped a cluster of its own.
//!
//! 1. The leader probes the address of a JOIN, finds a node of another cluster, and *invites* it.
//! 2. The node agrees if its cluster is unused. It stops, and sets its directory aside.
//! 3. It starts as a new node, as if `--join` named the leader. So it is admitted by the usual
//!    rules, and joins even if the request has timed out or the leader has changed.
//! 4. The leader probes until it finds the new node, and then continues with the request.
//!
//! A link of another cluster counts as an invitation without a proof, because that cluster has a
//! member at this address.
//!
//! A node that is inviting another doesn't agree, and a node that has agreed invites no other.
//! Without these rules, two nodes could leave their clusters for each other, and wait forever.

use std::io;
use std::io::ErrorKind::PermissionDenied;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::handle::Handle;
use crate::replica::group::Peer;
use crate::replica::lifecycle::machine::{Invitation, UNPROVED};
use crate::replica::peer::{Hello, Intent, LinkClass, Step};
use crate::request::released::{self, Reason};
use crate::server::config::addresses::parse_join_address;
use crate::server::peers::Peers;
use crate::server::peers::auth::accept::NO_COMMON_KEY;
use crate::server::peers::auth::access::Access;
use crate::server::peers::auth::enrol::{Passwords, check_caller, log_in, wait_for_turn};
use crate::server::peers::auth::handshake::{Conversation, denied, out_of_turn};
use crate::server::peers::dial::{DialError, Opened, explain_failure, open};
use crate::server::peers::hooks::ProvedCaller;
use crate::util::address;

/// Maximum time that a leader waits for a node that has agreed. It covers the slowest stop.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum time that an invited node waits until it has applied its log.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two looks at the applied index.
const APPLY_INTERVAL: Duration = Duration::from_millis(10);

/// Finds the node at an address. If it belongs to another cluster, this invites it, and waits until
/// it is back as a new node. `name` is the name that it must have; empty if any will do.
pub async fn probe(
    address: &str,
    name: &str,
    lifecycle: &Handle,
    peers: &Peers,
) -> Result<Peer, String> {
    lifecycle.machine().begin_inviting();
    let found = probe_until_new(address, name, lifecycle, peers).await;
    lifecycle.machine().end_inviting();
    found
}

/// Probes an address. A node of another cluster is invited, and probed until it has restarted.
async fn probe_until_new(
    address: &str,
    name: &str,
    lifecycle: &Handle,
    peers: &Peers,
) -> Result<Peer, String> {
    let give_up_at = Instant::now() + RESTART_TIMEOUT;
    let mut has_agreed = false;
    while Instant::now() < give_up_at {
        let found = peers.probe_address(address).await;
        let is_foreign = match &found {
            Ok(peer) => peer.cluster.is_some() && peer.cluster != peers.access.cluster(),
            Err(error) => matches!(error, DialError::NoCommonKey(_)),
        };
        // A node that has agreed doesn't answer while it restarts.
        let is_restarting = has_agreed && found.is_err();
        let keeps_trying = is_foreign || is_restarting;
        if lifecycle.machine().is_ending() || !keeps_trying {
            return found.map_err(String::from);
        }

        // Each invitation gives the other node a guess at this one's password, so it is
        // rate-limited like a login. That delay is also the only pause of this loop.
        wait_for_turn(&peers.access).await;
        if !is_foreign {
            continue;
        }

        // A node that has agreed is asked again, because a write or a crash may have kept it in its
        // old cluster.
        match invite(address, name, peers).await {
            Ok(()) => has_agreed = true,
            Err(error) if is_refusal(&error) => {
                return Err(format!(
                    "the node at {address} belongs to another cluster, and stays there because \
                     {error}"
                ));
            }
            Err(_) if has_agreed => {}
            // The node is a member without the key.
            Err(error) if error.kind() == PermissionDenied => {
                return found.map_err(String::from);
            }
            Err(error) => return Err(explain_failure(address, &error)),
        }
    }
    Err(format!("the node at {address} has agreed to join, but hasn't restarted: check its log"))
}

/// Whether an error says why a node of another cluster stays there.
fn is_refusal(error: &io::Error) -> bool {
    error.kind() == PermissionDenied
        && released::reason(&error.to_string()) != Some(Reason::NoCommonKey)
}

async fn invite(address: &str, name: &str, peers: &Peers) -> io::Result<()> {
    let hello = peers.hello(LinkClass::Urgent, None);
    let access = &*peers.access;
    let patience = peers.patience(peers.limits.probe_timeout);
    let opened = open(address, &hello, Intent::Invite, access, patience).await;
    let Opened { mut talk, is_proved, .. } = opened.map_err(io::Error::other)?;
    if is_proved {
        return Ok(());
    }

    // A cluster without authentication proves no password, so that no node leaves a cluster with
    // authentication for it.
    let anonymous = Access::default();
    let prover = if access.users().admits_any_node() { &anonymous } else { access };
    // A failed login advises a newcomer to correct its password. Here the leader logs in, so that
    // advice would mislead.
    let explain = |error| if is_refusal(&error) { denied(UNPROVED) } else { error };
    let accepts_no_auth = true;
    let (Step::Done, _) = log_in(&mut talk, prover, accepts_no_auth).await.map_err(explain)? else {
        return Err(out_of_turn());
    };

    talk.send(Step::Invitation(name.to_owned())).await?;
    let Step::Done = talk.receive().await? else { return Err(out_of_turn()) };
    Ok(())
}

/// Answers the invitation of a leader that has no node key in common with this node. If this node
/// agrees, it restarts as a new node.
pub(super) async fn answer(
    talk: &mut Conversation,
    ProvedCaller { hello, source, is_remote, .. }: ProvedCaller<'_>,
    lifecycle: &Handle,
    peers: &Peers,
) -> io::Result<()> {
    let access = &peers.access;
    // Only a member of another cluster can invite.
    if hello.sender.cluster.is_none() || hello.sender.cluster == access.cluster() {
        // Closing the connection with unread bytes could discard the answer.
        talk.receive().await?;
        return talk.fail(NO_COMMON_KEY).await;
    }

    // With authentication, a caller that passes the check has proved a password.
    let is_proved = !access.users().admits_any_node();
    check_caller(talk, access, Passwords::OfCluster).await?;
    talk.send(Step::Done).await?;
    let Step::Invitation(name) = talk.receive().await? else { return Err(out_of_turn()) };

    // Only the applied log shows whether this node's cluster is unused.
    let give_up_at = Instant::now() + APPLY_TIMEOUT;
    while lifecycle.facts().holdings.is_none() && Instant::now() < give_up_at {
        sleep(APPLY_INTERVAL).await;
    }

    let outcome = match must_move(&peers.own(), &name, &hello.sender) {
        Ok(true) => {
            let invitation =
                Invitation { is_proved, adds_machine: is_remote, ..claim(hello, source) };
            consider(invitation, lifecycle, peers)
        }
        Ok(false) => Ok(()),
        Err(reason) => Err(reason),
    };
    talk.send(outcome.map_or_else(Step::Failed, |()| Step::Done)).await
}

/// Checks the names in an invitation. Returns whether this node still has a cluster to leave.
fn must_move(own: &Peer, name: &str, leader: &Peer) -> Result<bool, String> {
    if !name.is_empty() && name != own.name {
        return Err(format!(
            "it is called {:?}, not {name:?}: correct the name or the address",
            own.name
        ));
    }
    // This node has restarted since the leader's last probe.
    if own.cluster.is_none() || own.cluster == leader.cluster {
        return Ok(false);
    }
    if own.name == leader.name {
        let reason = "it has the leader's name: start it with another --id and an empty directory";
        return Err(reason.to_owned());
    }
    Ok(true)
}

/// Takes a link of another cluster as an invitation without a proof.
pub fn note_claim(hello: &Hello, source: IpAddr, lifecycle: &Handle, peers: &Peers) {
    if let (Some(theirs), Some(ours)) = (hello.sender.cluster, peers.access.cluster())
        && theirs != ours
        && hello.to.is_some()
    {
        // The log has the reason for a refusal, and the sender expects no answer.
        let _ = consider(claim(hello, source), lifecycle, peers);
    }
}

/// The invitation of a cluster that has a member at this node's address, and has proved nothing.
fn claim(hello: &Hello, source: IpAddr) -> Invitation {
    let address = parse_join_address(&address::with_host(&hello.sender.client_address, source));
    let address = address.ok().filter(|address| !address.contains(char::is_control));
    Invitation { name: hello.sender.name.clone(), address, is_proved: false, adds_machine: false }
}

/// Lets this node start over for the cluster of an invitation, or logs and returns why it stays.
fn consider(invitation: Invitation, lifecycle: &Handle, peers: &Peers) -> Result<(), String> {
    let sender = format!("node {:?} of another cluster", invitation.name);
    let outcome = if peers.access.has_only_client_ca() && !invitation.is_proved {
        Err("it has --tls-client-ca, and neither a password nor --peer-tls only")
    } else {
        lifecycle.machine().on_invited(lifecycle.facts(), invitation)
    };
    let Err(reason) = outcome else {
        peers.inbox.request_turn();
        return Ok(());
    };

    let problem = format!("expects this node there, but it stays because {reason}");
    peers.log_rate_limited(sender, log::Level::Warn, &problem);
    Err(reason.to_owned())
}
