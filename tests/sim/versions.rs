//! Clusters of two versions. While faults happen, the operator replaces binaries in both directions
//! and asks for the upgrade, whether or not the cluster is ready for it.
//!
//! An old node runs today's code and names the previous release. The checks here make sure that it
//! never finds anything on its disk that the real one couldn't read;
//! `tests/end_to_end/upgrades/mod.rs` runs that one.

use raftcache::raft::{Entry, Payload};
use raftcache::replica::group::{Effects, SnapshotJob};
use raftcache::request::Request;
use raftcache::util::format::{Format, Program};
use raftcache::wal::Identity;
use rand::RngExt;

use super::TIMEOUT_US;
use super::faulty_disk::Crash;
use super::node::Process;
use super::old_version::release;
use super::plan::{MS, SECOND};
use super::starts::Start;
use super::world::{Event, World};

/// The progress of an upgrade.
#[derive(Default)]
pub struct Rollout {
    /// Whether a leader has written the entry that raises the format above the floor.
    pub is_proposed: bool,
}

/// The release that bootstraps a cluster of two versions.
pub fn old_version() -> Program {
    release(Format::FLOOR)
}

/// Checks that a leader appends nothing but its no-op to a log that lacks the raise to the floor.
fn check_raise_is_first(process: &Process, written: &[Entry]) {
    let is_raise = |entry: &Entry| entry.payload.format() == Some(Format::FLOOR);
    let before_raise = match written.iter().position(is_raise) {
        Some(raise) => &written[..raise],
        None if process.router.group().latest_format() < Format::FLOOR => written,
        None => return,
    };

    let is_own = |entry: &&Entry| entry.id.term == process.raft().term();
    for entry in before_raise.iter().filter(is_own) {
        assert_eq!(entry.payload, Payload::Noop, "{:?} precedes the raise", entry.id);
    }
}

impl World {
    /// Takes the operator's next step.
    pub fn roll_out(&mut self) {
        if !self.plan.start.is_upgraded() || !self.has_faults {
            return;
        }

        // With shards, the time of faults is short.
        let next = self.within((MS, if self.plan.has_shards() { SECOND } else { 3 * SECOND }));
        self.after(next, Event::RollOut);

        let machine = self.rng.random_range(0..self.machines.len());
        let old = self.machines.iter().position(|machine| machine.program == old_version());
        if self.rng.random_bool(0.5) {
            self.ask_for_upgrade();
        }

        // A simulated old node would raise a recording, as no real one does.
        if self.plan.start != Start::Upgraded {
            return;
        }
        if self.rng.random_bool(0.2) {
            self.trace.count("downgrades");
            self.install(machine, old_version());
        } else if let Some(old) = old {
            self.install(old, Program::current());
        }
    }

    /// Restarts a machine with another version.
    fn install(&mut self, machine: usize, program: Program) {
        if self.machines[machine].program != program {
            self.trace.record(self.now, "install", &[machine as u64, program.reads.0.into()]);
            if self.crash(machine, Crash::Killed) {
                self.start_soon(machine);
            }
            self.machines[machine].program = program;
        }
    }

    fn install_everywhere(&mut self) {
        for machine in 0..self.machines.len() {
            self.install(machine, Program::current());
        }
    }

    fn ask_for_upgrade(&mut self) {
        let machine = self.rng.random_range(0..self.machines.len());
        if self.machines[machine].program == Program::current() {
            self.send_as_operator_after(MS, machine, Request::Upgrade { check: false });
        }
    }

    /// Ends the rollout with the faults. A cluster that was not upgraded has to recover as it is.
    pub fn end_rollout(&mut self) {
        if self.rollout.is_proposed {
            self.install_everywhere();
        }
    }

    /// Upgrades a healthy cluster if the plan says so, and checks that all nodes have the final
    /// format. Otherwise the operator does nothing, so a recording has to reach the floor by itself.
    pub fn finish_upgrade(&mut self) {
        self.install_everywhere();
        let goal =
            if self.plan.start.is_upgraded() { Format::NEWEST } else { self.plan.first_format() };
        let is_upgraded = |world: &Self| {
            let mut processes =
                world.machines.iter().filter_map(|machine| machine.process.as_ref());
            world.is_healthy()
                && processes.all(|process| process.router.group().fsm().format() == goal)
        };

        let until = self.now + TIMEOUT_US;
        while !self.run_until(self.now + SECOND / 4, is_upgraded) {
            assert!(self.now < until, "the cluster doesn't reach {goal}:\n{}", self.states());
            if self.plan.start.is_upgraded() {
                self.ask_for_upgrade();
            }
        }
    }

    /// Installs the new version on a machine whose disk refuses the old one.
    pub fn replace_refused_version(&mut self, machine: usize) {
        let machine = &mut self.machines[machine];
        let is_marked = |identity: Identity| identity.format > machine.program.reads;
        if machine.program != Program::current()
            && Identity::load(&machine.disk).ok().flatten().is_some_and(is_marked)
        {
            assert!(self.rollout.is_proposed, "{} can't go back before the upgrade", machine.name);
            self.trace.count("old versions refused");
            machine.program = Program::current();
        }
    }

    /// Checks that a node has found nothing on its disk that is newer than its identity says.
    pub fn check_start(&self, machine: usize) {
        let Some(process) = &self.machines[machine].process else { return };
        let stored = process.raft().format().unwrap_or(process.router.group().fsm().format());
        let Identity { name, format, .. } = &process.identity;
        assert!(stored <= *format, "{name} has stored {stored}, but is marked with {format}");
    }

    /// Checks that a node writes nothing of the new format too early, and nothing of an old one.
    pub fn check_formats(&mut self, machine: usize, effects: &Effects) {
        let Some(process) = &self.machines[machine].process else { return };
        let first = self.plan.first_format();
        for job in &effects.snapshots {
            let is_new = matches!(job, SnapshotJob::Begin { head, .. } if head.format > first);
            assert!(!is_new || self.rollout.is_proposed, "a new snapshot is written too early");
        }

        let Some(write) = effects.write.as_ref().filter(|_| process.leads()) else { return };
        check_raise_is_first(process, &write.entries);

        let mut formats = write.entries.iter().filter_map(|entry| entry.payload.format());
        let Some(format) = formats.find(|&format| format > first) else { return };

        // The last committed change of the members may not be applied yet.
        let mut members = process.raft().applied_membership();
        for entry in process.raft().peek_committed() {
            if let Payload::Membership(later) = &entry.payload {
                members = later;
            }
        }
        for (node, member) in members.iter() {
            let has_agreed = node == process.node()
                || process.connected.get(&node).is_some_and(|&(_, reads)| reads >= format);
            assert!(has_agreed, "a new record is written before {} can read it", member.name);
        }

        self.rollout.is_proposed = true;
        if self.has_faults {
            self.trace.count("upgrades during faults");
        }
    }
}
