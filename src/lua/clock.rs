//! The time that TIME shows to scripts.
//!
//! Log time has milliseconds, and many scripts run within one. But rate limiters name their requests
//! by TIME, so each script gets a later microsecond than the one before.

use std::cell::Cell;

use crate::commands::context::time::later_than;

/// The clock of the scripts of one term.
#[derive(Debug, Default)]
pub struct ScriptClock {
    last_us: Cell<Option<u64>>,
    /// Whether the running batch has asked for its time. The next leader learns that only from an entry.
    pub was_read: Cell<bool>,
}

impl ScriptClock {
    /// Returns the time of the next script, in microseconds since 1970.
    pub fn next_us(&self, unix_ms: u64) -> u64 {
        let wanted_us = unix_ms.saturating_mul(1000);
        // The last leader may have used this millisecond already.
        let last_us = self.last_us.get().unwrap_or(wanted_us.saturating_add(999));
        let next_us = later_than(last_us, wanted_us);
        self.last_us.set(Some(next_us));
        next_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_rises_unless_the_wall_clock_is_set_back() {
        let clock = ScriptClock::default();
        let times = [5000, 5000, 5001, 5002, 5002, 4900, 3000].map(|ms| clock.next_us(ms));
        let expected =
            [5_001_000, 5_001_001, 5_001_002, 5_002_000, 5_002_001, 5_002_002, 3_000_000];
        assert_eq!(times, expected);
    }
}
