//! Keeps log time going: the clock readings that nodes exchange, and the ticks that expire keys.
//!
//! Keys expire by the stamps of applied entries (see [`clock`](super::clock)). If a key is due and
//! no command carries a later stamp, the leader proposes a *tick*: an entry that only carries a
//! stamp.

use std::time::Duration;

use super::admission::is_short_of_memory;
use super::clock::{ClockReading, Now};
use super::core::Core;
use super::reads::Reads;
use crate::fsm::Action;
use crate::raft::message::VoteResponse;
use crate::raft::{Envelope, Membership, Message, NodeId, Time};

/// The shortest time between two ticks that only delete expired keys.
const TICK_INTERVAL: Duration = Duration::from_millis(10);

/// The same while too many disks are full. Each tick takes some of the space that is reserved for
/// the log's own entries.
const TICK_INTERVAL_IF_FULL: Duration = Duration::from_secs(1);

/// Continues log time as a new leader, from the readings of the voters.
pub fn start_leading(core: &mut Core, now: Now) {
    let term = core.raft.term();
    let of_voters = core.clock.vote_readings.iter().filter(|&&(of, _)| of == term);
    let readings = of_voters.map(|&(_, reading)| reading).chain([core.clock.reading(now)]);
    let readings: Vec<ClockReading> = readings.collect();
    core.clock.start_leading(now, &readings, core.fsm.log_time_ms());
    core.clock.last_stamp_ms = 0;
}

/// Handles the clock reading that came with a message of the current term.
pub fn on_clock_reading(
    core: &mut Core,
    now: Now,
    from: NodeId,
    is_vote: bool,
    reading: ClockReading,
) {
    let term = core.raft.term();
    if is_vote {
        core.clock.vote_readings.retain(|&(of, _)| of == term);
        if core.clock.vote_readings.len() < Membership::LIMIT {
            core.clock.vote_readings.push((term, reading));
        }
    } else if core.raft.leader() == Some(from)
        && let Some(log_ms) = reading.estimate_ms
    {
        core.clock.follow(now, log_ms);
        core.clock.leader_log_time = core.clock.leader_log_time.max((term, log_ms));
    }
}

/// The clock reading that is sent with a message, if any.
pub fn clock_reading_for(core: &Core, now: Now, envelope: &Envelope) -> Option<ClockReading> {
    match envelope.message {
        Message::Heartbeat(_) | Message::ReadIndexResponse(_) => {
            let estimate_ms = Some(core.log_time_ms(now));
            Some(ClockReading { estimate_ms, wall_ms: now.wall_ms })
        }
        Message::VoteResponse(VoteResponse { granted: true }) => Some(core.clock.reading(now)),
        _ => None,
    }
}

/// Proposes a tick if a key is due, or a read waits for log time, and no entry in the log has a
/// stamp that is late enough.
pub fn tick(core: &mut Core, reads: &Reads, now: Now) {
    if !core.leads {
        return;
    }
    let log_time = core.log_time_ms(now);
    let newest_stamp = unapplied_stamp_ms(core);
    let awaited = reads.earliest_stamp_ms().filter(|&stamp| stamp > newest_stamp);
    let is_key_due = next_tick_ms(core).is_some_and(|due| due <= log_time);
    let has_waited = now.time.since(core.clock.ticked_at) >= tick_interval(core, now);
    // Writes may wait for the memory of the expired keys.
    let can_expire =
        has_waited || (is_short_of_memory(core) && core.raft.majority_has_room(now.time));
    if awaited.is_some() || (is_key_due && can_expire) {
        core.clock.ticked_at = now.time;
        core.propose(now, Action::Tick).ok();
    }
}

fn tick_interval(core: &Core, now: Now) -> Duration {
    if core.raft.majority_has_room(now.time) { TICK_INTERVAL } else { TICK_INTERVAL_IF_FULL }
}

/// The latest stamp in the log that is not applied yet; 0 if there is none.
fn unapplied_stamp_ms(core: &Core) -> u64 {
    let has_unapplied = core.raft.last().index > core.raft.applied().index;
    if has_unapplied { core.clock.last_stamp_ms } else { 0 }
}

/// The log time at which the next key expires; `None` if an entry in the log already has a
/// stamp that late, or no key has a deadline.
fn next_tick_ms(core: &Core) -> Option<u64> {
    let newest_stamp = unapplied_stamp_ms(core);
    core.fsm.next_deadline_ms().filter(|&due| due > newest_stamp)
}

/// The time at which this leader has to propose the next tick.
pub fn next_tick_at(core: &Core, now: Now) -> Option<Time> {
    let due_at = core.clock.time_of(now, next_tick_ms(core).filter(|_| core.leads)?)?;
    Some(due_at.max(core.clock.ticked_at + tick_interval(core, now)))
}
