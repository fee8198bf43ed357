//! The disk thread. It takes all jobs that are queued, makes their writes durable with one fsync,
//! and reports them. The next batch gathers while an fsync runs, so this groups commits without a
//! timer.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::mpsc::UnboundedSender;

use crate::group::Input;
use crate::storage::{JournalJob, JournalWorker};
use crate::wal::{StdDisk, Wal, WalError};

/// Sent from the disk threads to the event loop: an input for the replica, or an error. After an
/// error, the disk can't be relied on any more, so the process has to end at once.
pub type Report = Result<Input, WalError>;

/// The event loop's handle of the disk thread. A node that hasn't joined a cluster has no journal
/// yet, so its thread starts later.
pub struct DiskThread {
    jobs: Option<Sender<JournalJob>>,
    /// The work of the thread, until it is started.
    worker: Option<Worker>,
    thread: Option<JoinHandle<()>>,
}

impl DiskThread {
    /// Prepares the thread, without starting it. It will send its reports to `reports`, and record
    /// in `sync_duration` how long each batch took.
    pub fn new(reports: UnboundedSender<Report>, sync_duration: Histogram) -> Self {
        let (jobs, queue) = channel();
        let worker = Some(Worker { queue, reports, sync_duration });
        Self { jobs: Some(jobs), worker, thread: None }
    }

    /// Starts the thread. This may happen only once.
    pub fn start(&mut self, wal: Wal<StdDisk>) -> std::io::Result<()> {
        let worker = self.worker.take().expect("the journal is started once");
        let thread = std::thread::Builder::new().name("disk".into());
        self.thread = Some(thread.spawn(|| worker.run(JournalWorker::new(wal)))?);
        Ok(())
    }

    /// Queues a job.
    pub fn submit(&self, job: JournalJob) {
        if let Some(jobs) = &self.jobs {
            // Sending fails only if the thread has ended, and then it has reported the reason.
            let _ = jobs.send(job);
        }
    }

    /// Waits until the thread has finished all queued jobs and synced its mark.
    pub fn close(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            log::error!("the disk thread has panicked; the node stops");
        }
    }
}

/// Reports a panic of the thread. Without this, the event loop would continue without a disk.
impl Drop for Worker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = self.reports.send(Err(WalError::Stopped));
        }
    }
}

struct Worker {
    queue: Receiver<JournalJob>,
    reports: UnboundedSender<Report>,
    sync_duration: Histogram,
}

impl Worker {
    fn run(self, mut journal: JournalWorker<StdDisk>) {
        // The error is reported before the journal's files are closed, which can take long on a
        // failing disk.
        if let Err(error) = self.work(&mut journal) {
            let _ = self.reports.send(Err(error));
        }
    }

    /// Works until the queue is closed and empty, or until the disk fails.
    fn work(&self, journal: &mut JournalWorker<StdDisk>) -> Result<(), WalError> {
        // Sending fails only if the event loop has ended.
        let report = &mut |input| drop(self.reports.send(Ok(input)));
        journal.report_space(report);
        let mut rested = Instant::now();
        loop {
            let waited = if journal.is_full() { rested.elapsed() } else { Duration::ZERO };
            let idle_timeout = journal.idle_timeout().unwrap_or(Duration::MAX);
            match self.queue.recv_timeout(idle_timeout.saturating_sub(waited)) {
                Ok(job) => {
                    journal.accept_job(job, report)?;
                    while let Ok(job) = self.queue.try_recv() {
                        journal.accept_job(job, report)?;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {
                    journal.do_idle_work()?;
                    rested = Instant::now();
                }
                Err(RecvTimeoutError::Disconnected) => return journal.close(),
            }
            let (begun, has_writes) = (Instant::now(), journal.has_writes());
            journal.flush(report)?;
            // If the disk is full, the writes wait and nothing was synced.
            if has_writes && !journal.has_writes() {
                self.sync_duration.observe(begun.elapsed().as_secs_f64());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::Metrics;
    use crate::raft::{
        ClusterId, DiskWrite, Entry, EntryId, HardState, NodeId, Payload, Term, WriteSeq,
    };
    use crate::wal;

    #[test]
    fn a_thread_that_panics_is_reported() {
        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(temp.path()).unwrap();
        let sizes = wal::Config::new(NodeId(1), ClusterId(1));
        let config = wal::Config { create: true, segment_bytes: 1 << 20, ..sizes };
        let (reports, mut heard) = tokio::sync::mpsc::unbounded_channel();
        let mut thread = DiskThread::new(reports, Metrics::default().sync);
        thread.start(Wal::open(disk, config).unwrap().0).unwrap();
        // An entry with a gap before it makes the journal panic.
        let entries = vec![Entry { id: EntryId::new(1, 5), payload: Payload::Noop }];
        let hard_state = HardState { term: Term(1), ..HardState::default() };
        thread.submit(JournalJob::Write(DiskWrite {
            seq: WriteSeq(1),
            hard_state,
            base: None,
            entries,
        }));
        thread.close();
        let mut said = std::iter::from_fn(|| heard.try_recv().ok());
        assert!(said.any(|report| report.is_err()));
    }
}
