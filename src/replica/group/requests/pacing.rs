//! The group's support for backpressure on a pipeline: the likely size of a reply.

use crate::raft::{Index, Payload};
use crate::replica::group::group::Group;
use crate::request::{Batch, Command};

// The router keeps these for each connection and request, but knows nothing else of `fsm`.
pub(crate) use crate::fsm::costs::own_writes::OwnWrites;
pub(crate) use crate::fsm::costs::replies::ForecastContext;

impl Group {
    /// Estimates the size of the reply to a batch of commands.
    #[inline]
    pub(crate) fn forecast_reply(&mut self, batch: &Batch, context: ForecastContext<'_>) -> usize {
        let is_loading = self.core.raft.is_loading();
        if context.rows.is_some() && !is_loading && batch.commands.iter().any(may_return_data) {
            self.find_large_writes();
        }
        self.core.fsm.forecast_reply(batch, context, &self.reads.large_writes, is_loading)
    }

    /// Estimates the memory that the reply to a batch takes. With `rows`, its reads are tried.
    pub(crate) fn reply_memory(
        &self,
        batch: &Batch,
        own_writes: &mut OwnWrites,
        rows: Option<&mut usize>,
    ) -> usize {
        let is_loading = self.core.raft.is_loading();
        self.core.fsm.reply_memory(batch, own_writes, rows, &self.reads.large_writes, is_loading)
    }

    /// Records the large writes among the entries that were appended since the last call and aren't
    /// applied yet.
    fn find_large_writes(&mut self) {
        let raft = &self.core.raft;
        let large_writes = &mut self.reads.large_writes;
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
}

/// Whether the reply to a command may contain stored data, as the replies to GETEX and LPOP do.
fn may_return_data(command: &Command) -> bool {
    match command {
        Command::Set { .. } => false,
        Command::Call(call) => call.is_script() || call.returns_data(),
        _ => true,
    }
}
