//! Read replicas: learners that the leader doesn't promote by itself.
//!
//! Raft counts no learner for a commit, a lease or an election, so most rules needn't mention read
//! replicas. The role is a part of the membership. `--read-replica` only asks for it when a node
//! joins. These rules are their own:
//!
//! | rule | reason | where |
//! |---|---|---|
//! | A node that is rebuilt gets the role of its predecessor. Any other replacement must ask for it. | A forgotten flag must not change the number of voters. | `joining.rs` |
//! | No further one joins a cluster of 27 members. | A replacement needs a free place, and dead read replicas keep theirs. | `places.rs` |
//! | It is promoted only if it serves, keeps up, and has room for the data. | As a voter, it enlarges the majority at once. | here |
//! | Its machine and its flags don't count for the memory limit. It stops serving instead. | It must not cause evictions or refusals. | `capacity/settings.rs`, `snapshots/outgrown.rs` |
//! | It gets new entries in batches, unless its clients wait for them. | Each append costs the leader CPU time, and no commit waits for this one. | `raft/replication.rs` |
//! | No pop waits for its blocked clients. | It may be slow or far away. | `replica/router/blocking/fairness.rs` |
//!
//! A read replica answers requests for votes like any node, because it may have missed the entry that
//! promoted it.
//!
//! Other shards never send requests through a read replica.

use super::disk_probe::DiskProbe;
use super::joining::{finish_when_committed, no_member};
use super::lookup::member_called;
use super::removal::propose_change;
use crate::raft::{Change, NodeId, Raft, Time};
use crate::replica::group::capacity::settings::Memory;
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::{TaskStep, refused};
use crate::request::warnings::{self, Warning};

/// Takes the next step towards making the member with this name a voter.
pub fn promote(
    core: &mut Core,
    now: Time,
    name: &str,
    memory: &Memory,
    disks: &mut DiskProbe,
) -> TaskStep {
    let membership = core.raft.membership();
    let node = match member_called(membership, name, None) {
        Ok(Some(node)) => node,
        Ok(None) => return no_member(name),
        Err(reason) => return refused(reason),
    };
    if membership.is_voter(node) {
        return finish_when_committed(&core.raft);
    }
    if !membership.is_read_replica(node) {
        return refused(format!("{name} is not a read replica: it votes once it has caught up"));
    }

    // A new leader doesn't know yet which members respond.
    if !core.raft.is_settled(now) {
        return TaskStep::Wait;
    }
    if let Some(reason) = explain_unfit(&core.raft, now, node) {
        return refused(reason);
    }
    if !core.raft.is_ready_to_vote(node, now) {
        return TaskStep::Blocked(format!("{name} lags behind: wait until it has caught up"));
    }
    if let Some(step) =
        memory.check_promotion(&core.raft, &core.reports, &core.fsm, &core.capacity, node)
    {
        return step;
    }

    // The new voter has to store entries, and so has a majority of all voters, to commit the change.
    let voters = Vec::from_iter(core.raft.membership().voters().chain([node]));
    if let Some(step) = disks.await_stored(core, now, &[node], 1) {
        return step;
    }
    if let Some(step) = disks.await_stored(core, now, &voters, voters.len() / 2 + 1) {
        return step;
    }
    propose_change(&mut core.raft, now, &Change::Promote(node))
}

/// Says why a read replica would be of no use as a voter at the moment.
fn explain_unfit(raft: &Raft, now: Time, node: NodeId) -> Option<String> {
    let name = raft.name_of(node);
    if !raft.heard_lately(node, now) {
        return Some(format!("{name} doesn't respond: start it, and check the network"));
    }
    if !raft.is_serving(node) || raft.has_rolled_back(node) {
        return Some(format!("{name} doesn't serve clients: its status says why"));
    }
    raft.is_full(node).then(|| format!("{name} has a full disk: free space"))
}

/// Warns if this node's role differs from the one that its flag asks for.
pub fn flag_warning(core: &Core) -> Option<Warning> {
    // A node that replays its log passes through its earlier roles.
    if !core.is_current() {
        return None;
    }

    let is_read_replica = core.raft.membership().is_read_replica(core.raft.id());
    match (is_read_replica, core.config.has_read_replica_flag) {
        (true, false) => Some(warnings::read_replica_flag_missing()),
        (false, true) => Some(warnings::read_replica_flag_ignored()),
        _ => None,
    }
}
