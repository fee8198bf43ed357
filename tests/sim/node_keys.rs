//! Runs in which nodes have node keys. Amid faults and changes of the members, the operator asks for
//! new keys. Any two members must share a key at all times, and in the end only the newest may be left.
//!
//! The group makes all decisions. This file does what the server would: it writes the key files, and
//! carries out the visits.
//!
//! `make sim` runs a tenth as many of these seeds as plain ones. `KEY_SEED=7 VERBOSE=1` repeats one.

use std::collections::BTreeMap;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use raftcache::raft::{Index, NodeId};
use raftcache::replica::group::{
    Effects, Input, KeyChange, KeyFileUpdate, KeyReport, KeyRing, Recipient, Stamp, Visit,
};
use raftcache::request::{Request, SecurityChange};
use raftcache::util::format::Format;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::plan::{Fault, MS, Plan, SECOND};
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
    /// The highest index that any node has applied, and the members at that index.
    applied: Index,
    members: Vec<NodeId>,
    /// The I/O in flight, by the time at which it is due and a unique number.
    steps: BTreeMap<(u64, u64), Step>,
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

    /// Tells a process its ring before its first turn. A node that bootstraps generates the first key.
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
        process.inbox.push(Input::NodeKey(Box::new(KeyReport::Stored(ring.clone()))));
    }

    /// Begins the I/O for node keys that a turn asks for, and follows the members.
    pub fn begin_key_work(&mut self, machine: usize, epoch: u64, effects: &mut Effects) {
        let Some(keys) = &mut self.node_keys else { return };
        let process = self.machines[machine].process.as_ref().unwrap();
        let own = process.node();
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
            let offer = KeyEvent::Offer(node, recipient, self.ring_of(own).clone());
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
        let node = self.machines[machine].process.as_ref().unwrap().node();
        let mut ring = self.ring_of(node).clone();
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
        let mut ring = self.ring_of(node).clone();
        if recipient.newcomer.is_none() {
            let first_refused_term = KeyRing::first_refused_term(process.raft());
            let checked = ring.check_delivery(&offered, first_refused_term);
            checked.inspect_err(|_| self.trace.count("node keys refused"))?;
        }
        ring.adopt(offered);
        let stamp = ring.stamp;
        self.store_ring(to, ring);

        if self.blocked.contains(&(to, from)) {
            self.trace.count("confirmations of node keys lost");
            return Err("the confirmation was lost".to_owned());
        }
        Ok(stamp)
    }

    fn store_ring(&mut self, machine: usize, ring: KeyRing) {
        let node = self.machines[machine].process.as_ref().unwrap().node();
        if *self.ring_of(node) == ring {
            return;
        }

        self.trace.log(self.now, || format!("n{} stores {ring:?}", machine + 1));
        self.node_keys.as_mut().unwrap().files.insert(node, ring.clone());
        self.check_common_keys();
        self.input(machine, Input::NodeKey(Box::new(KeyReport::Stored(ring))));
    }

    fn ring_of(&self, node: NodeId) -> &KeyRing {
        &self.node_keys.as_ref().unwrap().files[&node]
    }

    fn rings_of_members(&self) -> impl Iterator<Item = &KeyRing> {
        self.node_keys.iter().flat_map(|keys| &keys.members).map(|&node| self.ring_of(node))
    }

    /// Two members without a common key could never connect again.
    fn check_common_keys(&self) {
        for ring in self.rings_of_members() {
            for other in self.rings_of_members() {
                assert!(share_a_key(ring, other), "two members share no key: {ring:?}, {other:?}");
            }
        }
    }

    fn with_node_keys(seed: u64) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let shards = 1;
        let mut plan = Plan::calm(&mut rng, shards);
        plan.nodes = rng.random_range(3..=5);
        plan.start = Start::staying_in(Format::NEWEST);
        plan.faults = FAULTS.to_vec();
        plan.fault_every_ms = rng.random_range(500..3000);

        let mut world = Self::with_plan(plan, rng, setting("VERBOSE").is_some());
        world.node_keys = Some(NodeKeys::default());
        world
    }

    fn rotate_keys_amid_faults(&mut self) {
        self.wait_until_formed();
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

        let old_rings = Vec::from_iter(self.rings_of_members().cloned());
        assert!(old_rings.len() >= 3, "the members are unknown");
        self.send_as_operator(self.leader().unwrap(), Request::Secure(SecurityChange::NewNodeKey));
        self.wait_for("the end of the old node keys", TIMEOUT_US, |world| {
            let has_old_key = |ring| old_rings.iter().any(|old| share_a_key(old, ring));
            world.rings_of_members().all(|ring| !ring.is_changing() && !has_old_key(ring))
        });
    }
}

#[test]
fn members_share_a_key_while_it_rotates_in_all_seeds() {
    const FIXED_SEEDS: u64 = 40;
    const EVENT_KINDS: [&str; 7] = [
        "confirmations of node keys lost",
        "node keys generated",
        "node keys refused",
        "node keys retired",
        "nodes added",
        "nodes that left",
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
