//! The state between two entries of a turn, as the router may read it.

use super::long_calls::LongCalls;
use crate::acl::AuthContext;
use crate::raft::EntryId;
use crate::replica::group::core::Core;
use crate::replica::group::group::Group;
use crate::request::event::Event;
use crate::request::{Batch, Reply};

impl Group {
    /// The state after the last applied entry, whose events begin at this position.
    pub(crate) fn between_entries(&mut self, first_event: usize) -> BetweenEntries<'_> {
        BetweenEntries { core: &self.core, long_calls: &mut self.reads.long_calls, first_event }
    }
}

/// The state right after an entry.
pub struct BetweenEntries<'a> {
    core: &'a Core,
    long_calls: &'a mut LongCalls,
    /// The position of the entry's first event.
    first_event: usize,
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
