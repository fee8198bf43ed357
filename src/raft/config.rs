//! The settings of consensus.

use std::time::Duration;

use super::entry::NodeId;

/// How a leader makes sure that it still leads before it serves a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReadMode {
    /// It relies on the promises of its voters, which costs no message per read. This assumes that
    /// the clocks of all nodes run within 10 % of each other and keep counting while a machine is
    /// paused.
    Lease,
    /// It asks a majority for each batch of reads. This assumes nothing about clocks.
    #[default]
    ReadIndex,
}

/// The settings of one node.
#[derive(Debug, Clone)]
pub struct Config {
    /// This node's id.
    pub id: NodeId,
    /// Seeds all random choices. It has to differ each time the process starts, because it also
    /// determines the numbers of reads. Otherwise a late response to a read of the process before
    /// could be taken for the response to a new read.
    pub seed: u64,
    /// The time between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// The shortest election timeout: how long a node waits for a leader before it starts an
    /// election.
    pub election_timeout_min: Duration,
    /// The longest election timeout. Each timeout is chosen at random between the two.
    pub election_timeout_max: Duration,
    /// How long this node, as a leader with a lease, asks its voters to vote for no other node after
    /// a heartbeat. Its lease is nine tenths of this. As a follower, it also waits this long for a
    /// closed link to the leader to come back.
    pub promise: Duration,
    /// The longest promise that this node gives or asks for. It keeps one of this length after each
    /// start, so no promise has to be written to the disk.
    pub longest_promise: Duration,
    /// How a leader makes sure that it still leads before it serves a read.
    pub read_mode: ReadMode,
    /// The largest number of bytes of entries in one append message. A single entry may be larger.
    pub append_bytes: usize,
    /// The number of bytes of entries that a leader sends to one follower before it waits until
    /// they are durable there.
    pub inflight_bytes: usize,
    /// The number of bytes of applied and durable entries that stay in memory for followers that
    /// lag a little. While none lags, it is at most `inflight_bytes`.
    pub log_tail_bytes: usize,
    /// The number of bytes of entries that may wait for the node's own disk. Above that it accepts
    /// no more commands, and a leader looks for a successor.
    pub disk_lag_bytes: usize,
    /// The number of bytes of entries beyond the tail that a follower keeps in memory until it has
    /// applied them. Above that it drops further commands.
    pub backlog_bytes: usize,
}

impl Config {
    /// The default settings.
    pub fn new(id: NodeId, seed: u64) -> Self {
        const MIB: usize = 1 << 20;
        Self {
            id,
            seed,
            heartbeat_interval: Duration::from_millis(25),
            election_timeout_min: Duration::from_millis(300),
            election_timeout_max: Duration::from_millis(600),
            promise: Duration::from_millis(100),
            longest_promise: Duration::from_millis(300),
            read_mode: ReadMode::default(),
            append_bytes: MIB,
            inflight_bytes: 4 * MIB,
            log_tail_bytes: 16 * MIB,
            disk_lag_bytes: 64 * MIB,
            backlog_bytes: 64 * MIB,
        }
    }

    /// The number of bytes of entries in memory above which a leader accepts no more commands.
    pub(super) fn log_limit_bytes(&self) -> usize {
        self.log_tail_bytes + self.disk_lag_bytes
    }

    /// The number of bytes of entries in memory above which a follower accepts no more commands.
    pub(super) fn backlog_limit_bytes(&self) -> usize {
        self.log_tail_bytes + self.backlog_bytes
    }

    /// Sets the shortest election timeout, and the other times in the proportions of the defaults.
    pub fn set_election_timeout(&mut self, timeout: Duration) {
        self.election_timeout_min = timeout;
        self.election_timeout_max = 2 * timeout;
        self.promise = (timeout / 3).min(self.longest_promise);
        self.heartbeat_interval = self.promise / 4;
    }
}
