//! The clocks of a machine. They drift, jump and stop within the limits of the plan.

use std::ops::Range;

use raftcache::raft::Time;
use raftcache::replica::group::Now;
use raftcache::util::mutants::{self, Mutant};

/// The time at which wall clocks begin, in milliseconds since 1970.
const WALL_MS: u64 = 1_700_000_000_000;

/// One million, the unit of `ppm`.
const PPM: i64 = 1_000_000;

/// Returns what a node takes for the current time: `now`, or with the mutant `StaleClock` what it
/// read before.
pub fn read_by_node(last_reading: &mut Option<Now>, now: Now) -> Now {
    let before = last_reading.replace(now);
    if mutants::on(Mutant::StaleClock) { before.unwrap_or(now) } else { now }
}

/// A monotonic clock that drifts, and a wall clock that can jump.
#[derive(Debug, Clone)]
pub struct Clock {
    /// How much faster than real time the monotonic clock runs, in parts per million.
    drift_ppm: i64,
    began_us: u64,
    wall_offset_ms: i64,
    /// What the wall clock shows while it is stopped.
    stuck_ms: Option<u64>,
    /// The last time during which both clocks stood still, or still do.
    stop_us: Range<u64>,
    /// For how long they stood still before that.
    lost_us: u64,
}

impl Clock {
    /// Creates the clocks of a machine that was started `began_us` ago.
    pub fn new(drift_ppm: i64, began_us: u64, wall_offset_ms: i64) -> Self {
        Self { drift_ppm, began_us, wall_offset_ms, stuck_ms: None, stop_us: 0..0, lost_us: 0 }
    }

    /// For how long the clocks have run until `now_us`.
    fn running_us(&self, now_us: u64) -> u64 {
        let Range { start, end } = self.stop_us;
        now_us - self.lost_us - (now_us.clamp(start, end) - start)
    }

    fn wall_ms(&self, now_us: u64) -> u64 {
        let running_ms = self.running_us(now_us) / 1000;
        let wall_ms = (WALL_MS + running_ms).saturating_add_signed(self.wall_offset_ms);
        self.stuck_ms.unwrap_or(wall_ms)
    }

    /// Reads both clocks at the time `now_us`.
    pub fn read(&self, now_us: u64) -> Now {
        let running_us = i128::from(self.running_us(now_us));
        let drift = running_us * i128::from(self.drift_ppm) / i128::from(PPM);
        let micros = self.began_us + (running_us + drift) as u64;
        Now { time: Time::from_micros(micros), wall_ms: self.wall_ms(now_us) }
    }

    /// The time at which the monotonic clock shows `time`.
    pub fn moment_us(&self, time: Time) -> u64 {
        let since = i128::from(time.micros().saturating_sub(self.began_us));
        let rate = i128::from(PPM + self.drift_ppm);
        let moment = (since * i128::from(PPM) + rate - 1) / rate;
        let stopped_us = self.lost_us + self.stop_us.end - self.stop_us.start;
        u64::try_from(moment).unwrap_or(u64::MAX).saturating_add(stopped_us + 1)
    }

    /// Lets both clocks stand still during this time, in which the process takes no turn.
    pub fn stop(&mut self, time_us: Range<u64>) {
        self.lost_us += self.stop_us.end - self.stop_us.start;
        self.stop_us = time_us;
    }

    /// Lets the clocks run from now on, if they stand still.
    pub fn resume(&mut self, now_us: u64) {
        self.stop_us.end = self.stop_us.end.min(now_us);
    }

    /// Sets the wall clock forward or back.
    pub fn jump(&mut self, by_ms: i64) {
        self.wall_offset_ms += by_ms;
    }

    /// Stops the wall clock, or lets it run again.
    pub fn stick(&mut self, now_us: u64) {
        self.stuck_ms = match self.stuck_ms {
            None => Some(self.wall_ms(now_us)),
            Some(_) => None,
        };
    }
}
