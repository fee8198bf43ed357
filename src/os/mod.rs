//! Everything that differs between operating systems. No other file names a system.
//!
//! The lists below are the interface, and each system provides every item of them.
//!
//! | file | what it has |
//! |---|---|
//! | `unix.rs` | the files, sockets and signals of Linux, macOS and other Unix systems |
//! | `linux.rs`, `macos.rs` | the clocks, statistics and faster file calls of each |
//! | `windows.rs` | both parts for Windows |
//! | `file_systems.rs` | what tmpfs, btrfs and the page cache of Linux need |
//! | `fallback.rs` | what a system does that lacks one of these calls; an unknown Unix uses all of it |
//!
//! A missing call never weakens a guarantee. Without a durable sync, a node refuses to start.
//! Without a clock that counts sleep, it uses `read-index`. Only missing statistics are a mere
//! warning.

#![expect(unsafe_code, reason = "some system calls are reached only through the C library")]

#[cfg(not(target_os = "linux"))]
#[cfg_attr(any(target_os = "macos", windows), expect(dead_code, reason = "each uses a part"))]
mod fallback;
mod file_systems;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(test)]
mod tests;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::ffi::c_char;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;

#[cfg(not(any(target_os = "linux", target_os = "macos", windows)))]
use fallback as system;
#[cfg(target_os = "linux")]
use linux as system;
#[cfg(target_os = "macos")]
use macos as system;
#[cfg(unix)]
use unix as family;
#[cfg(windows)]
use {windows as family, windows as system};

// Files and their durability.
pub(crate) use family::is_sealed;
pub use family::sync_backup;
pub(crate) use family::{file_id, is_unlinked, open_directory, read_exact_at, sync_file, unlock};
pub use family::{is_standard_output, remove_file, rename, try_lock, write_all_at};
pub(crate) use file_systems::{
    begin_to_settle_free_space, forget_cache, is_in_memory, settle_free_space, volume_bytes,
};
pub use system::is_open_here_only;
pub(crate) use system::{check_durability, open_direct, overwrite_in_place, reserve, zeros_from};

// Owners and permissions.
pub use family::{User, create_new, create_private_dir};
pub(crate) use family::{
    create_dir_like, give_to, hand_over, open_or_create, owner_of, restrict, share_with_group,
};
#[cfg(unix)]
pub use unix::user_and_group;

// Sockets.
pub use family::{REFUSAL_DELAY, SHORT_READ_EMPTIES_SOCKET};
pub(crate) use family::{bind, descriptor, keep_alive};
pub use system::limit_unacknowledged;
pub(crate) use system::{LIST_LISTENERS, inherit_keep_alive};

// Processes, their signals and their arguments.
pub use family::{
    HOME_VARIABLE, Interrupts, ask_to_stop, interrupts, make_stoppable, stop_signal,
    string_from_bytes, supervise, survive_signals,
};
pub(crate) use family::{NULL_DEVICE, extend_start_timeout, matches_wildcards, notify_ready};
pub(crate) use family::{hangup_signal, replace_process, start_over};
pub use system::{lower_priority, raise_descriptor_limit};
pub(crate) use system::{prefer_to_be_killed, try_optional_calls};

// Clocks.
pub(crate) use system::{CLOCK_COUNTS_SLEEP, monotonic_micros};
pub use system::{boot_id, is_clock_synchronised};

// Statistics.
pub use family::{processor_times, thread_time};
pub(crate) use system::{
    anonymous_bytes, container_memory_bytes, disk_space, free_memory_bytes, swapped_bytes,
    total_memory_bytes,
};
pub use system::{mapped_bytes, resident_bytes};

// The allocator.
pub(crate) use system::return_blocks_at_once;
pub use system::{release_pages, return_free_memory};

unsafe extern "C" {
    /// Reads a number as C99 defines it. MinGW links an older C library by default, whose function
    /// knows neither `inf` nor `0x1`, and takes `1d5` for a number.
    #[cfg_attr(all(windows, target_env = "gnu"), link_name = "__mingw_strtod")]
    pub(crate) fn strtod(text: *const c_char, end: *mut *mut c_char) -> f64;
}

/// Set by SIGHUP, until the log has opened its file again.
pub static HANGUP: AtomicBool = AtomicBool::new(false);

/// The room on a file system.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct DiskSpace {
    /// The bytes that this process may still use.
    pub free_bytes: u64,
    /// The size of the file system.
    pub size_bytes: u64,
}

/// Identifies a file or a directory, whichever path leads to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId {
    /// The number of the file system.
    pub device: u64,
    /// The number of the file within it.
    pub inode: u64,
}

/// The users who may read a new file. Only its owner may write it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    /// Only the owner. Secrets and data get this.
    Owner,
    /// The owner and the file's group. On Windows, the directory decides.
    Group,
    /// All users. On Windows, the directory decides.
    All,
}

/// The kinds of locks on a file. They keep out other locks, but no reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lock {
    /// Other shared locks may exist beside it.
    Shared,
    /// No other lock may exist beside it.
    Exclusive,
}

/// Makes the names in a directory durable: those that were created, renamed or removed.
pub fn sync_directory(dir: &Path) -> io::Result<()> {
    open_directory(dir)?.sync_all()
}

/// Like [`sync_directory`], for the folder of a backup, which may be on a file server.
pub fn sync_backup_directory(dir: &Path) -> io::Result<()> {
    sync_backup(&open_directory(dir)?)
}

/// Gives the pages of a vector's unused capacity back to the system.
pub fn release_spare_capacity(vector: &mut Vec<u8>) {
    let spare = vector.spare_capacity_mut();
    // SAFETY: the vector owns this memory, and it has no content.
    unsafe { release_pages(spare.as_mut_ptr().cast(), spare.len()) };
}
