//! A whole shard is rolled back to an old copy of its disks, or is restored from one, and is
//! relinked.
//!
//! Keys in all parts of the slots have one value when the copy is made, and another when it is used.
//! Slots move in between. The shard loses its own later writes, but no other shard may lose any, and
//! no client may get an old value of a slot that has left the shard.

use raftcache::raft::{ClusterId, NodeId};
use raftcache::replica::group::AcknowledgedIndexes;
use raftcache::replica::storage::backup::{self, InitialMember, SEED};
use raftcache::request::shards::relink::{Candidate, find_strangers, renewed};
use raftcache::request::shards::{Details, SLOTS, ShardId, Slots, slot_of};
use raftcache::request::{Answer, Command, Item, Key, Request};
use raftcache::wal::{Disk, Identity, SnapshotReader};
use rand::seq::IteratorRandom;

use super::*;
use crate::faulty_disk::{Crash, FaultyDisk};
use crate::node::{Machine, wal_config};

/// The connection on which the operator waits for each reply.
pub(super) const CONSOLE: u64 = 3;

/// The number of keys that show what was lost.
const MARKERS: usize = 24;

/// The time within which the shards have to notice an old copy.
const NOTICED_WITHIN_US: u64 = 8 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disaster {
    /// All machines get their old disks back, so the shard keeps its id.
    RolledBack,
    /// One old disk becomes the seed of a new cluster.
    Restored,
}

/// The disks of all machines of a shard at one moment.
pub struct Copy {
    volumes: Vec<(FaultyDisk, Option<(NodeId, AcknowledgedIndexes)>)>,
    leader: usize,
    slots: Slots,
}

/// One key in each equal part of the slots.
fn markers() -> impl Iterator<Item = Key> {
    (0..MARKERS).map(|part| {
        let mut names = (0..).map(|number| format!("marker{number}"));
        Key::new(names.find(|name| slot_of(name.as_bytes()) * MARKERS / SLOTS == part).unwrap())
    })
}

impl World {
    /// Lets a disaster strike one shard of a healthy cluster.
    pub fn have_disaster(&mut self, disaster: Disaster) {
        self.shards.wanted.insert(1);
        self.wait_for_balance();

        let listed = [0].into_iter().chain(self.shards.wanted.iter().copied());
        let victim = listed.choose(&mut self.rng).unwrap();
        let changed = (1..self.plan.shards).filter(|&shard| shard != victim).choose(&mut self.rng);
        self.strike(disaster, victim, changed);
    }

    /// Copies the shard `victim`, adds or removes the shard `changed`, and goes back to the copy.
    /// Returns the disks that the victim had before that.
    pub fn strike(&mut self, disaster: Disaster, victim: usize, changed: Option<usize>) -> Copy {
        self.trace
            .log(self.now, || format!("{disaster:?} s{victim}, after a change of {changed:?}"));
        self.write_markers("old");
        let copy = self.copy_disks(victim);

        if let Some(shard) = changed {
            self.shards.toggle_wanted(shard);
        }
        self.wait_for_balance();
        let highest_version = self.write_markers("new");
        let last = self.copy_disks(victim);
        let mut listed = vec![0];
        listed.extend(&self.shards.wanted);

        self.shards.is_in_disaster = true;
        self.in_shard(victim, |world| match disaster {
            Disaster::RolledBack => world.roll_back(&copy),
            Disaster::Restored => world.restore(&copy),
        });
        self.pass(NOTICED_WITHIN_US);

        self.check_owners();
        let kept = copy.slots.within(&last.slots);
        for &shard in &listed {
            self.check_markers(shard, |slot, read| match read {
                Err(()) => true,
                Ok(value) => value == Some(if kept.has(slot) { "old" } else { "new" }),
            });
        }

        self.relink();
        self.check_owners();
        self.shards.is_in_disaster = false;
        self.wait_for_balance();

        // A shard that has left since the copy can't tell where its slots went.
        let are_moves_known = victim > 0 || listed.len() > 1;
        self.check_markers(0, |slot, read| match read {
            Ok(value) if kept.has(slot) => value == Some("old"),
            Ok(value) if last.slots.has(slot) => value.is_none(),
            Ok(value) => value == Some("new") || !are_moves_known,
            Err(()) => false,
        });
        let version = self.write_marker(markers().next().unwrap(), "last");
        assert!(version > highest_version, "a version has gone back");

        self.trace.count(if disaster == Disaster::RolledBack {
            "shards rolled back"
        } else {
            "shards restored"
        });
        last
    }

    /// Sends a request to a shard's leader, and waits for the reply.
    pub fn ask(&mut self, shard: usize, request: impl Into<Request>) -> Reply {
        let before = self.shard;
        self.enter(shard);
        self.wait_for("a leader", TIMEOUT_US, |world| world.leader().is_some());

        let ticket = Ticket { connection: CONSOLE, number: self.next_number() };
        let input = Input::Request { ticket, request: request.into(), auth: self.usual_claim() };
        self.input(self.leader().unwrap(), input);

        self.wait_for("a reply", TIMEOUT_US, |world| world.shards.answers.contains_key(&ticket));
        self.enter(before);
        self.shards.answers.remove(&ticket).unwrap()
    }

    pub fn console_reply(&mut self, ticket: Ticket, reply: &Reply) {
        if ticket.connection == CONSOLE {
            self.shards.answers.insert(ticket, reply.clone());
        }
    }

    /// Sends a request until it has answers. A leader may change even without faults.
    pub fn insist(&mut self, shard: usize, request: impl Into<Request>) -> Vec<Answer> {
        let request: Request = request.into();
        let until = self.now + TIMEOUT_US;
        loop {
            match self.ask(shard, request.clone()) {
                Reply::Answers(answers) => return answers,
                reply => assert!(self.now < until, "s{shard} says {reply:?} to {request:?}"),
            }
            self.pass(100 * MS);
        }
    }

    fn write_marker(&mut self, key: Key, value: &'static str) -> u64 {
        match self.insist(0, Request::run(Command::set(key, value)))[..] {
            [Answer::Stored { version }] => version,
            ref other => panic!("a SET got {other:?}"),
        }
    }

    /// Returns the highest version.
    fn write_markers(&mut self, value: &'static str) -> u64 {
        markers().map(|key| self.write_marker(key, value)).max().unwrap()
    }

    /// Reads each marker at a shard, and shows its slot and its value or an error to `is_right`.
    fn check_markers(
        &mut self,
        shard: usize,
        is_right: impl Fn(usize, Result<Option<&str>, ()>) -> bool,
    ) {
        for key in markers() {
            let slot = slot_of(&key.name);
            let request = Request::run(Command::Get(key));
            let reply = match self.shards.is_in_disaster {
                true => self.ask(shard, request),
                false => Reply::Answers(self.insist(shard, request)),
            };

            let read = match &reply {
                Reply::Answers(answers) => Ok(match &answers[0] {
                    Answer::Item(Some(Item { value, .. })) => Some(str::from_utf8(value).unwrap()),
                    _ => None,
                }),
                _ => Err(()),
            };
            assert!(is_right(slot, read), "s{shard} says {reply:?} about slot {slot}");
        }
    }

    /// Checks that no two shards serve one slot. A restored shard serves none before it is relinked.
    pub fn check_owners(&mut self) {
        let mut served = Slots::default();
        for shard in 0..self.plan.shards {
            self.in_shard(shard, |world| {
                let Some(leader) = world.leader() else { return };
                let process = world.machines[leader].process.as_ref().unwrap();
                let own = process.router.group().fsm().shard_state();
                let own = own.filter(|own| process.identity.cluster == Some(ClusterId(own.id)));
                let slots = own.map(|own| own.served()).unwrap_or_default();
                assert!(
                    slots.within(&served).is_empty(),
                    "s{shard} serves slots of another: {own:?}"
                );
                served = served.with(&slots);
            });
        }
    }

    pub fn copy_disks(&mut self, shard: usize) -> Copy {
        self.enter(shard);
        self.wait_until_healthy();

        let volume =
            |machine: &Machine| (machine.disk.crash(Crash::Killed), machine.acknowledged.clone());
        let committed = self.shards.committed.get(&shard);
        let copy = Copy {
            volumes: self.machines.iter().map(volume).collect(),
            leader: self.leader().unwrap(),
            slots: committed.map(|(_, shard_state)| shard_state.slots.clone()).unwrap_or_default(),
        };
        self.enter(0);
        copy
    }

    /// Stops all machines of the present shard, forgets its history, and starts them a moment later.
    fn begin_anew(&mut self) {
        for machine in 0..self.machines.len() {
            self.crash(machine, Crash::Killed);
            self.machines[machine].silent_up_to = self.machines[machine].epoch;
            self.after(100 * MS, Event::Start { machine });
        }

        *self.invariants = Default::default();
        self.invariants.logs.has_gap = true;
        self.shards.committed.remove(&self.shard);
        self.oracle.log.note_loss(self.shard);
    }

    pub fn roll_back(&mut self, copy: &Copy) {
        self.begin_anew();
        for (machine, (disk, acknowledged)) in self.machines.iter_mut().zip(&copy.volumes) {
            machine.disk = disk.image(disk.operations(), Crash::Killed);
            machine.acknowledged.clone_from(acknowledged);
        }
        self.pass(SECOND);
        self.wait_until_healthy();
    }

    fn restore(&mut self, copy: &Copy) {
        self.begin_anew();
        // A restored cluster has the newest format.
        self.rollout.is_proposed = true;
        let (source, _) = &copy.volumes[copy.leader];
        let old = Identity::load(source).unwrap().unwrap();
        backup::plant_journal(source, wal_config(&self.plan, &old, old.cluster.unwrap())).unwrap();
        let file = source.content(SEED).unwrap();

        for machine in &mut self.machines {
            machine.disk = FaultyDisk::default();
            machine.bootstraps = false;
            machine.rebuild = false;
        }

        let new = Identity { node: NodeId(self.rng.random()), ..old };
        let journal = wal_config(&self.plan, &new, ClusterId(self.rng.random()));
        let machine = &self.machines[copy.leader];
        let mut reader = backup::open(&file[..], SEED).unwrap();
        let is_copy = true;
        let keeps_users = true;
        backup::plant(&machine.disk, &mut reader, is_copy, keeps_users).unwrap();

        let member = machine.as_voter();
        let now_ms = machine.clock.read(self.now).wall_ms;
        let disk = &machine.disk;
        let mut seed = SnapshotReader::of_file(disk.open(SEED).unwrap(), disk.path(SEED)).unwrap();
        let initial_member = InitialMember { member, users: Vec::new(), journal, now_ms };
        let (identity, _) = backup::found(disk, &mut seed, initial_member).unwrap();
        identity.save(disk).unwrap();

        self.pass(SECOND);
        self.wait_until_healthy();
    }

    /// Restores a cluster from a copy. If it is a shard, the operator then relinks it.
    pub fn restore_and_relink(&mut self, victim: usize, copy: &Copy) {
        self.shards.is_in_disaster = true;
        self.in_shard(victim, |world| world.restore(copy));
        if self.plan.has_shards() {
            self.relink();
        }
        self.shards.is_in_disaster = false;
    }

    fn describe(&mut self, shard: usize) -> Candidate {
        let report: Report = result_of(&self.insist(shard, Order::Report)).unwrap();
        let details: Details = result_of(&self.insist(shard, Order::Details)).unwrap();
        Candidate::new(report, details)
    }

    /// Does what `cachecli shards relink --force` does with the shards of the newest map.
    pub fn relink(&mut self) {
        let all = Vec::from_iter((0..self.plan.shards).map(|shard| self.describe(shard)));
        let newest = all.iter().map(Candidate::map).max_by_key(|map| (map.moved_at, map.revision));
        let names = Vec::from_iter(newest.unwrap().shards.into_iter().map(|shard| shard.name));
        let is_named = |&shard: &usize| names.iter().any(|name| name == all[shard].name());
        let named = Vec::from_iter((0..all.len()).filter(is_named));
        let chosen = Vec::from_iter(named.iter().map(|&shard| all[shard].clone()));
        assert!(find_strangers(&chosen).is_none(), "the shards of one cluster look foreign");

        for (&shard, candidate) in named.iter().zip(&chosen) {
            let is_new = false;
            self.insist(shard, candidate.link(all[0].shard(), all[0].report().index, is_new));
        }
        let linked = Vec::from_iter(named.iter().map(|&shard| self.describe(shard)));

        let moved_at = self.renew_map(&linked);

        let ids = Vec::<ShardId>::from_iter(linked.iter().map(Candidate::id));
        self.wait_for("the map of relink", TIMEOUT_US, |world| {
            named.iter().zip(&ids).all(|(shard, &id)| {
                let known = world.shards.committed.get(shard);
                known.is_some_and(|(_, own)| own.id == id && own.map.moved_at >= moved_at)
            })
        });
    }

    /// Gives the first shard a new map of the linked shards, and returns the map's `moved_at`.
    fn renew_map(&mut self, linked: &[Candidate]) -> u64 {
        for _ in 0..10 {
            let current = self.describe(0).map();
            let is_forced = true;
            let mut map = renewed(&current, linked, is_forced).unwrap();
            map.revision += 1;
            let moved_at = map.moved_at;

            let reply = self.ask(0, Change::Map(current.revision, map));
            if matches!(reply, Reply::Answers(_)) {
                return moved_at;
            }
        }
        panic!("the first shard refuses the new map");
    }
}
