//! The counters and gauges of a node, for INFO and the metrics.

use std::time::Duration;

use super::event::SubscriberCounts;
use super::notification::Classes;
use super::tracking::Tracked;
use super::{DATABASES, MemoryLimit};
use crate::types::hidden::sources::ScriptCounts;
use crate::util::format::Format;

/// What this node has done since its start, and the settings of its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Whether it serves clients. It doesn't if it can't trust its own state.
    pub serves: bool,
    /// Whether it is loading the keys of a snapshot from its leader.
    pub loads_snapshot: bool,
    /// The number of members that are read replicas.
    pub read_replicas: usize,
    /// The number of shards in its map, or 0 without one.
    pub shards: usize,
    /// Number of shards that don't answer it.
    pub shards_down: u64,
    /// Number of slots that its clients can't use, because their shards are down or fenced.
    pub slots_unavailable: u64,
    /// The value of `notify-all-shards`.
    pub notifies_all_shards: bool,
    /// The cluster format at the last entry that it has applied.
    pub format: Format,
    /// The shortest election timeout that it uses.
    pub election_timeout: Duration,
    /// The keyspace notifications that the cluster sends.
    pub notified: Classes,
    /// The counts about CLIENT TRACKING.
    pub tracked: Tracked,
    /// The memory limit and the eviction policy of the settings.
    pub memory: MemoryLimit,
    /// The numbers of stored scripts, functions and libraries.
    pub scripts: ScriptCounts,
    /// The largest size that its data set has had, in bytes.
    pub peak_memory_bytes: u64,
    /// The present weight of the data set.
    pub weight_bytes: u64,
    /// The limit for that weight, or 0 if there is none.
    pub weight_limit_bytes: u64,
    /// Number of expired keys that it has deleted.
    pub expired: u64,
    /// Number of expired fields of hashes that it has deleted.
    pub expired_members: u64,
    /// Number of sources of EVAL that were removed to make room for newer ones.
    pub evicted_scripts: u64,
    /// For each database, the number of hashes that have a field with an expiry time.
    pub expiring_collections: [u64; DATABASES as usize],
    /// Number of keys that were evicted by its choice, to free memory.
    pub evicted: u64,
    /// Number of keys that the commands which it has executed have read and found.
    pub hits: u64,
    /// Number of keys that they have read and not found.
    pub misses: u64,
    /// Number of requests that it has forwarded to a leader.
    pub forwarded: u64,
    /// Number of clients that are blocked on keys now.
    pub waiters: u64,
    /// Number of these keys.
    pub blocking_keys: u64,
    /// Number of elections that it has started.
    pub elections: u64,
    /// Number of snapshots that it has taken of its own state.
    pub snapshots_written: u64,
    /// Number of snapshots that it has installed from a leader.
    pub snapshots_installed: u64,
    /// Size of its newest snapshot file.
    pub last_snapshot_bytes: u64,
    /// Size of its log, its snapshots and its history on the disk.
    pub disk_used_bytes: u64,
    /// The space that it may still use there; `None` if that is unknown.
    pub disk_free_bytes: Option<u64>,
    /// How long its last own snapshot took.
    pub last_snapshot_took: Duration,
    /// When a client last finished a backup from it, in milliseconds since 1970; 0 if none has.
    pub last_backup_ms: u64,
    /// When a client last finished a backup from any node of the cluster, according to the log and
    /// the probes of the shards. It has the same unit as `last_backup_ms`.
    pub noted_backup_ms: u64,
    /// Whether it has been connected with every living voter, in both directions, since its start.
    pub was_reached: bool,
    /// Whether its cluster is to be a shard, and isn't added or relinked yet.
    pub is_unlisted: bool,
    /// The time from which on `cached rewind` can give each of its states, in milliseconds since 1970;
    /// 0 without `--history`.
    pub history_since_ms: u64,
    /// The counts about its subscribers.
    pub subscribers: SubscriberCounts,
}

impl Counts {
    /// Counts a hit or a miss.
    #[inline]
    pub(crate) fn count_lookup(&mut self, is_found: bool) {
        self.hits += u64::from(is_found);
        self.misses += u64::from(!is_found);
    }
}
