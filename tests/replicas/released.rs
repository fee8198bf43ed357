//! The data that a release has written opens whole in this version.
//!
//! `released-d5b30b7.tar.gz` has the data directories `n1` to `n3` of a cluster of version 0.1.
//! Each has a snapshot, and a journal that goes on behind it with writes and changes of members.
//! The archive stands for the disks of users, so neither it nor [`DATABASES`] may ever change.
//!
//! The nodes use real files, but no sockets, because the stored members have fixed ports. Their
//! clocks are simulated, so the deadlines in the data never pass.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use raftcache::format::{Format, Program};
use raftcache::group::{Config, Group, Input, Now, Run, RunEvent, Ticket};
use raftcache::raft::{self, NodeId, Raft, Time};
use raftcache::request::{Answer, Command, Key, Reply, Request, Ttl, Upgrade};
use raftcache::router::Router;
use raftcache::storage::{self, JournalJob, JournalWorker};
use raftcache::wal::{self, Identity, StdDisk};

use crate::together;

const ARCHIVE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/replicas/released-d5b30b7.tar.gz");

/// Each database that has keys, with their number and their [digest](Nodes::digest).
const DATABASES: [(u8, usize, &str); 3] = [
    (0, 3463, "aafcbcbff72f66bd0afd9cfad2f0adb70a53a73e"),
    (1, 262, "697eb0254a4813fee5e8489fff0d527339cc5029"),
    (15, 262, "ba3d884af346ae373fc0fbaff8368199f6af1d01"),
];

/// The wall clocks at each start: after the data was written, and before its first deadline.
const WALL_MS: u64 = 1_800_000_000_000;

/// The run of every process. No test here has two of one node.
const RUN: Run = Run(1);

struct Node {
    router: Router,
    journal: JournalWorker<StdDisk>,
    inbox: Vec<Input>,
}

impl Node {
    /// Opens a data directory, which has to be marked with this format.
    fn open(dir: &Path, format: Format) -> (NodeId, Self) {
        let disk = StdDisk::open(dir).unwrap();
        let mut identity = Identity::load(&disk).unwrap().unwrap();
        assert_eq!(identity.format, format);
        let (id, cluster) = (identity.node, identity.cluster);
        let sizes =
            wal::Config { segment_bytes: 1 << 20, ..wal::Config::new(id, cluster.unwrap()) };
        let opened =
            storage::open(&disk, &mut identity, sizes, || panic!("the journal is empty")).unwrap();
        // The journal is complete, so the keys alone would not show that the snapshot was skipped.
        assert!(opened.newest_snapshot.is_some(), "the snapshot can't be read");
        let raft = Raft::new(raft::Config::new(id, id.0 as u64), opened.recovered, Time::ZERO);
        let config = Config { cluster, run: RUN, ..Config::new(identity.name, 1 << 30) };
        let router = Router::new(Group::new(config, raft, opened.fsm, opened.newest_snapshot));
        (id, Self { router, journal: JournalWorker::new(opened.wal), inbox: Vec::new() })
    }
}

/// The three nodes of the archive, with a network that loses nothing.
struct Nodes {
    nodes: BTreeMap<NodeId, Node>,
    now_ms: u64,
}

impl Nodes {
    fn start(dir: &Path, format: Format) -> Self {
        let nodes = ["n1", "n2", "n3"].map(|name| Node::open(&dir.join(name), format));
        let mut started = Self { nodes: nodes.into(), now_ms: 0 };
        let ids = started.ids();
        for (id, node) in &mut started.nodes {
            for &peer in ids.iter().filter(|&peer| peer != id) {
                node.inbox.push(Input::PeerConnected(peer, Program::current()));
                node.inbox.push(Input::Run(peer, RunEvent::Connected(RUN)));
            }
        }
        started
    }

    fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Gives each node a turn, and returns the reply to a client if there is one.
    fn run_one_ms(&mut self) -> Option<Reply> {
        self.now_ms += 1;
        let now = Now { time: Time::from_millis(self.now_ms), wall_ms: WALL_MS + self.now_ms };
        let mut replies = Vec::new();
        for from in self.ids() {
            let Node { router, journal, inbox } = self.nodes.get_mut(&from).unwrap();
            let effects = router.turn(inbox.drain(..), || now);
            assert_eq!(effects.fault, None);
            let mut report = |input| inbox.push(input);
            let fetches = effects.fetch.into_iter().map(JournalJob::Fetch);
            for job in effects.write.into_iter().map(JournalJob::Write).chain(fetches) {
                journal.accept_job(job, &mut report).unwrap();
            }
            journal.flush(&mut report).unwrap();
            for (to, message) in effects.messages {
                // The log also names a fourth member, which was removed.
                if let Some(node) = self.nodes.get_mut(&to) {
                    node.inbox.push(Input::Peer { from, message });
                }
            }
            replies.extend(effects.replies);
        }
        replies.pop().map(|(_, reply)| reply)
    }

    fn call(&mut self, node: NodeId, request: Request) -> Reply {
        let ticket = Ticket { connection: 1, number: self.now_ms };
        self.nodes.get_mut(&node).unwrap().inbox.push(Input::Request {
            ticket,
            request,
            claim: Default::default(),
        });
        (0..20_000).find_map(|_| self.run_one_ms()).expect("a reply within 20 s")
    }

    fn read(&mut self, node: NodeId, commands: Vec<Command>) -> Vec<Answer> {
        match self.call(node, together(commands)) {
            Reply::Answers(answers) => answers.to_vec(),
            other => panic!("{other:?}"),
        }
    }

    fn names(&mut self, node: NodeId, db: u8) -> BTreeSet<Bytes> {
        let (mut all, mut cursor) = (BTreeSet::new(), 0);
        loop {
            let scan = Command::Scan { db, cursor, count: 1000, pattern: None };
            let answers = self.read(node, vec![scan]);
            let [Answer::Names { cursor: next, names }] = &answers[..] else {
                panic!("{answers:?}")
            };
            all.extend(names.iter().cloned());
            cursor = *next;
            if cursor == 0 {
                return all;
            }
        }
    }

    /// The SHA-1 of these keys in the order of their names. Each one adds the line
    /// `length of name, length of value, deadline or 0`, its name, and its value.
    fn digest(&mut self, node: NodeId, db: u8, names: BTreeSet<Bytes>) -> String {
        let mut sha = sha1_smol::Sha1::new();
        for name in names {
            let key = Key { db, name: name.clone() };
            let answers = self.read(node, vec![Command::Get(key.clone()), Command::Deadline(key)]);
            let (value, deadline_ms) = match &answers[..] {
                [Answer::Item(Some(item)), Answer::Ttl(Ttl::Never)] => (&item.value, 0),
                [Answer::Item(Some(item)), Answer::Ttl(Ttl::Ms(at))] => (&item.value, *at),
                other => panic!("{name:?}: {other:?}"),
            };
            sha.update(format!("{}, {}, {deadline_ms}\n", name.len(), value.len()).as_bytes());
            sha.update(&name);
            sha.update(value);
        }
        sha.digest().to_string()
    }

    /// Checks that every node has this format, and exactly the keys that the release had.
    fn assert_whole(&mut self, format: Format) {
        for node in self.ids() {
            for (db, count, digest) in DATABASES {
                let names = self.names(node, db);
                assert_eq!(names.len(), count, "database {db} of {node}");
                assert_eq!(self.digest(node, db, names), digest, "database {db} of {node}");
            }
            let fsm = self.nodes[&node].router.group().fsm();
            let keys = DATABASES.iter().map(|&(_, count, _)| count as u64).sum();
            assert_eq!((fsm.keys(), fsm.format()), (keys, format), "{node}");
        }
    }
}

#[test]
fn the_data_of_the_first_release_is_whole_before_and_after_the_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    let tar = std::process::Command::new("tar").args(["-xf", ARCHIVE]).current_dir(&dir).status();
    assert!(tar.is_ok_and(|it| it.success()), "can't unpack {ARCHIVE}: install tar and gzip");
    let (from, to) = (Format::V1, Format::NEWEST);
    Nodes::start(dir.path(), from).assert_whole(from);

    let mut nodes = Nodes::start(dir.path(), from);
    nodes.assert_whole(from);
    let reply = nodes.call(nodes.ids()[0], Request::Upgrade { check: false });
    assert_eq!(reply, Reply::Upgrade(Upgrade { from, to }));
    nodes.assert_whole(to);
    drop(nodes);

    Nodes::start(dir.path(), to).assert_whole(to);
}
