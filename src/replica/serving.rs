//! Applying committed entries, serving reads, and the ticks that make keys expire.
//!
//! Keys expire by the stamps of applied entries (see [`clock`](super::clock)). If a key is due and
//! no command carries a later stamp, the leader proposes a *tick*: an entry that only carries a
//! stamp.
//!
//! The work per turn is limited, so that the node answers heartbeats and clients in time.

use std::time::Duration;

use super::clock::Now;
use super::dispatch::NO_LEADER;
use super::reads::Read;
use super::replica::Replica;
use crate::fsm::{Action, Proposal};
use crate::mutants::{self, Mutant};
use crate::raft::{Entry, EntryId, Payload, ProposeError, Time};
use crate::request::{ErrorKind, Expected, Reply};

/// The shortest time between two ticks that only delete expired keys.
const TICK_INTERVAL: Duration = Duration::from_millis(10);

/// The same while too many disks are full. Each tick takes some of the space that is reserved for
/// the log's own entries.
const TICK_INTERVAL_IF_FULL: Duration = Duration::from_secs(1);

/// A turn applies entries until their size, and that of the values that they copy or change,
/// reaches this limit: about half a millisecond of work. Without it, a thousand appends to a value
/// of 16 MiB would keep the node from answering heartbeats for seconds.
const MIN_APPLIED_BYTES_PER_TURN: usize = 512 << 10;

/// If the log takes much memory, a turn applies up to 1/32 of it, but at most this much: about as
/// much as may arrive in a turn. Otherwise a follower whose disk is faster than its processor would
/// hold more and more entries in memory.
const MAX_APPLIED_BYTES_PER_TURN: usize = 4 << 20;

/// The largest number of turns whose proposal time is kept until their entries are applied.
const MAX_PROPOSAL_TIMES: usize = 1024;

/// A turn serves reads until they have this many commands. Thousands of reads may have waited for
/// the same read index.
const READ_COMMANDS_PER_TURN: usize = 8192;

/// A turn serves reads until their replies reach this size. Without this limit, a thousand scans
/// could take gigabytes at once.
const READ_REPLY_BYTES_PER_TURN: usize = 16 << 20;

impl Replica {
    /// Proposes a tick if a key is due, or a read waits for log time, and no entry in the log has a
    /// stamp that is late enough.
    pub(super) fn tick(&mut self, now: Now) {
        if !self.leads {
            return;
        }
        let log_time = self.log_time_ms(now);
        let newest_stamp = self.unapplied_stamp_ms();
        let awaited = self.queues.reads.earliest_stamp_ms().filter(|&stamp| stamp > newest_stamp);
        let is_key_due = self.next_tick_ms().is_some_and(|due| due <= log_time);
        let has_waited = now.time.since(self.clock.ticked_at) >= self.tick_interval(now);
        // Writes may wait for the memory of the expired keys.
        let can_expire =
            has_waited || (self.is_short_of_memory() && self.raft.majority_has_room(now.time));
        if awaited.is_some() || (is_key_due && can_expire) {
            self.clock.ticked_at = now.time;
            self.propose(now, Action::Tick).ok();
        }
    }

    /// Proposes an entry that is stamped with the current log time. Returns its id and the size of
    /// its command.
    pub(super) fn propose(
        &mut self,
        now: Now,
        action: Action,
    ) -> Result<(EntryId, usize), ProposeError> {
        let proposal = Proposal { stamp_ms: self.log_time_ms(now), action };
        let command = self.command_arena.write(|buffer| proposal.encode_to(buffer));
        let entry_bytes = command.len();
        let entry = self.raft.propose(command)?;
        self.clock.last_stamp_ms = self.clock.last_stamp_ms.max(proposal.stamp_ms);
        Ok((entry, entry_bytes))
    }

    pub(super) fn tick_interval(&self, now: Now) -> Duration {
        if self.raft.majority_has_room(now.time) { TICK_INTERVAL } else { TICK_INTERVAL_IF_FULL }
    }

    /// The latest stamp in the log that is not applied yet; 0 if there is none.
    pub(super) fn unapplied_stamp_ms(&self) -> u64 {
        let has_unapplied = self.raft.last().index > self.raft.applied().index;
        if has_unapplied { self.clock.last_stamp_ms } else { 0 }
    }

    /// The log time at which the next key expires; `None` if an entry in the log already has a
    /// stamp that late, or no key has a deadline.
    pub(super) fn next_tick_ms(&self) -> Option<u64> {
        let newest_stamp = self.unapplied_stamp_ms();
        self.fsm.next_deadline_ms().filter(|&due| due > newest_stamp)
    }

    /// Applies committed entries, up to the limit of a turn. Returns whether there are more.
    pub(super) fn apply(&mut self, now: Now) -> bool {
        let share_bytes = self.raft.memory_bytes() / 32;
        let max_bytes = share_bytes.clamp(MIN_APPLIED_BYTES_PER_TURN, MAX_APPLIED_BYTES_PER_TURN);
        let (mut work_bytes, mut prefetched) = (0, 0);
        while work_bytes < max_bytes && self.raft.has_committed() {
            if prefetched == 0 {
                prefetched = self.prefetch_committed();
            }
            let Some(entry) = self.raft.next_committed() else { break };
            prefetched -= 1;
            work_bytes += entry.size();
            if let Err(fault) = self.apply_one(now, entry) {
                self.fail(fault);
                return false;
            }
            work_bytes += self.fsm.last_work_bytes();
            self.counts.expired += self.fsm.last_expired_count() as u64;
        }
        // After a restart, the log may contain a later stamp than this leader's estimate.
        let is_behind = |estimate: u64| estimate < self.fsm.log_time_ms();
        if self.leads && self.clock.estimate_ms(now).is_some_and(is_behind) {
            self.clock.follow(now, self.fsm.log_time_ms());
        }
        self.raft.has_committed()
    }

    /// Looks up the keys of the next entries together, which is faster than one by one. Returns the
    /// number of these entries, at least 1.
    fn prefetch_committed(&self) -> usize {
        let commands = self.raft.peek_committed().map_while(|entry| match &entry.payload {
            Payload::Command(command) => Proposal::first_key(command),
            _ => None,
        });
        let expected = Expected::new(commands);
        self.fsm.prefetch(&expected);
        expected.count().max(1)
    }

    /// Notes when the newest entries of the log were proposed.
    pub(super) fn record_proposal_time(&mut self, now: Time) {
        let last = self.raft.last().index;
        if !self.leads {
            self.proposal_times.clear();
        } else if self.proposal_times.back().is_none_or(|&(known, _)| known < last)
            && last > self.applied.index
            && self.proposal_times.len() < MAX_PROPOSAL_TIMES
        {
            self.proposal_times.push_back((last, now));
        }
    }

    /// Returns how long the slowest entry took, of those that were proposed here and have been
    /// applied since the last call.
    pub(super) fn take_slowest_commit(&mut self, now: Time) -> Option<Duration> {
        let mut oldest = None;
        while let Some((_, at)) =
            self.proposal_times.pop_front_if(|&mut (last, _)| last <= self.applied.index)
        {
            oldest.get_or_insert(now.since(at));
        }
        oldest
    }

    /// Applies an entry and replies to the client whose write it carries. An error says why this
    /// node can't continue.
    fn apply_one(&mut self, now: Now, Entry { id, payload }: Entry) -> Result<(), String> {
        let reply = match payload {
            Payload::Command(command) => {
                let mut proposal = Proposal::decode(command).map_err(|error| {
                    format!("can't decode entry {id} ({error}): run one version on all nodes")
                })?;
                if mutants::on(Mutant::ExpiryByLocalClock) {
                    proposal.stamp_ms = now.wall_ms;
                }
                self.serve_reads_before(now, id, proposal.stamp_ms);
                let reply = self.fsm.apply(id.index.0, &proposal);
                if let Action::Run { batch, .. } = &proposal.action {
                    self.evictions.note_use(batch, &self.fsm, now.time);
                }
                reply
            }
            Payload::Format { format, secret } => {
                log::info!("{}: the cluster has {format}", self.config.name);
                self.fsm.apply_format(id.index.0, format, secret);
                Reply::Done
            }
            Payload::Noop => {
                self.fsm.apply_non_command(id.index.0);
                Reply::Done
            }
            Payload::Membership(membership) => {
                self.agreement.note_membership(&membership);
                self.fsm.apply_non_command(id.index.0);
                Reply::Done
            }
        };
        self.applied = id;
        self.evictions.on_applied(id, &reply);
        self.sample_state(id.index);
        let settled = self.queues.writes.take_settled(id);
        for ticket in settled.replaced {
            // Later reads of the connection don't wait for this write any more, so they may be
            // served before a retry of it.
            match self.order_of(ticket).pending_reads {
                0 => self.refuse(ticket, ErrorKind::NoLeader, NO_LEADER),
                _ => self.refuse_late(ticket),
            }
        }
        if let Some(ticket) = settled.done {
            self.reply(ticket, reply);
        }
        self.queues.reads.note_applied(id);
        Ok(())
    }

    /// Serves the reads that a connection sent before one of its writes, just before that write is
    /// applied. They don't need a read index: the write was proposed after they had arrived, and
    /// its commit proves that this node still led then. They are executed as of the write's stamp,
    /// which is not before their arrival.
    pub(super) fn serve_reads_before(&mut self, now: Now, entry: EntryId, stamp_ms: u64) {
        let Some(write) = self.queues.writes.get(entry) else { return };
        let ticket = write.ticket;
        let reads = self.order_of(ticket).pending_reads;
        if reads > 0 {
            for read in self.queues.reads.take_before(ticket, reads) {
                self.execute_read(now, &read, stamp_ms);
            }
        }
    }

    /// Serves reads that need not wait any more, up to the limits of a turn. Returns whether there
    /// are more.
    pub(super) fn serve_ready(&mut self, now: Now) -> bool {
        if let Some(upto) = self.raft.released_reads() {
            self.queues.reads.confirm(upto);
        }
        // Stale reads that arrived in this turn wait for an entry that may be applied already.
        self.queues.reads.note_applied(self.applied);
        // Reads that waited for log time can be served if it has come, or if their keys changed so
        // that none of them is due.
        let fsm = &self.fsm;
        self.queues.reads.release_by_log_time(self.applied, |read| {
            fsm.log_time_ms() >= read.stamp_ms || !fsm.has_deadline_by(&read.batch, read.stamp_ms)
        });
        let (mut commands, mut reply_bytes) = (0, 0);
        while commands < READ_COMMANDS_PER_TURN
            && reply_bytes < READ_REPLY_BYTES_PER_TURN
            && let Some(read) = self.queues.reads.next_ready()
        {
            commands += 1 + read.batch.work();
            reply_bytes += self.serve_or_park(now, read);
        }
        self.queues.reads.is_any_ready()
    }

    /// Serves a read whose read index is applied, unless it has to wait for an entry or for log
    /// time. Returns the size of the reply.
    fn serve_or_park(&mut self, now: Now, mut read: Read) -> usize {
        if read.after > self.applied {
            self.queues.reads.wait_for_log(read);
            return 0;
        }
        // If the read has waited for log time before, it keeps that time.
        let at_ms = match read.stamp_ms {
            0 => self.read_time_ms(now, &read),
            stamp_ms => stamp_ms,
        };
        // Stale reads don't wait for log time. They go by this node's estimate.
        let is_any_due = self.fsm.next_deadline_ms().is_some_and(|due| due <= at_ms);
        let waits = self.queues.reads.waits_behind_another(read.ticket)
            || (is_any_due && self.fsm.has_deadline_by(&read.batch, at_ms));
        if read.read_id.is_some() && waits {
            read.stamp_ms = at_ms;
            self.queues.reads.wait_for_log(read);
            return 0;
        }
        self.execute_read(now, &read, at_ms)
    }

    fn execute_read(&mut self, now: Now, read: &Read, at_ms: u64) -> usize {
        self.evictions.note_use(&read.batch, &self.fsm, now.time);
        let reply = self.fsm.query(&read.batch, at_ms);
        let reply_bytes = reply.size_bytes();
        self.reply_to_read(read.ticket, reply);
        reply_bytes
    }

    /// The log time as of which a read is executed. It is the leader's, so that no two nodes
    /// disagree on whether a key has expired.
    pub(super) fn read_time_ms(&self, now: Now, read: &Read) -> u64 {
        match read.read_id {
            Some(_) if !self.leads => self.clock.leader_log_time.1,
            // After a restart, this node has no estimate until it hears from a leader. By the
            // stamps in its log, keys would still be there that expired while it was down.
            None if self.clock.estimate_ms(now).is_none() => now.wall_ms,
            _ => self.log_time_ms(now),
        }
    }
}
