//! The plan, which holds the random choices that are made once per seed. Each seed has its own set
//! of faults with its own rates, because faults that always happen together hide each other.

use raftcache::raft::ReadMode;
use raftcache::request::shards::{SLOTS, slot_of};
use raftcache::util::format::Format;
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::capacity::volumes::Volume;
use super::load::Load;
use super::rates::Rates;
use super::shards::Disaster;
use super::starts::Start;

pub const MS: u64 = 1000;
pub const SECOND: u64 = 1_000_000;

/// For how long faults happen.
pub const FAULTS_US: u64 = 50 * SECOND;

/// For how long faults happen in a run with shards.
const SHARD_FAULTS_US: u64 = 15 * SECOND;

/// The largest factor by which messages of a slow peer take longer.
pub const SLOWEST: u64 = 40;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A process crashes, with or without its machine.
    Crash,
    /// A node crashes right after it has sent something, and loses unsynced writes.
    /// Another node may be cut off at the same time.
    CrashAfterSending,
    /// The leader crashes, and voters crash when they vote.
    CrashVoters,
    /// One leader after the other crashes right after its election or its first commit.
    CrashNewLeaders,
    /// The leader loses contact to one node, and later to all. The other voters restart, and must
    /// remember their promises to the leader.
    RestartVoters,
    /// A node, often the leader, is cut off while its disk stalls. It crashes when it next responds
    /// to an append.
    HungLeader,
    /// All nodes crash at once.
    CrashAll,
    /// One node is cut off.
    Isolate,
    /// The network splits into two parts.
    Split,
    /// The messages to one node, or those from it, are lost.
    OneWay,
    /// The network splits into two parts, and one node is connected to both.
    Bridge,
    /// The messages to and from one node take long.
    SlowPeer,
    /// A disk is slow.
    SlowDisk,
    /// A disk does nothing for up to four seconds.
    StalledDisk,
    /// A disk stalls. Then it stores what was queued, and the process crashes before it can report
    /// that.
    CrashAfterStall,
    /// A sync fails.
    FailedSync,
    /// A disk becomes full.
    FullDisk,
    /// A file of a node is damaged while the node is down.
    Damage,
    /// A wall clock jumps.
    WallJump,
    /// All nodes crash, and start with wall clocks that are wrong by the same time.
    CrashWithWrongClocks,
    /// A wall clock stops, or runs again.
    WallStuck,
    /// A process is suspended.
    Pause,
    /// Messages to the leader are delayed more and more. Then its own messages are lost.
    DelayedAnswers,
    /// Two nodes are added at once, and the leader is cut off together with them.
    TwoLearners,
    /// Two leaders change the members, and neither knows of the other's change.
    SplitChange,
    /// A leader returns with uncommitted entries, while another node has newer ones that only it
    /// holds: Figure 8 of the Raft paper.
    ReturningLeader,
    /// A node learns late that it has received a snapshot, and there is a new leader by then.
    LateSnapshot,
    /// The leader is asked to hand over leadership, or the election timeout is changed.
    Transfer,
    /// A node is added, removed or replaced.
    Membership,
    /// A node restarts with another address.
    ChangeAddress,
    /// A node restarts with an empty disk.
    EmptyDisk,
    /// A second machine is started with the name of a member.
    SameName,
    /// One of three voters is to be removed while the disk of another one hangs.
    RemovalWithHungDisk,
    /// A node restarts with an old copy of its disk.
    RestoredDisk,
    /// A second machine is started with an old copy of a member's disk.
    ClonedMachine,
    /// A node restarts without its volume, and later with it.
    UnmountedVolume,
    /// The messages of one node are lost on one class of links.
    BlockedClass,
    /// The entries and the forwarded requests of one node are held up for longer than the request
    /// timeout, while its heartbeats pass.
    StalledLink,
}

/// Faults after which all processes keep running, with everything in memory.
const NO_RESTARTS: [Fault; 14] = [
    Fault::StalledLink,
    Fault::BlockedClass,
    Fault::Isolate,
    Fault::Split,
    Fault::OneWay,
    Fault::Bridge,
    Fault::SlowPeer,
    Fault::SlowDisk,
    Fault::StalledDisk,
    Fault::FullDisk,
    Fault::DelayedAnswers,
    Fault::TwoLearners,
    Fault::ReturningLeader,
    Fault::Transfer,
];

const FAULTS: [Fault; 36] = [
    Fault::Crash,
    Fault::CrashAfterSending,
    Fault::CrashVoters,
    Fault::CrashNewLeaders,
    Fault::RestartVoters,
    Fault::HungLeader,
    Fault::CrashAll,
    Fault::Isolate,
    Fault::Split,
    Fault::OneWay,
    Fault::Bridge,
    Fault::SlowPeer,
    Fault::SlowDisk,
    Fault::StalledDisk,
    Fault::CrashAfterStall,
    Fault::FailedSync,
    Fault::FullDisk,
    Fault::Damage,
    Fault::WallJump,
    Fault::WallStuck,
    Fault::CrashWithWrongClocks,
    Fault::Pause,
    Fault::DelayedAnswers,
    Fault::TwoLearners,
    Fault::SplitChange,
    Fault::ReturningLeader,
    Fault::LateSnapshot,
    Fault::Transfer,
    Fault::Membership,
    Fault::ChangeAddress,
    Fault::EmptyDisk,
    Fault::SameName,
    Fault::RemovalWithHungDisk,
    Fault::RestoredDisk,
    Fault::ClonedMachine,
    Fault::UnmountedVolume,
];

/// From this seed on, nodes apply entries slowly: a command per turn, with time in between. So
/// requests, messages and faults arrive in the middle of entries.
pub const SLOW_APPLY_SEEDS: u64 = 1_000_000_000_000_000;

/// From this seed on, there are two to four clusters, which are added and removed as shards.
pub const SHARD_SEEDS: u64 = 2 * SLOW_APPLY_SEEDS;

/// From this seed on, up to the next kind, applying takes time, and clients overload the cluster or
/// fill its memory.
pub const LOAD_SEEDS: u64 = SLOW_APPLY_SEEDS / 2;

/// From this seed on, up to the next kind, clients use half of what slow links and disks can carry.
pub const BULK_SEEDS: u64 = LOAD_SEEDS / 2;

/// From this seed on, up to the next kind, the nodes have small volumes.
pub const VOLUME_SEEDS: u64 = BULK_SEEDS / 2;

/// From this seed on, up to the next kind, further clients mix all kinds of requests. That also holds
/// for the seeds that are this far above [`SHARD_SEEDS`].
pub const MIXED_SEEDS: u64 = VOLUME_SEEDS / 2;

/// Below this seed, also among those with shards, links and disks carry any number of bytes in no
/// time. The list of mutants names some of those seeds, so their plans stay as they are.
pub const UNLISTED_SEEDS: u64 = 1_000_000;

/// The nodes whose clocks stand still while they are paused, as those of a virtual machine may.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoppedClocks {
    None,
    WithoutLease,
    /// Reads aren't linearizable then, if a node has a lease.
    All,
}

/// The plan of one seed.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The number of clusters, and of nodes in each.
    pub shards: usize,
    pub nodes: usize,
    /// The number of read replicas that each cluster gets besides these nodes.
    pub read_replicas: usize,
    pub slots_per_move: usize,
    pub clients: usize,
    /// Each process gets one of these.
    pub read_modes: &'static [ReadMode],
    pub stopped_clocks: StoppedClocks,
    /// Whether the connections of an isolated node are reset, and new ones refused.
    pub has_firewalls: bool,
    /// The largest drift of a monotonic clock, in parts per million.
    pub drift_ppm: i64,
    /// The largest initial error of a wall clock.
    pub wall_off_ms: i64,
    pub heartbeat_ms: u64,
    pub snapshot_log_bytes: u64,
    pub applies_slowly: bool,
    pub snapshot_piece_keys: usize,
    pub snapshot_pieces_in_flight: usize,
    /// The number of spaces that are appended to each value.
    pub padding_bytes: usize,
    pub segment_bytes: u64,
    pub chunk_bytes: usize,
    pub log_tail_bytes: usize,
    pub append_bytes: usize,
    pub disk_lag_bytes: usize,
    /// The shortest and the longest delay of a message.
    pub delay_us: (u64, u64),
    /// How many of a million messages are lost, repeated or damaged.
    pub drop_ppm: u32,
    pub double_ppm: u32,
    pub corrupt_ppm: u32,
    /// Whether messages can overtake each other on one connection.
    pub reorder: bool,
    /// The shortest and the longest time of a sync.
    pub sync_us: (u64, u64),
    /// `None` if a byte takes no time.
    pub rates: Option<Rates>,
    /// Whether clients use half of the capacity, also after the faults.
    pub has_bulk_load: bool,
    /// `None` if the volumes have no limit.
    pub volume: Option<Volume>,
    pub faults: Vec<Fault>,
    pub load: Option<Load>,
    /// Whether clients use collections.
    pub has_collections: bool,
    /// Whether workers use queues.
    pub has_queues: bool,
    /// The number of SETs at the end of each pipeline. If it is odd, a transaction follows them. Only
    /// seeds with shards have pipelines.
    pub pipelined_sets: u64,
    /// Whether clients look for holes in a pipeline, and for writes that overtake others.
    pub checks_order: bool,
    /// Whether clients watch an absent key.
    pub checks_watches: bool,
    /// Whether clients close early, and look at their keys after UNKNOWN.
    pub checks_outcomes: bool,
    /// Whether further clients mix all kinds of requests, for the oracle.
    pub has_mixed_clients: bool,
    /// Whether each write of the pair also has an absolute expiry time, for a key that doesn't exist.
    pub has_absolute_expiry: bool,
    pub start: Start,
    /// What happens to one shard after the other faults.
    pub disaster: Option<Disaster>,
    /// The longest time between two faults.
    pub fault_every_ms: u64,
    /// The longest time until faults are healed.
    pub heal_every_ms: u64,
    /// The longest pause of a client between two series of requests.
    pub rest_ms: u64,
}

/// The largest drift of clocks at which leases are safe. Two may differ by ten percent.
const LEASE_DRIFT_PPM: i64 = 45_000;

fn is_listed(seed: u64) -> bool {
    seed % SLOW_APPLY_SEEDS < UNLISTED_SEEDS
}

/// The read modes of a seed. Two thirds of the unlisted ones have only the default.
fn read_modes(seed: u64, drift_ppm: i64) -> &'static [ReadMode] {
    match seed / 11 % 4 {
        _ if drift_ppm > LEASE_DRIFT_PPM => &[ReadMode::ReadIndex],
        _ if is_listed(seed) => &[ReadMode::Lease],
        0 => &[ReadMode::Lease],
        1 => &[ReadMode::Lease, ReadMode::ReadIndex],
        _ => &[ReadMode::ReadIndex],
    }
}

/// The number of read replicas in a cluster of this seed.
fn read_replicas(seed: u64) -> usize {
    let has_some = !is_listed(seed) && seed % 3 == 1;
    if has_some { 1 + (seed / 3 % 2) as usize } else { 0 }
}

impl Plan {
    pub fn has_shards(&self) -> bool {
        self.shards > 1
    }

    /// For how long faults happen. A second with load takes longer to simulate.
    pub fn faults_us(&self) -> u64 {
        if self.has_shards() {
            return SHARD_FAULTS_US;
        }
        if self.load.is_some() || self.has_bulk_load { FAULTS_US / 2 } else { FAULTS_US }
    }

    /// The prefix of a group of keys. With shards, it is a hash tag in the half that moves first.
    pub fn tag(&self, group: &str) -> String {
        if !self.has_shards() {
            return String::new();
        }
        let mut tags = (self.slots_per_move..).map(|number| format!("{{{group}.{number}}}"));
        tags.find(|tag| slot_of(tag.as_bytes()) >= SLOTS / 2).unwrap_or_default()
    }

    /// The number of request timeouts that a reply may take. With shards, a write waits for its slot,
    /// twice for the introduction of its session, and for its commit.
    pub fn timeouts(&self) -> u64 {
        if self.has_shards() { 4 } else { 1 }
    }

    /// The format in which the cluster takes its first write. It stays unless the cluster is upgraded.
    pub fn first_format(&self) -> Format {
        self.start.format()
    }

    /// How far TTLs may differ from real time. `None` if they can't be checked against it, because
    /// clocks or processes are disturbed too much.
    ///
    /// Log time continues from the last message that a node received. If all nodes that know better
    /// have crashed, it can be late by the delay of that message.
    pub fn ttl_tolerance_us(&self) -> Option<u64> {
        let has = |fault| self.faults.contains(&fault);
        let clock_faults =
            [Fault::WallJump, Fault::WallStuck, Fault::CrashWithWrongClocks, Fault::Pause];
        if self.drift_ppm > LEASE_DRIFT_PPM || clock_faults.into_iter().any(has) {
            return None;
        }

        // When all nodes have restarted, they only know the time from their wall clocks.
        let all_restart = self.has_restarts() || self.start.recording().is_some();
        if all_restart && self.wall_off_ms >= 100 {
            return None;
        }

        let run_us = 2 * FAULTS_US;
        let drift_us = 2 * run_us / 1_000_000 * self.drift_ppm as u64;
        let (_, longest_delay_us) = self.delay_us;
        let slowdown = if has(Fault::SlowPeer) { SLOWEST } else { 1 };
        Some(drift_us + longest_delay_us * slowdown + 600 * MS)
    }

    /// Whether any of the faults is outside [`NO_RESTARTS`].
    fn has_restarts(&self) -> bool {
        self.faults.iter().any(|fault| !NO_RESTARTS.contains(fault))
    }

    /// The shortest election timeout, and the longest promise. A leader asks for half of it.
    pub fn promise_ms(&self) -> u64 {
        self.heartbeat_ms * 6
    }

    /// The largest size of entries that are in flight to one follower.
    pub fn inflight_bytes(&self) -> usize {
        (self.append_bytes * 4).max(8_000)
    }

    /// The largest size of the log that a node may keep in memory. It consists of old entries, of
    /// those that its disk or a commit still lacks, of those that are in flight, and of a last
    /// entry, which may hold all keys of a move.
    pub fn log_limit_bytes(&self) -> usize {
        let entry_bytes = if self.has_shards() || self.has_bulk_load { 200_000 } else { 8_000 };
        self.log_tail_bytes + 2 * self.disk_lag_bytes + self.inflight_bytes() + entry_bytes
    }

    /// The most that a leader's journal keeps for its followers. As in a real node, it is 64 segments.
    pub fn pin_limit_bytes(&self) -> u64 {
        64 * self.segment_bytes
    }

    /// The disk space that the manual asks for: five times the data, and 5 GB with the default flags.
    /// These are the pinned log, and sixteen times the larger of the two flags.
    pub fn disk_limit_bytes(&self, data_bytes: u64) -> u64 {
        5 * data_bytes
            + self.pin_limit_bytes()
            + 16 * self.segment_bytes.max(self.snapshot_log_bytes)
    }

    /// Generates the choices that all kinds of seeds have.
    fn generate_common(rng: &mut Xoshiro256PlusPlus, seed: u64) -> Self {
        let drift_ppm = if rng.random_bool(0.35) {
            300_000
        } else if rng.random_bool(0.5) {
            rng.random_range(0..1_000)
        } else {
            LEASE_DRIFT_PPM
        };
        let rate = |rng: &mut Xoshiro256PlusPlus, most: u32| {
            if rng.random_bool(0.5) { 0 } else { rng.random_range(0..=most) }
        };
        let has_slow_network = rng.random_bool(0.3);
        let has_small_logs = rng.random_bool(0.7);

        let share = rng.random_range(0.2..0.7);
        let mut faults: Vec<Fault> =
            FAULTS.into_iter().filter(|_| rng.random_bool(share)).collect();
        let has_no_restarts = rng.random_bool(0.2);
        if has_no_restarts {
            faults.retain(|fault| NO_RESTARTS.contains(fault));
        }
        if faults.is_empty() {
            faults.push(Fault::Crash);
        }

        Self {
            shards: 1,
            slots_per_move: SLOTS,
            nodes: rng.random_range(3..=5),
            read_replicas: 0,
            clients: rng.random_range(5..=10),
            read_modes: read_modes(seed, drift_ppm),
            stopped_clocks: match is_listed(seed) || (seed / 13).is_multiple_of(3) {
                true => StoppedClocks::None,
                false => StoppedClocks::WithoutLease,
            },
            has_firewalls: !is_listed(seed) && (seed / 17).is_multiple_of(2),
            drift_ppm,
            wall_off_ms: if has_no_restarts || rng.random_bool(0.5) { 20_000 } else { 50 },
            heartbeat_ms: rng.random_range(50..=120),
            snapshot_log_bytes: if has_small_logs {
                // Each batch counts with its padding, so this is 8 to 80 batches.
                16 * rng.random_range(2_000..20_000)
            } else {
                1_500_000
            },
            applies_slowly: seed >= SLOW_APPLY_SEEDS,
            snapshot_piece_keys: rng.random_range(1..4),
            snapshot_pieces_in_flight: rng.random_range(1..4),
            padding_bytes: if rng.random_bool(0.4) { rng.random_range(0..900) } else { 0 },
            segment_bytes: 1 << rng.random_range(15..=16),
            chunk_bytes: rng.random_range(100..2_000),
            log_tail_bytes: if has_small_logs { rng.random_range(0..2_000) } else { 100_000 },
            append_bytes: if rng.random_bool(0.3) { 150 } else { rng.random_range(300..4_000) },
            disk_lag_bytes: rng.random_range(3_000..50_000),
            delay_us: if has_slow_network { (500, 30 * MS) } else { (50, 2 * MS) },
            drop_ppm: rate(rng, 50_000),
            double_ppm: rate(rng, 50_000),
            corrupt_ppm: rate(rng, 5_000),
            reorder: rng.random_bool(0.4),
            sync_us: if rng.random_bool(0.3) { (500, 30 * MS) } else { (80, 800) },
            rates: None,
            has_bulk_load: false,
            volume: None,
            faults,
            load: None,
            disaster: None,
            fault_every_ms: rng.random_range(800..5_000),
            heal_every_ms: rng.random_range(300..4_000),
            rest_ms: rng.random_range(500..4_000),
            has_collections: seed % 7 == 3,
            has_queues: matches!(seed % 7, 0 | 3),
            pipelined_sets: if seed >= SHARD_SEEDS + UNLISTED_SEEDS { seed % 4 } else { 0 },
            checks_order: (UNLISTED_SEEDS..LOAD_SEEDS).contains(&seed) && seed % 4 == 1,
            checks_watches: (UNLISTED_SEEDS..LOAD_SEEDS).contains(&seed) && seed % 4 == 3,
            checks_outcomes: seed.is_multiple_of(2)
                && ((UNLISTED_SEEDS..LOAD_SEEDS).contains(&seed)
                    || seed >= SHARD_SEEDS + UNLISTED_SEEDS),
            has_mixed_clients: false,
            has_absolute_expiry: false,
            start: Start::of_cluster(seed),
        }
    }

    /// Generates a plan.
    pub fn generate(rng: &mut Xoshiro256PlusPlus, seed: u64) -> Self {
        let mut plan = Self::generate_common(rng, seed);
        // This value is unused, but the list of mutants and some tests name seeds whose later random
        // numbers must not change.
        if plan.has_restarts() {
            rng.random_bool(0.35);
        }

        if !is_listed(seed) {
            plan.rates = Some(Rates { link: 1 << (20 + seed % 5), disk: 1 << (24 + seed / 5 % 4) });
            if seed % 5 < 2 {
                plan.faults.push(Fault::BlockedClass);
            }
        }
        if (LOAD_SEEDS..SLOW_APPLY_SEEDS).contains(&seed) {
            return plan.with_load(Load::generate(rng, seed), seed);
        }

        if (VOLUME_SEEDS..BULK_SEEDS).contains(&seed) {
            return plan.with_small_volumes(rng, seed);
        }
        if (BULK_SEEDS..LOAD_SEEDS).contains(&seed) {
            let link = rng.random_range(80_000..300_000);
            plan = plan.with_bulk_load(Rates { link, disk: rng.random_range(700_000..3_000_000) });
            plan.start = Start::of_new_cluster(seed);
        }
        if seed < SHARD_SEEDS {
            plan.read_replicas = read_replicas(seed);
        } else {
            plan = plan.with_shards(rng, seed);
        }

        let is_mixed = (MIXED_SEEDS..VOLUME_SEEDS).contains(&(seed % SHARD_SEEDS));
        if is_mixed { plan.with_mixed_clients(seed) } else { plan }
    }

    /// Adds the mixed clients to a plan, in place of the other clients that watch or look at keys.
    fn with_mixed_clients(mut self, seed: u64) -> Self {
        // About every fourth fault makes writes end with UNKNOWN, and commits them later.
        let stalls = self.faults.len().div_ceil(3);
        self.faults.extend(std::iter::repeat_n(Fault::StalledLink, stalls));
        Self {
            has_mixed_clients: true,
            applies_slowly: seed % 2 == 1,
            checks_order: false,
            checks_watches: false,
            checks_outcomes: false,
            ..self
        }
    }

    /// Adapts a plan to a seed with shards.
    fn with_shards(self, rng: &mut Xoshiro256PlusPlus, seed: u64) -> Self {
        Self {
            shards: [2, 2, 3, 3, 4][rng.random_range(0..5)],
            nodes: 3,
            read_replicas: read_replicas(seed).min(1),
            slots_per_move: rng.random_range(SLOTS / 8..=SLOTS / 2),
            // A move needs up to three shards at once, and each has faults of its own.
            fault_every_ms: 2 * self.fault_every_ms,
            // As on a real node, one entry of a move is less than a disk may lag. Otherwise the
            // target's leader would hand over at each attempt.
            disk_lag_bytes: if seed.is_multiple_of(3) { 200_000 } else { self.disk_lag_bytes },
            applies_slowly: seed % 10 == 9,
            has_collections: seed.is_multiple_of(3),
            has_queues: seed.is_multiple_of(2),
            start: Start::of_shards(seed),
            disaster: match seed % 10 {
                1 | 4 => Some(Disaster::Restored),
                2 | 7 => Some(Disaster::RolledBack),
                _ => None,
            },
            ..self
        }
    }

    /// Gives a plan the sizes of a real node, divided by 16. So an append can take longer than an
    /// election timeout.
    pub fn with_bulk_load(self, rates: Rates) -> Self {
        Self {
            rates: Some(rates),
            has_bulk_load: true,
            clients: self.clients.min(2),
            padding_bytes: 0,
            snapshot_log_bytes: 1 << 20,
            snapshot_piece_keys: 8,
            snapshot_pieces_in_flight: 8,
            segment_bytes: 512 << 10,
            chunk_bytes: 64 << 10,
            log_tail_bytes: 1 << 20,
            append_bytes: 64 << 10,
            disk_lag_bytes: 4 << 20,
            reorder: false,
            has_queues: false,
            ..self
        }
    }

    /// Adapts a plan to a load, whose data set and bursts are larger than those of other seeds.
    fn with_load(self, load: Load, seed: u64) -> Self {
        let plan = Self {
            load: Some(load),
            clients: if load.memory.is_some() { 0 } else { self.clients },
            snapshot_log_bytes: 2 * self.snapshot_log_bytes,
            snapshot_piece_keys: 50 * self.snapshot_piece_keys,
            chunk_bytes: 20 * self.chunk_bytes,
            append_bytes: self.append_bytes.max(4_000),
            disk_lag_bytes: 5 * self.disk_lag_bytes,
            has_queues: true,
            start: Start::StayingIn(Start::of_new_cluster(seed).format()),
            ..self
        };
        if load.has_faults {
            return plan;
        }

        Self {
            drift_ppm: plan.drift_ppm.min(1_000),
            log_tail_bytes: 1 << 20,
            disk_lag_bytes: 1 << 20,
            delay_us: (50, 2 * MS),
            drop_ppm: 0,
            double_ppm: 0,
            corrupt_ppm: 0,
            reorder: false,
            faults: Vec::new(),
            ..plan
        }
    }

    /// A plan for shards without clients, on a fast and reliable network.
    pub fn calm(rng: &mut Xoshiro256PlusPlus, shards: usize) -> Self {
        Self {
            shards,
            clients: 0,
            read_modes: &[ReadMode::ReadIndex],
            drift_ppm: 0,
            heartbeat_ms: 100,
            snapshot_log_bytes: 1 << 20,
            log_tail_bytes: 100_000,
            append_bytes: 100_000,
            disk_lag_bytes: 100_000,
            delay_us: (50, 200),
            drop_ppm: 0,
            double_ppm: 0,
            corrupt_ppm: 0,
            reorder: false,
            sync_us: (80, 800),
            start: Start::NEWEST,
            ..Self::generate(rng, SHARD_SEEDS)
        }
    }
}
