//! The journal of this node, and the threads that work on its files.
//!
//! A node that is started to join a cluster has an identity, but no journal yet. The first member
//! that connects and addresses the node by this identity tells it the cluster. The node saves that
//! durably (see [`storage::adopt`]) before it accepts any message of the member.

use std::cell::RefCell;
use std::io;

use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::mpsc::UnboundedSender;

use super::disk::{DiskThread, Report};
use super::snapshots::SnapshotThread;
use crate::group::SnapshotJob;
use crate::raft::ClusterId;
use crate::storage::{self, JournalJob};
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

impl Unjoined {
    fn adopt(mut self, cluster: ClusterId) -> Result<Wal<StdDisk>, WalError> {
        let segment_bytes = self.segment_bytes;
        let config = wal::Config { segment_bytes, ..wal::Config::new(self.identity.node, cluster) };
        storage::adopt(&self.disk, &mut self.identity, cluster, config)
    }
}

/// The disk thread and the snapshot thread, or what is needed to start them.
pub struct Journal {
    disk: RefCell<DiskThread>,
    snapshots: RefCell<Option<SnapshotThread>>,
    reports: UnboundedSender<Report>,
    unjoined: RefCell<Option<Unjoined>>,
}

impl Journal {
    /// Prepares the threads, without starting them. They will send their reports to `reports`, and
    /// record in `sync_duration` how long each batch took.
    pub fn new(
        unjoined: Option<Unjoined>,
        reports: UnboundedSender<Report>,
        sync_duration: Histogram,
    ) -> Self {
        Self {
            disk: RefCell::new(DiskThread::new(reports.clone(), sync_duration)),
            snapshots: RefCell::new(None),
            reports,
            unjoined: RefCell::new(unjoined),
        }
    }

    /// Starts the threads. This may happen only once.
    pub fn start(&self, wal: Wal<StdDisk>) -> io::Result<()> {
        let (disk, cluster) = (wal.disk().clone(), wal.cluster());
        let snapshots = SnapshotThread::start(disk, cluster, self.reports.clone())?;
        self.snapshots.replace(Some(snapshots));
        self.disk.borrow_mut().start(wal)
    }

    /// Binds this node to `cluster` for good and starts the threads. Returns false if the node has
    /// a cluster already, or if this fails. After a failure, the threads' reports say why, and the
    /// process ends.
    pub fn adopt(&self, cluster: ClusterId) -> bool {
        let Some(unjoined) = self.unjoined.borrow_mut().take() else { return false };
        let start = |wal| {
            let (what, file) = ("start a thread", "journal".to_owned());
            self.start(wal).map_err(|source| WalError::Io { what, file, source })
        };
        let Err(error) = unjoined.adopt(cluster).and_then(start) else { return true };
        // Sending fails only if the event loop has ended.
        let _ = self.reports.send(Err(error));
        false
    }

    /// Queues a job for the journal. Without a cluster, it waits until there is one.
    pub fn submit(&self, job: JournalJob) {
        self.disk.borrow().submit(job);
    }

    /// Queues a job for snapshot files. Without a cluster, there are none.
    pub fn submit_snapshot(&self, job: SnapshotJob) {
        if let Some(thread) = &*self.snapshots.borrow() {
            thread.submit(job);
        }
    }

    /// Ends the threads. The disk thread finishes its queued jobs first, the snapshot thread only
    /// its current one.
    pub fn close(&self) {
        if let Some(thread) = self.snapshots.take() {
            thread.close();
        }
        self.disk.borrow_mut().close();
    }
}
