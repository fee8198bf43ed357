//! Applies committed entries.
//!
//! The work per turn is limited, so that the node answers heartbeats and clients in time. A
//! long entry takes several turns, even when the journal is replayed after a start. Until it is
//! finished, Raft doesn't count it as applied, no read is served and no snapshot begins. Elections,
//! replication and the journal continue.
//!
//! The router drives the loop. It stops wherever the router has to act between two entries.
//!
//! Some work isn't split over turns: a command on one large string, an entry's conditions, and the
//! reply to MGET or a transaction.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::applying::Applying;
use super::interests::Interests;
use super::long_calls::LongCalls;
use super::ticket::Ticket;
use crate::fsm::{Action, Fsm, Origin, Proposal};
use crate::raft::{Entry, EntryId, Index, Payload, Raft, Time};
use crate::replica::group::core::Core;
use crate::replica::group::integrity::state_check::StateChecks;
use crate::replica::group::requests::proposals::Proposals;
use crate::replica::group::time::log_clock::Now;
use crate::request::tracking::Writer;
use crate::request::{Command, ElectionTimeout, Expected, Reply};

/// The limit of a turn grows to 1/32 of the log in memory, but at most by this factor: to about as
/// much as may arrive in a turn. Otherwise a follower whose disk is faster than its CPU would hold
/// more and more entries in memory.
const CATCH_UP_FACTOR: usize = 8;
const CATCH_UP_LOG_DIVISOR: usize = 32;

/// The largest number of turns whose proposal time is kept until their entries are applied.
const MAX_PROPOSAL_TIMES: usize = 1024;

/// The progress of one turn.
#[derive(Debug, Default)]
pub struct Pass {
    /// The limit of its work, and the work so far.
    max_bytes: usize,
    work_bytes: usize,
    /// The number of the next entries whose keys are loaded.
    prefetched: usize,
    /// Whether the turn continues a long entry. It then begins no other. Otherwise, under a steady load
    /// of long entries, no turn would end between two of them, and reads and snapshots would starve.
    resumes: bool,
}

/// A point at which applying stops for the router.
#[derive(Debug, Clone, Copy)]
pub enum Stop {
    /// The next entry is a write that this node has appended, and has this stamp.
    BeforeWrite { ticket: Ticket, stamp_ms: u64 },
    /// The next entry is a write that this node has forwarded under this id.
    BeforeForward { id: u64, entry: EntryId, stamp_ms: u64 },
    /// The last entry has recorded events, from this position on.
    AfterEvents { first_event: usize },
}

/// The result of one step on the next entry.
enum Step {
    Finished(Reply),
    /// The entry needs another turn, or can't be decoded.
    Unfinished,
    Stopped(Stop),
}

/// An entry that is decoded, and that nothing is applied of.
#[derive(Debug)]
struct Decoded {
    proposal: Proposal,
    own_forward: Option<Origin>,
}

/// Applies entries, and measures how long they took since their proposal.
#[derive(Debug, Default)]
pub struct Applier {
    /// The events that the router wants.
    pub interests: Interests,
    /// The entry before which applying has stopped for the router.
    stopped_before: Option<Decoded>,
    /// The entry that is applied in part, so that it is decoded only once.
    unfinished: Option<Proposal>,
    /// For each turn with proposals that are not applied yet, the last entry and the time.
    proposal_times: VecDeque<(Index, Time)>,
}

impl Applier {
    /// Begins the work of a turn.
    pub(in crate::replica::group) fn begin_pass(&mut self, core: &Core, now: Now) -> Pass {
        self.record_proposal_time(core, now.time);
        let usual_bytes = core.config.applied_bytes_per_turn;
        let max_bytes = (core.raft.memory_bytes() / CATCH_UP_LOG_DIVISOR)
            .clamp(usual_bytes, CATCH_UP_FACTOR * usual_bytes);

        // A snapshot may have replaced the state in the middle of an entry.
        if self.unfinished.is_some() && !core.fsm.is_applying() {
            self.unfinished = None;
        }
        Pass { max_bytes, resumes: self.unfinished.is_some(), ..Pass::default() }
    }

    /// Applies committed entries, up to the limit of the turn or to the next stop, after which the caller
    /// has to call this again. There is a stop before this node's writes only if the router `has_reads`.
    pub(in crate::replica::group) fn apply(
        &mut self,
        core: &mut Core,
        state_checks: &mut StateChecks,
        now: Now,
        pass: &mut Pass,
        has_reads: bool,
    ) -> Option<Stop> {
        while pass.work_bytes < pass.max_bytes
            && core.raft.has_committed()
            && !core.fsm.awaits_job()
        {
            // A follower pauses while its own snapshot keeps too much memory.
            if core.holds_entries() {
                core.capacity.copy_on_write.paced_until = core.raft.commit();
                break;
            }
            if pass.prefetched == 0 {
                pass.prefetched = prefetch_committed(&core.fsm, &core.raft);
            }

            // If applying panics, this guard tells which entry it was.
            let _applying = Applying::begin(core.applied.index.next());
            // The events of a resumed entry are the only ones that aren't taken yet.
            let first_event = if pass.resumes { 0 } else { core.fsm.events().len() };
            // Each entry gets the whole limit, so that a short one is never split.
            let reply = match self.apply_next(core, now, pass.max_bytes, has_reads) {
                Step::Finished(reply) => reply,
                Step::Unfinished => break,
                Step::Stopped(stop) => return Some(stop),
            };

            pass.prefetched -= 1;
            pass.work_bytes += mark_applied(core, state_checks);
            if pass.resumes {
                pass.max_bytes = 0;
            }
            core.capacity.evictions.on_applied(core.applied, &reply);
            state_checks.sample_state(core, core.applied.index);
            core.settle_writes(reply);
            if core.fsm.events().len() > first_event {
                return Some(Stop::AfterEvents { first_event });
            }
        }
        None
    }

    /// Ends the work of a turn. Returns whether more could be applied at once. That excludes entries
    /// which wait for a worker thread or for this node's snapshot.
    pub(in crate::replica::group) fn end_pass(
        &mut self,
        core: &mut Core,
        long_calls: &mut LongCalls,
        now: Now,
    ) -> bool {
        debug_assert!(self.stopped_before.is_none(), "the router must go on after each stop");
        core.raft.trim_log();

        // After a restart, the log may contain a later stamp than this leader's estimate.
        let is_behind = |estimate: u64| estimate < core.fsm.log_time_ms();
        if core.leads && core.clock.estimate_ms(now).is_some_and(is_behind) {
            core.clock.follow(now, core.fsm.log_time_ms());
        }

        core.outputs.effects.slowest_commit = self.take_slowest_commit(core.applied, now.time);
        if let Some(work) = long_calls.next_for_entry(&mut core.fsm) {
            core.outputs.effects.work.push(work);
        }
        core.replay_time.end_turn(now.time, core.fsm.awaits_job());
        core.raft.has_committed()
            && core.fault.is_none()
            && !core.fsm.awaits_job()
            && !core.holds_entries()
    }

    /// Begins or continues the next committed entry.
    fn apply_next(&mut self, core: &mut Core, now: Now, max_bytes: usize, has_reads: bool) -> Step {
        let Some(&Entry { id, ref payload }) = core.raft.first_committed() else {
            return Step::Unfinished;
        };
        let command = match payload {
            Payload::Command(command) => command.clone(),
            Payload::Format { format, secret } => {
                log::info!("{}: the cluster has {format}", core.config.name);
                core.fsm.apply_format(id.index.0, *format, *secret);
                return Step::Finished(Reply::Done);
            }
            Payload::Noop | Payload::Membership(_) => {
                core.fsm.apply_non_command(id.index.0);
                return Step::Finished(Reply::Done);
            }
        };

        let proposal = if let Some(unfinished) = self.unfinished.take() {
            unfinished
        } else if let Some(decoded) = self.stopped_before.take() {
            self.begin(core, id, decoded)
        } else {
            let Some(decoded) = decode(core, id, command) else { return Step::Unfinished };
            if let Some(stop) = stop_before(core, id, &decoded, has_reads) {
                self.stopped_before = Some(decoded);
                return Step::Stopped(stop);
            }
            self.begin(core, id, decoded)
        };
        let finished_before = core.fsm.finished_commands().unwrap_or_default();
        // `max_bytes` grows with the unapplied log, so that a node catches up. An entry with a long
        // list of keys would raise it by its own size. Its keys are rarely in the CPU's caches, so
        // even the usual limit would make a long turn.
        let max_bytes = match &proposal.action {
            Action::Run { batch, .. } if batch.many().is_some() => {
                core.config.applied_bytes_per_turn / 4
            }
            _ => max_bytes,
        };

        // If the write also reads keys, the node that has its request counts the hits and misses.
        let reader = core.proposals.writes.get(id).and_then(|write| write.reader.clone());
        if reader.is_some() {
            core.fsm.lookups().begin();
        }
        let reply = core.fsm.apply_part(id.index.0, &proposal, max_bytes);
        core.outputs.effects.applied_bytes += core.fsm.last_work_bytes();
        debug_assert!(
            core.config.planted_panic.as_ref().is_none_or(|key| core.fsm.find(key).is_none()),
            "the key for which a test has planted a panic is written"
        );

        match &proposal.action {
            Action::Run { batch, .. } | Action::Scripted { batch, .. } => {
                if let Some(auth) = reader {
                    let lookups = core.fsm.lookups().end();
                    core.count_lookups(now.time, &lookups, batch, &auth);
                }
                if matches!(reply, None | Some(Reply::Answers(_))) {
                    note_use(core, now.time, &batch.commands, finished_before);
                }
                if reply.is_some() {
                    core.replay_time.add_keys(batch.work());
                }
            }
            action => log_change(core, id.index, action, reply.as_ref()),
        }

        if let Some(reply) = reply {
            return Step::Finished(reply);
        }
        // The size of the entry counts only once, when it is finished.
        let entry_bytes = 0;
        core.replay_time.add_work(entry_bytes, core.fsm.last_work_bytes());
        self.unfinished = Some(proposal);
        Step::Unfinished
    }

    /// Tells the state machine what the events of an entry have to name.
    #[inline]
    fn begin(&self, core: &mut Core, id: EntryId, decoded: Decoded) -> Proposal {
        let Decoded { proposal, own_forward } = decoded;
        let writer =
            if self.interests.writers { writer_of(&core.proposals, id, own_forward) } else { None };
        core.fsm.set_writer(writer);
        if self.interests.entries {
            core.fsm.mark_entry(id.index.0, proposal.stamp_ms);
        }
        proposal
    }

    /// Notes when the newest entries of the log were proposed.
    fn record_proposal_time(&mut self, core: &Core, now: Time) {
        let last = core.raft.last().index;
        if !core.leads {
            self.proposal_times.clear();
        } else if self.proposal_times.back().is_none_or(|&(known, _)| known < last)
            && last > core.applied.index
            && self.proposal_times.len() < MAX_PROPOSAL_TIMES
        {
            self.proposal_times.push_back((last, now));
        }
    }

    /// Returns how long the slowest entry took, of those that were proposed here and have been
    /// applied since the last call.
    fn take_slowest_commit(&mut self, applied: EntryId, now: Time) -> Option<Duration> {
        let mut oldest = None;
        while let Some((_, at)) =
            self.proposal_times.pop_front_if(|&mut (last, _)| last <= applied.index)
        {
            oldest.get_or_insert(now.since(at));
        }
        oldest
    }
}

/// Decodes the command of an entry. If that fails, this node stops serving.
#[inline]
fn decode(core: &mut Core, id: EntryId, command: Bytes) -> Option<Decoded> {
    let is_own =
        |origin: &Origin| origin.node == core.raft.id().0 && origin.run == core.config.run.0;
    let own_forward = Origin::of(&command).filter(is_own);
    match Proposal::decode(command) {
        Ok(proposal) => Some(Decoded { proposal, own_forward }),
        Err(error) => {
            core.fail(format!("can't decode entry {id} ({error}): run one version on all nodes"));
            None
        }
    }
}

/// The stop before an entry, if the router may have to serve earlier reads of its connection.
#[inline]
fn stop_before(core: &Core, entry: EntryId, decoded: &Decoded, has_reads: bool) -> Option<Stop> {
    let stamp_ms = decoded.proposal.stamp_ms;
    if let Some(origin) = decoded.own_forward {
        return Some(Stop::BeforeForward { id: origin.number, entry, stamp_ms });
    }
    if !has_reads {
        return None;
    }
    let ticket = core.proposals.writes.get(entry)?.ticket;
    Some(Stop::BeforeWrite { ticket, stamp_ms })
}

/// The request that has made an entry, if this node has forwarded or proposed it.
fn writer_of(proposals: &Proposals, id: EntryId, own_forward: Option<Origin>) -> Option<Writer> {
    if let Some(origin) = own_forward {
        return Some(Writer::Forward(origin.number));
    }
    let Ticket { connection, number } = proposals.writes.get(id)?.ticket;
    Some(Writer::Request { connection, number })
}

/// Advances the applied index to the entry that the state machine has just finished. Returns the
/// work that counts for this turn, in bytes.
#[inline]
fn mark_applied(core: &mut Core, state_checks: &mut StateChecks) -> usize {
    let entry = core.raft.first_committed().expect("the entry was just applied");
    let id = entry.id;
    let entry_bytes = entry.size();
    if let Payload::Membership(membership) = &entry.payload {
        state_checks.note_membership(membership);
    }

    core.raft.mark_applied();
    core.applied = id;
    core.early_users.take_if(|early| early.are_outdated(&core.raft));

    core.replay_time.add_work(entry_bytes, core.fsm.last_work_bytes());
    core.counts.expired += core.fsm.last_expired_count() as u64;
    core.counts.expired_members += core.fsm.last_expired_members() as u64;
    core.counts.evicted_scripts += core.fsm.last_evicted_scripts() as u64;
    entry_bytes + core.fsm.last_work_bytes()
}

/// Writes a line to the log if an applied entry has changed users or settings.
#[cold]
fn log_change(core: &Core, index: Index, action: &Action, reply: Option<&Reply>) {
    let name = &core.config.name;
    if let (Action::Secure { change, by }, Some(Reply::Answers(_))) = (action, reply) {
        let author = by.as_ref().map_or("a node".to_owned(), |by| format!("the user {by:?}"));
        log::info!("{name}: at index {index}, {author} {change}");
    }
    if let Action::SetWallOffset(offset_ms) = action {
        let seconds = offset_ms / 1000;
        log::info!("{name}: at index {index}, the wall clocks are {seconds} s ahead of log time");
    }
    if let Action::Configure(change) = action
        && let Some(millis) = change.election_timeout.map(ElectionTimeout::millis)
    {
        log::info!("{name}: at index {index}, the election timeout is {millis} ms");
    }
    if let Action::UpdateMemory(_) | Action::Configure(_) = action
        && let Some(limit) = core.fsm.memory_settings().map(|settings| settings.limit())
    {
        let bytes = limit.bytes;
        let policy = limit.eviction.name();
        log::info!("{name}: at index {index}, the memory limit is {bytes} bytes, with {policy}");
    }
}

/// Tells the eviction about the writes that have just been applied. They begin with command
/// `first`, and if that is a `Many`, at offset `at` of its list.
fn note_use(core: &mut Core, now: Time, commands: &[Command], (first, mut at): (usize, usize)) {
    if !core.capacity.evictions.notes_use() {
        return;
    }

    let (last, last_at) = core.fsm.finished_commands().unwrap_or((commands.len(), 0));
    core.capacity.evictions.note_writes(&commands[first..last], &mut core.fsm, now);

    // The keys of a `Many` are noted one by one. The command `last` is applied up to `last_at`.
    for (place, command) in (first..last + 1).zip(&commands[first..]) {
        while let Command::Many(many) = command
            && (place < last || at < last_at)
            && let Some(command) = Command::next_of(many, &mut at)
        {
            core.capacity.evictions.note_writes(&[command], &mut core.fsm, now);
        }
        at = 0;
    }
}

/// Looks up the keys of the next entries together, which is faster than one by one. Returns the
/// number of these entries, at least 1.
fn prefetch_committed(fsm: &Fsm, raft: &Raft) -> usize {
    let commands = raft.peek_committed().map_while(|entry| match &entry.payload {
        Payload::Command(command) => Proposal::first_key(command),
        _ => None,
    });
    let expected = Expected::new(commands);
    fsm.prefetch(&expected);
    expected.count().max(1)
}
