//! Runs in which nodes have node keys. Amid faults and changes of the members, the operator asks for
//! new keys. Any two members must share a key at all times, and in the end only the newest may be left.
//! Every fourth seed starts from a recording of format 1, and so with the provisional key.
//!
//! The group makes all decisions. This file does what the server would: it writes the key files, and
//! carries out the visits.
//!
//! `make sim` runs a tenth as many of these seeds as plain ones. `KEY_SEED=7 VERBOSE=1` repeats one.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use raftcache::raft::{Index, NodeId};
use raftcache::replica::group::{
    Effects, Input, KeyChange, KeyFileUpdate, KeyReport, KeyRing, Recipient, Stamp, Visit,
};
use raftcache::request::{Request, SecurityChange};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::faulty_disk::Crash;
use super::plan::{Fault, MS, Plan, SECOND};
use super::recordings::{self, OF_EACH_FORMAT, WITH_KEYS};
use super::starts::Start;
use super::sweep::on_all_cores;
use super::tiers::few_or_all;
use super::world::{Event, World};
use super::{TIMEOUT_US, setting};

/// None of these faults brings an old key file back.
const FAULTS: [Fault; 9] = [
    Fault::Crash,
    Fault::CrashAll,
    Fault::CrashNewLeaders,
    Fault::Isolate,
    Fault::Split,
    Fault::OneWay,
    Fault::StalledDisk,
    Fault::Transfer,
    Fault::Membership,
];

/// The number of requests for a new key amid faults.
const REQUESTS: usize = 25;

/// The shortest and the longest time for a write of the key file, or for one way of a visit.
const STEP_US: (u64, u64) = (MS, 100 * MS);

/// The key files of a cluster.
#[derive(Default)]
pub struct NodeKeys {
    /// The ring on the disk of each node that has ever run.
    files: BTreeMap<NodeId, KeyRing>,
    /// The recorded members that this version hasn't started yet.
    unstarted: BTreeSet<NodeId>,
    /// The number of writes of each machine's key file.
    writes: BTreeMap<usize, usize>,
    crash: Option<KeyCrash>,
    /// The highest index that any node has applied, and the members at that index.
    applied: Index,
    members: Vec<NodeId>,
    /// The I/O in flight, by the time at which it is due and a unique number.
    steps: BTreeMap<(u64, u64), Step>,
}

/// A power cut during a write of a machine's key file. The file is replaced atomically.
#[derive(Debug, Clone, Copy)]
pub struct KeyCrash {
    pub machine: usize,
    /// The number of the write, from 1 on.
    pub write: usize,
    /// Whether the new file has replaced the old one.
    pub is_durable: bool,
}

/// A step of the I/O that a process does for its node keys.
struct Step {
    machine: usize,
    epoch: u64,
    event: KeyEvent,
}

enum KeyEvent {
    /// The disk writes the key file.
    Write(Box<KeyFileUpdate>),
    /// The process reaches the address of a node, and offers it this ring.
    Offer(NodeId, Recipient, KeyRing),
    /// The result of that visit is back.
    Result(NodeId, Visit),
}

fn share_a_key(ring: &KeyRing, other: &KeyRing) -> bool {
    ring.keys.iter().any(|key| other.keys.contains(key))
}

impl World {
    /// Gives the nodes key files, before the first one starts. Recorded nodes get their own.
    pub fn use_node_keys(&mut self) {
        let mut keys = NodeKeys::default();
        if let Some(recording) = self.plan.start.recording() {
            for machine in &self.machines[..recordings::NODES] {
                let identity = recordings::identity_of(machine);
                let empty = KeyRing::without_keys(identity.cluster.unwrap().0, identity.format);
                keys.files
                    .insert(identity.node, recording.ring(self.shard, machine).unwrap_or(empty));
                keys.unstarted.insert(identity.node);
                keys.members.push(identity.node);
            }
        }
        self.node_keys = Some(keys);
    }

    pub fn plan_key_crash(&mut self, crash: KeyCrash) {
        self.node_keys.as_mut().unwrap().crash = Some(crash);
    }

    /// The number of writes of a machine's key file so far.
    pub fn key_writes_of(&self, machine: usize) -> usize {
        self.node_keys.as_ref().unwrap().writes.get(&machine).copied().unwrap_or(0)
    }

    /// Completes the I/O for node keys that is due, before a turn of any node.
    pub fn complete_key_work(&mut self, machine: usize) {
        self.load_node_keys(machine);
        while let Some(keys) = &mut self.node_keys
            && let Some(step) = keys.steps.first_entry()
            && let (due_us, _) = *step.key()
            && due_us <= self.now
        {
            let step = step.remove();
            self.take_key_step(step);
        }
    }

    /// Tells a process its ring before its first turn. A node that bootstraps generates the first key,
    /// and a member of format 1 derives the provisional one.
    fn load_node_keys(&mut self, number: usize) {
        let Some(keys) = &mut self.node_keys else { return };
        let machine = &mut self.machines[number];
        let Some(process) = &mut machine.process else { return };
        if process.last_reading.is_some() {
            return;
        }

        let ring = keys.files.entry(process.node()).or_default();
        if machine.bootstraps && ring.keys.is_empty() {
            ring.cluster = process.identity.cluster.unwrap().0;
            ring.is_demanded = true;
            ring.change(KeyChange::Draw(0), 0, self.rng.random());
        }

        let node = process.node();
        let mut ring = ring.clone();
        let has_cluster = process.identity.cluster.is_some();
        if has_cluster && ring.add_provisional_key(process.router.group().latest_format()) {
            self.trace.count("provisional keys");
            if !self.write_ring(number, ring) {
                return;
            }
        }
        self.node_keys.as_mut().unwrap().unstarted.remove(&node);
        self.check_common_keys();

        let report = KeyReport::Stored(self.ring_in_memory(number));
        let process = self.machines[number].process.as_mut().unwrap();
        process.inbox.push(Input::NodeKey(Box::new(report)));
    }

    /// Begins the I/O for node keys that a turn asks for, and follows the members.
    pub fn begin_key_work(&mut self, machine: usize, epoch: u64, effects: &mut Effects) {
        let Some(keys) = &mut self.node_keys else { return };
        let process = self.machines[machine].process.as_ref().unwrap();
        let raft = process.raft();
        if raft.applied().index > keys.applied {
            keys.applied = raft.applied().index;
            keys.members = raft.applied_membership().iter().map(|(node, _)| node).collect();
            self.check_common_keys();
        }

        if let Some(update) = effects.key_file.take() {
            let stall_us = self.machines[machine].disk_stalled_until.saturating_sub(self.now);
            self.after_key_step(stall_us, machine, epoch, KeyEvent::Write(update));
        }
        for (node, recipient) in take(&mut effects.key_visits) {
            let offer = KeyEvent::Offer(node, recipient, self.ring_in_memory(machine));
            self.after_key_step(0, machine, epoch, offer);
        }
    }

    fn after_key_step(&mut self, wait_us: u64, machine: usize, epoch: u64, event: KeyEvent) {
        let due_us = self.now + wait_us + self.within(STEP_US);
        let number = self.next_number();
        let step = Step { machine, epoch, event };
        self.node_keys.as_mut().unwrap().steps.insert((due_us, number), step);
    }

    fn take_key_step(&mut self, Step { machine, epoch, event }: Step) {
        let is_running = self.process(machine, epoch).is_some();
        match event {
            // An offer may arrive after its sender has crashed.
            KeyEvent::Offer(node, recipient, ring) => {
                let offered = ring.stamp;
                let stored = self.deliver_ring(machine, node, &recipient, ring);
                let visit = Visit { offered, stored, tls_problem: None };
                self.after_key_step(0, machine, epoch, KeyEvent::Result(node, visit));
            }
            _ if !is_running => {}
            KeyEvent::Write(update) => self.write_key_file(machine, &update),
            KeyEvent::Result(node, visit) => {
                self.input(machine, Input::NodeKey(Box::new(KeyReport::Visited(node, visit))));
            }
        }
    }

    fn write_key_file(&mut self, machine: usize, update: &KeyFileUpdate) {
        let mut ring = self.ring_in_memory(machine);
        match update.apply_to(&mut ring, || self.rng.random()) {
            Some(KeyChange::Draw(_)) => self.trace.count("node keys generated"),
            Some(KeyChange::Restamp) => self.trace.count("rotations taken over"),
            Some(KeyChange::Retire) => self.trace.count("node keys retired"),
            None => {}
        }
        self.store_ring(machine, ring);
    }

    /// Returns the stamp that the visited node has stored, or why the visit has failed.
    fn deliver_ring(
        &mut self,
        from: usize,
        node: NodeId,
        recipient: &Recipient,
        offered: KeyRing,
    ) -> Result<Stamp, String> {
        let to = self.machine_at(&recipient.address).ok_or("no machine has the address")?;
        let machine = &self.machines[to];
        let process = machine.process.as_ref().filter(|process| process.node() == node);
        let process = process.ok_or("the node is down")?;
        if self.blocked.contains(&(from, to)) || self.now < machine.disk_stalled_until {
            return Err("the visit has timed out".to_owned());
        }

        // A newcomer is admitted by a password, whatever keys it has.
        let mut ring = self.ring_in_memory(to);
        if recipient.newcomer.is_none() {
            let first_refused_term = KeyRing::first_refused_term(process.raft());
            let checked = ring.check_delivery(&offered, first_refused_term);
            checked.inspect_err(|_| self.trace.count("node keys refused"))?;
        }
        ring.adopt(offered);
        let stamp = ring.stamp;
        self.store_ring(to, ring);
        if self.machines[to].process.is_none() {
            return Err("the node has crashed".to_owned());
        }

        if self.blocked.contains(&(to, from)) {
            self.trace.count("confirmations of node keys lost");
            return Err("the confirmation was lost".to_owned());
        }
        Ok(stamp)
    }

    /// Writes a ring if it has changed, and reports that to the process.
    fn store_ring(&mut self, machine: usize, ring: KeyRing) {
        if self.ring_in_memory(machine) != ring && self.write_ring(machine, ring.clone()) {
            self.input(machine, Input::NodeKey(Box::new(KeyReport::Stored(ring))));
        }
    }

    /// Replaces a machine's key file, and returns whether its process has survived that.
    fn write_ring(&mut self, machine: usize, ring: KeyRing) -> bool {
        let node = self.machines[machine].process.as_ref().unwrap().node();
        let keys = self.node_keys.as_mut().unwrap();
        let writes = keys.writes.entry(machine).or_default();
        *writes += 1;
        let crash = keys.crash.take_if(|crash| crash.machine == machine && crash.write == *writes);

        if crash.is_none_or(|crash| crash.is_durable) {
            self.trace.log(self.now, || format!("n{} stores {ring:?}", machine + 1));
            keys.files.insert(node, ring);
            self.check_common_keys();
        }
        if crash.is_some() {
            self.crash(machine, Crash::Lost);
            self.start_soon(machine);
        }
        crash.is_none()
    }

    /// The ring of a machine's process. A member demands a key, whatever its file says.
    fn ring_in_memory(&self, machine: usize) -> KeyRing {
        let process = self.machines[machine].process.as_ref().unwrap();
        let mut ring = self.ring_of(process.node()).clone();
        ring.is_demanded |= process.identity.cluster.is_some();
        ring
    }

    fn ring_of(&self, node: NodeId) -> &KeyRing {
        &self.node_keys.as_ref().unwrap().files[&node]
    }

    /// The rings in the members' files. A recorded member that hasn't started yet counts with the
    /// ring that it will store then.
    fn rings_of_members(&self) -> impl Iterator<Item = KeyRing> {
        let keys = self.node_keys.as_ref().unwrap();
        keys.members.iter().map(|node| {
            let mut ring = keys.files[node].clone();
            if keys.unstarted.contains(node) {
                ring.add_provisional_key(self.plan.start.recording().unwrap().format);
            }
            ring
        })
    }

    /// Two members without a common key could never connect again.
    fn check_common_keys(&self) {
        let rings = Vec::from_iter(self.rings_of_members());
        for ring in &rings {
            for other in &rings {
                assert!(share_a_key(ring, other), "two members share no key: {ring:?}, {other:?}");
            }
        }
    }

    /// Whether each member has a single key, which isn't the provisional one.
    pub fn has_one_secret_key(&self) -> bool {
        self.rings_of_members().all(|ring| !ring.is_changing() && !ring.has_provisional_key())
    }

    fn with_node_keys(seed: u64) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let shards = 1;
        let mut plan = Plan::calm(&mut rng, shards);
        plan.nodes = rng.random_range(3..=5);
        plan.faults = FAULTS.to_vec();
        plan.fault_every_ms = rng.random_range(500..3000);
        if seed % 4 == 3 {
            let turn = (seed / 4) as usize;
            let recording = [OF_EACH_FORMAT[0], WITH_KEYS][turn % 2];
            let late_member = [None, Some(0), None, Some(1), Some(2)][turn % 5];
            plan.start = Start::Recorded { recording, late_member, is_upgraded: false };
        }

        let mut world = Self::with_plan(plan, rng, setting("VERBOSE").is_some());
        world.use_node_keys();
        world
    }

    fn rotate_keys_amid_faults(&mut self) {
        self.form_new_cluster();
        self.has_faults = true;
        self.after(MS, Event::Fault);
        self.after(1, Event::Heal);
        for _ in 0..REQUESTS {
            let machine = self.rng.random_range(0..self.machines.len());
            self.send_as_operator(machine, Request::Secure(SecurityChange::NewNodeKey));
            let pause = self.within((MS, 2 * SECOND));
            self.pass(pause);
        }

        self.heal_all();
        // Stalled disks and the operator's last requests may need this long to finish.
        self.pass(4 * SECOND);
        self.wait_until_healthy();

        let old_rings = Vec::from_iter(self.rings_of_members());
        assert!(old_rings.len() >= 3, "the members are unknown");
        self.send_as_operator(self.leader().unwrap(), Request::Secure(SecurityChange::NewNodeKey));
        self.wait_for("the end of the old node keys", TIMEOUT_US, |world| {
            let has_old_key = |ring: &KeyRing| old_rings.iter().any(|old| share_a_key(old, ring));
            world.rings_of_members().all(|ring| !ring.is_changing() && !has_old_key(&ring))
        });
    }
}

#[test]
fn members_share_a_key_while_it_rotates_in_all_seeds() {
    const FIXED_SEEDS: u64 = 40;
    const EVENT_KINDS: [&str; 8] = [
        "confirmations of node keys lost",
        "node keys generated",
        "node keys refused",
        "node keys retired",
        "nodes added",
        "nodes that left",
        "provisional keys",
        "rotations taken over",
    ];
    // That variable asks for one seed of another kind.
    if setting("SEED").is_some() {
        return;
    }

    let count = setting("SEEDS").map_or(few_or_all(2, FIXED_SEEDS), |plain| plain.div_ceil(10));
    let first = setting("FIRST").unwrap_or(0);
    let seeds = setting("KEY_SEED").map_or(first..first + count, |seed| seed..seed + 1);
    let is_enough = seeds.end - seeds.start >= FIXED_SEEDS;

    let failed = Mutex::new(Vec::new());
    let missing = Mutex::new(EVENT_KINDS.to_vec());
    on_all_cores(seeds, |seed| {
        let mut world = World::with_node_keys(seed);
        if catch_unwind(AssertUnwindSafe(|| world.rotate_keys_amid_faults())).is_err() {
            failed.lock().unwrap().push(seed);
        }
        missing.lock().unwrap().retain(|&kind| world.trace.count_of(kind) == 0);
    });

    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{failed:?} failed; repeat one: make sim SEEDS=1 KEY_SEED=…");
    let missing = missing.into_inner().unwrap();
    assert!(missing.is_empty() || !is_enough, "never happened: {missing:?}");
}
