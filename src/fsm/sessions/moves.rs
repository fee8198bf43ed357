//! Sessions in several shards. A move carries the numbers of their executed writes, without the
//! replies. So a write that is repeated after a move has an unknown outcome, and never runs twice.
//!
//! A shard's *horizon* is a session id. If the shard doesn't have a session up to that id, the session
//! has ended. If it doesn't have one above it, the session was never used there.

use std::sync::Arc;

use super::{Sessions, StoredSession, dedup_tables};
use crate::fsm::entries::limits::SessionLimits;
use crate::request::shards::dedup::FIRST_DEDUP_TABLE;
use crate::util::encoding::{Malformed, Reader, wire_structs};
use crate::util::format::Format;

/// A session without its replies.
#[derive(Debug)]
pub(crate) struct Summary {
    pub id: u64,
    owner: u64,
    floor: u64,
    executed: Vec<u64>,
}

wire_structs! { Summary { id, owner, floor, executed } }

impl Sessions {
    /// Returns all sessions except the deduplication tables, in the order of their ids.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = Summary> {
        self.sessions.range(..FIRST_DEDUP_TABLE).map(|(&id, session)| {
            let executed = session.executed.keys().copied().collect();
            Summary { id, owner: session.owner, floor: session.floor, executed }
        })
    }

    /// Whether a user other than `default` has a session.
    pub(crate) fn has_owners(&self) -> bool {
        self.shares.keys().any(|&user| user != 0 && user != dedup_tables::OWNER)
    }

    /// Adds a session of the first shard, unless it is here already.
    pub(crate) fn adopt(&mut self, id: u64, owner: u64, index: u64, now_ms: u64) {
        if !self.sessions.contains_key(&id) {
            self.insert(id, Arc::new(StoredSession { owner, ..StoredSession::new(index, now_ms) }));
        }
    }

    /// Merges the sessions of a move's source into those of this shard, for the ids `first..=last`. A
    /// session that has ended on either side is dropped, because its executed writes are no longer known.
    pub(crate) fn unite(
        &mut self,
        (first, last): (u64, u64),
        theirs: Vec<Summary>,
        [own_horizon, their_horizon]: [u64; 2],
        index: u64,
        now_ms: u64,
        limits: &SessionLimits,
    ) {
        // An id up to a shard's horizon that the shard doesn't have belongs to an ended session.
        let own = self.sessions.range(first..).map(|(&id, _)| id);
        let old = own.take_while(|&id| id <= last.min(their_horizon));
        let ended_at_source =
            Vec::from_iter(old.filter(|&id| theirs.iter().all(|summary| summary.id != id)));
        for id in ended_at_source {
            self.remove(id);
        }

        for Summary { id, owner, floor, executed } in theirs {
            // A session that has ended here isn't adopted, so `update` doesn't find it and does nothing.
            if id > own_horizon {
                self.adopt(id, owner, index, now_ms);
            }
            self.update(id, |session| {
                // No sequence number up to the floor is ever executed again.
                session.floor = session.floor.max(floor);
                let highest = executed.iter().copied().fold(floor, u64::max);
                session.extend_window(id, highest, limits.window);
                for sequence in executed {
                    if sequence > session.floor && !session.executed.contains_key(&sequence) {
                        session.insert(id, sequence, None);
                    }
                }
            });
        }
    }

    /// Brings the sessions of all users within their limits.
    pub(crate) fn evict_all(&mut self, limits: &SessionLimits, format: Format) {
        for user in Vec::from_iter(self.shares.keys().copied()) {
            self.evict(user, limits, format);
        }
    }
}
