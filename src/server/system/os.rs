//! All calls that differ between operating systems, with portable alternatives.

#![expect(unsafe_code, reason = "some system calls are reached only through the C library")]

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::TryRng;
use rand::rngs::SysRng;
use socket2::SockRef;

use crate::frontend::DiskSpace;
use crate::group::Now;
use crate::raft::Time;
use crate::wal::SystemCalls;

/// Reads the monotonic clock and the wall clock.
///
/// The monotonic clock has to include the time for which the machine was suspended. Otherwise a
/// leader that wakes up would rely on a lease that has expired in the meantime.
pub fn now() -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let wall_ms = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
    Now { time: boot_time(), wall_ms }
}

#[cfg(target_os = "linux")]
fn boot_time() -> Time {
    let reading = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let micros = i128::from(reading.tv_sec) * 1_000_000 + i128::from(reading.tv_nsec) / 1000;
    Time::from_micros(u64::try_from(micros).expect("time since boot is not negative"))
}

/// On some systems, this clock stops while the machine is suspended. The operations manual says so.
#[cfg(not(target_os = "linux"))]
fn boot_time() -> Time {
    use std::sync::OnceLock;
    use std::time::Instant;
    static START: OnceLock<Instant> = OnceLock::new();
    let elapsed = START.get_or_init(Instant::now).elapsed();
    Time::from_micros(1 + u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
}

/// Identifies the present boot of the machine; 0 if the system doesn't tell.
pub fn boot_id() -> u128 {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    u128::from_str_radix(&text.trim().replace('-', ""), 16).unwrap_or(0)
}

/// Whether the kernel says that a service such as NTP keeps the wall clock right. False if it can't
/// be asked, as under systemd's `ProtectClock=`.
#[cfg(target_os = "linux")]
pub fn is_clock_synchronised() -> bool {
    // SAFETY: the struct holds only numbers. With `modes` 0, the call only fills it.
    means_synchronised(unsafe { libc::adjtimex(&mut std::mem::zeroed()) })
}

/// Judges the result of `adjtimex`, which is -1 if the call has failed.
#[cfg(target_os = "linux")]
fn means_synchronised(state: i32) -> bool {
    (libc::TIME_OK..libc::TIME_ERROR).contains(&state)
}

/// Other systems aren't asked.
#[cfg(not(target_os = "linux"))]
pub fn is_clock_synchronised() -> bool {
    true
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

/// The memory that this process occupies, in bytes. `None` if the system doesn't tell.
pub fn resident_bytes() -> Option<u64> {
    size_in_status("VmRSS:")
}

/// The private memory that this process has got from the system, whether it occupies it or not.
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
#[cfg(target_os = "linux")]
pub(crate) fn disk_space(dir: &Path) -> Option<DiskSpace> {
    let system = rustix::fs::statvfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(system.f_frsize);
    Some(DiskSpace { free_bytes: bytes(system.f_bavail), size_bytes: bytes(system.f_blocks) })
}

/// Other systems aren't asked.
#[cfg(not(target_os = "linux"))]
pub(crate) fn disk_space(_: &Path) -> Option<DiskSpace> {
    None
}

/// The processor time of this process in its own code, and in the kernel.
#[cfg(target_os = "linux")]
pub fn processor_times() -> (Duration, Duration) {
    // SAFETY: the struct holds only numbers, and the call only fills it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    };
    let duration =
        |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
    (duration(usage.ru_utime), duration(usage.ru_stime))
}

/// Other systems aren't asked.
#[cfg(not(target_os = "linux"))]
pub fn processor_times() -> (Duration, Duration) {
    Default::default()
}

/// The processor time that this thread has used.
#[cfg(target_os = "linux")]
pub fn thread_time() -> Duration {
    let reading = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    reading.try_into().unwrap_or_default()
}

/// Other systems aren't asked.
#[cfg(not(target_os = "linux"))]
pub fn thread_time() -> Duration {
    Duration::ZERO
}

/// Makes the allocator return the memory blocks of the data set to the system as soon as they are
/// freed. Otherwise glibc would keep all further blocks, once the first one was freed. This has to
/// be called before the process starts other threads.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub fn return_freed_blocks() {
    use crate::fsm::data::heap::BLOCK_BYTES;
    let block_bytes = i32::try_from(BLOCK_BYTES).expect("a block has a few megabytes");
    for (parameter, value) in
        [(libc::M_MMAP_THRESHOLD, block_bytes), (libc::M_TRIM_THRESHOLD, 4 * block_bytes)]
    {
        // SAFETY: the call takes two numbers and no pointer, and only changes when the
        // allocator asks the system for memory.
        unsafe { libc::mallopt(parameter, value) };
    }
}

/// Other allocators return memory by themselves, or can't be configured.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn return_freed_blocks() {}

/// Returns all memory to the system that the allocator holds but doesn't use.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub fn return_free_memory() {
    // SAFETY: the call takes a number and no pointer, and may run beside other threads.
    unsafe { libc::malloc_trim(0) };
    mimalloc::collect(true);
}

/// Other allocators return memory by themselves, or can't be asked to.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn return_free_memory() {}

/// Makes the allocator sort and merge the small pieces that were freed since the last call. glibc
/// puts that off until a larger piece is requested, and then takes up to 4 ms at once. This is for
/// work that takes many turns, such as a long `DEL`, which may free memory and request none.
pub fn sort_freed_memory() {
    std::hint::black_box(Vec::<u8>::with_capacity(4096));
}

/// Gives the pages of a block back to the system, a few at a time. While the system unmaps a whole
/// block with its pages, other threads can't get memory from it for milliseconds.
///
/// # Safety
///
/// The caller has to own the block, whose content is lost.
#[cfg(target_os = "linux")]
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

/// Other systems get the pages when the block is freed.
///
/// # Safety
///
/// This has no conditions.
#[cfg(not(target_os = "linux"))]
pub unsafe fn release_pages(_block: *mut u8, _bytes: usize) {}

/// Gives the pages of a vector's unused capacity back to the system.
pub fn release_spare_capacity(vector: &mut Vec<u8>) {
    let spare = vector.spare_capacity_mut();
    // SAFETY: the vector owns this memory, and it has no content.
    unsafe { release_pages(spare.as_mut_ptr().cast(), spare.len()) };
}

/// The machine's memory in bytes.
#[cfg(target_os = "linux")]
pub fn machine_memory_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    u64::from(info.mem_unit) * info.totalram
}

/// Other systems don't tell, so this is 2 GiB.
#[cfg(not(target_os = "linux"))]
pub fn machine_memory_bytes() -> u64 {
    2 << 30
}

/// The bytes that this user may still write to the file system of a path.
#[cfg(target_os = "linux")]
pub(crate) fn free_disk_bytes(path: &std::path::Path) -> Option<u64> {
    let found = rustix::fs::statvfs(path).ok().filter(|found| found.f_blocks > 0)?;
    Some(found.f_bavail.saturating_mul(found.f_frsize))
}

/// Other systems don't tell.
#[cfg(not(target_os = "linux"))]
pub(crate) fn free_disk_bytes(_: &std::path::Path) -> Option<u64> {
    None
}

/// Raises the limit on open files to the maximum that this process may have. Returns the limit, or
/// `None` if there is none.
#[cfg(target_os = "linux")]
pub fn raise_descriptor_limit() -> Option<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if setrlimit(Resource::Nofile, raised).is_err() {
        let current = limit.current.map_or("unlimited".to_owned(), |limit| limit.to_string());
        log::warn!(
            "cannot raise the limit on open files above {current}; raise it for this process \
             (ulimit -n) if many clients connect"
        );
        return limit.current;
    }
    limit.maximum
}

/// Other systems keep their limit.
#[cfg(not(target_os = "linux"))]
pub fn raise_descriptor_limit() -> Option<u64> {
    None
}

/// Limits how long sent data may remain unacknowledged. Without this, data that has left the queue
/// of a link could wait in the system for a long time, although the other machine is gone.
#[cfg(target_os = "linux")]
pub fn limit_unacknowledged(socket: &SockRef<'_>, patience: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(patience))
}

/// Other systems use their own timeout.
#[cfg(not(target_os = "linux"))]
pub fn limit_unacknowledged(_: &SockRef<'_>, _: Duration) -> io::Result<()> {
    Ok(())
}

/// Lets the other threads go first when the processors are busy. Linux keeps a priority for each
/// thread. Other systems would slow the whole process down, so this does nothing there.
pub fn lower_priority() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::nice(10);
}

/// The numbers of the user and of the group as which this process acts.
pub fn user_and_group() -> (u32, u32) {
    // SAFETY: every Unix has these calls, which take nothing and can't fail.
    unsafe extern "C" {
        safe fn geteuid() -> u32;
        safe fn getegid() -> u32;
    }
    (geteuid(), getegid())
}

/// Set by SIGHUP, until the log has opened its file anew.
pub static HANGUP: AtomicBool = AtomicBool::new(false);

/// Keeps SIGHUP, SIGUSR1 and SIGUSR2 from ending the process. Scripts that rotate logs send them.
#[cfg(target_os = "linux")]
pub fn survive_signals() {
    extern "C" fn note_hangup(_: i32) {
        HANGUP.store(true, std::sync::atomic::Ordering::Relaxed);
    }
    // SAFETY: the handler only stores a flag, which is allowed at any point of any thread.
    unsafe {
        libc::signal(libc::SIGHUP, note_hangup as extern "C" fn(i32) as libc::sighandler_t);
        libc::signal(libc::SIGUSR1, libc::SIG_IGN);
        libc::signal(libc::SIGUSR2, libc::SIG_IGN);
    }
}

/// On other systems, these signals have their usual effect.
#[cfg(not(target_os = "linux"))]
pub fn survive_signals() {}

/// Waits until the process is asked to stop, by SIGTERM or Ctrl-C.
pub async fn stop_signal() -> io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        interrupt = tokio::signal::ctrl_c() => interrupt,
        _ = terminate.recv() => Ok(()),
    }
}

/// Whether no other process and no other part of this one has a file open. False if the system
/// doesn't tell.
#[cfg(target_os = "linux")]
pub fn is_open_here_only(file: &File) -> bool {
    use std::os::fd::AsRawFd;
    // The system grants a write lease only if nothing else has the file open.
    // SAFETY: the call takes a descriptor, open for as long as `file` is, and two numbers.
    let lease = |kind: i32| unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, kind) } == 0;
    // If another process opens the file at this moment, the system sends a signal that would end
    // this process by default.
    // SAFETY: ignoring a signal runs no code of this program.
    unsafe { libc::signal(libc::SIGIO, libc::SIG_IGN) };
    lease(libc::F_WRLCK) && lease(libc::F_UNLCK)
}

/// Other systems can't tell.
#[cfg(not(target_os = "linux"))]
pub fn is_open_here_only(_: &File) -> bool {
    false
}

/// Runs both functions at the same time, the first one on another thread.
fn in_parallel(aside: &mut (dyn FnMut() + Send), here: &mut dyn FnMut()) {
    std::thread::scope(|scope| {
        scope.spawn(aside);
        here();
    });
}

/// The system calls for files of the journal.
#[cfg(target_os = "linux")]
pub fn file_calls() -> SystemCalls {
    use std::fs::OpenOptions;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::OpenOptionsExt;

    use rustix::fs::{
        FallocateFlags, IFlags, SeekFrom, fallocate, ioctl_getflags, ioctl_setflags, seek,
    };
    use rustix::io::{Errno, retry_on_intr};

    /// Opens the file by its descriptor, because its name may have changed.
    fn open_direct(file: &File, syncs: bool) -> Option<File> {
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let flags = libc::O_DIRECT | if syncs { libc::O_DSYNC } else { 0 };
        OpenOptions::new().write(true).custom_flags(flags).open(path).ok()
    }

    /// Turns off copy-on-write, as `chattr +C` does. Without this, btrfs needs new space for each
    /// mark and for each batch that replaces zeros. It accepts the flag only for an empty file.
    fn overwrite_in_place(file: &File) {
        // Other file systems refuse the flag or ignore it.
        let _ = ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW));
    }

    fn reserve(file: &File, end: u64, bytes: u64) -> io::Result<bool> {
        match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), end, bytes)) {
            // Some file systems can't reserve space.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
            other => Ok(other.map(|()| true)?),
        }
    }

    /// Finds the end of the last part with data. Space that is only reserved counts as a hole.
    fn zeros_from(file: &File) -> Option<u64> {
        let mut end = 0;
        loop {
            match seek(file, SeekFrom::Data(end)) {
                Ok(data) => end = seek(file, SeekFrom::Hole(data)).ok().filter(|&it| it > end)?,
                Err(error) => return (error == Errno::NXIO).then_some(end),
            }
        }
    }

    SystemCalls {
        open_direct,
        overwrite_in_place,
        reserve,
        zeros_from,
        in_parallel,
        ..SystemCalls::default()
    }
}

/// Other systems use only portable calls.
#[cfg(not(target_os = "linux"))]
pub fn file_calls() -> SystemCalls {
    SystemCalls { in_parallel, ..SystemCalls::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::{Disk, DiskFile, SECTOR_BYTES, StdDisk};

    #[test]
    #[cfg(target_os = "linux")]
    fn a_clock_whose_kernel_cannot_be_asked_is_not_synchronised() {
        let states = [-1, libc::TIME_ERROR, libc::TIME_OK, libc::TIME_INS, libc::TIME_WAIT];
        assert_eq!(states.map(means_synchronised), [false, false, true, true, true]);
    }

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

    /// In the end, each file is replaced by a pipe, which can't be synced. So a real sync fails.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_sync_is_left_out_only_if_every_write_since_the_last_one_has_synced_itself() {
        use std::os::fd::AsRawFd;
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

    #[cfg(target_os = "linux")]
    #[test]
    fn only_pages_within_a_block_are_released() {
        let mut memory = vec![1_u8; 4 << 20];
        let block = 1000..3 << 20;
        // SAFETY: the block is a part of the vector, and zeros are valid bytes.
        unsafe { release_pages(memory.as_mut_ptr().add(block.start), block.len()) };
        assert!(memory[..block.start].iter().chain(&memory[block.end..]).all(|&byte| byte == 1));
        assert!(memory[1 << 20..2 << 20].iter().all(|&byte| byte == 0));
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

    /// Cached and uncached writes can be mixed, also after the file was renamed.
    #[test]
    fn cached_and_uncached_writes_go_to_the_same_file() {
        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open_with(temp.path(), file_calls()).unwrap();
        let file = disk.create("a.tmp").unwrap();
        disk.rename("a.tmp", "a").unwrap();
        let mut expected = vec![0; 8 * SECTOR_BYTES];
        for round in 1..=20 {
            let (sector, byte) = (round * 5 % 7, round as u8);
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
}
