//! Nodes of different versions, and raising the [cluster format](crate::format).
//!
//! Each node names its program when it connects. That is remembered only while the connection
//! lasts, because the node may come back with an older one. It is not a part of the membership,
//! which is in the state hash: old and new nodes would disagree about it.
//!
//! - The leader proposes the entry that raises the format only when an operator asks for it, and
//!   only if every member, learners included, responds, stores entries, and reads the new format.
//! - Once that entry is in its log, the leader admits no node that can't read the format.
//! - Once a node has applied the entry, it accepts the commands of the new format.
//! - A member can still go back to an older program after the leader's check and before it has
//!   stored the entry. Nodes that have applied the entry exchange no messages with it, so it counts
//!   as down.
//! - While the entry isn't applied, a node doesn't try to lead such a member, but follows it. So if
//!   a majority has gone back, it elects an old leader, which replaces the entry.

use std::time::Duration;

use super::PeerMessage;
use super::admin::{Step, refused};
use super::dispatch::Route;
use super::replica::Replica;
use crate::format::{Format, Program};
use crate::mutants::{self, Mutant};
use crate::raft::{Index, Message, NodeId, Time};
use crate::request::{Reply, Request, Upgrade, Version};

/// How long an upgrade waits for a member's disk, before its proposal and again after it.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of a request to upgrade.
#[derive(Debug, Clone, Default)]
pub(super) struct UpgradeProgress {
    /// The entry that all members are to store next, and until when the leader waits for that.
    awaited: Option<(Index, Time)>,
    /// The upgrade, once its entry is the awaited one.
    proposed: Option<Upgrade>,
}

impl Replica {
    pub(super) fn version(&self) -> Version {
        Version { program: self.config.program.clone(), format: self.fsm.format() }
    }

    /// The format that the cluster has once this node's whole log is applied.
    pub(super) fn latest_format(&self) -> Format {
        self.raft.format().unwrap_or(self.fsm.format())
    }

    /// The program of a node; `None` if it isn't connected to this one.
    fn program_of(&self, node: NodeId) -> Option<&Program> {
        if node == self.raft.id() {
            Some(&self.config.program)
        } else {
            self.peers.programs.get(&node)
        }
    }

    /// Notes the program of a node that has connected, or `None` if it has disconnected.
    pub(super) fn note_program(&mut self, node: NodeId, program: Option<Program>) {
        let format = self.latest_format();
        let was_too_old = self.cannot_read(node, format);
        match program {
            Some(program) => self.peers.programs.insert(node, program),
            None => self.peers.programs.remove(&node),
        };
        if was_too_old {
            // Messages to it were dropped.
            self.raft.link_lost(node);
        } else if let Some(warning) = self.explain_too_old(node, format) {
            log::warn!("{warning}");
        }
    }

    /// Whether a node is connected with a program that doesn't read this format.
    pub(super) fn cannot_read(&self, node: NodeId, format: Format) -> bool {
        self.peers.programs.get(&node).is_some_and(|program| program.reads < format)
    }

    /// Whether a message may be sent, given the program of its receiver. An old node would answer
    /// heartbeats although it refuses the entries, so a leader that commits nothing would stay.
    pub(super) fn may_send(&self, to: NodeId, message: &PeerMessage) -> bool {
        use Message::{Append, Heartbeat, PreVote, RequestVote};
        let claims_leadership = matches!(message, PeerMessage::Raft { envelope, .. }
            if matches!(envelope.message, PreVote(_) | RequestVote(_) | Heartbeat(_) | Append(_)));
        let needed = if claims_leadership { self.latest_format() } else { self.fsm.format() };
        !self.cannot_read(to, needed)
    }

    /// Names a connected node if its program doesn't read a format.
    pub(super) fn explain_too_old(&self, node: NodeId, format: Format) -> Option<String> {
        self.program_of(node)?.explain_too_old(&self.raft.name_of(node), format)
    }

    /// Holds back or refuses a request that another node might not understand. `None` if the
    /// request can take its usual route.
    pub(super) fn route_by_format(&self, request: &Request) -> Option<Route> {
        match request {
            Request::Run { batch, .. } if batch.format() > self.fsm.format() => {
                let (needed, format) = (batch.format(), self.fsm.format());
                // A node that has just started may not have applied the cluster's format yet.
                let is_current =
                    self.raft.leader().is_some() && self.applied.term == self.raft.term();
                if needed <= self.latest_format() || !is_current {
                    return Some(Route::Queue);
                }
                Some(Route::Refused(format!(
                    "this command needs {needed}, and the cluster has {format}: run `cachecli \
                     upgrade` once all nodes run {}",
                    needed.readers()
                )))
            }
            // Version 0.1 would close the connection on which this request is forwarded.
            Request::Upgrade { .. } => match self.raft.leader()? {
                leader if self.program_of(leader).is_none() => Some(Route::Queue),
                leader => self.explain_too_old(leader, Format::V2).map(Route::Refused),
            },
            _ => None,
        }
    }

    /// Takes the next step towards the highest format that any member reads.
    pub(super) fn upgrade(
        &mut self,
        now: Time,
        check: bool,
        progress: &mut UpgradeProgress,
    ) -> Step {
        let from = self.fsm.format();
        // The members and the format have to be committed, and the members need time to respond to
        // a new leader.
        if self.raft.is_changing() || self.latest_format() > from || !self.raft.is_settled(now) {
            return Step::Wait;
        }
        let members = || self.raft.membership().iter().map(|(node, _)| node);
        // Before the proposal, this shows that all disks work. Afterwards, it lets all members mark
        // their identities before the operator is told.
        let (index, until) =
            *progress.awaited.get_or_insert((self.raft.commit(), now + STORE_TIMEOUT));
        if now < until && members().any(|node| self.raft.durable_at(node) < Some(index)) {
            return Step::Wait;
        }
        let programs = members().filter_map(|node| self.program_of(node));
        let to = programs.map(|program| program.reads).fold(from, Format::max);
        let upgrade = progress.proposed.unwrap_or(Upgrade { from, to });
        if upgrade.to <= from {
            return Step::Finished(Reply::Upgrade(upgrade));
        }
        let mut obstacles: Vec<_> =
            members().filter_map(|node| self.obstacle(now, node, to, index)).collect();
        if !obstacles.is_empty() && !mutants::on(Mutant::NewRecordTooEarly) {
            obstacles.sort();
            return refused(obstacles.join("; "));
        }
        if check {
            return Step::Finished(Reply::Upgrade(upgrade));
        }
        match self.raft.propose_format(to) {
            Ok(entry) => {
                progress.awaited = Some((entry.index, now + STORE_TIMEOUT));
                progress.proposed = Some(upgrade);
                Step::Proposed
            }
            Err(error) => Step::Blocked(format!("{error}: retry later")),
        }
    }

    /// Says why a member keeps the cluster from being raised to a format, if it does. It must have
    /// stored the log up to `index`.
    fn obstacle(&self, now: Time, node: NodeId, format: Format, index: Index) -> Option<String> {
        let name = self.raft.name_of(node);
        if self.program_of(node).is_none() || !self.raft.heard_lately(node, now) {
            Some(format!("{name} doesn't respond: start it, or remove it with `cachecli leave`"))
        } else if let Some(reason) = self.explain_too_old(node, format) {
            Some(reason)
        } else if self.raft.is_full(node) {
            // It needs space to mark its identity.
            Some(format!("{name} has a full disk: free space"))
        } else if self.raft.durable_at(node) < Some(index) {
            Some(format!("{name} lags behind: wait until it has caught up, or check its disk"))
        } else {
            None
        }
    }
}
