//! Compares the state machine with a simple one on random logs, and tests the rules one by one.
//!
//! If a random test fails, it prints its seed. The same seed repeats the same run.

mod calls;
mod conditions;
mod demand;
mod edit;
mod forecast;
mod formats;
mod idempotent_ids;
mod import;
mod large;
mod memory;
mod operations;
mod oracle;
mod parts;
mod preview;
mod random;
mod retries;
mod scan;
mod snapshots;
mod time;
mod without_effect;

use bytes::Bytes;

use super::*;
use crate::fsm::execution::execute::Execution;
use crate::request::{
    Answer, Batch, Command, Condition, ErrorKind, Expiry, Failure, Item, Key, Reply, SessionStamp,
};
use crate::util::format::{Format, Secret};

/// A state machine and its log.
struct Node {
    fsm: Fsm,
    log: Vec<Proposal>,
}

impl Node {
    fn new() -> Self {
        Self::with(Limits::default())
    }

    /// A node in the newest format whose cluster was first written in format 1. So the versions of
    /// its keys and the ids of its sessions are the indexes of their entries.
    fn with(limits: Limits) -> Self {
        let mut fsm = Fsm::new(limits);
        fsm.format = Format::NEWEST;
        fsm.log_time_ms = 1;
        Self { fsm, log: Vec::new() }
    }

    /// A node that has applied nothing, and so has format 1.
    fn before_first_entry() -> Self {
        Self { fsm: Fsm::new(Limits::default()), log: Vec::new() }
    }

    fn apply(&mut self, stamp_ms: u64, action: Action) -> Reply {
        let proposal = Proposal { stamp_ms, action };
        self.log.push(proposal.clone());
        self.fsm.apply(self.fsm.applied() + 1, &proposal)
    }

    fn tick(&mut self, stamp_ms: u64) {
        assert_eq!(self.apply(stamp_ms, Action::Tick), Reply::Done);
    }

    fn run(&mut self, stamp_ms: u64, command: Command) -> Answer {
        let action = Action::Run { batch: Batch::of(command), session: None };
        one(self.apply(stamp_ms, action))
    }

    fn retry(&mut self, stamp_ms: u64, session: u64, sequence: u64, command: Command) -> Reply {
        let session = Some(SessionStamp { session, sequence });
        self.apply(stamp_ms, Action::Run { batch: Batch::of(command), session })
    }

    fn open(&mut self, stamp_ms: u64) -> u64 {
        match self.apply(stamp_ms, Action::OpenSession(0)) {
            Reply::SessionOpened { session } => session,
            reply => panic!("{reply:?}"),
        }
    }

    fn ask(&self, at_ms: u64, command: Command) -> Answer {
        one(self.fsm.query(&Batch::of(command), at_ms))
    }

    fn value(&self, name: &str) -> Option<Bytes> {
        match self.ask(0, Command::Get(Key::new(name.to_owned()))) {
            Answer::Item(item) => item.map(|item: Item| item.value),
            answer => panic!("{answer:?}"),
        }
    }
}

/// The state of a new cluster, whose first entry has set the newest format and a secret.
fn bootstrapped(limits: Limits) -> Fsm {
    let mut fsm = Fsm::new(limits);
    fsm.apply_format(1, Format::NEWEST, Some(Secret(7)));
    fsm
}

fn one(reply: Reply) -> Answer {
    match reply {
        Reply::Answers(mut answers) if answers.len() == 1 => answers.remove(0),
        reply => panic!("{reply:?}"),
    }
}

fn key(name: &str) -> Key {
    Key::new(name.to_owned())
}

fn set(name: &str, value: &str, expiry: Expiry) -> Command {
    set_if(name, value, expiry, Condition::Always)
}

fn set_if(name: &str, value: &str, expiry: Expiry, condition: Condition) -> Command {
    Command::Set { key: key(name), value: value.to_owned().into(), expiry, condition }
}

fn expire(name: &str, expiry: Expiry) -> Command {
    Command::Expire { key: key(name), expiry }
}

fn increment(name: &str, by: i64) -> Command {
    Command::Increment { key: key(name), by }
}

/// Returns the rest of the current snapshot, in pieces of about `budget` keys.
fn rest_of_snapshot(fsm: &mut Fsm, budget: usize) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    loop {
        match fsm.next_snapshot_piece(budget) {
            SnapshotProgress::Piece(piece) => {
                let mut bytes = Vec::new();
                piece.encode(&mut bytes);
                assert!(bytes.len() <= 1 << 20, "{}", bytes.len());
                pieces.push(bytes.into());
            }
            SnapshotProgress::Complete => return pieces,
            SnapshotProgress::Abandoned => panic!("abandoned"),
        }
    }
}

/// Limits with other limits on sessions than real nodes have.
fn sessions(sessions: SessionLimits) -> Limits {
    Limits { sessions, ..Limits::default() }
}

fn restore(head: &SnapshotHead, pieces: Vec<Bytes>, limits: Limits) -> Result<Fsm, RestoreError> {
    let mut bytes = Vec::new();
    head.encode(&mut bytes);
    let mut restore = Restore::new(bytes.into(), limits)?;
    for piece in pieces {
        restore.push(piece)?;
    }
    restore.finish()
}

/// Copies the state through a snapshot. This computes all totals and hashes again and compares
/// them.
fn copy(fsm: &mut Fsm) -> Fsm {
    let head = fsm.begin_snapshot();
    let pieces = rest_of_snapshot(fsm, 7);
    restore(&head, pieces, fsm.limits.clone()).expect("the running totals are right")
}

impl Fsm {
    /// Creates a state machine without entries, whose map has a second shard.
    pub(crate) fn one_of_two_shards() -> Self {
        use crate::types::slots::{Map, Shard, ShardState};

        let shards = [1, 2].map(|id| Shard { id, ..Shard::default() });
        let map = Map { shards: shards.into(), ..Map::default() };
        let mut fsm = Self::new(Limits::default());
        fsm.store.shard_state = Some(ShardState { id: 1, map, ..ShardState::default() }.into());
        fsm
    }
}
