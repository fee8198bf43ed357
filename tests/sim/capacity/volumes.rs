//! Nodes on volumes of three times the data plus 16 segments.
//!
//! | phase | checked |
//! |---|---|
//! | Clients overwrite the data, and a follower restarts behind a backlog | No write fails |
//! | [Foreign files](foreign_files) slowly fill two of three volumes, and are removed | Each node serves reads, and afterwards writes |
//! | Faults happen, foreign files among them. In half of the seeds, the data outgrows the volumes. Some have [subscriptions and scripts](uncounted_data) | The invariant alone |
//! | The foreign files are gone, and the volumes keep their size | Lone `DEL`s empty the data, and each node takes a `SET` |
//!
//! In a fifth of the seeds, all nodes share one volume, which has that much room for each of them. A node
//! can't tell the files of the others from foreign ones, and those never go. So two checks are weaker:
//!
//! - Two nodes may begin snapshots at once, and count the same free bytes. The volume is then full for a
//!   moment, so a few writes may fail.
//! - Data that outgrows the volume can take the space that a lagging node needs later. The volume
//!   therefore grows by one snapshot before the deletes.
//!
//! The invariant names no mechanism. It says that a node's next snapshot fits beside the files that it
//! can't delete without one.

mod foreign_files;
mod uncounted_data;

use raftcache::request::{Command, Key};
use raftcache::wal::{Disk, DiskFile};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::key;
use crate::TIMEOUT_US;
use crate::faulty_disk::Crash;
use crate::node::{Machine, Process};
use crate::plan::{Fault, MS, Plan, SECOND};
use crate::rates::Rates;
use crate::starts::Start;
use crate::world::{Event, World};

const SEGMENT_BYTES: u64 = 64 << 10;

/// The number of keys that the promise covers, and the number with which the data outgrows a volume.
const KEYS: u64 = 60;
const TOO_MANY_KEYS: u64 = 4 * KEYS;

/// A disk is so fast, and clients write a fortieth of that.
const DISK_BYTES_PER_S: u64 = 32 << 20;
const LOAD_BYTES_PER_S: u64 = DISK_BYTES_PER_S / 40;

/// The default of `--snapshot-log-bytes`, which is far more than these volumes hold.
const DEFAULT_LOG_BYTES: u64 = 64 << 20;

/// The faults that leave the members and their disks in place.
const FAULTS: [Fault; 12] = [
    Fault::Crash,
    Fault::CrashAfterSending,
    Fault::CrashNewLeaders,
    Fault::CrashAll,
    Fault::CrashAfterStall,
    Fault::Isolate,
    Fault::OneWay,
    Fault::SlowDisk,
    Fault::StalledDisk,
    Fault::FullDisk,
    Fault::Pause,
    Fault::Transfer,
];

/// The volume of each node, and the data for which it was chosen.
#[derive(Debug, Clone, Copy)]
pub struct Volume {
    pub bytes: u64,
    /// Whether all nodes are on one volume, which then has room for each of them.
    is_shared: bool,
    /// The size of most values. Every twentieth is eight times as large.
    value_bytes: u64,
    is_outgrown: bool,
    /// Whether clients also subscribe and load scripts.
    has_hidden_data: bool,
}

impl Volume {
    fn bytes_of_value(self, number: u64) -> u64 {
        match number % 20 {
            0 => 8 * self.value_bytes,
            1..4 => 100,
            _ => self.value_bytes,
        }
    }

    /// Checks that a snapshot of the applied state fits beside the newest one and the log after it, and
    /// also beside another snapshot of that state.
    pub fn check_room_for_snapshots(self, machine: &Machine, process: &Process, plan: &Plan) {
        let Some(journal) = &process.journal else { return };
        let wal = journal.worker.wal();
        let prepared = machine.disk.open("journal-next.tmp").and_then(|file| file.size());
        let kept_bytes =
            wal.occupied_bytes() - wal.previous_snapshot_bytes() - prepared.unwrap_or(0);
        let state_bytes = state_bytes(process);

        let name = &machine.name;
        let volume_bytes = self.bytes;
        assert!(
            kept_bytes + state_bytes <= volume_bytes,
            "{name}: a snapshot of {state_bytes} bytes doesn't fit beside {kept_bytes} on {volume_bytes}"
        );
        assert!(
            2 * state_bytes + 2 * plan.segment_bytes <= volume_bytes,
            "{name}: two snapshots of {state_bytes} bytes don't fit on {volume_bytes}"
        );
    }
}

/// The least size of a snapshot of the applied state. A value is all zeros, or can't be compressed.
fn state_bytes(process: &Process) -> u64 {
    let fsm = process.router.group().fsm();
    let values = (0..TOO_MANY_KEYS).filter_map(|number| fsm.find(&key(number)));
    let random = values.map(|item| item.value()).filter(|value| value[..8] != [0; 8]);
    random.map(|value| value.len() as u64).sum()
}

impl Plan {
    /// Adapts a plan to a seed with small volumes.
    pub fn with_small_volumes(self, rng: &mut Xoshiro256PlusPlus, seed: u64) -> Self {
        let nodes = if seed % 7 == 6 { 1 } else { 3 };
        let is_shared = seed % 5 == 4;
        let mut volume = Volume {
            bytes: 0,
            is_shared,
            value_bytes: rng.random_range(8_000..30_000),
            is_outgrown: seed.is_multiple_of(2),
            has_hidden_data: seed % 3 == 2 && !is_shared,
        };
        let data_bytes: u64 = (0..KEYS).map(|number| volume.bytes_of_value(number) + 100).sum();
        let sharers = if volume.is_shared { nodes as u64 } else { 1 };
        volume.bytes = sharers * (3 * data_bytes + 16 * SEGMENT_BYTES);

        let mut faults = Vec::from_iter(FAULTS.into_iter().filter(|_| rng.random_bool(0.5)));
        faults.push(Fault::FullDisk);
        let has_default_flags = rng.random_bool(0.7);

        let mut plan =
            self.with_bulk_load(Rates { link: DISK_BYTES_PER_S, disk: DISK_BYTES_PER_S });
        plan.nodes = nodes;
        plan.volume = Some(volume);
        plan.faults = faults;
        plan.segment_bytes = SEGMENT_BYTES;
        plan.snapshot_log_bytes = if has_default_flags { DEFAULT_LOG_BYTES } else { SEGMENT_BYTES };
        plan.start = Start::NEWEST;

        // No write may fail before the faults begin.
        plan.delay_us = (50, 2 * MS);
        plan.sync_us = (80, 800);
        plan.drop_ppm = 0;
        plan.double_ppm = 0;
        plan.corrupt_ppm = 0;
        plan
    }
}

/// What the values of a load consist of.
#[derive(Clone, Copy)]
enum Values {
    Zeros,
    Random,
}

impl World {
    /// Lets the files of the other nodes take their part of a shared volume.
    pub fn share_volume(&mut self, number: usize) {
        let Some(volume) = self.plan.volume.filter(|volume| volume.is_shared) else { return };
        let total_bytes: u64 = self.machines.iter().map(|machine| machine.disk.used_bytes()).sum();
        let disk = &self.machines[number].disk;
        let foreign_bytes = total_bytes - disk.used_bytes();
        disk.set_capacity(Some(volume.bytes.saturating_sub(foreign_bytes)));
    }

    /// Overwrites random keys at the leader, until it was sent this many bytes.
    fn overwrite(&mut self, volume: Volume, keys: u64, values: Values, total_bytes: u64) {
        let mut sent_bytes = 0;
        while sent_bytes < total_bytes {
            let mut burst_bytes = 0;
            for _ in 0..self.rng.random_range(1..8) {
                let number = self.rng.random_range(0..keys);
                let bytes = volume.bytes_of_value(number);
                let set = match values {
                    Values::Zeros => Command::set(key(number), vec![0; bytes as usize]),
                    Values::Random => self.set_random(key(number), bytes),
                };
                if let Some(leader) = self.leader() {
                    self.send_bulk(leader, vec![set]);
                }
                burst_bytes += bytes;
            }

            self.pass(burst_bytes * SECOND / LOAD_BYTES_PER_S);
            sent_bytes += burst_bytes;
        }
    }

    /// Runs the load that the promise covers, and checks that no write fails.
    fn write_within_promise(&mut self, volume: Volume) {
        let round_bytes = 2 * KEYS * volume.value_bytes;
        if self.rng.random_bool(0.5) {
            self.overwrite(volume, KEYS, Values::Zeros, 2 * round_bytes);
        }
        self.overwrite(volume, KEYS, Values::Random, 2 * round_bytes);

        if self.machines.len() > 1 {
            let follower = (self.leader().unwrap() + 1) % self.machines.len();
            self.crash(follower, Crash::Killed);
            let backlog_bytes = self.rng.random_range(0..round_bytes);
            self.overwrite(volume, KEYS, Values::Random, backlog_bytes);
            self.after(1, Event::Start { machine: follower });
        }
        self.overwrite(volume, KEYS, Values::Random, 2 * round_bytes);

        self.pass(5 * SECOND);
        let failures = self.capacity.replies.values().filter(|&&is_done| !is_done).count();
        let allowed = if volume.is_shared { self.capacity.replies.len() / 5 } else { 0 };
        assert!(failures <= allowed, "{failures} writes have failed:\n{}", self.states());
    }

    /// Sends a command to a machine until it succeeds. The end of the faults may take a while to show.
    fn insist_at(&mut self, machine: usize, command: Command) {
        let until = self.now + TIMEOUT_US;
        while !self.succeeds_at(machine, command.clone()) {
            assert!(self.now < until, "{command:?} keeps failing:\n{}", self.states());
            self.pass(200 * MS);
        }
    }

    /// Enlarges a shared volume by the size of the data.
    fn add_room_for_snapshot(&mut self, volume: Volume) {
        let bytes = volume.bytes + self.processes().map(state_bytes).max().unwrap();
        self.plan.volume = Some(Volume { bytes, ..volume });
        for machine in &self.machines {
            machine.disk.set_volume(Some(bytes));
        }
    }

    /// Runs a seed with small volumes.
    pub fn run_on_small_volumes(&mut self, volume: Volume) {
        self.wait_until_formed();
        self.pass(SECOND);
        self.write_within_promise(volume);
        if self.machines.len() > 1 && !volume.is_shared {
            self.read_beside_growing_files(volume);
        }

        self.begin_faults();
        let keys = if volume.is_outgrown { TOO_MANY_KEYS } else { KEYS };
        if volume.has_hidden_data {
            self.store_hidden_data(volume.bytes / 8);
        }
        self.overwrite(volume, keys, Values::Random, 15 * LOAD_BYTES_PER_S);
        self.heal_all();
        self.overwrite(volume, keys, Values::Random, 8 * LOAD_BYTES_PER_S);
        self.rest_all(true);
        self.pass(4 * SECOND);

        if volume.is_shared && volume.is_outgrown {
            self.add_room_for_snapshot(volume);
        }
        for number in 0..keys {
            self.insist_at(0, Command::Delete(key(number)));
        }
        self.wait_until_healthy();
        for machine in 0..self.machines.len() {
            self.insist_at(machine, Command::set(Key::new("last"), "value"));
        }

        self.read_everywhere();
        self.check();
    }
}
