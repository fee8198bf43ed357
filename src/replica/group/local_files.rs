//! Decides when this node writes the small files that its next start reads.
//!
//! Each leaves as an effect of the first turn after it is due. No decision waits for these writes, so
//! the server reports no result, and a failed write is made up for by the next.

use std::time::Duration;

use super::group::Group;
use super::time::log_clock::Now;
use crate::raft::Time;

/// The time between two copies of the acknowledged indexes.
const ACKNOWLEDGED_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two notes about the clocks. The first is written at the first chance.
const CLOCK_NOTE_INTERVAL: Duration = Duration::from_secs(5);

/// The time at which each file is due.
#[derive(Debug, Default)]
pub struct LocalFiles {
    acknowledged_at: Time,
    clock_note_at: Time,
}

impl Group {
    /// Adds the files that are due to the effects of this turn.
    pub(super) fn write_local_files(&mut self, now: Now) {
        if now.time >= self.local_files.acknowledged_at {
            self.local_files.acknowledged_at = now.time + ACKNOWLEDGED_INTERVAL;
            let acknowledged = Box::new(self.acknowledged_indexes().clone());
            self.core.outputs.effects.acknowledged_indexes = Some(acknowledged);
        }

        if now.time >= self.local_files.clock_note_at
            && let Some(note) = self.clock_note(now)
        {
            self.local_files.clock_note_at = now.time + CLOCK_NOTE_INTERVAL;
            self.core.outputs.effects.clock_note = Some(Box::new(note));
        }
    }
}
