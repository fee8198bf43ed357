//! The queues of the connections: the writes and reads that wait in the group, and their order.
//!
//! The requests of one connection take effect in the order in which they were sent. A read waits
//! for the write before it. A write doesn't wait for the reads before it: they are served just
//! before it is applied, at the latest.
//!
//! Such a read is still linearizable: when the write's entry is committed, this node still led
//! after the read had arrived.

use hashbrown::HashMap;

use super::deadlines::{is_committed, leader_busy, leads_with_majority};
use super::long_calls::LongCalls;
use super::pending::{NO_LEADER, PendingRequest, Reclaimed, reads_of};
use super::reads::{Read, Reads};
use super::ticket::{Source, Ticket};
use super::writes::PendingWrite;
use crate::acl::Claim;
use crate::fsm::costs::replies::LargeWrites;
use crate::raft::{EntryId, ReadId, Time};
use crate::replica::group::core::Core;
use crate::replica::group::effects::{Outcome, Output};
use crate::replica::group::time::log_clock::Now;
use crate::request::{Batch, Consistency, ErrorKind, Reply, Request};
use crate::util::format::Feature;

/// A turn serves reads until they have this many commands. Thousands of reads may have waited for
/// the same read index.
const READ_COMMANDS_PER_TURN: usize = 8192;

/// What the group has to remember about a connection to keep its requests in order.
#[derive(Debug, Clone, Copy, Default)]
pub struct ConnectionQueue {
    /// The last write of the connection, or the last entry that the leader had applied when it
    /// replied to a forwarded request. Later reads wait for this entry.
    pub last_write: EntryId,
    /// The last write of the connection that this node has appended, and that may free memory.
    pub last_removal: EntryId,
    /// Equal to `last_write` if the outcome of that write will stay unknown, but pending reads
    /// still wait for it.
    abandoned_write: EntryId,
    /// Number of reads that wait on this node.
    pub pending_reads: u32,
    /// Whether the last of these reads needs a read index. Then a stale read behind it needs one as
    /// well, so that it doesn't overtake.
    needs_read_index: bool,
}

impl ConnectionQueue {
    /// Whether a new read would wait for nothing. Then this state can be dropped.
    pub fn is_idle(&self, applied: EntryId) -> bool {
        self.pending_reads == 0 && self.last_write <= applied
    }
}

/// The queues of all connections, with their waiting reads.
#[derive(Debug, Default)]
pub struct ConnectionQueues {
    pub reads: Reads,
    pub long_calls: LongCalls,
    pub large_writes: LargeWrites,
    /// The last read whose read index is confirmed and applied.
    pub confirmed: Option<ReadId>,
    /// The last read that was begun only to learn the leader's commit index.
    pub last_poll: Option<ReadId>,
    /// The last write that this node has appended as a leader, or has found in its log after
    /// forwarding it. All of them are settled once this entry or a later one is applied.
    pub last_appended: EntryId,
    /// The queues, by the numbers of their connections. A connection that is missing here is idle
    /// or closed.
    pub active: HashMap<u64, ConnectionQueue, foldhash::fast::FixedState>,
}

impl ConnectionQueues {
    /// Returns the queue of a request's connection, and makes it active.
    pub fn open(&mut self, ticket: Ticket) -> &mut ConnectionQueue {
        self.active.entry(ticket.connection).or_default()
    }

    /// Number of waiting reads on the connection of a request.
    pub fn pending_reads(&self, ticket: Ticket) -> u32 {
        self.active.get(&ticket.connection).map_or(0, |queue| queue.pending_reads)
    }

    /// Queues a read until the last write of its connection is applied and, if the read is
    /// linearizable, until its read index is applied.
    pub fn start_read(
        &mut self,
        core: &mut Core,
        ticket: Ticket,
        batch: Batch,
        claim: Claim,
        level: Consistency,
        deadline: Time,
    ) {
        let queue = self.open(ticket);
        queue.pending_reads += 1;
        // A stale read must not overtake a linearizable one, so it gets a read index as well.
        queue.needs_read_index = level == Consistency::Linearizable
            || (queue.needs_read_index && queue.pending_reads > 1);
        let uses_read_index = queue.needs_read_index;
        let after = queue.last_write;

        let read_id = if uses_read_index { Some(core.raft.read()) } else { None };
        let bytes = batch.size_bytes();
        let read = Read { ticket, batch, claim, read_id, after, stamp_ms: 0, deadline, bytes };
        if uses_read_index {
            self.reads.wait_for_read_index(read);
        } else {
            self.reads.wait_for_log(read);
        }
    }

    /// Serves the reads that a connection sent before one of its writes, just before that write is
    /// applied. They don't need a read index: the write was proposed after they had arrived, and
    /// its commit proves that this node still led then. They are executed as of the write's stamp,
    /// which is not before their arrival.
    pub fn serve_reads_before(&mut self, core: &mut Core, now: Now, entry: EntryId, stamp_ms: u64) {
        let Some(write) = core.writes.get(entry) else { return };
        let ticket = write.ticket;
        let reads = self.pending_reads(ticket);
        if reads > 0 {
            for read in self.reads.take_before(ticket, reads) {
                self.execute_read(core, now, &read, stamp_ms);
            }
        }
    }

    /// Takes over a forwarded write just before its entry is applied, as if this node had proposed
    /// it. The reads before it are served as in [`Self::serve_reads_before`].
    pub fn reclaim(
        &mut self,
        core: &mut Core,
        now: Now,
        entry: EntryId,
        stamp_ms: u64,
        Reclaimed { write, reads }: Reclaimed,
    ) {
        for PendingRequest { ticket, request, claim, deadline, .. } in reads {
            let batch = reads_of(&request).expect("the router passes only reads");
            self.query(core, now, (ticket, deadline), batch, &claim, stamp_ms);
        }

        let PendingRequest { ticket, deadline, .. } = write;
        let queue = self.open(ticket);
        queue.last_write = queue.last_write.max(entry);
        self.last_appended = self.last_appended.max(entry);
        core.writes.insert(
            entry,
            PendingWrite { ticket, deadline, entry_bytes: 0, original: None, reader: None },
        );
    }

    /// Serves reads that need not wait any more, up to the limits of a turn. Returns whether there
    /// are more. While an entry is applied in part, all reads wait.
    pub fn serve_ready(&mut self, core: &mut Core, now: Now) -> bool {
        if core.fsm.is_applying() {
            return false;
        }

        if let Some(upto) = core.raft.released_reads() {
            self.reads.confirm(upto);
            self.confirmed = Some(upto);
        }
        // Stale reads that arrived in this turn wait for an entry that may be applied already.
        self.reads.note_applied(core.applied);
        // Reads that waited for log time can be served if it has come, or if their keys changed so
        // that none of them is due.
        let fsm = &core.fsm;
        self.reads.release_by_log_time(core.applied, |read| {
            fsm.log_time_ms() >= read.stamp_ms || !fsm.has_deadline_by(&read.batch, read.stamp_ms)
        });

        let mut commands = 0;
        while commands < READ_COMMANDS_PER_TURN
            && !self.long_calls.is_turn_full(core.config.short_rows())
            && let Some(read) = self.reads.next_ready()
        {
            commands += 1 + read.batch.work();
            self.serve_or_park(core, now, read);
        }
        self.reads.is_any_ready()
    }

    /// Serves a read whose read index is applied, unless it has to wait for an entry or for log
    /// time.
    fn serve_or_park(&mut self, core: &mut Core, now: Now, mut read: Read) {
        if read.after > core.applied {
            self.reads.wait_for_log(read);
            return;
        }

        // If the read has waited for log time before, it keeps that time.
        let at_ms = match read.stamp_ms {
            0 => read_time_ms(core, now, &read),
            stamp_ms => stamp_ms,
        };
        // Stale reads don't wait for log time. They go by this node's estimate.
        let is_any_due = core.fsm.next_deadline_ms().is_some_and(|due| due <= at_ms);
        let waits = self.reads.waits_behind_another(read.ticket)
            || (is_any_due && core.fsm.has_deadline_by(&read.batch, at_ms));
        if read.read_id.is_some() && waits {
            read.stamp_ms = at_ms;
            self.reads.wait_for_log(read);
            return;
        }

        self.execute_read(core, now, &read, at_ms);
    }

    fn execute_read(&mut self, core: &mut Core, now: Now, read: &Read, at_ms: u64) {
        self.forget_read(core, read.ticket);
        self.query(core, now, (read.ticket, read.deadline), &read.batch, &read.claim, at_ms);
    }

    /// Executes a read as of a log time, if its client has the permissions. A long read also takes
    /// effect now, and only its reply comes later.
    fn query(
        &mut self,
        core: &mut Core,
        now: Now,
        (ticket, deadline): (Ticket, Time),
        batch: &Batch,
        claim: &Claim,
        at_ms: u64,
    ) {
        if let Err(denial) = claim.check_batch(core.users(), batch) {
            return core.reply(ticket, denial.into());
        }

        core.begin_query(batch);
        let result = self.long_calls.query(&core.fsm, batch, at_ms, core.config.short_rows());
        core.count_query(now.time, batch, claim, result.as_ref().ok());

        self.long_calls.note_reply(result.as_ref().map_or(0, Reply::size_bytes));
        match result {
            Ok(reply) => core.reply(ticket, reply),
            Err(job) => self.long_calls.queue(ticket, deadline, job),
        }
    }

    /// Ends the writes whose outcome is known now that an entry is applied, with this reply.
    pub fn on_applied(&mut self, core: &mut Core, reply: Reply) {
        let settled = core.writes.take_settled(core.applied);
        for write in settled.replaced {
            self.give_back(core, write);
        }
        if let Some(ticket) = settled.done {
            core.reply(ticket, reply);
            self.forget_if_idle(core, ticket);
        }
        self.reads.note_applied(core.applied);
    }

    /// Handles a write whose entry was replaced. The router sends it to the next leader, and no
    /// later write of its connection has left this node meanwhile.
    fn give_back(&mut self, core: &mut Core, write: PendingWrite) {
        let ticket = write.ticket;
        let request = write.into_request();
        match request {
            Some(pending) => {
                core.outputs.push_back(Output::Returned(Box::new(pending)));
                // The reads of the connection have to keep their places before and behind the
                // write.
                if self.pending_reads(ticket) > 0 {
                    let reads = self.reads.take(|read| read.ticket.connection == ticket.connection);
                    for read in reads {
                        self.forget_read(core, ticket);
                        core.outputs.push_back(Output::Returned(Box::new(read.into_request())));
                    }
                }
            }
            None if self.pending_reads(ticket) == 0 => {
                core.refuse(ticket, ErrorKind::NoLeader, NO_LEADER);
            }
            // Later reads of the connection don't wait for this write any more, so they may be
            // served before a retry of it.
            None => core.end_request(ticket, Outcome::Overtaken),
        }
        self.forget_if_idle(core, ticket);
    }

    /// Ends the writes whose entries a snapshot has replaced, and the reads sent before them.
    pub fn on_restored(&mut self, core: &mut Core) {
        let skipped = core.writes.take_skipped(core.applied);
        // These reads were sent before a write that the snapshot may contain. They would see it.
        let tickets = skipped.iter().map(|(_, write)| write.ticket);
        for Read { ticket, .. } in self.reads.take_before_writes(tickets) {
            self.end_read(core, ticket, Outcome::Overtaken);
        }
        self.abandon(core, skipped);
    }

    /// Ends the requests whose deadline has passed.
    pub fn expire(&mut self, core: &mut Core, now: Time) {
        let expired = core.writes.take_expired(now, |entry| is_committed(&core.raft, entry));
        self.abandon(core, expired);
        while let Some((ticket, reply)) = self.long_calls.next_expired(now) {
            core.reply(ticket, reply);
        }

        // The time behind a write of its own connection doesn't count for a read. That write is
        // committed or has a deadline of its own.
        let later = now + core.config.request_timeout;
        let follower_waits = core.fsm.format().has(Feature::PipelineTimeouts);
        let postponed = |read: &Read| {
            if read.ticket.source() == Source::Peer && !follower_waits {
                return None;
            }
            let write = core.writes.get(read.after)?;
            (write.ticket.connection == read.ticket.connection).then_some(later)
        };
        for Read { ticket, .. } in self.reads.take_expired(now, postponed) {
            let outcome = if leads_with_majority(core, now) {
                Outcome::Reply(leader_busy())
            } else {
                Outcome::Overtaken
            };
            self.end_read(core, ticket, outcome);
        }
    }

    /// Ends all requests. The reads get this error.
    pub fn end_all(&mut self, core: &mut Core, error: &Reply) {
        let all = core.writes.take_all();
        self.abandon(core, all);
        for Read { ticket, .. } in self.reads.take(|_| true) {
            self.end_read(core, ticket, Outcome::Reply(error.clone()));
        }
    }

    /// Ends writes with an unknown outcome. Later reads of their connections don't wait for them,
    /// unless earlier reads still do.
    fn abandon(&mut self, core: &mut Core, writes: Vec<(EntryId, PendingWrite)>) {
        for (entry, write) in writes {
            let ticket = write.ticket;
            let outcome = match write.into_request().map(|pending| pending.request) {
                Some(Request::Run { batch, .. }) if batch.only_reads() => Outcome::Overtaken,
                Some(Request::Run { batch, .. }) => {
                    core.outputs.push_back(Output::Abandoned(ticket, batch, entry));
                    Outcome::Unknown
                }
                _ => Outcome::Unknown,
            };
            core.end_request(ticket, outcome);
            self.update(core, ticket, |queue| {
                if queue.last_write == entry {
                    queue.abandoned_write = entry;
                }
            });
        }
    }

    fn end_read(&mut self, core: &mut Core, ticket: Ticket, outcome: Outcome) {
        core.end_request(ticket, outcome);
        self.forget_read(core, ticket);
    }

    /// Notes that a read of a connection waits here no longer.
    pub fn forget_read(&mut self, core: &Core, ticket: Ticket) {
        self.update(core, ticket, |queue| {
            queue.pending_reads = queue.pending_reads.saturating_sub(1)
        });
    }

    #[inline]
    fn forget_if_idle(&mut self, core: &Core, ticket: Ticket) {
        self.update(core, ticket, |_| ());
    }

    /// Changes the queue of a request that has ended, and forgets the queue if it is idle then.
    fn update(&mut self, core: &Core, ticket: Ticket, change: impl FnOnce(&mut ConnectionQueue)) {
        let Some(queue) = self.active.get_mut(&ticket.connection) else { return };
        change(queue);
        let is_abandoned = queue.pending_reads == 0 && queue.last_write == queue.abandoned_write;
        if is_abandoned || queue.is_idle(core.applied) {
            self.active.remove(&ticket.connection);
        }
    }
}

/// The log time as of which a read is executed. It is the leader's, so that no two nodes
/// disagree on whether a key has expired.
fn read_time_ms(core: &Core, now: Now, read: &Read) -> u64 {
    match read.read_id {
        Some(_) if !core.leads => core.clock.leader_time_ms(),
        // After a restart, this node has no estimate until a leader has sent it log time. By the
        // stamps in its log, keys would still be there that expired while it was down.
        None if core.clock.estimate_ms(now).is_none() => core.clock_reading(now).wall_ms,
        _ => core.log_time_ms(now),
    }
}
