//! Stores log time together with the readings of the machine's clocks, and tells the group
//! whether the kernel considers the wall clock synchronised.
//!
//! ```text
//! CRC-32 of the rest u32 | log time u64 | offset i64 | wall clock u64 | boot id u128 | boot clock u64
//! ```
//!
//! Times are in milliseconds. No write waits for a sync, and a damaged file counts as absent: an
//! older note is nearly as good, and without one the node goes by its wall clock.

use std::cell::RefCell;
use std::io::{self, Read};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::os;
use crate::replica::group::{ClockNote, Input};
use crate::replica::router::Router;
use crate::server::queues::inbox::Inbox;
use crate::server::system::platform;
use crate::util::encoding::{Reader, Wire};
use crate::wal::{Disk, DiskFile, StdDisk};

/// The name of the file.
pub(crate) const NAME: &str = "log-time";

/// The time between two looks at the group. The first note is written at the first chance.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The time between two notes.
const INTERVAL: Duration = Duration::from_secs(5);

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

/// Runs for as long as the node does.
pub async fn run(disk: StdDisk, router: Rc<RefCell<Router>>, inbox: Rc<Inbox>) {
    let mut was_synchronised = true;
    loop {
        let is_synchronised = os::is_clock_synchronised();
        if is_synchronised != was_synchronised {
            was_synchronised = is_synchronised;
            inbox.submit(Input::ClockSynchronised(is_synchronised));
        }

        let Some(note) = router.borrow().group().clock_note(platform::now()) else {
            sleep(LOOK_AGAIN).await;
            continue;
        };
        let disk = disk.clone();
        if let Ok(Err(error)) = spawn_blocking(move || save(&disk, &note)).await {
            log::debug!("cannot write {NAME}: {error}");
        }
        sleep(INTERVAL).await;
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
