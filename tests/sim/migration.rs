//! Starts this version on each recording, and crashes each node at each write of the raise and of its
//! key file.
//!
//! A run without a crash counts the writes. Each further run is the same up to its crash, because it
//! has the same seed.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use raftcache::fsm::{Action, Proposal};
use raftcache::raft::{Entry, Payload};
use raftcache::request::shards::Change;
use raftcache::request::{Command, Key, Request};
use raftcache::util::format::Format;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::faulty_disk::Crash;
use super::node::Machine;
use super::node_keys::KeyCrash;
use super::plan::Plan;
use super::recordings::{IN_A_MOVE, NODES, OF_EACH_FORMAT, Recording, WITH_KEYS};
use super::starts::Start;
use super::sweep::on_all_cores;
use super::tiers::few_or_all;
use super::world::{Event, World};
use super::{TIMEOUT_US, setting};

/// A start from a recording.
#[derive(Debug, Clone, Copy)]
struct Case {
    recording: Recording,
    /// The machine that is down until the others have applied the raise and served a client.
    late_member: Option<usize>,
}

/// A crash of a machine, right after its disk has done this number of operations.
#[derive(Debug, Clone, Copy)]
struct DiskCrash {
    machine: usize,
    operations: usize,
    kind: Crash,
}

/// A run of a case.
struct Migration {
    world: World,
    late_member: Option<usize>,
    /// The crash that hasn't happened yet.
    disk_crash: Option<DiskCrash>,
}

/// Whether a node has applied the raise and stored it. A follower may apply an entry first.
fn is_raised(machine: &Machine) -> bool {
    let Some(process) = &machine.process else { return false };
    let raft = process.raft();
    let is_stored = raft.durable_index() >= raft.applied().index;
    is_stored && process.router.group().fsm().format() == Format::FLOOR
}

fn is_piece(entry: &Entry) -> bool {
    let Payload::Command(command) = &entry.payload else { return false };
    let action = Proposal::decode(command.clone()).unwrap().action;
    matches!(action, Action::Shard(change) if matches!(*change, Change::Piece { .. }))
}

/// Returns a world without faults, in which the recorded nodes are about to start.
fn calm_world(recording: Recording) -> World {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(recording.format.0.into());
    let mut plan = Plan::calm(&mut rng, recording.shards);
    plan.start = Start::Recorded { recording, late_member: None, is_upgraded: false };
    plan.faults.clear();
    // Their first requests wait for the first leader, which must not append them before the raise.
    plan.clients = 3;
    World::with_plan(plan, rng, setting("VERBOSE").is_some())
}

impl Migration {
    fn new(Case { recording, late_member }: Case) -> Self {
        let mut world = calm_world(recording);
        world.use_node_keys();
        if let Some(machine) = late_member {
            world.machines[machine].off_until = u64::MAX;
        }
        Self { world, late_member, disk_crash: None }
    }

    /// Waits for a condition, and crashes a node on the way if its disk gets far enough.
    fn wait_for(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        if let Some(DiskCrash { machine, operations, kind }) = self.disk_crash {
            let is_due = |world: &World| world.machines[machine].disk.operations() >= operations;
            self.world.wait_for(what, TIMEOUT_US, |world| is_due(world) || holds(world));

            // A second wait would run one more event, so the run would differ from the counted one.
            if !is_due(&self.world) {
                return;
            }
            self.disk_crash = None;
            self.world.crash_after(machine, operations, kind);
            self.world.start_soon(machine);
        }
        self.world.wait_for(what, TIMEOUT_US, holds);
    }

    /// Runs until all nodes have applied and stored the raise.
    fn raise(&mut self) {
        if let Some(late) = self.late_member {
            self.wait_for("the raise without a member", |world| {
                let mut others = (0..NODES).filter(|&machine| machine != late);
                others.all(|machine| is_raised(&world.machines[machine]))
            });

            let operations_before = self.world.operations();
            self.world.wake_clients(1);
            self.wait_for("a reply without a member", |world| {
                world.operations() > operations_before
            });

            self.world.machines[late].off_until = 0;
            self.world.after(1, Event::Start { machine: late });
        }
        self.wait_for("the raise", |world| world.machines.iter().all(is_raised));
    }

    /// Runs from the start to the last check.
    fn complete(&mut self) {
        self.raise();
        assert!(self.disk_crash.is_none(), "the disk has done fewer operations than before");

        let world = &mut self.world;
        world.rest_all(true);
        world.wait_for("the end of the provisional key", TIMEOUT_US, World::has_one_secret_key);
        world.wait_until_healthy();
        world.insist(0, Request::run(Command::set(Key::new("new"), "1")));
        world.check_recorded_data();
        world.check();
        world.check_with_oracle();
    }
}

/// The crashes at each operation of each disk, until all nodes have applied and stored the raise.
fn disk_crashes(case: Case) -> Vec<DiskCrash> {
    let mut migration = Migration::new(case);
    migration.raise();

    let mut crashes = Vec::new();
    for (machine, Machine { disk, .. }) in migration.world.machines.iter().enumerate() {
        let has_mark = (1..=disk.operations()).any(|at| disk.operation(at).contains("identity-2"));
        assert!(has_mark, "{case:?}: n{} hasn't marked its identity", machine + 1);

        for operations in 1..=disk.operations() {
            // Each kind is used where it leaves another disk than the others do. `Lost` goes back to
            // the last sync, and `Killed` differs from `Kept` only after a second crash.
            let operation = disk.operation(operations);
            let kinds = if operation.starts_with("Sync") {
                vec![Crash::Lost]
            } else if operation.starts_with("Write") {
                vec![Crash::Kept, Crash::Torn(operations as u64)]
            } else {
                vec![Crash::Kept]
            };
            crashes.extend(kinds.iter().map(|&kind| DiskCrash { machine, operations, kind }));
        }
    }
    crashes
}

/// The crashes before and after each write of each key file, until the provisional key is retired.
fn key_crashes(case: Case) -> Vec<KeyCrash> {
    let mut migration = Migration::new(case);
    migration.raise();
    let world = &mut migration.world;
    world.rest_all(true);
    world.wait_for("the end of the provisional key", TIMEOUT_US, World::has_one_secret_key);

    let mut crashes = Vec::new();
    for machine in 0..NODES {
        // Each node stores the provisional key, then another beside it, and then only that one.
        let writes = world.key_writes_of(machine);
        assert!(writes >= 3, "{case:?}: n{} has written its keys {writes} times", machine + 1);
        for write in 1..=writes {
            crashes.extend([false, true].map(|is_durable| KeyCrash { machine, write, is_durable }));
        }
    }
    crashes
}

/// Runs each case with each of its crashes, or with a few of them in the first tier.
fn check_all<C: Copy + Send + std::fmt::Debug>(
    cases: Vec<Case>,
    crashes_of: impl Fn(Case) -> Vec<C>,
    plan_crash: impl Fn(&mut Migration, C) + Sync,
) {
    let mut runs = Vec::new();
    for case in cases.into_iter().step_by(few_or_all(5, 1)) {
        runs.extend(crashes_of(case).into_iter().map(|crash| (case, crash)));
    }
    let step = few_or_all(runs.len() / 7, 1);
    println!("{} runs", runs.len().div_ceil(step));

    let failed = Mutex::new(Vec::new());
    on_all_cores(runs.into_iter().step_by(step), |(case, crash)| {
        let mut migration = Migration::new(case);
        plan_crash(&mut migration, crash);
        let run = AssertUnwindSafe(|| {
            migration.complete();
            assert_eq!(migration.world.trace.count_of("crashes"), 1, "the crash hasn't happened");
        });
        if catch_unwind(run).is_err() {
            failed.lock().unwrap().push(format!("{case:?}, {crash:?}"));
        }
    });

    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{} runs failed:\n{}", failed.len(), failed.join("\n"));
}

#[test]
fn the_recorded_nodes_have_a_snapshot_and_different_tails_that_are_not_known_as_committed() {
    for recording in OF_EACH_FORMAT.into_iter().chain([WITH_KEYS]) {
        let mut world = calm_world(recording);
        world.pass(1);

        let mut tails = BTreeSet::new();
        for machine in &world.machines {
            let process = machine.process.as_ref().unwrap();
            assert_eq!(process.router.group().latest_format(), recording.format);
            assert!(process.recovered.snapshot.is_some(), "{recording:?}");

            let last = process.raft().last();
            assert!(process.recovered.hard_state.commit < last.index, "{recording:?}");
            tails.insert(last);
        }
        assert_eq!(tails.len(), NODES, "{recording:?}");
    }
}

#[test]
fn the_raise_survives_a_crash_at_each_operation_of_each_disk() {
    let mut cases = Vec::new();
    for (number, recording) in OF_EACH_FORMAT.into_iter().enumerate() {
        let late_members = [None, Some(number % NODES)];
        cases.extend(late_members.map(|late_member| Case { recording, late_member }));
    }

    check_all(cases, disk_crashes, |migration, crash| {
        migration.disk_crash = Some(crash);
    });
}

#[test]
fn the_provisional_key_is_replaced_despite_a_crash_at_each_write_of_each_key_file() {
    let mut cases = Vec::new();
    for recording in [OF_EACH_FORMAT[0], WITH_KEYS] {
        let late_members = [None, Some(0), Some(1), Some(2)];
        cases.extend(late_members.map(|late_member| Case { recording, late_member }));
    }

    check_all(cases, key_crashes, |migration, crash| {
        migration.world.plan_key_crash(crash);
    });
}

#[test]
fn shards_that_were_killed_in_a_move_raise_themselves_and_complete_it() {
    let mut world = calm_world(IN_A_MOVE);
    world.pass(1);
    let targets = world.machines_of(1).iter().flat_map(|machine| &machine.process);
    let mut entries = targets.flat_map(|process| &process.recovered.entries);
    assert!(entries.any(is_piece), "the second shard has no piece");
    world.wait_for("the open move", TIMEOUT_US, |world| world.shards.map().open_move().is_some());
    assert_eq!(world.shards.map().moved_at, 0, "the first move is over");

    world.add_second_shard();
    world.rest_all(true);
    world.in_each_shard(World::finish_upgrade);
    world.check_recorded_data();
    world.check();
    world.check_with_oracle();
}
