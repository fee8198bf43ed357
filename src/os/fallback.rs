//! The fallbacks for an operating system that lacks a call, or that raftcache doesn't know.
//!
//! Each answer is the cautious one: the clock may stop, the wall clock may be wrong, and another
//! process may have the file open.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use socket2::SockRef;

use super::DiskSpace;

pub const CLOCK_COUNTS_SLEEP: bool = false;

pub const LIST_LISTENERS: &str = "netstat -an";

/// Does nothing, because an accepted socket has all keepalive settings of its listener.
pub fn inherit_keep_alive(_listener: &SockRef<'_>, _accepted: &SockRef<'_>) -> io::Result<()> {
    Ok(())
}

/// The microseconds since the first call, plus one.
pub fn monotonic_micros() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(START.elapsed().as_micros()).unwrap_or(u64::MAX).saturating_add(1)
}

/// Returns 0, so that no reading of the monotonic clock is compared with one of another process.
pub fn boot_id() -> u128 {
    0
}

/// A wall clock counts as unsynchronised if the system can't be asked about it.
pub fn is_clock_synchronised() -> bool {
    false
}

/// POSIX requires fsync to be durable, or to fail.
pub fn check_durability(_: &File) -> io::Result<()> {
    Ok(())
}

pub fn open_direct(_: &File, _syncs: bool) -> Option<File> {
    None
}

pub fn overwrite_in_place(_: &File) {}

pub fn reserve(_: &File, _end: u64, _bytes: u64) -> io::Result<bool> {
    Ok(false)
}

pub fn zeros_from(_: &File) -> Option<u64> {
    None
}

/// Returns false, because the system doesn't tell whether another process has the file open.
pub fn is_open_here_only(_: &File) -> bool {
    false
}

/// Leaves the timeout for unacknowledged data to the system.
pub fn limit_unacknowledged(_: &SockRef<'_>, _: Duration) -> io::Result<()> {
    Ok(())
}

/// Does nothing, because the priority would apply to the whole process.
pub fn lower_priority() {}

pub fn prefer_to_be_killed() {}

/// Does nothing, because only Linux has filters that kill a process at a system call.
pub fn try_optional_calls() {}

/// Raises the limit on open files as far as allowed. Returns it, or `None` if there is none.
pub fn raise_descriptor_limit() -> Option<u64> {
    super::family::raise_descriptor_limit_to(None)
}

pub fn disk_space(_: &Path) -> Option<DiskSpace> {
    None
}

pub fn total_memory_bytes() -> Option<u64> {
    None
}

pub fn container_memory_bytes() -> u64 {
    u64::MAX
}

pub fn free_memory_bytes() -> Option<u64> {
    None
}

/// Returns `None`, because the system doesn't tell how much memory this process occupies.
pub fn resident_bytes() -> Option<u64> {
    None
}

pub fn anonymous_bytes() -> Option<u64> {
    None
}

pub fn swapped_bytes() -> Option<u64> {
    None
}

/// Returns `None`, because the system doesn't tell how much memory this process has received from
/// it.
pub fn mapped_bytes() -> Option<u64> {
    None
}

pub fn return_blocks_at_once(_block_bytes: usize) {}

/// Returns the unused memory of small blocks. The system's allocator returns its own by itself.
pub fn return_free_memory() {
    mimalloc::collect(true);
}

/// Does nothing. The system gets the pages when the block is freed.
///
/// # Safety
///
/// The caller has to own the block.
pub unsafe fn release_pages(_block: *mut u8, _bytes: usize) {}
