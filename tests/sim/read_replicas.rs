//! Read replicas: they come and go, are promoted, and never count for a majority.
//!
//! All other faults hit them like any machine, and clients use them like any node.

use raftcache::raft::{Membership, NodeId, Role};
use raftcache::request::Request;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::operator::MAX_VOTERS;
use super::plan::MS;
use super::world::{Event, World};

/// The largest number of read replicas in a cluster.
const MOST: usize = 2;

/// The members that are about to become voters, or to replace a read replica.
pub fn indeterminate(members: &Membership) -> impl Iterator<Item = NodeId> {
    let learners = members.iter().filter(|(_, member)| !member.voter).map(|(node, _)| node);
    learners
        .filter(|node| !members.is_read_replica(*node) || members.replacements().contains_key(node))
}

impl World {
    pub fn add_read_replica(&mut self) {
        self.trace.count("read replicas added");
        let number = self.add_node();
        self.machines[number].read_replica = true;
    }

    /// Adds, removes or promotes a read replica, in a cluster with this many voters.
    pub fn change_read_replicas(&mut self, voters: usize) {
        let is_replica =
            |&number: &usize| self.machines[number].read_replica && !self.machines[number].retired;
        let replicas = Vec::from_iter((0..self.machines.len()).filter(is_replica));
        let chosen = replicas.choose(&mut self.rng).copied();
        let chosen = chosen.filter(|&number| self.member_at_rest(number).is_some());

        match (self.rng.random_range(0..3), chosen) {
            (0, Some(number)) => self.remove(number),
            (1, Some(number)) if voters < MAX_VOTERS => {
                self.operator.promoted = Some(number);
                self.after(MS, Event::Promote);
            }
            _ if replicas.len() < MOST => self.add_read_replica(),
            _ => {}
        }
    }

    /// Repeats the request for a promotion until that is committed, and then removes the flag.
    pub fn continue_promotion(&mut self) {
        let Some(number) = self.operator.promoted else { return };
        let name = self.machines[number].name.clone();
        let leading = self.leader_process();
        let member = leading.and_then(|leader| leader.raft().applied_membership().by_name(&name));
        if member.is_some_and(|(_, member)| member.voter) {
            self.trace.count("read replicas promoted");
            self.machines[number].read_replica = false;
            self.operator.promoted = None;
            return self.operator.delay_removals(self.now);
        }

        let asked = self.rng.random_range(0..self.machines.len());
        self.send_as_operator(asked, Request::Promote { name });
        self.after(500 * MS, Event::Promote);
    }

    /// Cuts the leader off together with the read replicas. If they counted, it could go on.
    pub fn leave_leader_with_read_replicas(&mut self) {
        let Some(leader) = self.leader() else { return };
        let Some(process) = &self.machines[leader].process else { return };
        let replicas = Vec::from_iter(process.raft().membership().read_replicas().iter().copied());
        self.trace.count("leaders left with read replicas");
        self.cut_off_with(leader, &replicas);
    }

    /// Checks after a turn that a read replica neither campaigns nor votes without a promotion.
    pub fn check_role(&self, number: usize) {
        let machine = &self.machines[number];
        let Some(process) = &machine.process else { return };
        if machine.read_replica && self.operator.promoted != Some(number) {
            let raft = process.raft();
            let name = &machine.name;
            assert!(!raft.membership().is_voter(raft.id()), "the read replica {name} is a voter");
            assert!(matches!(raft.role(), Role::Follower(_)), "the read replica {name} campaigns");
        }
    }
}
