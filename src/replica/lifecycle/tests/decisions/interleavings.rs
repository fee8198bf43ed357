//! Many orders of single answers, offers and writes during one bootstrap, with lost disks between them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{BACKUP, address, answer, join_state, own};
use crate::replica::lifecycle::decision::*;
use crate::replica::peer::JoinStage;
use crate::tiers::few_or_all;

/// A data directory. `key` is the cluster whose node key it has.
#[derive(Clone, Default)]
struct Disk {
    node: u128,
    key: u128,
    is_bound: bool,
    has_log: bool,
    seed: Option<Restored>,
}

/// The memory of a running node.
#[derive(Clone, Default)]
struct Process {
    stage: JoinStage,
    without: Vec<String>,
    answers: Vec<Answer>,
    /// The cluster that it offers, its voters, and the number of those that have agreed.
    offer: Option<(u128, Vec<u128>, usize)>,
    seen: Sightings,
    uptime: Duration,
}

/// Nodes with one list. Each step is one answer, one offer or one write of one node.
struct Model {
    rng: SmallRng,
    disks: Vec<Disk>,
    /// The number of nodes in the list. The other ones call them if they are members.
    listed: usize,
    processes: Vec<Option<Process>>,
    /// The voters of each cluster whose first entry was written.
    bootstrapped: BTreeMap<u128, Vec<u128>>,
    /// The nodes that have ever stored the first entry of each cluster.
    stored: BTreeMap<u128, BTreeSet<u128>>,
}

impl Model {
    fn new(rng: SmallRng, count: usize) -> Self {
        let mut model = Self {
            rng,
            disks: Vec::new(),
            listed: count,
            processes: vec![None; count],
            bootstrapped: BTreeMap::new(),
            stored: BTreeMap::new(),
        };
        model.disks = (0..count).map(|_| model.new_disk()).collect();
        model
    }

    fn new_disk(&mut self) -> Disk {
        Disk { node: self.rng.random(), ..Disk::default() }
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Disk)> {
        self.disks.iter().enumerate().filter(|(place, _)| self.processes[*place].is_some())
    }

    fn has_leader(&self, cluster: u128) -> bool {
        let Some(voters) = self.bootstrapped.get(&cluster) else { return false };
        let votes =
            |disk: &Disk| disk.is_bound && disk.key == cluster && voters.contains(&disk.node);
        let up: Vec<_> = self.running().filter(|(_, disk)| votes(disk)).collect();
        2 * up.len() > voters.len() && up.iter().any(|(_, disk)| disk.has_log)
    }

    fn ask(&self, place: usize) -> Answer {
        let Disk { node, key, is_bound, has_log, .. } = self.disks[place];
        let stage = |process: &Process| match is_bound {
            true => JoinStage::Joined { cluster: key, has_log, has_leader: self.has_leader(key) },
            false => process.stage.clone(),
        };
        answer(
            place,
            self.processes[place].iter().map(|process| join_state(node, stage(process))).collect(),
        )
    }

    fn step(&mut self, place: usize) {
        let Some(mut process) = self.processes[place].clone() else { return };
        let Disk { node, key, is_bound, has_log, .. } = self.disks[place];

        if let Some((cluster, voters, agreed)) = process.offer.take() {
            if agreed < voters.len() {
                let found = self.running().find(|(_, disk)| disk.node == voters[agreed]);
                if let Some((other, _)) = found
                    && agrees(&self.ask(other).nodes.unwrap()[0].stage, node, &voters)
                {
                    self.disks[other].key = cluster;
                    process.offer = Some((cluster, voters, agreed + 1));
                }
            } else if key == cluster && !is_bound {
                self.bootstrapped.insert(cluster, voters);
                self.store(place);
            }
        } else if process.answers.len() < self.listed {
            process.answers.push(self.ask(process.answers.len()));
        } else if is_bound {
            let holdings = if has_log { Holdings::Data } else { Holdings::Nothing };
            let answers = std::mem::take(&mut process.answers);
            if let Review::StartOver(_) = review(own(node), key, holdings, &answers) {
                self.disks[place] = self.new_disk();
                process = Process::default();
            }
        } else {
            self.decide(place, &mut process);
        }

        self.processes[place] = Some(process);
    }

    fn decide(&mut self, place: usize, process: &mut Process) {
        let answers = std::mem::take(&mut process.answers);
        if first_present(&answers, &process.without).is_some() {
            process.without.clear();
        }
        let is_called = self.running().any(|(other, disk)| other >= self.listed && disk.has_log);
        let caller = is_called.then_some("x");

        let disk = &mut self.disks[place];
        if let Some(seed) = &mut disk.seed {
            let (step, stage) =
                seed.decide(disk.node, &answers, caller, &mut process.seen, process.uptime);
            process.stage = stage;
            match step {
                Restoring::Found => {
                    disk.key = (self.rng.random::<u128>() << 64) | u128::from(seed.backup);
                    process.offer = Some((disk.key, vec![disk.node], 1));
                }
                Restoring::Join => disk.seed = None,
                Restoring::Hold => seed.is_held = true,
                Restoring::Wait(_) => {}
            }
            return;
        }

        let (decision, stage) = decide(own(disk.node), &answers, &process.without, caller);
        process.stage = stage;
        match decision {
            Decision::Found(voters) => {
                self.disks[place].key = self.rng.random();
                let voters = voters.voters().map(|node| node.0).collect();
                process.offer = Some((self.disks[place].key, voters, 1));
            }
            Decision::Join(at) => {
                let Disk { key, .. } = self.disks[usize::from(at[0].as_bytes()[0] - b'a')];
                if self.has_leader(key) {
                    self.disks[place].key = key;
                    self.disks[place].is_bound = true;
                }
            }
            _ => {}
        }
    }

    /// A node with a log connects to another, which binds that one. A leader also sends its log.
    fn link(&mut self, from: usize, to: usize) {
        let Disk { key, has_log, .. } = self.disks[from];
        let are_up = self.processes[from].is_some() && self.processes[to].is_some();
        if are_up && has_log && self.disks[to].key == key {
            let was_bound = std::mem::replace(&mut self.disks[to].is_bound, true);
            if !was_bound {
                // A member reviews only answers that it has asked for as a member.
                self.processes[to] = Some(Process::default());
            } else if self.has_leader(key) {
                self.store(to);
            }
        }
    }

    fn store(&mut self, place: usize) {
        let disk = &mut self.disks[place];
        disk.is_bound = true;
        disk.has_log = true;
        self.stored.entry(disk.key).or_default().insert(disk.node);
    }

    /// The number of clusters that could have acknowledged a write.
    fn committed(&self) -> usize {
        let stored = |cluster, voters: &[u128]| {
            voters.iter().filter(|node| self.stored[cluster].contains(node)).count()
        };
        self.bootstrapped
            .iter()
            .filter(|(id, voters)| 2 * stored(id, voters) > voters.len())
            .count()
    }

    fn work(&mut self) {
        for process in self.processes.iter_mut().flatten() {
            process.uptime += Duration::from_millis(10);
        }

        let [from, to] = [(); 2].map(|()| self.rng.random_range(0..self.disks.len()));
        if self.rng.random_bool(0.9) { self.step(from) } else { self.link(from, to) }
    }
}

/// One machine loses its disk, or gets an earlier one back. The last machine may start late, and be
/// left out by an operator until then. Returns the number of first entries that were written.
fn play(seed: u64) -> usize {
    let mut rng = SmallRng::seed_from_u64(seed);
    let count = rng.random_range(3..=5);
    let late_until = rng.random_range(-1500..1500);
    let fragile = rng.random_range(0..count);
    let kill_rate = rng.random_range(0.0..0.02);
    let mut model = Model::new(rng, count);
    let mut unmounted = model.new_disk();
    let loses_disks = !seed.is_multiple_of(4);

    for step in 0..2000 {
        let place = model.rng.random_range(0..count);
        // Most faults matter only in the short time before a majority has the first entry.
        let is_critical = model.committed() == 0 && model.disks[fragile].has_log;
        if loses_disks && model.rng.random_bool(if is_critical { 0.03 } else { 0.003 }) {
            std::mem::swap(&mut model.disks[fragile], &mut unmounted);
            if model.rng.random_bool(0.3) {
                unmounted = model.new_disk();
            }
            model.processes[fragile] = None;
        } else if model.rng.random_bool(kill_rate) {
            model.processes[place] = None;
        } else if place + 1 < count || step >= late_until {
            let is_told = step < late_until && model.rng.random_bool(0.02);
            if model.processes[place].is_some() || model.rng.random_bool(0.2) {
                let process = model.processes[place].get_or_insert_default();
                if is_told {
                    process.without.push(address(count - 1));
                }
            }
        }

        model.work();
        assert!(model.committed() <= 1, "two clusters");
    }

    for process in &mut model.processes {
        process.get_or_insert_default();
    }
    for _ in 0..3000 {
        model.work();
    }
    assert!(model.committed() <= 1, "two clusters");

    // Without a cluster, only a first entry that lacks its majority may be in the way.
    let has_logs = model.disks.iter().filter(|disk| disk.has_log).count();
    assert!(has_logs > 0 && (loses_disks || model.committed() == 1), "no cluster");
    model.bootstrapped.len()
}

/// An operator restores or empties nodes of a working cluster. A step takes 10 ms.
fn play_restore(seed: u64) {
    let mut model = Model::new(SmallRng::seed_from_u64(seed), 5);
    let same = Some(BACKUP);
    let other = Some(Restored { backup: 6, ..BACKUP });

    // Each row has the working cluster, the new disks, the step by which their nodes have started,
    // the steps during which the other nodes are down, and the number of new clusters to expect.
    let (cluster, seeds, started_by, down, expected): (_, &[_], _, _, _) = match seed % 8 {
        0 => (7, &[same; 5], 2000, 0..0, 1),
        1 => (7, &[same, same, None, None, None], 1500, 0..0, 1),
        2 => (7, &[same, other, same, None, None], 600, 0..0, 0),
        3 => (8, &[same], 100, 0..0, 0),
        4 => (7, &[same, same], 100, 0..0, 0),
        5 => (7, &[same], 100, 0..700, 0),
        6 => (7, &[same], 100, 700..2500, 0),
        _ => (7, &[None, None], 500, 0..0, 0),
    };

    model.listed = if seeds[0].is_none() { 2 } else { 5 };
    model.bootstrapped.insert(cluster, model.disks.iter().map(|disk| disk.node).collect());
    for place in 0..5 {
        model.disks[place].key = cluster;
        model.store(place);
        if let Some(&seed) = seeds.get(place) {
            model.disks[place] = Disk { seed, ..model.new_disk() };
        }
    }

    let starts: Vec<_> = seeds.iter().map(|_| model.rng.random_range(0..started_by)).collect();
    for step in 0..3000 {
        for (place, process) in model.processes.iter_mut().enumerate() {
            let is_killed = step > 700 && step < 1500 && model.rng.random_bool(0.001);
            let is_up =
                starts.get(place).map_or(!down.contains(&step), |&at| step >= at && !is_killed);
            let stage = model.disks[place].seed.map_or(JoinStage::Unwilling, |seed| seed.stage(0));
            if is_up {
                process.get_or_insert(Process { stage, ..Process::default() });
            } else {
                *process = None;
            }
        }
        model.work();
    }

    assert_eq!(model.bootstrapped.len() - 1, expected);
    assert!(expected == 0 || model.disks.iter().all(|disk| disk.is_bound && disk.key as u64 == 5));
}

fn with_seeds<T>(count: u64, play: fn(u64) -> T) -> Vec<T> {
    let first = std::env::var("FUZZ_SEED").map_or(0, |seed| seed.parse::<u64>().unwrap());
    let play = |seed| {
        let played = std::panic::catch_unwind(|| play(seed));
        played.unwrap_or_else(|_| {
            panic!("FUZZ_SEED={seed} cargo test --profile sim --lib bootstraps_two")
        })
    };
    (first..first + count).map(play).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn no_order_of_starts_kills_and_answers_bootstraps_two_clusters() {
    let repeated =
        with_seeds(500, play).into_iter().filter(|&bootstrapped| bootstrapped > 1).count();
    assert!(repeated > 10, "only {repeated} runs have lost a first entry and bootstrapped again");
}

#[test]
fn no_restore_and_no_emptied_list_bootstraps_two_clusters() {
    with_seeds(few_or_all(20, 240), play_restore);
}
