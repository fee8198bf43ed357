//! The processes of the simulated machines: how they start, crash, and stop after a disk error.

use raftcache::raft::{ClusterId, NodeId};
use raftcache::wal::{Disk, WalError};
use rand::RngExt;

use super::World;
use super::events::Event;
use crate::faulty_disk::Crash;
use crate::node::{Process, boot};
use crate::plan::{MS, SECOND};

impl World {
    /// The process of a machine, if it is still the one with this number.
    pub fn process(&mut self, machine: usize, epoch: u64) -> Option<&mut Process> {
        self.machines[machine].process.as_mut().filter(|process| process.epoch == epoch)
    }

    pub(super) fn start(&mut self, number: usize) {
        let node = NodeId(self.rng.random());
        let cluster = ClusterId(self.rng.random());
        let seed = self.rng.random();
        let machine = &self.machines[number];
        if machine.process.is_some() || machine.retired || self.now < machine.off_until {
            return;
        }

        self.replace_refused_version(number);
        self.machines[number].epoch = self.next_number();
        let machine = &mut self.machines[number];
        machine.disk.set_volume(self.plan.volume.map(|volume| volume.bytes));
        let operations_before = machine.disk.operations();
        let mut process =
            match boot(machine, &self.plan, self.shard, (node, cluster, seed), self.now) {
                Ok(process) => process,
                Err(error) => return self.on_refused_start(number, &error),
            };
        let epoch = process.epoch;

        // Recovery must also work after a crash during a recovery.
        let crashes_in_recovery = self.has_faults && self.rng.random_bool(0.03);
        if crashes_in_recovery {
            process.reported_operations = operations_before;
        }

        machine.process = Some(process);
        machine.charged_disk_bytes =
            (machine.disk.read_bytes() + machine.disk.written_bytes()) as u64;

        self.check_start(number);
        self.trace.record(self.now, "start", &[number as u64, epoch]);
        self.invariants.started(number, &self.machines[number]);
        self.show_start_to_oracle(number);

        if crashes_in_recovery {
            self.trace.count("crashes while recovering");
            self.crash_randomly(number);
            return;
        }

        self.wake(number, self.now);
        self.after(50 * MS, Event::AskToJoin { machine: number, epoch });
        if self.plan.volume.is_some() {
            self.after(SECOND, Event::MeasureDisk { machine: number, epoch });
        }
    }

    /// Starts a node after a random time: mostly a few milliseconds, sometimes seconds.
    pub fn start_soon(&mut self, machine: usize) {
        let limits = [10 * MS, 100 * MS, SECOND, 3 * SECOND];
        let longest = limits[self.rng.random_range(0..limits.len())];
        let downtime = self.within((MS, longest));
        self.after(downtime, Event::Start { machine });
    }

    /// Handles a refused start. A node that has no room for its first segment tries again. Otherwise
    /// the disk must have been damaged, and the node is rebuilt from its peers.
    fn on_refused_start(&mut self, number: usize, error: &WalError) {
        let machine = &mut self.machines[number];
        self.trace.log(self.now, || format!("n{} does not start: {error}", number + 1));
        self.trace.record(self.now, "refused", &[number as u64]);

        let has_journal =
            machine.disk.list().unwrap().iter().any(|name| name.starts_with("journal-0"));
        if matches!(error, WalError::Full { .. }) && !has_journal {
            return self.after(SECOND, Event::Start { machine: number });
        }

        assert!(machine.damaged, "{} does not start: {error}", machine.name);
        self.trace.count("refused starts");
        self.rebuild(number);
        self.after(100 * MS, Event::Start { machine: number });
    }

    /// Gives the machine an empty disk. The next process is a new node that replaces this one.
    pub fn rebuild(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        machine.disk = Default::default();
        machine.rebuild = true;
        machine.damaged = false;
        machine.bootstraps = false;
        machine.is_copy = false;
        self.trace.count("rebuilds");
    }

    /// Crashes a process. `crash` says what happens to writes that were not synced.
    pub fn crash(&mut self, number: usize, crash: Crash) -> bool {
        let machine = &self.machines[number];
        let Some(process) = &machine.process else { return false };

        // The crash can undo only those disk operations whose results weren't reported yet.
        let operations = machine.disk.operations();
        let reported = process.reported_operations.min(operations);
        let mut at = self.rng.random_range(reported..=operations);
        if let Crash::Torn(_) = crash {
            // Only a write that has started and isn't synced can be torn.
            let is_write =
                |&at: &usize| at > reported && machine.disk.operation(at).starts_with("Write");
            if let Some(torn) = (reported..=operations).rev().find(is_write) {
                at = torn;
                self.trace.count("torn writes");
            }
        }

        self.crash_after(number, at, crash);
        true
    }

    /// Crashes a running process, whose disk has done only its first `at` operations.
    pub fn crash_after(&mut self, number: usize, at: usize, crash: Crash) {
        let machine = &mut self.machines[number];
        let process = machine.process.take().expect("the process runs");
        machine.clock.resume(self.now);

        // A node that isn't up to date writes no note about its clocks, but keeps an earlier one.
        if let Some(note) = process.router.group().clock_note(machine.clock.read(self.now)) {
            machine.clock_note = Some((process.node(), note));
        } else if let Some(note) = process.first_clock_note {
            machine.clock_note = Some((process.node(), note));
            self.trace.count("crashes with an old clock note");
        }
        if crash != Crash::Killed {
            machine.boot += 1;
        }

        let operations = machine.disk.operations();
        self.trace.log(self.now, || {
            let last = (at.saturating_sub(5)..=at).map(|at| machine.disk.operation(at));
            format!(
                "{} {crash:?} at {at} of {operations}: {:?}",
                machine.name,
                last.collect::<Vec<_>>()
            )
        });

        machine.disk = machine.disk.image(at, crash);
        if self.rng.random_bool(0.5) {
            machine.silent_up_to = process.epoch;
        }

        self.trace.log(self.now, || {
            let names = machine.disk.list();
            format!("{} has the files {names:?}", machine.name)
        });
        self.trace.record(self.now, "crash", &[number as u64, at as u64]);
        self.trace.count("crashes");

        self.invariants.ended(number);
        self.close_connections(number, process.node());
        for client in 0..self.clients.len() {
            if let Some(ticket) = self.clients[client].waits_for(number, process.epoch) {
                let delay = self.within(self.plan.delay_us);
                self.after(delay, Event::ConnectionBroken { client, ticket });
            }
        }
    }

    pub fn crash_randomly(&mut self, number: usize) {
        let seed = self.rng.random();
        let crashes = [Crash::Lost, Crash::Kept, Crash::Torn(seed), Crash::Killed];
        let crash = crashes[self.rng.random_range(0..crashes.len())];
        if self.crash(number, crash) {
            self.start_soon(number);
        }
    }

    /// Handles a disk error, after which the process stops itself.
    pub(super) fn on_disk_failure(&mut self, number: usize, error: &WalError) {
        self.trace.log(self.now, || format!("n{} stops itself: {error}", number + 1));

        // A full disk only stops a node that has no journal yet.
        let is_planned = match error {
            WalError::Sync { .. } => self.invariants.may_fail_sync(number),
            WalError::Full { .. } => self.machines[number].is_newcomer(),
            _ => false,
        };
        assert!(
            is_planned || self.machines[number].damaged,
            "n{} stopped itself without a fault: {error}",
            number + 1
        );

        self.trace.count("nodes that stopped themselves");
        self.crash(number, Crash::Killed);
        let downtime = self.within((5 * MS, 3 * SECOND));
        self.after(downtime, Event::Start { machine: number });
    }
}
