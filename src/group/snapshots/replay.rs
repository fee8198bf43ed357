//! Estimates the two parts of a start: loading a snapshot, and applying the entries after it.
//!
//! The size of the journal says little about the second part. An entry of a hundred bytes can
//! combine millions of rows. So a node adds up the time of the entries that it applies. A job on the
//! worker thread is timed, because it lasts from one turn to another. The clock stands still within
//! a turn, so the work of the ordering thread is estimated from what the state machine has counted.

use std::time::Duration;

use crate::fsm::Fsm;
use crate::raft::Time;

/// Loading small keys takes about this many nanoseconds for each byte of a snapshot before
/// compression. Values of 1 kB take a quarter of it.
const LOAD_NS_PER_BYTE: u64 = 4;

/// A plain write, such as SET, counts at most this many bytes of work for each byte of its entry.
const PLAIN_WORK_PER_BYTE: usize = 8;

/// A byte of plain work takes about this many nanoseconds among millions of keys, where each write
/// waits for memory. That makes nearly a microsecond for a small SET.
const PLAIN_NS_PER_BYTE: usize = 3;

/// Further work is mostly on rows, whose cost differs widely between commands. It counts as this many
/// nanoseconds, which fits the slow commands.
const ROW_NS_PER_BYTE: usize = 8;

/// About how long it takes to load a snapshot of this state.
pub fn loading_time(fsm: &Fsm) -> Duration {
    Duration::from_nanos(fsm.snapshot_bytes().saturating_mul(LOAD_NS_PER_BYTE))
}

/// The time that it would take to apply all entries again that this process has applied.
#[derive(Debug, Default)]
pub struct ReplayTime {
    total_ns: u64,
    /// The time of the last turn, if an entry waited for its job at the end of it.
    waiting_since: Option<Time>,
}

impl ReplayTime {
    /// The time so far. It never decreases.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.total_ns)
    }

    /// Adds an entry, or a part of one, with the work that the state machine has counted for it.
    pub fn add_work(&mut self, entry_bytes: usize, work_bytes: usize) {
        let plain_bytes = work_bytes.min(PLAIN_WORK_PER_BYTE * entry_bytes);
        let row_bytes = work_bytes - plain_bytes;
        let nanos = entry_bytes + plain_bytes * PLAIN_NS_PER_BYTE + row_bytes * ROW_NS_PER_BYTE;
        self.total_ns += nanos as u64;
    }

    /// Adds the time for which an entry has waited for its job since the last turn.
    pub fn end_turn(&mut self, now: Time, awaits_job: bool) {
        if let Some(since) = self.waiting_since {
            self.total_ns += now.since(since).as_nanos() as u64;
        }
        self.waiting_since = awaits_job.then_some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::{Action, Limits, Proposal};
    use crate::request::{Batch, Command, Condition, Expiry, Key};

    /// Two machines need 0.6 and 1.2 µs. With a lower estimate, a start takes longer than promised.
    #[test]
    fn a_small_write_counts_as_long_as_its_replay_takes() {
        let set = |number: u32| Command::Set {
            key: Key::new(format!("key:{number:012}")),
            value: vec![b'v'; 16].into(),
            expiry: Expiry::Never,
            condition: Condition::Always,
        };
        let batch = Batch::all((0..100).map(set).collect());
        let proposal = Proposal { stamp_ms: 1, action: Action::Run { batch, session: None } };

        let mut fsm = Fsm::new(Limits::default());
        fsm.apply(1, &proposal);
        let mut time = ReplayTime::default();
        time.add_work(proposal.encode().len(), fsm.last_work_bytes());

        let each_ns = time.total().as_nanos() / 100;
        assert!((600..=1200).contains(&each_ns), "{each_ns} ns");
    }
}
