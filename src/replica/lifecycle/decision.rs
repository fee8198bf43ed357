//! Decides from the answers of all `--join` addresses what a node does. These are pure functions.
//!
//! | an empty node finds | it decides |
//! |---|---|
//! | itself and other nodes, all empty and all waiting for the same nodes | The node with the smallest identity creates the cluster. All are voters from the first entry, so no write is acknowledged before a majority stores it. |
//! | members of one cluster | It joins that cluster. |
//! | members of two clusters | It joins neither. |
//! | a silent address, and no cluster | It waits, because that node may hold the data. |
//! | an address that leads to several nodes, or two that lead to one node | It waits. Such a list can only join a cluster. |
//! | only itself, only other nodes, or a node that may not bootstrap | It waits for a cluster, and creates none. |
//! | a restored node | It waits for that node's cluster. |
//!
//! A member that was never written to moves to the cluster that it finds. So does a node whose cluster's
//! creator lost its disk before any other node had the first entry.
//!
//! A restored node gives up for good once another cluster has had a leader for a second. An old cluster
//! that requires authentication doesn't show its leader, so it is assumed to have one while most of its
//! voters answer. A listed node that has data and refuses the password may have a leader too.

mod restoring;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::raft::{Change, ClusterId, InvalidChange, Member, Membership, NodeId};
use crate::replica::peer::{JoinStage, JoinState};
use crate::request::warnings::{self, Warning};
use crate::util::address;
pub(crate) use restoring::{Restored, Restoring, Sightings};

/// The time for which a call from another cluster delays a bootstrap. A restored node waits equally
/// long for an address that doesn't answer.
pub(crate) const HOLD_FOR: Duration = Duration::from_secs(10);

/// The node that decides.
#[derive(Debug, Clone, Copy)]
pub struct Own {
    /// Its identity.
    pub node: u128,
    /// Whether it may take part in bootstrapping a cluster.
    pub is_willing: bool,
    /// Whether it is new and joins as a read replica, so that the others bootstrap without it.
    pub is_read_replica: bool,
    /// Whether it has a password, so that other nodes have to prove that they know it too.
    pub is_closed: bool,
}

/// The result of asking one address of the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The address, as the list has it.
    pub address: String,
    /// The different nodes that it leads to, at least one, or why there is none.
    pub nodes: Result<Vec<JoinState>, Failure>,
    /// Whether all these nodes have proved the password or the node key.
    pub is_proved: bool,
}

/// The reason why an address has no answer, as a sentence that names the address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The address can't be reached.
    Silent(String),
    /// A node is there, but it doesn't talk to this one. It may hold data.
    Refused(String),
}

/// The next step of a node without a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// It proposes a new cluster to these voters, and bootstraps it if all agree.
    Found(Membership),
    /// It would agree to another node's bootstrap, and waits for other nodes for this reason.
    Agree(String),
    /// It asks to join at these addresses, which lead to one cluster.
    Join(Vec<String>),
    /// The list doesn't name this node, so the node asks every address to let it join.
    Unlisted,
    /// It can do nothing, for this reason.
    Wait(String),
}

/// Returns the next step of a node without a cluster, and the stage that it tells the others.
/// `without` has the addresses that an operator has told this node to leave out. `caller` describes
/// a member of a cluster that has called this node recently.
pub fn decide(
    own: Own,
    answers: &[Answer],
    without: &[String],
    caller: Option<&str>,
) -> (Decision, JoinStage) {
    if own.is_read_replica {
        return (
            join(answers).unwrap_or_else(|| await_voters(own, answers)),
            JoinStage::ReadReplica,
        );
    }

    let candidates = match join(answers) {
        Some(decision) => Err(decision),
        None => initial_voters(own, answers, without, caller),
    };
    let (decision, voters) = match candidates {
        Ok(members) => {
            let voters: Vec<_> = members.voters().map(|node| node.0).collect();
            let decision = await_peers(own, answers, &voters).unwrap_or(Decision::Found(members));
            (decision, voters)
        }
        Err(decision) => (decision, Vec::new()),
    };

    if !own.is_willing {
        return (decision, JoinStage::Unwilling);
    }
    (decision, JoinStage::Waiting { voters, is_forced: !without.is_empty() })
}

/// Returns an address of `without` at which a node is found. That ends the permission to leave it
/// out, because it may hold data by the time that it falls silent again.
pub fn first_present<'a>(answers: &'a [Answer], without: &[String]) -> Option<&'a String> {
    let present = answers.iter().filter(|answer| !matches!(answer.nodes, Err(Failure::Silent(_))));
    present.map(|answer| &answer.address).find(|address| without.contains(address))
}

/// Whether a node at this stage agrees to the new cluster that the node `sender` offers to
/// bootstrap.
pub fn agrees(stage: &JoinStage, sender: u128, offered: &[u128]) -> bool {
    matches!(stage, JoinStage::Waiting { voters, .. } if voters == offered)
        && offered.first() == Some(&sender)
}

/// Returns each node that has answered, with its address in the list.
fn nodes(answers: &[Answer]) -> impl Iterator<Item = (&Answer, &JoinState)> {
    answers.iter().flat_map(|answer| answer.nodes.iter().flatten().map(move |node| (answer, node)))
}

/// Whether this node has answered at one of the addresses.
fn is_listed(own: Own, answers: &[Answer]) -> bool {
    nodes(answers).any(|(_, node)| node.node == own.node)
}

fn addresses<'a>(answers: impl IntoIterator<Item = &'a Answer>) -> String {
    answers.into_iter().map(|answer| &answer.address[..]).collect::<Vec<_>>().join(",")
}

fn refusal(answers: &[Answer]) -> Option<&String> {
    answers.iter().find_map(|answer| match &answer.nodes {
        Err(Failure::Refused(reason)) => Some(reason),
        _ => None,
    })
}

/// Returns the decision if any listed node belongs to a cluster.
fn join(answers: &[Answer]) -> Option<Decision> {
    let mut clusters = BTreeMap::new();
    let mut with_leader = Vec::new();
    for (answer, node) in nodes(answers) {
        if let JoinStage::Joined { cluster, has_leader, .. } = node.stage {
            clusters.entry(cluster).or_insert(&answer.address);
            if has_leader {
                with_leader.push(answer.address.clone());
            }
        }
    }
    with_leader.dedup();

    let describe = |(id, address)| format!("{address} belongs to cluster {}", ClusterId(id));
    let found: Vec<_> = clusters.into_iter().map(describe).collect();
    Some(match &found[..] {
        [] => return None,
        [_] if !with_leader.is_empty() => Decision::Join(with_leader),
        [only] => Decision::Wait(format!(
            "{only}, which has no majority: start its members; if most are lost permanently, \
             run `cached recover --unsafe-new-cluster --data-dir DIR` on one that is left"
        )),
        _ => Decision::Wait(format!(
            "{}, so this node joins neither: name only one cluster in --join",
            found.join(" and ")
        )),
    })
}

/// Returns the decision of a read replica while no listed node belongs to a cluster.
fn await_voters(own: Own, answers: &[Answer]) -> Decision {
    if !is_listed(own, answers) {
        return Decision::Unlisted;
    }

    let reason =
        "this read replica joins once the other nodes of --join have a cluster: start them";
    Decision::Wait(refusal(answers).map_or(reason, String::as_str).to_owned())
}

/// Returns the voters with which this node would bootstrap a cluster, or why it wouldn't. `without`
/// and `caller` are those of [`decide`].
fn initial_voters(
    own: Own,
    answers: &[Answer],
    without: &[String],
    caller: Option<&str>,
) -> Result<Membership, Decision> {
    if !is_listed(own, answers) {
        return Err(Decision::Unlisted);
    }

    // A recent call from a member of an existing cluster delays the bootstrap. The advice on joining
    // that cluster depends on whether a listed node has refused this one, because that node may be
    // the caller.
    let how_to_join = match refusal(answers) {
        Some(reason) => format!("have that address in --join, and mend this: {reason}"),
        None => "add that address to --join unless it is there".to_owned(),
    };
    if let Some(reason) = called(caller, &how_to_join).or_else(|| find_problem(own, answers)) {
        return Err(Decision::Wait(reason));
    }

    // Read replicas don't vote, so they are left out before a majority of the list is counted. An
    // address that doesn't answer stays in, because it may be a voter's.
    let is_read_replica = |answer: &Answer| {
        answer.nodes.iter().flatten().any(|node| node.stage == JoinStage::ReadReplica)
    };
    let of_voters = answers.iter().filter(|answer| !is_read_replica(answer));
    let answers = &Vec::from_iter(of_voters.cloned());
    if let Some(reason) = silence(answers, without) {
        return Err(Decision::Wait(reason));
    }

    // The ordinary changes of membership build the result, so that their checks apply here too.
    let add = |voters: Membership, (answer, node): (&Answer, &JoinState)| {
        let member = Member {
            name: node.name.clone(),
            peer_address: address::with_host_of(&node.peer_address, &answer.address),
            client_address: address::with_host_of(&node.client_address, &answer.address),
            voter: false,
        };
        let node = NodeId(node.node);
        voters.with(&Change::AddLearner(node, member))?.with(&Change::Promote(node))
    };

    nodes(answers).try_fold(Membership::default(), add).map_err(|error| {
        Decision::Wait(match error {
            InvalidChange::NameTaken(name) => {
                format!("two nodes of --join are called {name:?}: restart one with another --id")
            }
            other => format!("{other}: correct --join"),
        })
    })
}

/// Delays the bootstrap while another cluster calls, because the list may name only those of its
/// members that have lost their data.
fn called(caller: Option<&str>, way_in: &str) -> Option<String> {
    let caller = caller?;
    Some(format!(
        "{caller} contacts this node. To join that cluster, {way_in}; to bootstrap a new one, \
         restart its nodes without this address in --join, or stop them permanently, and wait \
         {HOLD_FOR:?}"
    ))
}

/// Returns what is wrong with the list or with one of its nodes, apart from silence.
fn find_problem(own: Own, answers: &[Answer]) -> Option<String> {
    const UNWILLING: &str = "won't bootstrap a cluster, because it has --bootstrap never, lacks \
        its password or is being rebuilt";

    let mut seen = BTreeMap::new();
    for (answer, node) in nodes(answers) {
        let address = &answer.address;
        if let Ok([first, second, ..]) = answer.nodes.as_deref() {
            return Some(format!(
                "{address} leads to several nodes, {:?} and {:?}: give each its own address in \
                 --join",
                first.name, second.name
            ));
        }
        let earlier_address = seen.insert(node.node, address);
        if let Some(other) = earlier_address {
            return Some(format!(
                "{other} and {address} lead to the same node, or to copies of one data \
                 directory: name each node once in --join"
            ));
        }
        if matches!(node.stage, JoinStage::Restored { .. }) {
            return Some(format!(
                "{address} will bootstrap the cluster from restored data; see its log"
            ));
        }
        if own.is_closed && !answer.is_proved {
            return Some(format!("{address} has no password: give all nodes the same one"));
        }
    }

    if answers.len() == 1 {
        return Some(
            "--join names only this node, which may have lost its disk: name the other nodes too, \
             or bootstrap a cluster alone with an empty data directory, a loopback peer address \
             and no --join"
                .to_owned(),
        );
    }
    if let Some(reason) = refusal(answers) {
        return Some(reason.clone());
    }
    if !own.is_willing {
        return Some(format!(
            "no member of a cluster answers at --join, and this node {UNWILLING}"
        ));
    }

    let (unwilling, _) = nodes(answers).find(|(_, node)| node.stage == JoinStage::Unwilling)?;
    Some(format!("{} {UNWILLING}", unwilling.address))
}

/// Names the addresses that don't answer, unless an operator has told this node or another listed
/// one to leave them out. Most of the list has to remain, so that two separate parts of it can't
/// each bootstrap a cluster.
fn silence(answers: &[Answer], without: &[String]) -> Option<String> {
    let mut silent = Vec::new();
    let mut reasons = Vec::new();
    for answer in answers {
        if let Err(Failure::Silent(reason)) = &answer.nodes {
            silent.push(answer);
            reasons.push(&reason[..]);
        }
    }
    let reasons = reasons.join("; ");

    if 2 * silent.len() >= answers.len() {
        return Some(format!(
            "{reasons}; start every node of --join; even `cachecli bootstrap` needs most nodes"
        ));
    }

    // The operator tells only one node to leave addresses out. The other nodes follow that one if
    // it waits for exactly the nodes that answer here.
    let present: BTreeSet<_> = nodes(answers).map(|(_, node)| node.node).collect();
    let is_forced_elsewhere = nodes(answers).any(|(_, node)| {
        matches!(&node.stage, JoinStage::Waiting { voters, is_forced: true } if present.iter().eq(voters))
    });
    if is_forced_elsewhere || silent.iter().all(|answer| without.contains(&answer.address)) {
        return None;
    }

    Some(format!(
        "{reasons}; start every node of --join, or, only if the missing ones never held data, \
         run `cachecli bootstrap --without {}`",
        addresses(silent)
    ))
}

/// Returns why this node doesn't bootstrap a cluster of these voters, if there is a reason.
fn await_peers(own: Own, answers: &[Answer], expected: &[u128]) -> Option<Decision> {
    let mut unready = None;
    for (answer, node) in nodes(answers).filter(|(_, node)| node.node != own.node) {
        let JoinStage::Waiting { voters, .. } = &node.stage else { continue };
        let address = &answer.address;
        let ours = addresses(answers);
        let theirs = &node.list;
        let lists = format!("it has --join {theirs}, and this node has --join {ours}");

        if voters.is_empty() {
            unready = Some(format!("{address} isn't ready, and its log says why; {lists}"));
        } else if voters != expected {
            return Some(Decision::Wait(format!(
                "{address} waits for other nodes: {lists}; give all nodes the same list"
            )));
        }
    }
    if let Some(reason) = unready {
        return Some(Decision::Agree(reason));
    }

    // The voter with the smallest identity bootstraps the cluster.
    let first = *expected.first()?;
    if first == own.node {
        return None;
    }
    let (answer, _) = nodes(answers).find(|(_, node)| node.node == first)?;
    Some(Decision::Agree(format!("{} will bootstrap the cluster; see its log", answer.address)))
}

/// The data that a node holds as a member of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holdings {
    /// It has never stored a log entry.
    Nothing,
    /// It is the only member, and no client has ever written.
    UnusedCluster,
    /// It has data or other members.
    Data,
}

/// The next step of a node that belongs to a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Review {
    /// It stays in its cluster.
    Stay,
    /// It stays, with this warning.
    Warn(Warning),
    /// It sets its directory aside and starts as a new node, for this reason.
    StartOver(String),
}

/// Decides whether a node that belongs to `cluster` stays in it. It starts over only if it has no
/// data to lose. It must have asked for the answers after it joined, because earlier ones may be
/// from before the bootstrapping node had a log.
pub fn review(own: Own, cluster: u128, holdings: Holdings, answers: &[Answer]) -> Review {
    // The node that bootstrapped the cluster may have lost its disk before any other voter had the
    // first entry.
    let has_log = |node: &JoinState| match node.stage {
        JoinStage::Joined { cluster: theirs, has_log, .. } => has_log && theirs == cluster,
        _ => false,
    };
    let is_abandoned = answers.len() > 1
        && answers.iter().all(|answer| answer.nodes.is_ok())
        && is_listed(own, answers)
        && !nodes(answers).any(|(_, node)| has_log(node));
    if holdings == Holdings::Nothing && own.is_willing && is_abandoned {
        return Review::StartOver(
            "no node of --join has the first entry of its cluster".to_owned(),
        );
    }

    let foreign = nodes(answers).find_map(|(answer, node)| match node.stage {
        JoinStage::Joined { cluster: theirs, .. } if theirs != cluster => Some((answer, theirs)),
        _ => None,
    });
    if let Some((answer, theirs)) = foreign {
        let found = format!("{} belongs to another cluster, {}", answer.address, ClusterId(theirs));
        // A node with a password moves only to a cluster that has proved to know it.
        let is_trusted = answer.is_proved || !own.is_closed;
        if holdings == Holdings::UnusedCluster && is_trusted {
            return Review::StartOver(format!("{found}, and this one was never written to"));
        }
        return Review::Warn(warnings::join_names_other_cluster(
            &answer.address,
            ClusterId(theirs),
        ));
    }

    if holdings == Holdings::UnusedCluster
        && let Some(reason) = refusal(answers)
    {
        return Review::Warn(warnings::join_refused(reason));
    }
    Review::Stay
}
