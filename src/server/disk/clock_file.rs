//! Stores log time together with the readings of the machine's clocks.
//!
//! ```text
//! CRC-32 of the rest u32 | log time u64 | offset i64 | wall clock u64 | boot id u128 | boot clock u64
//! ```
//!
//! Times are in milliseconds. No write waits for a sync, and a damaged file counts as absent: an
//! older note is nearly as good, and without one the node goes by its wall clock.

use std::io::{self, Read};
use std::path::Path;

use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::replica::group::ClockNote;
use crate::util::encoding::{Reader, Wire};
use crate::wal::{Disk, DiskFile, StdDisk};

/// The name of the file.
pub(crate) const NAME: &str = "log-time";

/// Reads the note in a data directory, if it has an intact one.
pub fn load(dir: &Path) -> Option<ClockNote> {
    let mut bytes = Vec::new();
    std::fs::File::open(dir.join(NAME)).ok()?.take(1024).read_to_end(&mut bytes).ok()?;

    // Encoding the note again checks the checksum and the length.
    let note = ClockNote::decode(&mut Reader::new(bytes.get(4..)?.to_vec().into())).ok()?;
    (encode(&note) == bytes).then_some(note)
}

fn encode(note: &ClockNote) -> Vec<u8> {
    let body = note.encoded();
    [&crc32fast::hash(&body).to_le_bytes(), &body[..]].concat()
}

/// Writes in place, which needs no space on a full disk.
fn save(disk: &StdDisk, note: &ClockNote) -> io::Result<()> {
    disk.open(NAME).or_else(|_| disk.create(NAME))?.write_at(0, &encode(note))
}

/// Stores the latest note that turns have handed over, for as long as the node runs.
pub async fn run(disk: StdDisk, mut latest: watch::Receiver<Option<ClockNote>>) {
    while latest.changed().await.is_ok() {
        let Some(note) = *latest.borrow_and_update() else { continue };
        let disk = disk.clone();
        if let Ok(Err(error)) = spawn_blocking(move || save(&disk, &note)).await {
            log::debug!("cannot write {NAME}: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_note_counts_as_absent() {
        let dir = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(&dir).unwrap();
        assert_eq!(load(dir.path()), None);
        let note = ClockNote { log_ms: 1, offset_ms: -2, wall_ms: 3, boot: 4, boot_ms: 5 };
        for at in 0..encode(&note).len() as u64 {
            save(&disk, &note).unwrap();
            assert_eq!(load(dir.path()), Some(note));
            disk.open(NAME).unwrap().write_at(at, b"?").unwrap();
            assert_eq!(load(dir.path()), None, "byte {at}");
        }
    }
}
