//! Finds the entry from which on the node collects messages for a SUBSCRIBE.
//!
//! A read that follows the SUBSCRIBE sees the entries that were committed when the SUBSCRIBE
//! arrived, but maybe no later one. So collecting begins after the highest commit index that the
//! node knew then. A node that has just started has been sent none, and its own may be days old. It
//! goes by the times of the entries instead, or the subscriber would get all messages of those
//! days.

use std::collections::VecDeque;

use crate::raft::Index;

/// An entry may have been proposed this long before a SUBSCRIBE, and be committed only after it.
const COMMIT_MARGIN_MS: u64 = 100;

/// A request that has yet to collect messages. It begins at the first entry that passes either test.
#[derive(Debug)]
struct CollectionStart {
    sequence: u64,
    /// The entry has a higher index than this; `None` until the node has been sent a commit index.
    after: Option<Index>,
    /// The entry was proposed at this wall time or later; `None` if the index was known in time.
    since_ms: Option<u64>,
}

/// The requests that have yet to collect messages, in the order of their arrival.
#[derive(Debug, Default)]
pub struct Starts {
    waiting: VecDeque<CollectionStart>,
    /// The highest index that the node knew to be committed before this turn. A later one won't do:
    /// a read may have been answered between the arrival of a request and the turn that takes it.
    known_commit: Option<Index>,
    /// The wall clock in this turn, and in the node's first.
    wall_ms: u64,
    started_ms: Option<u64>,
}

impl Starts {
    /// Begins a turn. `known_commit` is `None` if no leader has sent the node a commit index since
    /// its start.
    pub fn begin_turn(&mut self, known_commit: Option<Index>, wall_ms: u64) {
        if self.known_commit.is_none() {
            for start in &mut self.waiting {
                start.after = start.after.or(known_commit);
            }
        }
        self.known_commit = known_commit;
        self.wall_ms = wall_ms;
        self.started_ms.get_or_insert(wall_ms);
    }

    /// Whether no request waits for an entry.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds the request with this number, which arrives in this turn. Its connection has seen the
    /// entries up to `seen`, so they precede it.
    pub fn add(&mut self, sequence: u64, seen: Index) {
        let since_ms = match self.known_commit {
            Some(_) => None,
            // The client may have received an earlier message already, from the node's previous
            // process instance.
            None => self.started_ms.max(Some(self.wall_ms.saturating_sub(COMMIT_MARGIN_MS))),
        };
        let after = self.known_commit.map(|commit| commit.max(seen));
        self.waiting.push_back(CollectionStart { sequence, after, since_ms });
    }

    /// Removes a request that collects from this entry on, and returns its number.
    pub fn take_due(&mut self, index: Index, wall_ms: u64) -> Option<u64> {
        let is_due = |start: &mut CollectionStart| {
            start.after.is_some_and(|after| after < index)
                || start.since_ms.is_some_and(|since_ms| since_ms <= wall_ms)
        };
        self.waiting.pop_front_if(is_due).map(|start| start.sequence)
    }

    /// Removes the first requests as far as they have ended.
    pub fn drop_ended(&mut self, has_ended: impl Fn(u64) -> bool) {
        while self.waiting.pop_front_if(|start| has_ended(start.sequence)).is_some() {}
    }
}
