//! What a replica tells operators about itself: status, members, warnings and counters.

use std::time::Duration;

use super::Replica;
use super::clock::Now;
use crate::format::Format;
use crate::fsm::Fsm;
use crate::raft::{NodeId, Raft, Role};
use crate::request::{MemberInfo, RoleName, Status};

/// What this replica has done since its start, for the metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Whether it serves clients. It doesn't if it can't trust its own state.
    pub serves: bool,
    /// The cluster format at the last entry that it has applied.
    pub format: Format,
    /// Number of expired keys that it has deleted.
    pub expired: u64,
    /// Number of keys that were evicted by its choice, to free memory.
    pub evicted: u64,
    /// Number of requests that it has forwarded to a leader.
    pub forwarded: u64,
    /// Number of elections that it has started.
    pub elections: u64,
    /// Number of snapshots that it has taken of its own state.
    pub snapshots_written: u64,
    /// Number of snapshots that it has installed from a leader.
    pub snapshots_installed: u64,
    /// Size of its newest snapshot file.
    pub last_snapshot_bytes: u64,
    /// How long its last own snapshot took.
    pub last_snapshot_took: Duration,
}

/// If log time and the wall clock differ by more milliseconds than this, the status has a warning.
const OFFSET_WARNING_MS: u64 = 1000;

/// An error names at most this many members that can't be reached.
const MAX_NAMES_IN_ERROR: usize = 4;

impl Replica {
    /// The consensus module, read-only.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The state machine, read-only.
    pub fn fsm(&self) -> &Fsm {
        &self.fsm
    }

    /// The counters since the start.
    pub fn counts(&self) -> Counts {
        Counts {
            serves: self.fault.is_none(),
            format: self.fsm.format(),
            evicted: self.evictions.evicted(),
            elections: self.raft.elections(),
            last_snapshot_bytes: self.snapshots.newest.map_or(0, |newest| newest.size_bytes),
            ..self.counts
        }
    }

    /// The reason for an error. If too few voters can be reached for a majority, it names the
    /// others.
    pub(super) fn with_cause(&self, reason: &str) -> String {
        [reason, &self.peers.no_majority].concat()
    }

    /// Updates the text that [`Self::with_cause`] adds, after `unreachable` has changed. It is not
    /// made for each error, because thousands of requests can reach their deadline in one turn.
    pub(super) fn explain_unreachable(&mut self) {
        let voters = self.raft.membership().voters();
        let missing: Vec<NodeId> =
            voters.filter(|node| self.peers.unreachable.contains(node)).collect();
        self.peers.no_majority.clear();
        if !missing.is_empty() && 2 * missing.len() >= self.raft.membership().voters().count() {
            let named = missing.iter().take(MAX_NAMES_IN_ERROR);
            let mut names: Vec<String> = named.map(|&node| self.raft.name_of(node)).collect();
            if missing.len() > names.len() {
                names.push(format!("{} more", missing.len() - names.len()));
            }
            let names = names.join(" and ");
            self.peers.no_majority =
                format!(" (there is no majority, because {names} can't be reached)");
        }
    }

    /// The members, ordered by name.
    pub(super) fn members(&self) -> Vec<MemberInfo> {
        let leader = self.raft.leader();
        let members = self.raft.membership().iter().map(|(node, member)| MemberInfo {
            name: member.name.clone(),
            node: node.0,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            voter: member.voter,
            leader: leader == Some(node),
            durable: self.raft.durable_at(node).map(|index| index.0),
        });
        let mut members: Vec<MemberInfo> = members.collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members
    }

    fn role_name(&self) -> RoleName {
        let membership = self.raft.membership();
        match self.raft.role() {
            Role::Leader(_) => RoleName::Leader,
            _ if membership.is_empty() => RoleName::Joining,
            _ if !membership.is_voter(self.raft.id()) => RoleName::Learner,
            Role::PreCandidate(_) | Role::Candidate(_) => RoleName::Candidate,
            Role::Follower(_) => RoleName::Follower,
        }
    }

    pub(super) fn status(&self, now: Now) -> Status {
        let members = self.members();
        let leader = members.iter().find(|member| member.leader);
        Status {
            name: self.config.name.clone(),
            node: self.raft.id().0,
            cluster: self.config.cluster.map_or(0, |cluster| cluster.0),
            role: self.role_name(),
            leader: leader.map(|member| member.name.clone()),
            term: self.raft.term().0,
            last: self.raft.last().index.0,
            durable: self.raft.durable_index().0,
            commit: self.raft.commit().0,
            applied: self.fsm.applied(),
            log_bytes: self.snapshots.journal_bytes,
            keys: self.fsm.keys(),
            memory_bytes: self.fsm.memory_bytes(),
            memory_limit_bytes: self.config.memory.bytes,
            state_hash: self.fsm.contents_hash(),
            log_time_ms: self.log_time_ms(now),
            clock_offset_ms: self.clock.offset_ms(now),
            warnings: self.warnings(now),
            members,
        }
    }

    fn warnings(&self, now: Now) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut warn = |warning: &str| warnings.push(warning.to_owned());
        if let Some(fault) = &self.fault {
            warn(&format!("not serving: {fault}"));
        }
        if !self.raft.has_room() {
            warn("the disk is full, so this node stores only what it must: free space");
        } else if self.leads && !self.raft.majority_has_room(now.time) {
            warn("too many members have a full disk: writes are refused until space is freed");
        }
        let offset_ms = self.clock.offset_ms(now);
        if offset_ms.unsigned_abs() > OFFSET_WARNING_MS {
            warn(&format!(
                "this node's wall clock and the log time, by which keys expire, differ by \
                 {offset_ms} ms: check the clocks of all nodes"
            ));
        }
        let (members, format) = (self.raft.membership().iter(), self.latest_format());
        warnings.extend(members.filter_map(|(node, _)| self.explain_too_old(node, format)));
        warnings
    }
}
