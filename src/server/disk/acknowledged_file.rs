//! Stores the acknowledged indexes ([`AcknowledgedIndexes`]): the last entry that each member has acknowledged
//! as durable. They show when a member's disk was rolled back.
//!
//! The file has two slots of 4 KiB, which are overwritten in turn. So a write needs no space on a
//! full disk, and one that a power cut interrupts leaves the other slot. The intact slot with the
//! higher number counts:
//!
//! ```text
//! CRC-32 of the rest u32 | number u64 | acknowledged indexes, as between nodes | zeros
//! ```

use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Mutex, Once};

use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::replica::group::AcknowledgedIndexes;
use crate::replica::storage::backup::SEED;
use crate::util::encoding::{Reader, Wire};
use crate::wal::{Disk, DiskFile, StdDisk};

const NAME: &str = "acknowledged";

const SLOT_BYTES: usize = 4096;

/// Reads the acknowledged indexes in a data directory, and the number of their slot. Without an
/// intact slot they are empty, and the node learns them from its peers again.
pub fn load(dir: &Path) -> (u64, AcknowledgedIndexes) {
    let mut bytes = Vec::new();
    if let Ok(file) = std::fs::File::open(dir.join(NAME)) {
        // After an error, the bytes before it may still hold a slot.
        file.take(2 * SLOT_BYTES as u64).read_to_end(&mut bytes).ok();
    }

    let (slots, _) = bytes.as_chunks::<SLOT_BYTES>();
    let slots = slots.iter().filter_map(|slot| decode_slot(slot));
    slots.max_by_key(|&(number, _)| number).unwrap_or_default()
}

/// Returns the number and the content of a slot, if it is intact.
fn decode_slot(slot: &[u8]) -> Option<(u64, AcknowledgedIndexes)> {
    let (crc, body) = slot.split_at(4);
    if crc != crc32fast::hash(body).to_le_bytes() {
        return None;
    }
    Wire::decode(&mut Reader::new(body.to_vec().into())).ok()
}

/// Does what [`load`] does, unless the directory has a seed. The file then belongs to the old
/// member, and stays as it is in case the operator cancels the recovery.
pub(crate) fn load_own(dir: &Path) -> (u64, AcknowledgedIndexes) {
    if dir.join(SEED).exists() { Default::default() } else { load(dir) }
}

/// The file in which a running node stores the acknowledged indexes.
pub struct AcknowledgedFile {
    disk: StdDisk,
    /// The content of the newer slot. The lock is held during a write.
    saved: Mutex<(u64, AcknowledgedIndexes)>,
    /// Logs the first failure only.
    warning: Once,
}

impl AcknowledgedFile {
    /// Continues the file in `dir`, which is the directory of `disk`.
    pub fn new(dir: &Path, disk: StdDisk) -> Arc<Self> {
        Arc::new(Self { disk, saved: Mutex::new(load_own(dir)), warning: Once::new() })
    }

    /// Makes the acknowledged indexes durable. This blocks. After a failure, the next call tries
    /// again.
    pub fn save(&self, acknowledged: AcknowledgedIndexes) {
        let mut saved = self.saved.lock().expect("no write panics");
        let (number, previous) = &*saved;
        if acknowledged == *previous {
            return;
        }

        let is_first = *number == 0;
        let next = (number.wrapping_add(1), acknowledged);
        match self.write(&next, is_first) {
            Ok(()) => *saved = next,
            Err(error) => self.warning.call_once(|| {
                let path = self.disk.path(NAME);
                log::warn!("cannot write {path}, which helps to detect stale disks: {error}");
            }),
        }
    }

    fn write(&self, content: &(u64, AcknowledgedIndexes), is_first: bool) -> io::Result<()> {
        let mut body = content.encoded();
        body.resize(SLOT_BYTES - 4, 0);
        let slot = [&crc32fast::hash(&body).to_le_bytes(), &body[..]].concat();

        let file = self.disk.open(NAME).or_else(|_| self.disk.create(NAME))?;
        if is_first {
            // Both slots get their space now, so that later writes need none.
            file.write_at(0, &slot.repeat(2))?;
            file.sync_data()?;
            return self.disk.sync_dir();
        }

        let (number, _) = *content;
        file.write_at(number % 2 * SLOT_BYTES as u64, &slot)?;
        file.sync_data()
    }

    /// Stores the latest indexes that turns have handed over, for as long as the node runs.
    pub async fn run(self: Arc<Self>, mut latest: watch::Receiver<AcknowledgedIndexes>) {
        while latest.changed().await.is_ok() {
            let acknowledged = latest.borrow_and_update().clone();
            if !self.has(&acknowledged) {
                let file = Arc::clone(&self);
                spawn_blocking(move || file.save(acknowledged)).await.ok();
            }
        }
    }

    /// Whether these indexes are known to be stored. This doesn't wait for a write.
    fn has(&self, acknowledged: &AcknowledgedIndexes) -> bool {
        let Ok(saved) = self.saved.try_lock() else { return false };
        let (_, stored) = &*saved;
        stored == acknowledged
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{EntryId, NodeId};
    use crate::replica::group::{Acknowledged, Run};

    fn largest(index: u64) -> AcknowledgedIndexes {
        let acknowledged = Acknowledged { entry: EntryId::new(2, index), run: Run(3) };
        let nodes =
            (0..AcknowledgedIndexes::LIMIT as u128).map(|node| (NodeId(node), acknowledged));
        AcknowledgedIndexes { acknowledged: nodes.collect(), is_lost: index > 1 }
    }

    #[test]
    fn an_interrupted_write_leaves_the_previous_indexes() {
        let dir = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(&dir).unwrap();
        AcknowledgedFile::new(dir.path(), disk.clone()).save(AcknowledgedIndexes::default());
        assert!(!dir.path().join(NAME).exists(), "format 1 has nothing to store in the file");

        for index in 1..=4 {
            AcknowledgedFile::new(dir.path(), disk.clone()).save(largest(index));
            assert_eq!(load(dir.path()), (index, largest(index)));
        }

        for (at, left) in [(100, (3, largest(3))), (SLOT_BYTES + 100, Default::default())] {
            disk.open(NAME).unwrap().write_at(at as u64, b"?").unwrap();
            assert_eq!(load(dir.path()), left);
        }
    }
}
