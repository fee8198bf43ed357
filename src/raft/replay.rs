//! The replay: applying the committed entries that a start has left on the disk.
//!
//! The log since the last snapshot can take several times the memory of the data set. So a node
//! starts with only the end of it in memory, which has at least all uncommitted entries:
//!
//! ```text
//!  snapshot       applied                          base of the log    commit       last
//!     |-- applied ---|-- window --|-- only on the disk --|------ in memory ------------|
//! ```
//!
//! For elections and replication, this is a log whose older entries have left memory. So the node
//! votes and stores entries at once. Only the state machine notices the difference: it gets its
//! entries from a window, which is refilled from the journal by a [`Fetch`] for this node itself.

use std::collections::VecDeque;

use super::core::RaftCore;
use super::entry::{Entry, EntryId, Index};
use super::ready::Fetch;

/// The committed entries between the snapshot and those that a node starts with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntriesOnDisk {
    pub(super) last: EntryId,
    pub(super) outline: Vec<Entry>,
}

impl EntriesOnDisk {
    /// Describes the entries up to `last`. The `outline` has those of them that take effect before
    /// they are applied, in order: at least all that change the members or the format.
    pub fn new(last: EntryId, outline: Vec<Entry>) -> Self {
        Self { last, outline }
    }

    /// The last of these entries.
    pub fn last(&self) -> EntryId {
        self.last
    }
}

/// See the [module](self).
#[derive(Debug, Clone, Default)]
pub(super) struct Replay {
    /// The outline of the entries on the disk, until they are applied.
    pub outline: Vec<Entry>,
    /// The next entries to apply. They follow the last applied one without a gap.
    pub window: VecDeque<Entry>,
    window_bytes: usize,
    is_fetching: bool,
}

impl Replay {
    /// Removes the first entry from the window, because it is applied.
    pub fn advance(&mut self) {
        let entry = self.window.pop_front().expect("the applied entry was in the window");
        self.window_bytes -= entry.size();
    }

    /// Empties the window, and frees its memory.
    pub fn clear_window(&mut self) {
        self.window = VecDeque::new();
        self.window_bytes = 0;
    }
}

impl RaftCore {
    /// Whether the next entry to apply lies before the log in memory.
    #[inline]
    pub fn is_replaying(&self) -> bool {
        self.applied().index < self.log.base().index
    }

    /// The index of the first entry behind the window.
    pub(super) fn after_window(&self) -> Index {
        self.replay.window.back().map_or(self.applied(), |entry| entry.id).index.next()
    }

    /// Whether the window has room for further entries, and none are being read.
    pub(super) fn is_replay_fetch_due(&self) -> bool {
        self.is_replaying()
            && !self.replay.is_fetching
            && self.replay.window_bytes <= self.config.append_bytes
            && self.after_window() <= self.log.base().index
    }

    /// Asks for the entries behind the window, if that is due.
    pub(super) fn take_replay_fetch(&mut self) -> Option<Fetch> {
        if !self.is_replay_fetch_due() {
            return None;
        }

        self.replay.is_fetching = true;
        Some(Fetch {
            node: self.config.id,
            from: self.after_window(),
            to: self.log.base().index,
            limit_bytes: self.config.append_bytes,
        })
    }

    /// Adds the entries that the journal has read to the window.
    pub(super) fn on_replay_read(&mut self, fetch: Fetch, entries: Vec<Entry>) {
        self.replay.is_fetching = false;

        // A snapshot may have replaced the state in the meantime.
        if !self.is_replaying() || fetch.from != self.after_window() {
            return;
        }
        assert!(!entries.is_empty(), "the journal keeps all entries after the applied one");

        self.replay.window_bytes += entries.iter().map(Entry::size).sum::<usize>();
        self.replay.window.extend(entries);
    }

    /// Frees the memory of a replay that has reached the log in memory.
    pub(super) fn end_replay_if_done(&mut self) {
        if !self.is_replaying() {
            self.replay.clear_window();
            self.replay.outline = Vec::new();
        }
    }
}
