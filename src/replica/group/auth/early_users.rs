//! The users against which a node authorises clients until its state has caught up after a start.
//!
//! A node starts from its last snapshot, or from nothing. If authentication was enabled later, that
//! state doesn't show it. The node would then serve clients without a password for as long as it
//! finds no leader.
//!
//! So it uses all changes of users in its log until it has applied them.

use std::sync::Arc;

use crate::acl::Users;
use crate::fsm::{Fsm, Proposal};
use crate::raft::{Entry, EntryId, Payload, Raft};
use crate::replica::group::config::Config;
use crate::request::security::{DEFAULT_USER, Rule, SecurityChange};

/// The users that stand in for those of the state.
pub struct EarlyUsers {
    pub users: Arc<Users>,
    /// The last change that they include; `None` if they count until this node is a member.
    until: Option<EntryId>,
}

impl EarlyUsers {
    /// A newcomer knows only the password that it was started with. A member uses all changes of
    /// users in its log, because it can't tell which of them it had applied.
    pub fn at_start(config: &Config, raft: &Raft, fsm: &Fsm) -> Option<Self> {
        let adds_node = |entry: &Entry| match &entry.payload {
            Payload::Membership(membership) => membership.contains(raft.id()),
            _ => false,
        };
        let is_member =
            raft.applied_membership().contains(raft.id()) || raft.unapplied().any(adds_node);
        if is_member { Self::of_log(raft, fsm) } else { Some(Self::of_flags(config)) }
    }

    /// The users that a cluster would have if this node bootstrapped it.
    fn of_flags(config: &Config) -> Self {
        let mut users = Users::default();
        for (change, id) in config.founding_changes().iter().zip(1..) {
            users = users.changed(id, change).unwrap_or(users);
        }
        Self { users: Arc::new(users.provisional()), until: None }
    }

    /// The users after all entries of the log; `None` if no unapplied entry changes them.
    fn of_log(raft: &Raft, fsm: &Fsm) -> Option<Self> {
        let mut users = Arc::clone(fsm.users());
        let mut until = None;
        let mut format = fsm.format();
        for entry in raft.unapplied() {
            if let Payload::Format { format: raised, .. } = entry.payload {
                format = raised;
            } else if let Payload::Command(command) = &entry.payload
                && let Some(change) = Proposal::security_change(command)
                && let Ok(changed) = users.changed_in(format, entry.id.index.0, &change)
            {
                users = Arc::new(changed);
                until = Some(entry.id);
            }
        }
        until.is_some().then_some(Self { users, until })
    }

    /// The users of a new node that knows no password and joins a cluster with authentication. They
    /// admit no client.
    pub fn locked() -> Self {
        let name = DEFAULT_USER.to_owned();
        let rules = vec![Rule::ResetPasswords];
        let users = Users::default().changed(1, &SecurityChange::SetUser { name, rules });
        Self { users: Arc::new(users.expect("the rule is valid").provisional()), until: None }
    }

    /// Whether the state has caught up.
    pub fn are_outdated(&self, raft: &Raft) -> bool {
        match self.until {
            Some(entry) => raft.applied() >= entry,
            None => raft.applied_membership().contains(raft.id()),
        }
    }
}
