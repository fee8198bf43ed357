//! Both sides of the question whether a node may set its data aside.
//!
//! The node asks on the port for nodes, as a newcomer would, because its own group may not run,
//! or may belong to another cluster. The member passes the question on to its leader.
//!
//! So `--rebuild` also moves a node to the cluster that its `--join` names. That is refused if this
//! cluster is at the address of one of the node's own peers, which may just have lost its disk.

use std::io;
use std::time::Duration;

use tokio::task::spawn_blocking;

use super::join::{PROBE_TIMEOUT, find_peer_address};
use super::old_members;
use crate::raft::{ClusterId, Member};
use crate::replica::group::Peer;
use crate::replica::peer::{Hello, Intent, LinkClass, Step};
use crate::request::{MemberInfo, RebuildReason, Reply, Request};
use crate::server::disk::rebuilt;
use crate::server::disk::set_aside::ROLE;
use crate::server::peers::Peers;
use crate::server::peers::auth::access::Access;
use crate::server::peers::auth::enrol::{Passwords, check_caller, log_in};
use crate::server::peers::auth::handshake::{Conversation, denied, out_of_turn, within};
use crate::server::peers::dial::{Opened, explain_failure, open};
use crate::server::peers::names;
use crate::util::address::is_known_as;

/// Maximum time to wait for one step. The leader may need its request timeout.
const PATIENCE: Duration = Duration::from_secs(10);

/// Asks at the addresses that the operator has `named`, and then at those of the members that this
/// node remembers, until a leader agrees. The error says why none has.
pub async fn ask(
    named: &[String],
    remembered: &[String],
    own: &Peer,
    reason: RebuildReason,
    access: &Access,
) -> Result<(), String> {
    let mut failures = Vec::new();
    let only_remembered = remembered.iter().filter(|address| !named.contains(address));
    for address in named.iter().chain(only_remembered) {
        // A cluster without authentication can prove nothing, so its approval counts only if the
        // operator has named it.
        let accepts_no_auth =
            named.contains(address) && reason != RebuildReason::Damaged && !access.ring().is_closed;
        match ask_at(address, remembered, own, reason, access, accepts_no_auth).await {
            Ok(()) => return Ok(()),
            Err(error) => failures.push(explain_failure(address, &error)),
        }
    }
    Err(failures.join("; "))
}

/// Asks the node with this address for clients to approve the rebuild. `remembered` has the client
/// addresses of the members that this node knew. With `accepts_no_auth`, an approval counts even if
/// the other node proves neither the node key nor the password.
async fn ask_at(
    address: &str,
    remembered: &[String],
    own: &Peer,
    reason: RebuildReason,
    access: &Access,
    accepts_no_auth: bool,
) -> io::Result<()> {
    let peer_address = within(PROBE_TIMEOUT, find_peer_address(address)).await?;
    let hello = Hello {
        class: LinkClass::Urgent,
        sender: own.clone(),
        peer_address: String::new(),
        to: None,
    };
    let Opened { mut talk, is_proved, .. } =
        open(&peer_address, &hello, Intent::Rebuild, access, PATIENCE).await?;
    if !is_proved {
        if reason == RebuildReason::Damaged {
            return Err(denied("it hasn't proved the node key"));
        }
        if has_left(address, &peer_address, remembered, access).await {
            return Err(denied(
                "it was a member of this node's cluster, and has another one now: if that was \
                 restored or recovered, give this node an empty data directory; if it is empty \
                 because that node has lost its disk, rebuild it instead",
            ));
        }
        let (Step::Done, _) = log_in(&mut talk, access, accepts_no_auth).await? else {
            return Err(out_of_turn());
        };
    }

    talk.send(Step::Rebuild(reason)).await?;
    let mut answer = talk.receive().await?;
    if let Step::Role(is_read_replica) = answer {
        store_role(is_read_replica, own, access).await?;
        talk.send(Step::Done).await?;
        answer = talk.receive().await?;
    }
    if answer == Step::Done { Ok(()) } else { Err(out_of_turn()) }
}

/// Stores the role in which this node joins again after the rebuild.
async fn store_role(is_read_replica: bool, own: &Peer, access: &Access) -> io::Result<()> {
    let dir = access.disk.as_ref().ok_or(io::ErrorKind::NotFound)?.root().to_owned();
    // A voter that would join as one anyway needs no note, so its directory can be renamed.
    let needs_note = is_read_replica || own.read_replica || dir.join(ROLE).exists();
    if !needs_note {
        return Ok(());
    }

    // A full disk must not prevent the rebuild. The flag then decides the role.
    let written = spawn_blocking(move || rebuilt::note_role(&dir, is_read_replica)).await?;
    if let Err(error) = written {
        log::warn!("{}: cannot note the role for the rebuild: {error}", own.name);
    }
    Ok(())
}

/// Whether another cluster answers in the place of a member. That member may have lost its disk and
/// bootstrapped an empty cluster, whose leader would approve the loss of all other copies.
pub async fn has_left(
    address: &str,
    peer_address: &str,
    members: &[String],
    access: &Access,
) -> bool {
    if members.is_empty() {
        return false;
    }

    let resolve = async |address: &str| names::resolve(address).await.unwrap_or_default();
    let asked = resolve(address).await;
    let mut was_member = false;
    for member in members {
        was_member |=
            member == address || resolve(member).await.iter().any(|socket| asked.contains(socket));
    }
    if !was_member {
        return false;
    }

    let member = Member {
        name: String::new(),
        peer_address: peer_address.to_owned(),
        client_address: address.to_owned(),
        voter: true,
    };
    old_members::ask(ClusterId(access.ring().cluster), member).await.is_none()
}

/// The member's side: passes a request for a rebuild on to the leader, and sends its decision back.
/// The caller has to prove the node key, or pass the check of a newcomer.
pub async fn answer(
    talk: &mut Conversation,
    hello: &Hello,
    is_proved: bool,
    peers: &Peers,
) -> io::Result<()> {
    let access = &peers.access;
    if !is_proved {
        check_caller(talk, access, Passwords::OfCluster).await?;
        // The check has used this node's users, which may be out of date. It counts only if they
        // are still the same after a catch-up.
        let checked = access.users().hash();
        let has_caught_up = access.requests.catch_up().await;
        if !has_caught_up || access.users().hash() != checked {
            return talk.send(Step::Failed(NO_LEADER.to_owned())).await;
        }
        talk.send(Step::Done).await?;
    }
    let Step::Rebuild(reason) = talk.receive().await? else { return Err(out_of_turn()) };

    // The caller may run on a copy of a live member's directory. The leader would then remove that
    // member, and so stop the process instance that the cluster has admitted.
    if let Err(refusal) = peers.admit_run(&hello.sender).await {
        let advice = format!("{refusal}: stop that one first, or make this one a node of its own");
        return talk.send(Step::Failed(advice)).await;
    }
    let has_caught_up = access.requests.catch_up().await;
    if !has_caught_up {
        return talk.send(Step::Failed(NO_LEADER.to_owned())).await;
    }

    // A caller that still runs as a member is removed when the leader approves. Before that, it has
    // to store whether it is a read replica, so that it joins again in the same role.
    if let RebuildReason::Unwanted(node) = reason
        && let Some(is_read_replica) = role_of(node, access).await
    {
        talk.send(Step::Role(is_read_replica)).await?;
        let Step::Done = talk.receive().await? else { return Err(out_of_turn()) };
    }

    // The leader decides by the name alone, so a repair also needs the caller to be that member.
    let request = Request::Rebuild { name: hello.sender.name.clone(), reason };
    let reply = access.requests.call(request).await;
    let is_repair = reason == RebuildReason::Damaged;
    let checked = if is_repair { check_member(&hello.sender, access).await } else { Ok(()) };
    let outcome = checked.and(done(reply));
    talk.send(outcome.map_or_else(Step::Failed, |()| Step::Done)).await
}

/// Whether a node is a read replica. `None` if it isn't a member.
async fn role_of(node: u128, access: &Access) -> Option<bool> {
    let lists = async |request| match access.requests.call(request).await {
        Reply::Members(members) => members.iter().any(|member| member.node == node),
        _ => false,
    };

    // A removal between these two questions must not make a read replica look like a voter.
    let is_read_replica = lists(Request::ReadReplicas).await;
    let is_member = lists(Request::Members).await;
    is_member.then_some(is_read_replica)
}

/// Checks that a damaged node is the member of its name, about which the leader has just decided.
/// A removed identity never returns, so a node that is this member now was it then, too.
async fn check_member(node: &Peer, access: &Access) -> Result<(), String> {
    let is_current = access.requests.catch_up().await;
    let status = match access.requests.call(Request::Status).await {
        Reply::Status(status) if is_current => status,
        _ => return Err(NO_LEADER.to_owned()),
    };

    // A node that has lost its identity sends a random one.
    let is_same = |member: &MemberInfo| match node.member {
        true => member.node == node.node.0,
        false => is_known_as(&node.client_address, &member.client_address),
    };
    let named = || status.members.iter().filter(|member| member.name == node.name);
    if named().any(is_same) {
        return Ok(());
    }

    match named().next() {
        Some(other) => Err(format!(
            "the member {:?} is another node, at {}, which --rebuild would replace while it is \
             down; if it has replaced this node, leave this one stopped",
            other.name, other.client_address
        )),
        None => Err(format!("no member is called {:?}: `cachecli members` lists them", node.name)),
    }
}

const NO_LEADER: &str = "it has no leader";

fn done(reply: Reply) -> Result<(), String> {
    if let Reply::Error(_, reason) = reply { Err(reason) } else { Ok(()) }
}
