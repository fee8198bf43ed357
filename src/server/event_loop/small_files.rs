//! Hands the small files that a turn wants written to the tasks that write them.
//!
//! Each file has one task, which takes only the latest content. So writes keep their order, and
//! none pile up behind a disk that hangs.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::spawn_local;

use crate::replica::group::{AcknowledgedIndexes, ClockNote, Effects, Group, KeyFileUpdate};
use crate::server::disk::acknowledged_file::AcknowledgedFile;
use crate::server::disk::clock_file;
use crate::server::disk::start_record::RecordFile;
use crate::server::peers::Peers;
use crate::server::peers::auth::key_rotation;
use crate::wal::StdDisk;

/// The writers of the files.
pub(super) struct SmallFiles {
    acknowledged_file: Arc<AcknowledgedFile>,
    acknowledged: watch::Sender<AcknowledgedIndexes>,
    clock_note: watch::Sender<Option<ClockNote>>,
    key_file: watch::Sender<KeyFileUpdate>,
    /// The record of a node that is started like Redis.
    record_file: Option<Rc<RecordFile>>,
}

impl SmallFiles {
    /// Starts the tasks. `dir` is the directory of `disk`.
    pub fn start(
        dir: &Path,
        disk: StdDisk,
        peers: Rc<Peers>,
        record_file: Option<Rc<RecordFile>>,
    ) -> Self {
        let acknowledged_file = AcknowledgedFile::new(dir, disk.clone());
        let acknowledged = watch::Sender::default();
        spawn_local(Arc::clone(&acknowledged_file).run(acknowledged.subscribe()));

        let clock_note = watch::Sender::default();
        spawn_local(clock_file::run(disk, clock_note.subscribe()));

        let key_file = watch::Sender::default();
        spawn_local(key_rotation::run(peers, key_file.subscribe()));

        Self { acknowledged_file, acknowledged, clock_note, key_file, record_file }
    }

    /// Takes the files from the effects of a turn, and begins to write them.
    pub fn write(&self, effects: &mut Effects) {
        if let Some(acknowledged) = effects.acknowledged_indexes.take() {
            self.acknowledged.send_replace(*acknowledged);
        }
        if let Some(note) = effects.clock_note.take() {
            self.clock_note.send_replace(Some(*note));
        }
        if let Some(update) = effects.key_file.take() {
            self.key_file.send_replace(*update);
        }
        if let (Some(file), Some(record)) = (&self.record_file, effects.password_record.take()) {
            file.update(|stored| stored.passwords = record);
        }
    }

    /// Stores the last acknowledged indexes of a node that stops, and closes its record. This blocks.
    pub fn close(&self, group: &Group) {
        self.acknowledged_file.save(group.acknowledged_indexes().clone());
        if let Some(file) = &self.record_file {
            file.close();
        }
    }
}
