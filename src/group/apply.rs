//! Applies committed entries.
//!
//! The work per turn is limited, so that the node answers heartbeats and clients in time.

use std::collections::VecDeque;
use std::time::Duration;

use super::agreement::Agreement;
use super::clock::Now;
use super::core::Core;
use super::streams::Streams;
use crate::fsm::{Action, Proposal};
use crate::mutants::{self, Mutant};
use crate::raft::{Entry, Index, Payload, Time};
use crate::request::{Expected, Reply};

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

/// Applies committed entries, up to the limit of a turn. Returns whether there are more.
pub fn apply(core: &mut Core, streams: &mut Streams, agreement: &mut Agreement, now: Now) -> bool {
    let share_bytes = core.raft.memory_bytes() / 32;
    let max_bytes = share_bytes.clamp(MIN_APPLIED_BYTES_PER_TURN, MAX_APPLIED_BYTES_PER_TURN);
    let (mut work_bytes, mut prefetched) = (0, 0);
    while work_bytes < max_bytes && core.raft.has_committed() {
        if prefetched == 0 {
            prefetched = prefetch_committed(core);
        }
        let Some(entry) = core.raft.next_committed() else { break };
        prefetched -= 1;
        work_bytes += entry.size();
        if let Err(fault) = apply_one(core, streams, agreement, now, entry) {
            core.fail(fault);
            return false;
        }
        work_bytes += core.fsm.last_work_bytes();
        core.counts.expired += core.fsm.last_expired_count() as u64;
    }
    // After a restart, the log may contain a later stamp than this leader's estimate.
    let is_behind = |estimate: u64| estimate < core.fsm.log_time_ms();
    if core.leads && core.clock.estimate_ms(now).is_some_and(is_behind) {
        core.clock.follow(now, core.fsm.log_time_ms());
    }
    core.raft.has_committed()
}

/// Looks up the keys of the next entries together, which is faster than one by one. Returns the
/// number of these entries, at least 1.
fn prefetch_committed(core: &Core) -> usize {
    let commands = core.raft.peek_committed().map_while(|entry| match &entry.payload {
        Payload::Command(command) => Proposal::first_key(command),
        _ => None,
    });
    let expected = Expected::new(commands);
    core.fsm.prefetch(&expected);
    expected.count().max(1)
}

/// Applies an entry and replies to the client whose write it carries. An error says why this
/// node can't continue.
fn apply_one(
    core: &mut Core,
    streams: &mut Streams,
    agreement: &mut Agreement,
    now: Now,
    Entry { id, payload }: Entry,
) -> Result<(), String> {
    let reply = match payload {
        Payload::Command(command) => {
            let mut proposal = Proposal::decode(command).map_err(|error| {
                format!("can't decode entry {id} ({error}): run one version on all nodes")
            })?;
            if mutants::on(Mutant::ExpiryByLocalClock) {
                proposal.stamp_ms = now.wall_ms;
            }
            streams.serve_reads_before(core, now, id, proposal.stamp_ms);
            let reply = core.fsm.apply(id.index.0, &proposal);
            if let Action::Run { batch, .. } = &proposal.action {
                core.evictions.note_use(batch, &core.fsm, now.time);
            }
            reply
        }
        Payload::Format { format, secret } => {
            log::info!("{}: the cluster has {format}", core.config.name);
            core.fsm.apply_format(id.index.0, format, secret);
            Reply::Done
        }
        Payload::Noop => {
            core.fsm.apply_non_command(id.index.0);
            Reply::Done
        }
        Payload::Membership(membership) => {
            agreement.note_membership(&membership);
            core.fsm.apply_non_command(id.index.0);
            Reply::Done
        }
    };
    core.applied = id;
    core.evictions.on_applied(id, &reply);
    agreement.sample_state(core, id.index);
    streams.on_applied(core, reply);
    Ok(())
}

/// For each turn with proposals that are not applied yet, the last entry and the time.
#[derive(Debug, Default)]
pub struct ProposalTimes(VecDeque<(Index, Time)>);

impl ProposalTimes {
    /// Notes when the newest entries of the log were proposed.
    pub fn record(&mut self, core: &Core, now: Time) {
        let last = core.raft.last().index;
        if !core.leads {
            self.0.clear();
        } else if self.0.back().is_none_or(|&(known, _)| known < last)
            && last > core.applied.index
            && self.0.len() < MAX_PROPOSAL_TIMES
        {
            self.0.push_back((last, now));
        }
    }

    /// Returns how long the slowest entry took, of those that were proposed here and have been
    /// applied since the last call.
    pub fn take_slowest_commit(&mut self, core: &Core, now: Time) -> Option<Duration> {
        let mut oldest = None;
        while let Some((_, at)) = self.0.pop_front_if(|&mut (last, _)| last <= core.applied.index) {
            oldest.get_or_insert(now.since(at));
        }
        oldest
    }
}
