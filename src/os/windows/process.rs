//! Processes, their console events and their arguments on Windows.
//!
//! A node that starts over needs a new process, but Windows can't replace a running one. So the
//! node runs in a child, and its parent starts the next child. The parent does nothing else, and
//! the child never outlives it.

use std::ffi::OsString;
use std::io;
use std::os::windows::process::CommandExt;
use std::process::{Child, Command, ExitCode};
use std::ptr::null;

use tokio::signal::windows::{CtrlC, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};
use windows_sys::Win32::System::Console::{
    CTRL_BREAK_EVENT, CTRL_C_EVENT, GenerateConsoleCtrlEvent, SetConsoleCtrlHandler,
};
use windows_sys::Win32::System::JobObjects::{
    AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
    JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation,
    SetInformationJobObject,
};
use windows_sys::Win32::System::Threading::{CREATE_NEW_PROCESS_GROUP, GetCurrentProcess};
use windows_sys::core::BOOL;

use super::check;

/// The variable by which a child knows that it has such a parent.
const IS_CHILD: &str = "RAFTCACHE_SUPERVISED";

/// The exit code by which a child asks for its successor.
const START_OVER: i32 = 75;

/// The variable that names the user's home directory.
pub const HOME_VARIABLE: &str = "USERPROFILE";

/// Makes an argument of bytes. Returns `None` unless they are UTF-8.
pub fn string_from_bytes(bytes: Vec<u8>) -> Option<OsString> {
    String::from_utf8(bytes).ok().map(OsString::from)
}

/// The file that is always empty.
pub const NULL_DEVICE: &str = "NUL";

/// Returns `None`, because Windows has no fnmatch(3).
pub fn matches_wildcards(_pattern: &std::ffi::OsStr, _name: &std::ffi::OsStr) -> Option<bool> {
    None
}

/// Fails, because Windows has no systemd.
pub fn extend_start_timeout(_extension: std::time::Duration) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Fails, because Windows has no systemd.
pub fn notify_ready() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The presses of Ctrl-C.
pub type Interrupts = CtrlC;

/// Keeps Ctrl-C from terminating the process, and reports it instead. This needs a runtime of
/// tokio.
pub fn interrupts() -> io::Result<Interrupts> {
    ctrl_c()
}

/// Waits until the process is asked to stop: by Ctrl-C or Ctrl-Break, or because its console is
/// closed or the machine shuts down.
pub async fn stop_signal() -> io::Result<()> {
    let mut interrupt = ctrl_c()?;
    let mut broken = ctrl_break()?;
    let mut closed = ctrl_close()?;
    let mut shutdown = ctrl_shutdown()?;

    tokio::select! {
        _ = interrupt.recv() => {}
        _ = broken.recv() => {}
        _ = closed.recv() => {}
        _ = shutdown.recv() => {}
    }

    // Without a listener, a second Ctrl-C would terminate the process in the middle of its
    // handover.
    std::mem::forget((interrupt, broken, closed, shutdown));
    Ok(())
}

/// Waits for ever, because [`stop_signal`] also reports a closed console.
pub async fn hangup_signal() -> io::Result<()> {
    std::future::pending().await
}

/// Does nothing, because Windows has no signals for rotating logs.
pub fn survive_signals() {}

/// Gives a command its own process group, so that [`ask_to_stop`] reaches no other process.
pub fn make_stoppable(command: &mut Command) {
    command.creation_flags(CREATE_NEW_PROCESS_GROUP);
}

/// Sends Ctrl-Break to a child. This fails if the two processes share no console.
pub fn ask_to_stop(child: &Child) -> io::Result<()> {
    // SAFETY: the call takes two numbers.
    check(unsafe { GenerateConsoleCtrlEvent(CTRL_BREAK_EVENT, child.id()) })
}

/// Runs this binary in child processes until one exits for good, and returns its exit code. In such
/// a child, it returns `None`.
pub fn supervise() -> Option<io::Result<ExitCode>> {
    if std::env::var_os(IS_CHILD).is_some() {
        return None;
    }
    Some(run_children())
}

fn run_children() -> io::Result<ExitCode> {
    kill_children_at_exit()?;
    // SAFETY: the handler uses no data.
    check(unsafe { SetConsoleCtrlHandler(Some(leave_to_child), 1) })?;

    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).env(IS_CHILD, "1");
    loop {
        match command.status()?.code().unwrap_or(1) {
            START_OVER => {}
            // The code of a crash doesn't fit into an `ExitCode`.
            code => match u8::try_from(code) {
                Ok(code) => return Ok(code.into()),
                Err(_) => std::process::exit(code),
            },
        }
    }
}

/// Ignores an event of the console. The child gets it too, and the parent waits for its exit.
extern "system" fn leave_to_child(event: u32) -> BOOL {
    if matches!(event, CTRL_C_EVENT | CTRL_BREAK_EVENT) {
        return 1;
    }

    // After any other event, Windows terminates the process as soon as this function returns.
    loop {
        std::thread::park();
    }
}

/// Puts this process and its later children into a job that is killed when its handle is closed.
/// The system closes that handle however this process exits.
fn kill_children_at_exit() -> io::Result<()> {
    let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
    limits.BasicLimitInformation.LimitFlags = JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE;
    let value = (&raw const limits).cast();
    let length = size_of_val(&limits) as u32;

    // SAFETY: the handle is checked and never closed, and the struct has the given length.
    unsafe {
        let job = CreateJobObjectW(null(), null());
        check((!job.is_null()).into())?;
        check(SetInformationJobObject(job, JobObjectExtendedLimitInformation, value, length))?;
        check(AssignProcessToJobObject(job, GetCurrentProcess()))
    }
}

/// Exits, so that the parent starts a new child. This returns only if there is no such parent.
pub fn start_over() -> io::Error {
    if std::env::var_os(IS_CHILD).is_some() {
        std::process::exit(START_OVER);
    }
    replace_process(|_| ())
}

/// Fails, because only Unix can run another binary in a process.
pub fn replace_process(_prepare: impl FnOnce(&mut Command)) -> io::Error {
    io::Error::other("Windows can't replace a process")
}
