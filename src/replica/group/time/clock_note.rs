//! What a node writes down about its clocks, and the log time that it guesses from it after a start.
//!
//! Every 5 s a node writes log time down, beside its wall clock, the id of the machine's boot and
//! the time since then. It uses its wall clock only after a reboot. Otherwise a restart of all
//! processes would take over any error of the wall clocks.

use super::log_clock::Now;
use crate::util::encoding::{Malformed, Reader, wire_structs};

/// Log time and the clocks of a machine, at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockNote {
    /// Log time, in milliseconds.
    pub log_ms: u64,
    /// The cluster's offset: wall clock minus log time.
    pub offset_ms: i64,
    /// The machine's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Identifies the boot of the machine; 0 if the system doesn't tell.
    pub boot: u128,
    /// The monotonic clock, in milliseconds since that boot.
    pub boot_ms: u64,
}

wire_structs! { ClockNote { log_ms, offset_ms, wall_ms, boot, boot_ms } }

impl ClockNote {
    /// Guesses log time. The machine's present `boot` tells whether the monotonic clock has run on.
    pub fn guess_ms(&self, now: Now, boot: u128) -> u64 {
        let is_same_boot = boot != 0 && boot == self.boot;
        let boot_ms = now.time.micros() / 1000;
        if is_same_boot && let Some(elapsed_ms) = boot_ms.checked_sub(self.boot_ms) {
            return self.log_ms.saturating_add(elapsed_ms);
        }

        // If the wall clock was wrong, it may be as wrong as before or may have been set right. The
        // earlier result counts, because a key that has expired too early can't be brought back.
        let if_unchanged = self.log_ms.saturating_add(now.wall_ms.saturating_sub(self.wall_ms));
        // A negative offset may come from clocks that were all behind, and are right now.
        let if_right = now.wall_ms.saturating_sub_signed(self.offset_ms.max(0));
        if_unchanged.min(if_right).max(self.log_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Time;

    #[test]
    fn only_a_reboot_makes_the_wall_clock_count() {
        let note = ClockNote { log_ms: 5000, offset_ms: 100, wall_ms: 5100, boot: 1, boot_ms: 70 };
        let guess = |note: ClockNote, boot, wall_ms| {
            note.guess_ms(Now { time: Time::from_millis(90), wall_ms }, boot)
        };
        assert_eq!(guess(note, 1, 999_999), 5020);
        assert_eq!(guess(note, 2, 5400), 5300);
        assert_eq!(guess(ClockNote { boot: 0, ..note }, 0, 5400), 5300);
        assert_eq!(guess(note, 2, 0), 5000, "a machine without a battery starts in 1970");
        assert_eq!(guess(ClockNote { wall_ms: 0, ..note }, 2, 5400), 5300, "it was set right");
        let behind = ClockNote { wall_ms: 1000, offset_ms: -4000, ..note };
        assert_eq!(guess(behind, 2, 5300), 5300, "all clocks were behind, and were set right");
        assert_eq!(guess(ClockNote { wall_ms: 9100, ..note }, 2, 9400), 5300, "it is still ahead");
    }
}
