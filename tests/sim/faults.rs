//! Single faults, and how they are healed.

use raftcache::raft::ReadMode;
use raftcache::replica::group::Ticket;
use raftcache::replica::peer::LinkClass;
use raftcache::request::{ElectionTimeout, Request, SettingsChange};
use rand::RngExt;

use super::faulty_disk::Crash;
use super::node::{CrashPoint, Machine};
use super::operator::OPERATOR;
use super::plan::{Fault, MS, SECOND, SLOWEST, StoppedClocks};
use super::world::{Event, World};

/// Whether two machines are on different sides of a partition. `sides` has a bit for each machine.
fn are_apart(sides: u64, a: usize, b: usize) -> bool {
    (sides >> a ^ sides >> b) & 1 == 1
}

impl World {
    pub fn send_as_operator(&mut self, machine: usize, request: Request) {
        self.send_as_operator_after(1, machine, request);
    }

    pub fn send_as_operator_after(&mut self, delay_us: u64, machine: usize, request: Request) {
        let ticket = Ticket { connection: OPERATOR, number: self.next_number() };
        let epoch = self.machines[machine].epoch;
        self.after(delay_us, Event::Request { machine, epoch, ticket, request: Box::new(request) });
    }

    /// Causes a fault, and schedules the next one.
    pub fn fault(&mut self) {
        if !self.has_faults {
            return;
        }
        let next = self.within((20 * MS, self.plan.fault_every_ms * MS));
        self.after(next, Event::Fault);
        self.one_fault();
    }

    /// Causes a fault of this shard, or of tunnels, while slots move.
    pub fn fault_in_move(&mut self) {
        let is_in_shard = self.rng.random_bool(0.5);
        if !self.has_faults {
            return;
        }
        if is_in_shard { self.one_fault() } else { self.disturb_tunnels() }
    }

    fn one_fault(&mut self) {
        let fault = self.plan.faults[self.rng.random_range(0..self.plan.faults.len())];
        let mut victim = self.rng.random_range(0..self.machines.len());
        // Faults of leaders are the most interesting ones.
        if let Some(leader) = self.leader()
            && self.rng.random_bool(0.5)
        {
            victim = leader;
        }
        self.trace.log(self.now, || format!("{fault:?} n{}", victim + 1));
        self.trace.record(self.now, "fault", &[fault as u64, victim as u64]);

        // A fault that no client notices proves little.
        if self.rng.random_bool(0.7) {
            self.wake_clients(1500 * MS);
        }
        self.go_wrong(fault, victim);
    }

    fn go_wrong(&mut self, fault: Fault, victim: usize) {
        match fault {
            Fault::Crash => self.crash_randomly(victim),
            Fault::CrashAfterSending => {
                let points = [CrashPoint::Vote, CrashPoint::Acknowledgement, CrashPoint::Reply];
                let which = self.rng.random_range(0..points.len());
                self.crash_at_next(victim, points[which]);
                // The longer a sync takes, the more likely it is that the node sends something too
                // early.
                self.machines[victim].disk_slowdown = self.rng.random_range(1..50);
            }
            Fault::CrashVoters => self.crash_voters(),
            Fault::CrashNewLeaders => self.crash_new_leaders(),
            Fault::RestartVoters => self.restart_voters(),
            Fault::HungLeader => {
                let stall = self.within((SECOND, 4 * SECOND));
                self.machines[victim].disk_stalled_until = self.now + stall;
                self.cut_off(victim);
                self.crash_at_next(victim, CrashPoint::Acknowledgement);
                let heal = self.within((300 * MS, 2 * SECOND));
                self.after(heal, Event::Reconnect);
            }
            Fault::CrashAll => {
                self.trace.count("crashes of all nodes");
                for number in 0..self.machines.len() {
                    self.crash_randomly(number);
                }
            }
            Fault::Isolate => self.isolate(victim),
            Fault::Split => {
                self.trace.count("splits");
                let sides: u64 = self.rng.random();
                self.block_links(|a, b| are_apart(sides, a, b));
            }
            Fault::Bridge => {
                self.trace.count("bridges");
                let sides: u64 = self.rng.random();
                self.block_links(|a, b| a != victim && b != victim && are_apart(sides, a, b));
            }
            Fault::OneWay => {
                self.trace.count("one-way cuts");
                let outwards = self.rng.random_bool(0.5);
                self.block_links(|a, b| if outwards { a == victim } else { b == victim });
            }
            Fault::BlockedClass => {
                self.trace.count("blocked classes of links");
                let classes = [LinkClass::Urgent, LinkClass::Entries, LinkClass::Snapshot];
                self.machines[victim].blocked_class =
                    Some(classes[self.rng.random_range(0..classes.len())]);
            }
            Fault::StalledLink => {
                self.trace.count("stalled links");
                let stall = self.within((3 * SECOND, 4 * SECOND));
                self.machines[victim].link_stalled_until = self.now + stall;
            }
            Fault::SlowPeer => {
                self.trace.count("slow peers");
                self.machines[victim].network_slowdown = self.rng.random_range(2..=SLOWEST);
            }
            Fault::SlowDisk => {
                self.trace.count("slow disks");
                self.machines[victim].disk_slowdown = self.rng.random_range(2..100);
            }
            Fault::StalledDisk => {
                self.trace.count("stalled disks");
                let stall = self.within((100 * MS, 4 * SECOND));
                self.machines[victim].disk_stalled_until = self.now + stall;
            }
            Fault::CrashAfterStall => self.stall_and_crash(victim),
            Fault::FailedSync => {
                let machine = &self.machines[victim];
                if machine.process.is_some() {
                    machine.disk.fail_sync_after(self.rng.random_range(0..10));
                    self.invariants.expect_failed_sync(victim);
                }
            }
            Fault::FullDisk => {
                self.trace.count("full disks");
                let machine = &self.machines[victim];
                let more = self.rng.random_range(0..self.plan.segment_bytes * 2);
                machine.disk.set_capacity(Some(machine.disk.used_bytes() + more));

                // Some file systems still report free bytes, which no file gets.
                if self.plan.volume.is_some() && self.rng.random_bool(0.3) {
                    let unusable_bytes = self.rng.random_range(0..self.plan.segment_bytes * 32);
                    machine.disk.set_unusable(unusable_bytes);
                }
            }
            Fault::Damage | Fault::EmptyDisk => self.lose_something(fault, victim, 30),
            Fault::WallJump => {
                self.trace.count("wall clock jumps");
                let by_ms = self.rng.random_range(-5 * 3_600_000..5 * 3_600_000);
                self.machines[victim].clock.jump(by_ms);
            }
            Fault::CrashWithWrongClocks => {
                self.trace.count("crashes of all nodes with wrong clocks");
                self.go_wrong(Fault::CrashAll, victim);
                let by_ms = self.rng.random_range(-5 * 3_600_000..5 * 3_600_000);
                for machine in &mut self.machines {
                    machine.clock.jump(by_ms);
                }
            }
            Fault::WallStuck => {
                self.trace.count("stuck wall clocks");
                self.machines[victim].clock.stick(self.now);
            }
            Fault::Pause => self.pause(victim),
            Fault::DelayedAnswers => self.delay_answers(),
            Fault::TwoLearners => self.add_two_learners(),
            Fault::SplitChange => self.split_change(),
            Fault::ReturningLeader => self.returning_leader(),
            Fault::LateSnapshot => self.scenarios.delays_snapshot = true,
            Fault::Transfer => self.transfer_or_change_timeout(victim),
            Fault::Membership => self.change_members(),
            Fault::SameName => self.add_namesake(victim),
            Fault::RemovalWithHungDisk => self.remove_while_disk_hangs(victim),
            Fault::RestoredDisk | Fault::ClonedMachine | Fault::UnmountedVolume => {
                self.use_wrong_disk(fault, victim);
            }
            Fault::ChangeAddress => self.move_machine(victim),
        }
    }

    fn isolate(&mut self, victim: usize) {
        if self.plan.read_replicas > 0 && self.rng.random_bool(0.5) {
            return self.leave_leader_with_read_replicas();
        }
        self.trace.count("isolations");
        self.cut_off(victim);
        if self.plan.has_firewalls {
            self.reset_connections(victim);
        }
    }

    fn transfer_or_change_timeout(&mut self, victim: usize) {
        if self.rng.random_bool(0.2) {
            self.trace.count("changes of the election timeout");
            let election_timeout = ElectionTimeout::from_millis(self.within((300, 900)) as u32);
            let change = SettingsChange { election_timeout, ..SettingsChange::default() };
            self.send_as_operator(victim, Request::Configure(change));
        } else {
            self.trace.count("requested transfers");
            self.send_as_operator(victim, Request::Transfer { to: None });
        }
    }

    /// Damages or loses a disk, as soon as other nodes hold everything that is lost with it. Tries
    /// again for a while, but not after the end of all faults.
    pub fn lose_something(&mut self, fault: Fault, victim: usize, tries: u32) {
        if !self.has_faults {
            return;
        }
        if self.can_lose(victim) {
            match fault {
                Fault::Damage => self.damage_at_rest(victim),
                _ => self.lose_disk(victim),
            }
        } else if tries > 0 {
            let tries = tries - 1;
            self.after(50 * MS, Event::Lose { machine: victim, fault, tries });
        }
    }

    fn crash_at_next(&mut self, victim: usize, point: CrashPoint) {
        if let Some(process) = &mut self.machines[victim].process {
            process.crash_point = Some(point);
        }
    }

    /// Crashes a node, because the event that it was to crash at has happened.
    pub fn crash_at_point(&mut self, number: usize, point: CrashPoint) {
        match point {
            CrashPoint::Elected | CrashPoint::Commit => {
                self.trace.count("crashes of new leaders");
                self.crash(number, Crash::Kept);
                self.start_soon(number);
                self.wake_clients(SECOND);
            }
            _ => self.crash_after_sending(number),
        }
    }

    /// Crashes a node that has just sent something. All unsynced writes are lost, or a random part
    /// of them.
    fn crash_after_sending(&mut self, number: usize) {
        self.trace.count("crashes after sending");
        let torn = Crash::Torn(self.rng.random());
        let crash = if self.rng.random_bool(0.6) { Crash::Lost } else { torn };
        self.crash(number, crash);
        self.start_soon(number);

        // The node that remembers the most may be cut off when this one comes back.
        let durable_index = |machine: &Machine| {
            machine.process.as_ref().map(|process| process.raft().durable_index())
        };
        let machines = 0..self.machines.len();
        let other = machines.max_by_key(|&other| durable_index(&self.machines[other])).unwrap_or(0);
        if self.rng.random_bool(0.6) {
            self.cut_off(other);
        }
        self.wake_clients(SECOND);
    }

    /// Crashes the leader, and most other nodes when they vote. All of them restart.
    fn crash_voters(&mut self) {
        self.trace.count("elections with crashes");
        let leader = self.leader();
        for number in 0..self.machines.len() {
            if Some(number) == leader {
                self.crash_randomly(number);
            } else if self.rng.random_bool(0.7) {
                self.crash_at_next(number, CrashPoint::Vote);
                self.machines[number].disk_slowdown = self.rng.random_range(1..100);
            }
        }
    }

    /// Crashes several leaders in a row: right after the election, when the first entry of the term
    /// is only on the leader's disk, or after the first commit.
    fn crash_new_leaders(&mut self) {
        self.trace.count("series of leader crashes");
        for number in 0..self.machines.len() {
            let points = [CrashPoint::Elected, CrashPoint::Commit];
            let which = self.rng.random_range(0..3);
            if let Some(&point) = points.get(which) {
                self.crash_at_next(number, point);
            }
        }

        if let Some(leader) = self.leader()
            && self.rng.random_bool(0.5)
        {
            self.crash_randomly(leader);
        }
        self.wake_clients(SECOND);
    }

    /// Cuts one node off from the leader. Shortly before it starts an election, the others are cut
    /// off from the leader, too, and may restart. They must remember that they have promised the
    /// leader not to vote for another node.
    fn restart_voters(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.trace.count("restarts of voters");
        let deaf = self.rng.random_range(0..self.machines.len());
        self.blocked.clear();
        self.block_links(|a, b| (a == leader && b == deaf) || (a == deaf && b == leader));

        let heartbeat_us = self.plan.heartbeat_ms * MS;
        let delay = self.within((4 * heartbeat_us, 12 * heartbeat_us));
        // No writes in the meantime: a node that lacked them could not be elected.
        self.pause_clients(delay);
        self.heals_from = self.now + delay + 12 * heartbeat_us;
        self.after(delay, Event::RestartVoters { leader, deaf });
    }

    pub fn restart_others(&mut self, leader: usize, deaf: usize) {
        if !self.has_faults {
            return;
        }
        self.cut_off(leader);
        self.wake_clients(300 * MS);

        let voters_restart = self.rng.random_bool(0.7);
        if !voters_restart {
            return;
        }
        for number in (0..self.machines.len()).filter(|&number| number != leader && number != deaf)
        {
            if self.crash(number, Crash::Killed) {
                let downtime = self.within((100, 20 * MS));
                self.after(downtime, Event::Start { machine: number });
            }
        }
    }

    /// Cuts a node off from all others.
    pub fn cut_off(&mut self, number: usize) {
        self.block_links(|a, b| (a == number) != (b == number));
    }

    pub fn block_links(&mut self, apart: impl Fn(usize, usize) -> bool) {
        let count = self.machines.len();
        for a in 0..count {
            for b in (0..count).filter(|&b| b != a) {
                if apart(a, b) {
                    self.blocked.insert((a, b));
                }
            }
        }
    }

    fn pause(&mut self, victim: usize) {
        let duration_us = self.rng.random_range(50 * MS..4 * SECOND);
        let until = self.now + duration_us;
        let Some(process) = &mut self.machines[victim].process else { return };
        if process.paused.is_some() {
            return;
        }

        process.paused = Some((self.now, until));

        let stops_clocks = match self.plan.stopped_clocks {
            StoppedClocks::None => false,
            StoppedClocks::WithoutLease => process.read_mode != ReadMode::Lease,
            StoppedClocks::All => true,
        };
        if stops_clocks {
            self.machines[victim].clock.stop(self.now..until);
            self.trace.count("pauses with stopped clocks");
        }

        self.invariants.note_pause(victim, until + 200 * MS);
        self.trace.count("pauses");

        // Clients of this node send their requests late, when its peers may have a new leader.
        self.delay_clients_of(victim, (duration_us / 2, duration_us));

        // The node may be cut off, so that it doesn't learn what it has missed.
        if self.rng.random_bool(0.5) {
            self.cut_off(victim);
            self.heals_from = until + 300 * MS;
        }
    }

    /// Restarts a machine with an empty disk, under its old name.
    fn lose_disk(&mut self, victim: usize) {
        self.crash(victim, Crash::Lost);
        self.trace.count("disks lost");
        self.operator.delay_removals(self.now);
        self.rebuild(victim);
        // Unlike after `--rebuild`, the node doesn't ask to replace the member with its name.
        self.machines[victim].rebuild = false;
        self.after(100 * MS, Event::Start { machine: victim });
    }

    /// Heals what can be healed, at random times.
    pub fn heal_some(&mut self) {
        if self.now >= self.heals_from {
            self.heal();
        }
        if self.has_faults {
            let next = self.within((100 * MS, self.plan.heal_every_ms * MS));
            self.after(next, Event::Heal);
        }
    }

    pub fn heal(&mut self) {
        self.blocked.clear();
        self.severed.clear();
        self.scenarios.end();
        // Messages on a slow connection may be overtaken now, as on a new one.
        self.links.clear();

        for machine in &mut self.machines {
            machine.disk_slowdown = 1;
            machine.network_slowdown = 1;
            machine.late = None;
            machine.blocked_class = None;
            machine.disk.set_capacity(None);
            machine.disk.set_unusable(0);
            machine.disk.fail_sync_after(u64::MAX);
        }
    }

    /// Ends all faults, and heals everything.
    pub fn heal_all(&mut self) {
        self.has_faults = false;
        self.plan.drop_ppm = 0;
        self.plan.double_ppm = 0;
        self.plan.corrupt_ppm = 0;
        self.heal();

        for number in 0..self.machines.len() {
            let machine = &mut self.machines[number];
            machine.disk_stalled_until = 0;
            machine.crashes_after_stall = false;
            if let Some(process) = &mut machine.process {
                process.crash_point = None;
            }
            if !machine.retired && machine.process.is_none() {
                self.after(MS, Event::Start { machine: number });
            }
        }
    }
}
