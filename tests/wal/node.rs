//! A node without peers, with the real router, journal and snapshot files, on a simulated disk.

use std::collections::VecDeque;

use raftcache::raft::{self, ClusterId, Member, NodeId, Raft, Time};
use raftcache::replica::group::{self, Group, Input, Now, SnapshotJob, Ticket};
use raftcache::replica::router::Router;
use raftcache::replica::storage::{
    self, Founding, JournalFeed, JournalJob, JournalWorker, SnapshotConfig, SnapshotWorker,
};
use raftcache::request::{Answer, Command, Key, Reply, Request, Status};
use raftcache::util::format::{Format, Secret};
use raftcache::wal::{self, Disk, Identity, snapshot_file};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::faulty_disk::FaultyDisk;

pub const NODE: NodeId = NodeId(1);
pub const CLUSTER: ClusterId = ClusterId(1);
pub const SEGMENT_BYTES: u64 = 64 << 10;

/// The size of the values that [`Node::set`] writes.
pub const VALUE_BYTES: u64 = 2000;

/// A snapshot is never due by the size of the log.
pub const NEVER: u64 = u64::MAX;

pub fn wal_config() -> wal::Config {
    wal::Config {
        segment_bytes: SEGMENT_BYTES,
        reserve_bytes: SEGMENT_BYTES / 2,
        zeros_bytes: 0,
        window_bytes: 10_000,
        ..wal::Config::new(NODE, CLUSTER)
    }
}

pub fn member(name: &str) -> Member {
    let peer_address = format!("{name}:2");
    let client_address = format!("{name}:1");
    Member { name: name.to_owned(), peer_address, client_address, voter: true }
}

/// A value that can't be compressed.
pub fn value(seed: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES as usize];
    Xoshiro256PlusPlus::seed_from_u64(seed).fill(&mut value[..]);
    value
}

pub fn key(number: u64) -> Key {
    Key::new(format!("key{number}"))
}

pub struct Node {
    pub disk: FaultyDisk,
    pub router: Router,
    feed: JournalFeed,
    journal: JournalWorker<FaultyDisk>,
    snapshots: SnapshotWorker<FaultyDisk>,
    snapshot_jobs: VecDeque<SnapshotJob>,
    /// The milliseconds that one of these jobs takes.
    pub snapshot_job_ms: u64,
    /// Whether the node is told the free space. Without that, it fills its disk as version 0.6 does.
    pub knows_free_space: bool,
    inbox: Vec<Input>,
    pub now_ms: u64,
    requests: u64,
}

impl Node {
    /// Opens the directory, without taking a turn.
    pub fn open(disk: &FaultyDisk, snapshot_log_bytes: u64) -> Self {
        let mut identity = Identity::load(disk).unwrap().unwrap_or(Identity {
            node: NODE,
            cluster: Some(CLUSTER),
            founder: true,
            has_journal: false,
            name: "a".to_owned(),
            format: Format::V1,
        });
        let bootstrap = || Founding {
            member: member("a"),
            format: Format::NEWEST,
            secret: Secret(5),
            users: Vec::new(),
        };
        let opened = storage::open(disk, &mut identity, wal_config(), bootstrap).unwrap();

        let config = raft::Config { append_bytes: 10_000, ..raft::Config::new(NODE, 1) };
        let raft = Raft::new(config, opened.recovered, Time::ZERO);
        let config = group::Config {
            cluster: Some(CLUSTER),
            snapshot_log_bytes,
            snapshot_piece_keys: 16,
            ..group::Config::new("a", 1 << 30)
        };
        let group = Group::new(config, raft, opened.fsm, opened.newest_snapshot);

        let mut inbox = Vec::new();
        let mut journal = JournalWorker::new(opened.wal);
        journal.report_space(&mut |input| inbox.push(input));
        let chunks = SnapshotConfig { chunk_bytes: 10_000, ..SnapshotConfig::default() };
        Self {
            disk: disk.clone(),
            router: Router::new(group),
            feed: JournalFeed::default(),
            journal,
            snapshots: SnapshotWorker::with_config(disk.clone(), CLUSTER, chunks),
            snapshot_jobs: VecDeque::new(),
            snapshot_job_ms: 1,
            knows_free_space: true,
            inbox,
            now_ms: 0,
            requests: 0,
        }
    }

    /// Starts a new node on a disk of this size.
    pub fn on_disk_of(bytes: u64, snapshot_log_bytes: u64) -> Self {
        let disk = FaultyDisk::default();
        disk.set_capacity(Some(bytes));
        let mut node = Self::open(&disk, snapshot_log_bytes);
        node.run_ms(10);
        node
    }

    /// Starts a new node on a volume of this size, which has no other files.
    pub fn on_volume_of(bytes: u64) -> Self {
        let disk = FaultyDisk::default();
        disk.set_volume(Some(bytes));
        let mut node = Self::open(&disk, NEVER);
        node.run_ms(10);
        node
    }

    /// Lets the event loop and both disk threads work for a millisecond. Returns the replies.
    fn run_one_ms(&mut self) -> Vec<Reply> {
        self.now_ms += 1;
        for input in &mut self.inbox {
            if let Input::DiskUsage(usage) = input {
                usage.free_bytes = usage.free_bytes.filter(|_| self.knows_free_space);
            }
        }
        let now = Now { time: Time::from_millis(self.now_ms), wall_ms: (1 << 41) + self.now_ms };
        let mut effects = self.router.turn(self.inbox.drain(..), || now);
        assert_eq!(effects.fault, None);

        let mut report = |input| self.inbox.push(input);
        let accept = |job: JournalJob| self.journal.accept_job(job, &mut report).unwrap();
        self.feed.take_jobs(&mut effects, accept);
        if self.now_ms.is_multiple_of(200) {
            self.journal.do_idle_work().unwrap();
            self.journal.report_usage(&mut report);
        }
        self.journal.flush(&mut report).unwrap();

        self.snapshot_jobs.extend(effects.snapshots);
        if self.now_ms.is_multiple_of(self.snapshot_job_ms)
            && let Some(job) = self.snapshot_jobs.pop_front()
        {
            self.snapshots.run_job(job, &mut |done| report(Input::Snapshot(done))).unwrap();
        }
        effects.replies.drain(..).map(|(_, reply)| reply).collect()
    }

    pub fn measure_disk(&mut self) {
        self.journal.report_usage(&mut |input| self.inbox.push(input));
    }

    pub fn run_ms(&mut self, ms: u64) {
        for _ in 0..ms {
            self.run_one_ms();
        }
    }

    pub fn call(&mut self, request: Request) -> Reply {
        self.pipeline(vec![request]).remove(0)
    }

    /// Hands the node all these requests in one turn, and waits for their replies.
    pub fn pipeline(&mut self, requests: Vec<Request>) -> Vec<Reply> {
        let count = requests.len();
        for request in requests {
            self.requests += 1;
            let ticket = Ticket { connection: 1, number: self.requests };
            self.inbox.push(Input::Request { ticket, request, auth: Default::default() });
        }

        let deadline_ms = self.now_ms + 20_000;
        let mut replies = Vec::new();
        while replies.len() < count {
            assert!(self.now_ms < deadline_ms, "a reply is missing after 20 s");
            replies.extend(self.run_one_ms());
        }
        replies
    }

    /// Writes the value with this seed, in a batch of its own.
    pub fn try_set(&mut self, number: u64, seed: u64) -> Result<(), Reply> {
        match self.call(Request::run(Command::set(key(number), value(seed)))) {
            Reply::Answers(_) => Ok(()),
            refusal => Err(refusal),
        }
    }

    #[track_caller]
    pub fn set(&mut self, number: u64, seed: u64) {
        assert_eq!(self.try_set(number, seed), Ok(()), "write {seed}: {:?}", self.disk.list());
    }

    pub fn get(&mut self, number: u64) -> Option<Vec<u8>> {
        match self.call(Request::run(Command::Get(key(number)))) {
            Reply::Answers(answers) => match &answers[0] {
                Answer::Item(item) => item.as_ref().map(|item| item.value.to_vec()),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    pub fn status(&mut self) -> Status {
        match self.call(Request::Status) {
            Reply::Status(status) => Status::clone(&status),
            other => panic!("{other:?}"),
        }
    }

    pub fn snapshots_written(&self) -> u64 {
        self.router.counts().snapshots_written
    }

    /// The names of the complete snapshot files, the newest last.
    pub fn snapshot_files(&self) -> Vec<String> {
        let mut names = self.disk.list().unwrap();
        names.retain(|name| snapshot_file::id(name).is_some());
        names
    }

    /// Lets another program take the disk, except for these bytes.
    pub fn leave_free(&self, bytes: u64) {
        self.disk.set_capacity(Some(self.disk.used_bytes() + bytes));
    }
}
