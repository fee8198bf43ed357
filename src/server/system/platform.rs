//! The operating system in the server's terms: its time, its random numbers and the journal's calls.
//!
//! This file is the same for all systems. It builds on [`crate::os`], which has the calls that differ.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rand::TryRng;
use rand::rngs::SysRng;

use crate::fsm::data::heap::BLOCK_BYTES;
use crate::os;
use crate::raft::{ReadMode, Time};
use crate::replica::group::Now;
use crate::wal::SystemCalls;

/// Reads the monotonic clock and the wall clock.
pub fn now() -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let wall_ms = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
    Now { time: Time::from_micros(os::monotonic_micros()), wall_ms }
}

/// Returns the read mode that is safe on this system, given the one that the operator wants.
pub(crate) fn safe_read_mode(wanted: ReadMode) -> ReadMode {
    read_mode_with(wanted, os::CLOCK_COUNTS_SLEEP)
}

/// If the monotonic clock stopped while the machine was suspended, a leader that wakes up would rely
/// on a lease that has expired in the meantime.
fn read_mode_with(wanted: ReadMode, clock_counts_sleep: bool) -> ReadMode {
    if wanted == ReadMode::Lease && !clock_counts_sleep {
        log::info!("using --read-mode read-index, because this system's clock may stop in sleep");
        return ReadMode::ReadIndex;
    }
    wanted
}

/// Warns about each statistic that the system doesn't provide. A node works without them.
pub(crate) fn warn_about_missing_statistics(data_dir: &Path) {
    if os::total_memory_bytes().is_none() {
        log::warn!("the system doesn't tell the size of its memory, so this node assumes 2 GiB");
    }
    if os::resident_bytes().is_none() {
        log::warn!("the system doesn't tell the memory of this process, so the metrics show 0");
    }
    if os::disk_space(data_dir).is_none() {
        log::warn!("the system doesn't tell the free disk space: watch it with another tool");
    }
}

/// Returns random bits for identities and seeds.
pub fn random_u128() -> u128 {
    let word = || SysRng.try_next_u64().expect("the system provides random numbers");
    u128::from(word()) << 64 | u128::from(word())
}

/// Random bytes from the system, for a key.
pub fn random_key() -> [u8; 32] {
    let mut key = [0; 32];
    SysRng.try_fill_bytes(&mut key).expect("the system provides random numbers");
    key
}

/// Makes the allocator return the memory blocks of the data set to the system as soon as they are
/// freed. This has to be called before the process starts other threads.
pub fn return_freed_blocks() {
    os::return_blocks_at_once(BLOCK_BYTES);
}

/// Makes the allocator sort and merge the small pieces that were freed since the last call. glibc
/// puts that off until a larger piece is requested, and then takes up to 4 ms at once. This is for
/// work that takes many turns, such as a long `DEL`, which may free memory and request none.
pub fn sort_freed_memory() {
    std::hint::black_box(Vec::<u8>::with_capacity(4096));
}

/// The machine's memory in bytes, or 2 GiB if the system doesn't tell.
pub fn machine_memory_bytes() -> u64 {
    os::total_memory_bytes().unwrap_or(2 << 30)
}

/// The bytes that this user may still write to the file system of a path.
pub(crate) fn free_disk_bytes(path: &Path) -> Option<u64> {
    os::disk_space(path).filter(|space| space.size_bytes > 0).map(|space| space.free_bytes)
}

/// Runs both functions at the same time, the first one on another thread.
fn in_parallel(aside: &mut (dyn FnMut() + Send), here: &mut dyn FnMut()) {
    std::thread::scope(|scope| {
        scope.spawn(aside);
        here();
    });
}

/// The system calls for files of the journal.
pub fn file_calls() -> SystemCalls {
    SystemCalls {
        open_direct: os::open_direct,
        overwrite_in_place: os::overwrite_in_place,
        reserve: os::reserve,
        zeros_from: os::zeros_from,
        in_parallel,
        ..SystemCalls::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::{Disk, DiskFile, SECTOR_BYTES, StdDisk};

    #[test]
    fn reserved_space_reads_as_zeros() {
        let temp = tempfile::tempdir().unwrap();
        let file = StdDisk::open_with(temp.path(), file_calls()).unwrap().create("a").unwrap();
        file.write_at(0, &[1; 10]).unwrap();
        // Some file systems can't reserve space, which is no error.
        if file.reserve(10, 5000).unwrap() {
            let mut bytes = vec![1; 5000];
            file.read_at(10, &mut bytes).unwrap();
            assert!(file.size().unwrap() == 5010 && bytes.iter().all(|&byte| byte == 0));
        }
    }

    #[test]
    fn the_zeros_at_the_end_begin_behind_the_last_write() {
        let temp = tempfile::tempdir().unwrap();
        let file = StdDisk::open_with(temp.path(), file_calls()).unwrap().create("a").unwrap();
        file.reserve(0, 8 << 20).unwrap();
        for at in [0, 1 << 20, 3 << 20] {
            file.write_uncached_at(at, &[1; SECTOR_BYTES]).unwrap();
            file.write_at(at + 100_000, &[1]).unwrap();
            assert!(file.zeros_from().is_none_or(|zeros| zeros > at + 100_000), "{at}");
        }
    }

    #[test]
    fn two_functions_run_in_parallel() {
        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open_with(temp.path(), file_calls()).unwrap();
        // Each function waits for the other one.
        let barrier = std::sync::Barrier::new(2);
        let (aside, here) = disk.in_parallel(|| barrier.wait(), || barrier.wait());
        assert_ne!(aside.is_leader(), here.is_leader());
    }

    /// Cached and uncached writes can be mixed, even after the file was renamed.
    #[test]
    fn cached_and_uncached_writes_go_to_the_same_file() {
        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open_with(temp.path(), file_calls()).unwrap();
        let file = disk.create("a.tmp").unwrap();
        disk.rename("a.tmp", "a").unwrap();

        let mut expected = vec![0; 8 * SECTOR_BYTES];
        for round in 1..=20 {
            let sector = round * 5 % 7;
            let byte = round as u8;
            let span = sector * SECTOR_BYTES..(sector + 2) * SECTOR_BYTES;
            expected[span.clone()].fill(byte);
            file.write_uncached_at(span.start as u64, &expected[span]).unwrap();

            let at = round * 3001 % expected.len();
            expected[at] = !byte;
            file.write_at(at as u64, &[!byte]).unwrap();
            file.write_uncached_at(at as u64, &[!byte]).unwrap();
            if round % 3 == 0 {
                file.sync_data().unwrap();
            }

            let mut found = vec![0; file.size().unwrap() as usize];
            disk.open("a").unwrap().read_at(0, &mut found).unwrap();
            assert!(found == expected[..found.len()], "round {round}");
        }
        assert_eq!(disk.list().unwrap().len(), 2);
    }

    #[test]
    fn a_lease_needs_a_clock_that_counts_sleep() {
        assert_eq!(read_mode_with(ReadMode::Lease, true), ReadMode::Lease);
        assert_eq!(read_mode_with(ReadMode::Lease, false), ReadMode::ReadIndex);
        assert_eq!(read_mode_with(ReadMode::ReadIndex, true), ReadMode::ReadIndex);
    }
}
