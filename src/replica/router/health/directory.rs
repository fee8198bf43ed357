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

use crate::raft::{Index, NodeId, Time};
use crate::replica::group::{Contact, Group, OUT_OF_TOUCH_AFTER};
use crate::request::MemberInfo;
use crate::request::directory::{Listed, MemberRole, MemberState};

/// What speaks against the members.
pub struct Objections {
    /// Those that don't respond to the leader; `None` if no leader has said which.
    pub silent: Option<Vec<NodeId>>,
    /// Those to which this node has lost its link.
    pub unreachable: Vec<NodeId>,
    /// Those that have a problem which keeps them from serving.
    pub unfit: BTreeSet<NodeId>,
}

/// What this node has concluded about a member.
#[derive(Debug, Default)]
struct Watched {
    state: MemberState,
    /// Whether it has reported since it was last down.
    has_reported: bool,
    /// The last time at which it was known to be down, or no leader could tell.
    down_at: Time,
}

/// The states of the members.
#[derive(Debug, Default)]
pub struct MemberStates(BTreeMap<NodeId, Watched>);

impl MemberStates {
    /// Decides anew about each member.
    pub fn reassess(&mut self, group: &mut Group, now: Time, objections: &Objections) {
        let raft = group.raft();
        self.0.retain(|&node, _| raft.membership().contains(node));

        for (node, _) in raft.membership().iter() {
            let member = self.0.entry(node).or_default();
            let contact = group.reports().of(node).and_then(|record| record.contact);
            let contact = contact.map(|contact| contact.value);
            member.has_reported |= contact.is_some();

            let mut is_silent = objections.silent.as_ref().map(|silent| silent.contains(&node));
            if objections.unreachable.contains(&node) {
                is_silent = Some(true);
            }

            let needs_no_report = node == raft.id() || Some(node) == raft.leader();
            member.state = match needs_no_report {
                true => MemberState::Serving,
                false => member.state_by_reports(now, contact, is_silent, raft.last().index),
            };
            if member.state == MemberState::Serving && objections.unfit.contains(&node) {
                member.state = MemberState::Loading;
            }
        }

        for (&node, _) in self.0.iter().filter(|(_, member)| member.state == MemberState::Down) {
            group.reports_mut().lose_touch(node);
        }
    }

    /// Describes a member, without saying whether it is the master.
    pub fn describe(&self, group: &Group, now: Time, member: MemberInfo) -> Listed {
        let raft = group.raft();
        let node = NodeId(member.node);
        let role = match member.voter {
            true => MemberRole::Voter,
            false if raft.membership().is_read_replica(node) => MemberRole::ReadReplica,
            false => MemberRole::Learner,
        };

        let record = group.reports().of(node);
        let contact = record.and_then(|record| record.contact);
        Listed {
            node: member.node,
            role,
            state: self.0[&node].state,
            address: member.client_address,
            cluster_port: group.fsm().cluster_port(member.node),
            sentinel_port: record.and_then(|record| record.sentinel_port).unwrap_or(0),
            durable: durable_index(group, node).0,
            silence: contact.map_or(Duration::ZERO, |contact| now.since(contact.at)),
            is_leader: member.leader,
            is_named: false,
            is_own: node == raft.id(),
        }
    }
}

/// Whether a member's reports arrive. One that has never reported isn't down for that alone.
pub fn is_reporting(group: &Group, node: NodeId) -> bool {
    group.reports().of(node).is_some_and(|record| record.contact.is_some())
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
    fn state_by_reports(
        &mut self,
        now: Time,
        contact: Option<Contact>,
        is_silent: Option<bool>,
        last: Index,
    ) -> MemberState {
        let has_stopped = self.has_reported && contact.is_none();
        if has_stopped || is_silent == Some(true) {
            self.has_reported = false;
            self.down_at = now;
            return MemberState::Down;
        }

        if let Some(contact) = contact {
            // The entry of the goal may have been replaced.
            let has_caught_up = contact.applied >= contact.goal.min(last);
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
