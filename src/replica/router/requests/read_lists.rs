//! The connections that have [reads](super::reads), listed by what their first read waits for.

use std::collections::{BTreeSet, VecDeque};

use super::connection::RouterConnection;
use super::slot::Awaited;
use crate::raft::{EntryId, ReadId};

/// The connections that have reads. Each is in the one list that its [`Awaited`] names.
#[derive(Debug, Default)]
pub struct ReadLists {
    pub(super) for_read_index: BTreeSet<(ReadId, u64)>,
    pub(super) for_entry: BTreeSet<(EntryId, u64)>,
    pub(super) for_log_time: BTreeSet<(u64, u64)>,
    /// The ready connections, in the order in which they are served. Some may have ended.
    pub(super) ready: VecDeque<u64>,
    /// The last applied entry when the connections that wait for log time were checked.
    pub(super) log_time_checked_at: EntryId,
}

impl ReadLists {
    /// Takes a connection out of the list in which it waits.
    #[inline]
    pub fn leave(&mut self, id: u64, connection: &mut RouterConnection) {
        match connection.awaited {
            Awaited::Nothing | Awaited::Turn => return,
            Awaited::ReadIndex(read_id) => self.for_read_index.remove(&(read_id, id)),
            Awaited::Entry(entry) => self.for_entry.remove(&(entry, id)),
            Awaited::LogTime(stamp_ms) => self.for_log_time.remove(&(stamp_ms, id)),
        };
        connection.awaited = Awaited::Nothing;
    }

    /// Makes a connection ready, if it has a read.
    #[inline]
    pub fn wake(&mut self, id: u64, connection: &mut RouterConnection) {
        self.leave(id, connection);
        if connection.awaited == Awaited::Nothing && connection.counts().reading > 0 {
            connection.awaited = Awaited::Turn;
            self.ready.push_back(id);
        }
    }

    /// Lets a connection wait that is in no list.
    #[inline]
    pub(super) fn park(&mut self, id: u64, connection: &mut RouterConnection, awaited: Awaited) {
        connection.awaited = awaited;
        match awaited {
            Awaited::Nothing => {}
            Awaited::Turn => self.ready.push_back(id),
            Awaited::ReadIndex(read_id) => _ = self.for_read_index.insert((read_id, id)),
            Awaited::Entry(entry) => _ = self.for_entry.insert((entry, id)),
            Awaited::LogTime(stamp_ms) => _ = self.for_log_time.insert((stamp_ms, id)),
        }
    }

    /// The earliest log time that a read waits for, in milliseconds.
    pub fn awaited_log_time_ms(&self) -> Option<u64> {
        self.for_log_time.first().map(|&(stamp_ms, _)| stamp_ms)
    }

    /// The connections that may have reads.
    pub fn connections(&self) -> BTreeSet<u64> {
        let mut all = BTreeSet::from_iter(self.ready.iter().copied());
        all.extend(self.for_read_index.iter().map(|&(_, id)| id));
        all.extend(self.for_entry.iter().map(|&(_, id)| id));
        all.extend(self.for_log_time.iter().map(|&(_, id)| id));
        all
    }
}
