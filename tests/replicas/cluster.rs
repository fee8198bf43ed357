//! A simulated cluster: real routers and groups with simulated disks, clocks and network. A test
//! lets time pass by the millisecond, and decides which messages are lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::fences::Fences;
use crate::files::Files;
use crate::old_version::{is_too_new, release};
use raftcache::acl::AuthContext;
use raftcache::fsm::{Fsm, Limits};
use raftcache::raft::{
    self, ClusterId, DiskWrite, Entry, EntryId, HardState, Index, Member, Membership, NodeId,
    Payload, Raft, ReadMode, Recovered, Role, Term, Time,
};
use raftcache::replica::group::{
    AcknowledgedIndexes, Claim, ClockNote, Config, Effects, Group, Input, Now, Peer, PeerMessage,
    Probe, Run, RunEvent, SharedPush, Ticket, Work,
};
use raftcache::replica::router::{Invariants, Router};
use raftcache::request::security::PasswordHash;
use raftcache::request::{MemoryChange, MemoryLimit, Reply, Request};
use raftcache::util::format::{Format, Program, Secret};

/// The wall clocks at time 0, in milliseconds since 1970.
pub const WALL_MS: u64 = 1_700_000_000_000;

pub const CLUSTER: ClusterId = ClusterId(77);

pub struct Node {
    pub router: Router,
    invariants: Invariants,
    fences: Fences,
    pub inbox: Vec<Input>,
    disk: Vec<DiskWrite>,
    /// The long calls that have not run yet.
    pub work: Vec<Work>,
    /// For how long the first of them has run, if the node has a slow worker.
    worked_ms: u64,
    pub journal: Recovered,
    pub run: Run,
    pub files: Files,
    wake_at: Option<Time>,
    pub drained: bool,
    pub removed: bool,
    /// The journal has to keep the entries after this index, as the last turn has said.
    pub pinned: Option<Index>,
    /// The size of entries for which the disk has space; `u64::MAX` unless it is full.
    pub room_bytes: u64,
    /// The size of all entries since the snapshot that the node started from. This disk has no padding.
    pub written_bytes: u64,
}

/// A cluster with its network, and the faults that a test has chosen.
pub struct Cluster {
    pub nodes: BTreeMap<NodeId, Node>,
    pub replies: BTreeMap<(NodeId, Ticket), Reply>,
    /// The bytes that each connection was pushed, in RESP3.
    pub pushed: BTreeMap<(NodeId, u64), Vec<u8>>,
    /// The pushes as they are, if a test has a real front end. They don't reach `pushed` then.
    pub shared_pushes: Option<Vec<SharedPush>>,
    /// Whether the test or its front end lifts the fences behind failed requests.
    pub keeps_fences: bool,
    /// The connections of clients that their nodes have closed.
    pub closed: BTreeSet<(NodeId, u64)>,
    /// The requests that wait for their clients, in the order in which they were paused.
    pub held: VecDeque<(NodeId, Ticket)>,
    /// The memory of each machine.
    pub system_bytes: u64,
    /// The nodes that have asked their servers to return unused memory.
    pub returning_memory: BTreeSet<NodeId>,
    /// The claims for replies that no front end has taken yet.
    pub claims: Vec<Claim>,
    /// Links on which messages are lost, each from one node to another.
    pub cut_links: BTreeSet<(NodeId, NodeId)>,
    /// The answers to probes, by address.
    pub nodes_by_address: BTreeMap<String, Peer>,
    pub network: VecDeque<(NodeId, NodeId, PeerMessage)>,
    pub now_ms: u64,
    /// The read mode of the nodes that start from now on.
    pub read_mode: ReadMode,
    /// The nodes whose ports refuse a connection. The others accept it, or don't answer.
    pub refusing: BTreeSet<NodeId>,
    /// For how long all clocks of each node have stood still.
    pub stood_still_ms: BTreeMap<NodeId, u64>,
    pub memory: MemoryLimit,
    /// Whether that limit is the default one, which no operator has chosen.
    pub is_memory_default: bool,
    /// The limit of the machine on which the next node starts.
    pub machine_limit_bytes: u64,
    /// The journal's size at which nodes take snapshots. If it is not the default, nodes also keep
    /// no applied entries in memory.
    pub snapshot_log_bytes: u64,
    /// The time of applied entries at which nodes take snapshots; by default they never do.
    pub snapshot_replay_time: Duration,
    pub copy_on_write_bytes: u64,
    /// The bytes of snapshots that these nodes write per millisecond. Others need no time.
    pub snapshot_rates: BTreeMap<NodeId, i64>,
    pub limits: Limits,
    pub applied_bytes_per_turn: usize,
    pub max_backlog_bytes: usize,
    pub max_pending_requests: usize,
    pub max_pending_bytes: usize,
    pub memory_reserve_bytes: u64,
    /// Why nodes don't serve clients.
    pub faults: BTreeMap<NodeId, String>,
    /// Whether the test expects such faults. Otherwise the first one fails it.
    pub expects_faults: bool,
    /// Nodes whose disks complete no write.
    pub stuck_disks: BTreeSet<NodeId>,
    /// Whether no node completes a long call.
    pub stuck_workers: bool,
    /// How long each long call takes on these nodes. On others it takes a millisecond.
    pub long_call_ms: BTreeMap<NodeId, u64>,
    /// How long a write takes at most until it is durable.
    pub fsync_ms: u64,
    /// Nodes whose processes are paused. Their messages wait.
    pub paused: BTreeSet<NodeId>,
    /// Whether all messages about snapshots are lost.
    pub loses_snapshot_messages: bool,
    /// Nodes whose messages in state checks are lost.
    pub silent_about_state: BTreeSet<NodeId>,
    /// Whether each message arrives twice, except those about snapshots.
    pub duplicates_messages: bool,
    /// How far the wall clock of each node is ahead.
    pub wall_ahead_ms: BTreeMap<NodeId, i64>,
    /// Identifies the present boot of all machines, and what the nodes find at their next start.
    pub boot: u128,
    clock_notes: BTreeMap<NodeId, ClockNote>,
    /// The acknowledged indexes that each node had recorded when it was last killed.
    pub acknowledged: BTreeMap<NodeId, AcknowledgedIndexes>,
    /// The id of the process instance that the next started node gets, instead of a new id.
    pub next_instance: Option<Run>,
    /// The process instances whose connections were closed, each with the node that closed them and
    /// the node to which the instance belongs.
    pub closed_runs: Vec<(NodeId, NodeId, Run)>,
    /// The format in which the cluster is bootstrapped.
    pub format: Format,
    /// The nodes that run the previous release from their next start on.
    pub old: BTreeSet<NodeId>,
    /// The nodes that have a cluster port and a sentinel port from their next start on.
    pub with_ports: BTreeSet<NodeId>,
    /// The nodes that have `--read-replica` from their next start on.
    pub with_replica_flag: BTreeSet<NodeId>,
    /// The nodes that have a `requirepass` from their next start on, which the cluster doesn't require.
    pub with_requirepass: BTreeSet<NodeId>,
    last_number: u64,
}

/// The remaining one of three nodes.
pub fn remaining_node(one: NodeId, another: NodeId) -> NodeId {
    (1..=3).map(id).find(|&node| node != one && node != another).expect("there are three nodes")
}

pub fn id(number: u128) -> NodeId {
    NodeId(number)
}

fn member(number: u128) -> Member {
    Member {
        name: format!("node{number}"),
        peer_address: format!("peer{number}"),
        client_address: format!("client{number}:3001"),
        voter: true,
    }
}

/// The journal of a cluster with the voters 1 to `count` that was bootstrapped in this format.
pub fn first_journal(count: u128, format: Format) -> Recovered {
    let mut membership = Membership::default();
    (1..=count).for_each(|n| membership.insert(id(n), member(n)));
    let first = Entry { id: EntryId::new(1, 1), payload: Payload::Membership(membership) };
    let mut entries = vec![first];
    if format > Format::V1 {
        let payload = Payload::Format { format, secret: Some(Secret(5)) };
        entries.push(Entry { id: EntryId::new(1, 2), payload });
    }

    let hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
    Recovered { hard_state, snapshot: None, on_disk: None, entries }
}

impl Cluster {
    /// Starts a cluster with the voters 1 to `count`, and waits until it has a leader.
    pub fn new(count: u128) -> Self {
        Self::with(count, |_| {})
    }

    pub fn with_read_mode(count: u128, read_mode: ReadMode) -> Self {
        Self::with(count, |cluster| cluster.read_mode = read_mode)
    }

    /// Like [`Cluster::new`], with other settings.
    pub fn with(count: u128, set: impl FnOnce(&mut Self)) -> Self {
        let mut cluster = Self::without_nodes();
        set(&mut cluster);
        let journal = first_journal(count, cluster.format);
        (1..=count).for_each(|n| cluster.start(n, journal.clone()));
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        cluster
    }

    /// A network with the default settings, in which no node runs yet.
    pub fn without_nodes() -> Self {
        Self {
            nodes: BTreeMap::new(),
            replies: BTreeMap::new(),
            pushed: BTreeMap::new(),
            shared_pushes: None,
            keeps_fences: false,
            closed: BTreeSet::new(),
            held: VecDeque::new(),
            system_bytes: u64::MAX,
            returning_memory: BTreeSet::new(),
            claims: Vec::new(),
            cut_links: BTreeSet::new(),
            nodes_by_address: BTreeMap::new(),
            network: VecDeque::new(),
            now_ms: 1000,
            read_mode: ReadMode::default(),
            refusing: BTreeSet::new(),
            stood_still_ms: BTreeMap::new(),
            memory: MemoryLimit { bytes: 1 << 30, ..MemoryLimit::default() },
            is_memory_default: false,
            machine_limit_bytes: 1 << 30,
            snapshot_log_bytes: u64::MAX,
            snapshot_replay_time: Duration::MAX,
            copy_on_write_bytes: Config::new("", 0).copy_on_write_bytes,
            snapshot_rates: BTreeMap::new(),
            limits: Limits::default(),
            applied_bytes_per_turn: Config::new("", 0).applied_bytes_per_turn,
            max_backlog_bytes: Config::new("", 0).max_backlog_bytes,
            max_pending_requests: Config::new("", 0).max_pending_requests,
            max_pending_bytes: Config::new("", 0).max_pending_bytes,
            memory_reserve_bytes: Config::new("", 0).memory_reserve_bytes,
            faults: BTreeMap::new(),
            expects_faults: false,
            stuck_disks: BTreeSet::new(),
            stuck_workers: false,
            long_call_ms: BTreeMap::new(),
            fsync_ms: 1,
            paused: BTreeSet::new(),
            loses_snapshot_messages: false,
            silent_about_state: BTreeSet::new(),
            duplicates_messages: false,
            wall_ahead_ms: BTreeMap::new(),
            boot: 1,
            clock_notes: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            next_instance: None,
            closed_runs: Vec::new(),
            format: Format::NEWEST,
            old: BTreeSet::new(),
            with_ports: BTreeSet::new(),
            with_replica_flag: BTreeSet::new(),
            with_requirepass: BTreeSet::new(),
            last_number: 0,
        }
    }

    pub fn start(&mut self, number: u128, journal: Recovered) {
        self.start_with(number, journal, Files::default());
    }

    /// Starts a node with a journal and snapshot files.
    pub fn start_with(&mut self, number: u128, journal: Recovered, files: Files) {
        let seed = self.now_ms * 31 + number as u64;
        let small = self.snapshot_log_bytes < u64::MAX;
        let defaults = raft::Config::new(id(number), seed);
        let config = raft::Config {
            read_mode: self.read_mode,
            log_tail_bytes: if small { 0 } else { defaults.log_tail_bytes },
            append_bytes: if small { 2000 } else { defaults.append_bytes },
            ..defaults
        };
        let raft = Raft::new(config, journal.clone(), self.now().time);
        let run = self.next_instance.take().unwrap_or(Run(seed));
        let has_ports = self.with_ports.contains(&id(number));
        let demands_password = self.with_requirepass.contains(&id(number));
        let config = Config {
            run,
            requirepass: demands_password.then(Default::default),
            credentials: demands_password
                .then(|| ("default".to_owned(), PasswordHash::of(b"secret"))),
            cluster_port: if has_ports { 5001 } else { 0 },
            sentinel_port: if has_ports { 26379 } else { 0 },
            has_read_replica_flag: self.with_replica_flag.contains(&id(number)),
            joins_as_read_replica: self.with_replica_flag.contains(&id(number)),
            evidence: self.acknowledged.get(&id(number)).cloned().unwrap_or_default(),
            cluster: (!journal.entries.is_empty()).then_some(CLUSTER),
            snapshot_log_bytes: self.snapshot_log_bytes,
            snapshot_replay_time: self.snapshot_replay_time,
            copy_on_write_bytes: self.copy_on_write_bytes,
            memory: self.memory,
            default_memory_bytes: self.is_memory_default.then_some(self.memory.bytes),
            machine_limit_bytes: self.machine_limit_bytes,
            system_bytes: self.system_bytes,
            applied_bytes_per_turn: self.applied_bytes_per_turn,
            program: self.program_of(id(number)),
            max_backlog_bytes: self.max_backlog_bytes,
            max_pending_requests: self.max_pending_requests,
            max_pending_bytes: self.max_pending_bytes,
            memory_reserve_bytes: self.memory_reserve_bytes,
            clock_note: self.clock_notes.get(&id(number)).copied(),
            boot: self.boot,
            built_ms: WALL_MS - 100 * 24 * 3600 * 1000,
            interpreter: Some(raftcache::replica::group::Interpreter::new(None)),
            ..Config::new(format!("node{number}"), 0)
        };
        let last = journal.snapshot.as_ref().map(|meta| meta.last);
        let fsm = last.map_or_else(|| Fsm::new(self.limits.clone()), |last| files.load(last));
        let newest = last.map(|last| files.info(last));
        let router = Router::new(Group::new(config, raft, fsm, newest));
        let node = Node {
            router,
            invariants: Invariants::default(),
            fences: Fences::default(),
            // This disk doesn't tell its free space.
            inbox: vec![Input::DiskUsage(Box::default())],
            work: Vec::new(),
            worked_ms: 0,
            disk: Vec::new(),
            written_bytes: journal.entries.iter().map(|entry| entry.size() as u64).sum(),
            journal,
            run,
            files,
            wake_at: Some(Time::ZERO),
            drained: false,
            removed: false,
            pinned: None,
            room_bytes: u64::MAX,
        };
        self.nodes.insert(id(number), node);
        self.refusing.remove(&id(number));
        let others: Vec<_> = self.nodes.keys().copied().filter(|&it| it != id(number)).collect();
        for other in others {
            self.input(other, Input::PeerConnected(id(number), self.program_of(id(number))));
            self.input(id(number), Input::PeerConnected(other, self.program_of(other)));
            self.input(other, Input::Run(id(number), RunEvent::Connected(run)));
            self.input(id(number), Input::Run(other, RunEvent::Connected(self.nodes[&other].run)));
        }
    }

    fn program_of(&self, node: NodeId) -> Program {
        if self.old.contains(&node) { release(Format::FLOOR) } else { Program::current() }
    }

    /// Starts a node that is no member yet, and that probes find at `peerN`.
    pub fn start_newcomer(&mut self, number: u128) {
        self.start(number, Recovered::default());
        let Member { name, peer_address, client_address, .. } = member(number);
        let (rebuild, member) = (false, false);
        let peer = Peer {
            node: id(number),
            cluster: None,
            name,
            client_address,
            rebuild,
            member,
            read_replica: self.with_replica_flag.contains(&id(number)),
            program: self.program_of(id(number)),
            run: self.nodes[&id(number)].run,
            machine_limit_bytes: Some(self.machine_limit_bytes),
        };
        self.nodes_by_address.insert(peer_address, peer);
    }

    /// Kills a node and starts it again with what was durable.
    pub fn restart(&mut self, node: NodeId) {
        self.restart_with(node, |_| {});
    }

    /// Like [`Cluster::restart`], with a changed journal.
    pub fn restart_with(&mut self, node: NodeId, change: impl FnOnce(&mut Recovered)) {
        let files = self.take_snapshot_files(node);
        let mut journal = self.kill(node);
        change(&mut journal);
        self.start_with(node.0, journal, files);
    }

    /// Lets each node write its clocks down for its next start.
    pub fn write_clock_notes(&mut self) {
        for (&id, node) in &self.nodes {
            let note = node.router.group().clock_note(self.now_at(id));
            self.clock_notes.insert(id, note.expect("the node is up to date"));
        }
    }

    /// Removes the snapshot files of a node, for a later start.
    pub fn take_snapshot_files(&mut self, node: NodeId) -> Files {
        std::mem::take(&mut self.nodes.get_mut(&node).expect("the node runs").files)
    }

    /// Kills a node. Returns its journal, without the writes that were not durable.
    pub fn kill(&mut self, node: NodeId) -> Recovered {
        let Node { router, journal, .. } = self.nodes.remove(&node).expect("the node runs");
        self.acknowledged.insert(node, router.group().acknowledged_indexes().clone());
        journal
    }

    /// Like [`Cluster::kill`], but only the process crashes. The machine stays up, so the other
    /// nodes see the connections close, and its port refuses new ones.
    pub fn crash_process(&mut self, node: NodeId) -> Recovered {
        let journal = self.kill(node);
        self.refusing.insert(node);
        self.nodes.values_mut().for_each(|it| it.inbox.push(Input::PeerDisconnected(node)));
        journal
    }

    /// Loses all messages between two nodes.
    pub fn cut(&mut self, one: NodeId, another: NodeId) {
        self.cut_links.extend([(one, another), (another, one)]);
    }

    pub fn raft(&self, node: NodeId) -> &Raft {
        self.nodes[&node].router.group().raft()
    }

    /// The leader and the two followers of three nodes.
    pub fn roles(&self) -> [NodeId; 3] {
        let (leader, follower) = (self.leader().expect("there is a leader"), self.follower());
        [leader, follower, remaining_node(leader, follower)]
    }

    /// Like [`Cluster::kill`], but the disk completes all writes first, and no node learns that.
    pub fn kill_after_writes(&mut self, node: NodeId) -> Recovered {
        complete_writes(self.nodes.get_mut(&node).expect("the node runs"));
        self.kill(node)
    }

    pub fn now(&self) -> Now {
        Now { time: Time::from_millis(self.now_ms), wall_ms: WALL_MS + self.now_ms }
    }

    /// The clocks of a node.
    pub fn now_at(&self, node: NodeId) -> Now {
        let ahead_ms = self.wall_ahead_ms.get(&node).copied().unwrap_or(0);
        let now_ms = self.now_ms - self.stood_still_ms.get(&node).copied().unwrap_or(0);
        let wall_ms = (WALL_MS + now_ms).saturating_add_signed(ahead_ms);
        Now { time: Time::from_millis(now_ms), wall_ms }
    }

    pub fn leader(&self) -> Option<NodeId> {
        let leads = |node: &Node| matches!(node.router.group().raft().role(), Role::Leader(_));
        let terms = self.nodes.iter().filter(|(_, node)| leads(node));
        terms.max_by_key(|(_, node)| node.router.group().raft().term()).map(|(&id, _)| id)
    }

    pub fn follower(&self) -> NodeId {
        let leader = self.leader();
        *self.nodes.keys().find(|&&node| Some(node) != leader).expect("there is a follower")
    }

    /// Sends a client's request to a node. The result identifies its reply.
    pub fn send(&mut self, node: NodeId, connection: u64, request: Request) -> (NodeId, Ticket) {
        self.send_with_claim(node, connection, request, AuthContext::default())
    }

    pub fn send_with_claim(
        &mut self,
        node: NodeId,
        connection: u64,
        request: Request,
        auth: AuthContext,
    ) -> (NodeId, Ticket) {
        self.last_number += 1;
        let ticket = Ticket { connection, number: self.last_number };
        let input = Input::Request { ticket, request, auth };
        self.nodes.get_mut(&node).expect("the node runs").inbox.push(input);
        (node, ticket)
    }

    pub fn input(&mut self, node: NodeId, input: Input) {
        self.nodes.get_mut(&node).expect("the node runs").inbox.push(input);
    }

    /// Lets a node take a turn in the next millisecond, even without an input.
    pub fn request_turn(&mut self, node: NodeId) {
        self.nodes.get_mut(&node).expect("the node runs").wake_at = Some(Time::ZERO);
    }

    /// Changes the cluster's memory settings, as CONFIG SET does.
    pub fn set_memory_limit(&mut self, limit: MemoryLimit) {
        let change = MemoryChange { bytes: Some(limit.bytes), eviction: Some(limit.eviction) };
        let reply = self.call(self.leader().unwrap(), 98, Request::Configure(change.into()));
        assert_eq!(reply, Reply::Done);
    }

    pub fn reply(&self, asked: (NodeId, Ticket)) -> Option<&Reply> {
        self.replies.get(&asked)
    }

    /// Sends a request and waits for the reply.
    pub fn call(&mut self, node: NodeId, connection: u64, request: Request) -> Reply {
        let asked = self.send(node, connection, request);
        self.wait_for(asked)
    }

    pub fn wait_for(&mut self, asked: (NodeId, Ticket)) -> Reply {
        self.run_until("a reply", |cluster| cluster.replies.contains_key(&asked));
        self.replies.remove(&asked).expect("the reply has arrived")
    }

    /// Runs the cluster until a condition is true. Fails after 20 s.
    pub fn run_until(&mut self, what: &str, mut happened: impl FnMut(&Self) -> bool) {
        self.run_until_mut(what, |cluster| happened(cluster));
    }

    /// Like [`Cluster::run_until`], with a condition that can change the cluster.
    pub fn run_until_mut(&mut self, what: &str, mut happened: impl FnMut(&mut Self) -> bool) {
        let give_up_at = self.now_ms + 20_000;
        while !happened(self) {
            assert!(self.now_ms < give_up_at, "waited 20 s for {what}: {:?}", self.states());
            self.run_one_ms();
        }
    }

    pub fn run_ms(&mut self, millis: u64) {
        (0..millis).for_each(|_| self.run_one_ms());
    }

    fn states(&self) -> Vec<String> {
        self.nodes.values().map(|node| format!("{:?}", node.router.group().raft())).collect()
    }

    /// Runs the cluster for a millisecond: disks, then network, then all nodes with something to
    /// do.
    fn run_one_ms(&mut self) {
        self.now_ms += 1;
        for (&id, node) in &mut self.nodes {
            node.worked_ms = if node.work.is_empty() { 0 } else { node.worked_ms + 1 };
            let is_done = self.long_call_ms.get(&id).is_none_or(|&ms| node.worked_ms >= ms);
            if is_done && !self.stuck_workers {
                node.worked_ms = 0;
                node.inbox.extend(node.work.drain(..).map(|work| Input::Worked(work.run())));
            }
            node.files.work(self.snapshot_rates.get(&id).copied(), &mut node.inbox);
            if !self.stuck_disks.contains(&id) && self.now_ms.is_multiple_of(self.fsync_ms) {
                complete_writes(node);
            }
        }
        for (from, to, message) in std::mem::take(&mut self.network) {
            let is_state = matches!(message, PeerMessage::State(_));
            let lost = self.cut_links.contains(&(from, to))
                || !self.nodes.contains_key(&from)
                || (self.old.contains(&to) && is_too_new(Format::FLOOR, &message))
                || (is_state && self.silent_about_state.contains(&from))
                || (self.loses_snapshot_messages && matches!(message, PeerMessage::Snapshot(_)));
            if let (false, Some(node)) = (lost, self.nodes.get_mut(&to)) {
                let twice =
                    self.duplicates_messages && !matches!(message, PeerMessage::Snapshot(_));
                let copy = twice.then(|| Input::Peer { from, message: message.clone() });
                node.inbox.push(Input::Peer { from, message });
                node.inbox.extend(copy);
            }
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        ids.into_iter().for_each(|id| self.turn(id));
    }

    fn turn(&mut self, id: NodeId) {
        if self.paused.contains(&id) {
            return;
        }
        let now = self.now_at(id);
        let node = self.nodes.get_mut(&id).expect("the node runs");
        let is_due = node.wake_at.is_some_and(|at| at <= now.time);
        if node.inbox.is_empty() && !is_due {
            return;
        }
        let mut arrived = std::mem::take(&mut node.inbox);
        node.fences.lift_before(&mut arrived);
        node.invariants.note_inputs(&arrived);
        let effects = node.router.turn(arrived.into_iter(), || now);
        node.invariants.check(&node.router, &effects);
        if !self.keeps_fences {
            node.fences.note_replies(&effects.replies);
        }
        node.wake_at = effects.wake_at;
        node.drained |= effects.drained;
        node.removed |= effects.removed;
        node.pinned = effects.pinned;
        if let Some(last) = effects.truncated {
            node.disk.iter_mut().for_each(|it| it.entries.retain(|entry| entry.id.index <= last));
        }
        node.disk.extend(effects.write.clone());
        self.route(id, effects);
    }

    fn route(&mut self, id: NodeId, mut effects: Effects) {
        if let Some(pushes) = &mut self.shared_pushes {
            pushes.append(&mut effects.pushes);
        }
        for push in effects.pushes.into_iter().filter(|push| push.confirms.is_none()) {
            push.to
                .iter()
                .for_each(|&to| self.pushed.entry((id, to)).or_default().extend(push.joined(true)));
        }
        self.held.extend(effects.paused.into_iter().map(|ticket| (id, ticket)));
        self.claims.extend(effects.claims);
        if effects.returns_memory {
            self.returning_memory.insert(id);
        }
        for connection in effects.closed {
            self.closed.insert((id, connection));
            self.input(id, Input::ConnectionClosed { connection });
        }
        for (ticket, reply) in effects.replies {
            let earlier = self.replies.insert((id, ticket), reply);
            assert!(earlier.is_none(), "{ticket:?} got two replies");
        }
        for (to, message) in effects.messages {
            self.network.push_back((id, to, message));
        }
        self.closed_runs.extend(effects.closed_runs.into_iter().map(|(node, run)| (id, node, run)));
        if let Some(suspect) = effects.suspect.filter(|node| self.refusing.contains(node)) {
            self.input(id, Input::DialRefused(suspect));
        }
        for Probe { id: probe, address, .. } in effects.probes {
            let found = self.nodes_by_address.get(&address).cloned();
            let found = found.ok_or_else(|| format!("cannot reach {address}"));
            self.input(id, Input::Probed { id: probe, found });
        }
        assert!(effects.fault.is_none() || self.expects_faults, "{:?}", effects.fault);
        match effects.fault {
            Some(fault) => self.faults.insert(id, fault),
            None => self.faults.remove(&id),
        };
        let node = self.nodes.get_mut(&id).expect("the node runs");
        for fetch in effects.fetch {
            let read = node.journal_read(&fetch);
            node.inbox.push(Input::Fetched { fetch, read });
        }
        node.work.extend(effects.work);
        node.files.jobs.extend(effects.snapshots);
        if !self.snapshot_rates.contains_key(&id) {
            node.files.work(None, &mut node.inbox);
        }
        if let Some(last) = effects.snapshot_taken {
            node.compact(last);
        }
    }
}

impl Node {
    /// The entries that are on the node's disk.
    pub fn journal_entries(&self) -> &[Entry] {
        &self.journal.entries
    }

    pub fn journal_bytes(&self) -> u64 {
        self.journal.entries.iter().map(|entry| entry.size() as u64).sum()
    }

    fn journal_read(&self, fetch: &raft::Fetch) -> Option<(EntryId, Vec<Entry>)> {
        let base = self.journal.snapshot.as_ref().map_or(EntryId::ZERO, |meta| meta.last);
        let before = self.journal.entries.iter().map(|entry| entry.id);
        let prev = [base].into_iter().chain(before).find(|id| id.index == fetch.from.prev())?;
        let wanted = |entry: &&Entry| entry.id.index >= fetch.from && entry.id.index <= fetch.to;
        Some((prev, self.journal.entries.iter().filter(wanted).take(5).cloned().collect()))
    }

    /// Deletes the entries that a snapshot covers.
    fn compact(&mut self, last: EntryId) {
        self.journal.entries.retain(|entry| entry.id.index > last.index);
        self.journal.snapshot = Some(self.files.meta(last));
        self.tell_journal();
    }

    /// Sets the size of entries for which the disk has space.
    pub fn set_room(&mut self, bytes: u64) {
        self.room_bytes = bytes;
        self.tell_journal();
    }

    fn tell_journal(&mut self) {
        let (journal_bytes, room_bytes) = (self.journal_bytes(), self.room_bytes);
        self.inbox.push(Input::JournalChanged {
            journal_bytes,
            written_bytes: self.written_bytes,
            room_bytes,
        });
    }
}

fn complete_writes(node: &mut Node) {
    for write in std::mem::take(&mut node.disk) {
        if let Some(first) = write.entries.first() {
            node.journal.entries.retain(|entry| entry.id.index < first.id.index);
        }
        let commands = |entry: &&Entry| matches!(entry.payload, Payload::Command(_));
        let write_bytes: usize = write.entries.iter().filter(commands).map(Entry::size).sum();
        node.written_bytes += write.entries.iter().map(|entry| entry.size() as u64).sum::<u64>();
        let written_bytes = node.written_bytes;
        node.journal.entries.extend(write.entries);
        node.journal.hard_state = write.hard_state;
        let last = node.journal.entries.last().map_or(Index(0), |entry| entry.id.index);
        node.journal.hard_state.commit = write.hard_state.commit.min(last);
        if let Some(base) = write.base {
            node.journal.entries.retain(|entry| entry.id.index > base.last.index);
            node.journal.snapshot = Some(base);
        }
        if node.room_bytes < u64::MAX {
            let left = node.room_bytes.checked_sub(write_bytes as u64);
            node.room_bytes = left.expect("a full disk gets no more than it has space for");
        }
        let (journal_bytes, room_bytes) = (node.journal_bytes(), node.room_bytes);
        node.inbox.push(Input::Durable {
            seq: write.seq,
            journal_bytes,
            written_bytes,
            room_bytes,
        });
    }
}
