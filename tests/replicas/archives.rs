//! Runs the nodes of an archive: the data directories `n1`, `n2` and so on that a release has written.
//!
//! The nodes use real files, but no sockets, because the stored members have fixed ports. Their
//! clocks are simulated, so the keys in the data never expire.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use raftcache::fsm::Fsm;
use raftcache::raft::{self, ClusterId, Message, NodeId, Raft, Time};
use raftcache::replica::group::{
    Config, Group, Input, Interpreter, Now, PeerMessage, Run, RunEvent, Ticket, Tunnel, TunnelEnd,
};
use raftcache::replica::router::Router;
use raftcache::replica::storage::history::{self, History, Moment};
use raftcache::replica::storage::{self, JournalFeed, JournalWorker};
use raftcache::request::shards::Map;
use raftcache::request::{
    Answer, Batch, Call, Command, Consistency, Key, Reply, Request, SessionStamp, Ttl, Upgrade,
};
use raftcache::util::format::{Format, Program};
use raftcache::wal::{self, Disk, Identity, StdDisk, snapshot_file};
use tempfile::TempDir;

use crate::blocking::show;
use crate::together;

/// The wall clocks at the first start: after the released data was written, and before its first
/// expiry time. The sessions of versions 0.6 and 0.9 were used less than an hour before it, so they are
/// still open.
pub const WALL_MS: u64 = 1_800_000_000_000;

thread_local! {
    /// The wall clocks of a test. If a restart set them back, the cluster would shift its expiry
    /// times.
    pub static WALL_CLOCK_MS: Cell<u64> = const { Cell::new(WALL_MS) };
}

/// The id of every process instance. No test here runs two instances of one node.
const INSTANCE: Run = Run(1);

/// A running node.
pub struct Node {
    name: String,
    pub cluster: ClusterId,
    router: Router,
    feed: JournalFeed,
    journal: JournalWorker<StdDisk>,
    inbox: Vec<Input>,
}

impl Node {
    fn open(dir: &Path, now: Time) -> (NodeId, Self) {
        let disk = StdDisk::open(dir).unwrap();
        let mut identity = Identity::load(&disk).unwrap().unwrap();
        let (id, cluster) = (identity.node, identity.cluster);
        let sizes =
            wal::Config { segment_bytes: 1 << 20, ..wal::Config::new(id, cluster.unwrap()) };
        let opened =
            storage::open(&disk, &mut identity, sizes, || panic!("the write-ahead log is empty"))
                .unwrap();
        // The journal is complete, so the keys alone would not show that the snapshot was skipped.
        let has_snapshot =
            disk.list().unwrap().iter().any(|name| snapshot_file::id(name).is_some());
        assert_eq!(opened.newest_snapshot.is_some(), has_snapshot, "the snapshot can't be read");
        let raft = Raft::new(raft::Config::new(id, id.0 as u64), opened.recovered, now);
        let interpreter = Some(Interpreter::new(None));
        let config = Config {
            cluster,
            run: INSTANCE,
            interpreter,
            ..Config::new(identity.name.clone(), 1 << 30)
        };
        let router = Router::new(Group::new(config, raft, opened.fsm, opened.newest_snapshot));
        (
            id,
            Self {
                name: identity.name,
                cluster: cluster.unwrap(),
                router,
                feed: JournalFeed::default(),
                journal: JournalWorker::new(opened.wal),
                inbox: vec![Input::DiskUsage(Box::default())],
            },
        )
    }

    pub fn group(&self) -> &Group {
        self.router.group()
    }

    fn peer_address(&self) -> Option<&str> {
        let raft = self.router.group().raft();
        raft.membership().get(raft.id()).map(|member| member.peer_address.as_str())
    }

    /// The map of the shards, as far as this node has applied it.
    pub fn map(&self) -> Option<&Map> {
        self.router.group().fsm().shard_state().map(|shard_state| &shard_state.map)
    }

    /// Lists the users as `ACL LIST` does.
    pub fn users(&self) -> String {
        let mut lines = Vec::new();
        for user in self.router.group().fsm().users().iter() {
            let mut fields = vec![b"user".to_vec(), user.name.as_bytes().to_vec()];
            fields.extend(user.rules().iter().map(|rule| rule.to_word()));
            lines.push(String::from_utf8(fields.join(&b' ')).unwrap() + "\n");
        }
        lines.sort();
        lines.concat()
    }
}

/// One end of a tunnel between two shards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct End {
    node: NodeId,
    number: u64,
}

/// The nodes of an archive, with a network that loses nothing.
#[derive(Default)]
pub struct Nodes {
    pub nodes: BTreeMap<NodeId, Node>,
    /// The other end of each tunnel, in both directions.
    tunnels: BTreeMap<End, End>,
    /// The only node whose requests for votes arrive; `None` if those of all nodes do.
    candidate: Option<NodeId>,
    now_ms: u64,
}

impl Nodes {
    /// Starts all nodes of an archive.
    pub fn start(archive: &Path) -> Self {
        Self::start_without(archive, None)
    }

    /// Starts all nodes of an archive, except for the one with the name `down`.
    pub fn start_without(archive: &Path, down: Option<&str>) -> Self {
        let mut nodes = Self::default();
        for dir in data_dirs(archive) {
            if down.is_none_or(|name| !dir.ends_with(name)) {
                nodes.start_node(&dir);
            }
        }
        nodes
    }

    /// Starts a node, and connects it to the running nodes of its cluster.
    pub fn start_node(&mut self, dir: &Path) {
        let (id, mut node) = Node::open(dir, Time::from_millis(self.now_ms));
        for (&peer_id, peer) in &mut self.nodes {
            if peer.cluster == node.cluster {
                node.inbox.extend(connection_to(peer_id));
                peer.inbox.extend(connection_to(id));
            }
        }
        self.nodes.insert(id, node);
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// The id of the running node with this name.
    pub fn id_of(&self, name: &str) -> NodeId {
        let has_name = |(_, node): &(&NodeId, &Node)| node.name == name;
        *self.nodes.iter().find(has_name).unwrap().0
    }

    /// Runs until all nodes follow this one. Meanwhile, no other node's requests for votes arrive.
    pub fn elect(&mut self, winner: NodeId) {
        self.candidate = Some(winner);
        self.run_until("the election", |node| node.group().raft().leader() == Some(winner));
        self.candidate = None;
    }

    /// Gives each node a turn, and returns the reply to a client if there is one.
    pub fn run_one_ms(&mut self) -> Option<Reply> {
        self.now_ms += 1;
        WALL_CLOCK_MS.set(WALL_CLOCK_MS.get() + 1);
        let now = Now { time: Time::from_millis(self.now_ms), wall_ms: WALL_CLOCK_MS.get() };
        let mut replies = Vec::new();
        for from in self.ids() {
            let Node { router, feed, journal, inbox, .. } = self.nodes.get_mut(&from).unwrap();
            let mut effects = router.turn(inbox.drain(..), || now);
            assert_eq!(effects.fault, None);
            let mut report = |input| inbox.push(input);
            feed.take_jobs(&mut effects, |job| journal.accept_job(job, &mut report).unwrap());
            journal.flush(&mut report).unwrap();
            for (to, message) in effects.messages {
                if asks_for_vote(&message) && self.candidate.is_some_and(|only| only != from) {
                    continue;
                }
                // The receiver may be down, or a member that was removed.
                if let Some(node) = self.nodes.get_mut(&to) {
                    node.inbox.push(Input::Peer { from, message });
                }
            }
            for (number, event) in effects.tunnels {
                self.use_tunnel(End { node: from, number }, event);
            }
            replies.extend(effects.replies);
        }
        replies.pop().map(|(_, reply)| reply)
    }

    /// Hands an event to the other end of its tunnel.
    fn use_tunnel(&mut self, from: End, mut event: Tunnel) {
        if let Tunnel::Open(_, address) = &event {
            let receiver = self.nodes.iter().find(|(_, node)| node.peer_address() == Some(address));
            let Some((&node, _)) = receiver else { return self.deliver(from, Tunnel::Closed) };
            let number = TunnelEnd::Host.number(self.tunnels.len() as u64);
            let to = End { node, number };
            self.tunnels.extend([(from, to), (to, from)]);
            let sender = &self.nodes[&from.node];
            event = Tunnel::Open(sender.cluster.0, sender.peer_address().unwrap().to_owned());
        }

        // A tunnel to a node that is down has no other end.
        if let Some(&to) = self.tunnels.get(&from) {
            self.deliver(to, event);
        }
    }

    fn deliver(&mut self, End { node, number }: End, event: Tunnel) {
        self.nodes.get_mut(&node).unwrap().inbox.push(Input::Tunnel(number, Box::new(event)));
    }

    pub fn run_until(&mut self, what: &str, is_done: impl Fn(&Node) -> bool) {
        let until_ms = self.now_ms + 60_000;
        while !self.nodes.values().all(&is_done) {
            assert!(self.now_ms < until_ms, "{what}: this didn't happen within 60 s");
            self.run_one_ms();
        }
    }

    /// Runs until all nodes have applied this format, and the entries of their leader's term.
    pub fn run_until_format(&mut self, format: Format) {
        self.run_until("the format is applied", |node| {
            node.group().is_current() && node.group().fsm().format() == format
        });
    }

    pub fn call(&mut self, node: NodeId, request: Request) -> Reply {
        let ticket = Ticket { connection: 1, number: self.now_ms };
        self.nodes.get_mut(&node).unwrap().inbox.push(Input::Request {
            ticket,
            request,
            auth: Default::default(),
        });
        (0..20_000).find_map(|_| self.run_one_ms()).expect("a reply within 20 s")
    }

    pub fn read(&mut self, node: NodeId, commands: Vec<Command>) -> Vec<Answer> {
        match self.call(node, together(commands)) {
            Reply::Answers(answers) => answers.to_vec(),
            other => panic!("{other:?}"),
        }
    }

    /// Checks that every node gives the replies in a file. Each line is `question => reply`.
    pub fn assert_reads(&mut self, file: &Path) {
        let reads = std::fs::read_to_string(file).unwrap();
        assert!(reads.lines().count() > 20, "{reads}");
        for node in self.ids() {
            let mut db = 0;
            for (line, expected) in reads.lines().map(|line| line.split_once(" => ").unwrap()) {
                let args = Vec::from_iter(line.split(' '));
                if let ["SELECT", number] = args[..] {
                    db = number.parse().unwrap();
                } else {
                    assert_eq!(self.ask(node, db, &args), expected, "{line} at {node}");
                }
            }
        }
    }

    /// Returns the reply to a question as text. That is a command of Redis that only reads,
    /// `VERSION key`, or `RETRY session sequence` for the stored reply to a write.
    pub fn ask(&mut self, node: NodeId, db: u8, args: &[&str]) -> String {
        let key = |name: &str| Key { db, name: name.to_owned().into() };
        let command = match *args {
            ["RETRY", session, sequence] => {
                let session = session.parse().unwrap();
                let sequence = sequence.parse().unwrap();
                return self.retry(node, SessionStamp { session, sequence });
            }
            ["GET" | "VERSION", name] => Command::Get(key(name)),
            ["PEXPIRETIME", name] => Command::Deadline(key(name)),
            ["DBSIZE"] => Command::Count { db },
            _ => Command::Call(Call::parse(db, args).unwrap()),
        };
        match &self.read(node, vec![command])[..] {
            [Answer::Item(Some(item))] if args[0] == "VERSION" => item.version.to_string(),
            answers => show_answers(answers),
        }
    }

    /// Sends a write under the stamp of an earlier one. If it were executed, it would delete all keys.
    fn retry(&mut self, node: NodeId, stamp: SessionStamp) -> String {
        // A follower would refuse a stored reply that has more answers than this batch has commands.
        let leader = self.nodes[&node].group().raft().leader().unwrap();
        let batch = Batch::of(Command::Clear { db: None });
        let consistency = Consistency::Linearizable;
        match self.call(leader, Request::Run { batch, consistency, session: Some(stamp) }) {
            Reply::Answers(answers) => show_answers(&answers),
            other => panic!("{stamp:?}: {other:?}"),
        }
    }

    /// Checks that every node has this format, and the users in the file `users` of an archive.
    pub fn assert_users(&self, archive: &Path, format: Format) {
        let users = std::fs::read_to_string(archive.join("users")).unwrap();
        for node in self.nodes.values() {
            assert_eq!((node.users(), node.group().fsm().format()), (users.clone(), format));
        }
    }

    /// Waits until the nodes, which are all of one shard, have applied the longest log, and compares
    /// their states.
    pub fn assert_same_state(&mut self) {
        let last =
            self.nodes.values().map(|node| node.group().raft().last().index.0).max().unwrap();
        self.run_until("the log is applied", |node| node.group().fsm().applied() >= last);

        let hashes = self.nodes.values().map(|node| node.group().fsm().contents_hash());
        assert_eq!(BTreeSet::from_iter(hashes).len(), 1, "the states differ");
    }

    /// Raises the format of each shard, and of the first one last.
    pub fn upgrade(&mut self, from: Format) {
        let shards = self.nodes.iter().map(|(&id, node)| (node.cluster.0, id));
        let mut one_of_each = Vec::from_iter(BTreeMap::from_iter(shards).into_values());
        let is_first = |node: &Node| node.map().is_some_and(|map| map.first() == node.cluster.0);
        one_of_each.sort_by_key(|id| is_first(&self.nodes[id]));
        for node in one_of_each {
            let reply = self.call(node, Request::Upgrade { check: false });
            assert_eq!(reply, Reply::Upgrade(Upgrade { from, to: Format::NEWEST }));
        }
    }
}

fn connection_to(peer: NodeId) -> [Input; 2] {
    [
        Input::PeerConnected(peer, Program::current()),
        Input::Run(peer, RunEvent::Connected(INSTANCE)),
    ]
}

fn asks_for_vote(message: &PeerMessage) -> bool {
    let PeerMessage::Raft { envelope, .. } = message else { return false };
    matches!(envelope.message, Message::PreVote(_) | Message::RequestVote(_))
}

/// Writes answers as the files of an archive have them.
pub fn show_answers(answers: &[Answer]) -> String {
    let show_one = |answer: &Answer| match answer {
        Answer::Value(value) => show(&value.clone().unpacked().unwrap()),
        Answer::Item(Some(item)) => item.value.escape_ascii().to_string(),
        Answer::Item(None) => "nil".to_owned(),
        Answer::Stored { version } => format!("stored as {version}"),
        Answer::Ttl(Ttl::Ms(at)) => at.to_string(),
        Answer::Ttl(Ttl::Never) => "-1".to_owned(),
        Answer::Ttl(Ttl::Absent) => "-2".to_owned(),
        Answer::Integer(count) => count.to_string(),
        other => panic!("{other:?}"),
    };
    Vec::from_iter(answers.iter().map(show_one)).join(", ")
}

/// Unpacks the file `NAME.tar.gz` of this folder.
pub fn unpack(name: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = format!("{}/tests/replicas/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    tar::Archive::new(GzDecoder::new(File::open(archive).unwrap())).unpack(&dir).unwrap();
    dir
}

/// The data directories of an archive.
pub fn data_dirs(archive: &Path) -> Vec<PathBuf> {
    let dirs = (1..).map(|number| archive.join(format!("n{number}")));
    dirs.take_while(|dir| dir.exists()).collect()
}

/// The format with which the identity of each node is marked. The nodes must not be running.
pub fn marked_formats(archive: &Path) -> Vec<Format> {
    let load = |dir: &PathBuf| Identity::load(&StdDisk::open(dir).unwrap()).unwrap().unwrap();
    data_dirs(archive).iter().map(|dir| load(dir).format).collect()
}

/// Opens the log and the snapshots of a node that isn't running, with those in its history.
fn history_of(dir: &Path) -> History<<StdDisk as Disk>::File> {
    let identity = Identity::load(&StdDisk::open(dir).unwrap()).unwrap().unwrap();
    let mut files = Vec::new();
    for folder in [dir.to_owned(), dir.join(history::FOLDER)].iter().filter(|path| path.exists()) {
        let disk = StdDisk::open(folder).unwrap();
        for name in disk.list().unwrap().iter().filter(|name| history::is_part_of_history(name)) {
            files.push((name.clone(), disk.open(name).unwrap()));
        }
    }

    let history = History::of_files(identity.cluster.unwrap(), files).unwrap();
    assert!(history.unusable.is_empty(), "{:?}", history.unusable);
    history
}

/// The state of a node's history after the entry with this index.
pub fn rewind(dir: &Path, index: u64) -> Fsm {
    let takes_uncommitted = false;
    let has_memory = |_| true;
    history_of(dir).rewind(Moment::Index(index + 1), takes_uncommitted, has_memory).unwrap().fsm
}
