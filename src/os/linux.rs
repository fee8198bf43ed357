//! The clocks, statistics and file calls of Linux.

mod cgroups;
mod optional_calls;

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::fs::{
    FallocateFlags, IFlags, SeekFrom, fallocate, ioctl_getflags, ioctl_setflags, seek,
};
use rustix::io::{Errno, retry_on_intr};
use socket2::SockRef;

use super::DiskSpace;
pub use cgroups::{container_memory_bytes, free_memory_bytes};
pub use optional_calls::try_optional_calls;
use optional_calls::{ADJTIMEX, SETPRIORITY};

/// Whether [`monotonic_micros`] includes the time for which the machine was suspended.
pub const CLOCK_COUNTS_SLEEP: bool = true;

/// A command that lists the processes that listen on ports.
pub const LIST_LISTENERS: &str = "ss -ltnp";

/// The microseconds since the boot.
#[inline]
pub fn monotonic_micros() -> u64 {
    let reading = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let micros = i128::from(reading.tv_sec) * 1_000_000 + i128::from(reading.tv_nsec) / 1000;
    u64::try_from(micros).expect("time since boot is not negative")
}

/// Identifies the present boot of the machine; 0 if the system doesn't tell.
pub fn boot_id() -> u128 {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    u128::from_str_radix(&text.trim().replace('-', ""), 16).unwrap_or(0)
}

/// Whether the kernel says that a service such as NTP keeps the wall clock right. False if it can't
/// be asked, as under systemd's `ProtectClock=`.
pub fn is_clock_synchronised() -> bool {
    ADJTIMEX.make().is_some_and(means_synchronised)
}

/// Whether the result of `adjtimex` means a synchronised clock. It is -1 if the call has failed.
fn means_synchronised(state: i32) -> bool {
    (libc::TIME_OK..libc::TIME_ERROR).contains(&state)
}

/// The memory that this process occupies, in bytes. `None` if the system doesn't tell.
pub fn resident_bytes() -> Option<u64> {
    size_in_status("VmRSS:")
}

/// The part of the resident memory that the system can't drop, because it belongs to no file.
pub fn anonymous_bytes() -> Option<u64> {
    // The file stays open, because a busy node reads it a thousand times a second.
    static FILE: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/statm").ok());
    let mut buffer = [0; 256];
    let count = FILE.as_ref()?.read_at(&mut buffer, 0).ok()?;

    let mut sizes = str::from_utf8(&buffer[..count]).ok()?.split(' ').skip(1);
    let resident_pages: u64 = sizes.next()?.parse().ok()?;
    let file_pages: u64 = sizes.next()?.parse().ok()?;
    Some(resident_pages.saturating_sub(file_pages) * rustix::param::page_size() as u64)
}

/// The memory of this process that is swapped out.
pub fn swapped_bytes() -> Option<u64> {
    size_in_status("VmSwap:")
}

/// The private memory that this process has received from the system, whether it occupies it or
/// not.
pub fn mapped_bytes() -> Option<u64> {
    size_in_status("VmData:")
}

fn size_in_status(name: &str) -> Option<u64> {
    // This file counts in KiB, whatever the size of a page is.
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(size.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// The room on the file system of a directory. `None` if the system doesn't tell.
pub fn disk_space(dir: &Path) -> Option<DiskSpace> {
    let system = rustix::fs::statvfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(system.f_frsize);
    Some(DiskSpace { free_bytes: bytes(system.f_bavail), size_bytes: bytes(system.f_blocks) })
}

/// The machine's memory in bytes. `None` if the system doesn't tell.
pub fn total_memory_bytes() -> Option<u64> {
    let info = rustix::system::sysinfo();
    Some(u64::from(info.mem_unit) * info.totalram)
}

/// Makes the allocator return blocks of this size to the system as soon as they are freed.
/// Otherwise glibc would keep all further blocks, once the first one was freed. This has to be
/// called before the process starts other threads.
///
/// It also makes all threads share one arena. Otherwise the memory of a value that another thread has
/// loaded or computed could be reused only by that thread, after a client has replaced the value.
#[cfg(target_env = "gnu")]
pub fn return_blocks_at_once(block_bytes: usize) {
    let block_bytes = i32::try_from(block_bytes).expect("a block has a few megabytes");
    for (parameter, value) in [
        (libc::M_MMAP_THRESHOLD, block_bytes),
        (libc::M_TRIM_THRESHOLD, 4 * block_bytes),
        (libc::M_ARENA_MAX, 1),
    ] {
        // SAFETY: the call takes two numbers and no pointer, and only changes when the
        // allocator asks the system for memory.
        unsafe { libc::mallopt(parameter, value) };
    }
}

/// Other allocators return memory by themselves, or can't be configured.
#[cfg(not(target_env = "gnu"))]
pub fn return_blocks_at_once(_block_bytes: usize) {}

/// Returns all memory to the system that the allocator holds but doesn't use.
pub fn return_free_memory() {
    // SAFETY: the call takes a number and no pointer, and may run beside other threads.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0)
    };
    mimalloc::collect(true);
}

/// Gives the pages of a block back to the system, a few at a time. While the system unmaps a whole
/// block with its pages, other threads can't get memory from it for milliseconds.
///
/// # Safety
///
/// The caller has to own the block, whose content is lost.
pub unsafe fn release_pages(block: *mut u8, bytes: usize) {
    /// A multiple of every size of pages.
    const PIECE_BYTES: usize = 256 << 10;

    // SAFETY: the call takes a number and no pointer.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.cast_unsigned() as usize;
    let start = block.align_offset(page_bytes).min(bytes);
    let end = bytes - (bytes - start) % page_bytes;

    for offset in (start..end).step_by(PIECE_BYTES) {
        let length = PIECE_BYTES.min(end - offset);
        // SAFETY: the piece consists of whole pages within the block.
        unsafe { libc::madvise(block.add(offset).cast(), length, libc::MADV_DONTNEED) };
    }
}

/// Raises the limit on open files as far as allowed. Returns it, or `None` if there is none.
pub fn raise_descriptor_limit() -> Option<u64> {
    super::unix::raise_descriptor_limit_to(None)
}

/// Does nothing, because an accepted socket has all keepalive settings of its listener.
pub fn inherit_keep_alive(_listener: &SockRef<'_>, _accepted: &SockRef<'_>) -> io::Result<()> {
    Ok(())
}

/// Limits how long sent data may remain unacknowledged. Without this, data that has left the queue
/// of a link could wait in the system for a long time, although the other machine is gone.
pub fn limit_unacknowledged(socket: &SockRef<'_>, patience: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(patience))
}

/// Lets the other threads go first when the CPUs are busy. Linux keeps a priority for each thread.
pub fn lower_priority() {
    SETPRIORITY.make();
}

/// Makes this process the first that the system kills if memory runs out.
pub fn prefer_to_be_killed() {
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
}

/// Fails if the file system of a directory can't make writes durable. On Linux, the first sync of
/// the journal reports that.
pub fn check_durability(_directory: &File) -> io::Result<()> {
    Ok(())
}

/// Whether no other process and no other part of this one has a file open. False if the system
/// doesn't tell.
pub fn is_open_here_only(file: &File) -> bool {
    // The system grants a write lease only if nothing else has the file open.
    // SAFETY: the call takes a descriptor, open for as long as `file` is, and two numbers.
    let lease = |kind: i32| unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, kind) } == 0;

    // If another process opens the file at this moment, the system sends a signal that would
    // terminate this process by default.
    // SAFETY: ignoring a signal runs no code of this program.
    unsafe { libc::signal(libc::SIGIO, libc::SIG_IGN) };
    lease(libc::F_WRLCK) && lease(libc::F_UNLCK)
}

/// Opens a file again, for writes that bypass the cache. This goes by its descriptor, because its
/// name may have changed.
pub fn open_direct(file: &File, syncs: bool) -> Option<File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = libc::O_DIRECT | if syncs { libc::O_DSYNC } else { 0 };
    OpenOptions::new().write(true).custom_flags(flags).open(path).ok()
}

/// Turns off copy-on-write, as `chattr +C` does. Without this, btrfs needs new space for each
/// mark and for each batch that replaces zeros. It accepts the flag only for an empty file.
pub fn overwrite_in_place(file: &File) {
    // Other file systems refuse the flag or ignore it.
    let _ = ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW));
}

/// Lengthens a file by zeros that get space but aren't written. Returns false if that isn't possible.
pub fn reserve(file: &File, end: u64, bytes: u64) -> io::Result<bool> {
    match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), end, bytes)) {
        // Some file systems can't reserve space.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        other => Ok(other.map(|()| true)?),
    }
}

/// Finds the end of the last part with data. Space that is only reserved counts as a hole.
pub fn zeros_from(file: &File) -> Option<u64> {
    let mut end = 0;
    loop {
        match seek(file, SeekFrom::Data(end)) {
            Ok(data) => {
                let hole = seek(file, SeekFrom::Hole(data)).ok()?;
                if hole <= end {
                    return None;
                }
                end = hole;
            }
            // `NXIO` means that no data follows.
            Err(error) => return (error == Errno::NXIO).then_some(end),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::system::platform::file_calls;
    use crate::wal::{Disk, DiskFile, SECTOR_BYTES, StdDisk, SystemCalls};

    #[test]
    fn a_clock_whose_kernel_cannot_be_asked_is_not_synchronised() {
        let states = [-1, libc::TIME_ERROR, libc::TIME_OK, libc::TIME_INS, libc::TIME_WAIT];
        assert_eq!(states.map(means_synchronised), [false, false, true, true, true]);
    }

    /// In the end, each file is replaced by a pipe, which can't be synced. So a real sync fails.
    #[test]
    fn a_sync_is_left_out_only_if_every_write_since_the_last_one_has_synced_itself() {
        use std::sync::atomic::{AtomicI32, Ordering};

        static LAST_OPENED: AtomicI32 = AtomicI32::new(0);
        let open_direct = |file: &File, syncs| {
            LAST_OPENED.store(file.as_raw_fd(), Ordering::Relaxed);
            let flags = |direct: File| rustix::fs::fcntl_getfl(direct).unwrap().bits() as i32;
            let real = (file_calls().open_direct)(file, syncs).map(flags);
            assert!(real.is_none_or(|flags| (flags & libc::O_DSYNC != 0) == syncs));
            file.try_clone().ok()
        };

        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open_with(temp.path(), SystemCalls { open_direct, ..file_calls() });
        let disk = disk.unwrap();

        // u: uncached write, w: cached write, p: part of a sector, r: reserve, s: sync.
        for (steps, is_left_out) in [
            ("su", true),
            ("suu", true),
            ("susu", true),
            ("u", false),
            ("sus", false),
            ("swu", false),
            ("suw", false),
            ("sup", false),
            ("sru", false),
            ("sur", false),
        ] {
            let file = disk.create(steps).unwrap();
            for step in steps.chars() {
                match step {
                    'u' => file.write_uncached_at(0, &[1; SECTOR_BYTES]),
                    'p' => file.write_uncached_at(0, &[1]),
                    'w' => file.write_at(0, &[1]),
                    'r' => file.reserve(0, 1 << 20).map(drop),
                    _ => file.sync_data(),
                }
                .unwrap();
            }

            let (pipe, _writer) = std::io::pipe().unwrap();
            // SAFETY: `file` keeps the descriptor open, and only what it refers to changes.
            unsafe { libc::dup2(pipe.as_raw_fd(), LAST_OPENED.load(Ordering::Relaxed)) };
            assert_eq!(file.sync_data().is_ok(), is_left_out, "{steps}");
        }
    }

    #[test]
    fn only_pages_within_a_block_are_released() {
        let mut memory = vec![1_u8; 4 << 20];
        let block = 1000..3 << 20;
        // SAFETY: the block is a part of the vector, and zeros are valid bytes.
        unsafe { release_pages(memory.as_mut_ptr().add(block.start), block.len()) };
        assert!(memory[..block.start].iter().chain(&memory[block.end..]).all(|&byte| byte == 1));
        assert!(memory[1 << 20..2 << 20].iter().all(|&byte| byte == 0));
    }
}
