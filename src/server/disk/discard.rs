//! Frees the disk space of deleted files in small steps.
//!
//! While a file system frees a large file, it may block the fsync of every other file. On ext4, a
//! journal segment of 64 MB takes 30 to 120 ms, and all writes have to wait for that. In steps of 1
//! MiB, they wait a millisecond at a time.

use std::fs::File;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use crate::os;
use crate::server::system::platform;

/// Bytes that are freed in one step.
const STEP_BYTES: u64 = 1 << 20;

/// Pause between two steps. This frees some hundred megabytes per second.
const PAUSE: Duration = Duration::from_millis(1);

/// Maximum number of files in the queue. Further files are freed at once, because they occupy file
/// descriptors and disk space that may be needed.
const MAX_QUEUED: usize = 16;

/// A full disk waits for the next step at most this many pauses.
const MAX_AWAITED_PAUSES: u32 = 1000;

/// The bytes of deleted files that aren't freed yet.
static PENDING_BYTES: AtomicU64 = AtomicU64::new(0);

/// A deleted file, whose size counts as pending until it is dropped.
struct Deleted {
    file: File,
    bytes: u64,
}

impl Deleted {
    fn new(file: File) -> Self {
        let bytes = file.metadata().map_or(0, |file| file.len());
        PENDING_BYTES.fetch_add(bytes, SeqCst);
        Self { file, bytes }
    }

    /// Frees the file step by step, and returns whether that was possible. It isn't if another reader
    /// has the file open, or if the system can't tell. The whole file is then freed at once, when it is
    /// closed everywhere.
    fn free(&mut self) -> bool {
        let is_ours = os::is_open_here_only(&self.file);
        while is_ours && self.bytes > 0 {
            // This cuts at multiples of the step, so that no part of a block has to be rewritten.
            let rest_bytes = (self.bytes - 1) / STEP_BYTES * STEP_BYTES;
            if self.file.set_len(rest_bytes).is_err() {
                break;
            }
            PENDING_BYTES.fetch_sub(self.bytes - rest_bytes, SeqCst);
            self.bytes = rest_bytes;
            thread::sleep(PAUSE);
        }
        is_ours
    }
}

impl Drop for Deleted {
    fn drop(&mut self) {
        PENDING_BYTES.fetch_sub(self.bytes, SeqCst);
    }
}

/// Frees the space of a file that was deleted, in the background if possible.
pub fn discard(file: File) {
    static QUEUE: LazyLock<SyncSender<Deleted>> = LazyLock::new(|| {
        let (queue, files) = sync_channel::<Deleted>(MAX_QUEUED);
        let free_all = move || {
            for mut file in files {
                file.free();
            }
        };
        if let Err(error) = thread::Builder::new().name("discard".to_owned()).spawn(free_all) {
            log::warn!(
                "cannot start a thread ({error}), so deleted files are freed at once, which may delay writes"
            );
        }
        queue
    });

    // A file that doesn't fit into the queue is closed here, which frees it at once.
    let _ = QUEUE.try_send(Deleted::new(file));
}

/// Frees the space of a file that was deleted, on this thread. Returns whether it could do so in steps.
pub(super) fn free(file: File) -> bool {
    Deleted::new(file).free()
}

/// Waits until the next step has freed some space. Returns false if none is pending, or if it hangs.
pub(in crate::server) fn await_discarded() -> bool {
    let pending_bytes = PENDING_BYTES.load(SeqCst);
    if pending_bytes == 0 {
        return false;
    }

    for _ in 0..MAX_AWAITED_PAUSES {
        thread::sleep(PAUSE);
        if PENDING_BYTES.load(SeqCst) != pending_bytes {
            return true;
        }
    }
    false
}

/// The bytes that are free on the file system of a directory, or are about to be freed. Without the
/// latter, a node would seem to be low on space after each compaction.
pub(in crate::server) fn free_bytes(dir: &Path) -> Option<u64> {
    let pending_bytes = PENDING_BYTES.load(SeqCst);
    Some(platform::free_disk_bytes(dir)?.saturating_add(pending_bytes))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_that_is_open_elsewhere_is_not_freed() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("a");
        fs::write(&path, vec![7; 3 * STEP_BYTES as usize + 1]).unwrap();
        let [file, reader] = [0; 2].map(|_| File::options().write(true).open(&path).unwrap());
        let mut deleted = Deleted::new(file);
        assert!(!deleted.free());
        assert_eq!(reader.metadata().unwrap().len(), 3 * STEP_BYTES + 1);
        assert!(PENDING_BYTES.load(SeqCst) > 3 * STEP_BYTES);

        drop(reader);
        // Only some systems can tell whether another process or thread has a file open.
        let tells = os::is_open_here_only(&deleted.file);
        assert_eq!(deleted.free(), tells);
        assert_eq!(deleted.file.metadata().unwrap().len() == 0, tells);
        assert_eq!(deleted.bytes == 0, tells);
    }

    /// It may be closed by the code that deletes it, or later by a reader that still had it open.
    #[test]
    #[cfg(unix)]
    fn a_deleted_file_is_discarded_when_it_is_closed() {
        use crate::wal::{Disk, DiskFile, StdDisk};

        static DISCARDED: std::sync::Mutex<Vec<u64>> = std::sync::Mutex::new(Vec::new());
        let discard = |file: File| {
            DISCARDED.lock().unwrap().push(file.metadata().unwrap().len() / 4096);
        };
        let temp = tempfile::tempdir().unwrap();
        let calls = crate::wal::SystemCalls { discard, ..platform::file_calls() };
        let disk = StdDisk::open_with(temp.path(), calls).unwrap();

        let sector = [1; crate::wal::SECTOR_BYTES];
        for (name, sectors) in [("a", 1), ("b", 2)] {
            let file = disk.create(name).unwrap();
            for i in 0..sectors {
                file.write_uncached_at(i * 4096, &sector).unwrap();
            }
        }

        let reader = disk.open("a").unwrap();
        disk.remove("a").unwrap();
        disk.remove("b").unwrap();
        assert_eq!(*DISCARDED.lock().unwrap(), [1, 2]);

        reader.write_uncached_at(0, &sector).unwrap();
        drop(reader);
        assert_eq!(*DISCARDED.lock().unwrap(), [1, 2, 1]);
    }
}
