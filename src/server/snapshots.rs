//! The snapshot thread. It reads and writes snapshot files, so that neither the event loop nor the
//! journal has to wait for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use tokio::sync::mpsc::UnboundedSender;

use super::disk::Report;
use crate::group::{Input, SnapshotJob};
use crate::raft::ClusterId;
use crate::storage::SnapshotWorker;
use crate::wal::StdDisk;

/// The event loop's handle of the snapshot thread.
pub struct SnapshotThread {
    jobs: Option<Sender<SnapshotJob>>,
    closing: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl SnapshotThread {
    /// Starts the thread.
    pub fn start(
        disk: StdDisk,
        cluster: ClusterId,
        reports: UnboundedSender<Report>,
    ) -> std::io::Result<Self> {
        let (jobs, queue) = channel();
        let closing = Arc::new(AtomicBool::new(false));
        let worker = SnapshotWorker::new(disk, cluster);
        let stop = Arc::clone(&closing);
        let thread = std::thread::Builder::new()
            .name("snapshots".into())
            .spawn(move || run(worker, queue, &stop, &reports))?;
        Ok(Self { jobs: Some(jobs), closing, thread: Some(thread) })
    }

    /// Queues a job.
    pub fn submit(&self, job: SnapshotJob) {
        if let Some(jobs) = &self.jobs {
            // Sending fails only if the thread has ended, and then it has reported the reason.
            let _ = jobs.send(job);
        }
    }

    /// Ends the thread after its current job, without the queued ones. An unfinished file has a
    /// temporary name, and the next start removes it.
    pub fn close(mut self) {
        self.closing.store(true, Ordering::Relaxed);
        self.jobs = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            log::error!("the snapshot thread has panicked");
        }
    }
}

fn run(
    mut worker: SnapshotWorker<StdDisk>,
    queue: Receiver<SnapshotJob>,
    closing: &AtomicBool,
    reports: &UnboundedSender<Report>,
) {
    // Sending fails only if the event loop has ended.
    let send = |report| drop(reports.send(report));
    for job in queue {
        if closing.load(Ordering::Relaxed) {
            return;
        }
        let done = worker.run_job(job, &mut |report| send(Ok(Input::Snapshot(report))));
        if let Err(error) = done {
            return send(Err(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::{Fsm, Limits};
    use crate::raft::{EntryId, Index, Membership, NodeId, SnapshotMeta};
    use crate::wal::{Disk, snapshot_file};

    #[test]
    fn closing_does_not_wait_for_the_rest_of_a_snapshot() {
        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(temp.path()).unwrap();
        let (reports, mut heard) = tokio::sync::mpsc::unbounded_channel();
        let start = || SnapshotThread::start(disk.clone(), ClusterId(1), reports.clone()).unwrap();
        let thread = start();
        let closing = Arc::clone(&thread.closing);
        thread.close();
        assert!(closing.load(Ordering::Relaxed));
        let thread = start();
        let mut fsm = Fsm::new(Limits::default());
        let head = Box::new(fsm.begin_snapshot());
        let last = EntryId::new(1, 7);
        let meta = SnapshotMeta { last, membership: Membership::default() };
        thread.submit(SnapshotJob::Begin { meta, head });
        thread.submit(SnapshotJob::Read { to: NodeId(2), last, offset: 0 });
        // The thread has begun the snapshot and waits for the next job.
        assert!(matches!(heard.blocking_recv(), Some(Ok(_))));
        thread.closing.store(true, Ordering::Relaxed);
        thread.submit(SnapshotJob::Finish(Index(7)));
        thread.close();
        let names: Vec<_> =
            disk.list().unwrap().into_iter().filter(|name| name != "lock").collect();
        assert_eq!(names, [format!("{}-own.tmp", snapshot_file::name(last))]);
    }
}
