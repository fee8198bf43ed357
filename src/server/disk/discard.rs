//! Frees the disk space of deleted files in small steps.
//!
//! While a file system frees a large file, it may block the fsync of every other file. On ext4, a
//! journal segment of 64 MB takes 30 to 120 ms, and all writes have to wait for that. In steps of 1
//! MiB, they wait a millisecond at a time.

use std::fs::File;
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use crate::server::system::os;

/// Bytes that are freed in one step.
const STEP_BYTES: u64 = 1 << 20;

/// Pause between two steps. This frees some hundred megabytes per second.
const PAUSE: Duration = Duration::from_millis(1);

/// Maximum number of files in the queue. Further files are freed at once, because they occupy file
/// descriptors and disk space that may be needed.
const MAX_QUEUED: usize = 16;

/// Frees the space of a file that was deleted, in the background if possible.
pub fn discard(file: File) {
    static QUEUE: LazyLock<SyncSender<File>> = LazyLock::new(|| {
        let (queue, files) = sync_channel::<File>(MAX_QUEUED);
        let free_all = move || {
            for file in files {
                free(&file);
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
    let _ = QUEUE.try_send(file);
}

/// Frees a file step by step; closing it frees the last step. If another reader has the file open,
/// or if the system can't tell, this does nothing and returns false. The whole file is then freed
/// at once, when it is closed everywhere.
pub(super) fn free(file: &File) -> bool {
    let is_ours = os::is_open_here_only(file);
    let mut bytes = file.metadata().map_or(0, |file| file.len());
    while is_ours && bytes > STEP_BYTES {
        // This cuts at multiples of the step, so that no part of a block has to be rewritten.
        bytes = (bytes - 1) / STEP_BYTES * STEP_BYTES;
        if file.set_len(bytes).is_err() {
            break;
        }
        thread::sleep(PAUSE);
    }
    is_ours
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
        assert!(!free(&file));
        assert_eq!(reader.metadata().unwrap().len(), 3 * STEP_BYTES + 1);

        drop(reader);
        // Only some systems can tell whether another process or thread has a file open.
        let tells = os::is_open_here_only(&file);
        assert_eq!(free(&file), tells);
        assert_eq!(file.metadata().unwrap().len() == STEP_BYTES, tells);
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
        let calls = crate::wal::SystemCalls { discard, ..os::file_calls() };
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
