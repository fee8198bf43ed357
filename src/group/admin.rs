//! Requests that change the members, the leader or the format: join, leave, transfer and upgrade.
//!
//! Each request is stored as a goal. In every turn the leader compares the goal with the
//! configuration in use, and takes the next step towards it once the step before is committed. So a
//! request that is sent twice, or that another leader takes over half-way, has the same result. The
//! client gets its reply when the goal is reached.
//!
//! A node becomes a member only after it was found at the address that the request names: a
//! probe asks for its identity first.

use super::core::Core;
use super::messages::Peer;
use super::pending::{OUTCOME_UNKNOWN, PendingRequest, Step, refused};
use super::turn::Output;
use super::upgrade::{UpgradeProgress, upgrade};
use crate::mutants::{self, Mutant};
use crate::raft::{Change, ChangeError, InvalidChange, Member, NodeId, Time};
use crate::request::{ErrorKind, Reply, Request};

const TIMED_OUT: &str = "timed out: check the members and the leader, then retry";

const NO_SUCCESSOR: &str =
    "no other voter can lead now: check that the others run, are in touch and have disk space";

const CANNOT_LEAD: &str =
    "that member can't lead now: it has to be a voter that runs, is in touch and has disk space";

const GIVEN_UP: &str =
    "the transfer was given up, because the other voter didn't take over: retry later";

/// The state that a request asks for.
#[derive(Debug, Clone)]
enum Goal {
    /// The node at this address is a member with this name.
    Member { name: String, peer_address: String, found: Option<Peer>, probe: Option<u64> },
    /// No member has this name or address.
    Absent { name: String, node: Option<NodeId> },
    /// Another voter leads: the one with this name or, without a name, the best candidate.
    Transferred { to: Option<String>, has_started: bool },
    /// The cluster has the newest format. With `check`, it is enough that it could have it.
    Upgraded { check: bool, progress: UpgradeProgress },
}

/// A request that is not finished.
#[derive(Debug, Clone)]
struct Operation {
    pending: PendingRequest,
    goal: Goal,
    /// Why the next step couldn't be taken at the last attempt.
    obstacle: Option<String>,
    /// Whether a step was taken. Then an error must not say that the request had no effect.
    has_effect: bool,
}

impl Operation {
    /// Whether this is a transfer that has started. Another node may lead soon, or already.
    fn is_transferring(&self) -> bool {
        matches!(self.goal, Goal::Transferred { has_started: true, .. })
    }
}

fn no_member(name: &str) -> Step {
    refused(format!("no member is called {name:?}: `cachecli members` lists them"))
}

/// The requests that this leader works on.
#[derive(Debug, Default)]
pub struct Operations(Vec<Operation>);

impl Operations {
    /// The deadline of each request.
    pub fn deadlines(&self) -> impl ExactSizeIterator<Item = Time> {
        self.0.iter().map(|operation| operation.pending.deadline)
    }

    /// Starts to work on a join, leave, transfer or upgrade request, on the leader.
    pub fn start(&mut self, pending: PendingRequest) {
        let goal = match pending.request.clone() {
            Request::Join { name, peer_address } => {
                Goal::Member { name, peer_address, found: None, probe: None }
            }
            Request::Leave { name } => Goal::Absent { name, node: None },
            Request::Transfer { to } => Goal::Transferred { to, has_started: false },
            Request::Upgrade { check } => {
                Goal::Upgraded { check, progress: UpgradeProgress::default() }
            }
            _ => unreachable!("only join, leave, transfer and upgrade requests get here"),
        };
        self.0.push(Operation { pending, goal, obstacle: None, has_effect: false });
    }

    /// Handles the result of a probe. Refuses the join request if no node was found.
    pub fn on_probed(&mut self, core: &mut Core, id: u64, result: Result<Peer, String>) {
        let waits =
            |it: &Operation| matches!(it.goal, Goal::Member { probe, .. } if probe == Some(id));
        let Some(place) = self.0.iter().position(waits) else { return };
        match result {
            Ok(peer) => {
                if let Goal::Member { found, .. } = &mut self.0[place].goal {
                    *found = Some(peer);
                }
            }
            Err(reason) => {
                let operation = self.0.remove(place);
                finish_operation(core, &operation, Reply::Error(ErrorKind::Refused, reason));
            }
        }
    }

    /// Tries to take the next step of each operation, and replies to the finished ones.
    pub fn advance(&mut self, core: &mut Core, now: Time) {
        if !core.leads {
            return;
        }
        for mut operation in std::mem::take(&mut self.0) {
            match take_step(core, now, &mut operation.goal) {
                Step::Finished(reply) => finish_operation(core, &operation, reply),
                step => {
                    operation.has_effect |= matches!(step, Step::Proposed);
                    operation.obstacle =
                        if let Step::Blocked(why) = step { Some(why) } else { None };
                    self.0.push(operation);
                }
            }
        }
    }

    /// Ends the operations, because this node doesn't lead any more. The next leader can start
    /// those anew that had no effect. Transfers that have started stay, until that leader is known.
    pub fn release(&mut self, core: &mut Core) {
        let leader = core.raft.leader();
        for operation in std::mem::take(&mut self.0) {
            if operation.has_effect {
                core.refuse(operation.pending.ticket, ErrorKind::Unknown, OUTCOME_UNKNOWN);
            } else if !operation.is_transferring() {
                core.outputs.push_back(Output::Returned(operation.pending));
            } else if let Some(leader) = leader {
                finish_transfer(core, &operation, leader);
            } else {
                self.0.push(operation);
            }
        }
    }

    /// Ends the operations whose deadline has passed.
    pub fn expire(&mut self, core: &mut Core, now: Time) {
        let is_late = |operation: &mut Operation| operation.pending.deadline <= now;
        let expired: Vec<Operation> = self.0.extract_if(.., is_late).collect();
        for mut operation in expired {
            operation.has_effect |= operation.is_transferring();
            let reason = operation.obstacle.take().unwrap_or_else(|| TIMED_OUT.to_owned());
            finish_operation(core, &operation, Reply::Error(ErrorKind::Refused, reason));
        }
    }
}

/// Replies to a request. If it may have had an effect, an error becomes "outcome unknown".
fn finish_operation(core: &mut Core, operation: &Operation, reply: Reply) {
    let ticket = operation.pending.ticket;
    match reply {
        Reply::Error(..) if operation.has_effect => {
            core.refuse(ticket, ErrorKind::Unknown, OUTCOME_UNKNOWN);
        }
        reply => core.reply(ticket, reply),
    }
}

/// Replies to a transfer that has started, now that `leader` leads.
fn finish_transfer(core: &mut Core, operation: &Operation, leader: NodeId) {
    let leader = core.raft.membership().get(leader).map(|member| member.name.as_str());
    let reply = match &operation.goal {
        Goal::Transferred { to: Some(name), .. } if leader != Some(name) => {
            let leader = leader.map_or("another node".to_owned(), |name| format!("{name:?}"));
            let reason = format!("{leader} became the leader instead of {name:?}: retry later");
            Reply::Error(ErrorKind::Refused, reason)
        }
        _ => Reply::Done,
    };
    core.reply(operation.pending.ticket, reply);
}

fn take_step(core: &mut Core, now: Time, goal: &mut Goal) -> Step {
    match goal {
        Goal::Member { name, peer_address, found: Some(peer), .. } => {
            add_or_update_member(core, now, name, peer_address, peer)
        }
        Goal::Member { peer_address, probe, .. } => {
            probe.get_or_insert_with(|| core.probe(peer_address.clone()));
            Step::Wait
        }
        Goal::Upgraded { check, progress } => upgrade(core, now, *check, progress),
        Goal::Absent { name, node } => remove_member(core, now, name, node),
        Goal::Transferred { to, has_started } => {
            transfer_leadership(core, now, to.as_deref(), has_started)
        }
    }
}

/// Proposes a change of the members.
fn propose_change(core: &mut Core, now: Time, change: &Change) -> Step {
    match core.raft.change_membership(now, change, false) {
        Ok(_) => Step::Proposed,
        Err(ChangeError::Invalid(reason)) => refused(reason.to_string()),
        Err(error @ ChangeError::NoLiveQuorum) => Step::Blocked(error.to_string()),
        // The other errors are temporary: this leader is new, or another change is in progress.
        Err(_) => Step::Wait,
    }
}

/// Finishes an operation whose goal is reached, once the last change is committed.
fn finish_when_committed(core: &Core) -> Step {
    if core.raft.is_changing() { Step::Wait } else { Step::Finished(Reply::Done) }
}

fn add_or_update_member(
    core: &mut Core,
    now: Time,
    name: &str,
    address: &str,
    peer: &Peer,
) -> Step {
    let name = if name.is_empty() { &peer.name } else { name };
    if peer.name != name {
        return refused(format!(
            "the node at {address} is called {:?}, not {name:?}: correct the name or the \
             address",
            peer.name
        ));
    }
    if peer.cluster.is_some() && peer.cluster != core.config.cluster {
        return refused(format!(
            "the node at {address} belongs to another cluster; to bring it here, start it \
             with an empty data directory and --join"
        ));
    }
    if let Some(reason) = peer.program.explain_too_old(name, core.latest_format())
        && !mutants::on(Mutant::OldNodeAdmitted)
    {
        return refused(reason);
    }
    let member = Member {
        name: name.to_owned(),
        peer_address: address.to_owned(),
        client_address: peer.client_address.clone(),
        voter: false,
    };
    let membership = core.raft.membership();
    if let Some(known) = membership.get(peer.node) {
        let is_unchanged = *known == Member { voter: known.voter, ..member.clone() };
        // This node has found itself at a loopback address, which other machines can't use. So
        // the known address stays.
        let is_own_loopback = peer.node == core.raft.id()
            && membership.iter().count() > 1
            && is_loopback(address)
            && !is_loopback(&known.peer_address);
        if is_unchanged || is_own_loopback {
            return finish_when_committed(core);
        }
        let Member { peer_address, client_address, .. } = member;
        let update = Change::UpdateAddresses { node: peer.node, peer_address, client_address };
        return propose_change(core, now, &update);
    }
    // The node was a member, doesn't know that it was removed, and has announced its address. A
    // removed identity can't become a member again.
    if peer.member {
        return refused(format!(
            "the node at {address} was removed from this cluster; to bring it back, start \
             it with an empty data directory and --join"
        ));
    }
    match membership.by_name(name) {
        Some((old, _)) => remove_namesake(core, now, name, old, peer),
        None => propose_change(core, now, &Change::AddLearner(peer.node, member)),
    }
}

/// Removes the member that has the name of a new node. Two machines may have got the same name
/// by mistake. So the member is removed only if it isn't heard from, or if the new node was
/// started with `--rebuild` to replace it.
fn remove_namesake(core: &mut Core, now: Time, name: &str, old: NodeId, peer: &Peer) -> Step {
    if !core.raft.is_settled(now) {
        return Step::Wait;
    }
    let is_own = old == core.raft.id();
    if is_own || (core.raft.heard_lately(old, now) && !peer.rebuild) {
        return refused(format!(
            "a member called {name:?} is alive; choose another --id, or stop that node and \
             start this one with --rebuild"
        ));
    }
    propose_change(core, now, &Change::Remove(old))
}

fn remove_member(core: &mut Core, now: Time, name: &str, target: &mut Option<NodeId>) -> Step {
    let is_meant = |member: &Member| {
        member.name == name || member.peer_address == name || member.client_address == name
    };
    let found = core.raft.membership().iter().find(|(_, member)| is_meant(member));
    // Another node may get the name later, so the node that was found first counts.
    let Some(node) = target.or(found.map(|(node, _)| node)) else { return no_member(name) };
    *target = Some(node);
    if !core.raft.membership().contains(node) {
        finish_when_committed(core)
    } else if node == core.raft.id() {
        hand_over_removal(core, now)
    } else {
        propose_change(core, now, &Change::Remove(node))
    }
}

/// Hands over leadership, because a leader can't remove itself. The next leader will do it.
fn hand_over_removal(core: &mut Core, now: Time) -> Step {
    if core.raft.membership().voters().count() == 1 {
        return refused(InvalidChange::LastVoter.to_string());
    }
    if !core.raft.is_transferring() {
        let Some(successor) = core.raft.successor(now) else {
            return Step::Blocked(NO_SUCCESSOR.to_owned());
        };
        core.raft.transfer_leadership(now, successor);
    }
    Step::Wait
}

fn transfer_leadership(
    core: &mut Core,
    now: Time,
    to: Option<&str>,
    has_started: &mut bool,
) -> Step {
    if *has_started {
        return if core.raft.is_transferring() { Step::Wait } else { refused(GIVEN_UP) };
    }
    let successor = match to {
        None => core.raft.successor(now),
        Some(name) => match core.raft.membership().by_name(name) {
            Some((node, _)) if node == core.raft.id() => return Step::Finished(Reply::Done),
            Some((node, _)) => Some(node),
            None => return no_member(name),
        },
    };
    let Some(node) = successor else { return refused(NO_SUCCESSOR) };
    *has_started = core.raft.transfer_leadership(now, node);
    if *has_started { Step::Wait } else { refused(CANNOT_LEAD) }
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("127.") || address.starts_with("[::1]")
}
