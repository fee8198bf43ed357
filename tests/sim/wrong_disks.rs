//! Mistakes of operators that give a node another disk than it had: the disk is rolled back to an
//! old copy, a machine is cloned, or a volume isn't mounted at the start.
//!
//! A copy is started only once all other voters have stored acknowledged indexes that show it to be
//! stale. So it must be noticed before it takes part. The operator makes one such mistake at a
//! time.

use raftcache::raft::{EntryId, NodeId, Term};
use raftcache::replica::group::{AcknowledgedIndexes, PeerMessage};

use super::faulty_disk::{Crash, FaultyDisk};
use super::node::Machine;
use super::plan::{Fault, MS, SECOND};
use super::world::{Event, World};

/// A mistake that is in progress.
pub struct WrongDisk {
    /// The machine of the member, and its node before the mistake.
    machine: usize,
    node: NodeId,
    stage: Stage,
    /// The time at which the stage may end.
    until: u64,
}

/// A disk that no machine uses.
struct Volume {
    disk: FaultyDisk,
    acknowledged: Option<(NodeId, AcknowledgedIndexes)>,
}

enum Stage {
    /// The disk was copied when its node had this term and this last entry.
    Copied { volume: Volume, term: Term, last: EntryId, is_for_clone: bool },
    /// The member runs on the copy.
    RolledBack,
    /// This machine runs on the copy, beside the member. It had another name before.
    Cloned { clone: usize, spare_name: String },
    /// The machine runs on an empty disk.
    Unmounted(Volume),
    /// The machine has its own disk again.
    Mounted,
}

impl Machine {
    fn mount(&mut self, Volume { disk, acknowledged }: Volume) {
        self.disk = disk;
        self.acknowledged = acknowledged;
        self.bootstraps = false;
        self.rebuild = false;
    }
}

impl World {
    /// The node of a machine, if it is a voter, the machines are exactly the members, and all are intact.
    fn voter_among_intact(&self, machine: usize) -> Option<NodeId> {
        let in_use = || (0..self.machines.len()).filter(|&number| !self.machines[number].retired);
        let raft = self.leader_process()?.raft();
        let voters = raft.membership().voters().count();
        let members = raft.membership().iter().count();

        let is_current = |number: usize| {
            let own = self.machines[number].process.as_ref().map(|process| process.raft());
            own.is_some_and(|own| own.membership() == raft.membership())
        };
        let are_intact =
            in_use().all(|number| self.member_at_rest(number).is_some() && is_current(number));
        self.voter_at_rest(machine)
            .filter(|_| are_intact && members == in_use().count() && voters > 2)
    }

    /// Begins a mistake.
    pub fn use_wrong_disk(&mut self, fault: Fault, number: usize) {
        let Some(node) = self.voter_among_intact(number) else { return };
        let mut until = self.now + 5 * SECOND;
        let stage = if fault == Fault::UnmountedVolume {
            self.trace.count("unmounted volumes");
            until = self.now + self.within((100 * MS, 6 * SECOND));
            self.restart_soon(number);

            let machine = &mut self.machines[number];
            let disk = std::mem::take(&mut machine.disk);
            let acknowledged = machine.acknowledged.take();
            machine.bootstraps = false;
            machine.rebuild = false;
            Stage::Unmounted(Volume { disk, acknowledged })
        } else {
            let machine = &self.machines[number];
            let raft = machine.process.as_ref().expect("the voter runs").raft();
            if raft.durable_index() < raft.last().index {
                return;
            }

            let disk = machine.disk.image(machine.disk.operations(), Crash::Killed);
            let volume = Volume { disk, acknowledged: machine.acknowledged.clone() };
            let is_for_clone = fault == Fault::ClonedMachine;
            Stage::Copied { volume, term: raft.term(), last: raft.last(), is_for_clone }
        };

        self.operator.wrong_disk = Some(WrongDisk { machine: number, node, stage, until });
        self.wake_clients(SECOND);
        self.after(MS, Event::SettleDisks);
    }

    fn restart_soon(&mut self, machine: usize) {
        self.crash(machine, Crash::Lost);
        self.start_soon(machine);
    }

    /// Takes the next step of the mistake, or of its correction.
    pub fn settle_disks(&mut self) {
        let Some(mistake) = self.operator.wrong_disk.take() else { return };
        self.operator.wrong_disk = self.next_stage(mistake);
        match self.operator.wrong_disk {
            Some(_) => self.after(100 * MS, Event::SettleDisks),
            None => self.operator.delay_removals(self.now),
        }
    }

    fn next_stage(&mut self, mistake: WrongDisk) -> Option<WrongDisk> {
        let WrongDisk { machine, node, stage, mut until } = mistake;
        let is_over = self.now >= until;
        let stage = match stage {
            Stage::Copied { .. } if is_over || !self.has_faults => return None,
            Stage::Copied { volume, term, last, is_for_clone }
                if self.all_know_better(machine, node, term, last) =>
            {
                until = self.now + self.within((SECOND, 6 * SECOND));
                self.start_copy(machine, volume, is_for_clone)
            }
            Stage::RolledBack if is_over && self.knows_of_loss(machine) => {
                self.trace.count("stale disks noticed");
                self.rebuild_machine(machine);
                return None;
            }
            Stage::Cloned { clone, spare_name } if is_over => {
                self.removed(clone);
                self.machines[clone].name = spare_name;
                self.machines[clone].is_copy = false;
                return None;
            }
            Stage::Unmounted(volume) if is_over => {
                self.restart_soon(machine);
                self.machines[machine].mount(volume);
                until = self.now + 4 * SECOND;
                Stage::Mounted
            }
            Stage::Mounted if is_over => {
                let is_settled = self.settle_mounted(machine, node);
                if is_settled {
                    return None;
                }
                Stage::Mounted
            }
            unchanged => unchanged,
        };
        Some(WrongDisk { machine, node, stage, until })
    }

    /// Whether all other machines have stored acknowledged indexes that show a copy of a node's
    /// disk to be stale.
    fn all_know_better(&self, own: usize, node: NodeId, term: Term, last: EntryId) -> bool {
        let knows_better = |machine: &Machine| {
            let known = machine
                .acknowledged
                .as_ref()
                .and_then(|(_, stored)| stored.acknowledged.get(&node));
            machine.retired || known.is_some_and(|known| known.is_missing_from(term, last))
        };
        self.machines.iter().enumerate().all(|(at, machine)| at == own || knows_better(machine))
    }

    fn knows_of_loss(&self, machine: usize) -> bool {
        let process = self.machines[machine].process.as_ref();
        process.is_some_and(|process| process.router.group().acknowledged_indexes().is_lost)
    }

    fn start_copy(&mut self, original: usize, volume: Volume, is_for_clone: bool) -> Stage {
        let (number, stage) = if is_for_clone {
            self.trace.count("clones");
            let clone = self.add_node();
            let name = self.machines[original].name.clone();
            // The addresses are made of the name and this number.
            self.machines[clone].moves = 1000 * self.next_number();
            let spare_name = std::mem::replace(&mut self.machines[clone].name, name);
            (clone, Stage::Cloned { clone, spare_name })
        } else {
            self.restart_soon(original);
            (original, Stage::RolledBack)
        };

        self.machines[number].mount(volume);
        self.machines[number].is_copy = true;
        stage
    }

    fn rebuild_machine(&mut self, machine: usize) {
        self.restart_soon(machine);
        self.rebuild(machine);
        self.machines[machine].retired = false;
    }

    /// Rebuilds a machine whose member was replaced while its volume was missing. Returns false
    /// while the cluster hasn't decided about the member.
    fn settle_mounted(&mut self, machine: usize, node: NodeId) -> bool {
        let Some(leading) = self.leader_process() else { return false };
        let raft = leading.raft();
        if raft.is_changing() || raft.commit().0 < self.invariants.commit {
            return false;
        }
        if raft.membership().contains(node) {
            return raft.membership().replacements().is_empty() && raft.durable_at(node).is_some();
        }

        self.trace.count("members replaced without their volume");
        self.rebuild_machine(machine);
        true
    }

    /// Checks that a node on an old copy takes no part in Raft.
    pub fn check_copy(&self, machine: usize, message: &PeerMessage) {
        let Machine { is_copy, name, .. } = &self.machines[machine];
        let takes_part = *is_copy && matches!(message, PeerMessage::Raft { .. });
        assert!(!takes_part, "{name} runs on an old copy, and sends {message:?}");
    }
}
