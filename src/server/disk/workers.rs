//! The work of the disk thread and of the snapshot thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use prometheus_client::metrics::histogram::Histogram;

use crate::os;
use crate::replica::group::{Input, SnapshotJob};
use crate::replica::storage::{GroupCommitDelay, JournalJob, JournalWorker, SnapshotWorker};
use crate::server::queues::disk_reports::Reports;
use crate::wal::{StdDisk, WalError};

/// The time after which the disk is measured again, because other programs may have changed it.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The disk thread. It takes all jobs that are queued, makes their writes durable with one fsync,
/// and reports them. The next batch gathers while an fsync runs. On a slow disk, the thread may
/// also [wait a little](GroupCommitDelay) for further entries.
pub(super) struct DiskThread {
    pub queue: Receiver<JournalJob>,
    pub reports: Reports,
    pub sync_duration: Histogram,
}

/// Reports a panic of the thread. Without this, the event loop would continue without a disk.
impl Drop for DiskThread {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.reports.send(Err(WalError::Stopped));
        }
    }
}

impl DiskThread {
    pub fn run(self, mut journal: JournalWorker<StdDisk>) {
        // The error is reported before the journal's files are closed, which can take long on a
        // failing disk.
        if let Err(error) = self.work(&mut journal) {
            self.reports.send(Err(error));
        }
    }

    /// Works until the queue is closed and empty, or until the disk fails.
    fn work(&self, journal: &mut JournalWorker<StdDisk>) -> Result<(), WalError> {
        let report = &mut |input| self.report(input);
        journal.report_space(report);

        let mut last_idle_work_at = Instant::now();
        let mut measured_at = Instant::now();
        let mut group_commit = GroupCommitDelay::default();
        loop {
            if measured_at.elapsed() >= MEASURE_INTERVAL {
                journal.report_usage(report);
                measured_at = Instant::now();
            }

            // On a full disk, arriving jobs must not postpone the idle work, which tries to get
            // room.
            let waited =
                if journal.is_full() { last_idle_work_at.elapsed() } else { Duration::ZERO };
            let idle_timeout = journal.idle_timeout().unwrap_or(MEASURE_INTERVAL);
            match self.queue.recv_timeout(idle_timeout.saturating_sub(waited)) {
                Ok(job) => {
                    journal.accept_job(job, report)?;
                    self.accept_queued(journal)?;
                }
                Err(RecvTimeoutError::Timeout) => {
                    journal.do_idle_work()?;
                    last_idle_work_at = Instant::now();
                    // After a pause, the next fsync shouldn't wait for the clients of earlier
                    // batches.
                    group_commit = GroupCommitDelay::default();
                }
                Err(RecvTimeoutError::Disconnected) => return journal.close(),
            }

            let mut has_jobs = true;
            while has_jobs {
                has_jobs = self.sync(journal, &mut group_commit)?;
            }
        }
    }

    /// Gathers a batch and flushes it. Returns whether further jobs were accepted afterwards, which
    /// need another call.
    fn sync(
        &self,
        journal: &mut JournalWorker<StdDisk>,
        group_commit: &mut GroupCommitDelay,
    ) -> Result<bool, WalError> {
        let report = &mut |input| self.report(input);
        let begun = Instant::now();
        while let Some(wait) =
            group_commit.remaining_wait(journal.queued_entries(), begun.elapsed())
            && let Ok(job) = self.queue.recv_timeout(wait)
        {
            journal.accept_job(job, report)?;
            self.accept_queued(journal)?;
        }

        let has_writes = journal.has_writes();
        let entries = journal.queued_entries();
        let begun = Instant::now();
        journal.flush(report)?;
        // If the disk is full, the writes wait and nothing was synced.
        if !has_writes || journal.has_writes() {
            return Ok(false);
        }

        let took = begun.elapsed();
        self.sync_duration.observe(took.as_secs_f64());
        let has_jobs = self.accept_queued(journal)?;
        group_commit.note_sync(took, entries, journal.queued_entries());
        Ok(has_jobs)
    }

    /// Accepts all queued jobs. Returns whether there were any.
    fn accept_queued(&self, journal: &mut JournalWorker<StdDisk>) -> Result<bool, WalError> {
        let report = &mut |input| self.report(input);
        let mut has_jobs = false;
        for job in self.queue.try_iter() {
            journal.accept_job(job, report)?;
            has_jobs = true;
        }
        Ok(has_jobs)
    }

    fn report(&self, input: Input) {
        self.reports.send(Ok(input));
    }
}

/// The snapshot thread. It reads and writes snapshot files, so that neither the event loop nor the
/// journal has to wait for them. Once `is_closing` is set, it begins no further job.
pub(super) fn run_snapshot_jobs(
    mut worker: SnapshotWorker<StdDisk>,
    queue: &Receiver<SnapshotJob>,
    is_closing: &AtomicBool,
    reports: &Reports,
) {
    let send = |report| reports.send(report);
    for job in queue.iter().take_while(|_| !is_closing.load(Ordering::Relaxed)) {
        let frees_keys = matches!(job, SnapshotJob::Drop(_));
        if let Err(error) = worker.run_job(job, &mut |report| send(Ok(Input::Snapshot(report)))) {
            return send(Err(error));
        }
        if frees_keys {
            // The keys that are loaded next may have other sizes, and so can't reuse that memory.
            os::return_free_memory();
        }
    }
}
