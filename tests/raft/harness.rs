//! A cluster in which nothing happens by itself.
//!
//! Each node has its consensus ([`Raft`]), a disk with pending writes, and a clock. A test decides
//! which messages arrive, which writes complete, how far each clock advances, and which nodes
//! crash. The [`SafetyChecker`] checks every turn.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raftcache::raft::{
    Config, DiskWrite, Entry, EntryId, Envelope, Fetch, Index, Member, Membership, NodeId, Raft,
    ReadId, Ready, SnapshotMeta, Term, Time,
};

use super::disk::Disk;
use super::safety::SafetyChecker;

/// The entries that the journal has read, with the entry before them. `None` if it doesn't have
/// them.
pub type JournalRead = Option<(EntryId, Vec<Entry>)>;

/// A read that its node hasn't served yet.
#[derive(Debug, Clone, Copy)]
pub struct PendingRead {
    pub id: ReadId,
    /// The last entry that was acknowledged when the read arrived. The read has to see it.
    pub must_see: Index,
}

/// The result of a turn.
pub struct Turn {
    /// The output of consensus.
    pub ready: Ready,
    /// The entries that were applied.
    pub applied: Vec<Entry>,
    /// The last read that was served; all earlier ones were, too.
    pub reads: Option<ReadId>,
}

/// A machine, with its process if that runs.
pub struct Node {
    pub id: NodeId,
    /// The settings for the next start. The seed is different at each start.
    pub config: Config,
    /// The process. `None` while it is down.
    pub raft: Option<Raft>,
    /// What the disk would have after a crash.
    pub disk: Disk,
    /// What the disk will have once all pending writes are complete. This is the log as the node
    /// sees it.
    pub log: Disk,
    /// The pending writes, oldest first.
    pub writes: VecDeque<DiskWrite>,
    /// The time that the node's clock shows.
    pub clock: Time,
    /// The last entry applied to the state machine.
    pub applied: EntryId,
    /// Reads that aren't served yet.
    pub reads: Vec<PendingRead>,
    /// Completed reads of the journal that the node hasn't got yet.
    pub journal_reads: VecDeque<(Fetch, JournalRead)>,
}

impl Node {
    /// The consensus of a running node.
    pub fn raft(&self) -> &Raft {
        self.raft.as_ref().expect("the node is running")
    }
}

/// Something that is in flight between two nodes.
#[derive(Debug, Clone)]
pub enum Packet {
    /// A message.
    Message(Envelope),
    /// A whole snapshot.
    Snapshot {
        /// The leader that sends it.
        from: NodeId,
        /// The follower that needs it.
        to: NodeId,
        /// The leader's term.
        term: Term,
        /// The last entry and the members of the snapshot.
        meta: SnapshotMeta,
    },
}

impl Packet {
    /// The sender and the receiver.
    pub fn link(&self) -> (NodeId, NodeId) {
        match self {
            Self::Message(envelope) => (envelope.from, envelope.to),
            Self::Snapshot { from, to, .. } => (*from, *to),
        }
    }
}

/// All machines of a test.
#[derive(Default)]
pub struct Cluster {
    pub nodes: BTreeMap<NodeId, Node>,
    /// Checks every turn.
    pub safety: SafetyChecker,
    starts: u64,
}

/// Creates a node id.
pub fn n(id: u128) -> NodeId {
    NodeId(id)
}

/// A member whose name and addresses are made from its id.
pub fn member(id: NodeId, voter: bool) -> Member {
    Member {
        name: id.to_string(),
        peer_address: format!("{id}:4001"),
        client_address: format!("{id}:3001"),
        voter,
    }
}

/// The empty snapshot from which a cluster of these voters and learners starts.
pub fn initial_snapshot(voters: &[NodeId], learners: &[NodeId]) -> SnapshotMeta {
    let mut membership = Membership::default();
    for &id in voters {
        membership.insert(id, member(id, true));
    }
    for &id in learners {
        membership.insert(id, member(id, false));
    }
    SnapshotMeta { last: EntryId::ZERO, membership }
}

impl Cluster {
    /// Adds a machine whose process is down.
    pub fn add(&mut self, config: Config, disk: Disk) {
        let id = config.id;
        let mut log = disk.clone();
        log.entries.clear();
        for entry in &disk.entries {
            log.entries.push(entry.clone());
            self.safety.check_entries(&log, std::slice::from_ref(entry));
        }
        let node = Node {
            id,
            config,
            raft: None,
            log,
            disk,
            writes: VecDeque::new(),
            clock: Time::ZERO,
            applied: EntryId::ZERO,
            reads: Vec::new(),
            journal_reads: VecDeque::new(),
        };
        self.nodes.insert(id, node);
    }

    /// An existing machine.
    pub fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    /// The consensus of a running node.
    pub fn raft(&mut self, id: NodeId) -> &mut Raft {
        self.node(id).raft.as_mut().expect("the node is running")
    }

    /// Whether the node's process runs.
    pub fn is_up(&self, id: NodeId) -> bool {
        self.nodes[&id].raft.is_some()
    }

    /// All nodes whose process runs.
    pub fn up(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().filter(|&id| self.is_up(id)).collect()
    }

    /// Starts a process with what the disk has. Each start has another seed.
    pub fn start(&mut self, id: NodeId) {
        self.starts += 1;
        let seed = (1 << 20) + self.starts;
        let node = self.node(id);
        assert!(node.raft.is_none(), "{id} is already running");
        let config = Config { seed, ..node.config.clone() };
        node.raft = Some(Raft::new(config, node.disk.recovered(), node.clock));
        node.log = node.disk.clone();
        node.applied = node.disk.snapshot.last;
    }

    /// Crashes a process. The first `kept` of its pending writes still reach the disk.
    pub fn crash(&mut self, id: NodeId, kept: usize) {
        let node = self.node(id);
        for write in node.writes.drain(..).take(kept) {
            node.disk.store(&write);
        }
        node.raft = None;
        node.reads.clear();
        node.journal_reads.clear();
    }

    /// Delivers a packet, if the receiver runs.
    pub fn deliver(&mut self, packet: Packet) {
        let (_, to) = packet.link();
        if !self.nodes.contains_key(&to) || !self.is_up(to) {
            return;
        }
        let now = self.node(to).clock;
        match packet {
            Packet::Message(envelope) => self.raft(to).receive(now, envelope),
            Packet::Snapshot { term, meta, .. } => {
                self.raft(to).snapshot_received(now, term, meta);
            }
        }
    }

    /// Completes the oldest pending write. Returns false if there is none.
    pub fn complete_write(&mut self, id: NodeId) -> bool {
        let node = self.node(id);
        let Some(write) = node.writes.pop_front() else { return false };
        node.disk.store(&write);
        self.raft(id).durable(write.seq);
        true
    }

    /// Adds a linearizable read to a node.
    pub fn read(&mut self, id: NodeId) -> ReadId {
        self.read_by(id, Raft::read)
    }

    /// Adds a linearizable read to a node, with one of Raft's calls for that.
    pub fn read_by(&mut self, id: NodeId, add: fn(&mut Raft) -> ReadId) -> ReadId {
        let must_see = self.safety.acknowledged;
        let read = add(self.raft(id));
        self.node(id).reads.push(PendingRead { id: read, must_see });
        read
    }

    /// Reads entries from a node's journal. The node gets them by [`Cluster::return_journal_read`].
    pub fn read_journal(&mut self, id: NodeId, fetch: &Fetch) {
        let node = self.node(id);
        let entries = node.disk.read(fetch);
        node.journal_reads.push_back((*fetch, entries));
    }

    /// Gives a node the oldest completed read of its journal.
    pub fn return_journal_read(&mut self, id: NodeId) -> Option<(NodeId, JournalRead)> {
        let node = self.node(id);
        let (fetch, entries) = node.journal_reads.pop_front()?;
        let now = node.clock;
        self.raft(id).entries_read(now, fetch, entries.clone());
        Some((fetch.node, entries))
    }

    /// Takes a snapshot at the last applied entry, or at an earlier index, and deletes the entries
    /// up to there. Returns false if the disk doesn't have that entry yet.
    pub fn compact(&mut self, id: NodeId, at: Option<Index>) -> bool {
        let node = self.node(id);
        let earlier = at.and_then(|index| node.disk.id_at(index));
        let meta = SnapshotMeta {
            last: earlier.unwrap_or(node.applied).min(node.applied),
            membership: node.raft().applied_membership().clone(),
        };
        let is_possible = node.disk.id_at(meta.last.index) == Some(meta.last)
            && meta.last.index > node.disk.snapshot.last.index;
        if is_possible {
            node.disk.compact(&meta);
            node.log.compact(&meta);
        }
        is_possible
    }

    /// The snapshot that one node sends to another.
    pub fn snapshot_for(&self, from: NodeId, to: NodeId) -> Packet {
        let node = &self.nodes[&from];
        let meta = node.disk.snapshot.clone();
        Packet::Snapshot { from, to, term: node.raft().term(), meta }
    }

    /// Performs a turn of a node: it applies entries, serves reads and issues writes. The caller
    /// gets what leaves the node, such as messages.
    pub fn turn(&mut self, id: NodeId) -> Turn {
        let Self { nodes, safety, .. } = self;
        let node = nodes.get_mut(&id).expect("the node exists");
        let clock = node.clock;
        let raft = node.raft.as_mut().expect("the node is running");
        let voters: Vec<NodeId> = raft.membership().voters().collect();
        let ready = raft.ready(clock);
        if let Some(meta) = &ready.restore {
            safety.check_restored(id, meta.last);
            node.applied = meta.last;
        }
        let mut applied = Vec::new();
        while let Some(entry) = raft.next_committed() {
            assert_eq!(entry.id.index, node.applied.index.next(), "{id} skips an entry");
            node.applied = entry.id;
            applied.push(entry);
        }
        let reads = raft.released_reads();
        if let Some(write) = &ready.write {
            node.log.store(write);
            safety.check_entries(&node.log, &write.entries);
            node.writes.push_back(write.clone());
        }
        let turn = Turn { ready, applied, reads };
        safety.check_turn(nodes, id, &voters, &turn);
        let node = self.nodes.get_mut(&id).expect("the node exists");
        let applied = node.applied.index;
        let (served, waiting) =
            node.reads.iter().partition(|read| turn.reads.is_some_and(|upto| read.id <= upto));
        node.reads = waiting;
        let served: Vec<PendingRead> = served;
        for read in served {
            self.safety.check_read(id, read.id, read.must_see, applied);
        }
        turn
    }

    /// Advances the clock of a node.
    pub fn advance_clock(&mut self, id: NodeId, time: Duration) {
        let node = self.node(id);
        node.clock = node.clock + time;
    }
}
