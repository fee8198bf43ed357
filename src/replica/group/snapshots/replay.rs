//! Estimates the two parts of a start: loading a snapshot, and applying the entries after it.
//!
//! The size of the journal says little about the second part. An entry of a hundred bytes can
//! combine millions of rows. So a node adds up the time of the entries that it applies. A job on the
//! worker thread is timed, because it lasts from one turn to another. The clock stands still within
//! a turn, so the work of the event loop is estimated from what the state machine has counted.
//!
//! A snapshot is due once those entries have taken 2 s more than loading would. That also holds while a
//! node replays its journal, so a start takes time in proportion to the data, whatever the commands were.

use std::time::Duration;

use crate::fsm::Fsm;
use crate::raft::Time;

/// Loading small keys takes about this many nanoseconds for each byte of a snapshot before
/// compression. Values of 1 kB take a quarter of it.
const LOAD_NS_PER_BYTE: u64 = 4;

/// Among millions of keys, a command waits about this many nanoseconds for the memory of each of its keys.
const NS_PER_KEY: u64 = 550;

/// A plain write, such as SET or HSET, counts at most this many bytes of work for each byte of its entry.
const PLAIN_WORK_PER_BYTE: usize = 24;

/// A byte of plain work takes about a nanosecond. Further work is mostly on rows, whose cost differs
/// widely between commands. It counts as this many nanoseconds, which fits the slow commands.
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
        let nanos = entry_bytes + plain_bytes + row_bytes * ROW_NS_PER_BYTE;
        self.total_ns += nanos as u64;
    }

    /// Adds the lookups of a batch that is finished.
    pub fn add_keys(&mut self, count: usize) {
        self.total_ns += count as u64 * NS_PER_KEY;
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
    use crate::request::{Batch, Call, Command, Condition, Expiry, Key};
    use crate::util::format::Format;

    /// The estimate for each of a hundred writes to different keys, in nanoseconds.
    fn estimate_ns(write: impl Fn(String) -> Command) -> u128 {
        let names = (0..100).map(|number| format!("key:{number:012}"));
        let batch = Batch::all(names.map(write).collect());
        let mut time = ReplayTime::default();
        time.add_keys(batch.work());

        let proposal = Proposal { stamp_ms: 1, action: Action::Run { batch, session: None } };
        let mut fsm = Fsm::new(Limits::default());
        fsm.apply_format(1, Format::NEWEST, None);
        fsm.apply(2, &proposal);
        assert_eq!(fsm.keys(), 100);
        time.add_work(proposal.encode().len(), fsm.last_work_bytes());
        time.total().as_nanos() / 100
    }

    /// With a lower estimate, a start takes longer than promised. A higher one costs snapshots.
    #[test]
    fn a_small_write_counts_about_as_long_as_its_replay_takes() {
        let set_ns = estimate_ns(|name| Command::Set {
            key: Key::new(name),
            value: vec![b'v'; 16].into(),
            expiry: Expiry::Never,
            condition: Condition::Always,
        });
        assert!((600..=1200).contains(&set_ns), "{set_ns} ns");

        let hset_ns = estimate_ns(|name| {
            Command::Call(Call::parse(0, &["HSET", &name, "field", "value"]).unwrap())
        });
        assert!((1000..=2200).contains(&hset_ns), "{hset_ns} ns");
    }
}
