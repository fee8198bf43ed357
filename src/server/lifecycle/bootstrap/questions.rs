//! The exchanges with the nodes of `--join`: the question which node is at an address, and the
//! offer of a node key.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::raft::{Member, Membership, NodeId};
use crate::replica::group::KeyRing;
use crate::replica::lifecycle::decision::{Answer, Failure};
use crate::replica::peer::{Hello, Intent, JoinStage, JoinState, LinkClass, Step};
use crate::server::lifecycle::handle::Handle;
use crate::server::lifecycle::join::{PROBE_TIMEOUT, find_peer_address};
use crate::server::lifecycle::old_members;
use crate::server::peers::Peers;
use crate::server::peers::auth::enrol::{Passwords, check_caller, log_in};
use crate::server::peers::auth::handshake::{Conversation, denied, out_of_turn, within};
use crate::server::peers::dial::{Opened, explain_failure, open};
use crate::server::peers::names;

/// The number of connections to each port for clients. A load balancer shows itself by passing them
/// to different nodes.
const CONNECTIONS: usize = 3;

/// Maximum time to wait for one step. A node checks the passwords of its callers one by one.
const PATIENCE: Duration = Duration::from_secs(5);

/// A node that a listed address leads to.
struct Reached {
    node: JoinState,
    /// Whether it has proved the node key or the password.
    is_proved: bool,
}

/// Asks all addresses at the same time. The answers have the order of the addresses.
pub async fn survey(
    addresses: &[String],
    lifecycle: &Rc<Handle>,
    peers: &Rc<Peers>,
) -> Vec<Answer> {
    let mut tasks = JoinSet::new();
    for (position, address) in addresses.iter().cloned().enumerate() {
        let lifecycle = Rc::clone(lifecycle);
        let peers = Rc::clone(peers);
        tasks
            .spawn_local(async move { (position, ask_address(address, &lifecycle, &peers).await) });
    }

    let mut answers = tasks.join_all().await;
    answers.sort_by_key(|(position, _)| *position);
    answers.into_iter().map(|(_, answer)| answer).collect()
}

/// Asks every node that an address of `--join` leads to for its identity and its stage. A host name
/// or a load balancer may lead to several.
async fn ask_address(address: String, lifecycle: &Handle, peers: &Peers) -> Answer {
    let mut found = Vec::new();
    let mut errors = Vec::new();
    match within(PATIENCE, names::resolve(&address)).await {
        Ok(sockets) => {
            for socket in BTreeSet::from_iter(sockets).iter().take(Membership::LIMIT) {
                let asked = ask_socket(&socket.to_string(), lifecycle, peers, &mut found).await;
                if let Err(error) = asked {
                    errors.push(error);
                }
            }
        }
        Err(error) => errors.push(error),
    }

    let is_proved = found.iter().all(|reached| reached.is_proved);
    let mut nodes: Vec<_> = found.into_iter().map(|reached| reached.node).collect();
    nodes.sort_by_key(|node| node.node);
    nodes.dedup_by_key(|node| node.node);

    // A node that refuses to talk may hold data. So one refusal outweighs the other answers, unless
    // they have already shown a member of a cluster.
    let is_member = |node: &JoinState| matches!(node.stage, JoinStage::Joined { .. });
    let refusal = errors.iter().find(|error| error.kind() == io::ErrorKind::PermissionDenied);
    let nodes = match refusal {
        Some(error) if !nodes.iter().any(is_member) => {
            Err(Failure::Refused(explain_failure(&address, error)))
        }
        _ if nodes.is_empty() => {
            let error = errors.pop().unwrap_or_else(|| io::ErrorKind::NotFound.into());
            Err(Failure::Silent(explain_failure(&address, &error)))
        }
        _ => Ok(nodes),
    };
    Answer { address, nodes, is_proved }
}

/// Adds the nodes behind one client port to `found`. Each connection to it yields the address of a
/// peer port, at which the node is then asked.
async fn ask_socket(
    socket: &str,
    lifecycle: &Handle,
    peers: &Peers,
    found: &mut Vec<Reached>,
) -> io::Result<()> {
    let mut asked = BTreeSet::new();
    for _ in 0..CONNECTIONS {
        let address = within(PROBE_TIMEOUT, find_peer_address(socket)).await?;
        let is_new = asked.insert(address.clone());
        if !is_new {
            continue;
        }

        // The client port has answered, so a node is there. Any failure at its peer port therefore
        // counts as a refusal, and not as an address that can't be reached.
        let refusal = |error: io::Error| match error.kind() {
            io::ErrorKind::PermissionDenied => error,
            _ => denied(explain_failure(&address, &error)),
        };
        let reached = match ask_node(&address, peers).await.map_err(refusal) {
            // A node that starts from a backup may have no password with which to ask.
            Err(error) if lifecycle.machine().is_restored() => {
                let node = find_harmless(&address, lifecycle, peers).await.ok_or(error)?;
                Reached { node, is_proved: false }
            }
            answer => answer?,
        };
        found.push(reached);
    }
    Ok(())
}

async fn ask_node(address: &str, peers: &Peers) -> io::Result<Reached> {
    let hello = peers.hello(LinkClass::Urgent, None);
    let Opened { mut talk, is_proved, .. } =
        open(address, &hello, Intent::Ask, &peers.access, PATIENCE).await?;

    let (step, is_proved) = if is_proved {
        (talk.receive().await?, true)
    } else {
        let accepts_no_auth = true;
        log_in(&mut talk, &peers.access, accepts_no_auth).await?
    };
    let Step::Standing(node) = step else { return Err(out_of_turn()) };
    Ok(Reached { node, is_proved })
}

/// Recognises an empty node, and the original of a copy, without their password. A restored node
/// needs none, because its users come from the backup.
async fn find_harmless(address: &str, lifecycle: &Handle, peers: &Peers) -> Option<JoinState> {
    if peers.probe_address(address).await.is_ok_and(|peer| peer.cluster.is_none()) {
        return Some(JoinState::default());
    }

    let original = lifecycle.machine().original()?;
    let member = Member {
        name: String::new(),
        client_address: String::new(),
        peer_address: address.to_owned(),
        voter: false,
    };
    let survivor = old_members::ask(original, member).await?;
    let has_leader = false;
    Some(survivor.join_state(original, has_leader))
}

/// Tells a caller the identity and the stage of this node, if the caller has the node key or could
/// be admitted.
pub async fn answer(
    talk: &mut Conversation,
    is_proved: bool,
    lifecycle: &Handle,
    peers: &Peers,
) -> io::Result<()> {
    if !is_proved {
        // A refusal's text is written for the caller, as in "the node's password is wrong". The
        // error returned here goes to this node's log, where that would seem to blame this node's
        // password.
        let checked = check_caller(talk, &peers.access, Passwords::AlsoEdited).await;
        checked.map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => {
                denied("it has this node in --join, but has proved no administrator's password")
            }
            _ => error,
        })?;
    }

    let Hello { sender, peer_address, .. } = peers.hello(LinkClass::Urgent, None);
    // A node without a cluster also sends its `--join` list, which the caller only logs.
    let mut list = String::new();
    if sender.cluster.is_none() {
        list = lifecycle.machine().addresses().join(",").replace(char::is_control, "");
        list.truncate(list.floor_char_boundary(JoinState::TEXT_LIMIT_BYTES));
    }

    let stage = lifecycle.machine().stage(lifecycle.facts());
    let own = JoinState {
        node: sender.node.0,
        name: sender.name,
        client_address: sender.client_address,
        peer_address,
        list,
        stage,
    };
    talk.send(Step::Standing(own)).await
}

/// Offers the node key of a new cluster to one of its voters, and waits until that has stored it.
pub async fn offer(
    (node, address): (NodeId, &str),
    voters: &[u128],
    ring: &KeyRing,
    peers: &Peers,
) -> io::Result<()> {
    let hello = peers.hello(LinkClass::Urgent, Some(node));
    let access = &peers.access;
    let mut talk = open(address, &hello, Intent::Found, access, PATIENCE).await?.talk;

    // A key from an earlier offer doesn't count, because a node may have been given a password
    // since.
    let accepts_no_auth = !ring.is_closed;
    let (Step::Done, _) = log_in(&mut talk, access, accepts_no_auth).await? else {
        return Err(out_of_turn());
    };

    talk.send(Step::Offer(voters.to_vec(), ring.clone())).await?;
    let Step::Done = talk.receive().await? else { return Err(out_of_turn()) };
    Ok(())
}

/// Stores the node key that the bootstrapping node offers, if this node waits for the same voters.
pub async fn consider(
    talk: &mut Conversation,
    hello: &Hello,
    lifecycle: &Handle,
    peers: &Peers,
) -> io::Result<()> {
    let access = &peers.access;
    check_caller(talk, access, Passwords::OfCluster).await?;
    talk.send(Step::Done).await?;
    let Step::Offer(voters, ring) = talk.receive().await? else { return Err(out_of_turn()) };

    let is_valid = hello.to == Some(peers.own().node) && ring.is_demanded && ring.keys.len() == 1;
    let listens_until = lifecycle.machine().listens_until();
    sleep(listens_until.since(lifecycle.facts().now)).await;

    let stored = access.update(|file| {
        if is_valid && lifecycle.machine().agrees(lifecycle.facts(), hello.sender.node, &voters) {
            file.ring = ring.clone();
        }
    });
    // During the write, a node from an earlier bootstrap may have bound this node to its cluster.
    match stored.await {
        Ok(()) if access.cluster().is_none() && access.ring() == ring => {
            talk.send(Step::Done).await
        }
        Ok(()) => talk.fail("it doesn't wait for the same nodes any more").await,
        Err(reason) => talk.fail(&reason).await,
    }
}
