//! Replacing a member with another node.
//!
//! The new node is added as a learner, and the configuration says whose place it is to take. Every
//! leader continues from that record, so a change of the leader leaves nothing half done. Once the
//! new node has caught up:
//!
//! - If the old member lives, the new one is promoted first, because the majority may need the old
//!   one until then.
//! - If it is dead, it is removed first, because a further voter would enlarge the majority.
//! - If it is a read replica, it is only removed. The new node has that role from the start.
//!
//! The old member stays until the new one has caught up, because it may hold data that the cluster
//! needs. If it responds again before that, and no operator has asked for the replacement, the new
//! one is removed.

use std::collections::BTreeMap;

use super::removal::{Removal, propose_change};
use crate::raft::{Change, NodeId, Raft, Replacement, Time};
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::TaskStep;
use crate::request::warnings::{self, Warning};

/// The leader's progress with one replacement.
#[derive(Debug, Default)]
struct ReplacementProgress {
    removal: Removal,
    /// Why the next step couldn't be taken at the last attempt.
    obstacle: Option<String>,
}

/// The replacements that this leader works on, by the id of the new member.
#[derive(Debug, Default)]
pub struct Replacements(BTreeMap<NodeId, ReplacementProgress>);

impl Replacements {
    /// Tries to take the next step of each replacement in the configuration.
    pub fn take_next_steps(&mut self, core: &mut Core, now: Time) {
        let recorded = core.raft.membership().replacements();
        if recorded.is_empty() && self.0.is_empty() {
            return;
        }
        self.0.retain(|new, _| core.leads && recorded.contains_key(new));

        // A new leader doesn't know yet which members live.
        if !core.raft.is_settled(now) {
            return;
        }
        for (new, replacement) in recorded.clone() {
            let progress = self.0.entry(new).or_default();
            let step = take_step(core, now, new, replacement, &mut progress.removal);
            progress.obstacle = if let TaskStep::Blocked(why) = step { Some(why) } else { None };
        }
    }

    /// Says what each replacement waits for.
    pub fn warnings(&self, raft: &Raft) -> impl Iterator<Item = Warning> {
        let membership = raft.membership();
        self.0.iter().filter_map(|(new, progress)| {
            let old = raft.name_of(membership.replacements().get(new)?.old);
            let address = membership.get(*new)?.peer_address.escape_debug();
            Some(match &progress.obstacle {
                Some(why) => warnings::replacement_blocked(address, old, why),
                None => warnings::replacement_pending(address, old),
            })
        })
    }
}

/// Takes the next step towards putting `new` in the place of `old`: a promotion or a removal.
fn take_step(
    core: &mut Core,
    now: Time,
    new: NodeId,
    Replacement { old, is_requested }: Replacement,
    removal: &mut Removal,
) -> TaskStep {
    let is_learner = !core.raft.membership().is_voter(new);
    let responds = core.raft.heard_lately(old, now);
    if is_learner && responds && !is_requested {
        // The old member wasn't lost after all, so two machines have been given the same name.
        let name = core.raft.name_of(old);
        let step = removal.try_remove(core, now, new);
        if matches!(step, TaskStep::Proposed) {
            log::warn!("{name} responds again, so the new node in its place is removed");
        }
        return step;
    }

    if !core.raft.is_ready_to_vote(new, now) {
        return TaskStep::Wait;
    }

    // The majority may need a living member until the new one votes. Beside a dead one, a further
    // voter would only enlarge the majority. A member that responds still counts as dead if it has
    // acknowledged nothing in this term, or if its disk is stale.
    let lives = responds && core.raft.durable_at(old).is_some();
    if is_learner && lives && !core.raft.membership().is_read_replica(new) {
        propose_change(&mut core.raft, now, &Change::Promote(new))
    } else {
        removal.try_remove(core, now, old)
    }
}
