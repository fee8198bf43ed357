//! The data that a release has written opens whole in this version.
//!
//! Each archive `released-COMMIT.tar.gz` has the data directories `n1` to `n3` of a cluster. Each
//! has a snapshot, and a journal that goes on behind it with writes or changes of members. Since
//! version 0.2 there is also a `backup`. The archives stand for the disks of users, so neither they
//! nor their [`Release`] may ever change.
//!
//! The nodes use real files, but no sockets, because the stored members have fixed ports. Their
//! clocks are simulated, so the deadlines in the data never pass.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use raftcache::format::{Format, Program};
use raftcache::group::{Config, Group, Input, Now, Run, RunEvent, Ticket};
use raftcache::raft::{self, ClusterId, Member, NodeId, Raft, Time};
use raftcache::request::{Answer, Call, Command, Key, Reply, Request, Ttl, Upgrade};
use raftcache::router::Router;
use raftcache::server::disk::{clock_file, evidence_file};
use raftcache::server::peer_auth::key_file::KeyFile;
use raftcache::storage::backup::{self, Founder, SEED};
use raftcache::storage::{self, JournalJob, JournalWorker};
use raftcache::wal::{self, Disk, Identity, SnapshotReader, StdDisk};
use tempfile::TempDir;

use crate::blocking::show;
use crate::together;

/// The contents of an archive.
struct Release {
    commit: &'static str,
    format: Format,
    /// Each database that has keys, with their number and their [digest](Nodes::digest).
    databases: [(u8, usize, &'static str); 3],
    /// The users besides `default`, with the hashes of their passwords. Each may only GET `k:*`.
    users: &'static [(&'static str, &'static str)],
}

const VERSION_0_1: Release = Release {
    commit: "d5b30b7",
    format: Format::V1,
    databases: [
        (0, 3463, "aafcbcbff72f66bd0afd9cfad2f0adb70a53a73e"),
        (1, 262, "697eb0254a4813fee5e8489fff0d527339cc5029"),
        (15, 262, "ba3d884af346ae373fc0fbaff8368199f6af1d01"),
    ],
    users: &[],
};

const VERSION_0_2: Release = Release {
    commit: "a436f22",
    format: Format::V2,
    databases: [
        (0, 3470, "d76346505bd662b9ea207519269c65628bd12056"),
        (1, 262, "697eb0254a4813fee5e8489fff0d527339cc5029"),
        (15, 262, "ba3d884af346ae373fc0fbaff8368199f6af1d01"),
    ],
    users: &[
        ("shop-early", "c22e9307690112abe780eaddfe7d35702ea16bd936eac95bb507dcf29f16106c"),
        ("shop-late", "ba4c26dc87d75f7cc4fb86f999ca86c35ace7521c95c46028a1e2e8b6a6d3203"),
    ],
};

/// The wall clocks at the first start: after the data was written, and before its first deadline.
const WALL_MS: u64 = 1_800_000_000_000;

thread_local! {
    /// The time since then. If a restart set the clocks back, the cluster would shift its deadlines.
    static ELAPSED_MS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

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

/// The nodes of an archive, with a network that loses nothing.
struct Nodes {
    nodes: BTreeMap<NodeId, Node>,
    now_ms: u64,
}

impl Nodes {
    fn start(dir: &Path, format: Format) -> Self {
        let nodes = ["n1", "n2", "n3"].map(|name| Node::open(&dir.join(name), format));
        Self::of(nodes.into())
    }

    fn of(nodes: BTreeMap<NodeId, Node>) -> Self {
        let mut started = Self { nodes, now_ms: 0 };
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
        ELAPSED_MS.set(ELAPSED_MS.get() + 1);
        let now = Now { time: Time::from_millis(self.now_ms), wall_ms: WALL_MS + ELAPSED_MS.get() };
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

    /// Checks that every node has this format, and exactly the keys and users that the release had.
    fn assert_whole(&mut self, release: &Release, format: Format) {
        for node in self.ids() {
            for (db, count, digest) in release.databases {
                let names = self.names(node, db);
                assert_eq!(names.len(), count, "database {db} of {node}");
                assert_eq!(self.digest(node, db, names), digest, "database {db} of {node}");
            }
            let fsm = self.nodes[&node].router.group().fsm();
            let keys = release.databases.iter().map(|&(_, count, _)| count as u64).sum();
            assert_eq!((fsm.keys(), fsm.format()), (keys, format), "{node}");
            assert_eq!(fsm.users().iter().len(), 1 + release.users.len());
            for (name, hash) in release.users {
                let user = fsm.users().find(name.as_bytes()).unwrap();
                let rules: Vec<_> = user.rules().iter().map(|rule| rule.to_word()).collect();
                let rules = String::from_utf8(rules.join(&b' ')).unwrap();
                assert_eq!(rules, format!("on #{hash} ~k:* resetchannels -@all +get"));
            }
        }
    }
}

fn unpack(commit: &str) -> TempDir {
    let (dir, root) = (tempfile::tempdir().unwrap(), env!("CARGO_MANIFEST_DIR"));
    let archive = format!("{root}/tests/replicas/released-{commit}.tar.gz");
    let tar = std::process::Command::new("tar").args(["-xf", &archive]).current_dir(&dir).status();
    assert!(tar.is_ok_and(|it| it.success()), "can't unpack {archive}: install tar and gzip");
    dir
}

#[test]
fn the_data_of_each_release_is_whole_before_and_after_the_upgrade() {
    for release in [VERSION_0_1, VERSION_0_2] {
        let (dir, from, to) = (unpack(release.commit), release.format, Format::NEWEST);
        Nodes::start(dir.path(), from).assert_whole(&release, from);

        let mut nodes = Nodes::start(dir.path(), from);
        nodes.assert_whole(&release, from);
        let reply = nodes.call(nodes.ids()[0], Request::Upgrade { check: false });
        assert_eq!(reply, Reply::Upgrade(Upgrade { from, to }));
        nodes.assert_whole(&release, to);
        drop(nodes);

        Nodes::start(dir.path(), to).assert_whole(&release, to);
    }
}

/// A node also starts without its clock note and its evidence, so the keys would not show their
/// loss.
#[test]
fn the_small_files_of_version_0_2_are_read() {
    let dir = unpack(VERSION_0_2.commit);
    for dir in ["n1", "n2", "n3"].map(|name| dir.path().join(name)) {
        let keys = KeyFile::load(&dir).unwrap().unwrap();
        assert!(keys.ring.is_demanded && keys.addresses.len() == 2, "{keys:?}");
        assert!(clock_file::load(&dir).is_some());
        assert_ne!(evidence_file::load(&dir).1, Default::default());
    }
}

/// Founds a cluster from the backup of an archive.
fn restore(dir: &TempDir) -> Nodes {
    let file = std::fs::File::open(dir.path().join("backup")).unwrap();
    let restored = dir.path().join("restored");
    let disk = StdDisk::open(&restored).unwrap();
    backup::plant(&disk, &mut backup::open(file, "backup").unwrap(), false, true).unwrap();
    let mut seed = SnapshotReader::of_file(disk.open(SEED).unwrap(), SEED.to_owned()).unwrap();
    let [name, peer_address, client_address] = ["new", "new:4001", "new:3001"].map(String::from);
    let founder = Founder {
        member: Member { name, peer_address, client_address, voter: true },
        users: Vec::new(),
        journal: wal::Config::new(NodeId(1), ClusterId(1)),
        now_ms: WALL_MS,
    };
    let (identity, _) = backup::found(&disk, &mut seed, founder).unwrap();
    identity.save(&disk).unwrap();
    drop(disk);
    Nodes::of([Node::open(&restored, identity.format)].into())
}

#[test]
fn a_backup_of_version_0_2_is_restored_whole() {
    restore(&unpack(VERSION_0_2.commit)).assert_whole(&VERSION_0_2, Format::NEWEST);
}

/// This archive has every type, small and large, in compressed snapshots and in the journal. Its
/// file `reads` has commands with the replies that Redis 8.8 gave after the same writes.
#[test]
fn the_data_and_the_backup_of_version_0_3_are_whole() {
    let dir = unpack("30a1028");
    let reads = std::fs::read_to_string(dir.path().join("reads")).unwrap();
    for mut nodes in [Nodes::start(dir.path(), Format::V3), restore(&dir)] {
        for node in nodes.ids() {
            assert_eq!(nodes.names(node, 0).len(), 838);
            for (line, expected) in reads.lines().map(|line| line.split_once(" => ").unwrap()) {
                let call = Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap();
                let answers = nodes.read(node, vec![Command::Call(call)]);
                let [Answer::Value(value)] = &answers[..] else { panic!("{answers:?}") };
                assert_eq!(show(&value.clone().unpacked().unwrap()), expected, "{line}");
            }
        }
    }
}
