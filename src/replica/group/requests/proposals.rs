//! The entries that this node has proposed, and the one that it is preparing.

use bytes::Bytes;

use super::large_entry::Draft;
use super::ticket::Ticket;
use super::writes::Writes;
use crate::fsm::{Origin, Proposal};
use crate::raft::EntryId;
use crate::util::encoding::Arena;

/// See the [module](self).
#[derive(Default)]
pub struct Proposals {
    /// The writes of clients that are in the log, but not applied.
    pub writes: Writes,
    /// The last write that this node has appended as a leader, or has found in its log after
    /// forwarding it. All of them are settled once this entry or a later one is applied.
    pub last_write: EntryId,
    /// The request whose scripts or dry run hold back other writes. No other command may be proposed
    /// meanwhile.
    pub write_lock_holder: Option<Ticket>,
    pub draft: Draft,
    /// The last entry with which this node has sealed deduplication tables as the leader.
    pub last_seal: EntryId,
    /// The last entry that may change the slots which this node's shard serves.
    pub last_slot_change: EntryId,
    /// Memory for the encoded commands.
    command_arena: Arena,
}

impl Proposals {
    #[inline]
    pub fn is_write_locked(&self) -> bool {
        self.write_lock_holder.is_some()
    }

    /// Returns the command of an entry. A large write's command is in the draft already.
    #[inline]
    pub fn encode(
        &mut self,
        origin: Option<Origin>,
        proposal: &Proposal,
        is_marked: bool,
    ) -> Bytes {
        if let Some(command) = self.draft.finish(origin, proposal) {
            return command;
        }

        self.command_arena.write(|buffer| {
            proposal.encode_after(origin, buffer);
            if is_marked {
                Proposal::mark_as_bundle(buffer);
            }
        })
    }
}
