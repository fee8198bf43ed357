//! Foreign files that fill the disks of a majority. Reads have to go on, and writes have to resume
//! once the files are gone.

use raftcache::raft::Raft;
use raftcache::request::{Call, Command, Condition, ErrorKind, Expiry, Key, Reply, Request};
use raftcache::wal::Disk;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::{KEYS, SEGMENT_BYTES, Values, Volume, key};
use crate::TIMEOUT_US;
use crate::faulty_disk::{Crash, FaultyDisk};
use crate::plan::{MS, Plan, SECOND};
use crate::world::{Event, World};

/// A foreign file fills its volume within this many steps, and then takes what the node frees.
const STEPS: u64 = 30;
const STEPS_WHILE_FULL: u64 = 15;

/// Reads may pause for this long, while a leader finds that it can't commit and another is elected.
const MAX_PAUSE_US: u64 = 10 * SECOND;

/// A lone write takes a whole sector of the log.
const WRITES_PER_SEGMENT: u64 = SEGMENT_BYTES / 4096;

/// A file of another program, which grows in steps.
struct ForeignFile {
    machine: usize,
    bytes: u64,
    step_bytes: u64,
}

impl ForeignFile {
    fn grow(&mut self, disk: &FaultyDisk, volume: Volume) {
        self.bytes = (self.bytes + self.step_bytes).min(volume.bytes - disk.used_bytes());
        disk.set_capacity(Some(volume.bytes - self.bytes));
    }
}

fn small_write() -> Command {
    Command::set(key(1), "a small value")
}

/// Returns three idle nodes on volumes of their own, and their machines, the leader's first.
pub(super) fn three(seed: u64) -> (World, [usize; 3]) {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let separate_volumes = 1;
    let mut plan = Plan::calm(&mut rng, 1).with_small_volumes(&mut rng, separate_volumes);
    plan.heartbeat_ms = 50;

    let mut world = World::with_plan(plan, rng, false);
    world.wait_until_formed();
    world.rest_all(true);
    world.pass(2 * SECOND);
    let leader = world.leader().unwrap();
    (world, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

impl World {
    /// Lets foreign files grow on two volumes while clients write, and checks that each node serves reads.
    pub(super) fn read_beside_growing_files(&mut self, volume: Volume) {
        let roomy = self.rng.random_range(0..3);
        let mut files = [1, 2].map(|distance| ForeignFile {
            machine: (roomy + distance) % 3,
            bytes: 0,
            step_bytes: volume.bytes / self.rng.random_range(5..STEPS),
        });
        let is_load_light = self.rng.random_bool(0.5);
        let restart_step = self.rng.random_range(0..2 * (STEPS + STEPS_WHILE_FULL));
        let first_term = self.raft_of(roomy).term();

        for step in 0..STEPS + STEPS_WHILE_FULL {
            // An election takes up to two sectors of a full disk's reserve for votes. These tiny segments
            // reserve four, and those of a real node between 16 and 1,024.
            if step == restart_step && self.raft_of(roomy).term() == first_term {
                self.kill_all_and_start(0..3);
            }
            for file in &mut files {
                file.grow(&self.machines[file.machine].disk, volume);
            }

            if is_load_light {
                let leader = self.leader().unwrap_or(roomy);
                self.send_bulk(leader, vec![small_write()]);
                self.send_bulk(leader, vec![Command::Delete(key(1))]);
            } else {
                self.overwrite(volume, KEYS, Values::Random, SEGMENT_BYTES);
            }
            self.pass(200 * MS);
            self.assert_reads_soon(step as usize % 3);
        }

        let large = self.set_random(key(0), 3 * SEGMENT_BYTES);
        assert!(!self.succeeds_at(roomy, large), "the disks aren't full:\n{}", self.states());

        self.heal();
        for machine in 0..3 {
            self.insist_at(machine, small_write());
        }
        self.wait_until_healthy();
    }

    /// Checks that a read succeeds, at the latest after an election.
    fn assert_reads_soon(&mut self, machine: usize) {
        let asked_at = self.now;
        self.insist_at(machine, Command::Exists(key(0)));
        let waited_us = self.now - asked_at;
        assert!(waited_us < MAX_PAUSE_US, "no read for {waited_us} µs:\n{}", self.states());
    }

    fn raft_of(&self, machine: usize) -> &Raft {
        self.machines[machine].process.as_ref().unwrap().raft()
    }

    /// Lets a foreign file take all that is free, but for these bytes.
    fn leave_free(&mut self, machine: usize, bytes: u64) {
        let disk = &self.machines[machine].disk;
        disk.set_capacity(Some(disk.used_bytes() + bytes));
    }

    /// Lets a foreign file take all that is free, and all that the node frees later.
    fn fill(&mut self, machine: usize) {
        self.machines[machine].disk.set_capacity(Some(0));
    }

    /// Writes a small value, which takes one sector of each log.
    fn write_small(&mut self, machine: usize) {
        assert!(self.succeeds_at(machine, small_write()));
        self.pass(100 * MS);
    }

    fn write_small_until(&mut self, leader: usize, is_done: impl Fn(&Self) -> bool) {
        let until = self.now + TIMEOUT_US;
        while !is_done(self) {
            assert!(self.now < until, "the writes have no effect:\n{}", self.states());
            self.write_small(leader);
        }
    }

    fn lags(&self, behind: usize, ahead: usize) -> bool {
        self.raft_of(behind).last() < self.raft_of(ahead).last()
    }

    fn count_files(&self, machine: usize, prefix: &str) -> usize {
        let names = self.machines[machine].disk.list().unwrap();
        names.iter().filter(|name| name.starts_with(prefix)).count()
    }

    /// Kills all nodes, which also removes their foreign files, and starts these.
    fn kill_all_and_start(&mut self, survivors: impl IntoIterator<Item = usize>) {
        for machine in 0..self.machines.len() {
            self.crash(machine, Crash::Killed);
        }
        for machine in survivors {
            self.after(1, Event::Start { machine });
        }
    }

    /// Checks that two followers serve reads, once they have restarted without the leader.
    /// Foreign files fill the disks of the `full` ones.
    fn assert_reads_without_leader(&mut self, behind: usize, ahead: usize, full: &[usize]) {
        assert!(self.lags(behind, ahead), "the full follower has kept up:\n{}", self.states());

        self.kill_all_and_start([behind, ahead]);
        for &machine in full {
            self.fill(machine);
        }
        self.pass(SECOND);
        self.assert_reads_soon(behind);
        self.assert_reads_soon(ahead);
        assert!(!self.raft_of(behind).has_room(), "the foreign file is gone");
    }
}

/// Returns three nodes with a few segments of data. The seed decides where in a segment their logs end.
fn three_with_data(seed: u64) -> (World, [usize; 3]) {
    let (mut world, machines) = three(seed);
    let volume = world.plan.volume.unwrap();
    world.overwrite(volume, KEYS / 4, Values::Random, 4 * SEGMENT_BYTES);
    world.pass(SECOND);
    (world, machines)
}

/// A follower that took entries up to its last byte couldn't store those of a new leader.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_full_follower_keeps_room_for_catching_up() {
    for seed in 0..8 {
        println!("seed {seed}");
        let (mut world, [leader, behind, ahead]) = three_with_data(seed);
        world.fill(behind);
        for _ in 0..4 * WRITES_PER_SEGMENT {
            world.write_small(leader);
        }
        world.assert_reads_without_leader(behind, ahead, &[behind]);
    }
}

/// The node that is ahead has the time for a snapshot. It must not delete the few entries that the other
/// node lacks, which has no room for that snapshot.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn two_disks_that_fill_slowly_serve_reads_without_the_third_node() {
    for seed in 0..8 {
        println!("seed {seed}");
        let (mut world, [leader, behind, ahead]) = three_with_data(seed);

        // A batch of the data may have enlarged the last segment, and a node doesn't keep such a one.
        let segments = world.count_files(ahead, "journal-0");
        world.write_small_until(leader, |world| world.count_files(ahead, "journal-0") > segments);
        world.fill(behind);
        world.pass(3 * SECOND);

        // The entries that one follower lacks reach into a new segment of the other.
        world.write_small_until(leader, |world| world.lags(behind, ahead));
        let segments = world.count_files(ahead, "journal-0");
        let has_new_segment = |world: &World| world.count_files(ahead, "journal-0") > segments;
        world.write_small_until(leader, has_new_segment);

        // The leader is lost before both disks are full, or it would send the entries itself.
        let mut free_bytes = 16 * SEGMENT_BYTES;
        while world.count_files(ahead, "journal-0") > segments {
            assert!(free_bytes > 0, "the follower has deleted no log");
            free_bytes -= SEGMENT_BYTES;
            world.leave_free(ahead, free_bytes);
            world.pass(SECOND);
        }
        world.assert_reads_without_leader(behind, ahead, &[behind, ahead]);
    }
}

/// The file may be the snapshot of another node on the same volume, which is about to free more.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_waits_for_a_file_that_is_gone_within_a_second() {
    let (mut world, [leader, ..]) = three(1);
    for machine in 0..3 {
        world.leave_free(machine, 2 * SEGMENT_BYTES);
    }
    // After this much log, each node measures its disk.
    let large = world.set_random(key(0), SEGMENT_BYTES / 4);
    assert!(world.succeeds_at(leader, large));
    world.pass(100 * MS);

    let ticket = world.send_bulk(leader, vec![small_write()]);
    world.pass(400 * MS);
    assert_eq!(world.capacity.replies.get(&ticket), None, "the write hasn't waited");

    world.heal();
    world.pass(SECOND);
    assert_eq!(world.capacity.replies.get(&ticket), Some(&true));
}

/// Each snapshot seems to fit on a full btrfs. Writes must not wait for one after the other.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn writes_are_refused_on_full_disks_that_report_free_bytes() {
    let (mut world, [leader, ..]) = three(1);
    for _ in 0..2 * WRITES_PER_SEGMENT {
        world.write_small(leader);
    }
    world.pass(SECOND);
    for machine in 0..3 {
        world.leave_free(machine, 0);
        world.machines[machine].disk.set_unusable(2 * SEGMENT_BYTES);
    }

    // Each attempt fills the disk for a moment, so the node pauses between them.
    let operations_before = world.machines[leader].disk.operations();
    world.pass(10 * SECOND);
    let operations = world.machines[leader].disk.operations() - operations_before;
    assert!((10..500).contains(&operations), "the snapshots took {operations} disk operations");
    assert_eq!(world.count_files(leader, "snapshot-"), 0, "a snapshot has fitted");

    let reply = world.ask(0, Request::run(small_write()));
    assert!(matches!(reply, Reply::Error(ErrorKind::DiskFull, _)), "{reply:?}");

    world.heal();
    world.insist_at(leader, small_write());
}

/// Returns three nodes whose disks in these roles have no room for a further delete, and their machines.
/// Some keys expire one by one from a minute on.
fn three_after_the_last_delete(roles: &[usize]) -> (World, [usize; 3]) {
    let (mut world, machines) = three_with_data(1);
    for number in 0..100 {
        let set = Command::Set {
            key: Key::new(format!("mortal{number}")),
            value: "v".into(),
            expiry: Expiry::AfterMs(60_000 + 5000 * number),
            condition: Condition::Always,
        };
        world.insist_at(machines[0], set);
    }
    for &role in roles {
        world.leave_free(machines[role], 0);
        world.fill(machines[role]);
    }

    let mut refusals = 0;
    for _ in 0..1000 {
        if !world.succeeds_at(machines[0], Command::Clear { db: Some(1) }) {
            refusals += 1;
            world.pass(SECOND);
        }
        if refusals == 10 {
            return (world, machines);
        }
    }
    panic!("the deletes go on:\n{}", world.states());
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn deletes_leave_room_for_reading_an_expired_key_and_then_the_error_names_the_disk() {
    for roles in [&[0, 1, 2][..], &[1, 2]] {
        let (mut world, machines) = three_after_the_last_delete(roles);
        let has_key = |world: &World, name: &'static str| {
            let mut states = world.processes().map(|process| process.router.group().fsm());
            states.any(|fsm| fsm.find(&Key::new(name)).is_some())
        };
        assert!(has_key(&world, "mortal0"));
        // One tick would also fit into the room that is too small for a further delete.
        world.wait_for("the third expiry", 80 * SECOND, |world| !has_key(world, "mortal2"));
        for machine in machines {
            assert!(world.succeeds_at(machine, Command::Count { db: 0 }));
        }

        world.pass(400 * SECOND);
        let reply = world.ask(0, Request::run(Command::Count { db: 0 }));
        let may_read = roles.len() < 3
            && matches!(reply, Reply::Answers(_) | Reply::Error(ErrorKind::NoLeader, _));
        assert!(may_read || matches!(reply, Reply::Error(ErrorKind::DiskFull, _)), "{reply:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_full_cluster_serves_a_script_that_only_reads_and_gives_no_useless_advice() {
    let (mut world, machines) = three_after_the_last_delete(&[0, 1, 2]);
    let read = Call::parse(0, &["EVAL_RO", "return redis.call('EXISTS', 'mortal99')", "0"]);
    for machine in machines {
        assert!(world.succeeds_at(machine, Command::Call(read.clone().unwrap())), "at {machine}");
    }

    let reply = world.ask(0, Request::run(Command::Delete(Key::new("mortal99"))));
    assert!(
        matches!(&reply, Reply::Error(ErrorKind::DiskFull, text) if !text.contains("keys")),
        "{reply:?}"
    );
}
