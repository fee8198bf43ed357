//! A simulated machine and the node on it. The node runs the real router, group, write-ahead log,
//! recovery and snapshot code. Only its disk and its clocks are simulated.

use std::collections::{BTreeMap, VecDeque};

use raftcache::fsm::{Fsm, Limits};
use raftcache::raft::{self, ClusterId, Member, NodeId, Raft, ReadMode, Recovered};
use raftcache::replica::group::{
    self, AcknowledgedIndexes, CanWait, ClockNote, Group, Input, Now, Peer, Run, SnapshotJob,
};
use raftcache::replica::peer::LinkClass;
use raftcache::replica::router::{self, Router};
use raftcache::replica::storage::{
    self, Founding, JournalFeed, JournalJob, JournalWorker, Opened, SnapshotConfig, SnapshotWorker,
};
use raftcache::util::format::{Format, Program, Secret};
use raftcache::wal::{self, Identity, Wal, WalError};

use super::clock::Clock;
use super::costs::Costs;
use super::faulty_disk::FaultyDisk;
use super::passwords::RedisFiles;
use super::plan::Plan;
use super::world::reads::WaitingRead;

/// Whether the state of a node was replaced by a wrong one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateFault {
    None,
    Undetected,
    Detected,
}

/// A machine. Its disk and its clocks outlive the process of the node.
pub struct Machine {
    pub name: String,
    /// The version that is installed.
    pub program: Program,
    pub disk: FaultyDisk,
    pub clock: Clock,
    /// The number of the machine's boot, and the last note of a node about its clocks.
    pub boot: u128,
    pub clock_note: Option<(NodeId, ClockNote)>,
    /// The acknowledged indexes that a node has last stored here.
    pub acknowledged: Option<(NodeId, AcknowledgedIndexes)>,
    /// Whether its disk is an old copy of a member's.
    pub is_copy: bool,
    pub process: Option<Process>,
    /// The number of its last process. The processes of all machines are counted together.
    pub epoch: u64,
    /// How often the machine has changed its addresses.
    pub moves: u64,
    /// Whether its node bootstraps the cluster.
    pub bootstraps: bool,
    /// Whether its node replaces the member that has the same name.
    pub rebuild: bool,
    /// Whether its node was removed, and must not be started again.
    pub retired: bool,
    /// The time before which its node isn't started.
    pub off_until: u64,
    /// The factor by which its disk is slower than planned.
    pub disk_slowdown: u64,
    /// The bytes that its disk had read and written when it last took time for them.
    pub charged_disk_bytes: u64,
    /// The time until which its disk does nothing.
    pub disk_stalled_until: u64,
    /// Whether the process crashes as soon as its stalled disk has done some work, before it can
    /// report that.
    pub crashes_after_stall: bool,
    /// The factor by which its messages take longer than planned.
    pub network_slowdown: u64,
    /// The class of links on which all its messages are lost.
    pub blocked_class: Option<LinkClass>,
    /// The time before which none of its entries and forwarded requests arrive.
    pub link_stalled_until: u64,
    /// Messages to this machine are delayed more and more: since when, and by how much at most.
    pub late: Option<(u64, u64)>,
    /// Whether its state differs from what its log says.
    pub state_fault: StateFault,
    /// Whether its node has `--read-replica`.
    pub read_replica: bool,
    /// Whether a file on its disk was damaged.
    pub damaged: bool,
    /// Messages of processes up to this number are lost if they have not arrived yet.
    pub silent_up_to: u64,
    /// Its further files, if its node is started like Redis.
    pub redis: Option<RedisFiles>,
}

impl Machine {
    pub fn new(name: String, clock: Clock) -> Self {
        Self {
            name,
            program: Program::current(),
            disk: FaultyDisk::default(),
            clock,
            boot: 1,
            clock_note: None,
            acknowledged: None,
            is_copy: false,
            process: None,
            epoch: 0,
            moves: 0,
            bootstraps: false,
            rebuild: false,
            retired: false,
            off_until: 0,
            disk_slowdown: 1,
            disk_stalled_until: 0,
            crashes_after_stall: false,
            charged_disk_bytes: 0,
            network_slowdown: 1,
            blocked_class: None,
            link_stalled_until: 0,
            late: None,
            state_fault: StateFault::None,
            read_replica: false,
            damaged: false,
            silent_up_to: 0,
            redis: None,
        }
    }

    /// Whether its node runs, but has not joined a cluster yet.
    pub fn is_newcomer(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.journal.is_none())
    }

    /// The record of its node as the initial member of a cluster.
    pub fn as_voter(&self) -> Member {
        Member {
            name: self.name.clone(),
            peer_address: self.peer_address(),
            client_address: self.client_address(),
            voter: true,
        }
    }

    pub fn peer_address(&self) -> String {
        format!("{}.{}:peer", self.name, self.moves)
    }

    pub fn client_address(&self) -> String {
        format!("{}.{}:client", self.name, self.moves)
    }
}

/// A thread that works on the disk. Its work is done at once, and its reports are delivered after
/// the time that the work takes.
pub struct Thread<W, J> {
    pub worker: W,
    pub queue: VecDeque<J>,
    /// The reports of the current job. `None` if the thread is idle.
    pub reports: Option<Vec<Input>>,
}

impl<W, J> Thread<W, J> {
    fn new(worker: W) -> Self {
        Self { worker, queue: VecDeque::new(), reports: None }
    }
}

pub type JournalThread = Thread<JournalWorker<FaultyDisk>, JournalJob>;
pub type SnapshotThread = Thread<SnapshotWorker<FaultyDisk>, SnapshotJob>;

/// An event after which a crash is interesting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashPoint {
    /// The node has sent a vote, an acknowledgement or a reply, so others may rely on it.
    Vote,
    Acknowledgement,
    Reply,
    /// The node was elected, and no other node knows it yet.
    Elected,
    /// The leader has committed an entry, and no other node knows it yet.
    Commit,
}

/// The process of a node.
pub struct Process {
    pub epoch: u64,
    pub run: Run,
    pub read_mode: ReadMode,
    /// The reads that wait outside of the router.
    pub waiting_reads: Vec<WaitingRead>,
    /// The last entry that its journal had at the start.
    pub replays_until: raftcache::raft::Index,
    /// The time at which it next stores the acknowledged indexes.
    pub acknowledged_due_us: u64,
    /// The first note about its clocks. A real node stores it as soon as it is up to date.
    pub first_clock_note: Option<ClockNote>,
    /// The inputs that need no turn, as the last turn has named them.
    pub can_wait: CanWait,
    pub identity: Identity,
    /// What was on the disk when the process started, with all entries after the snapshot.
    pub recovered: Recovered,
    pub router: Router,
    pub invariants: router::Invariants,
    pub inbox: Vec<Input>,
    pub fences: crate::fences::Fences,
    /// The time of the next turn.
    pub turn_at: u64,
    pub costs: Costs,
    /// What the node last read from its clocks.
    pub last_reading: Option<Now>,
    /// The process is suspended: since when, and until when.
    pub paused: Option<(u64, u64)>,
    pub journal: Option<JournalThread>,
    pub snapshots: Option<SnapshotThread>,
    /// The addresses of other nodes: from the log, from their messages, and from probes.
    pub log_addresses: BTreeMap<NodeId, String>,
    pub announced_addresses: BTreeMap<NodeId, String>,
    pub probed_addresses: BTreeMap<NodeId, String>,
    /// The last process of each node that has connected to this one, and the format that it reads.
    pub connected: BTreeMap<NodeId, (u64, Format)>,
    pub feed: JournalFeed,
    /// The process crashes at the next event of this kind.
    pub crash_point: Option<CrashPoint>,
    /// The number of disk operations whose results the process may have reported. A crash can't
    /// undo them.
    pub reported_operations: usize,
}

pub fn wal_config(plan: &Plan, identity: &Identity, cluster: ClusterId) -> wal::Config {
    wal::Config {
        segment_bytes: plan.segment_bytes,
        zeros_bytes: 8 << 10,
        // On a small volume, a real node keeps a quarter of a segment for votes, which is half of this.
        reserve_bytes: plan.segment_bytes / if plan.volume.is_some() { 2 } else { 4 },
        pin_limit_bytes: plan.pin_limit_bytes(),
        // Most starts have to read their log in several parts.
        window_bytes: plan.append_bytes,
        ..wal::Config::new(identity.node, cluster)
    }
}

/// Loads the identity from a machine's disk. A disk without one gets a new one, with these ids.
fn load_or_create_identity(
    machine: &Machine,
    node: NodeId,
    cluster: ClusterId,
) -> Result<Identity, WalError> {
    if let Some(identity) = Identity::load(&machine.disk)? {
        return Ok(identity);
    }

    let identity = Identity {
        node,
        cluster: machine.bootstraps.then_some(cluster),
        founder: machine.bootstraps,
        has_journal: false,
        name: machine.name.clone(),
        format: Format::V1,
    };
    identity.save(&machine.disk)?;
    Ok(identity)
}

/// Starts the node of a machine with what is on its disk.
pub fn boot(
    machine: &mut Machine,
    plan: &Plan,
    shard: usize,
    (fresh_node, fresh_cluster, seed): (NodeId, ClusterId, u64),
    now_us: u64,
) -> Result<Process, WalError> {
    let disk = machine.disk.clone();
    let mut identity = load_or_create_identity(machine, fresh_node, fresh_cluster)?;

    let (wal, recovered, fsm, newest_snapshot) = match identity.cluster {
        Some(cluster) => {
            let config = wal_config(plan, &identity, cluster);
            let member = machine.as_voter();
            let initial_state = || Founding {
                member,
                format: plan.first_format(),
                secret: Secret(seed.into()),
                users: machine.redis.iter().flat_map(RedisFiles::first_users).collect(),
            };
            let Opened { wal, recovered, fsm, newest_snapshot } =
                storage::open(&disk, &mut identity, config, initial_state)?;
            (Some(wal), recovered, fsm, newest_snapshot)
        }
        None => (None, Recovered::default(), Fsm::new(Limits::default()), None),
    };

    let fsm = match machine.state_fault {
        StateFault::Undetected if fsm.applied() > 0 => empty_state(fsm.applied()),
        _ => {
            machine.state_fault = StateFault::None;
            fsm
        }
    };

    let raft_config = raft_config(plan, identity.node, seed);
    let read_mode = raft_config.read_mode;
    let raft = Raft::new(raft_config, recovered.clone(), machine.clock.read(now_us).time);
    let entries = wal.iter().flat_map(Wal::tail).collect::<Result<_, _>>()?;
    let recovered = Recovered { on_disk: None, entries, ..recovered };
    let mut config = group_config(machine, plan, shard, &identity, seed);
    if let Some(files) = &mut machine.redis {
        files.configure(&mut config, seed);
    }
    let run = config.run;
    let router = Router::new(Group::new(config, raft, fsm, newest_snapshot));

    let mut process = Process {
        fences: Default::default(),
        epoch: machine.epoch,
        run,
        read_mode,
        waiting_reads: Vec::new(),
        acknowledged_due_us: now_us,
        first_clock_note: None,
        replays_until: router.group().raft().last().index,
        can_wait: CanWait::default(),
        identity,
        recovered,
        router,
        invariants: router::Invariants::default(),
        inbox: Vec::new(),
        turn_at: u64::MAX,
        costs: Costs::default(),
        last_reading: None,
        paused: None,
        journal: None,
        snapshots: None,
        log_addresses: BTreeMap::new(),
        announced_addresses: BTreeMap::new(),
        probed_addresses: BTreeMap::new(),
        connected: BTreeMap::new(),
        feed: JournalFeed::default(),
        crash_point: None,
        reported_operations: disk.operations(),
    };
    if let Some(wal) = wal {
        process.begin_journal(plan, wal);
    }
    Ok(process)
}

/// An empty state in which all entries up to `applied` are applied.
fn empty_state(applied: u64) -> Fsm {
    let mut fsm = Fsm::new(Limits::default());
    for index in 1..=applied {
        fsm.apply_non_command(index);
    }
    fsm
}

fn group_config(
    machine: &Machine,
    plan: &Plan,
    shard: usize,
    identity: &Identity,
    seed: u64,
) -> group::Config {
    // The machine may still have what an earlier node has stored there.
    let stored = machine.acknowledged.clone().filter(|(node, _)| *node == identity.node);
    let clock_note = machine.clock_note.filter(|(node, _)| *node == identity.node);

    let mut config = group::Config {
        run: Run(machine.epoch),
        evidence: stored.map(|(_, acknowledged)| acknowledged).unwrap_or_default(),
        cluster: identity.cluster,
        shard: (shard > 0).then(|| format!("s{shard}")),
        cluster_port: if plan.has_shards() { 5001 } else { 0 },
        slots_per_move: plan.slots_per_move,
        program: machine.program.clone(),
        boot: machine.boot,
        clock_note: clock_note.map(|(_, note)| note),
        snapshot_log_bytes: plan.snapshot_log_bytes,
        snapshot_piece_keys: plan.snapshot_piece_keys,
        snapshot_pieces_under_way: plan.snapshot_pieces_in_flight,
        // The defaults are longer than a whole run.
        lost_after: std::time::Duration::from_secs(2),
        longest_snapshot_refusal: std::time::Duration::from_secs(8),
        interpreter: Some(raftcache::replica::group::Interpreter::new(None)),
        ..group::Config::new(machine.name.clone(), 1 << 30)
    };
    if plan.has_bulk_load {
        config.copy_on_write_bytes = 256 << 10;
    }

    if plan.applies_slowly {
        config.applied_bytes_per_turn = 32;
    } else if let Some(load) = plan.load {
        // A turn has to stay well below the interval of heartbeats.
        config.applied_bytes_per_turn = [3000, 10_000][(seed % 2) as usize];
        load.configure(&mut config);
    } else if plan.has_collections {
        // Nodes differ in which calls they take for long.
        config.applied_bytes_per_turn = [3000, 10_000, 1 << 20][(seed % 3) as usize];
    }
    config
}

fn raft_config(plan: &Plan, node: NodeId, seed: u64) -> raft::Config {
    let ms = std::time::Duration::from_millis;
    raft::Config {
        heartbeat_interval: ms(plan.heartbeat_ms),
        election_timeout_min: ms(plan.promise_ms()),
        election_timeout_max: ms(2 * plan.promise_ms()),
        promise: ms(plan.promise_ms() / 2),
        longest_promise: ms(plan.promise_ms()),
        read_mode: plan.read_modes[seed as usize % plan.read_modes.len()],
        append_bytes: plan.append_bytes,
        inflight_bytes: plan.inflight_bytes(),
        log_tail_bytes: plan.log_tail_bytes,
        disk_lag_bytes: plan.disk_lag_bytes,
        backlog_bytes: plan.disk_lag_bytes,
        ..raft::Config::new(node, seed)
    }
}

impl Process {
    fn begin_journal(&mut self, plan: &Plan, wal: Wal<FaultyDisk>) {
        let disk = wal.disk().clone();
        let cluster = wal.cluster();
        let mut journal = JournalWorker::new(wal);
        journal.report_space(&mut |input| self.inbox.push(input));
        self.journal = Some(Thread::new(journal));

        // Queues and scripts make the state several times as large, and each chunk takes a round trip.
        let chunk_bytes = plan.chunk_bytes * if plan.has_queues { 4 } else { 1 };
        let config = SnapshotConfig { chunk_bytes, ..SnapshotConfig::default() };
        let snapshots = SnapshotWorker::with_config(disk, cluster, config);
        self.snapshots = Some(Thread::new(snapshots));
    }

    /// Joins the cluster of the first member that contacts this node.
    pub fn adopt(
        &mut self,
        disk: &FaultyDisk,
        plan: &Plan,
        cluster: ClusterId,
    ) -> Result<(), WalError> {
        let config = wal_config(plan, &self.identity, cluster);
        let wal = storage::adopt(disk, &mut self.identity, cluster, config)?;
        self.begin_journal(plan, wal);
        self.reported_operations = disk.operations();
        self.inbox.push(Input::JoinedCluster(cluster));
        Ok(())
    }

    pub fn raft(&self) -> &Raft {
        self.router.group().raft()
    }

    pub fn node(&self) -> NodeId {
        self.identity.node
    }

    pub fn leads(&self) -> bool {
        matches!(self.raft().role(), raft::Role::Leader(_))
    }

    /// What a probe of this node returns.
    pub fn peer(&self, machine: &Machine) -> Peer {
        Peer {
            node: self.node(),
            cluster: self.identity.cluster,
            name: self.identity.name.clone(),
            client_address: machine.client_address(),
            rebuild: machine.rebuild,
            program: machine.program.clone(),
            run: self.run,
            machine_limit_bytes: None,
            read_replica: machine.read_replica,
            member: self.raft().applied_membership().contains(self.node()),
        }
    }

    /// Replaces the addresses from the log. One that has changed overrides the result of a probe.
    pub fn set_log_addresses(&mut self, addresses: BTreeMap<NodeId, String>) {
        let old = std::mem::replace(&mut self.log_addresses, addresses);
        self.probed_addresses.retain(|node, _| self.log_addresses.get(node) == old.get(node));

        // Nodes that were removed still get a last message.
        for (node, address) in old {
            self.announced_addresses.entry(node).or_insert(address);
        }
    }

    /// The address of another node, as far as this one knows it.
    pub fn address_of(&self, node: NodeId) -> Option<&String> {
        self.announced_addresses
            .get(&node)
            .or_else(|| self.probed_addresses.get(&node))
            .or_else(|| self.log_addresses.get(&node))
    }
}
