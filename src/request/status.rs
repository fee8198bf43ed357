//! What a node tells about itself and its cluster: members, roles, versions and its status.

use crate::util::format::{Format, Program};

/// A member of the cluster, by the latest configuration in the answering node's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// The member's name.
    pub name: String,
    /// The member's incarnation: a random number that its data directory got when it was created.
    pub node: u128,
    /// The address for other nodes.
    pub peer_address: String,
    /// The address for clients.
    pub client_address: String,
    /// True for a voter, false for a learner. [`ReadReplicas`](super::Request::ReadReplicas) tells which
    /// learners stay so.
    pub voter: bool,
    /// Whether the member is the leader, as far as the answering node knows.
    pub leader: bool,
    /// The index of the last entry that the member has fsynced. Only the leader knows it.
    pub durable: Option<u64>,
}

/// The role of a node in its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoleName {
    /// Follows a leader, or waits for one to be elected.
    Follower,
    /// Runs an election, or asks whether it could win one.
    Candidate,
    /// Leads the cluster.
    Leader,
    /// Receives the log but doesn't vote: a new member that catches up, or a read replica.
    Learner,
    /// Has not joined a cluster yet.
    #[default]
    Joining,
}

impl RoleName {
    /// The name in scripts and replies.
    pub fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Learner => "learner",
            Self::Joining => "joining",
        }
    }
}

/// The version of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The version of the binary that the node runs.
    pub program: Program,
    /// The cluster format at the last entry that the node has applied.
    pub format: Format,
}

/// The result of an upgrade. Both formats are equal if the cluster had the newest one already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Upgrade {
    /// The cluster format before the request.
    pub from: Format,
    /// The format that the cluster has now or, after a check, can be raised to.
    pub to: Format,
}

/// The state of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The node's name.
    pub name: String,
    /// The node's incarnation: a random number that its data directory got when it was created.
    pub node: u128,
    /// The cluster's id, or 0 if the node hasn't joined one yet.
    pub cluster: u128,
    /// The node's role.
    pub role: RoleName,
    /// The leader's name, if the node knows a leader.
    pub leader: Option<String>,
    /// The current term.
    pub term: u64,
    /// The index of the last log entry.
    pub last: u64,
    /// The index of the last log entry that this node has fsynced.
    pub durable: u64,
    /// The index of the last entry that this node knows to be committed.
    pub commit: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The size of the write-ahead log since the last snapshot, in bytes.
    pub log_bytes: u64,
    /// The number of stored keys, including expired keys that are not removed yet.
    pub keys: u64,
    /// The size of the data set in memory.
    pub memory_bytes: u64,
    /// The limit for `memory_bytes`.
    pub memory_limit_bytes: u64,
    /// A hash of all keys, sessions and log time. Nodes that have applied the same entries have the
    /// same hash.
    pub state_hash: u64,
    /// The cluster's time, in milliseconds since 1970: log time, which TTLs go by, plus its offset.
    pub log_time_ms: u64,
    /// How many milliseconds that time is ahead of this node's wall clock.
    pub clock_offset_ms: i64,
    /// The members that this node knows.
    pub members: Vec<MemberInfo>,
    /// Problems that need an operator's attention.
    pub warnings: Vec<String>,
}
