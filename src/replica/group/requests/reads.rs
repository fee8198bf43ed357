//! Read indexes and queries. The router decides when a read runs.

use super::listings::is_listing;
use super::ticket::{RequestSource, Ticket};
use super::watches;
use crate::acl::AuthContext;
use crate::fsm::listing::Listing;
use crate::raft::{EntryId, ReadId};
use crate::replica::group::core::Core;
use crate::replica::group::group::Group;
use crate::replica::group::time::log_clock::Now;
use crate::request::{Batch, Reply};

impl Group {
    /// Requests a read index for the reads that have arrived. It also makes a follower learn of the
    /// leader's commits at once, and not with the next heartbeat.
    #[inline]
    pub(crate) fn read_index(&mut self) -> ReadId {
        self.core.raft.read()
    }

    /// Does the same for a read that follows the write with this entry.
    #[inline]
    pub(crate) fn read_index_behind(&mut self, write: EntryId) -> ReadId {
        if write > self.core.applied {
            self.core.raft.read_behind_write()
        } else {
            self.read_index()
        }
    }

    /// Takes the read indexes that this turn has applied. Returns false if the state can't be read,
    /// as while an entry is applied in part, or until a received snapshot is fully loaded.
    pub(crate) fn confirm_reads(&mut self) -> bool {
        let core = &mut self.core;
        if core.fault.is_some() || core.raft.is_loading() || core.fsm.is_applying() {
            return false;
        }
        self.reads.confirmed = core.raft.released_reads().or(self.reads.confirmed);
        true
    }

    /// Whether the queries of this turn have taken so long that further ones should wait.
    #[inline]
    pub(crate) fn has_queried_enough(&self) -> bool {
        self.reads.long_calls.is_turn_full(self.core.config.short_rows())
    }

    /// The log time as of which a read is executed now.
    #[inline]
    pub(crate) fn read_time_ms(&self, now: Now, is_linearizable: bool) -> u64 {
        let core = &self.core;
        if is_linearizable {
            return linearizable_time_ms(core, now);
        }
        // After a restart, this node has no estimate until a leader has sent it log time. By the
        // stamps in its log, keys would still be there that expired while it was down.
        match core.clock.estimate_ms(now) {
            None => core.clock_reading(now).wall_ms,
            Some(_) => core.log_time_ms(now),
        }
    }

    /// Whether a key of a batch has expired by this log time, but no applied entry has removed it.
    #[inline]
    pub(crate) fn has_expired_key(&self, batch: &Batch, at_ms: u64) -> bool {
        let fsm = &self.core.fsm;
        fsm.next_deadline_ms().is_some_and(|due| due <= at_ms) && fsm.has_deadline_by(batch, at_ms)
    }

    /// Executes a read as of a log time, if its client has the permissions. It ends with an output.
    /// A long read also takes effect now, and only its reply comes later.
    #[inline]
    pub(crate) fn query(
        &mut self,
        now: Now,
        ticket: Ticket,
        batch: &Batch,
        auth: &AuthContext,
        at_ms: u64,
    ) {
        let core = &mut self.core;
        if let Err(denial) = auth.check_batch(core.users(), batch) {
            return core.reply(ticket, denial.into());
        }

        if watches::is_broken(&core.fsm, batch, auth) {
            return core.reply(ticket, Reply::GuardFailed);
        }
        if is_listing(batch, auth)
            && let Some(listing) = Listing::new(batch, at_ms)
        {
            return self.reads.listings.add(ticket, listing);
        }

        let long_calls = &mut self.reads.long_calls;
        core.begin_query(batch);
        let result = long_calls.query(&core.fsm, batch, at_ms, core.config.short_rows());
        core.count_query(now.time, batch, auth, result.as_ref().ok());

        long_calls.note_reply(result.as_ref().map_or(0, Reply::size_bytes));
        match result {
            Ok(reply) => core.reply(ticket, reply),
            Err(job) => long_calls.queue(ticket, job),
        }
    }

    /// Continues the calls of KEYS, while [the state can be read](Self::confirm_reads). Returns whether
    /// any is left.
    #[inline]
    pub(crate) fn continue_listings(&mut self) -> bool {
        if self.reads.listings.len() > 0 {
            self.reads.listings.advance(&mut self.core);
        }
        self.reads.listings.len() > 0
    }

    /// Drops a long read whose time is over, which then has no output. Returns false if it goes on.
    pub(crate) fn drop_query(&mut self, ticket: Ticket) -> bool {
        // KEYS takes as long as it needs, but a node that has forwarded it no longer waits.
        (ticket.source() == RequestSource::Peer && self.reads.listings.remove(ticket))
            || self.reads.long_calls.drop_queued(ticket)
    }
}

/// The log time as of which a linearizable read is executed. It is the leader's, so that no two nodes
/// disagree on whether a key has expired.
pub(super) fn linearizable_time_ms(core: &Core, now: Now) -> u64 {
    if core.leads { core.log_time_ms(now) } else { core.clock.leader_time_ms() }
}
