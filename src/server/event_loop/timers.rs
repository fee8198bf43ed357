//! The timers of the event loop. [`Periodic`](super::periodic::Periodic) does their work.

use std::time::Duration;

use tokio::time::Instant;

use super::named_clients;

/// Work that the event loop does regularly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timer {
    /// Measures the free memory of the machine.
    FreeMemory,
    /// Starts the checks of the other members and the disk that are due, and reports their results.
    Checks,
    /// Sends the list of named connections, if it has changed.
    NamedClients,
    /// Tells the history the time and the space that it may use, and reports how far it reaches.
    History,
    /// Asks the kernel whether the wall clock is synchronised.
    WallClock,
    /// Inspects the data directory for its warnings.
    DataDirectory,
    /// Computes the warnings and notices of the server.
    Warnings,
    /// Compares the files of Redis with the node's record, if it is started like Redis.
    RedisFiles,
    /// Begins to return unused memory to the system, if that is likely to help.
    UnusedMemory,
}

/// The interval of each timer. Timers that are due together expire in this order.
const INTERVALS: &[(Timer, Duration)] = &[
    (Timer::FreeMemory, Duration::from_secs(1)),
    (Timer::Checks, Duration::from_millis(100)),
    (Timer::NamedClients, named_clients::PAUSE),
    (Timer::History, Duration::from_millis(250)),
    (Timer::WallClock, Duration::from_millis(100)),
    (Timer::DataDirectory, Duration::from_secs(2)),
    (Timer::Warnings, Duration::from_millis(250)),
    (Timer::RedisFiles, Duration::from_secs(1)),
    (Timer::UnusedMemory, Duration::from_secs(1)),
];

/// A timer may expire this late. That is longer than the usual interval of heartbeats, so it mostly
/// expires before a turn that is due anyway, and an idle node doesn't wake up for it.
const SLACK: Duration = Duration::from_millis(30);

/// The time at which each timer is due.
pub(super) struct TimerTable {
    /// The times, in the order of [`INTERVALS`].
    due_at: [Instant; INTERVALS.len()],
    /// The earliest of them, which every turn needs.
    earliest: Instant,
}

impl TimerTable {
    /// Creates a table in which all timers are due.
    pub fn new(now: Instant) -> Self {
        Self { due_at: [now; INTERVALS.len()], earliest: now }
    }

    /// The time at which the event loop has to wake up for a timer.
    pub fn wake_at(&self) -> Instant {
        self.earliest + SLACK
    }

    /// Returns a timer that is due, and restarts it.
    pub fn next_expired(&mut self, now: Instant) -> Option<Timer> {
        if now < self.earliest {
            return None;
        }

        let row = self.due_at.iter().position(|&due_at| due_at <= now)?;
        let (timer, _) = INTERVALS[row];
        self.restart(timer, now);
        Some(timer)
    }

    /// Makes a timer due one interval from now.
    pub fn restart(&mut self, timer: Timer, now: Instant) {
        let (_, interval) = INTERVALS[row_of(timer)];
        self.set(timer, now + interval);
    }

    /// Makes a timer due at this time. Afterwards, it has its usual interval again.
    pub fn set(&mut self, timer: Timer, due_at: Instant) {
        self.due_at[row_of(timer)] = due_at;
        self.earliest = self.due_at.into_iter().fold(due_at, Instant::min);
    }
}

fn row_of(timer: Timer) -> usize {
    INTERVALS.iter().position(|&(listed, _)| listed == timer).expect("each timer has an interval")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expired(table: &mut TimerTable, now: Instant) -> Vec<Timer> {
        Vec::from_iter(std::iter::from_fn(|| table.next_expired(now)))
    }

    #[test]
    fn each_timer_expires_once_however_long_the_process_was_paused() {
        let all = Vec::from_iter(INTERVALS.iter().map(|&(timer, _)| timer));
        let start = Instant::now();
        let mut table = TimerTable::new(start);
        assert_eq!(expired(&mut table, start), all);
        assert_eq!(expired(&mut table, start), []);
        assert_eq!(expired(&mut table, start + Duration::from_secs(3600)), all);
    }

    #[test]
    fn the_event_loop_wakes_up_for_the_earliest_timer() {
        let start = Instant::now();
        let mut table = TimerTable::new(start);
        expired(&mut table, start);

        let soon = start + Duration::from_millis(1);
        table.set(Timer::FreeMemory, soon);
        assert_eq!(table.wake_at(), soon + SLACK);
        assert_eq!(expired(&mut table, soon), [Timer::FreeMemory]);
        assert!(table.wake_at() > soon + SLACK);
    }
}
