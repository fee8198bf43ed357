//! Faults in several steps, where each step waits for something to happen. Random faults alone
//! would need years to cause these situations.

use std::collections::BTreeSet;

use raftcache::raft::{Envelope, Index, Membership, Message, NodeId};
use raftcache::replica::group::{Input, PeerMessage, SnapshotReport};
use rand::RngExt;
use rand::seq::SliceRandom;

use super::faulty_disk::Crash;
use super::node::Machine;
use super::plan::{Fault, MS, SECOND};
use super::read_replicas::indeterminate;
use super::world::{Event, World};

/// The scenarios that are in progress.
#[derive(Default)]
pub struct Scenarios {
    /// Two leaders change the members at the same time.
    split_change: SplitChange,
    /// A leader returns with uncommitted entries.
    returning_leader: Option<ReturningLeader>,
    /// Whether the next received snapshot is reported late.
    pub delays_snapshot: bool,
    /// The time before which no leader is cut off together with learners again.
    learners_from: u64,
}

/// Two leaders change the members, one after the other, and neither knows of the other's change.
#[derive(Default)]
enum SplitChange {
    #[default]
    None,
    /// The next leader that makes a learner a voter will be cut off.
    Wanted,
    /// The leader `old` is cut off, together with the machine `with` that it made a voter. The next
    /// leader is asked to remove `node`, which is the old leader.
    Apart { old: usize, node: NodeId, with: usize },
}

/// The first leader writes entries, but reaches no majority. A second leader writes entries that
/// only it holds. The first one returns, and its old entries reach a majority, but its new ones
/// don't. Then it is cut off, and the second one leads again.
struct ReturningLeader {
    /// The first leader, and other nodes that are a minority together with it.
    old: BTreeSet<usize>,
    second: Option<usize>,
    /// The time until which the first leader is back.
    until: Option<u64>,
}

impl ReturningLeader {
    /// Whether an append is lost. First, those of the second leader are. When the first leader is
    /// back, new entries are lost. Appends that the follower would refuse still arrive, because the
    /// sender then continues with earlier entries.
    fn drops(&self, from: usize, last: Index, envelope: &Envelope) -> bool {
        let Message::Append(append) = &envelope.message else { return false };
        match self.second {
            None => !self.old.contains(&from),
            Some(_) => {
                last >= append.prev.index
                    && append.entries.iter().any(|entry| entry.id.term == envelope.term)
            }
        }
    }
}

impl Scenarios {
    /// Whether all nodes are asked to remove the old leader, so that the next leader knows it at
    /// once.
    pub fn is_splitting(&self) -> bool {
        matches!(self.split_change, SplitChange::Apart { .. })
    }

    /// Whether a message is lost. Only appends are, as on a network that drops large packets: the
    /// sender can be elected, but no other node holds its entries.
    pub fn drops(&self, from: usize, to: &Machine, message: &PeerMessage) -> bool {
        let PeerMessage::Raft { envelope, .. } = message else { return false };
        if let Some(returning_leader) = &self.returning_leader {
            let last = to.process.as_ref().map_or(Index(0), |to| to.raft().last().index);
            return returning_leader.drops(from, last, envelope);
        }

        let SplitChange::Apart { old, with, .. } = self.split_change else { return false };
        from != old && from != with && matches!(envelope.message, Message::Append(_))
    }

    /// Ends the scenarios that cut nodes off.
    pub fn end(&mut self) {
        self.split_change = SplitChange::None;
        self.returning_leader = None;
    }
}

impl World {
    /// Delays messages to the leader more and more, and later drops those that it sends. So the
    /// leader only gets answers to old messages.
    pub fn delay_answers(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.trace.count("delayed answers");

        let promise = self.plan.promise_ms() * MS;
        let late = self.within((promise / 3, 3 * promise));
        self.blocked.clear();
        self.machines[leader].late = Some((self.now, late));

        let silent_after = 2 * late + self.within((0, promise));
        self.heals_from = self.now + silent_after + late + promise;
        self.after(silent_after, Event::Silence { machine: leader, late });
    }

    pub fn silence(&mut self, machine: usize, late: u64) {
        if self.has_faults {
            self.block_links(|a, _| a == machine);
            let promise = self.plan.promise_ms() * MS;
            self.wake_clients(2 * promise);
            self.delay_clients_of(machine, (promise, promise + late));
        }
    }

    /// The leader has asked another node to start an election. It is cut off, so it doesn't learn
    /// the result.
    pub fn lose_transfer(&mut self, leader: usize) {
        if self.has_faults
            && self.plan.faults.contains(&Fault::Transfer)
            && self.rng.random_bool(0.5)
        {
            self.trace.count("lost transfers");
            let heartbeat_us = self.plan.heartbeat_ms * MS;
            self.cut_off(leader);
            self.heals_from = self.now + 8 * heartbeat_us;
            self.wake_clients(4 * heartbeat_us);
            self.delay_clients_of(leader, (MS, 6 * heartbeat_us));
        }
    }

    /// Stalls a disk while the other nodes continue. The node crashes when the disk works again.
    pub fn stall_and_crash(&mut self, victim: usize) {
        let stall = self.within((SECOND / 2, 3 * SECOND));
        let machine = &mut self.machines[victim];
        machine.crashes_after_stall = true;
        machine.disk_stalled_until = self.now + stall;
        for _ in 0..4 {
            self.wake_clients(stall);
        }
    }

    /// A node has received a snapshot, but the report is late. By then there is a new leader, which
    /// may have sent it the log instead.
    pub fn delay_snapshot_report(&mut self, reports: &[Input]) -> u64 {
        let is_complete =
            |input: &Input| matches!(input, Input::Snapshot(SnapshotReport::Complete { .. }));
        let Some(leader) = self.leader() else { return 0 };
        if !self.has_faults || !self.scenarios.delays_snapshot || !reports.iter().any(is_complete) {
            return 0;
        }

        self.trace.count("late snapshots");
        self.scenarios.delays_snapshot = false;
        self.cut_off(leader);
        let late = self.within((SECOND, 4 * SECOND));
        self.heals_from = self.now + late;
        self.wake_clients(late);
        late
    }

    /// Crashes a node whose disk has stalled, once the disk works on what was queued in the
    /// meantime.
    pub fn end_stall(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        if machine.crashes_after_stall && self.now >= machine.disk_stalled_until {
            machine.crashes_after_stall = false;
            self.trace.count("crashes after a stall");
            self.after(1, Event::End { machine: number });
        }
    }

    /// Crashes a node. Its disk keeps everything that was written before that, synced or not.
    pub fn end(&mut self, number: usize) {
        if self.has_faults && self.crash(number, Crash::Kept) {
            let downtime = self.within((MS, 20 * MS));
            self.after(downtime, Event::Start { machine: number });
        }
    }

    /// Adds two nodes at once to a cluster of three voters. They must not count as voters yet. If
    /// there are many machines already, none are added: if those can't join for a while, more nodes
    /// could exceed the largest number of members.
    pub fn add_two_learners(&mut self) {
        let in_use = self.machines.iter().filter(|machine| !machine.retired).count();
        let voters =
            self.leader_process().map(|leader| leader.raft().membership().voters().count());
        let is_many = in_use > Membership::LIMIT / 2;
        if voters == Some(3) && self.operator.is_at_rest(self.now) && !is_many {
            self.add_node();
            self.add_node();
        }
    }

    /// Lets two leaders change the members. Neither knows of the other's change. The first one makes
    /// a fifth node a voter. The second one removes the first from the other four, so three are
    /// left. Then three of the five and two of the three can be majorities that have no node in
    /// common.
    pub fn split_change(&mut self) {
        let Some(leader) = self.leader() else { return };
        let Some(process) = &self.machines[leader].process else { return };
        let members = process.raft().membership();
        let voters = members.voters().count();
        if indeterminate(members).next().is_none() && self.operator.is_at_rest(self.now) {
            self.scenarios.split_change = SplitChange::Wanted;
            if voters < 5 { _ = self.add_node() } else { self.remove(leader) }
        }
    }

    /// Leaves the leader with too few nodes to commit anything.
    pub fn returning_leader(&mut self) {
        let Some(leader) = self.leader() else { return };
        let Some(process) = &self.machines[leader].process else { return };
        let voters: Vec<NodeId> = process.raft().membership().voters().collect();
        let minority = (voters.len() - 1) / 2;
        let is_other_voter = |&number: &usize| {
            let process = self.machines[number].process.as_ref();
            number != leader && process.is_some_and(|process| voters.contains(&process.node()))
        };
        let mut others: Vec<usize> = (0..self.machines.len()).filter(is_other_voter).collect();
        if minority == 0 || others.len() + 1 < voters.len() {
            return;
        }

        self.trace.count("leaders without a majority");
        others.shuffle(&mut self.rng);
        let old: BTreeSet<usize> = others.into_iter().take(minority - 1).chain([leader]).collect();
        self.blocked.clear();
        self.block_links(|a, b| old.contains(&a) != old.contains(&b));

        let heartbeat_us = self.plan.heartbeat_ms * MS;
        self.heals_from = self.now + 100 * heartbeat_us;
        self.delay_clients_of(leader, (0, 4 * heartbeat_us));
        self.wake_clients(4 * heartbeat_us);
        self.scenarios.returning_leader = Some(ReturningLeader { old, second: None, until: None });
    }

    /// Continues the scenario when a leader has taken a turn.
    fn advance_returning_leader(&mut self, number: usize) {
        let heartbeat_us = self.plan.heartbeat_ms * MS;
        let Some(ReturningLeader { old, second, until }) = &mut self.scenarios.returning_leader
        else {
            return;
        };

        match (*second, *until) {
            // A second leader is elected. It is cut off, so that the first one can return.
            (None, _) if !old.contains(&number) => {
                *second = Some(number);
                self.blocked.clear();
                self.cut_off(number);
            }
            // A node of the old minority leads again, and gets time to send its old entries.
            (Some(second), None) if number != second && old.contains(&number) => {
                *until = Some(self.now + 8 * heartbeat_us);
            }
            // That minority is cut off again, and the second leader comes back.
            (Some(second), Some(until)) if number != second && self.now >= until => {
                self.trace.count("returning leaders");
                let old = std::mem::take(old);
                self.scenarios.returning_leader = None;
                self.blocked.clear();
                self.block_links(|a, b| old.contains(&a) != old.contains(&b));
                self.heals_from = self.now + 40 * heartbeat_us;
                self.wake_clients(40 * heartbeat_us);
            }
            _ => {}
        }
    }

    /// Starts or continues scenarios when a leader has taken a turn.
    pub fn advance_scenarios(&mut self, number: usize) {
        let Some(process) =
            self.machines[number].process.as_ref().filter(|process| process.leads())
        else {
            return;
        };
        if !self.has_faults {
            return;
        }
        if self.scenarios.returning_leader.is_some() {
            return self.advance_returning_leader(number);
        }

        let raft = process.raft();
        let node = raft.id();
        let members = raft.membership();
        let applied = raft.applied_membership();
        let promoted = members.voters().find(|&voter| !applied.is_voter(voter));
        let promoted = promoted.filter(|_| members.voters().count() == 5);
        let removes_old_leader = match self.scenarios.split_change {
            SplitChange::Apart { old, node, .. } => {
                number != old && applied.is_voter(node) && !members.contains(node)
            }
            _ => false,
        };

        let learners: Vec<NodeId> = indeterminate(members).collect();
        if learners.len() > 1 && self.now >= self.scenarios.learners_from {
            self.trace.count("leaders left with learners");
            self.scenarios.learners_from = self.now + 5 * SECOND;
            self.cut_off_with(number, &learners);
        }

        match self.scenarios.split_change {
            SplitChange::Wanted if self.operator.is_at_rest(self.now) => {
                if let Some(promoted) = promoted {
                    self.split_leader(number, node, promoted);
                }
            }
            SplitChange::Apart { old, with, .. } if removes_old_leader => {
                self.contact_old_leader(old, with, number)
            }
            _ => {}
        }
    }

    pub fn cut_off_with(&mut self, leader: usize, others: &[NodeId]) {
        let is_with_leader = |machine: usize| {
            let node = self.machines[machine].process.as_ref().map(|process| process.node());
            machine == leader || node.is_some_and(|node| others.contains(&node))
        };
        let sides: Vec<bool> = (0..self.machines.len()).map(is_with_leader).collect();

        self.block_links(|a, b| sides[a] != sides[b]);
        self.heals_from = self.now + self.plan.heartbeat_ms * 30 * MS;
        self.wake_clients(2 * SECOND);
    }

    /// Cuts off a leader together with the node that it is making a voter. The other nodes are
    /// asked to remove the leader.
    fn split_leader(&mut self, old: usize, node: NodeId, promoted: NodeId) {
        let is_promoted = |machine: &Machine| {
            machine.process.as_ref().is_some_and(|process| process.node() == promoted)
        };
        let Some(with) = self.machines.iter().position(is_promoted) else { return };

        self.trace.count("conflicting changes");
        self.block_links(|a, b| (a == old || a == with) != (b == old || b == with));
        self.severed.extend((0..self.machines.len()).map(|other| (old, other)));
        self.severed.remove(&(old, with));
        self.heals_from = self.now + self.plan.heartbeat_ms * 80 * MS;

        self.scenarios.split_change = SplitChange::Apart { old, node, with };
        self.remove(old);
        self.wake_clients(4 * SECOND);
    }

    /// A new leader has started to remove the old one. One of its voters loses contact to it, and
    /// gets contact to the old leader again.
    fn contact_old_leader(&mut self, old: usize, with: usize, new: usize) {
        self.scenarios.split_change = SplitChange::None;
        let others = 0..self.machines.len();
        let others: Vec<usize> =
            others.filter(|machine| ![old, with, new].contains(machine)).collect();
        if others.is_empty() {
            return;
        }

        self.trace.count("conflicting changes that went on");
        let third = others[self.rng.random_range(0..others.len())];
        self.blocked.clear();
        let is_with_old = |machine: usize| machine == old || machine == with || machine == third;
        self.block_links(|a, b| is_with_old(a) != is_with_old(b));
        self.severed = BTreeSet::from([(new, third)]);
    }
}
