//! What the router learns and does while the group applies entries.

use super::long_calls::LongCalls;
use super::pending::Reclaimed;
use crate::acl::AuthContext;
use crate::raft::EntryId;
use crate::replica::group::core::Core;
use crate::request::event::Event;
use crate::request::{Batch, Reply};

/// The router's part in applying entries.
pub trait Listener {
    /// Hands over the forwarded write with this id, whose `entry` is about to be applied, unless its
    /// client has a reply already.
    fn reclaim(&mut self, id: u64, entry: EntryId) -> Option<Reclaimed>;

    /// Is called between an entry that has recorded events and the next one.
    fn after_entry(&mut self, state: &mut BetweenEntries<'_>);
}

/// The state right after an entry.
pub struct BetweenEntries<'a> {
    pub(super) core: &'a Core,
    pub(super) long_calls: &'a mut LongCalls,
    /// The position of the entry's first event.
    pub(super) first_event: usize,
}

impl<'a> BetweenEntries<'a> {
    /// The entry that was just applied.
    pub fn entry(&self) -> EntryId {
        self.core.applied
    }

    /// The events of that entry.
    pub fn events(&self) -> &'a [Event] {
        &self.core.fsm.events()[self.first_event..]
    }

    /// Executes a read as of the entry. Returns `None` if the read has to take the usual way,
    /// because it is long or would be refused.
    pub fn read(&mut self, batch: &Batch, auth: &AuthContext) -> Option<Reply> {
        let core = self.core;
        if core.fault.is_some() || core.raft.is_loading() {
            return None;
        }
        auth.check_batch(core.users(), batch).ok()?;
        let rows = core.config.short_rows();
        if self.long_calls.is_turn_full(rows) {
            return None;
        }

        let reply = self.long_calls.query(&core.fsm, batch, 0, rows).ok()?;
        self.long_calls.note_reply(reply.size_bytes());
        Some(reply)
    }
}
