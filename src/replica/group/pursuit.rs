//! Measures lag as a time: how long this node takes to apply the log up to an index.

use std::time::Duration;

use crate::raft::{Index, Time};

/// This node's pursuit of an index that moves on. It heads for one value of that index at a time,
/// so it needs no memory for those in between.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pursuit {
    /// The index that this node heads for; `None` if it has caught up.
    pub goal: Option<Goal>,
    /// How long it took to reach the goal before this one; zero if this node had caught up.
    last_took: Duration,
}

#[derive(Debug, Clone, Copy)]
pub struct Goal {
    pub index: Index,
    pub set_at: Time,
    /// The index that this node had applied at that time.
    start: Index,
}

impl Pursuit {
    /// Notes what this node has applied, and the present value of the pursued index.
    pub fn record_progress(&mut self, now: Time, applied: Index, pursued: Index) {
        if applied >= pursued {
            *self = Self::default();
            return;
        }

        if let Some(reached) = self.goal.take_if(|goal| goal.index <= applied) {
            self.last_took = now.since(reached.set_at);
        }
        self.goal.get_or_insert(Goal { index: pursued, set_at: now, start: applied });
    }

    /// For how long this node has headed for its present goal.
    pub fn age(&self, now: Time) -> Duration {
        self.goal.map_or(Duration::ZERO, |goal| now.since(goal.set_at))
    }

    /// The time by which this node is known to be behind.
    pub fn lag(&self, now: Time) -> Duration {
        self.age(now).max(self.last_took)
    }

    /// The lag, or the time that the rest of the way takes at the pace so far, if that is longer. It
    /// shows a long replay right after a start, but overrates quick entries that follow a slow one.
    pub fn expected_lag(&self, now: Time, applied: Index) -> Duration {
        let Some(goal) = self.goal else { return Duration::ZERO };
        let done = applied.0.saturating_sub(goal.start.0).max(1);
        let left = goal.index.0.saturating_sub(applied.0);
        let micros = self.age(now).as_micros() * u128::from(left) / u128::from(done);
        self.lag(now).max(Duration::from_micros(micros.try_into().unwrap_or(u64::MAX)))
    }
}
