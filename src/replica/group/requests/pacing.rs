//! The group's support for backpressure on a pipeline. The router can ask for the likely size of a
//! reply. If replies turn out to be larger, it can take waiting reads out of the group again, and
//! pause them.

use super::pending::PendingRequest;
use super::reads::Read;
use crate::raft::{EntryId, Index, Payload};
use crate::replica::group::group::Group;
use crate::request::{Batch, Command};

// The router keeps these for each connection and request, but knows nothing else of `fsm`.
pub(crate) use crate::fsm::costs::own_writes::OwnWrites;
pub(crate) use crate::fsm::costs::replies::ForecastContext;

impl Group {
    /// Whether this node has applied every entry that a connection has written, or whose effects it
    /// has seen.
    pub(crate) fn has_applied_all_of(&self, connection: u64) -> bool {
        self.queues.last_write_of(connection) <= self.core.applied
    }

    /// The entry that this node has to apply before its state shows the answered writes of a
    /// connection.
    pub(crate) fn last_answered_write_of(&self, connection: u64) -> EntryId {
        // A node that appends the writes itself answers them only as it applies them.
        if self.has_pending_write(connection) {
            return self.core.applied;
        }
        self.queues.last_write_of(connection)
    }

    /// Estimates the size of the reply to a batch of commands.
    #[inline]
    pub(crate) fn forecast_reply(&mut self, batch: &Batch, context: ForecastContext<'_>) -> usize {
        let is_loading = self.core.raft.is_loading();
        if context.rows.is_some() && !is_loading && batch.commands.iter().any(may_return_data) {
            self.find_large_writes();
        }
        self.core.fsm.forecast_reply(batch, context, &self.queues.large_writes, is_loading)
    }

    /// Whether the state can be read for an estimate.
    pub(crate) fn can_measure_replies(&self) -> bool {
        !self.core.raft.is_loading() && !self.core.fsm.is_applying()
    }

    /// Estimates the memory that the reply to a batch takes. With `rows`, its reads are tried.
    pub(crate) fn reply_memory(
        &self,
        batch: &Batch,
        own_writes: &mut OwnWrites,
        rows: Option<&mut usize>,
    ) -> usize {
        let is_loading = self.core.raft.is_loading();
        self.core.fsm.reply_memory(batch, own_writes, rows, &self.queues.large_writes, is_loading)
    }

    /// Records the large writes among the entries that were appended since the last call and aren't
    /// applied yet.
    fn find_large_writes(&mut self) {
        let raft = &self.core.raft;
        let large_writes = &mut self.queues.large_writes;
        let applied = self.core.applied.index.0;
        let seen = large_writes.skip_applied(applied);
        if seen >= raft.last().index.0 {
            return;
        }

        for entry in raft.entries_after(Index(seen)) {
            if let Payload::Command(command) = &entry.payload {
                large_writes.note(entry.id.index.0, command);
            }
        }
    }

    /// Removes a connection's newest requests, as far as they are reads that wait in the group, and
    /// returns them in order. `numbers` are the sequence numbers of the connection's unanswered
    /// requests, the newest first. A read stays if any other kind of request follows it, because
    /// that later request may take effect at any time.
    pub(crate) fn take_back_last_reads(
        &mut self,
        connection: u64,
        numbers: impl Iterator<Item = u64>,
    ) -> Vec<PendingRequest> {
        let reads = &mut self.queues.reads;
        let newest_first = reads.of(connection).rev().zip(numbers);
        let count = newest_first.take_while(|(read, number)| read.ticket.number == *number).count();
        reads.take_last(connection, count).into_iter().map(Read::into_request).collect()
    }
}

/// Whether the reply to a command may contain stored data, as the replies to GETEX and LPOP do.
fn may_return_data(command: &Command) -> bool {
    match command {
        Command::Set { .. } => false,
        Command::Call(call) => call.is_script() || call.returns_data(),
        _ => true,
    }
}
