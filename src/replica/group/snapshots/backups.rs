//! The backups that clients copy from this node.
//!
//! A backup is one of the node's snapshot files. It begins like a linearizable read, so the node
//! has applied every acknowledged write by then. If its newest snapshot is older, it takes another.
//! The client then reads the file at its own pace, so a slow client costs disk space but no memory.
//! If the node needs that space for its next snapshot, the backup fails.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::jobs::{SnapshotInfo, SnapshotJob};
use super::take::OwnSnapshots;
use super::window::TransferWindow;
use crate::raft::{Index, ReadId, Time};
use crate::replica::group::core::Core;
use crate::replica::group::outputs::Outputs;
use crate::replica::group::requests::pending::{NO_LEADER, PendingRequest};
use crate::replica::group::time::log_clock::Now;
use crate::request::{BackupChunk, BackupStep, ErrorKind, Reply, Request};

/// The maximum number of backups at once. Each may keep a deleted snapshot file on the disk.
const MAX_BACKUPS: usize = 4;

/// A backup ends if neither its client nor its snapshot advances for this long.
const IDLE_LIMIT: Duration = Duration::from_secs(600);

const NOT_BEGUN: &str =
    "this connection has no backup, or it made no progress for ten minutes: begin again";
const DISK_FULL: &str = "this node's disk has no room for a snapshot: back up from another node";
const DISK_HANGS: &str = "this node's disk hangs: back up from another node";

#[derive(Debug, Clone, Copy)]
enum BackupStage {
    /// The node waits until it has applied everything that was committed when the backup began.
    CatchingUp(ReadId),
    /// The backup needs a snapshot that covers this index.
    Preparing(Index),
    /// The client copies this snapshot.
    Copying(SnapshotInfo),
    /// The snapshot could not be taken. The client's next step gets this error.
    Failed(ErrorKind, &'static str),
}

#[derive(Debug)]
struct Backup {
    stage: BackupStage,
    /// The steps that have no reply yet, the oldest first.
    pending: VecDeque<PendingRequest>,
    advanced_at: Time,
}

impl Backup {
    fn copies_other_than(&self, snapshot: Option<SnapshotInfo>) -> bool {
        matches!(self.stage, BackupStage::Copying(file) if Some(file) != snapshot)
    }
}

impl Backup {
    /// Whether a step may begin now. Only reads may follow each other without a reply.
    fn takes(&self, step: BackupStep) -> bool {
        let is_read = matches!((self.stage, step), (BackupStage::Copying(_), BackupStep::Read(_)));
        let limit = if is_read { TransferWindow::MAX_CHUNKS as usize } else { 1 };
        self.pending.len() < limit
    }
}

/// The backups, by the connections of their clients.
#[derive(Debug, Default)]
pub struct Backups(BTreeMap<u64, Backup>);

impl Backups {
    /// The deadline of each step that has no reply yet.
    pub fn deadlines(&self) -> impl Iterator<Item = Time> {
        self.0.values().flat_map(|backup| &backup.pending).map(|step| step.deadline)
    }

    /// Whether a client waits for a step.
    pub fn are_reading(&self) -> bool {
        self.deadlines().next().is_some()
    }

    /// Starts a step of a client.
    pub fn submit(&mut self, core: &mut Core, now: Now, step: BackupStep, pending: PendingRequest) {
        let ticket = pending.ticket;
        let connection = ticket.connection;
        if self.0.get(&connection).is_some_and(|backup| !backup.takes(step)) {
            let reason = "wait for the reply to each step of a backup, or to every 16 reads";
            return core.refuse(ticket, ErrorKind::Invalid, reason);
        }
        if step == BackupStep::Begin {
            return self.begin(core, now.time, pending);
        }

        let Some(backup) = self.0.get_mut(&connection) else {
            return core.refuse(ticket, ErrorKind::Refused, NOT_BEGUN);
        };
        match (backup.stage, step) {
            (BackupStage::Failed(kind, reason), _) => core.refuse(ticket, kind, reason),
            (BackupStage::Copying(SnapshotInfo { last, .. }), BackupStep::Read(offset)) => {
                backup.pending.push_back(pending);
                core.outputs.effects.snapshots.push(SnapshotJob::ReadBackup {
                    connection,
                    last,
                    offset,
                });
            }
            // The snapshot isn't ready. An empty chunk makes the client ask again.
            (_, BackupStep::Read(_)) => core.reply(ticket, Reply::Backup(Box::default())),
            (BackupStage::Copying(SnapshotInfo { last, size_bytes }), BackupStep::Finish) => {
                log::info!("{}: backed up {size_bytes} bytes at {last}", core.config.name);
                // A shard that isn't added yet would bring the time of its empty backup along.
                let is_listed = core.fsm.shard_state().is_some_and(|own| own.is_listed());
                if is_listed || core.config.shard.is_none() {
                    core.counts.last_backup_ms = now.wall_ms;
                }
                core.reply(ticket, Reply::Done);
                self.end(&mut core.outputs, connection);
            }
            _ => core.refuse(ticket, ErrorKind::Refused, "the backup hasn't been read yet"),
        }
    }

    fn begin(&mut self, core: &mut Core, now: Time, pending: PendingRequest) {
        let ticket = pending.ticket;
        self.end(&mut core.outputs, ticket.connection);
        if self.0.len() >= MAX_BACKUPS {
            let reason = format!("this node serves {MAX_BACKUPS} backups already: retry later");
            return core.refuse(ticket, ErrorKind::Busy, &reason);
        }
        if !core.raft.journal_has_room() {
            return core.refuse(ticket, ErrorKind::DiskFull, DISK_FULL);
        }

        let stage = BackupStage::CatchingUp(core.raft.read());
        let pending = [pending].into();
        self.0.insert(ticket.connection, Backup { stage, pending, advanced_at: now });
    }

    /// Ends the backup of a connection, if it has one.
    pub fn end(&mut self, outputs: &mut Outputs, connection: u64) {
        if self.0.remove(&connection).is_some() {
            outputs.effects.snapshots.push(SnapshotJob::CloseBackup(connection));
        }
    }

    /// Moves each backup on, and asks for the snapshot that they need. The node has applied the
    /// read indexes up to `confirmed`.
    pub fn prepare_copies(
        &mut self,
        core: &mut Core,
        own: &mut OwnSnapshots,
        confirmed: Option<ReadId>,
    ) {
        let failure = own.failure.take();
        // The loop finds the index again that the next snapshot has to cover. 0 asks for none.
        own.backup_since = Index(0);

        for backup in self.0.values_mut() {
            if let BackupStage::CatchingUp(read) = backup.stage
                && Some(read) <= confirmed
                && let Some(PendingRequest { ticket, request, auth, .. }) =
                    backup.pending.pop_front()
            {
                // Like a read, a backup is checked against the permissions in the state that it
                // copies.
                match auth.check(core.users(), &request) {
                    Ok(()) => {
                        backup.stage = BackupStage::Preparing(core.applied.index);
                        core.reply(ticket, Reply::Done);
                    }
                    Err(denial) => {
                        backup.stage = BackupStage::Failed(ErrorKind::Refused, NOT_BEGUN);
                        core.reply(ticket, denial.into());
                    }
                }
            }

            let BackupStage::Preparing(since) = backup.stage else { continue };
            if let Some(newest) = own.newest
                && newest.last.index >= since
            {
                backup.stage = BackupStage::Copying(newest);
            } else if let Some(kind) = failure {
                let reason = if kind == ErrorKind::DiskFull { DISK_FULL } else { DISK_HANGS };
                backup.stage = BackupStage::Failed(kind, reason);
            } else {
                own.backup_since = own.backup_since.max(since);
            }
        }
    }

    /// Whether a backup copies another file than the `newest` snapshot.
    pub fn copy_older_files(&self, newest: Option<SnapshotInfo>) -> bool {
        self.0.values().any(|backup| backup.copies_other_than(newest))
    }

    /// Closes the files that are older than the `newest` snapshot, so that their space is freed.
    pub fn fail_copies_of_older_files(&mut self, core: &mut Core, newest: Option<SnapshotInfo>) {
        for (&connection, backup) in &mut self.0 {
            if !backup.copies_other_than(newest) {
                continue;
            }

            backup.stage = BackupStage::Failed(ErrorKind::DiskFull, DISK_FULL);
            core.outputs.effects.snapshots.push(SnapshotJob::CloseBackup(connection));
            for step in backup.pending.drain(..) {
                core.refuse(step.ticket, ErrorKind::DiskFull, DISK_FULL);
            }
        }
    }

    /// Passes a chunk on to its client. Without one, the file couldn't be read.
    pub fn on_read(
        &mut self,
        core: &mut Core,
        now: Time,
        connection: u64,
        offset: u64,
        bytes: Option<Bytes>,
    ) {
        let Some(backup) = self.0.get_mut(&connection) else { return };
        let BackupStage::Copying(SnapshotInfo { size_bytes, .. }) = backup.stage else { return };
        backup.advanced_at = now;

        let is_asked =
            |step: &mut PendingRequest| step.request == Request::Backup(BackupStep::Read(offset));
        let Some(PendingRequest { ticket, .. }) = backup.pending.pop_front_if(is_asked) else {
            return;
        };

        match bytes {
            Some(bytes) => {
                core.reply(ticket, Reply::Backup(Box::new(BackupChunk { size_bytes, bytes })));
            }
            None => {
                let reason =
                    "the snapshot was replaced or can't be read: retry, or ask another node";
                core.refuse(ticket, ErrorKind::Busy, reason);
            }
        }
    }

    /// Notes that the node has written a piece of a snapshot, which backups may wait for.
    pub fn on_piece_written(&mut self, now: Time) {
        for backup in self.0.values_mut() {
            if matches!(backup.stage, BackupStage::Preparing(_)) {
                backup.advanced_at = now;
            }
        }
    }

    /// Answers the steps that are late, and ends the backups that stand still.
    pub fn expire(&mut self, core: &mut Core, now: Time) {
        let mut ended = Vec::new();
        for (&connection, backup) in &mut self.0 {
            while let Some(late) = backup.pending.pop_front_if(|step| step.deadline <= now) {
                if let BackupStage::CatchingUp(_) = backup.stage {
                    core.refuse(late.ticket, ErrorKind::NoLeader, NO_LEADER);
                    ended.push(connection);
                } else {
                    // The disk is busy, so the client asks again.
                    core.reply(late.ticket, Reply::Backup(Box::default()));
                }
            }
            if backup.pending.is_empty() && now.since(backup.advanced_at) >= IDLE_LIMIT {
                ended.push(connection);
            }
        }

        for connection in ended {
            self.end(&mut core.outputs, connection);
        }
    }
}
