//! Checks reads of a key with a TTL against the log. Only log time decides when the key expires. So
//! every read must return exactly what follows from the entries up to some index. That index is at
//! least the one that the node had applied.

use std::collections::BTreeSet;

/// Sessions are only forgotten if log time jumps by more than this between two entries.
const SESSION_MS: u64 = 60_000;

/// What an entry does to the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change {
    /// The new value and its TTL in milliseconds. `None` deletes the key.
    pub to: Option<(u64, u64)>,
    /// The session and the sequence number of the write, if it can be sent again.
    pub session: Option<(u64, u64)>,
}

/// The state of the key after an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Absent,
    /// The value, and the log time at which it expires.
    Until(u64, u64),
    /// It isn't known whether the last change took effect, because its session may have been
    /// forgotten.
    Unknown,
}

/// The history of the key.
#[derive(Default)]
pub struct Key {
    /// The log time and the state after each committed entry, by index.
    states: Vec<(u64, State)>,
    done: BTreeSet<(u64, u64)>,
    has_jumped: bool,
}

impl Key {
    /// The index of the next entry.
    pub fn next(&self) -> u64 {
        self.states.len() as u64
    }

    /// Adds the next committed entry. `time_ms` is the log time at that entry.
    pub fn committed(&mut self, time_ms: u64, change: Option<Change>) {
        let (before_ms, before) = self.states.last().copied().unwrap_or((0, State::Absent));
        let time_ms = time_ms.max(before_ms);
        self.has_jumped |= before_ms > 0 && time_ms > before_ms + SESSION_MS;

        let session = change.and_then(|change| change.session);
        let is_repeated = session.is_some_and(|stamp| self.done.contains(&stamp));
        if let Some(stamp) = session {
            self.done.insert(stamp);
        }

        let state = match change {
            None => before,
            Some(_) if is_repeated => before,
            Some(Change { session: Some(_), .. }) if self.has_jumped => State::Unknown,
            Some(Change { to: Some((value, ttl_ms)), .. }) => State::Until(value, time_ms + ttl_ms),
            Some(Change { to: None, .. }) => State::Absent,
        };
        self.states.push((time_ms, state));
    }

    /// Whether a read can return `found` after some entry with at least the index `first`.
    pub fn explains(&self, first: u64, found: Option<u64>) -> bool {
        self.states.iter().skip(first as usize).any(|&(now_ms, state)| match state {
            State::Until(value, end_ms) if now_ms < end_ms => found == Some(value),
            State::Unknown => true,
            _ => found.is_none(),
        })
    }
}
