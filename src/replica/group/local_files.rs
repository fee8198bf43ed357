//! Decides when this node writes the small files that its next start reads.
//!
//! Each leaves as an effect of the first turn after it is due. No decision waits for these writes, so
//! the server reports no result, and a failed write is made up for by the next.

use std::time::Duration;

use super::group::Group;
use super::time::log_clock::Now;

/// The time between two copies of the acknowledged indexes.
const ACKNOWLEDGED_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two notes about the clocks. The first is written at the first chance.
const CLOCK_NOTE_INTERVAL: Duration = Duration::from_secs(5);

impl Group {
    /// Adds the files that are due to the effects of this turn.
    pub(super) fn write_local_files(&mut self, now: Now) {
        if now.time >= self.acknowledged_due_at {
            self.acknowledged_due_at = now.time + ACKNOWLEDGED_INTERVAL;
            let acknowledged = Box::new(self.acknowledged_indexes().clone());
            self.core.outputs.effects.acknowledged_indexes = Some(acknowledged);
        }

        if now.time >= self.clock_note_due_at
            && let Some(note) = self.clock_note(now)
        {
            self.clock_note_due_at = now.time + CLOCK_NOTE_INTERVAL;
            self.core.outputs.effects.clock_note = Some(Box::new(note));
        }
    }
}
