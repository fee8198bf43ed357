//! The files, sockets and signals that Linux, macOS and other Unix systems have in common.

use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions, TryLockError};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{
    DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown,
};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode};
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, getrlimit, kill_process, setrlimit};
use sd_notify::NotifyState;
use socket2::{SockRef, Socket, TcpKeepalive};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{FileId, HANGUP, Lock, Readers};

/// Opens a directory so that it can be synced.
pub fn open_directory(dir: &Path) -> io::Result<File> {
    File::open(dir)
}

/// Syncs the content of a file that this process needn't have open.
pub fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_data()
}

/// Syncs a backup as far as its file system allows. On macOS, many file servers refuse the full sync
/// that also flushes the disk's cache, but take the plain one.
pub fn sync_backup(file: &File) -> io::Result<()> {
    match file.sync_all() {
        Err(error) if error.raw_os_error() == Some(libc::ENOTSUP) => Ok(rustix::fs::fsync(file)?),
        synced => synced,
    }
}

/// Whether a directory can have no new names, like the root of macOS. On Linux, a read-only mount
/// doesn't prove that: systemd shows a service the parents of its new directory that way.
pub fn is_sealed(dir: &Path) -> bool {
    let read_only = rustix::fs::StatVfsMountFlags::RDONLY;
    cfg!(target_os = "macos")
        && rustix::fs::statvfs(dir).is_ok_and(|mount| mount.f_flag.contains(read_only))
}

/// Fills `into` from an offset. It is an error if the file is too short.
pub fn read_exact_at(file: &File, into: &mut [u8], offset: u64) -> io::Result<()> {
    file.read_exact_at(into, offset)
}

/// Writes all bytes at an offset.
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// Renames a file, and replaces one that has the new name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Removes a file.
pub fn remove_file(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
}

/// Locks a file until it is closed.
pub fn try_lock(file: &File, lock: Lock) -> Result<(), TryLockError> {
    match lock {
        Lock::Shared => file.try_lock_shared(),
        Lock::Exclusive => file.try_lock(),
    }
}

/// Releases the lock of [`try_lock`].
pub fn unlock(file: &File) -> io::Result<()> {
    file.unlock()
}

/// Whether an open file has lost its last name, so that closing it frees its space.
pub fn is_unlinked(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
}

fn id_of(metadata: Metadata) -> FileId {
    FileId { device: metadata.dev(), inode: metadata.ino() }
}

/// Identifies the file or directory that a path leads to.
pub(crate) fn file_id(path: &Path) -> io::Result<FileId> {
    path.metadata().map(id_of)
}

/// Whether a path leads to the file or pipe that is the standard output of this process.
pub fn is_standard_output(path: &Path) -> bool {
    let Ok(id) = file_id(path) else { return false };

    // On macOS, the paths that lead to a descriptor have another device than the descriptor itself.
    if file_id(Path::new("/dev/fd/1")).is_ok_and(|by_path| by_path == id) {
        return true;
    }
    let stdout = io::stdout().as_fd().try_clone_to_owned().map(File::from);
    stdout.and_then(|file| file.metadata()).is_ok_and(|metadata| id_of(metadata) == id)
}

/// The number of a user.
pub type User = u32;

/// The numbers of the user and of the group as which this process acts.
pub fn user_and_group() -> (u32, u32) {
    (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw())
}

fn mode_for(readers: Readers) -> u32 {
    match readers {
        Readers::Owner => 0o600,
        Readers::Group => 0o640,
        Readers::All => 0o644,
    }
}

/// Creates a file for writing. It fails if the name exists, even as a link.
pub fn create_new(path: &Path, readers: Readers) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(mode_for(readers)).open(path)
}

/// Opens a file, or creates it for these readers.
pub fn open_or_create(
    options: &mut OpenOptions,
    path: &Path,
    readers: Readers,
) -> io::Result<File> {
    options.create(true).mode(mode_for(readers)).open(path)
}

/// Creates a directory and its missing parents for this user alone.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Creates a directory with the permissions of its parent.
pub fn create_dir_like(dir: &Path, parent: &Path) -> io::Result<()> {
    let mode = parent.metadata()?.mode() & 0o2770;
    fs::create_dir_all(dir)?;
    // Some file systems have no modes.
    let _ = fs::set_permissions(dir, Permissions::from_mode(mode));
    Ok(())
}

/// Gives a group the permissions for a file that it has for the file's directory.
pub fn share_with_group(file: File, dir: &Path) -> io::Result<File> {
    let directory = dir.metadata()?;
    let of_group = directory.mode() & 0o060;
    if of_group != 0 && file.metadata()?.gid() == directory.gid() {
        // The file may belong to another user of the group, and some file systems have no modes.
        let _ = file.set_permissions(Permissions::from_mode(0o600 | of_group));
    }
    Ok(file)
}

/// The user who owns a file.
pub fn owner_of(path: &Path) -> io::Result<User> {
    Ok(path.metadata()?.uid())
}

/// Gives a new file to a user.
pub fn give_to(file: &File, user: User) -> io::Result<()> {
    fchown(file, Some(user), None)
}

/// Gives a file to the owner of a directory, if root works for another user.
pub fn hand_over(path: &Path, dir: &Path) -> io::Result<()> {
    let (user, _) = user_and_group();
    if user != 0 {
        return Ok(());
    }

    let owner = dir.metadata()?;
    lchown(path, Some(owner.uid()), Some(owner.gid()))
}

/// Makes a directory and its direct entries private, as `chmod go-rwx` does. It skips symbolic
/// links, the entries whose names are exempt, and everything that this process's user doesn't own.
///
/// There is one exception. Kubernetes gives a volume to a group, and may run the next process as
/// another user of that group, who must still reach the data. So the directory's group keeps its
/// permissions if it has any, and if they look intended: the directory has the setgid bit, or its
/// owner or group isn't that of this process. A warning then says so.
pub fn restrict(dir: &Path, is_exempt: fn(&str) -> bool) -> io::Result<()> {
    const SETGID: u32 = 0o2000;
    const GROUP: u32 = 0o070;
    const OTHERS: u32 = 0o007;

    let found = dir.metadata()?;
    let (user, group) = user_and_group();
    let looks_intended = found.mode() & SETGID != 0 || (found.uid(), found.gid()) != (user, group);
    let shared_with = (looks_intended && found.mode() & GROUP != 0).then_some(found.gid());
    if let Some(group) = shared_with {
        log::warn!(
            "{} belongs to group {group}, which keeps its access to the data; if that isn't \
             intended, give the directory to this user with mode 0700",
            dir.display()
        );
    }

    let make_private = |path: &Path, found: Metadata| {
        let unwanted = if shared_with == Some(found.gid()) { OTHERS } else { GROUP | OTHERS };
        if found.uid() != user || found.is_symlink() || found.mode() & unwanted == 0 {
            return Ok(());
        }
        fs::set_permissions(path, Permissions::from_mode(found.mode() & !unwanted))
    };

    make_private(dir, found)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(is_exempt) {
            make_private(&entry.path(), entry.metadata()?)?;
        }
    }
    Ok(())
}

/// Whether a poll reports a socket again after a read has returned fewer bytes than it had room
/// for. That saves the further read which would fail with `WouldBlock`.
pub const SHORT_READ_EMPTIES_SOCKET: bool = true;

/// The time that the system takes to report a refused connection.
pub const REFUSAL_DELAY: Duration = Duration::ZERO;

/// Binds a new socket to an address, even if connections of an earlier process still linger there.
pub fn bind(new: impl Fn() -> io::Result<Socket>, address: SocketAddr) -> io::Result<Socket> {
    let socket = new()?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Makes the system probe a silent connection, and break it after this many unanswered probes.
pub fn keep_alive(socket: &SockRef<'_>, times: TcpKeepalive, probes: u32) -> io::Result<()> {
    socket.set_tcp_keepalive(&times.with_retries(probes))
}

/// The file descriptor of a socket.
pub fn descriptor(socket: &mio::net::TcpStream) -> i32 {
    socket.as_raw_fd()
}

/// Raises the limit on open files to the hard limit, or to `most` if that is lower. Returns the
/// limit, or `None` if there is none.
pub fn raise_descriptor_limit_to(most: Option<u64>) -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.into_iter().chain(most).min();

    let raised = setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum: limit.maximum });
    if raised.is_err() {
        let current = limit.current.map_or("unlimited".to_owned(), |limit| limit.to_string());
        log::warn!(
            "cannot raise the limit on open files above {current}; raise it for this process \
             (ulimit -n) if many clients connect"
        );
        return limit.current;
    }
    wanted
}

/// The variable that names the user's home directory.
pub const HOME_VARIABLE: &str = "HOME";

/// Makes an argument of bytes. Returns `None` if the system's arguments can't hold them.
pub fn string_from_bytes(bytes: Vec<u8>) -> Option<OsString> {
    Some(OsString::from_vec(bytes))
}

/// The file that is always empty.
pub const NULL_DEVICE: &str = "/dev/null";

/// Whether the name of a file matches a pattern, as in glob(3). `None` if the system can't tell.
pub fn matches_wildcards(pattern: &OsStr, name: &OsStr) -> Option<bool> {
    let pattern = CString::new(pattern.as_encoded_bytes()).ok()?;
    let name = CString::new(name.as_encoded_bytes()).ok()?;
    // SAFETY: both strings end with a zero, and the call only reads them.
    let result = unsafe { libc::fnmatch(pattern.as_ptr(), name.as_ptr(), libc::FNM_PERIOD) };
    Some(result == 0)
}

/// Tells systemd that the start may take this much longer.
pub fn extend_start_timeout(extension: Duration) -> io::Result<()> {
    let micros = u32::try_from(extension.as_micros()).unwrap_or(u32::MAX);
    sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(micros)])
}

/// Tells systemd that the start has ended.
pub fn notify_ready() -> io::Result<()> {
    sd_notify::notify(&[NotifyState::Ready])
}

/// The presses of Ctrl-C.
pub type Interrupts = Signal;

/// Keeps Ctrl-C from terminating the process, and reports it instead. This needs a runtime of
/// tokio.
pub fn interrupts() -> io::Result<Interrupts> {
    signal(SignalKind::interrupt())
}

/// Waits until the process is asked to stop, by SIGTERM or Ctrl-C.
pub async fn stop_signal() -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        interrupt = tokio::signal::ctrl_c() => interrupt,
        _ = terminate.recv() => Ok(()),
    }
}

/// Waits until the terminal is closed. Under `nohup`, it waits for ever.
pub async fn hangup_signal() -> io::Result<()> {
    // SAFETY: the struct holds only numbers. Without a new action, the call only fills it.
    let action = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action);
        action
    };
    if action.sa_sigaction == libc::SIG_IGN {
        return std::future::pending().await;
    }

    signal(SignalKind::hangup())?.recv().await;
    Ok(())
}

/// Keeps SIGHUP, SIGUSR1 and SIGUSR2 from terminating the process. Scripts that rotate logs send
/// them.
pub fn survive_signals() {
    extern "C" fn note_hangup(_: i32) {
        HANGUP.store(true, Ordering::Relaxed);
    }

    // SAFETY: the handler only stores a flag, which is allowed at any point of any thread.
    unsafe {
        libc::signal(libc::SIGHUP, note_hangup as extern "C" fn(i32) as libc::sighandler_t);
        libc::signal(libc::SIGUSR1, libc::SIG_IGN);
        libc::signal(libc::SIGUSR2, libc::SIG_IGN);
    }
}

/// Prepares a command for [`ask_to_stop`]. Any process can get a signal, so this does nothing.
pub fn make_stoppable(_: &mut Command) {}

/// Ends the wait for [`stop_signal`] in a child.
pub fn ask_to_stop(child: &Child) -> io::Result<()> {
    Ok(kill_process(Pid::from_child(child), rustix::process::Signal::TERM)?)
}

/// Returns `None`, so the node runs in this process. It needs no parent to start over.
pub fn supervise() -> Option<io::Result<ExitCode>> {
    None
}

/// Replaces the process with a new one with the same arguments and the same process id. This
/// returns only if it fails.
pub fn start_over() -> io::Error {
    replace_process(|command| {
        command.args(std::env::args_os().skip(1));
    })
}

/// Runs this binary anew, with the same name and process id. `prepare` gives it its arguments. This
/// returns only if it fails.
pub fn replace_process(prepare: impl FnOnce(&mut Command)) -> io::Error {
    let mut command = match std::env::current_exe() {
        Ok(binary) => Command::new(binary),
        Err(error) => return error,
    };

    command.arg0(std::env::args_os().next().unwrap_or_default());
    prepare(&mut command);
    command.exec()
}

/// The CPU time of this process in its own code, and in the kernel.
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

/// The CPU time that this thread has used.
pub fn thread_time() -> Duration {
    let reading = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    reading.try_into().unwrap_or_default()
}
