//! Tables of decisions, and a model of nodes that are started, killed and lose their disks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::decision::*;
use super::short_list;
use crate::protocol::peer::{Stage, Standing};
use crate::raft::{Member, Membership, NodeId};

/// The nodes behind each address of a list.
type Nodes<'a> = &'a [&'a [&'a Standing]];

fn own(node: u128) -> Own {
    Own { node, is_willing: true, is_read_replica: false, is_closed: false }
}

fn standing(node: u128, stage: Stage) -> Standing {
    let [client_address, peer_address, list] = [":1", ":2", "x:1,y:1"].map(str::to_owned);
    Standing { node, name: format!("n{node}"), client_address, peer_address, list, stage }
}

fn waiting(node: u128, voters: &[u128]) -> Standing {
    standing(node, Stage::Waiting { voters: voters.to_vec(), is_forced: false })
}

fn member(node: u128, cluster: u128, has_leader: bool) -> Standing {
    standing(node, Stage::Joined { cluster, has_log: true, has_leader })
}

fn address(place: usize) -> String {
    format!("{}:1", char::from(b'a' + place as u8))
}

fn answer(place: usize, nodes: Vec<Standing>) -> Answer {
    let address = address(place);
    let silent = Failure::Silent(format!("cannot reach {address}"));
    Answer {
        address,
        nodes: if nodes.is_empty() { Err(silent) } else { Ok(nodes) },
        is_proved: false,
    }
}

/// The answers of `a:1`, `b:1` and so on. An address without nodes is silent.
fn list(nodes: Nodes) -> Vec<Answer> {
    let owned = nodes.iter().map(|nodes| nodes.iter().map(|&node| node.clone()).collect());
    owned.enumerate().map(|(place, nodes)| answer(place, nodes)).collect()
}

#[track_caller]
fn assert_says(result: impl std::fmt::Debug, parts: &str) {
    let text = format!("{result:?}");
    assert!(parts.split(" … ").all(|part| text.contains(part)), "no {parts:?} in {text}");
}

#[test]
fn a_read_replica_takes_no_part_in_bootstrapping() {
    let [two, three] = &[2, 3].map(|node| waiting(node, &[2, 3]));
    let [replica, other] = &[1, 4].map(|node| standing(node, Stage::ReadReplica));
    let decide_as = |own, nodes: Nodes| decide(own, &list(nodes), &[], None);
    // The read replica has the smallest identity.
    let all: Nodes = &[&[replica], &[two], &[three]];
    assert_says(decide_as(own(2), all), "Found … voters: [2, 3]");
    assert_says(decide_as(own(3), all), "Agree(\"b:1 will bootstrap");
    assert_says(decide_as(own(2), &[&[replica], &[two]]), "Found … voters: [2]");
    // Read replicas make no majority of the list, whatever the operator says.
    let mostly_replicas = list(&[&[replica], &[other], &[two], &[]]);
    assert_says(decide(own(2), &mostly_replicas, &[address(3)], None), "needs most nodes");

    let own = Own { is_willing: false, is_read_replica: true, ..own(1) };
    assert_says(decide_as(own, all), "Wait(\"this read replica joins once … ReadReplica");
    assert_says(decide_as(own, &[&[two], &[three]]), "Unlisted");
    assert_says(decide_as(own, &[&[replica], &[&member(2, 7, true)]]), "Join([\"b:1\"])");
}

#[test]
fn an_empty_node_decides_by_the_answers() {
    let [one, two, three] = &[1, 2, 3].map(|node| waiting(node, &[1, 2, 3]));
    let (unready, other) = (&waiting(3, &[]), &waiting(3, &[1, 3, 4]));
    let (twin, never) =
        (&Standing { name: "n2".into(), ..three.clone() }, &standing(3, Stage::Unwilling));
    let (led, unled, foreign) = (&member(2, 7, true), &member(2, 7, false), &member(3, 8, true));
    let table: [(u128, Nodes, &str); 18] = [
        (1, &[&[one], &[two], &[three]], "Found … \"a:2\" … \"b:1\" … \"c:2\""),
        (1, &[&[three], &[one], &[two]], "Found"),
        (2, &[&[one], &[two], &[three]], "Agree(\"a:1 will bootstrap the cluster"),
        (1, &[&[one], &[two], &[unready]], "Agree(\"c:1 isn't ready … x:1,y:1 … a:1,b:1,c:1"),
        (1, &[&[one], &[two], &[other]], "Wait(\"c:1 waits for other … x:1,y:1 … a:1,b:1,c:1"),
        (1, &[&[one], &[two], &[]], "Wait(\"cannot reach c:1 … `cachecli found --without c:1`"),
        (1, &[&[one], &[], &[]], "Wait … b:1 … c:1 … needs most nodes"),
        (1, &[&[one], &[two, three]], "Wait(\"b:1 leads to several nodes"),
        (1, &[&[one], &[two], &[two]], "Wait(\"b:1 and c:1 lead to the same node"),
        (1, &[&[one], &[one]], "Wait(\"a:1 and b:1 lead to the same node"),
        (1, &[&[one], &[two], &[twin]], "Wait(\"two nodes of --join are called"),
        (1, &[&[one], &[two], &[never]], "Wait(\"c:1 won't bootstrap a cluster"),
        (1, &[&[one]], "Wait(\"--join names only this node"),
        (1, &[&[two], &[three]], "Unlisted"),
        (1, &[&[one], &[led], &[]], "Join([\"b:1\"])"),
        (1, &[&[led, three]], "Join([\"a:1\"])"),
        (1, &[&[one], &[unled], &[three]], "Wait(\"b:1 … no majority … cached recover"),
        (1, &[&[one], &[led], &[foreign]], "Wait(\"b:1 … 007 and c:1 … 008 … neither"),
    ];
    for (node, nodes, expected) in table {
        let (decision, stage) = decide(own(node), &list(nodes), &[], None);
        let is_ready = expected.starts_with("Found")
            || expected.starts_with("Agree")
            || expected.contains("waits for other");
        assert_eq!(agrees(&stage, 1, &[1, 2, 3]), is_ready, "{expected}");
        assert!(!agrees(&stage, 2, &[1, 2, 3]) && !agrees(&stage, 1, &[1, 2]), "{expected}");
        assert_says(decision, expected);
    }
}

#[test]
fn a_bootstrap_needs_all_nodes_to_be_willing_and_to_have_the_password() {
    let [one, two] = &[1, 2].map(|node| waiting(node, &[1, 2]));
    let mut answers = list(&[&[one], &[two]]);
    let never = Own { is_willing: false, ..own(1) };
    assert_says(decide(never, &answers, &[], None), "Wait … --bootstrap never … Unwilling");
    assert_says(decide(never, &list(&[&[one], &[&member(2, 7, true)]]), &[], None), "Join");
    let with_password = Own { is_closed: true, ..own(1) };
    answers[0].is_proved = true;
    assert_says(decide(with_password, &answers, &[], None), "Wait(\"b:1 has no password");
    answers[1].is_proved = true;
    assert_says(decide(with_password, &answers, &[], None), "Found");
    answers.push(Answer { nodes: Err(Failure::Refused("wrong".into())), ..answer(2, vec![]) });
    assert_says(decide(with_password, &answers, &[address(2)], None), "Wait(\"wrong");
}

#[test]
fn only_a_silent_minority_is_left_out() {
    let [one, two] = &[1, 2].map(|node| waiting(node, &[1, 2]));
    let forced = &standing(2, Stage::Waiting { voters: vec![1, 2], is_forced: true });
    let table: [(Nodes, &[usize], &str); 6] = [
        (&[&[one], &[two], &[]], &[2], "Found … is_forced: true"),
        (&[&[one], &[forced], &[]], &[], "Found … is_forced: false"),
        (&[&[one], &[two], &[]], &[1], "Wait"),
        (&[&[one], &[forced], &[], &[]], &[2, 3], "Wait … needs most nodes"),
        (&[&[one], &[forced], &[&waiting(3, &[])], &[]], &[], "Wait(\"cannot reach d:1"),
        (&[&[one], &[], &[]], &[1, 2], "Wait … needs most nodes"),
    ];
    for (nodes, without, expected) in table {
        let without: Vec<_> = without.iter().copied().map(address).collect();
        assert_says(decide(own(1), &list(nodes), &without, None), expected);
    }
    let answers = list(&[&[one], &[two], &[]]);
    assert_eq!(first_present(&answers, &[address(2)]), None);
    assert_eq!(first_present(&answers, &[address(2), address(1)]), Some(&address(1)));
}

#[test]
fn a_member_leaves_only_a_cluster_in_which_it_has_nothing() {
    let bare = &standing(1, Stage::Joined { cluster: 7, has_log: false, has_leader: false });
    let (empty, ours, foreign) = (&waiting(2, &[]), &member(2, 7, false), &member(2, 8, true));
    let table: [(Holdings, Nodes, &str); 10] = [
        (Holdings::Nothing, &[&[bare], &[foreign]], "StartOver"),
        (Holdings::UnusedCluster, &[&[foreign]], "StartOver"),
        (Holdings::UnusedCluster, &[&[bare], &[empty]], "Stay"),
        (Holdings::Data, &[&[ours], &[foreign]], "Warn(\"b:1 belongs to another … --rebuild"),
        (Holdings::Data, &[&[bare], &[empty]], "Stay"),
        (Holdings::Nothing, &[&[bare], &[empty]], "StartOver"),
        (Holdings::Nothing, &[&[bare], &[empty], &[]], "Stay"),
        (Holdings::Nothing, &[&[bare], &[ours]], "Stay"),
        (Holdings::Nothing, &[&[empty], &[empty]], "Stay"),
        (Holdings::Nothing, &[&[bare]], "Stay"),
    ];
    for (holdings, nodes, expected) in table {
        assert_says(review(own(1), 7, holdings, &list(nodes)), expected);
    }
    let with_password = Own { is_closed: true, ..own(1) };
    assert_says(review(with_password, 7, Holdings::UnusedCluster, &list(&[&[foreign]])), "Warn");
    let refused = [Answer { nodes: Err(Failure::Refused("wrong".into())), ..answer(0, vec![]) }];
    assert_says(review(with_password, 7, Holdings::UnusedCluster, &refused), "Warn … wrong");
}

/// A backup of cluster 7.
const BACKUP: Restored =
    Restored { backup: 5, index: 9, original: 7, is_copy: false, is_held: false };

#[test]
fn a_restored_node_decides_by_the_answers() {
    let (copy, held) = (Restored { is_copy: true, ..BACKUP }, Restored { is_held: true, ..BACKUP });
    let [smaller, agreed, unaware] =
        &[(1, 2), (3, 2), (3, 3)].map(|(node, to)| standing(node, BACKUP.stage(to)));
    let different = &standing(3, Restored { backup: 6, ..BACKUP }.stage(0));
    let (old, unled, same) =
        (&member(3, 7, true), &member(3, 7, false), &member(4, (1 << 64) | 5, true));
    // The number is the time in milliseconds for which the node has received these answers.
    let table: [(Restored, Nodes, u64, &str); 16] = [
        (BACKUP, &[], 0, "Found"),
        (BACKUP, &[&[agreed], &[&waiting(1, &[])]], 0, "Found"),
        (BACKUP, &[&[&waiting(3, &[3, 4])]], 0, "Wait … an empty cluster"),
        (BACKUP, &[&[smaller]], 0, "Wait … founder: 1"),
        (BACKUP, &[&[unaware]], 0, "Wait … founder: 2"),
        (BACKUP, &[&[different]], 60_000, "Wait … n3 … a:1 … different data … founder: 0"),
        (BACKUP, &[&[]], 9_900, "Wait(\"a:1 doesn't answer"),
        (BACKUP, &[&[]], 10_000, "Found"),
        (BACKUP, &[&[old]], 900, "Wait … old cluster … n3 … repeat … --copy"),
        (BACKUP, &[&[old]], 1000, "Hold"),
        (BACKUP, &[&[unled]], 60_000, "Wait … old cluster"),
        (BACKUP, &[&[same], &[unled]], 0, "Wait … old cluster"),
        (held, &[], 60_000, "Wait … repeat"),
        (held, &[&[same], &[different], &[]], 0, "Join"),
        (copy, &[&[old]], 1000, "Found"),
        (copy, &[&[&member(3, 8, true)]], 1000, "Hold"),
    ];
    for (restored, nodes, ms, expected) in table {
        let mut seen = Sightings::default();
        let at = |ms| restored.decide(2, &list(nodes), None, &mut seen, Duration::from_millis(ms));
        assert_says(&[1, 1 + ms].map(at)[1], expected);
    }
    let refused = [Answer { nodes: Err(Failure::Refused("wrong".into())), ..answer(0, vec![]) }];
    let seen = &mut Sightings::default();
    assert_says(BACKUP.decide(2, &[], Some("x"), seen, HOLD_FOR), "Wait(\"x calls");
    assert_says(BACKUP.decide(2, &refused, None, seen, HOLD_FOR * 2), "Wait(\"wrong");
    assert_says(BACKUP.decide(2, &[], None, seen, HOLD_FOR * 5 / 2), "Wait(\"a:1 doesn't answer");
}

#[test]
fn a_list_that_can_bootstrap_has_to_name_most_voters() {
    let listed =
        ["a", "b", "gone"].map(|name| (format!("{name}.example:1"), name.to_owned())).into();
    let mut members = Membership::default();
    for (name, node) in ["a", "b", "c", "learner", "d"].into_iter().zip(1..) {
        members.insert(NodeId(node), Member::test(name, name != "learner"));
        assert_eq!(short_list(&listed, &members).is_some(), name == "d");
    }
}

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
    stage: Stage,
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
        let ((disks, bootstrapped, stored), processes) = (Default::default(), vec![None; count]);
        let mut model = Self { rng, disks, listed: count, processes, bootstrapped, stored };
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
            true => Stage::Joined { cluster: key, has_log, has_leader: self.has_leader(key) },
            false => process.stage.clone(),
        };
        answer(place, self.processes[place].iter().map(|it| standing(node, stage(it))).collect())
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
                (self.disks[place], process) = (self.new_disk(), Process::default());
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
        let caller = self.running().find(|it| it.0 >= self.listed && it.1.has_log).map(|_| "x");
        let disk = &mut self.disks[place];
        if let Some(seed) = &mut disk.seed {
            let step;
            (step, process.stage) =
                seed.decide(disk.node, &answers, caller, &mut process.seen, process.uptime);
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
                    (self.disks[place].key, self.disks[place].is_bound) = (key, true);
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
        (disk.is_bound, disk.has_log) = (true, true);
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
        self.processes.iter_mut().flatten().for_each(|it| it.uptime += Duration::from_millis(10));
        let [from, to] = [(); 2].map(|()| self.rng.random_range(0..self.disks.len()));
        if self.rng.random_bool(0.9) { self.step(from) } else { self.link(from, to) }
    }
}

/// One machine loses its disk, or gets an earlier one back. The last machine may start late, and be
/// left out by an operator until then. Returns the number of first entries that were written.
fn play(seed: u64) -> usize {
    let mut rng = SmallRng::seed_from_u64(seed);
    let (count, late_until) = (rng.random_range(3..=5), rng.random_range(-1500..1500));
    let (fragile, kill_rate) = (rng.random_range(0..count), rng.random_range(0.0..0.02));
    let mut model = Model::new(rng, count);
    let (mut unmounted, loses_disks) = (model.new_disk(), !seed.is_multiple_of(4));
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
                process.without.extend(is_told.then(|| address(count - 1)));
            }
        }
        model.work();
        assert!(model.committed() <= 1, "two clusters");
    }
    model.processes.iter_mut().for_each(|process| _ = process.get_or_insert_default());
    (0..3000).for_each(|_| model.work());
    assert!(model.committed() <= 1, "two clusters");
    // Without a cluster, only a first entry that lacks its majority may be in the way.
    let has_logs = model.disks.iter().filter(|disk| disk.has_log).count();
    assert!(has_logs > 0 && (loses_disks || model.committed() == 1), "no cluster");
    model.bootstrapped.len()
}

/// An operator restores or empties nodes of a working cluster. A step takes 10 ms.
fn play_restore(seed: u64) {
    let mut model = Model::new(SmallRng::seed_from_u64(seed), 5);
    let (same, other) = (Some(BACKUP), Some(Restored { backup: 6, ..BACKUP }));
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
            let stage = model.disks[place].seed.map_or(Stage::Unwilling, |it| it.stage(0));
            *process =
                is_up.then(|| process.take().unwrap_or(Process { stage, ..Process::default() }));
        }
        model.work();
    }
    assert_eq!(model.bootstrapped.len() - 1, expected);
    assert!(expected == 0 || model.disks.iter().all(|it| it.is_bound && it.key as u64 == 5));
}

fn with_seeds<T>(count: u64, play: fn(u64) -> T) -> Vec<T> {
    let first = std::env::var("FUZZ_SEED").map_or(0, |it| it.parse::<u64>().unwrap());
    let play = |seed| {
        let played = std::panic::catch_unwind(|| play(seed));
        played.unwrap_or_else(|_| panic!("FUZZ_SEED={seed} cargo test --lib bootstraps_two"))
    };
    (first..first + count).map(play).collect()
}

#[test]
fn no_order_of_starts_kills_and_answers_bootstraps_two_clusters() {
    let repeated =
        with_seeds(500, play).into_iter().filter(|&bootstrapped| bootstrapped > 1).count();
    assert!(repeated > 10, "only {repeated} runs have lost a first entry and bootstrapped again");
}

#[test]
fn no_restore_and_no_emptied_list_bootstraps_two_clusters() {
    with_seeds(240, play_restore);
}

#[test]
fn a_restored_node_that_was_refused_does_not_bootstrap_when_the_cluster_falls_silent() {
    let mut seen = Sightings::default();
    let mut step = |restored: Restored, failure: fn(String) -> Failure, seconds| {
        let answer =
            Answer { address: "a".into(), nodes: Err(failure("no".into())), is_proved: false };
        restored.decide(1, &[answer], None, &mut seen, Duration::from_secs(seconds)).0
    };
    assert!(matches!(step(BACKUP, Failure::Refused, 0), Restoring::Wait(_)));
    assert!(matches!(step(BACKUP, Failure::Refused, 2), Restoring::Hold));
    let held = Restored { is_held: true, ..BACKUP };
    assert!(matches!(step(held, Failure::Silent, 60), Restoring::Wait(_)));
}
