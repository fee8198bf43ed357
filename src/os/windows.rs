//! Windows 10 and later: its clocks and statistics. The files in `windows/` have the rest.

mod acl;
mod files;
mod process;
mod sockets;

use std::io;
use std::path::Path;
use std::time::Duration;

use windows_sys::Win32::Foundation::{FILETIME, HANDLE};
use windows_sys::Win32::Storage::FileSystem::GetDiskFreeSpaceExW;
use windows_sys::Win32::System::SystemInformation::{GlobalMemoryStatusEx, MEMORYSTATUSEX};
use windows_sys::Win32::System::Threading::{
    GetCurrentProcess, GetCurrentThread, GetProcessTimes, GetThreadTimes, SetThreadPriority,
    THREAD_PRIORITY_BELOW_NORMAL,
};
use windows_sys::core::BOOL;

use super::DiskSpace;
pub use super::fallback::{
    anonymous_bytes, boot_id, container_memory_bytes, inherit_keep_alive, is_clock_synchronised,
    is_open_here_only, mapped_bytes, monotonic_micros, open_direct, overwrite_in_place,
    prefer_to_be_killed, raise_descriptor_limit, release_pages, return_blocks_at_once,
    return_free_memory, swapped_bytes, try_optional_calls, zeros_from,
};
pub use acl::*;
pub use files::*;
pub use process::*;
pub use sockets::*;

/// `Instant` reads the performance counter, which includes standby and hibernation.
pub const CLOCK_COUNTS_SLEEP: bool = true;

/// Turns the result of a call that returns false on failure into its error.
fn check(succeeded: BOOL) -> io::Result<()> {
    if succeeded == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Syncs a backup. File servers take the same call as local disks.
pub fn sync_backup(file: &std::fs::File) -> io::Result<()> {
    file.sync_all()
}

/// Returns false, because no writable directory lies below a read-only one of the same volume.
pub fn is_sealed(_dir: &Path) -> bool {
    false
}

/// Windows limits the handles of a process only by its memory.
pub fn raise_descriptor_limit_to(_most: Option<u64>) -> Option<u64> {
    None
}

/// Lets the other threads go first when the CPUs are busy.
pub fn lower_priority() {
    // SAFETY: the handle of the current thread is always valid.
    unsafe { SetThreadPriority(GetCurrentThread(), THREAD_PRIORITY_BELOW_NORMAL) };
}

pub fn disk_space(dir: &Path) -> Option<DiskSpace> {
    let mut dir = dir.canonicalize().ok()?.into_os_string();
    // The name of a network share has to end with a backslash.
    if !dir.as_encoded_bytes().ends_with(b"\\") {
        dir.push("\\");
    }
    let dir = terminated(&dir);

    let mut space = DiskSpace { free_bytes: 0, size_bytes: 0 };
    let free = &raw mut space.free_bytes;
    let size = &raw mut space.size_bytes;
    // SAFETY: the name ends with a zero, and the call fills the two numbers.
    check(unsafe { GetDiskFreeSpaceExW(dir.as_ptr(), free, size, std::ptr::null_mut()) }).ok()?;
    Some(space)
}

fn memory_status() -> Option<MEMORYSTATUSEX> {
    let mut status =
        MEMORYSTATUSEX { dwLength: size_of::<MEMORYSTATUSEX>() as u32, ..Default::default() };
    // SAFETY: the struct states its own length, and the call only fills it.
    check(unsafe { GlobalMemoryStatusEx(&raw mut status) }).ok()?;
    Some(status)
}

pub fn total_memory_bytes() -> Option<u64> {
    memory_status().map(|status| status.ullTotalPhys)
}

pub fn free_memory_bytes() -> Option<u64> {
    memory_status().map(|status| status.ullAvailPhys)
}

/// The memory that this process occupies, in bytes. `None` if the system doesn't tell.
pub fn resident_bytes() -> Option<u64> {
    memory_stats::memory_stats().map(|stats| stats.physical_mem as u64)
}

/// A call that reports the start, the end, the kernel time and the user time of its subject.
type GetTimes = unsafe extern "system" fn(
    HANDLE,
    *mut FILETIME,
    *mut FILETIME,
    *mut FILETIME,
    *mut FILETIME,
) -> BOOL;

/// Returns the user time and the kernel time, or zeros if the call fails.
fn times(get: GetTimes, subject: unsafe extern "system" fn() -> HANDLE) -> (Duration, Duration) {
    let [mut start, mut end, mut kernel, mut user] = [FILETIME::default(); 4];
    // SAFETY: the subject is this process or this thread, and the call only fills the four structs.
    unsafe { get(subject(), &raw mut start, &raw mut end, &raw mut kernel, &raw mut user) };

    let duration = |time: FILETIME| {
        let ticks = u64::from(time.dwHighDateTime) << 32 | u64::from(time.dwLowDateTime);
        // A tick has 100 ns.
        Duration::from_micros(ticks / 10)
    };
    (duration(user), duration(kernel))
}

/// The CPU time of this process in its own code, and in the kernel.
pub fn processor_times() -> (Duration, Duration) {
    times(GetProcessTimes, GetCurrentProcess)
}

/// The CPU time that this thread has used. It advances in steps of about 16 ms.
pub fn thread_time() -> Duration {
    let (user, kernel) = times(GetThreadTimes, GetCurrentThread);
    user + kernel
}
