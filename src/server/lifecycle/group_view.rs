//! What handshakes, joins and the lifecycle's tasks know of the group.
//!
//! Only the event loop has the group. It renews this copy before it lets tasks run, and no turn happens
//! while they do. So a task never sees an outdated state.

use std::cell::{Cell, RefCell};

use super::handle::facts_of;
use super::join::MembershipStatus;
use crate::raft::{Membership, NodeId};
use crate::replica::group::{Group, Run, RunVerdict, RunVerdicts};
use crate::replica::lifecycle::facts::LifecycleFacts;
use crate::server::config::Settings;
use crate::server::system::platform;

/// The copy. See the [module](self).
pub(crate) struct GroupView {
    peer_address: String,
    client_address: String,
    facts: Cell<LifecycleFacts>,
    verdicts: RefCell<RunVerdicts>,
    members: RefCell<Members>,
}

/// The members seldom change, so they and what follows from them are copied only then.
#[derive(Default)]
struct Members {
    latest: Membership,
    applied: Membership,
    has_leader: bool,
    status: MembershipStatus,
}

impl GroupView {
    pub fn new(settings: &Settings, group: &Group) -> Self {
        let view = Self {
            peer_address: settings.peer_advertise.clone(),
            client_address: settings.advertise.clone(),
            facts: Cell::default(),
            verdicts: RefCell::default(),
            members: RefCell::default(),
        };
        view.renew(group);
        view
    }

    pub fn renew(&self, group: &Group) {
        self.facts.set(facts_of(group));
        self.verdicts.replace(group.run_verdicts());

        let raft = group.raft();
        let has_leader = raft.leader().is_some();
        let mut members = self.members.borrow_mut();
        let is_unchanged = members.has_leader == has_leader
            && members.latest == *raft.membership()
            && members.applied == *raft.applied_membership();
        if !is_unchanged {
            *members = Members {
                latest: raft.membership().clone(),
                applied: raft.applied_membership().clone(),
                has_leader,
                status: MembershipStatus::of(raft, &self.peer_address, &self.client_address),
            };
        }
    }

    /// The facts for the lifecycle's state machine, with the present time.
    pub fn facts(&self) -> LifecycleFacts {
        LifecycleFacts { now: platform::now().time, ..self.facts.get() }
    }

    pub fn run_verdict(&self, node: NodeId, run: Run) -> RunVerdict {
        self.verdicts.borrow().on(node, run)
    }

    /// The name of a member, if the log knows it.
    pub fn member_name(&self, node: NodeId) -> Option<String> {
        Some(self.members.borrow().latest.get(node)?.name.clone())
    }

    /// `has_remote_peer` says whether a node of another machine has connected.
    pub fn membership_status(&self, has_remote_peer: bool) -> MembershipStatus {
        let status = self.members.borrow().status.clone();
        if has_remote_peer { status.among_machines() } else { status }
    }
}
