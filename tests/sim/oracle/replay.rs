//! Applies the committed log to the oracle's own state machines, a whole entry at a time.

use std::collections::BTreeMap;

use raftcache::fsm::{Fsm, Limits, Proposal};
use raftcache::raft::{Entry, Payload};
use raftcache::replica::storage;
use raftcache::request::event::Event;
use raftcache::request::{DATABASES, Key, Reply};
use raftcache::wal::{self, Identity};

use super::committed::{Change, CommittedLog, Step};
use crate::faulty_disk::{Crash, FaultyDisk};

/// The result of one step of the replay.
#[derive(Default)]
pub struct Applied {
    /// The reply of its entry; `None` if that has no command.
    pub reply: Option<Reply>,
    /// The keys that it has stored, and those that it has removed.
    pub stored: Vec<Key>,
    pub removed: Vec<Key>,
    /// Whether it may have changed keys that these lists don't name, as a flush does.
    pub changes_other_keys: bool,
}

impl Applied {
    /// Takes the record of a state machine that listens to its changes.
    pub fn take_from(fsm: &mut Fsm, reply: Option<Reply>) -> Self {
        let mut applied = Self { reply, ..Self::default() };
        for event in fsm.take_events() {
            match event {
                Event::Changed(key) if key.db < DATABASES => applied.stored.push(key),
                Event::Removed(key) if key.db < DATABASES => applied.removed.push(key),
                Event::Flushed(_) | Event::SlotsArrived(_) => applied.changes_other_keys = true,
                _ => {}
            }
        }
        applied
    }

    /// Whether the step may have changed one of these keys. An empty list stands for all keys.
    pub fn changes_any(&self, keys: &[&Key]) -> bool {
        let mut changed = self.stored.iter().chain(&self.removed);
        self.changes_other_keys || changed.any(|key| keys.is_empty() || keys.contains(&key))
    }
}

/// The states of all shards after some steps of the log.
pub struct Replay<'a> {
    log: &'a [Step],
    /// The number of steps that are applied.
    pub steps: usize,
    states: BTreeMap<usize, Fsm>,
}

/// The proposal of a step, if it is an entry with a command.
fn proposal_of(step: &Step) -> Option<Proposal> {
    let Change::Entry(Entry { payload: Payload::Command(command), .. }) = &step.change else {
        return None;
    };
    Some(Proposal::decode(command.clone()).unwrap())
}

fn load_snapshot(disk: &FaultyDisk, config: &wal::Config) -> Fsm {
    let disk = disk.crash(Crash::Killed);
    let mut identity = Identity::load(&disk).unwrap().unwrap();
    let bootstrap = || unreachable!("the disk has a snapshot");
    storage::open(&disk, &mut identity, config.clone(), bootstrap).unwrap().fsm
}

impl<'a> Replay<'a> {
    pub fn new(log: &'a CommittedLog) -> Self {
        Self { log: &log.steps, steps: 0, states: BTreeMap::new() }
    }

    pub fn is_at_end(&self) -> bool {
        self.steps == self.log.len()
    }

    /// The proposal of the next step, if it has one, with the state to which it will be applied.
    pub fn next_proposal(&self) -> Option<(Proposal, &Fsm)> {
        let step = &self.log[self.steps];
        Some((proposal_of(step)?, self.states.get(&step.shard)?))
    }

    /// The state of the shard to which the last step was applied.
    pub fn last_state(&self) -> &Fsm {
        &self.states[&self.log[self.steps - 1].shard]
    }

    /// The stamp of a shard's next entry with a command, if that is among the first `steps`.
    pub fn next_stamp_ms(&self, shard: usize, steps: usize) -> Option<u64> {
        let own = self.log[self.steps..steps].iter().filter(|step| step.shard == shard);
        own.filter_map(proposal_of).map(|proposal| proposal.stamp_ms).next()
    }

    /// The shards that serve a slot, with their states. There are none while the slot moves, and two
    /// only after a shard was rolled back. `None` stands for the data of the first shard.
    pub fn serving(&self, slot: Option<usize>) -> impl Iterator<Item = (usize, &Fsm)> {
        let serves = move |&(shard, fsm): &(usize, &Fsm)| match (fsm.shard_state(), slot) {
            (Some(own), Some(slot)) => own.serves(slot),
            _ => shard == 0,
        };
        self.states.iter().map(|(&shard, fsm)| (shard, fsm)).filter(serves)
    }

    /// Applies the next step.
    pub fn advance(&mut self) -> Applied {
        let step = &self.log[self.steps];
        self.steps += 1;

        let empty = || Fsm::new(Limits::default());
        let fsm = self.states.entry(step.shard).or_insert_with(empty);
        let entry = match &step.change {
            Change::Entry(entry) => entry,
            Change::Snapshot { disk, config } => {
                *fsm = load_snapshot(disk, config);
                return Applied { changes_other_keys: true, ..Applied::default() };
            }
            Change::Loss => {
                *fsm = empty();
                return Applied { changes_other_keys: true, ..Applied::default() };
            }
        };

        let index = entry.id.index.0;
        let served_before = fsm.shard_state().cloned();
        let mut reply = None;
        fsm.listen(true);
        match (&entry.payload, proposal_of(step)) {
            (_, Some(proposal)) => reply = Some(fsm.apply(index, &proposal)),
            (Payload::Format { format, secret }, _) => fsm.apply_format(index, *format, *secret),
            _ => fsm.apply_non_command(index),
        }

        let mut applied = Applied::take_from(fsm, reply);
        applied.changes_other_keys |= fsm.shard_state() != served_before.as_ref();
        applied
    }
}
