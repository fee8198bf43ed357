//! The simulated world: machines, the network between them, and clients. Everything is an event at
//! some time. Time only passes from one event to the next, and one seed decides everything.
//!
//! This file has the state. Each of its modules moves one part of it.

mod disk_threads;
mod events;
mod network;
mod processes;
pub mod reads;
mod requests;
mod turns;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::iter;
use std::mem::swap;

use raftcache::raft::NodeId;
use raftcache::replica::peer::LinkClass;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::capacity::Capacity;
use super::clients::{Client, Told};
use super::clock::Clock;
use super::closing::Closing;
use super::invariants::Invariants;
use super::mixed::MixedClients;
use super::node::Machine;
use super::node_keys::NodeKeys;
use super::operator::Operator;
use super::oracle::Oracle;
use super::order::Order;
use super::passwords::Passwords;
use super::pipelines::Pipelines;
use super::plan::{MS, Plan, SECOND};
use super::queues::Queues;
use super::rates::Pipes;
use super::recordings;
use super::scenarios::Scenarios;
use super::shards::Shards;
use super::splits::Splits;
use super::starts::Start;
use super::subscribers::Subscribers;
use super::trace::Trace;
use super::trackers::Trackers;
use super::tunnels::Tunnels;
use super::unknown::Unknown;
use super::versions::{Rollout, old_version};
use super::watches::Watches;
use events::Scheduled;

pub use events::Event;
pub use network::FRAME_BYTES;

/// The fields of [`World`] that each shard has for itself.
#[derive(Default)]
struct Cluster {
    machines: Vec<Machine>,
    invariants: Box<Invariants>,
    operator: Box<Operator>,
    rollout: Rollout,
    scenarios: Scenarios,
    blocked: BTreeSet<(usize, usize)>,
    severed: BTreeSet<(usize, usize)>,
    heals_from: u64,
    links: BTreeMap<(usize, usize, LinkClass), u64>,
    losing: BTreeSet<(usize, NodeId)>,
}

/// The state of the simulation. It shows the machines of one shard at a time, so faults and
/// invariants know only one cluster. An event happens in the shard in which it was scheduled.
pub struct World {
    /// The shard that is shown. Its element of `clusters` is empty meanwhile.
    pub shard: usize,
    clusters: Vec<Cluster>,
    pub shards: Shards,
    pub tunnels: Tunnels,
    pub pipelines: Pipelines,
    pub pipes: Pipes,
    pub capacity: Capacity,
    pub order: Order,
    pub closing: Closing,
    pub unknown: Unknown,
    pub watches: Watches,
    pub mixed: MixedClients,
    pub oracle: Oracle,
    pub splits: Splits,
    pub passwords: Passwords,
    /// `None` in runs whose nodes have no node keys.
    pub node_keys: Option<NodeKeys>,
    pub told: Told,
    pub plan: Plan,
    pub rng: Xoshiro256PlusPlus,
    pub now: u64,
    pub trace: Trace,
    pub machines: Vec<Machine>,
    pub clients: Vec<Client>,
    pub queues: Queues,
    pub invariants: Box<Invariants>,
    pub operator: Box<Operator>,
    pub rollout: Rollout,
    pub scenarios: Scenarios,
    pub subscribers: Subscribers,
    pub trackers: Trackers,
    /// The pairs of machines between which messages are lost, as sender and receiver.
    pub blocked: BTreeSet<(usize, usize)>,
    /// The pairs of machines between which even messages that are already in flight are lost.
    pub severed: BTreeSet<(usize, usize)>,
    /// The time before which faults are not healed at random.
    pub heals_from: u64,
    /// Whether faults may still happen.
    pub has_faults: bool,
    events: BinaryHeap<Reverse<Scheduled>>,
    last_number: u64,
    event_count: u64,
    /// The arrival time of the last message on each connection.
    pub links: BTreeMap<(usize, usize, LinkClass), u64>,
    /// The broken connections, as sender and receiver, of which the sender doesn't know yet.
    losing: BTreeSet<(usize, NodeId)>,
}

impl World {
    pub fn new(seed: u64, verbose: bool) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let plan = Plan::generate(&mut rng, seed);
        Self::with_plan(plan, rng, verbose)
    }

    pub fn with_plan(plan: Plan, rng: Xoshiro256PlusPlus, verbose: bool) -> Self {
        let trace = Trace { verbose, ..Trace::default() };
        trace.log(0, || format!("{plan:?}"));

        let mut world = Self {
            shard: 0,
            clusters: iter::repeat_with(Cluster::default).take(plan.shards).collect(),
            shards: Shards::default(),
            tunnels: Tunnels::default(),
            pipelines: Pipelines::default(),
            pipes: Pipes::default(),
            capacity: Capacity::default(),
            order: Order::default(),
            closing: Closing::default(),
            unknown: Unknown::default(),
            watches: Watches::default(),
            mixed: MixedClients::default(),
            oracle: Oracle::default(),
            splits: Splits::default(),
            passwords: Passwords::default(),
            node_keys: None,
            told: Told::default(),
            rng,
            now: 0,
            trace,
            machines: Vec::new(),
            clients: Vec::new(),
            queues: Queues::default(),
            invariants: Box::default(),
            operator: Box::default(),
            rollout: Rollout::default(),
            scenarios: Scenarios::default(),
            subscribers: Subscribers::default(),
            trackers: Trackers::default(),
            blocked: BTreeSet::new(),
            severed: BTreeSet::new(),
            heals_from: 0,
            has_faults: false,
            events: BinaryHeap::new(),
            last_number: 0,
            event_count: 0,
            links: BTreeMap::new(),
            losing: BTreeSet::new(),
            plan,
        };

        world.in_each_shard(|world| {
            for number in 0..world.plan.nodes {
                world.add_machine();
                world.machines[number].bootstraps = number == 0;
                if world.plan.start == Start::Upgraded {
                    world.machines[number].program = old_version();
                }
            }
            world.install_recording();
            for _ in 0..world.plan.read_replicas {
                world.add_read_replica();
            }
        });

        // The clients of a recorded cluster already wait when its first leader is elected.
        let first_request_us = if world.is_recorded() { MS } else { SECOND };
        for number in 0..world.plan.clients {
            let client = Client::new(&mut world.rng, &world.plan);
            world.clients.push(client);
            world.client_later(number, first_request_us + number as u64);
        }
        world
    }

    /// Shows another shard, at most until the end of the present event.
    pub fn enter(&mut self, shard: usize) {
        if shard == self.shard {
            return;
        }

        // The first round puts the shown cluster back, and the second takes the other one out.
        for number in [self.shard, shard] {
            let cluster = &mut self.clusters[number];
            swap(&mut self.machines, &mut cluster.machines);
            swap(&mut self.invariants, &mut cluster.invariants);
            swap(&mut self.operator, &mut cluster.operator);
            swap(&mut self.rollout, &mut cluster.rollout);
            swap(&mut self.scenarios, &mut cluster.scenarios);
            swap(&mut self.blocked, &mut cluster.blocked);
            swap(&mut self.severed, &mut cluster.severed);
            swap(&mut self.heals_from, &mut cluster.heals_from);
            swap(&mut self.links, &mut cluster.links);
            swap(&mut self.losing, &mut cluster.losing);
        }

        self.shard = shard;
        self.trace.shard = shard;
    }

    pub fn in_shard(&mut self, shard: usize, act: impl FnOnce(&mut Self)) {
        let before = self.shard;
        self.enter(shard);
        act(self);
        self.enter(before);
    }

    pub fn in_each_shard(&mut self, act: impl Fn(&mut Self)) {
        for shard in 0..self.plan.shards {
            self.in_shard(shard, &act);
        }
    }

    pub fn machines_of(&self, shard: usize) -> &[Machine] {
        if shard == self.shard { &self.machines } else { &self.clusters[shard].machines }
    }

    /// Whether a machine of any shard still runs the process with this number.
    pub fn runs(&self, shard: usize, (machine, epoch): (usize, u64)) -> bool {
        self.machines_of(shard)[machine]
            .process
            .as_ref()
            .is_some_and(|process| process.epoch == epoch)
    }

    pub fn add_machine(&mut self) -> usize {
        let Plan { drift_ppm: max_drift_ppm, wall_off_ms: max_offset_ms, .. } = self.plan;
        let drift_ppm = self.rng.random_range(-max_drift_ppm..=max_drift_ppm);
        let began_us = self.rng.random_range(1..1000 * SECOND);
        let wall_offset_ms = self.rng.random_range(-max_offset_ms..=max_offset_ms);
        let mut clock = Clock::new(drift_ppm, began_us, wall_offset_ms);
        if self.plan.start.recording().is_some() {
            clock.jump(recordings::AGE_MS);
        }

        let number = self.machines.len();
        self.machines.push(Machine::new(format!("n{}", number + 1), clock));
        self.after(1, Event::Start { machine: number });
        number
    }

    /// A random time within a range.
    pub fn within(&mut self, (shortest, longest): (u64, u64)) -> u64 {
        self.rng.random_range(shortest..=longest)
    }

    pub fn happens(&mut self, of_a_million: u32) -> bool {
        of_a_million > 0 && self.rng.random_range(0..1_000_000) < of_a_million
    }
}
