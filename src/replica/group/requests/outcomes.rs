//! Ends the [pending writes](super::writes): each is applied, replaced or lost.

use super::ticket::Ticket;
use super::writes::PendingWrite;
use crate::raft::EntryId;
use crate::replica::group::core::Core;
use crate::replica::group::effects::GroupOutput;
use crate::replica::group::group::Group;
use crate::request::Reply;

impl Group {
    /// Lets a forwarded write end with the result of its entry, which is about to be applied.
    pub(crate) fn adopt_write(&mut self, ticket: Ticket, entry: EntryId) {
        let proposals = &mut self.core.proposals;
        let write = PendingWrite { ticket, entry_bytes: 0, reader: None, omitted_reply: None };
        proposals.writes.insert(entry, write);
        proposals.last_write = proposals.last_write.max(entry);
    }

    /// Forgets the write in an entry, which then has no output.
    pub(crate) fn forget_write(&mut self, entry: EntryId) {
        self.core.proposals.writes.remove(entry);
    }
}

impl Core {
    /// Ends the writes whose outcome is known now that an entry is applied, with this reply.
    #[inline]
    pub(super) fn settle_writes(&mut self, mut reply: Reply) {
        let settled = self.proposals.writes.take_settled(self.applied);
        for write in settled.replaced {
            self.outputs.queue.push_back(GroupOutput::NotExecuted(write.ticket));
        }

        // If a guard has failed, the script has had no effect, and its reply doesn't hold.
        if let Some(omitted_reply) = settled.omitted_reply
            && matches!(reply, Reply::Answers(_))
        {
            reply = *omitted_reply;
        }
        if let Some(ticket) = settled.done {
            self.reply(ticket, reply);
        }
    }

    /// Ends the matching writes, whose entries this node won't apply one by one.
    pub(in crate::replica::group) fn lose_writes(&mut self, matches: impl Fn(EntryId) -> bool) {
        for (_, write) in self.proposals.writes.take(matches) {
            self.outputs.queue.push_back(GroupOutput::OutcomeLost(write.ticket));
        }
    }
}
