//! A run with shards. Each is a cluster with its own faults and invariants, and clients use the nodes
//! of all. The operator adds and removes shards as `cachecli shards` does, but never waits for the
//! slots, and begins anew after each step, like a tool that is killed.

mod bundles;
mod disasters;
mod outcomes;
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftcache::replica::group::{Input, Ticket};
use raftcache::request::Reply;
use raftcache::request::shards::{
    Change, FIRST_NAME, Map, Order, Report, Shard, ShardState, Stage, result_of,
};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::TIMEOUT_US;
use super::plan::{MS, SECOND};
use super::world::{Event, World};
pub use disasters::Disaster;

/// The operator's connection for orders about shards.
const TOOL: u64 = 2;

/// The kinds of events that have to happen in ten seeds.
pub const EVENT_KINDS: [&str; 10] = [
    "broken tunnels",
    "messages of scripts",
    "moves aborted",
    "moves during faults",
    "redirected requests",
    "shards rolled back",
    "shards removed",
    "shards restored",
    "shards without maps",
    "split reads",
];

#[derive(Default)]
pub struct Shards {
    /// The newest shard state that any node of each shard has applied, after its index.
    committed: BTreeMap<usize, (u64, Arc<ShardState>)>,
    /// The shards that the operator wants besides the first.
    wanted: BTreeSet<usize>,
    /// The last reply of each shard that the operator hasn't used yet.
    replies: BTreeMap<usize, Reply>,
    /// The replies that the operator waits for.
    answers: BTreeMap<Ticket, Reply>,
    /// Whether a shard runs on old data, and isn't relinked yet.
    is_in_disaster: bool,
}

impl Shards {
    /// The first shard's map.
    pub fn map(&self) -> Map {
        self.committed.get(&0).map(|(_, shard_state)| shard_state.map.clone()).unwrap_or_default()
    }

    pub fn serves(&self, shard: usize) -> bool {
        shard == 0
            || self.committed.get(&shard).is_some_and(|(_, shard_state)| shard_state.is_listed())
    }

    /// Lets the operator remove a shard that it has wanted so far, or else add it.
    fn toggle_wanted(&mut self, shard: usize) {
        let was_wanted = self.wanted.remove(&shard);
        if !was_wanted {
            self.wanted.insert(shard);
        }
    }

    /// Whether exactly the wanted shards have their share of the slots, and all of them know it.
    fn is_balanced(&self) -> bool {
        let map_of =
            |shard: &usize| self.committed.get(shard).map(|(_, shard_state)| &shard_state.map);
        let Some(map) = map_of(&0) else { return false };
        let has_map = |shard: &usize| map_of(shard).is_some_and(|own| own.revision == map.revision);
        map.shards.len() == self.wanted.len() + 1
            && map.is_balanced()
            && self.wanted.iter().all(has_map)
    }

    /// Whether the map tells the operator to raise the format of a shard.
    fn awaits_upgrade(&self) -> bool {
        let first = self.committed.get(&0);
        first.is_some_and(|(_, state)| state.map.problem.ends_with("run `cachecli upgrade`"))
    }
}

impl World {
    /// Runs one seed from the start of the clusters to the last check.
    pub fn run_shards(&mut self) {
        self.in_each_shard(Self::form_new_cluster);

        self.has_faults = true;
        self.in_each_shard(|world| {
            let delay = world.within((1, world.plan.fault_every_ms * MS));
            world.after(delay, Event::Fault);
            world.after(1, Event::Heal);
            world.after(1, Event::RollOut);
        });

        self.shards.wanted.insert(1);
        for event in [Event::Reshard, Event::PubSub, Event::Pipeline, Event::Split] {
            self.after(1, event);
        }
        self.start_workers();
        self.start_outcome_clients();
        if self.plan.has_mixed_clients {
            self.after(1, Event::MixedBurst);
        }
        self.pass(self.plan.faults_us());

        self.in_each_shard(Self::heal_all);
        self.rest_all(true);
        // Stalled disks and tunnels, and the operator's last orders, may need this long to finish.
        self.pass(4 * SECOND);
        // A tunnel that was opened during a fault is given up after half the request timeout.
        self.run_until(self.now.max(self.tunnels.troubled_until() + 2 * SECOND), |_| false);
        self.in_each_shard(Self::end_rollout);
        self.in_each_shard(Self::wait_until_healthy);

        self.rest_all(false);
        self.wake_clients(SECOND);
        self.wait_for_balance();
        self.read_everywhere();

        self.check_unknown_writes();
        self.check_queues();
        self.check_subscribers();
        self.check_splits();
        self.pipelines.check();
        self.check();
        self.in_each_shard(|world| {
            assert!(!world.invariants.logs.is_fenced, "a node that lags has raised a false alarm");
        });

        self.in_each_shard(Self::finish_upgrade);
        self.check_recorded_data();
        if let Some(disaster) = self.plan.disaster {
            self.have_disaster(disaster);
        }
    }

    /// Adds the second cluster as a shard, without any fault.
    pub fn add_second_shard(&mut self) {
        self.shards.wanted.insert(1);
        self.reshard();
        self.wait_for_balance();
    }

    fn wait_for_balance(&mut self) {
        let mut until = self.now + 2 * TIMEOUT_US;
        self.run_until(until, |world| world.shards.is_balanced() || world.shards.awaits_upgrade());

        // Faults may have stopped the upgrade after one shard, whose slots then can't move to another.
        if !self.shards.is_balanced() && self.shards.awaits_upgrade() {
            self.trace.count("upgrades finished for a move");
            self.in_each_shard(Self::finish_upgrade);
            until = self.now + 2 * TIMEOUT_US;
        }

        let is_balanced = self.run_until(until, |world| world.shards.is_balanced());
        let Shards { wanted, committed, .. } = &self.shards;
        assert!(is_balanced, "no balance with the shards {wanted:?}: {committed:?}");
    }

    /// Chooses a machine for a client, and enters its shard. That is seldom one that doesn't serve.
    pub fn enter_any_machine(&mut self) -> usize {
        if self.plan.has_shards() {
            let is_careless = self.rng.random_bool(0.05);
            let shards =
                (0..self.plan.shards).filter(|&shard| is_careless || self.shards.serves(shard));
            let shard = *Vec::from_iter(shards).choose(&mut self.rng).unwrap();
            self.enter(shard);
        }
        self.rng.random_range(0..self.machines.len())
    }

    /// Checks after a turn that the committed states of no two shards serve the same slot.
    pub fn check_slots(&mut self, machine: usize) {
        let Some(process) = &self.machines[machine].process else { return };
        let fsm = process.router.group().fsm();
        let Some(new) = fsm.shard_state() else { return };
        let (index, known) = self.shards.committed.entry(self.shard).or_default();
        if fsm.applied() <= *index || Arc::ptr_eq(new, known) {
            return;
        }

        *index = fsm.applied();
        let old = std::mem::replace(known, Arc::clone(new));
        self.trace.log(self.now, || format!("{new:?}"));
        if self.shards.is_in_disaster {
            return;
        }

        assert_eq!(new.marks.doubt, None, "s{} is fenced without a reason", self.shard);
        let served = new.served();
        for (shard, (_, other)) in
            self.shards.committed.iter().filter(|&(&shard, _)| shard != self.shard)
        {
            assert!(served.without(&other.served()) == served, "s{shard} serves slots of {new:?}");
        }

        if self.shard == 0 {
            let new = Arc::clone(new);
            self.note_map_change(&old.map, &new.map);
        }
    }

    /// Counts a change of the first shard's map, and disturbs a move that has just begun.
    fn note_map_change(&mut self, old: &Map, new: &Map) {
        if new.shards.len() < old.shards.len() {
            return self.trace.count("shards removed");
        }
        if new.moved_at > old.moved_at {
            let kind = if self.has_faults { "moves during faults" } else { "other moves" };
            return self.trace.count(kind);
        }
        if old.open_move() == new.open_move() {
            return;
        }

        if old.open_move().is_some() {
            self.trace.count("moves aborted");
        } else if self.has_faults {
            self.disturb_move();
        }
    }

    /// Most moves are too short to meet a request or a fault by chance.
    fn disturb_move(&mut self) {
        let (_, longest_delay_us) = self.plan.delay_us;
        let (_, longest_sync_us) = self.plan.sync_us;
        let within_us = 10 * (longest_delay_us + longest_sync_us);

        if self.rng.random_bool(0.5) {
            self.wake_clients(within_us);
        }
        if self.rng.random_bool(0.3) {
            let shard = self.rng.random_range(0..self.plan.shards);
            let delay = self.within((0, within_us));
            self.in_shard(shard, |world| world.after(delay, Event::FaultInMove));
        }
    }

    /// Takes the operator's next step, and sometimes changes its goal.
    pub fn reshard(&mut self) {
        let pause = self.within((20 * MS, 200 * MS));
        self.after(pause, Event::Reshard);
        if self.has_faults && self.rng.random_bool(0.01) {
            self.disturb_tunnels();
        }

        let chance = if self.shards.is_balanced() { 0.15 } else { 0.01 };
        let may_resize = self.has_faults && self.machines[0].redis.is_none();
        if may_resize && self.shards.map().revision > 0 && self.rng.random_bool(chance) {
            let shard = self.rng.random_range(1..self.plan.shards);
            self.shards.toggle_wanted(shard);
        }

        if !self.shards.is_balanced() && !self.shards.is_in_disaster {
            self.edit_map();
        }
    }

    /// Links the wanted shards, and then sets the stage of each one in the map.
    fn edit_map(&mut self) {
        let Some(first) = self.report_of(0) else { return };
        let is_linked = first.standing.is_some();
        let old = first.standing.unwrap_or_default().map;
        let first = Shard { name: FIRST_NAME.to_owned(), ..first.shard };
        let link = |Shard { id, name, .. }| {
            Order::Change(Change::Link { id, name, first: first.clone(), horizon: 0 })
        };
        if !is_linked {
            return self.order(0, link(first.clone()));
        }

        let mut map = old.clone();
        for number in 1..self.plan.shards {
            let Some(Report { shard, standing: shard_state, .. }) = self.report_of(number) else {
                continue;
            };
            let is_wanted = self.shards.wanted.contains(&number);
            match map.shards.iter_mut().find(|listed| listed.id == shard.id) {
                Some(listed) => {
                    if listed.stage != Stage::Gone {
                        listed.stage = if is_wanted { Stage::Active } else { Stage::Leaving };
                    }
                    // This simulates `relink`, which is needed when all addresses have changed.
                    let mut addresses = shard.nodes.iter().map(|node| &node.peer_address);
                    if !addresses
                        .any(|new| listed.nodes.iter().any(|node| node.peer_address == *new))
                    {
                        listed.nodes = shard.nodes;
                    }
                }
                None if !is_wanted => {}
                None if shard_state.is_some_and(|own| own.map.revision == 0) => {
                    map.shards.push(shard)
                }
                None => self.order(number, link(shard)),
            }
        }

        if map != old {
            map.revision += 1;
            self.order(0, Order::Change(Change::Map(old.revision, map)));
        }
    }

    /// Takes the last report of a shard, and asks for the next.
    fn report_of(&mut self, shard: usize) -> Option<Report> {
        self.order(shard, Order::Report);
        let Reply::Answers(answers) = self.shards.replies.remove(&shard)? else { return None };
        result_of(&answers)
    }

    fn order(&mut self, shard: usize, order: Order) {
        self.in_shard(shard, |world| {
            let machine = world.leader().unwrap_or(0);
            let ticket = Ticket { connection: TOOL, number: world.next_number() };
            let request = order.into();
            let auth = world.usual_claim();
            world.input(machine, Input::Request { ticket, request, auth });
        });
    }

    pub fn operator_reply(&mut self, ticket: Ticket, reply: &Reply) {
        if ticket.connection == TOOL {
            self.shards.replies.insert(self.shard, reply.clone());
        }
    }
}
