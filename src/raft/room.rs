//! Whether a node has room for more commands, on its disk and in memory.
//!
//! This is a part of [`RaftCore`]. A leader without room refuses proposals, and a follower drops the
//! commands of an append. Both still accept the entries that consensus itself needs.
//!
//! A node with more than 64 MiB of unsynced entries accepts no further commands, because each new
//! leader or connection would add to its memory.
//!
//! A follower may also apply entries more slowly than they arrive. It first takes longer turns.
//! With 80 MiB in memory, or less on a small machine, it drops further commands. It asks for them again
//! when an eighth of that is free.
//!
//! The caller keeps disk space for snapshots, and *grants* the log a number of bytes. A follower drops
//! a command that exceeds the grant. Votes, no-ops and membership changes need none.
//!
//! The caller may also say that the node is full while its journal still has room. Such a follower
//! reports that it has no room, so that the leader admits no more data. It also sends a delivery report
//! after each heartbeat, so that the leader keeps sending entries.
//!
//! If the disks of a majority are full, the writes that they can't store fail, and reads wait only
//! for the next election. Reads need a majority whose disks hold all committed entries.

use super::core::RaftCore;
use super::entry::{Entry, Index, Payload};

/// The size of the header with which the journal stores an entry.
const RECORD_HEADER_BYTES: u64 = 40;

/// What an entry takes of a grant.
#[inline]
pub(super) fn stored_bytes(entry: &Entry) -> u64 {
    RECORD_HEADER_BYTES + entry.size() as u64
}

impl RaftCore {
    /// Whether the disk has room for clients' writes. A full disk still has some for terms,
    /// votes, no-ops and membership changes.
    pub fn has_room(&self) -> bool {
        self.journal_has_room() && !self.is_full
    }

    /// Whether the journal can get further space.
    pub(super) fn journal_has_room(&self) -> bool {
        self.room_bytes == u64::MAX
    }

    /// Number of bytes of commands that can be appended now.
    ///
    /// On a full disk, commands can use only the space that the journal reports. The rest is
    /// reserved for terms, votes, no-ops and membership changes. A node that can't apply
    /// entries keeps them in memory, so it accepts no more than the log may hold there.
    pub fn room_for_commands(&self) -> usize {
        let disk_bytes = if self.journal_has_room() {
            usize::MAX
        } else {
            let free_bytes = usize::try_from(self.room_bytes).unwrap_or(usize::MAX);
            free_bytes.saturating_sub(self.unsynced_bytes())
        };
        if !self.is_loading && !self.suspended {
            return disk_bytes;
        }

        let memory_limit = if self.is_loading {
            self.config.log_tail_bytes
        } else {
            self.config.backlog_limit_bytes()
        };
        disk_bytes.min(memory_limit.saturating_sub(self.log.bytes()))
    }

    /// The first uncommitted entry that can't be stored: a command that doesn't fit on the disk, or
    /// an entry behind one. It was appended before the disk was known to be full.
    pub fn oversized_entry(&self) -> Option<Index> {
        let mut bytes = 0;
        for entry in self.log.iter_from(self.durability.durable_index().next()) {
            if matches!(entry.payload, Payload::Command(_)) {
                bytes += entry.size() as u64;
            }
            if bytes > self.room_bytes && entry.id.index > self.commit() {
                return Some(entry.id.index);
            }
        }
        None
    }

    /// Whether the disk is so far behind that it should get no more commands.
    pub fn disk_lags(&self) -> bool {
        self.durability.in_flight_bytes() > self.config.disk_lag_bytes
    }

    /// Whether the log in memory has more than `limit_bytes`, and will shrink as entries are applied.
    ///
    /// Uncommitted entries alone don't count. They can't leave memory before the leader commits an
    /// entry of its term, for which it may need this node to accept more.
    pub(super) fn backlog_exceeds(&self, limit_bytes: usize) -> bool {
        let can_shrink = self.applied().index < self.commit();
        self.log.bytes() > limit_bytes && can_shrink
    }

    /// Whether only the reserved part of the grant is left.
    pub(super) fn is_down_to_reserve(&self) -> bool {
        self.reserved_bytes > 0 && self.grant_bytes <= self.reserved_bytes
    }

    /// Whether a follower that has dropped entries would take some now. The first needs this grant.
    pub(super) fn has_regained_room(&self, dropped_bytes: u64) -> bool {
        self.room_for_commands() == usize::MAX
            && !self.disk_lags()
            && dropped_bytes <= self.grant_bytes
            && !self.backlog_exceeds(self.config.backlog_limit_bytes() / 8 * 7)
    }

    /// What the entries that are not yet on the disk will take there.
    pub(super) fn unsynced_stored_bytes(&self) -> u64 {
        let count = self.log.last().index.0.saturating_sub(self.durability.durable_index().0);
        // An installed snapshot skips indexes that have no entries.
        let count = count.min(self.log.last().index.0 - self.log.base().index.0);
        self.unsynced_bytes() as u64 + count * RECORD_HEADER_BYTES
    }

    /// Number of bytes of entries that are not yet on the disk, issued or not.
    fn unsynced_bytes(&self) -> usize {
        let first = self.durability.issued_index().next();
        let unissued_bytes: usize = self.log.iter_from(first).map(Entry::size).sum();
        self.durability.in_flight_bytes() + unissued_bytes
    }
}
