//! Keeps log time going: the clock readings that nodes exchange, and the ticks that expire keys.
//!
//! Keys expire by the stamps of applied entries (see [`log_clock`](super::log_clock)). If a key is
//! due and no command carries a later stamp, the leader proposes a *tick*: an entry that only
//! carries a stamp. An entry removes only a few expired keys, but one write can give thousands of
//! keys an expiry time. So while the applied entries leave expired keys behind, the leader proposes
//! *rounds* of ticks, also between the writes of clients.
//!
//! Reads wait for a whole round, so it has up to 64 ticks. The next round begins as soon as one is
//! applied and has left expired keys behind. A round is larger only in proportion to the writes
//! since then, and to the memory that is lacking.

use std::time::Duration;

use super::log_clock::{AGREEMENT_MS, ClockReading, Now};
use crate::fsm::data::item::{DEADLINE_BYTES, OVERHEAD_BYTES};
use crate::fsm::execution::call::ROW_COST_BYTES;
use crate::fsm::{Action, MAX_EXPIRED_PER_ENTRY};
use crate::raft::message::VoteResponse;
use crate::raft::{Envelope, Index, Message, NodeId, Raft, Time};
use crate::replica::group::capacity::state::has_expired_data;
use crate::replica::group::core::Core;
use crate::replica::group::messages::PeerMessage;
use crate::replica::group::time::log_clock::LogClock;

/// The shortest time between two rounds of ticks, if the first one has removed all expired keys.
const TICK_INTERVAL: Duration = Duration::from_millis(10);

/// The shortest time between two such rounds while too many disks are full. Each tick takes some of
/// the space that is reserved for the log's own entries.
const TICK_INTERVAL_IF_FULL: Duration = Duration::from_secs(1);

/// The number of ticks that a round may have in any case. Each removes 64 keys, so no request
/// waits long behind them.
const USUAL_TICKS: u64 = 64;

/// The largest number of ticks in a round.
const MAX_TICKS: u64 = 2048;

/// A round may have one more tick for this much work of writes since the last one. Setting an
/// expiry time takes at least the work of a row, so expiry is at least twice as fast as any writer.
const WORK_PER_TICK_BYTES: u64 = (MAX_EXPIRED_PER_ENTRY * ROW_COST_BYTES / 2) as u64;

/// A round may have one more tick for this much lacking memory. A tick frees as much even if its
/// keys are the smallest ones.
const MEMORY_PER_TICK_BYTES: u64 = MAX_EXPIRED_PER_ENTRY as u64 * (OVERHEAD_BYTES + DEADLINE_BYTES);

/// How long a new leader waits for a third guess of log time.
const THIRD_GUESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Begins to continue log time as a new leader.
pub fn start_leading(clock: &mut LogClock, now: Now) {
    clock.undecided_until = Some(now.time + THIRD_GUESS_TIMEOUT);
    clock.last_stamp_ms = 0;
    clock.end_of_round = None;
}

/// Continues or corrects log time. The leader calls this in every turn.
pub fn lead(core: &mut Core, now: Now) {
    let Some(until) = core.clock.undecided_until else {
        return core.clock.adjust_to_wall_clock(now, core.fsm.wall_offset_ms());
    };

    let of_term = core.clock.readings.values().filter(|&&(term, ..)| term == core.raft.term());
    let aged = of_term.map(|&(_, at, ClockReading { estimate_ms, wall_ms })| {
        // A guess that has waited for a third one is older than that.
        let age_ms = now.time.since(at).as_millis() as u64;
        ClockReading { estimate_ms, wall_ms: wall_ms.saturating_add(age_ms) }
    });
    let readings: Vec<ClockReading> = aged.chain([core.clock_reading(now)]).collect();

    // Of two guesses that differ, either can be the wrong one.
    let is_disputed = match readings[..] {
        [other, own] if other.estimate_ms.is_none() && own.estimate_ms.is_none() => {
            other.wall_ms.abs_diff(own.wall_ms) > AGREEMENT_MS
        }
        _ => false,
    };
    let has_third = core.raft.membership().voters().count() > 2;
    if is_disputed && has_third && now.time < until {
        return;
    }

    core.clock.undecided_until = None;
    core.clock.start_leading(now, &readings, core.fsm.log_time_ms());
}

/// Handles the clock reading that came with a message of the current term.
pub fn on_clock_reading(core: &mut Core, now: Now, from: NodeId, reading: ClockReading) {
    let term = core.raft.term();
    let membership = core.raft.membership();
    if core.raft.leader() != Some(from) {
        core.clock.readings.insert(from, (term, now.time, reading));
        core.clock.readings.retain(|&node, _| membership.is_voter(node));
    } else if let Some(log_ms) = reading.estimate_ms {
        core.clock.follow(now, log_ms);
        core.clock.leader_log_time = core.clock.leader_log_time.max((term, log_ms));
    }
}

/// Sends a message of Raft, with the clock reading that its receiver needs.
pub fn send(core: &mut Core, now: Now, envelope: Envelope) {
    let is_undecided = core.clock.undecided_until.is_some();
    let (log_time_term, _) = core.clock.leader_log_time;
    let clock = match envelope.message {
        // The follower would serve the read as of an old time. It asks again.
        Message::ReadIndexResponse(_) if is_undecided => return,
        Message::Heartbeat(_) | Message::ReadIndexResponse(_) if !is_undecided => {
            let estimate_ms = Some(core.log_time_ms(now));
            Some(ClockReading { estimate_ms, wall_ms: now.wall_ms })
        }
        Message::VoteResponse(VoteResponse { granted: true }) => Some(core.clock_reading(now)),
        // A leader that has named no log time yet waits for this reading.
        Message::HeartbeatResponse(_) if log_time_term < envelope.term => {
            Some(core.clock_reading(now))
        }
        _ => None,
    };
    core.outputs.send(envelope.to, PeerMessage::Raft { envelope, clock });
}

/// Proposes ticks if keys are due, or if a read waits for a log time that no entry in the log has.
pub fn tick(core: &mut Core, awaited_ms: Option<u64>, now: Now) {
    if !can_tick(core) || core.clock.undecided_until.is_some() {
        return;
    }

    // While expiry keeps pace, writes earn no ticks. Otherwise the first round after a bulk load
    // would have the largest size.
    if !has_expired_data(&core.fsm) {
        core.capacity.backlog.work_since_ticks_bytes = 0;
    }

    let log_time = core.log_time_ms(now);
    let newest_stamp = unapplied_stamp_ms(&core.clock, &core.raft);
    let is_read_waiting = awaited_ms.is_some_and(|stamp| stamp > newest_stamp);
    let is_key_due = next_tick_ms(core).is_some_and(|due| due <= log_time);
    if !is_read_waiting && !is_key_due {
        return;
    }

    let has_waited = now.time.since(core.clock.ticked_at) >= tick_interval(core, now);
    let has_disk_space = core.raft.majority_takes_deletes(now.time);
    // Writes may wait for the memory of the expired keys.
    let is_urgent = is_key_due && has_disk_space && core.capacity.is_full(&core.fsm);
    let is_round_due = is_urgent || (is_key_due && has_waited);
    if !is_read_waiting && !is_round_due {
        return;
    }

    // One tick is enough for a read. Without space for deletes, a round also has only one.
    let mut count = 1;
    if is_round_due && has_disk_space {
        let max_ticks = take_round_size(core, now);
        count = core.fsm.entries_to_expire(log_time).clamp(1, max_ticks);
    }

    core.clock.ticked_at = now.time;
    let last_tick = propose_ticks(core, now, count);
    if is_round_due {
        core.clock.end_of_round = last_tick;
    }
}

/// Returns the number of ticks that the next round may have, and spends the writes that earned them.
fn take_round_size(core: &mut Core, now: Now) -> usize {
    let work_bytes = std::mem::take(&mut core.capacity.backlog.work_since_ticks_bytes);
    // Rounds are rare while disks are full.
    if !core.raft.majority_has_room(now.time) {
        return MAX_TICKS as usize;
    }

    let for_writes = work_bytes / WORK_PER_TICK_BYTES;
    let for_memory = core.capacity.lacking_bytes(&core.fsm) / MEMORY_PER_TICK_BYTES;
    (USUAL_TICKS + for_writes + for_memory).min(MAX_TICKS) as usize
}

/// Proposes up to `count` ticks. Returns the index of the last one, or `None` if none was proposed.
fn propose_ticks(core: &mut Core, now: Now, count: usize) -> Option<Index> {
    let mut last_tick = None;
    for _ in 0..count {
        let Some(entry) = core.propose(now, Action::Tick) else { break };
        last_tick = Some(entry.index);
    }
    last_tick
}

fn can_tick(core: &Core) -> bool {
    core.leads && !core.proposals.is_write_locked() && !core.raft.awaits_grant()
}

/// The shortest time between the last tick and the next round.
fn tick_interval(core: &Core, now: Now) -> Duration {
    if !core.raft.majority_has_room(now.time) {
        return TICK_INTERVAL_IF_FULL;
    }
    // A round that couldn't be proposed isn't tried again at once, which would be a busy loop.
    let continues = core.clock.end_of_round.is_some() && has_expired_data(&core.fsm);
    if continues { Duration::ZERO } else { TICK_INTERVAL }
}

/// The latest stamp in the log that is not applied yet; 0 if there is none.
fn unapplied_stamp_ms(clock: &LogClock, raft: &Raft) -> u64 {
    let has_unapplied = raft.last().index > raft.applied().index;
    if has_unapplied { clock.last_stamp_ms } else { 0 }
}

/// The log time at which the next key expires; `None` if the entries in the log will remove it, or
/// no key has an expiry time.
fn next_tick_ms(core: &Core) -> Option<u64> {
    let due_ms = core.fsm.next_removal_ms()?;
    let is_round_applied = core.clock.end_of_round.is_none_or(|end| end <= core.applied.index);
    let needs_round = has_expired_data(&core.fsm) && is_round_applied;
    (needs_round || due_ms > unapplied_stamp_ms(&core.clock, &core.raft)).then_some(due_ms)
}

/// The time at which this leader has to propose the next tick.
pub fn next_tick_at(core: &Core, now: Now) -> Option<Time> {
    if !can_tick(core) {
        return None;
    }
    let due_at = core.clock.time_of(now, next_tick_ms(core)?)?;
    Some(due_at.max(core.clock.ticked_at + tick_interval(core, now)))
}
