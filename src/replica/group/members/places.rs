//! Keeps places in the membership free for voters and replacements.
//!
//! A new node is a member beside the old one until it has caught up, so a full cluster can't replace
//! a voter. Only the leader checks this rule, so a membership that is fuller stays valid.

use crate::raft::{Raft, Time};
use crate::replica::group::requests::pending::{TaskStep, refused};

/// The number of members at which a further read replica is refused.
pub const FULL_FOR_READ_REPLICAS: usize = 27;

/// Refuses a further read replica, if the cluster has no place for it.
pub fn check_room(raft: &Raft, now: Time) -> Option<TaskStep> {
    let members = raft.membership().iter().count();
    if members < FULL_FOR_READ_REPLICAS {
        return None;
    }

    let reason = format!(
        "the cluster has {members} members, and keeps the places above {FULL_FOR_READ_REPLICAS} for \
         voters and replacements"
    );
    Some(refuse_as_full(raft, now, &reason))
}

/// Refuses a request for lack of a free place, and says how to make one.
pub fn refuse_as_full(raft: &Raft, now: Time, reason: &str) -> TaskStep {
    // A new leader doesn't know yet which members respond.
    if !raft.is_settled(now) {
        return TaskStep::Blocked(reason.to_owned());
    }

    let replicas = raft.membership().read_replicas().iter();
    let dead = replicas.filter(|&&node| !raft.heard_lately(node, now));
    let mut names = Vec::from_iter(dead.map(|&node| raft.name_of(node)));
    if names.is_empty() {
        return refused(format!("{reason}: remove a member with `cachecli leave`"));
    }

    // The names come last, because the joining node shortens a long reason.
    names.sort();
    refused(format!(
        "{reason}; use `cachecli leave` to remove the read replicas that don't respond: {}",
        names.join(", ")
    ))
}
