//! What the rules need to know about the node's group, and what they demand of it.

use super::decision::Holdings;
use crate::raft::Time;
use crate::replica::router::Hold;

/// The time and the state of the group, which come with each event.
#[derive(Debug, Clone, Copy, Default)]
pub struct LifecycleFacts {
    pub now: Time,
    /// What the node would lose if it left its cluster; `None` while that depends on entries that
    /// aren't applied yet.
    pub holdings: Option<Holdings>,
    /// Whether the node has a log entry or a snapshot.
    pub has_log: bool,
    pub is_only_member: bool,
    /// The number of keys that the applied entries have left.
    pub keys: u64,
    pub has_leader: bool,
    /// Whether the node has a leader, and has applied its whole log.
    pub has_caught_up: bool,
    /// Whether the applied entries have a write of a client.
    pub was_written: bool,
    /// Whether the cluster admits only nodes that prove a password.
    pub has_authentication: bool,
    /// Whether the cluster is a shard, or was started with `--shard`.
    pub is_shard: bool,
    /// Whether the group serves no keys because a shard has called.
    pub awaits_link: bool,
}

/// What a turn of the router has to heed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restrictions {
    pub hold: Option<Hold>,
    /// Whether the group has to serve no keys until it is linked with other shards.
    pub awaits_link: bool,
}
