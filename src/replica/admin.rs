//! Requests that change the members, the leader or the format: join, leave, transfer and upgrade.
//!
//! Each request is stored as a goal. In every turn the leader compares the goal with the
//! configuration in use, and takes the next step towards it once the step before is committed. So a
//! request that is sent twice, or that another leader takes over half-way, has the same result. The
//! client gets its reply when the goal is reached.
//!
//! A node becomes a member only after it was found at the address that the request names: a
//! [`Probe`] asks for its identity first.

use super::dispatch::OUTCOME_UNKNOWN;
use super::pending::PendingRequest;
use super::replica::Replica;
use super::upgrade::UpgradeProgress;
use super::{Peer, Probe};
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
pub(super) struct Operation {
    pub pending: PendingRequest,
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

/// The result of trying the next step of an operation.
pub(super) enum Step {
    /// The step can't be taken yet.
    Wait,
    /// The step is in the log. The next one has to wait until it is committed.
    Proposed,
    /// The step can't be taken, for this reason. That may change.
    Blocked(String),
    /// The goal is reached, or it can't be reached.
    Finished(Reply),
}

pub(super) fn refused(reason: impl Into<String>) -> Step {
    Step::Finished(Reply::Error(ErrorKind::Refused, reason.into()))
}

fn no_member(name: &str) -> Step {
    refused(format!("no member is called {name:?}: `cachecli members` lists them"))
}

impl Replica {
    /// Starts to work on a join, leave, transfer or upgrade request, on the leader.
    pub(super) fn start_operation(&mut self, pending: PendingRequest) {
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
        self.queues.operations.push(Operation { pending, goal, obstacle: None, has_effect: false });
    }

    /// Asks for the identity of the node at an address. Returns the id of the probe.
    pub(super) fn probe(&mut self, address: String) -> u64 {
        self.peers.last_probe += 1;
        self.out.probes.push(Probe { id: self.peers.last_probe, address });
        self.peers.last_probe
    }

    /// Handles the result of a probe. Refuses the join request if no node was found.
    pub(super) fn on_probed(&mut self, id: u64, result: Result<Peer, String>) {
        let waits = |operation: &Operation| matches!(operation.goal, Goal::Member { probe: Some(probe), .. } if probe == id);
        let Some(place) = self.queues.operations.iter().position(waits) else { return };
        match result {
            Ok(peer) => {
                if let Goal::Member { found, .. } = &mut self.queues.operations[place].goal {
                    *found = Some(peer);
                }
            }
            Err(reason) => {
                let operation = self.queues.operations.remove(place);
                self.finish_operation(&operation, Reply::Error(ErrorKind::Refused, reason));
            }
        }
    }

    /// Tries to take the next step of each operation, and replies to the finished ones.
    pub(super) fn advance_operations(&mut self, now: Time) {
        if !self.leads {
            return;
        }
        for mut operation in std::mem::take(&mut self.queues.operations) {
            match self.take_step(now, &mut operation.goal) {
                Step::Finished(reply) => self.finish_operation(&operation, reply),
                step => {
                    operation.has_effect |= matches!(step, Step::Proposed);
                    operation.obstacle =
                        if let Step::Blocked(why) = step { Some(why) } else { None };
                    self.queues.operations.push(operation);
                }
            }
        }
    }

    /// Replies to a request. If it may have had an effect, an error becomes "outcome unknown".
    fn finish_operation(&mut self, operation: &Operation, reply: Reply) {
        let ticket = operation.pending.ticket;
        match reply {
            Reply::Error(..) if operation.has_effect => {
                self.refuse(ticket, ErrorKind::Unknown, OUTCOME_UNKNOWN);
            }
            reply => self.reply(ticket, reply),
        }
    }

    /// Ends the operations, because this node doesn't lead any more. The next leader can start
    /// those anew that had no effect. Transfers that have started stay, until that leader is known.
    pub(super) fn release_operations(&mut self) {
        let leader = self.raft.leader();
        for operation in std::mem::take(&mut self.queues.operations) {
            if operation.has_effect {
                self.refuse(operation.pending.ticket, ErrorKind::Unknown, OUTCOME_UNKNOWN);
            } else if !operation.is_transferring() {
                self.pass_on(operation.pending);
            } else if let Some(leader) = leader {
                self.finish_transfer(&operation, leader);
            } else {
                self.queues.operations.push(operation);
            }
        }
    }

    /// Replies to a transfer that has started, now that `leader` leads.
    fn finish_transfer(&mut self, operation: &Operation, leader: NodeId) {
        let leader = self.raft.membership().get(leader).map(|member| member.name.as_str());
        let reply = match &operation.goal {
            Goal::Transferred { to: Some(name), .. } if leader != Some(name) => {
                let leader = leader.map_or("another node".to_owned(), |name| format!("{name:?}"));
                let reason = format!("{leader} became the leader instead of {name:?}: retry later");
                Reply::Error(ErrorKind::Refused, reason)
            }
            _ => Reply::Done,
        };
        self.reply(operation.pending.ticket, reply);
    }

    /// Ends the operations whose deadline has passed.
    pub(super) fn expire_operations(&mut self, now: Time) {
        let is_late = |operation: &mut Operation| operation.pending.deadline <= now;
        let expired: Vec<Operation> = self.queues.operations.extract_if(.., is_late).collect();
        for mut operation in expired {
            operation.has_effect |= operation.is_transferring();
            let reason = operation.obstacle.take().unwrap_or_else(|| TIMED_OUT.to_owned());
            self.finish_operation(&operation, Reply::Error(ErrorKind::Refused, reason));
        }
    }

    fn take_step(&mut self, now: Time, goal: &mut Goal) -> Step {
        match goal {
            Goal::Member { name, peer_address, found: Some(peer), .. } => {
                self.add_or_update_member(now, name, peer_address, peer)
            }
            Goal::Member { peer_address, probe, .. } => {
                probe.get_or_insert_with(|| self.probe(peer_address.clone()));
                Step::Wait
            }
            Goal::Upgraded { check, progress } => self.upgrade(now, *check, progress),
            Goal::Absent { name, node } => self.remove_member(now, name, node),
            Goal::Transferred { to, has_started } => {
                self.transfer_leadership(now, to.as_deref(), has_started)
            }
        }
    }

    /// Proposes a change of the members.
    fn propose_change(&mut self, now: Time, change: &Change) -> Step {
        match self.raft.change_membership(now, change, false) {
            Ok(_) => Step::Proposed,
            Err(ChangeError::Invalid(reason)) => refused(reason.to_string()),
            Err(error @ ChangeError::NoLiveQuorum) => Step::Blocked(error.to_string()),
            // The other errors are temporary: this leader is new, or another change is in progress.
            Err(_) => Step::Wait,
        }
    }

    /// Finishes an operation whose goal is reached, once the last change is committed.
    fn finish_when_committed(&self) -> Step {
        if self.raft.is_changing() { Step::Wait } else { Step::Finished(Reply::Done) }
    }

    fn add_or_update_member(&mut self, now: Time, name: &str, address: &str, peer: &Peer) -> Step {
        let name = if name.is_empty() { &peer.name } else { name };
        if peer.name != name {
            return refused(format!(
                "the node at {address} is called {:?}, not {name:?}: correct the name or the \
                 address",
                peer.name
            ));
        }
        if peer.cluster.is_some() && peer.cluster != self.config.cluster {
            return refused(format!(
                "the node at {address} belongs to another cluster; to bring it here, start it \
                 with an empty data directory and --join"
            ));
        }
        if let Some(reason) = peer.program.explain_too_old(name, self.latest_format())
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
        let membership = self.raft.membership();
        if let Some(known) = membership.get(peer.node) {
            let is_unchanged = *known == Member { voter: known.voter, ..member.clone() };
            // This node has found itself at a loopback address, which other machines can't use. So
            // the known address stays.
            let is_own_loopback = peer.node == self.raft.id()
                && membership.iter().count() > 1
                && is_loopback(address)
                && !is_loopback(&known.peer_address);
            if is_unchanged || is_own_loopback {
                return self.finish_when_committed();
            }
            let Member { peer_address, client_address, .. } = member;
            let update = Change::UpdateAddresses { node: peer.node, peer_address, client_address };
            return self.propose_change(now, &update);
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
            Some((old, _)) => self.remove_namesake(now, name, old, peer),
            None => self.propose_change(now, &Change::AddLearner(peer.node, member)),
        }
    }

    /// Removes the member that has the name of a new node. Two machines may have got the same name
    /// by mistake. So the member is removed only if it isn't heard from, or if the new node was
    /// started with `--rebuild` to replace it.
    fn remove_namesake(&mut self, now: Time, name: &str, old: NodeId, peer: &Peer) -> Step {
        if !self.raft.is_settled(now) {
            return Step::Wait;
        }
        let is_own = old == self.raft.id();
        if is_own || (self.raft.heard_lately(old, now) && !peer.rebuild) {
            return refused(format!(
                "a member called {name:?} is alive; choose another --id, or stop that node and \
                 start this one with --rebuild"
            ));
        }
        self.propose_change(now, &Change::Remove(old))
    }

    fn remove_member(&mut self, now: Time, name: &str, target: &mut Option<NodeId>) -> Step {
        let is_meant = |member: &Member| {
            member.name == name || member.peer_address == name || member.client_address == name
        };
        let found = self.raft.membership().iter().find(|(_, member)| is_meant(member));
        // Another node may get the name later, so the node that was found first counts.
        let Some(node) = target.or(found.map(|(node, _)| node)) else { return no_member(name) };
        *target = Some(node);
        if !self.raft.membership().contains(node) {
            self.finish_when_committed()
        } else if node == self.raft.id() {
            self.hand_over_removal(now)
        } else {
            self.propose_change(now, &Change::Remove(node))
        }
    }

    /// Hands over leadership, because a leader can't remove itself. The next leader will do it.
    fn hand_over_removal(&mut self, now: Time) -> Step {
        if self.raft.membership().voters().count() == 1 {
            return refused(InvalidChange::LastVoter.to_string());
        }
        if !self.raft.is_transferring() {
            let Some(successor) = self.raft.successor(now) else {
                return Step::Blocked(NO_SUCCESSOR.to_owned());
            };
            self.raft.transfer_leadership(now, successor);
        }
        Step::Wait
    }

    fn transfer_leadership(&mut self, now: Time, to: Option<&str>, has_started: &mut bool) -> Step {
        if *has_started {
            return if self.raft.is_transferring() { Step::Wait } else { refused(GIVEN_UP) };
        }
        let successor = match to {
            None => self.raft.successor(now),
            Some(name) => match self.raft.membership().by_name(name) {
                Some((node, _)) if node == self.raft.id() => return Step::Finished(Reply::Done),
                Some((node, _)) => Some(node),
                None => return no_member(name),
            },
        };
        let Some(node) = successor else { return refused(NO_SUCCESSOR) };
        *has_started = self.raft.transfer_leadership(now, node);
        if *has_started { Step::Wait } else { refused(CANNOT_LEAD) }
    }
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("127.") || address.starts_with("[::1]")
}
