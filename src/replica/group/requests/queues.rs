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
use super::reads::{Read, ReadProgress, Reads};
use super::ticket::Ticket;
use super::writes::PendingWrite;
use crate::acl::AuthContext;
use crate::fsm::costs::replies::LargeWrites;
use crate::raft::{EntryId, Raft, ReadId, Time};
use crate::replica::group::core::Core;
use crate::replica::group::effects::{GroupOutput, RequestOutcome};
use crate::replica::group::time::log_clock::Now;
use crate::request::{Batch, Consistency, ErrorKind, Reply, Request};

/// A turn serves reads until they have this many commands. Thousands of reads may have waited for
/// the same read index.
const READ_COMMANDS_PER_TURN: usize = 8192;

/// What the group has to remember about the writes of a connection to keep its requests in order.
#[derive(Debug, Clone, Copy, Default)]
pub struct ConnectionQueue {
    /// The last write of the connection, or the last entry that the leader had applied when it
    /// replied to a forwarded request. Later reads wait for this entry.
    pub last_write: EntryId,
    /// The last write of the connection that this node has appended, and that may free memory.
    pub last_removal: EntryId,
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
    /// The queues, by the numbers of their connections. A connection that is missing here has no
    /// write that a new read would have to wait for.
    pub active: HashMap<u64, ConnectionQueue, foldhash::fast::FixedState>,
}

impl ConnectionQueues {
    /// Returns the queue of a request's connection, and makes it active.
    pub fn open(&mut self, ticket: Ticket) -> &mut ConnectionQueue {
        self.active.entry(ticket.connection).or_default()
    }

    /// The entry that a new read of a connection has to wait for.
    #[inline]
    pub fn last_write_of(&self, connection: u64) -> EntryId {
        self.active.get(&connection).map_or(EntryId::ZERO, |queue| queue.last_write)
    }

    /// Whether a new request of a connection would wait for none of its earlier ones.
    #[inline]
    pub fn is_idle(&self, connection: u64, applied: EntryId) -> bool {
        !self.reads.has_any_of(connection) && self.last_write_of(connection) <= applied
    }

    /// Forgets a connection that has ended. Its waiting reads get no reply.
    pub fn close(&mut self, connection: u64) {
        self.active.remove(&connection);
        self.reads.take_all_of(connection);
    }

    /// Queues a read until the last write of its connection is applied and, if the read is
    /// linearizable, until its read index is applied.
    #[inline]
    pub fn start_read(&mut self, raft: &mut Raft, pending: PendingRequest) {
        let PendingRequest { ticket, request, auth, deadline, read_id, .. } = pending;
        let Request::Run { batch, consistency: level, .. } = request else {
            unreachable!("the caller has found a read")
        };

        // A stale read behind a linearizable one gets a read index as well. So the reads of a
        // connection can be forwarded together, or wait for log time together.
        let follows_linearizable = || {
            let last = self.reads.of(ticket.connection).next_back();
            last.is_some_and(|read| read.read_id.is_some())
        };
        let uses_read_index = level == Consistency::Linearizable || follows_linearizable();
        let read_id = uses_read_index.then(|| read_id.unwrap_or_else(|| raft.read()));

        let after = self.last_write_of(ticket.connection);
        let bytes = batch.size_bytes();
        self.reads.push(Read { ticket, batch, auth, read_id, after, stamp_ms: 0, deadline, bytes });
    }

    /// Serves the reads that a connection sent before one of its writes, just before that write is
    /// applied. They don't need a read index: the write was proposed after they had arrived, and
    /// its commit proves that this node still led then. They are executed as of the write's stamp,
    /// which is not before their arrival.
    pub fn serve_reads_before(&mut self, core: &mut Core, now: Now, entry: EntryId, stamp_ms: u64) {
        if self.reads.len() == 0 {
            return;
        }
        let Some(write) = core.proposals.writes.get(entry) else { return };
        let ticket = write.ticket;
        while let Some(read) = self.reads.pop_before(ticket) {
            self.execute_read(core, now, &read, stamp_ms);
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
        for PendingRequest { ticket, request, auth, deadline, .. } in reads {
            let batch = reads_of(&request).expect("the router passes only reads");
            self.query(core, now, (ticket, deadline), batch, &auth, stamp_ms);
        }

        let PendingRequest { ticket, deadline, .. } = write;
        let queue = self.open(ticket);
        queue.last_write = queue.last_write.max(entry);
        self.last_appended = self.last_appended.max(entry);
        core.proposals.writes.insert(
            entry,
            PendingWrite {
                ticket,
                deadline,
                entry_bytes: 0,
                original: None,
                reader: None,
                omitted_reply: None,
            },
        );
    }

    /// Serves reads that need not wait any more, up to the limits of a turn. Returns whether there
    /// are more. While an entry is applied in part, all reads wait.
    pub fn serve_ready(&mut self, core: &mut Core, now: Now) -> bool {
        if core.fsm.is_applying() {
            return false;
        }

        self.confirmed = core.raft.released_reads().or(self.confirmed);
        let progress = ReadProgress { confirmed: self.confirmed, applied: core.applied };
        self.reads.note_progress(progress);
        // Reads that waited for log time can be served if it has come, or if their keys changed so
        // that none of them is due.
        let fsm = &core.fsm;
        self.reads.release_by_log_time(core.applied, |read| {
            fsm.log_time_ms() >= read.stamp_ms || !fsm.has_deadline_by(&read.batch, read.stamp_ms)
        });

        let mut commands = 0;
        let mut last_connection = None;
        while commands < READ_COMMANDS_PER_TURN
            && !self.long_calls.is_turn_full(core.config.short_rows())
            && let Some(read) = self.reads.next_ready(progress)
        {
            commands += 1 + read.batch.work();
            last_connection = Some(read.ticket.connection);
            self.serve_or_park(core, now, read, progress);
        }
        if let Some(connection) = last_connection {
            self.reads.move_back(connection);
        }
        self.reads.is_any_ready()
    }

    /// Serves a read that has its read index and its entry, unless it has to wait for log time.
    fn serve_or_park(&mut self, core: &mut Core, now: Now, read: Read, progress: ReadProgress) {
        // If the read has waited for log time before, it keeps that time.
        let at_ms = match read.stamp_ms {
            0 => read_time_ms(core, now, &read),
            stamp_ms => stamp_ms,
        };
        // Stale reads don't wait for log time. They go by this node's estimate.
        let is_any_due = core.fsm.next_deadline_ms().is_some_and(|due| due <= at_ms);
        if read.read_id.is_some() && is_any_due && core.fsm.has_deadline_by(&read.batch, at_ms) {
            return self.reads.wait_for_log_time(read, at_ms, progress);
        }

        self.execute_read(core, now, &read, at_ms);
    }

    fn execute_read(&mut self, core: &mut Core, now: Now, read: &Read, at_ms: u64) {
        self.query(core, now, (read.ticket, read.deadline), &read.batch, &read.auth, at_ms);
    }

    /// Executes a read as of a log time, if its client has the permissions. A long read also takes
    /// effect now, and only its reply comes later.
    fn query(
        &mut self,
        core: &mut Core,
        now: Now,
        (ticket, deadline): (Ticket, Time),
        batch: &Batch,
        auth: &AuthContext,
        at_ms: u64,
    ) {
        if let Err(denial) = auth.check_batch(core.users(), batch) {
            return core.reply(ticket, denial.into());
        }

        core.begin_query(batch);
        let result = self.long_calls.query(&core.fsm, batch, at_ms, core.config.short_rows());
        core.count_query(now.time, batch, auth, result.as_ref().ok());

        self.long_calls.note_reply(result.as_ref().map_or(0, Reply::size_bytes));
        match result {
            Ok(reply) => core.reply(ticket, reply),
            Err(job) => self.long_calls.queue(ticket, deadline, job),
        }
    }

    /// Ends the writes whose outcome is known now that an entry is applied, with this reply.
    pub fn on_applied(&mut self, core: &mut Core, mut reply: Reply) {
        let settled = core.proposals.writes.take_settled(core.applied);
        for write in settled.replaced {
            self.give_back(core, write);
        }

        // If a guard has failed, the script has had no effect, and its reply doesn't hold.
        if let Some(omitted_reply) = settled.omitted_reply
            && matches!(reply, Reply::Answers(_))
        {
            reply = *omitted_reply;
        }
        if let Some(ticket) = settled.done {
            core.reply(ticket, reply);
            self.forget_if_applied(core.applied, ticket);
        }
    }

    /// Handles a write whose entry was replaced. The router sends it to the next leader, and no
    /// later write of its connection has left this node meanwhile.
    fn give_back(&mut self, core: &mut Core, write: PendingWrite) {
        let ticket = write.ticket;
        let request = write.into_request();
        match request {
            Some(pending) => {
                core.outputs.queue.push_back(GroupOutput::Returned(Box::new(pending)));
                // The reads of the connection have to keep their places before and behind the
                // write.
                for read in self.reads.take_all_of(ticket.connection) {
                    core.outputs
                        .queue
                        .push_back(GroupOutput::Returned(Box::new(read.into_request())));
                }
            }
            None if !self.reads.has_any_of(ticket.connection) => {
                core.refuse(ticket, ErrorKind::NoLeader, NO_LEADER);
            }
            // Later reads of the connection don't wait for this write any more, so they may be
            // served before a retry of it.
            None => core.end_request(ticket, RequestOutcome::Overtaken),
        }
        self.forget_if_applied(core.applied, ticket);
    }

    /// Ends the writes whose entries a snapshot has replaced.
    pub fn on_restored(&mut self, core: &mut Core) {
        let skipped = core.proposals.writes.take_skipped(core.applied);
        self.abandon(core, skipped);
    }

    /// Ends the requests whose deadline has passed.
    pub fn expire(&mut self, core: &mut Core, now: Time) {
        let expired =
            core.proposals.writes.take_expired(now, |entry| is_committed(&core.raft, entry));
        self.abandon(core, expired);
        while let Some((ticket, reply)) = self.long_calls.next_expired(now) {
            core.reply(ticket, reply);
        }

        // The time behind a write of its own connection doesn't count for a read. That write is
        // committed or has a deadline of its own.
        let later = now + core.config.request_timeout;
        let postponed = |read: &Read| {
            let write = core.proposals.writes.get(read.after)?;
            (write.ticket.connection == read.ticket.connection).then_some(later)
        };
        for Read { ticket, .. } in self.reads.take_expired(now, postponed) {
            let outcome = if leads_with_majority(core, now) {
                RequestOutcome::Reply(leader_busy())
            } else {
                RequestOutcome::Overtaken
            };
            core.end_request(ticket, outcome);
        }
    }

    /// Ends all requests. The reads get this error.
    pub fn end_all(&mut self, core: &mut Core, error: &Reply) {
        for Read { ticket, .. } in self.reads.take(|_| true) {
            core.end_request(ticket, RequestOutcome::Reply(error.clone()));
        }
        let all = core.proposals.writes.take_all();
        self.abandon(core, all);
    }

    /// Ends writes with an unknown outcome, and the reads that were sent before them. Later reads of
    /// their connections don't wait for them, except behind earlier reads that do.
    fn abandon(&mut self, core: &mut Core, writes: Vec<(EntryId, PendingWrite)>) {
        if writes.is_empty() {
            return;
        }

        // Such a write may still be applied, and nothing would serve these reads before it.
        let tickets = writes.iter().map(|(_, write)| write.ticket);
        for Read { ticket, .. } in self.reads.take_before_writes(tickets) {
            core.end_request(ticket, RequestOutcome::Overtaken);
        }

        for (entry, write) in writes {
            let ticket = write.ticket;
            let outcome = match write.into_request().map(|pending| pending.request) {
                Some(Request::Run { batch, .. }) if batch.only_reads() => RequestOutcome::Overtaken,
                Some(Request::Run { batch, .. }) => {
                    core.outputs.queue.push_back(GroupOutput::Abandoned(ticket, batch, entry));
                    RequestOutcome::Unknown
                }
                _ => RequestOutcome::Unknown,
            };
            core.end_request(ticket, outcome);
            if self.last_write_of(ticket.connection) == entry {
                self.active.remove(&ticket.connection);
            }
            self.forget_if_applied(core.applied, ticket);
        }
    }

    /// Forgets the queue of a request that has ended, if its last write is applied.
    #[inline]
    fn forget_if_applied(&mut self, applied: EntryId, ticket: Ticket) {
        if self.last_write_of(ticket.connection) <= applied {
            self.active.remove(&ticket.connection);
        }
    }
}

/// The log time as of which a linearizable read is executed. It is the leader's, so that no two nodes
/// disagree on whether a key has expired.
pub(super) fn linearizable_time_ms(core: &Core, now: Now) -> u64 {
    if core.leads { core.log_time_ms(now) } else { core.clock.leader_time_ms() }
}

/// The log time as of which a read is executed.
fn read_time_ms(core: &Core, now: Now, read: &Read) -> u64 {
    match read.read_id {
        Some(_) => linearizable_time_ms(core, now),
        // After a restart, this node has no estimate until a leader has sent it log time. By the
        // stamps in its log, keys would still be there that expired while it was down.
        None if core.clock.estimate_ms(now).is_none() => core.clock_reading(now).wall_ms,
        None => core.log_time_ms(now),
    }
}
