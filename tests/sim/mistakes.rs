//! Mistakes of operators: the same name for two machines, and a removal while a disk hangs.

use raftcache::raft::NodeId;
use raftcache::request::Request;
use rand::RngExt;

use super::plan::{MS, SECOND};
use super::read_replicas::indeterminate;
use super::world::{Event, World};

/// The time after which the operator sees that `--rebuild` doesn't displace a member that responds.
const REBUILD_PATIENCE: u64 = 2 * SECOND;

/// A member, and a second machine with its name. In the end, one of them is switched off.
#[derive(Clone)]
pub struct Namesakes {
    first: usize,
    node: NodeId,
    second: usize,
    /// The name that the machine gets which is switched off.
    spare_name: String,
    /// From this time on, the operator wants the second machine to replace the first.
    insists_from: u64,
    /// Whether the operator then uses a request at once, without trying `--rebuild`.
    uses_request: bool,
}

/// The disk of a machine that hangs until some time, while `leaving` is to be removed.
pub struct HungDisk {
    machine: usize,
    epoch: u64,
    until: u64,
    leaving: NodeId,
}

impl World {
    /// The node of a machine, if it is an intact voter, and the operator has nothing else to do.
    pub fn voter_at_rest(&self, machine: usize) -> Option<NodeId> {
        self.member_at_rest(machine).filter(|_| !self.machines[machine].read_replica)
    }

    /// Like [`World::voter_at_rest`], also for a read replica.
    pub fn member_at_rest(&self, machine: usize) -> Option<NodeId> {
        let raft = self.leader_process()?.raft();
        let node = self.machines[machine].process.as_ref()?.node();
        let is_at_rest = self.operator.is_at_rest(self.now)
            && raft.applied_membership() == raft.membership()
            && indeterminate(raft.membership()).next().is_none();
        let is_intact_member = raft.membership().contains(node) && !self.machines[machine].damaged;
        (is_at_rest && is_intact_member).then_some(node)
    }

    /// Starts an empty machine with the name of a member, which may be cut off for some seconds.
    pub fn add_namesake(&mut self, first: usize) {
        let Some(node) = self.voter_at_rest(first) else { return };
        self.trace.count("namesakes");

        let second = self.add_node();
        let name = self.machines[first].name.clone();
        let moves = 1000 * self.next_number();
        let machine = &mut self.machines[second];
        let spare_name = std::mem::replace(&mut machine.name, name);
        // The addresses are made of the name and this number.
        machine.moves = moves;
        machine.rebuild = false;

        if self.rng.random_bool(0.6) {
            self.cut_off(first);
            let silence = self.within((2 * SECOND, 5 * SECOND));
            self.heals_from = self.now + silence;
            self.after(silence, Event::Reconnect);
        }

        let insists_from = self.now + self.within((0, 8 * SECOND));
        let uses_request = self.rng.random_bool(0.5);
        self.operator.namesakes =
            Some(Namesakes { first, node, second, spare_name, insists_from, uses_request });
        self.after(MS, Event::SettleNames);
    }

    /// Switches off the machine that has lost its place, or asks for the replacement.
    pub fn settle_names(&mut self) {
        let Some(namesakes) = self.operator.namesakes.clone() else { return };
        let Namesakes { first, node, second, spare_name, insists_from, uses_request } = namesakes;
        let leading = self.leader_process();
        // An outdated leader may not have applied the entry that added the first one.
        let is_removed = leading.is_some_and(|leader| leader.raft().has_removed(node))
            || self.machines[first].retired;
        let has_leader = leading.is_some();

        if is_removed || self.machines[second].retired {
            let (loser, event) = match is_removed {
                true => (first, "members replaced by a namesake"),
                false => (second, "namesakes removed again"),
            };
            self.trace.count(event);
            self.removed(loser);
            self.machines[loser].name = spare_name;
            self.operator.namesakes = None;
            return self.operator.delay_removals(self.now);
        }

        let tries_rebuild = !uses_request;
        if tries_rebuild && self.now >= insists_from && has_leader {
            self.machines[second].rebuild = true;
        }

        let asks_from = insists_from + if tries_rebuild { REBUILD_PATIENCE } else { 0 };
        if self.now >= asks_from && has_leader {
            let machine = self.rng.random_range(0..self.machines.len());
            let old = self.machines[first].name.clone();
            let peer_address = self.machines[second].peer_address();
            self.send_as_operator_after(MS, machine, Request::Replace { old, peer_address });
        }
        self.after(300 * MS, Event::SettleNames);
    }

    /// Asks to remove one of three voters while the disk of another one hangs. A new node is added
    /// afterwards.
    pub fn remove_while_disk_hangs(&mut self, victim: usize) {
        let distance = self.rng.random_range(1..self.machines.len());
        let machine = (victim + distance) % self.machines.len();
        let Some(leaving) = self.voter_at_rest(victim) else { return };
        let process = self.machines[victim].process.as_ref();
        let voters = process.map(|process| process.raft().membership().voters().count());
        if voters != Some(3) || self.voter_at_rest(machine).is_none() {
            return;
        }

        self.trace.count("removals while a disk hangs");
        let until = self.now + self.within((SECOND, 4 * SECOND));
        self.machines[machine].disk_stalled_until = until;
        let epoch = self.machines[machine].epoch;
        self.operator.hung_disk = Some(HungDisk { machine, epoch, until, leaving });
        self.remove(victim);
    }

    /// Checks that a node has no configuration whose majority needs the disk that still hangs.
    pub fn check_removal(&self, number: usize) {
        let Some(HungDisk { machine, epoch, until, leaving }) = self.operator.hung_disk else {
            return;
        };
        let hung = &self.machines[machine];
        let Some(process) = &self.machines[number].process else { return };
        let Some(hung_process) = &hung.process else { return };

        let still_hangs =
            self.now < until && hung.disk_stalled_until == until && hung.epoch == epoch;
        let raft = process.raft();
        let members = raft.membership();
        let needs_hung_disk =
            members.voters().count() == 2 && members.is_voter(hung_process.node());
        let removes = raft.applied_membership().is_voter(leaving) && !members.contains(leaving);
        assert!(
            !(still_hangs && needs_hung_disk && removes),
            "a removal waits for a disk that hangs"
        );
    }
}
