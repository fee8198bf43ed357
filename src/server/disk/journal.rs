//! The journal (write-ahead log) of this node, and the threads that work on its files.
//!
//! A node that is started to join a cluster has an identity, but no journal yet. The first member
//! that connects and addresses the node by this identity tells it the cluster. The node saves that
//! durably (see [`storage::adopt`]) before it accepts any message of the member.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{Builder, JoinHandle};

use prometheus_client::metrics::histogram::Histogram;

use super::workers::{DiskThread, run_snapshot_jobs};
use crate::raft::ClusterId;
use crate::replica::group::{Input, SnapshotJob, Work};
use crate::replica::storage::{self, JournalJob, JournalWorker, SnapshotWorker};
use crate::server::queues::disk_reports::Reports;
use crate::wal::{self, Identity, StdDisk, Wal, WalError};

/// A data directory whose node hasn't joined a cluster yet.
pub struct Unjoined {
    /// The data directory.
    pub disk: StdDisk,
    /// The identity of the node.
    pub identity: Identity,
    /// The size of a journal segment.
    pub segment_bytes: u64,
}

/// The settings for the journal of a node in `cluster`.
pub fn wal_config(identity: &Identity, cluster: ClusterId, segment_bytes: u64) -> wal::Config {
    wal::Config { segment_bytes, ..wal::Config::new(identity.node, cluster) }
}

/// The disk thread and the snapshot thread, or what is needed to start them.
pub struct Journal {
    /// The queues to the threads, until they are closed. Sending fails only if a thread has exited,
    /// and then it has reported the reason.
    queues: RefCell<Option<(Sender<JournalJob>, Sender<SnapshotJob>)>>,
    /// The other ends of the queues, until the threads start.
    unstarted: RefCell<Option<(DiskThread, Receiver<SnapshotJob>)>>,
    threads: RefCell<Vec<JoinHandle<()>>>,
    /// The queues to the workers for long queries and long entries, once they have started.
    workers: RefCell<Vec<Sender<Work>>>,
    is_closing: Arc<AtomicBool>,
    reports: Reports,
    unjoined: RefCell<Option<Unjoined>>,
}

impl Journal {
    /// Prepares the threads, without starting them. They will send their reports to `reports`, and
    /// record in `sync_duration` how long each batch took.
    pub fn new(unjoined: Option<Unjoined>, reports: Reports, sync_duration: Histogram) -> Self {
        let (jobs, queue) = channel();
        let (snapshot_jobs, snapshot_queue) = channel();
        let disk = DiskThread { queue, reports: reports.clone(), sync_duration };
        Self {
            queues: RefCell::new(Some((jobs, snapshot_jobs))),
            unstarted: RefCell::new(Some((disk, snapshot_queue))),
            threads: RefCell::default(),
            workers: RefCell::default(),
            is_closing: Arc::default(),
            reports,
            unjoined: RefCell::new(unjoined),
        }
    }

    /// Starts the threads. This may happen only once.
    pub fn start(&self, wal: Wal<StdDisk>) -> io::Result<()> {
        let (disk, queue) = self.unstarted.take().expect("the write-ahead log is started once");
        let worker = SnapshotWorker::new(wal.disk().clone(), wal.cluster());
        let is_closing = Arc::clone(&self.is_closing);
        let reports = self.reports.clone();
        let snapshots = move || run_snapshot_jobs(worker, &queue, &is_closing, &reports);
        self.threads.replace(vec![
            Builder::new().name("snapshots".into()).spawn(snapshots)?,
            Builder::new().name("disk".into()).spawn(|| disk.run(JournalWorker::new(wal)))?,
        ]);

        // These touch no file, so no stop has to wait for them.
        for name in ["long queries", "long entries"] {
            let (jobs, queue) = channel::<Work>();
            let reports = self.reports.clone();
            Builder::new().name(name.into()).spawn(move || {
                for work in queue {
                    reports.send(Ok(Input::Worked(work.run())));
                }
            })?;
            self.workers.borrow_mut().push(jobs);
        }
        Ok(())
    }

    /// Binds this node to `cluster` permanently and starts the threads. Returns whether it has.
    pub fn adopt(&self, cluster: ClusterId) -> bool {
        let adopt = |Unjoined { disk, mut identity, segment_bytes }| {
            let config = wal_config(&identity, cluster, segment_bytes);
            Ok((storage::adopt(&disk, &mut identity, cluster, config)?, ()))
        };
        self.begin(adopt).is_some()
    }

    /// Lets `create` make the first journal of this node, and starts the threads. Returns `None` if
    /// the node has a cluster already, or if this fails. After a failure, the threads' reports say
    /// why, and the process exits.
    pub fn begin<T>(
        &self,
        create: impl FnOnce(Unjoined) -> Result<(Wal<StdDisk>, T), WalError>,
    ) -> Option<T> {
        let unjoined = self.unjoined.take()?;
        let started = create(unjoined).and_then(|(wal, result)| {
            self.start(wal).map_err(|source| WalError::Io {
                what: "start a thread",
                file: "write-ahead log".to_owned(),
                source,
            })?;
            Ok(result)
        });

        match started {
            Ok(result) => Some(result),
            Err(error) => {
                self.reports.send(Err(error));
                None
            }
        }
    }

    /// Queues a job for the journal. Without a cluster, it waits until there is one.
    pub fn submit(&self, job: JournalJob) {
        if let Some((jobs, _)) = &*self.queues.borrow() {
            let _ = jobs.send(job);
        }
    }

    /// Queues a job for snapshot files. Without a cluster, there are none.
    pub fn submit_snapshot(&self, job: SnapshotJob) {
        if let Some((_, jobs)) = &*self.queues.borrow() {
            let _ = jobs.send(job);
        }
    }

    /// Queues the job of a long call. Without a cluster, there are none.
    pub fn submit_work(&self, work: Work) {
        if let Some(jobs) = self.workers.borrow().get(usize::from(work.is_entry())) {
            let _ = jobs.send(work);
        }
    }

    /// Stops the threads. The disk thread finishes its queued jobs and syncs its mark. The snapshot
    /// thread finishes only its current job: the next start removes an unfinished file.
    pub fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
        self.queues.take();
        for thread in self.threads.take() {
            let name = thread.thread().name().unwrap_or_default().to_owned();
            if thread.join().is_err() {
                log::error!("the {name} thread has panicked; the node stops");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::{Fsm, Limits};
    use crate::raft::{
        DiskWrite, Entry, EntryId, HardState, Index, Membership, NodeId, Payload, SnapshotMeta,
        Term, WriteSeq,
    };
    use crate::replica::group::Input;
    use crate::server::frontend::Durations;
    use crate::wal::{Disk, snapshot_file};

    fn start() -> (tempfile::TempDir, StdDisk, Journal, Reports) {
        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(temp.path()).unwrap();
        let sizes = wal::Config::new(NodeId(1), ClusterId(1));
        let config = wal::Config { create: true, segment_bytes: 1 << 20, ..sizes };
        let reports = Reports::default();
        let journal = Journal::new(None, reports.clone(), Durations::default().sync);
        journal.start(Wal::open(disk.clone(), config).unwrap().0).unwrap();
        (temp, disk, journal, reports)
    }

    #[test]
    fn a_thread_that_panics_is_reported() {
        let (_temp, _, journal, reports) = start();
        // An entry with a gap before it makes the journal panic.
        let entries = vec![Entry { id: EntryId::new(1, 5), payload: Payload::Noop }];
        let hard_state = HardState { term: Term(1), ..HardState::default() };
        journal.submit(JournalJob::Write(DiskWrite {
            seq: WriteSeq(1),
            hard_state,
            base: None,
            entries,
        }));
        journal.close();
        assert!(reports.take().iter().any(Result::is_err));
    }

    #[test]
    fn closing_does_not_wait_for_the_rest_of_a_snapshot() {
        let (_temp, _, journal, _) = start();
        journal.close();
        assert!(journal.is_closing.load(Ordering::Relaxed));

        let (_temp, disk, journal, reports) = start();
        let mut fsm = Fsm::new(Limits::default());
        let head = Box::new(fsm.begin_snapshot());
        let last = EntryId::new(1, 7);
        let meta = SnapshotMeta { last, membership: Membership::default() };
        journal.submit_snapshot(SnapshotJob::Begin { meta, head });
        journal.submit_snapshot(SnapshotJob::Read { to: NodeId(2), last, offset: 0 });

        // The thread has begun the snapshot and waits for the next job.
        while !reports.take().iter().any(|report| matches!(report, Ok(Input::Snapshot(_)))) {
            std::thread::yield_now();
        }
        journal.is_closing.store(true, Ordering::Relaxed);
        journal.submit_snapshot(SnapshotJob::Finish(Index(7)));
        journal.close();

        let names: Vec<_> =
            disk.list().unwrap().into_iter().filter(|name| name.starts_with("snap")).collect();
        assert_eq!(names, [format!("{}-own.tmp", snapshot_file::name(last))]);
    }
}
