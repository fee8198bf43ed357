//! The operator of the cluster: adds, removes, replaces and moves nodes, one at a time.

use raftcache::raft::NodeId;
use raftcache::request::Request;
use rand::RngExt;

use super::faulty_disk::Crash;
use super::mistakes::{HungDisk, Namesakes};
use super::node::Process;
use super::plan::{MS, SECOND};
use super::read_replicas::indeterminate;
use super::world::{Event, World};
use super::wrong_disks::WrongDisk;

/// The number of the operator's connection. New nodes and clients use others.
pub const OPERATOR: u64 = 1;

/// The smallest number of voters.
const MIN_VOTERS: usize = 3;

/// The largest number of voters.
pub const MAX_VOTERS: usize = 5;

/// The operator, who does one thing at a time.
#[derive(Default)]
pub struct Operator {
    /// The node that is being removed.
    leaving: Option<(usize, NodeId)>,
    /// The machine whose read replica is being promoted.
    pub promoted: Option<usize>,
    /// The time until which some node may still process a request to remove a node by its name.
    busy_until: u64,
    /// Two machines that have the same name.
    pub namesakes: Option<Namesakes>,
    /// A machine that has another disk than it should.
    pub wrong_disk: Option<WrongDisk>,
    /// A disk that hangs during the current removal.
    pub hung_disk: Option<HungDisk>,
}

/// How long a request may wait at a node.
const REQUEST_TIME_US: u64 = 4 * SECOND;

impl Operator {
    /// Whether no node is being removed, and no request to remove one can still take effect.
    pub fn is_at_rest(&self, now: u64) -> bool {
        let has_mistake = self.namesakes.is_some() || self.wrong_disk.is_some();
        self.leaving.is_none() && self.promoted.is_none() && !has_mistake && !self.is_pausing(now)
    }

    /// Whether the operator waits for earlier requests to time out.
    pub fn is_pausing(&self, now: u64) -> bool {
        now < self.busy_until
    }

    /// Delays removals, because a disk was lost. The other nodes must first learn which members are
    /// left.
    pub fn delay_removals(&mut self, now: u64) {
        self.busy_until = now + REQUEST_TIME_US;
    }
}

impl World {
    /// The leader with the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leads = |&number: &usize| {
            self.machines[number].process.as_ref().is_some_and(|process| process.leads())
        };
        let term = |&number: &usize| {
            self.machines[number].process.as_ref().map(|process| process.raft().term())
        };
        (0..self.machines.len()).filter(leads).max_by_key(term)
    }

    /// The process of the leader with the highest term.
    pub fn leader_process(&self) -> Option<&Process> {
        self.machines[self.leader()?].process.as_ref()
    }

    /// Whether this machine can lose its disk: a majority without it must have all committed
    /// entries on their disks. The operator must be idle, because removing another node at the same
    /// time could destroy that majority.
    pub fn can_lose(&self, number: usize) -> bool {
        if !self.operator.is_at_rest(self.now) {
            return false;
        }

        let Some(leading) = self.leader_process() else { return false };
        let raft = leading.raft();
        let members = raft.membership();
        if raft.is_changing() || raft.commit().0 < self.invariants.commit {
            return false;
        }

        let Some(own) = &self.machines[number].process else { return false };
        let own = own.node();
        if indeterminate(members).any(|node| node != own) {
            return false;
        }

        let holds_committed = |node: &NodeId| {
            let runs_node = |process: &Process| process.node() == *node;
            let machine = self
                .machines
                .iter()
                .find(|machine| machine.process.as_ref().is_some_and(runs_node));
            let Some(machine) = machine else { return false };
            let Some(process) = &machine.process else { return false };
            let peer = process.raft();
            !machine.damaged
                && peer.last().term == raft.term()
                && peer.durable_index() >= raft.commit()
        };
        let others = members.voters().filter(|&node| node != own);
        others.filter(holds_committed).count() > members.voters().count() / 2
    }

    /// Adds, removes or replaces a node.
    pub fn change_members(&mut self) {
        let Some(leader) = self.leader() else { return };
        let Some(leading) = &self.machines[leader].process else { return };
        let voters = leading.raft().membership().voters().count();
        let is_settled = indeterminate(leading.raft().membership()).next().is_none();
        if !is_settled || !self.operator.is_at_rest(self.now) {
            return;
        }

        if self.plan.read_replicas > 0 && self.rng.random_bool(0.5) {
            return self.change_read_replicas(voters);
        }

        let random_machine = self.rng.random_range(0..self.machines.len());
        let victim = if self.rng.random_bool(0.4) { leader } else { random_machine };
        match self.rng.random_range(0..3) {
            0 if voters < MAX_VOTERS => _ = self.add_node(),
            // A machine that has lost its disk runs another node than the member with its name.
            1 if voters > MIN_VOTERS && self.voter_at_rest(victim).is_some() => self.remove(victim),
            2 if self.can_lose(victim) => {
                self.crash(victim, Crash::Lost);
                self.rebuild(victim);
                self.after(200 * MS, Event::Start { machine: victim });
            }
            _ => {}
        }
    }

    /// Adds a node, or starts a removed machine again, with an empty disk. Returns the machine.
    pub fn add_node(&mut self) -> usize {
        self.trace.count("nodes added");
        let retired =
            self.machines.iter().position(|machine| machine.retired && machine.process.is_none());
        let Some(number) = retired else { return self.add_machine() };

        self.machines[number].retired = false;
        self.machines[number].disk = Default::default();
        self.machines[number].bootstraps = false;
        self.machines[number].read_replica = false;
        self.after(MS, Event::Start { machine: number });
        number
    }

    /// Starts to remove a node.
    pub fn remove(&mut self, victim: usize) {
        if let Some(process) = &self.machines[victim].process {
            self.operator.leaving = Some((victim, process.node()));
            self.after(MS, Event::Operate);
        }
    }

    /// Repeats the request to remove a node until it is removed. A node that was down may never
    /// learn that, so it is switched off.
    pub fn operate(&mut self) {
        let Some((victim, node)) = self.operator.leaving else { return };
        let has_left = self
            .leader_process()
            .is_some_and(|leader| !leader.raft().applied_membership().contains(node));
        if has_left {
            let process = &self.machines[victim].process;
            if process.as_ref().is_none_or(|process| process.node() == node) {
                self.removed(victim);
            }
            self.operator.leaving = None;
            if self.operator.hung_disk.take().is_some() {
                self.add_node();
            }
            self.operator.busy_until = self.now + REQUEST_TIME_US;
            return;
        }

        if self.scenarios.is_splitting() && self.has_faults {
            for asked in 0..self.machines.len() {
                self.ask_to_remove(asked, victim);
            }
            return self.after(50 * MS, Event::Operate);
        }

        let asked = self.rng.random_range(0..self.machines.len());
        self.ask_to_remove(asked, victim);
        self.after(500 * MS, Event::Operate);
    }

    /// Sends a request to remove a node.
    pub fn ask_to_remove(&mut self, machine: usize, victim: usize) {
        let name = self.machines[victim].name.clone();
        self.send_as_operator_after(MS, machine, Request::Leave { name });
    }

    /// Stops a node that has learned that it was removed.
    pub fn removed(&mut self, number: usize) {
        if !self.machines[number].retired {
            self.machines[number].retired = true;
            self.trace.count("nodes that left");
            self.crash(number, Crash::Killed);
        }
    }

    /// Restarts a machine with another address.
    pub fn move_machine(&mut self, number: usize) {
        if self.crash(number, Crash::Killed) {
            self.machines[number].moves += 1;
            self.trace.count("address changes");
            let downtime = self.within((MS, 500 * MS));
            self.after(downtime, Event::Start { machine: number });
        }
    }
}
