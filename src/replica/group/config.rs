//! The settings of a group and its router.

use std::time::Duration;

use super::integrity::acknowledged::{AcknowledgedIndexes, Run};
use super::time::clock_note::ClockNote;
use crate::acl::DisabledCommands;
use crate::acl::requirepass::SeenPasswords;
use crate::lua::LEAST_MEMORY_BYTES;
use crate::lua::stack::Interpreter;
use crate::raft::ClusterId;
use crate::request::notification::Classes;
use crate::request::security::{DEFAULT_USER, PasswordHash, SecurityChange};
use crate::request::{Key, MemoryLimit};
use crate::util::format::Program;

/// The default of [`Config::max_pending_bytes`], which is an eighth of the largest budget for buffers.
pub(crate) const USUAL_PENDING_BYTES: usize = 64 << 20;

/// The settings of a group and its router.
#[derive(Debug, Clone)]
pub struct Config {
    /// The version that this node runs. Only tests set one other than the current version.
    pub program: Program,
    /// The name that users gave this node.
    pub name: String,
    /// The name under which clients of Sentinel ask for the cluster.
    pub sentinel_name: String,
    /// The name under which the cluster waits to be added as a shard.
    pub shard: Option<String>,
    /// The port for clients of Redis Cluster, or 0.
    pub cluster_port: u16,
    /// The port that is only a sentinel, or 0.
    pub sentinel_port: u16,
    /// Whether the node was started with `--read-replica`. Its role is in the membership.
    pub has_read_replica_flag: bool,
    /// Whether the node asks to join as a read replica. A rebuilt node does that without the flag.
    pub joins_as_read_replica: bool,
    /// The maximum number of slots in one move.
    pub slots_per_move: usize,
    /// The node's cluster; `None` until it has joined one.
    pub cluster: Option<ClusterId>,
    /// How long a request can take before its client gets an error.
    pub request_timeout: Duration,
    /// A member that has been silent for this long counts as lost, so an empty node with its name
    /// takes its place. Each leader measures this again.
    pub lost_after: Duration,
    /// The smallest size of the journal, counted from the last snapshot, at which a new snapshot is
    /// taken. If the last snapshot was larger, its size counts instead, up to half of what the data
    /// set can take.
    pub snapshot_log_bytes: u64,
    /// A new snapshot is also taken once the entries since the last one would take this long to
    /// apply again, plus the time that it takes to load the data.
    pub snapshot_replay_time: Duration,
    /// About how many keys a piece of a snapshot contains.
    pub snapshot_piece_keys: usize,
    /// The largest number of such pieces that wait to be written.
    pub snapshot_pieces_under_way: usize,
    /// The memory for the items that change during a snapshot, however little the machine has free.
    pub copy_on_write_bytes: u64,
    /// The longest time for which a node refuses snapshots after one didn't fit on its disk.
    pub longest_snapshot_refusal: Duration,
    /// A turn applies entries until their work reaches this limit, given as the bytes that could be
    /// copied in the same time. The default is about half a millisecond. Without it, a thousand
    /// appends to a value of 16 MiB would keep the node from answering heartbeats for seconds.
    /// The last entry of a turn may take as much again.
    pub applied_bytes_per_turn: usize,
    /// The estimated work of the entries that a leader hasn't applied, in the same unit, at which it
    /// lets the writes of clients wait. Long and short writes get half of it each.
    pub max_backlog_bytes: usize,
    /// The number of requests without a reply at which the requests of other nodes are refused.
    pub max_pending_requests: usize,
    /// The largest size of writes in the log that are not applied yet. Further writes wait. Each
    /// member has a share of it for the requests of its clients.
    pub max_pending_bytes: usize,
    /// The memory limit of the data set, and what happens when it is reached. It begins as this node's
    /// flags, and follows the cluster's settings once there are any.
    pub memory: MemoryLimit,
    /// The data set may pass its limit by an eighth or by this many bytes, whichever is more.
    pub memory_reserve_bytes: u64,
    /// The default memory limit, while the node starts without a limit from its operator.
    pub default_memory_bytes: Option<u64>,
    /// The largest data set that this machine can hold, in bytes.
    pub machine_limit_bytes: u64,
    /// The memory of this machine or container, in bytes.
    pub system_bytes: u64,
    /// The user and the password that the node was started with.
    pub credentials: Option<(String, PasswordHash)>,
    /// The further settings for that password; `None` unless the node is started like Redis.
    pub requirepass: Option<Requirepass>,
    /// Whether the node's flags make it create a cluster alone whenever its data directory is empty.
    pub is_self_starting: bool,
    /// The commands that this node refuses in the scripts that it runs.
    pub disabled_commands: DisabledCommands,
    /// The keyspace notifications that this node's subscribers get in addition to the cluster's.
    pub own_classes: Classes,
    /// Whether the node has a certificate for its links to other nodes.
    pub has_certificate: bool,
    /// Whether a cluster that this node bootstraps requires TLS between nodes.
    pub requires_tls: bool,
    /// The last note that an earlier process instance of the node has written about its clocks.
    pub clock_note: Option<ClockNote>,
    /// Identifies this process instance among all instances that have had the node's identity.
    pub run: Run,
    /// The members' acknowledged indexes that were on the disk at startup.
    pub evidence: AcknowledgedIndexes,
    /// Identifies the present boot of the machine; 0 if the system doesn't tell.
    pub boot: u128,
    /// A wall clock that shows less than this is wrong, because this binary wasn't built yet.
    pub built_ms: u64,
    /// Runs scripts. Without one, they are refused.
    pub interpreter: Option<Interpreter>,
    /// The memory that Lua may take for a script.
    pub script_memory_bytes: usize,
    /// A key whose write makes a node with debug assertions panic, so that tests can try the
    /// recovery.
    pub planted_panic: Option<Key>,
}

/// The settings of a node that is started like Redis, besides its password.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Requirepass {
    /// The record that an earlier process instance has stored.
    pub record: SeenPasswords,
    /// A random salt for the passwords that this process instance records.
    pub salt: u128,
    /// Whether the node's password comes from a variable, and its file has another one.
    pub is_contradicted: bool,
}

impl Config {
    /// The default settings, with this memory limit.
    pub fn new(name: impl Into<String>, memory_limit_bytes: u64) -> Self {
        Self {
            program: Program::current(),
            name: name.into(),
            sentinel_name: crate::request::directory::DEFAULT_NAME.to_owned(),
            shard: None,
            cluster_port: 0,
            sentinel_port: 0,
            has_read_replica_flag: false,
            joins_as_read_replica: false,
            slots_per_move: 128,
            cluster: None,
            credentials: None,
            requirepass: None,
            is_self_starting: false,
            disabled_commands: DisabledCommands::default(),
            own_classes: Classes::default(),
            has_certificate: false,
            clock_note: None,
            run: Run::default(),
            evidence: AcknowledgedIndexes::default(),
            boot: 0,
            built_ms: 0,
            interpreter: None,
            script_memory_bytes: LEAST_MEMORY_BYTES,
            planted_panic: None,
            requires_tls: false,
            request_timeout: Duration::from_secs(3),
            lost_after: Duration::from_secs(60),
            snapshot_log_bytes: 64 << 20,
            snapshot_replay_time: Duration::from_secs(2),
            snapshot_piece_keys: 1024,
            snapshot_pieces_under_way: 8,
            copy_on_write_bytes: 256 << 20,
            longest_snapshot_refusal: Duration::from_secs(300),
            applied_bytes_per_turn: 512 << 10,
            max_backlog_bytes: 64 << 20,
            max_pending_requests: 200_000,
            max_pending_bytes: USUAL_PENDING_BYTES,
            memory: MemoryLimit { bytes: memory_limit_bytes, ..MemoryLimit::default() },
            memory_reserve_bytes: 64 << 20,
            default_memory_bytes: None,
            machine_limit_bytes: memory_limit_bytes,
            system_bytes: u64::MAX,
        }
    }

    /// The most rows that a query may take in the event loop, as an entry may.
    pub fn short_rows(&self) -> usize {
        self.applied_bytes_per_turn / crate::fsm::execution::call::ROW_COST_BYTES
    }

    /// The security changes with which this node bootstraps a cluster. They enable authentication
    /// with its credentials, and apply its rule on TLS.
    pub fn founding_changes(&self) -> Vec<SecurityChange> {
        let mut changes = Vec::new();
        if let Some((name, password)) = &self.credentials {
            let mut names = vec![DEFAULT_USER, name];
            names.dedup();
            changes.extend(names.iter().map(|name| SecurityChange::administrator(name, *password)));
        }
        if self.requires_tls {
            changes.push(SecurityChange::RequireTls(true));
        }
        changes
    }
}
