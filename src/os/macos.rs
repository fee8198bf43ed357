//! The clocks, statistics and file calls of macOS.
//!
//! Syncs need no code here. Rust's `sync_data` and `sync_all` use `F_FULLFSYNC`, which also flushes
//! the cache of the disk.

use std::ffi::{CStr, c_int};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use super::DiskSpace;
pub use super::fallback::{
    anonymous_bytes, container_memory_bytes, free_memory_bytes, is_open_here_only, lower_priority,
    mapped_bytes, open_direct, overwrite_in_place, prefer_to_be_killed, release_pages,
    return_blocks_at_once, return_free_memory, swapped_bytes, try_optional_calls, zeros_from,
};

pub const CLOCK_COUNTS_SLEEP: bool = true;

pub const LIST_LISTENERS: &str = "lsof -nP -iTCP -sTCP:LISTEN";

/// The microseconds since the boot. Unlike the clock of `Instant`, this one runs on during sleep.
pub fn monotonic_micros() -> u64 {
    let mut reading = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only fills the struct.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_RAW, &raw mut reading) };
    assert_eq!(result, 0, "macOS has had this clock since version 10.12");
    reading.tv_sec.cast_unsigned() * 1_000_000 + reading.tv_nsec.cast_unsigned() / 1000
}

/// Reads a value of the kernel that has exactly `N` bytes.
fn sysctl<const N: usize>(name: &CStr) -> Option<[u8; N]> {
    let mut value = [0; N];
    let mut length = N;

    // SAFETY: the call writes at most `length` bytes, and changes nothing without a new value.
    let result = unsafe {
        let into = value.as_mut_ptr().cast();
        let no_new_value = std::ptr::null_mut();
        libc::sysctlbyname(name.as_ptr(), into, &raw mut length, no_new_value, 0)
    };
    (result == 0 && length == N).then_some(value)
}

/// Identifies the present boot of the machine; 0 if the system doesn't tell.
pub fn boot_id() -> u128 {
    // The value is a UUID of 36 characters, followed by a zero.
    let Some(text) = sysctl::<37>(c"kern.bootsessionuuid") else { return 0 };
    u128::from_str_radix(&String::from_utf8_lossy(&text[..36]).replace('-', ""), 16).unwrap_or(0)
}

/// Whether the kernel says that a service keeps the wall clock right. False if it can't be asked.
pub fn is_clock_synchronised() -> bool {
    // SAFETY: the struct holds only numbers. With `modes` 0, the call only fills it.
    let state = unsafe { libc::ntp_adjtime(&mut std::mem::zeroed()) };
    (libc::TIME_OK..libc::TIME_ERROR).contains(&state)
}

/// Some file systems, such as those of many file servers, refuse a full sync.
pub fn check_durability(directory: &File) -> io::Result<()> {
    directory.sync_all().map_err(|error| {
        let text = format!(
            "its file system can't make writes durable ({error}): use a local disk with APFS"
        );
        io::Error::new(error.kind(), text)
    })
}

pub fn reserve(file: &File, end: u64, bytes: u64) -> io::Result<bool> {
    // The length counts from the end of the space that the file has already.
    let mut request = libc::fstore_t {
        fst_flags: libc::F_ALLOCATEALL,
        fst_posmode: libc::F_PEOFPOSMODE,
        fst_offset: 0,
        fst_length: bytes.try_into().map_err(io::Error::other)?,
        fst_bytesalloc: 0,
    };

    // SAFETY: the descriptor is open for as long as `file` is, and the call writes only the struct.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_PREALLOCATE, &raw mut request) };
    if result == -1 {
        let error = io::Error::last_os_error();
        // After any other error the journal writes zeros, which reports a real failure.
        return if error.kind() == io::ErrorKind::StorageFull { Err(error) } else { Ok(false) };
    }

    file.set_len(end + bytes).map(|()| true)
}

/// Gives an accepted socket the idle time of its listener's keepalive, which it doesn't inherit here.
pub fn inherit_keep_alive(listener: &SockRef<'_>, accepted: &SockRef<'_>) -> io::Result<()> {
    if !listener.keepalive()? {
        return Ok(());
    }
    accepted.set_tcp_keepalive(&TcpKeepalive::new().with_time(listener.tcp_keepalive_time()?))
}

/// Limits how long sent data may remain unacknowledged before the connection breaks.
pub fn limit_unacknowledged(socket: &SockRef<'_>, patience: Duration) -> io::Result<()> {
    /// The option of `netinet/tcp.h`, in seconds. The crate `libc` lacks it.
    const TCP_RXT_CONNDROPTIME: c_int = 0x80;

    let seconds = c_int::try_from(patience.as_secs()).unwrap_or(c_int::MAX);
    let value = (&raw const seconds).cast();
    let length = size_of::<c_int>() as libc::socklen_t;

    // SAFETY: the descriptor is open, and the call reads one number of this length.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_RXT_CONNDROPTIME, value, length)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Raises the limit on open files as far as allowed. Returns it, or `None` if there is none.
pub fn raise_descriptor_limit() -> Option<u64> {
    /// `OPEN_MAX`, which every version of macOS accepts.
    const ALWAYS_ALLOWED: u32 = 10_240;
    // The hard limit is usually "unlimited", but the kernel has a maximum of its own.
    let most = sysctl(c"kern.maxfilesperproc").map_or(ALWAYS_ALLOWED, u32::from_ne_bytes);
    super::unix::raise_descriptor_limit_to(Some(most.into()))
}

/// This uses `statfs`, because the counts of `statvfs` have only 32 bits here.
pub fn disk_space(dir: &Path) -> Option<DiskSpace> {
    let system = rustix::fs::statfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(system.f_bsize.into());
    Some(DiskSpace { free_bytes: bytes(system.f_bavail), size_bytes: bytes(system.f_blocks) })
}

pub fn total_memory_bytes() -> Option<u64> {
    sysctl(c"hw.memsize").map(u64::from_ne_bytes)
}

/// The memory that this process occupies, in bytes. `None` if the system doesn't tell.
pub fn resident_bytes() -> Option<u64> {
    memory_stats::memory_stats().map(|stats| stats.physical_mem as u64)
}
