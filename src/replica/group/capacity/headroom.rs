//! The *headroom*: the memory of a machine that the largest data set leaves free.
//!
//! With the default limit, that is half of the machine, and from 1 GiB on the defaults of all buffers
//! fit into it. But a cache often gets most of a small container. So each use of memory besides the data
//! set gets at most a share of the headroom. A single entry may still exceed any of these sizes. The
//! buffers of clients go by the measured memory instead.

use crate::replica::group::config::Config;
use crate::{lua, raft};

/// A smaller headroom counts as this. Smaller buffers would cost speed, and save nearly nothing.
const SMALLEST_BYTES: u64 = 16 << 20;

/// A share for requests is never less than this.
const SMALLEST_REQUEST_SHARE_BYTES: usize = 4 << 20;

/// See the [module](self).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Headroom(u64);

impl Headroom {
    /// The headroom of a machine with `system_bytes` whose data set may reach `limit_bytes`.
    pub fn new(system_bytes: u64, limit_bytes: u64) -> Self {
        Self(system_bytes.saturating_sub(limit_bytes).max(SMALLEST_BYTES))
    }

    /// The `usual` size, or the headroom divided by `divisor` if that is less.
    fn share(self, usual: usize, divisor: u64) -> usize {
        usual.min(usize::try_from(self.0 / divisor).unwrap_or(usize::MAX))
    }

    /// Limits the applied entries that stay in memory, and the entries that a follower hasn't applied.
    pub fn fit_raft(self, config: &mut raft::Config) {
        config.log_tail_bytes = self.share(config.log_tail_bytes, 32);
        config.backlog_bytes = self.share(config.backlog_bytes, 8);
    }

    pub fn bytes(self) -> u64 {
        self.0
    }

    /// The most memory for a leader's pending writes, and for the waiting requests of one client.
    pub fn share_for_requests(self) -> usize {
        self.share(usize::MAX, 16).max(SMALLEST_REQUEST_SHARE_BYTES)
    }

    /// Limits the memory of a script, the entries that a leader hasn't applied, and the memory of a
    /// snapshot. Writes wait at the last two limits, and none is refused.
    pub fn fit_group(self, config: &mut Config) {
        config.script_memory_bytes =
            self.share(lua::MOST_MEMORY_BYTES, 4).max(lua::LEAST_MEMORY_BYTES);
        config.max_backlog_bytes = self.share(config.max_backlog_bytes, 8);
        config.max_pending_bytes = config.max_pending_bytes.min(self.share_for_requests());
        config.copy_on_write_bytes = config.copy_on_write_bytes.min(self.0 / 8);

        // A piece has about 1 MiB, and a second one keeps the disk busy.
        let pieces = self.share(config.snapshot_pieces_under_way, 32 << 20);
        config.snapshot_pieces_under_way = pieces.max(2);
    }
}

/// Whether the usual gaps between the items of this much data, up to a third of it, would take more
/// than half of the memory that it leaves free.
pub fn is_tight(system_bytes: u64, data_bytes: u64) -> bool {
    data_bytes / 3 > system_bytes.saturating_sub(data_bytes) / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::NodeId;

    const MIB: u64 = 1 << 20;

    /// The tail of the log, the backlog and the copy-on-write budget in MiB, and the number of pieces.
    fn sizes(system_mib: u64, limit_mib: u64) -> [u64; 4] {
        let headroom = Headroom::new(system_mib * MIB, limit_mib * MIB);
        let mut raft = raft::Config::new(NodeId(1), 1);
        let mut group = Config::new("a", limit_mib * MIB);
        headroom.fit_raft(&mut raft);
        headroom.fit_group(&mut group);
        [
            raft.log_tail_bytes as u64 / MIB,
            group.max_backlog_bytes as u64 / MIB,
            group.copy_on_write_bytes / MIB,
            group.snapshot_pieces_under_way as u64,
        ]
    }

    #[test]
    fn buffers_shrink_only_where_the_limit_leaves_little_free() {
        assert_eq!(sizes(4096, 2048), [16, 64, 256, 8]);
        assert_eq!(sizes(1024, 512), [16, 64, 64, 8]);
        assert_eq!(sizes(256, 192), [2, 8, 8, 2]);
        assert_eq!(sizes(256, 1024), [0, 2, 2, 2]);
    }

    /// A follower that caught up from the leader's log was killed for lack of memory at each start.
    #[test]
    fn a_follower_keeps_as_many_unapplied_entries_as_a_leader() {
        for (headroom_mib, backlog_mib) in [(32, 4), (512, 64), (4096, 64)] {
            let headroom = Headroom(headroom_mib * MIB);
            let mut raft = raft::Config::new(NodeId(1), 1);
            let mut group = Config::new("a", MIB);
            headroom.fit_raft(&mut raft);
            headroom.fit_group(&mut group);
            assert_eq!([raft.backlog_bytes, group.max_backlog_bytes], [backlog_mib << 20; 2]);
        }
    }

    #[test]
    fn a_script_gets_a_quarter_of_the_headroom_within_its_range() {
        for (headroom_mib, script_mib) in [(32, 64), (512, 128), (4096, 256)] {
            let mut group = Config::new("a", MIB);
            Headroom(headroom_mib * MIB).fit_group(&mut group);
            assert_eq!(group.script_memory_bytes >> 20, script_mib);
        }
    }

    #[test]
    fn pending_writes_get_a_sixteenth_of_the_headroom_within_their_range() {
        for (headroom_mib, pending_mib) in [(16, 4), (128, 8), (1024, 64), (4096, 64)] {
            let mut group = Config::new("a", MIB);
            Headroom(headroom_mib * MIB).fit_group(&mut group);
            assert_eq!(group.max_pending_bytes >> 20, pending_mib);
        }
    }

    #[test]
    fn the_default_limit_is_never_tight() {
        assert!(!is_tight(256 * MIB, 128 * MIB));
        assert!(is_tight(256 * MIB, 200 * MIB));
    }
}
