//! The *headroom*: the memory of a machine that the largest data set leaves free.
//!
//! With the default limit, that is half of the machine, and from 1 GiB on the defaults of all buffers
//! fit into it. But a cache often gets most of a small container. So each use of memory besides the data
//! set gets at most a share of the headroom. A single entry may still exceed any of these sizes.

use crate::replica::group::config::Config;
use crate::request::SMALLEST_MEMORY_BYTES;
use crate::request::warnings::{self, Warning};
use crate::{lua, raft};

/// The memory of a node without data: its code, its threads, and its smallest buffers.
const BASE_BYTES: u64 = 24 << 20;

/// A node needs at least its data set divided by this besides, for the gaps between its items.
const GAPS_DIVISOR: u64 = 8;

/// A smaller headroom counts as this. Smaller buffers would cost speed, and save nearly nothing.
const SMALLEST_BYTES: u64 = 16 << 20;

/// The budget for buffers is never less, so that the largest reply of a script fits. No estimate
/// foresees its size.
const SMALLEST_BUDGET_BYTES: usize = 32 << 20;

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

    /// The budget for the buffers of clients, whose `usual` size needs a headroom of twice as much.
    pub fn budget_bytes(self, usual: usize) -> usize {
        self.share(usual, 2).max(SMALLEST_BUDGET_BYTES.min(usual))
    }

    /// Limits the memory of a script, the entries that a leader hasn't applied, and the memory of a
    /// snapshot. Writes wait at the last two limits, and none is refused.
    pub fn fit_group(self, config: &mut Config) {
        config.script_memory_bytes =
            self.share(lua::MOST_MEMORY_BYTES, 4).max(lua::LEAST_MEMORY_BYTES);
        config.max_backlog_bytes = self.share(config.max_backlog_bytes, 8);
        config.max_pending_bytes = self.budget_bytes(8 * config.max_pending_bytes) / 8;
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

/// Warns if a node whose data set has reached its limit wouldn't fit on its machine.
pub(crate) fn warning(system_bytes: u64, limit_bytes: u64) -> Option<Warning> {
    let needed_bytes = limit_bytes.saturating_add(limit_bytes / GAPS_DIVISOR + BASE_BYTES);
    if needed_bytes <= system_bytes {
        return None;
    }

    let fitting_bytes = system_bytes.saturating_sub(BASE_BYTES) / (GAPS_DIVISOR + 1) * GAPS_DIVISOR;
    let advice = if fitting_bytes >= SMALLEST_MEMORY_BYTES {
        format!(", or lower maxmemory to {fitting_bytes} bytes")
    } else {
        String::new()
    };
    Some(warnings::memory_limit_too_high(limit_bytes, needed_bytes, system_bytes, advice))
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
    fn clients_get_half_of_the_headroom_and_pending_writes_an_eighth_of_that() {
        for (headroom_mib, budget_mib) in [(16, 32), (128, 64), (1024, 512), (4096, 512)] {
            let headroom = Headroom(headroom_mib * MIB);
            let mut group = Config::new("a", MIB);
            headroom.fit_group(&mut group);
            let sizes = [headroom.budget_bytes(512 << 20), 8 * group.max_pending_bytes];
            assert_eq!(sizes, [budget_mib << 20; 2]);
        }
    }

    #[test]
    fn the_default_limit_is_never_tight() {
        assert!(!is_tight(256 * MIB, 128 * MIB));
        assert!(is_tight(256 * MIB, 200 * MIB));
    }

    #[test]
    fn the_warning_names_a_limit_that_causes_none() {
        assert!(warning(256 * MIB, 200 * MIB).is_none());

        let text = String::from(warning(128 * MIB, 100 * MIB).unwrap());
        let advised = text.split(' ').filter_map(|word| word.parse().ok()).next_back().unwrap();
        assert!(advised > 90 * MIB && warning(128 * MIB, advised).is_none(), "{text}");
    }

    #[test]
    fn a_machine_on_which_no_limit_fits_is_only_told_to_get_more_memory() {
        let text = String::from(warning(20 * MIB, 10 * MIB).unwrap());
        assert!(text.ends_with("give it more memory"), "{text}");
    }
}
