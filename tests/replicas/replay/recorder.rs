//! Writes a log with its state hashes. It encodes the entries itself, so it needs no cluster that
//! runs their format.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use raftcache::fsm::{Action, Fsm, Limits, Proposal};
use raftcache::raft::{Entry, EntryId, Payload};
use raftcache::request::shards::Change;
use raftcache::request::{Batch, Call, Command, Reply, SessionStamp};
use raftcache::util::format::{Format, Secret};

use super::{MEMBERSHIP_HASH, apply};

/// The log time of the first section. Each further one is a second later.
const START_MS: u64 = 1_800_000_000_000;

/// A log that is being written, and the state that it leads to.
pub struct Recorder {
    fsm: Fsm,
    /// The finished sections.
    bytes: Vec<u8>,
    /// The entries of the open section.
    entries: Vec<Entry>,
    stamp_ms: u64,
    /// The last write of [`Recorder::run`].
    last_write: Option<SessionStamp>,
}

impl Recorder {
    pub fn new() -> Self {
        Self {
            fsm: Fsm::new(Limits::default()),
            bytes: Vec::new(),
            entries: Vec::new(),
            stamp_ms: START_MS,
            last_write: None,
        }
    }

    /// Runs a script, and writes its log to a new file.
    pub fn record(path: &Path, script: fn(&mut Self)) {
        let mut recorder = Self::new();
        script(&mut recorder);
        recorder.end_section();

        let mut file = GzEncoder::new(File::create_new(path).unwrap(), Compression::best());
        file.write_all(&recorder.bytes).unwrap();
        file.finish().unwrap();
    }

    /// Appends the first entries of a cluster with this format.
    pub fn bootstrap(&mut self, format: Format) {
        self.append(Payload::Noop);
        if format != Format::V1 {
            self.append(Payload::Format { format, secret: Some(Secret(0x5ec2e7)) });
        }
    }

    /// Ends the section, and raises the format.
    pub fn raise(&mut self, format: Format) {
        self.end_section();
        self.append(Payload::Format { format, secret: None });
    }

    /// Runs the same operations in the format before `first`, and again after a raise to `first`.
    pub fn around(&mut self, first: Format, operations: impl Fn(&mut Self)) {
        self.bootstrap(Format(first.0 - 1));
        operations(self);
        self.raise(first);
        operations(self);
    }

    /// Stores the state hash, so that later entries can't hide a difference.
    pub fn end_section(&mut self) {
        self.bytes.extend((self.entries.len() as u32).to_le_bytes());
        for entry in self.entries.drain(..) {
            entry.encode(&mut self.bytes);
        }
        self.bytes.extend(self.fsm.state_hash(MEMBERSHIP_HASH).to_le_bytes());
        self.stamp_ms += 1000;
    }

    /// Appends an entry with this action.
    pub fn propose(&mut self, action: Action) -> Reply {
        let proposal = Proposal { stamp_ms: self.stamp_ms, action };
        self.append(Payload::Command(proposal.encode())).unwrap()
    }

    /// Appends a batch. It belongs to a session, so its reply counts for the state hash.
    pub fn run(&mut self, commands: Vec<Command>) -> Reply {
        let stamp = match self.last_write {
            Some(last) => SessionStamp { sequence: last.sequence + 1, ..last },
            None => SessionStamp { session: self.open_session(0), sequence: 1 },
        };
        self.last_write = Some(stamp);
        self.propose(Action::Run { batch: Batch::all(commands), session: Some(stamp) })
    }

    /// Appends a command of Redis, and prints its reply for the script's author to check. Spaces
    /// separate the arguments.
    pub fn call(&mut self, line: &str) {
        let args = Vec::from_iter(line.split(' '));
        let reply = self.run(vec![Command::Call(Call::parse(0, &args).unwrap())]);
        println!("{}: {line:.60} => {reply:?}", self.fsm.format());
    }

    /// Opens a session for the user with this id, and returns the session's id.
    pub fn open_session(&mut self, user: u64) -> u64 {
        match self.propose(Action::OpenSession(user)) {
            Reply::SessionOpened { session } => session,
            other => panic!("{other:?}"),
        }
    }

    /// Appends a change of the shard, and returns whether it was accepted.
    pub fn change_shard(&mut self, change: Change) -> bool {
        let reply = self.propose(Action::Shard(Box::new(change)));
        !matches!(reply, Reply::Error(..))
    }

    /// The state after the entries so far.
    pub fn fsm(&self) -> &Fsm {
        &self.fsm
    }

    fn append(&mut self, payload: Payload) -> Option<Reply> {
        let entry = Entry { id: EntryId::new(1, self.fsm.applied() + 1), payload };
        self.entries.push(entry.clone());
        apply(&mut self.fsm, entry)
    }
}
