//! Log time: the replicated clock by which keys expire.
//!
//! Each command in the log carries a stamp, the log time at which the leader proposed it. A key
//! expires when an entry is applied whose stamp has reached the key's expiry time. So it expires at
//! the same point of the log on every node, whatever their clocks show.
//!
//! The leader advances log time by its monotonic clock, so a jump of its wall clock doesn't change
//! log time. It also corrects log time slowly towards its wall clock: by at most 1 second in 200
//! seconds.
//!
//! Followers keep an estimate, from what the leader last sent them. A new leader continues from the
//! highest estimate among the voters that elected it, so that no expired key comes back. After a
//! restart of all nodes there are no estimates. Then log time continues from the lower median of
//! the voters' *guesses*, so that one clock that is a year ahead doesn't expire all keys. A node
//! guesses by its last note (`clock_note.rs`), or else by its wall clock.
//!
//! The highest estimate counts because the old leader may have been ahead. Log time never continues
//! from before the last stamp in the log. If two guesses differ by more than 10 s, the leader waits
//! up to 5 s for a third, and reads and writes wait with it.
//!
//! Where log time is far from the wall clocks, an offset translates between them: `offset.rs`.

use std::collections::BTreeMap;

use crate::raft::{Index, NodeId, Term, Time};

/// Two clocks agree if they differ by no more milliseconds than this.
pub const AGREEMENT_MS: u64 = 10_000;

/// The clocks of this node, read once per turn.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock. It also counts the time during which the machine was suspended.
    pub time: Time,
    /// The wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
}

/// What a node knows about log time. Voters send it to a candidate with their votes, and the leader
/// sends it to its followers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// The sender's estimate of log time in milliseconds; `None` if no leader has sent it log time
    /// since its start.
    pub estimate_ms: Option<u64>,
    /// The log time that the sender guesses from its wall clock.
    pub wall_ms: u64,
}

/// What a node's wall clock says about the cluster's offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WallReading {
    /// The wall clock minus log time, in milliseconds.
    pub offset_ms: i64,
    /// Whether the clock is untrusted, because it has gone back since an earlier process instance
    /// of the node, or isn't synchronised.
    pub is_doubted: bool,
}

/// How often the leader corrects log time towards its wall clock.
const ADJUST_INTERVAL_US: u64 = 100_000;

/// A correction is at most the time since the last correction, divided by this.
const MAX_ADJUSTMENT_DIVISOR: u64 = 200;

/// This node's log time, and what it needs to keep it. The estimate never goes back: if it is ahead
/// of the leader's, it stops until the leader has caught up.
#[derive(Debug, Default)]
pub struct LogClock {
    anchor: Option<Anchor>,
    floor_us: u64,
    /// The last log time that the leader of this term has sent. Followers execute reads as of it.
    pub leader_log_time: (Term, u64),
    /// The last reading that each voter has sent, with its term and when it arrived.
    pub readings: BTreeMap<NodeId, (Term, Time, ClockReading)>,
    /// The time at which this leader stops waiting for a third guess. `None` if it isn't waiting.
    pub undecided_until: Option<Time>,
    /// How far a majority says that this node's wall clock is ahead, if that is much.
    pub wall_error_ms: i64,
    /// Whether this node's wall clock isn't trusted, and no majority tells how far off it is.
    pub ignores_wall: bool,
    /// The latest stamp that this leader has proposed.
    pub last_stamp_ms: u64,
    /// When this leader last proposed a tick. [`Time::ZERO`] if it never has.
    pub ticked_at: Time,
    /// The index of the last tick of this leader's latest round. `None` if it has begun no round, or
    /// couldn't propose the latest one.
    pub end_of_round: Option<Index>,
}

/// At the local time `at`, log time was `log_us` microseconds.
#[derive(Debug, Clone, Copy)]
struct Anchor {
    at: Time,
    log_us: u64,
}

impl Anchor {
    fn read_us(&self, now: Now) -> u64 {
        self.log_us.saturating_add(now.time.micros().saturating_sub(self.at.micros()))
    }
}

impl LogClock {
    fn estimate_us(&self, now: Now) -> Option<u64> {
        self.anchor.map(|anchor| anchor.read_us(now).max(self.floor_us))
    }

    /// The estimate in milliseconds; `None` if no leader has sent log time to this node yet.
    pub fn estimate_ms(&self, now: Now) -> Option<u64> {
        self.estimate_us(now).map(|us| us / 1000)
    }

    /// The last log time that a leader has sent, in milliseconds.
    #[inline]
    pub(in crate::replica::group) fn leader_time_ms(&self) -> u64 {
        let (_, log_ms) = self.leader_log_time;
        log_ms
    }

    /// Sets log time to what the leader has sent.
    pub fn follow(&mut self, now: Now, log_ms: u64) {
        self.floor_us = self.estimate_us(now).unwrap_or(0);
        self.anchor = Some(Anchor { at: now.time, log_us: log_ms.saturating_mul(1000) });
    }

    /// Continues log time as a new leader. `readings` are those of the voters that elected this
    /// node, its own included; `applied_stamp_ms` is the stamp of the last applied entry.
    pub fn start_leading(&mut self, now: Now, readings: &[ClockReading], applied_stamp_ms: u64) {
        let estimate = readings.iter().filter_map(|reading| reading.estimate_ms).max();
        let start = estimate.unwrap_or_else(|| lower_median(readings));
        let own = self.estimate_ms(now).unwrap_or(0);
        self.follow(now, start.max(applied_stamp_ms).max(own));
    }

    /// Corrects log time towards the wall clock minus the cluster's offset. The leader calls this
    /// in every turn.
    pub fn adjust_to_wall_clock(&mut self, now: Now, offset_ms: i64) {
        let Some(anchor) = &mut self.anchor else { return };
        let elapsed_us = now.time.micros().saturating_sub(anchor.at.micros());
        if elapsed_us < ADJUST_INTERVAL_US {
            return;
        }

        let unadjusted_us = anchor.read_us(now);
        let offset_ms = offset_ms.saturating_add(self.wall_error_ms);
        let wall_us = now.wall_ms.saturating_sub_signed(offset_ms).saturating_mul(1000);
        let max_adjustment_us =
            if self.ignores_wall { 0 } else { elapsed_us / MAX_ADJUSTMENT_DIVISOR };
        let adjusted_us = wall_us.clamp(
            unadjusted_us - max_adjustment_us,
            unadjusted_us.saturating_add(max_adjustment_us),
        );

        self.floor_us = self.floor_us.max(unadjusted_us);
        *anchor = Anchor { at: now.time, log_us: adjusted_us };
    }

    /// The local time at which log time will be `log_ms`, by this estimate.
    pub fn time_of(&self, now: Now, log_ms: u64) -> Option<Time> {
        let anchor = self.anchor?;
        let wait_us = log_ms.saturating_mul(1000).saturating_sub(anchor.read_us(now));
        Some(Time::from_micros(now.time.micros().saturating_add(wait_us)))
    }
}

fn lower_median(readings: &[ClockReading]) -> u64 {
    let mut walls: Vec<u64> = readings.iter().map(|reading| reading.wall_ms).collect();
    walls.sort_unstable();
    walls.get(walls.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64, wall_ms: u64) -> Now {
        Now { time: Time::from_millis(millis), wall_ms }
    }

    fn wall(wall_ms: u64) -> ClockReading {
        ClockReading { estimate_ms: None, wall_ms }
    }

    #[test]
    fn one_wall_clock_a_year_ahead_does_not_change_log_time() {
        const YEAR: u64 = 365 * 24 * 3600 * 1000;
        let mut clock = LogClock::default();
        clock.start_leading(at(0, YEAR), &[wall(YEAR), wall(1000)], 0);
        assert_eq!(clock.estimate_ms(at(5, YEAR)), Some(1005));

        let mut clock = LogClock::default();
        clock.start_leading(at(0, YEAR), &[wall(YEAR), wall(1000), wall(1010)], 0);
        assert_eq!(clock.estimate_ms(at(0, YEAR)), Some(1010));
    }

    #[test]
    fn a_new_leader_prefers_estimates_to_wall_clocks() {
        let mut clock = LogClock::default();
        let with_estimate = ClockReading { estimate_ms: Some(7000), wall_ms: 1 };
        clock.start_leading(at(0, 99_000), &[wall(99_000), with_estimate], 6000);
        assert_eq!(clock.estimate_ms(at(0, 0)), Some(7000));

        clock.start_leading(at(0, 0), &[with_estimate], 8000);
        assert_eq!(
            clock.estimate_ms(at(0, 0)),
            Some(8000),
            "log time is never below the last stamp"
        );
    }

    #[test]
    fn log_time_follows_a_jump_of_the_wall_clock_slowly() {
        let mut clock = LogClock::default();
        clock.follow(at(0, 0), 10_000);
        for step in 1..=1000 {
            clock.adjust_to_wall_clock(at(step, 1_000_000_000), 0);
        }
        let after = clock.estimate_ms(at(1000, 0)).unwrap();
        assert_eq!(after, 11_005, "log time gained 5 ms in a second");

        for step in 1000..=2000 {
            clock.adjust_to_wall_clock(at(step, 0), 0);
        }
        assert_eq!(clock.estimate_ms(at(2000, 0)), Some(12_000), "log time lost them again");
    }

    #[test]
    fn log_time_never_goes_back() {
        let mut clock = LogClock::default();
        clock.follow(at(0, 0), 1000);
        clock.follow(at(500, 0), 1200);
        assert_eq!(clock.estimate_ms(at(500, 0)), Some(1500));
        assert_eq!(clock.estimate_ms(at(700, 0)), Some(1500), "the estimate waits for the leader");
        assert_eq!(
            clock.estimate_ms(at(900, 0)),
            Some(1600),
            "the estimate continues with the leader"
        );

        clock.follow(at(900, 0), 2000);
        clock.follow(at(900, 0), 1500);
        assert_eq!(clock.estimate_ms(at(900, 0)), Some(2000));
        assert_eq!(clock.time_of(at(900, 0), 1600), Some(Time::from_millis(1000)));
        assert_eq!(
            clock.time_of(at(900, 0), 100),
            Some(Time::from_millis(900)),
            "a time that has passed is now"
        );
    }
}
