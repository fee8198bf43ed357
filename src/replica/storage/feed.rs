//! Turns the effects of a turn into jobs for the journal. The server and the simulator both use it.

use super::journal::JournalJob;
use crate::raft::Index;
use crate::replica::group::Effects;

/// The source of the journal's jobs.
#[derive(Debug, Default)]
pub struct JournalFeed {
    /// The journal keeps the entries after this index, as it was last told.
    pinned: Option<Index>,
    /// Whether it was last told to spare the disk.
    spares_disk: bool,
}

impl JournalFeed {
    /// Takes the journal's work out of the effects, and submits it in the order that the journal needs.
    pub fn take_jobs(&mut self, effects: &mut Effects, mut submit: impl FnMut(JournalJob)) {
        if self.spares_disk != effects.spares_disk {
            self.spares_disk = effects.spares_disk;
            submit(JournalJob::SpareDisk(effects.spares_disk));
        }

        if let Some(index) = effects.truncated.take() {
            submit(JournalJob::Withdraw(index));
        }
        if let Some(write) = effects.write.take() {
            submit(JournalJob::Write(write));
        }
        for fetch in effects.fetch.drain(..) {
            submit(JournalJob::Fetch(fetch));
        }

        // The pin comes before the jobs that delete entries.
        if self.pinned != effects.pinned {
            self.pinned = effects.pinned;
            submit(JournalJob::Pin(effects.pinned));
        }
        if let Some(last) = effects.snapshot_taken.take() {
            submit(JournalJob::SnapshotTaken(last));
        }
        if let Some(checked) = effects.gives_up_previous_snapshot.take() {
            submit(JournalJob::GiveUpPreviousSnapshot(checked));
        }
        if std::mem::take(&mut effects.measures_disk) {
            submit(JournalJob::Measure);
        }
    }
}
