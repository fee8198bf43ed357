//! Decides which members serve, for every list that this node shows to clients and operators.
//!
//! A member serves only if it says so itself: it reports five times a second what it has applied, has
//! reached the log that this node had when they got in touch, and no problem of it is known. These reports
//! need no leader, so an election changes no state.
//!
//! | the member | its state |
//! |---|---|
//! | doesn't respond to the leader, has lost its link to this node, or has stopped reporting | down |
//! | reports, but lags or has another problem | loading |
//! | responds to the leader without reporting, as during its first copy | loading |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::raft::{Index, NodeId, Raft, Time};
use crate::replica::group::{Group, PeerMessage};
use crate::request::MemberInfo;
use crate::request::directory::{Listed, MemberRole, MemberState};

/// A member that hasn't reported for this long hangs, or is cut off. A leader names a silent one sooner.
const OUT_OF_TOUCH_AFTER: Duration = Duration::from_secs(2);

/// What speaks against the members.
pub struct Objections {
    /// Those that don't respond to the leader; `None` if no leader has said which.
    pub silent: Option<Vec<NodeId>>,
    /// Those to which this node has lost its link.
    pub unreachable: Vec<NodeId>,
    /// Those that have a problem which keeps them from serving.
    pub unfit: BTreeSet<NodeId>,
}

/// The last report of a member.
#[derive(Debug, Clone, Copy)]
struct DirectoryReport {
    at: Time,
    applied: Index,
    /// The index that it has to reach. A node that is still before the entry which has added it reports
    /// no problem of its own.
    goal: Index,
}

#[derive(Debug, Default)]
struct Watched {
    state: MemberState,
    /// `None` if it is down, or hasn't reported since it was.
    report: Option<DirectoryReport>,
    /// The last time at which it was known to be down, or no leader could tell.
    down_at: Time,
}

/// The states of the members.
#[derive(Debug, Default)]
pub struct MemberStates(BTreeMap<NodeId, Watched>);

impl MemberStates {
    pub fn on_message(&mut self, raft: &Raft, now: Time, from: NodeId, message: &PeerMessage) {
        let &PeerMessage::Applied(applied) = message else { return };
        let Some(member) = self.0.get_mut(&from) else { return };

        // A process that has restarted begins at its snapshot.
        let earlier = member.report.filter(|report| report.applied <= applied);
        let goal = earlier.map_or(raft.last().index, |report| report.goal);
        member.report = Some(DirectoryReport { at: now, applied, goal });
    }

    /// Decides anew about each member.
    pub fn reassess(&mut self, group: &Group, now: Time, objections: &Objections) {
        let raft = group.raft();
        self.0.retain(|&node, _| raft.membership().contains(node));

        for (node, _) in raft.membership().iter() {
            let member = self.0.entry(node).or_default();
            let mut is_silent = objections.silent.as_ref().map(|silent| silent.contains(&node));
            if objections.unreachable.contains(&node) {
                is_silent = Some(true);
            }

            let needs_no_report = node == raft.id() || Some(node) == raft.leader();
            member.state = match needs_no_report {
                true => MemberState::Serving,
                false => member.state_by_reports(now, is_silent, raft.last().index),
            };
            if member.state == MemberState::Serving && objections.unfit.contains(&node) {
                member.state = MemberState::Loading;
            }
        }
    }

    /// Whether a member's reports arrive. One that has never reported isn't down for that alone.
    pub(super) fn is_reporting(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|member| member.report.is_some())
    }

    /// Returns the record of a member, without what only the sentinel knows.
    pub fn describe(&self, group: &Group, now: Time, member: MemberInfo) -> Listed {
        let raft = group.raft();
        let node = NodeId(member.node);
        let role = match member.voter {
            true => MemberRole::Voter,
            false if raft.membership().is_read_replica(node) => MemberRole::ReadReplica,
            false => MemberRole::Learner,
        };

        let watched = &self.0[&node];
        Listed {
            node: member.node,
            role,
            state: watched.state,
            address: member.client_address,
            cluster_port: group.fsm().cluster_port(member.node),
            sentinel_port: 0,
            durable: durable_index(group, node).0,
            silence: watched.report.map_or(Duration::ZERO, |report| now.since(report.at)),
            is_leader: member.leader,
            is_named: false,
            is_own: node == raft.id(),
        }
    }
}

/// The last entry that a member is known to have on its disk, or 0.
pub fn durable_index(group: &Group, node: NodeId) -> Index {
    let raft = group.raft();
    if node == raft.id() {
        return raft.durable_index();
    }

    let told = || Some(group.acknowledged_indexes().acknowledged.get(&node)?.entry.index);
    raft.durable_at(node).or_else(told).unwrap_or(Index(0))
}

impl Watched {
    /// Returns the state that follows from the reports. `last` is the end of this node's log.
    fn state_by_reports(&mut self, now: Time, is_silent: Option<bool>, last: Index) -> MemberState {
        let has_stopped = self.report.is_some_and(|report| now >= report.at + OUT_OF_TOUCH_AFTER);
        if has_stopped || is_silent == Some(true) {
            self.report = None;
            self.down_at = now;
            return MemberState::Down;
        }

        if let Some(report) = &mut self.report {
            // The entry of the goal may have been replaced.
            report.goal = report.goal.min(last);
            let has_caught_up = report.applied >= report.goal;
            return if has_caught_up { MemberState::Serving } else { MemberState::Loading };
        }

        // A new leader needs some time to find out that the member is still silent.
        if is_silent.is_none() {
            self.down_at = now;
        }
        if self.state == MemberState::Down && now < self.down_at + OUT_OF_TOUCH_AFTER {
            return MemberState::Down;
        }
        MemberState::Loading
    }
}
